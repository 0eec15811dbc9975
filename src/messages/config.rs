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
    /// The other parameters, by their names in Valkey. Only those of the command logs and of latency tracking have an effect, from
    /// feature level 7 on.
    pub remembered: BTreeMap<String, String>,
}

/// A new value for one field of [`RuntimeConfig`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigChange {
    /// `maxmemory`
    MaxMemory(Option<u64>),
    /// `maxmemory-policy`
    Eviction(Option<Eviction>),
    /// `timeout`
    IdleTimeout(Option<u32>),
    /// `maxclients`
    MaxClients(Option<u32>),
    /// `notify-keyspace-events`
    KeyspaceEvents(KeyspaceEvents),
    /// One of [`RuntimeConfig::remembered`].
    Remember {
        /// Its name.
        name: String,
        /// Its value, as `CONFIG GET` reports it.
        value: String,
    },
}

impl RuntimeConfig {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// This configuration after the changes.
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
