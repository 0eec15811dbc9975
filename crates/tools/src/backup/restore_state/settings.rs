//! The steps for the settings, memory rules and key groups in which a mesh differs from a backup.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_dictionary::compatibility::Compatibility;
use keyval_dictionary::operations::DEFAULT;
use keyval_dictionary::spread::Spread;
use keyval_dispatch::mesh::{SavedRule, SettingsReport, unset_value};
use keyval_engine::commands::groups::Pattern;

use super::steps::{RestoreStep, Steps};
use crate::backup::state::MeshState;

/// The parameters that decide whether the mesh keeps a key.
const MEMORY_PARAMETERS: [&str; 2] = ["maxmemory", "maxmemory-policy"];

const SCHEDULE: &str = "backup.schedule";

/// The settings that a node refuses unless it has a `backup.target`.
const NEEDING_TARGET: [&str; 2] = [SCHEDULE, "backup.continuous"];

/// The entries that differ, each with the wanted value, or None if only the mesh has one.
fn differences<'a, K: Ord, V: PartialEq>(
    wanted: &'a BTreeMap<K, V>,
    present: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    let keys: BTreeSet<&K> = wanted.keys().chain(present.keys()).collect();
    keys.into_iter().filter(|key| wanted.get(key) != present.get(key)).map(|key| (key, wanted.get(key)))
}

fn configure(key: &str, value: &str) -> RestoreStep {
    RestoreStep::new(format!("the setting {key}"), &["MESH", "CONFIGURE", key, value])
}

pub fn add_settings(steps: &mut Steps, wanted: &MeshState, present: &MeshState, has_backup_target: bool) {
    let (Some(saved), Some(current)) = (&wanted.settings, &present.settings) else { return };
    if let Some(release) = wanted.compatibility().filter(|release| *release < Compatibility::NEWEST) {
        steps.warnings.push(format!(
            "the backup's mesh had the defaults of release {release}; CHANGELOG.md lists those that differ, under 0.8.0"
        ));
    }
    if saved.pin_zero != current.pin_zero {
        steps.before_keys.push(configure("databases.pin_zero", &saved.pin_zero.to_string()));
    }
    if let (Some(spread), Some(current)) = (&wanted.spread, &present.spread)
        && spread != current
    {
        steps.before_keys.push(configure(Spread::KEY, spread));
        steps.changes_spread = true;
    }
    for (key, value) in differences(&saved.settings, &current.settings) {
        steps.after_keys.extend(value.map(|value| configure(key, value)));
    }
    for (database, rule) in differences(&saved.databases, &current.databases) {
        let step = steps.admit(memory_step("database", &database.to_string(), rule), rule.is_none());
        steps.memory.extend(step);
    }
    add_parameters(steps, &saved.parameters, &current.parameters);
    if let (Some(saved), Some(current)) = (&wanted.overrides, &present.overrides) {
        add_overrides(steps, saved, current, has_backup_target);
    }
    for (key, was) in differences(&saved.sizing, &current.sizing) {
        if let (Some(was), Some(is)) = (was, current.sizing.get(key)) {
            steps.warnings.push(format!(
                "{key} stays {is}, but was {was} in the backup's mesh; `keyval ctl config set {key} {was}` changes it"
            ));
        }
    }
}

fn add_parameters(steps: &mut Steps, saved: &BTreeMap<String, String>, current: &BTreeMap<String, String>) {
    // One command sets the limit and the policy, so that neither meets the mesh's other one.
    let mut memory = Vec::new();
    for (name, wanted) in differences(saved, current) {
        let unset = unset_value(name);
        let value = wanted.map_or(unset, String::as_str);
        if wanted.is_none() && current[name] == unset {
            continue;
        }
        let step = RestoreStep::new(format!("the parameter {name}"), &["CONFIG", "SET", name, value]);
        match steps.admit(step, wanted.is_none()) {
            Some(_) if MEMORY_PARAMETERS.contains(&name.as_str()) => memory.extend([name.as_str(), value]),
            step => steps.after_keys.extend(step),
        }
    }
    if !memory.is_empty() {
        let command = [&["CONFIG", "SET"], &memory[..]].concat();
        steps.memory.push(RestoreStep::new(format!("the parameters {}", memory.join(" ")), &command));
    }
}

