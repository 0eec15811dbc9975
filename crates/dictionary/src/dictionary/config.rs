//! Validates and applies `CONFIG SET` changes to the runtime parameters that the dictionary stores.

use keyval_messages::config::{ConfigChange, RuntimeConfig};
use keyval_messages::events::{Event, EventKind};
use keyval_types::FeatureLevel;

use crate::dictionary::Dictionary;

impl Dictionary {
    /// The configuration after these changes. None if they change nothing.
    ///
    /// # Errors
    /// The text of the error reply, when the feature level is too low.
    pub fn changed_config(&self, changes: &[ConfigChange]) -> Result<Option<RuntimeConfig>, String> {
        self.require_feature_level(FeatureLevel::TRANSACTIONS).map_err(|why| format!("ERR 'config|set' {why}"))?;
        Ok(Some(self.config.with(changes)).filter(|config| *config != self.config))
    }

    pub(super) fn change_config(&mut self, changes: &[ConfigChange]) -> Result<Vec<Event>, String> {
        self.config = self.changed_config(changes)?.ok_or("the parameters have these values already")?;
        let text = format!("CONFIG SET {}", changes.iter().map(describe).collect::<Vec<_>>().join(" "));
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }
}

fn describe(change: &ConfigChange) -> String {
    let (name, value) = match change {
        ConfigChange::MaxMemory(bytes) => ("maxmemory", bytes.map(|bytes| bytes.to_string())),
        ConfigChange::Eviction(policy) => ("maxmemory-policy", policy.map(|policy| policy.name().into())),
        ConfigChange::IdleTimeout(seconds) => ("timeout", seconds.map(|seconds| seconds.to_string())),
        ConfigChange::MaxClients(count) => ("maxclients", count.map(|count| count.to_string())),
        ConfigChange::KeyspaceEvents(events) => ("notify-keyspace-events", Some(events.to_string())),
        ConfigChange::Remember { name, value } => (name.as_str(), Some(value.clone())),
    };
    format!("{name} {:?}", value.as_deref().unwrap_or("default"))
}
