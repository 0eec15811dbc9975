//! `MESH SETTINGS`: what operators have configured for the whole mesh, in a form that another mesh can be given.
//!
//! Backups store this reply, so a field that is added needs a default, and none may change.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_acl::DEFAULT_USER;
use keyval_dictionary::Dictionary;
use keyval_dictionary::compatibility::Compatibility;
use keyval_dictionary::memory_rules::{MemoryRule, Scope};
use keyval_dictionary::spread::Spread;
use keyval_engine::commands::groups::{Group, GroupOrigin, PIN_GROUP, Pattern, RuleState};
use keyval_messages::config::RuntimeConfig;
use keyval_messages::ownership::{MeshSettings, OnTotalLoss};
use keyval_types::time_text;
use serde::{Deserialize, Serialize};

use super::View;
use super::describe::NO_MESH;
use crate::configuration::is_parameter;

/// The reply to `MESH SETTINGS`.
#[derive(Serialize)]
pub(super) struct MeshSettingsReport {
    /// What a backup stores as its `settings`.
    #[serde(flatten)]
    settings: SettingsReport,
    /// Without it, a restore takes the backup for one of release 0.3.0.
    compatibility: Compatibility,
    /// `placement.spread`.
    spread: Spread,
    /// The node settings, such as `backup.schedule`, that `MESH CONFIGURE` has replaced on all nodes.
    overrides: BTreeMap<String, String>,
}

/// The part of the reply to `MESH SETTINGS` that release 0.3.0 has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsReport {
    /// The parameters that `CONFIG SET` has set.
    pub parameters: BTreeMap<String, String>,
    /// The settings of `MESH CONFIGURE` that do not depend on the number of nodes or on the network.
    pub settings: BTreeMap<String, String>,
    /// The other settings of `MESH CONFIGURE`. A restore only compares them, because they must suit the new mesh's nodes and network.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sizing: BTreeMap<String, String>,
    /// Whether database 0 is pinned, or will be when its keys have moved.
    pub pin_zero: bool,
    /// The memory rules of databases, by number.
    pub databases: BTreeMap<usize, SavedRule>,
    /// The groups that an operator has added or kept. A mesh finds the learned ones again.
    pub groups: Vec<SavedGroup>,
    /// The patterns that are not learned.
    pub forbidden: Vec<Pattern>,
    /// Whether the user `default` has each node's `client.password`, and no password of the mesh.
    pub default_has_node_password: bool,
}

/// A memory rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedRule {
    /// The name of the eviction policy.
    pub policy: Option<String>,
    /// The limit in bytes on each node.
    pub limit: Option<u64>,
}

/// A key group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedGroup {
    /// The group's name.
    pub name: String,
    /// Its patterns, without those that are leaving.
    pub patterns: Vec<Pattern>,
    /// Its memory rule.
    pub memory: Option<SavedRule>,
}

pub(super) fn report(view: &View<'_>) -> Result<MeshSettingsReport, String> {
    let dictionary = &view.published.ok_or(NO_MESH)?.dictionary;
    let databases = dictionary.memory_rules().iter().filter_map(|(scope, rule)| match scope {
        Scope::Database(database) => Some((database.number(), saved_rule(rule))),
        Scope::Group(_) => None,
    });
    let is_nopass = |password| dictionary.users.get(DEFAULT_USER, password).is_some_and(|user| user.is_nopass());
    let settings = SettingsReport {
        parameters: parameters(&dictionary.config),
        settings: settings(&dictionary.settings),
        sizing: sizing(&dictionary.settings),
        pin_zero: will_be_pinned(dictionary),
        databases: databases.collect(),
        groups: dictionary.groups().groups().iter().filter_map(|group| saved_group(dictionary, group)).collect(),
        forbidden: dictionary.groups().forbidden().to_vec(),
        default_has_node_password: is_nopass(None) != is_nopass(Some("any")),
    };
    Ok(MeshSettingsReport {
        settings,
        compatibility: dictionary.compatibility(),
        spread: dictionary.spread(),
        overrides: dictionary.operations().overrides().clone(),
    })
}