fn add_overrides(
    steps: &mut Steps,
    saved: &BTreeMap<String, String>,
    current: &BTreeMap<String, String>,
    has_backup_target: bool,
) {
    let mut changed: Vec<_> = differences(saved, current).collect();
    // A node refuses `backup.continuous` without a schedule.
    changed.sort_by_key(|(key, _)| *key != SCHEDULE);
    for (key, value) in changed {
        if let Some(value) = value.filter(|_| !has_backup_target && NEEDING_TARGET.contains(&key.as_str())) {
            steps
                .warnings
                .push(format!("{key} was {value:?}, and is not restored, because the node has no backup.target"));
            continue;
        }
        let step = steps.admit(configure(key, value.map_or(DEFAULT, String::as_str)), value.is_none());
        // Compression decides whether the keys fit. A backup must not begin before they are written.
        let list = if key.starts_with("memory.") { &mut steps.before_keys } else { &mut steps.after_keys };
        list.extend(step);
    }
}

pub fn add_groups(steps: &mut Steps, saved: &SettingsReport, current: &SettingsReport) {
    let lacks = |these: &[Pattern], those: &[Pattern]| -> Vec<Pattern> {
        those.iter().filter(|pattern| !these.contains(pattern)).cloned().collect()
    };
    for group in &current.groups {
        let namesake = saved.groups.iter().find(|other| other.name == group.name);
        if namesake.is_none_or(|wanted| !lacks(&wanted.patterns, &group.patterns).is_empty()) {
            let step = RestoreStep::new(format!("the group {}", group.name), &["MESH", "GROUP", "REMOVE", &group.name]);
            let step = steps.admit(step, true);
            steps.before_keys.extend(step);
        }
    }
    let allowed = lacks(&saved.forbidden, &current.forbidden);
    for (action, patterns) in [("ALLOW", allowed), ("FORBID", lacks(&current.forbidden, &saved.forbidden))] {
        if !patterns.is_empty() {
            let step = RestoreStep::new("the forbidden patterns".into(), &["MESH", "GROUP", action]);
            let step = steps.admit(with_patterns(step, &patterns), action == "ALLOW");
            steps.before_keys.extend(step);
        }
    }
    for group in &saved.groups {
        let namesake = current.groups.iter().find(|other| other.name == group.name);
        if namesake.is_none_or(|present| !lacks(&present.patterns, &group.patterns).is_empty()) {
            let step = RestoreStep::new(format!("the group {}", group.name), &["MESH", "GROUP", "ADD", &group.name]);
            steps.before_keys.push(with_patterns(step, &group.patterns));
        }
        let rule = group.memory.as_ref();
        if rule != namesake.and_then(|present| present.memory.as_ref())
            && let Some(step) = steps.admit(memory_step("group", &group.name, rule), rule.is_none())
        {
            steps.memory.insert(0, step);
        }
    }
}

fn with_patterns(mut step: RestoreStep, patterns: &[Pattern]) -> RestoreStep {
    for pattern in patterns {
        let kind = if matches!(pattern, Pattern::Key(_)) { "KEY" } else { "PREFIX" };
        step.command.extend([Bytes::from(kind), Bytes::copy_from_slice(pattern.start())]);
    }
    step
}

/// Without a rule, the step removes that of the mesh.
fn memory_step(kind: &str, name: &str, rule: Option<&SavedRule>) -> RestoreStep {
    let policy = rule.and_then(|rule| rule.policy.as_deref()).unwrap_or("default");
    let limit = rule.and_then(|rule| rule.limit).map_or_else(|| "none".to_owned(), |limit| limit.to_string());
    let arguments = ["MESH", "MEMORY", "SET", kind, name, "POLICY", policy, "LIMIT", &limit];
    RestoreStep::new(format!("the memory rule of {kind} {name}"), &arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_replication_factor_is_named_and_not_restored() {
        let state = |factor: &str| {
            let sizing = [("replication.factor", factor), ("replication.min_copies", "1")];
            let sizing = sizing.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let settings = SettingsReport { sizing: sizing.into(), ..SettingsReport::default() };
            MeshState { settings: Some(settings), compatibility: Some("0.7".into()), ..MeshState::default() }
        };
        let mut steps = Steps::default();
        add_settings(&mut steps, &state("3"), &state("2"), true);
        assert!(steps.warnings.len() == 1 && steps.warnings[0].contains("set replication.factor 3"), "{steps:?}");
        assert_eq!(steps.all().count(), 0);

        let mut steps = Steps::default();
        add_settings(&mut steps, &MeshState { compatibility: None, ..state("2") }, &state("2"), true);
        assert!(steps.warnings[0].contains("defaults of release 0.3") && steps.all().count() == 0, "{steps:?}");
    }
}
