//! Combines a node's own settings with the parameters of `CONFIG SET`.

use keyval_engine::commands::scripting::ScriptLimits;
use keyval_messages::config::RuntimeConfig;
use keyval_settings::{ScriptSettings, Settings};

use super::Node;
use crate::actors::runtime::sync::lock;

const _: () = assert!(ScriptSettings::MIN_MEMORY == ScriptLimits::MIN_MEMORY);

impl Node {
    /// This node's settings, with the values of `CONFIG SET` and `MESH CONFIGURE` in place of its own.
    pub fn effective_settings(&self) -> Settings {
        let observed = self.observed();
        let mut settings =
            observed.as_ref().map_or_else(|| self.settings.clone(), |it| self.settings_with(&it.dictionary.config));
        if let Some(observed) = observed {
            let overridden = self.settings.with_overrides_of(&observed.dictionary);
            settings.backup = overridden.backup.clone();
            settings.recovery = overridden.recovery;
        }
        settings.memory.compress = self.settings.compression();
        settings.client.park = self.settings.park();
        settings
    }

    /// Whether the policy of any database or key group evicts keys.
    pub fn evicts(&self) -> bool {
        let own = self.settings.memory.policy;
        let Some(published) = self.observed() else { return own.evicts() };
        published.dictionary.memory_rules().evicts(published.dictionary.config.eviction.unwrap_or(own))
    }

    /// This node's own limits for scripts, without the values of `CONFIG SET`.
    pub fn script_limits(&self) -> ScriptLimits {
        self.settings.limits().scripts
    }

    fn settings_with(&self, config: &RuntimeConfig) -> Settings {
        let mut settings = self.settings.clone();
        let max_memory = config.max_memory.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        settings.memory.max = max_memory.unwrap_or(settings.memory.max);
        settings.memory.policy = config.eviction.unwrap_or(settings.memory.policy);
        settings.client.max_clients = self.server.max_clients();
        settings.client.idle_timeout = self.server.idle_timeout();
        let statistics = keyval_settings::statistics(&self.settings).with(config);
        (settings.commandlog, settings.latency) = ((&statistics).into(), (&statistics).into());
        let limits = self.script_limits().overridden_by(config);
        settings.scripts = ScriptSettings { time_limit: limits.time, memory_limit: limits.memory };
        settings
    }

    /// Applies the `CONFIG SET` values for client limits and command logs, and logs each local setting that they override.
    pub(super) fn apply_config(&self, config: &RuntimeConfig) {
        self.server.apply_client_limits(&self.settings, config);
        self.activity.logs.configure(keyval_settings::statistics(&self.settings).with(config));
        lock(&self.users.log).configure(&config.remembered);
        let changed = self.settings_with(config);
        if changed.memory_warning() != self.settings.memory_warning()
            && let Some(warning) = changed.memory_warning()
        {
            tracing::warn!("after CONFIG SET, {}; {}", warning.what, warning.advice);
        }
        let entries = self.settings.entries().into_iter().zip(changed.entries());
        for ((key, own), (_, effective)) in entries.filter(|(own, effective)| own != effective) {
            tracing::info!("{key} = {own} has no effect: CONFIG SET has made it {effective}");
        }
    }
}
