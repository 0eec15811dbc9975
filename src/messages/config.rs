//! The parameters that `CONFIG SET` changes for the whole mesh. They are part of the replicated state, and need feature level 5.

use std::collections::BTreeMap;

use keyval_types::{Eviction, KeyspaceEvents};
use serde::{Deserialize, Serialize};

/// What `CONFIG SET` has set. Where a field is None, each node uses its own setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeConfig {
    /// Replaces `memory.max` on each node, in bytes. Zero is no limit.
    pub max_memory: Option<u64>,
    /// Replaces `memory.policy`.
    pub eviction: Option<Eviction>,
    /// Replaces `client.idle_timeout`, in seconds. Zero is never.
    pub idle_timeout_s: Option<u32>,
    /// Replaces `client.max_clients` on each node.
    pub max_clients: Option<u32>,
    /// Which keyspace notifications are published.
    pub keyspace_events: KeyspaceEvents,
    /// All other parameters that `CONFIG SET` accepts, by their names in Valkey. Most are only stored for `CONFIG GET`. Those of the
    /// command logs and of latency tracking also take effect, from feature level 7 on, as do those of streams and ACLs.
    pub remembered: BTreeMap<String, String>,
}

/// A new value for one field of [`RuntimeConfig`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigChange {
    /// `CONFIG SET maxmemory`: each node's memory limit in bytes. None restores the node's own setting.
    MaxMemory(Option<u64>),
    /// `CONFIG SET maxmemory-policy`: the eviction policy. None restores each node's own setting.
    Eviction(Option<Eviction>),
    /// `CONFIG SET timeout`: the seconds after which an idle client is disconnected. None restores each node's own setting.
    IdleTimeout(Option<u32>),
    /// `CONFIG SET maxclients`: each node's connection limit. None restores the node's own setting.
    MaxClients(Option<u32>),
    /// `CONFIG SET notify-keyspace-events`: which keyspace notifications are published.
    KeyspaceEvents(KeyspaceEvents),
    /// Sets a parameter that has no field of its own, and is stored as text in [`RuntimeConfig::remembered`].
    Remember {
        /// The parameter's name in Valkey.
        name: String,
        /// The parameter's value, as `CONFIG GET` reports it.
        value: String,
    },
}

impl RuntimeConfig {
    /// Whether no parameter is overridden by `CONFIG SET`.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns a copy of this configuration with the changes applied.
    pub fn with(&self, changes: &[ConfigChange]) -> Self {
        let mut config = self.clone();
        for change in changes.iter().cloned() {
            match change {
                ConfigChange::MaxMemory(bytes) => config.max_memory = bytes,
                ConfigChange::Eviction(policy) => config.eviction = policy,
                ConfigChange::IdleTimeout(seconds) => config.idle_timeout_s = seconds,
                ConfigChange::MaxClients(count) => config.max_clients = count,
                ConfigChange::KeyspaceEvents(events) => config.keyspace_events = events,
                ConfigChange::Remember { name, value } => drop(config.remembered.insert(name, value)),
            }
        }
        config
    }
}