fn parameters(config: &RuntimeConfig) -> BTreeMap<String, String> {
    let fields = [
        ("maxmemory", config.max_memory.map(|bytes| bytes.to_string())),
        ("maxmemory-policy", config.eviction.map(|policy| policy.name().to_owned())),
        ("timeout", config.idle_timeout_s.map(|seconds| seconds.to_string())),
        ("maxclients", config.max_clients.map(|count| count.to_string())),
        ("notify-keyspace-events", Some(config.keyspace_events.to_string()).filter(|events| !events.is_empty())),
    ];
    let fields = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    // The mesh also keeps records of its own there, such as the Sentinel primary.
    fields.chain(config.remembered.clone().into_iter().filter(|(name, _)| is_parameter(name))).collect()
}

fn settings(settings: &MeshSettings) -> BTreeMap<String, String> {
    let on_total_loss = match settings.on_total_loss {
        OnTotalLoss::Recover => "recover",
        OnTotalLoss::Wait => "wait",
    };
    BTreeMap::from([
        ("archive.wait_for_members".to_owned(), span(settings.wait_for_members)),
        ("node_expiry".to_owned(), span(settings.node_expiry)),
        ("replication.on_total_loss".to_owned(), on_total_loss.to_owned()),
        ("replication.read_any".to_owned(), settings.read_any.is_some().to_string()),
        ("replication.repair_after".to_owned(), span(settings.repair_after)),
    ])
}

fn sizing(settings: &MeshSettings) -> BTreeMap<String, String> {
    BTreeMap::from([
        ("failure_timeout".to_owned(), span(settings.timing.failure_timeout)),
        ("replication.factor".to_owned(), settings.factor.to_string()),
        ("replication.min_copies".to_owned(), settings.min_copies.to_string()),
    ])
}

fn span(duration: Duration) -> String {
    time_text::format_duration(duration)
}

fn will_be_pinned(dictionary: &Dictionary) -> bool {
    let table = dictionary.groups();
    let is_gathering = |group: &Group| group.rules.iter().any(|rule| rule.state != RuleState::Leaving);
    table.wants_pin() || table.named(PIN_GROUP).map_or(dictionary.settings.pin_zero, is_gathering)
}

fn saved_group(dictionary: &Dictionary, group: &Group) -> Option<SavedGroup> {
    let staying = group.rules.iter().filter(|rule| rule.state != RuleState::Leaving);
    let patterns: Vec<Pattern> = staying.map(|rule| rule.pattern.clone()).collect();
    let memory = dictionary.memory_rules().get(Scope::Group(group.range)).map(saved_rule);
    let is_saved = group.origin != GroupOrigin::Learned && group.name != PIN_GROUP && !patterns.is_empty();
    is_saved.then(|| SavedGroup { name: group.name.clone(), patterns, memory })
}

fn saved_rule(rule: MemoryRule) -> SavedRule {
    SavedRule { policy: rule.policy.map(|policy| policy.name().to_owned()), limit: rule.limit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_that_can_change_is_reported() {
        let mesh = MeshSettings::default();
        let (restored, compared) = (settings(&mesh), sizing(&mesh));
        for key in keyval_control::ownership::CHANGEABLE {
            let has_own_field = ["databases.pin_zero", "placement.spread"].contains(key);
            assert!(restored.contains_key(*key) || compared.contains_key(*key) || has_own_field, "{key}");
        }
    }

    #[test]
    fn only_parameters_that_were_set_are_reported() {
        let remembered =
            [("hz", "20"), ("sentinel-primary", "one")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let config = RuntimeConfig { max_memory: Some(0), remembered: remembered.into(), ..RuntimeConfig::default() };
        assert_eq!(serde_json::json!(parameters(&config)), serde_json::json!({"hz": "20", "maxmemory": "0"}));
    }
}
