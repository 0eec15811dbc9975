//! What `MESH LOCATE` and `MESH EXPLAIN` report about key groups.

use std::collections::BTreeSet;

use keyval_engine::commands::groups::{Group, GroupOrigin, Locator, Pattern, Rule, RuleState};
use keyval_types::RangeId;
use serde::Serialize;

/// A reply, with the group that it concerns. Without one, its JSON is that of the reply alone.
#[derive(Debug, Serialize)]
pub(super) struct WithGroup<T> {
    #[serde(flatten)]
    pub reply: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<Membership>,
}

/// The group of a key or a range.
#[derive(Debug, Serialize)]
pub(super) struct Membership {
    name: String,
    origin: &'static str,
    state: &'static str,
    reason: String,
    /// The pattern that matches the key. For a range, all patterns of its group, separated by spaces.
    pattern: String,
    /// While a key moves: the range in which it may still be.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<u16>,
    /// The same in sentences.
    pub lines: Vec<String>,
}

impl Membership {
    /// The group that a key is in, joins or leaves.
    pub fn of_key(locator: Locator<'_>, key: &[u8]) -> Option<Self> {
        let (group, rule) = locator.groups()?.find(key)?;
        let (mut membership, place) = (Self::new(group, std::slice::from_ref(rule)), locator.place_of(key));
        membership.source = place.source.map(|source| source.0);
        membership.lines.extend(place.source.map(|source| {
            format!("the key may still be in range {source}; a command on it first moves it to range {}", place.range)
        }));
        Some(membership)
    }

    /// A group with the state of all its rules.
    pub fn of_group(group: &Group, shows_patterns: bool) -> Self {
        let mut membership = Self::new(group, &group.rules);
        if !shows_patterns {
            membership.pattern.clear();
            membership.lines.truncate(1);
        }
        membership
    }

    fn new(group: &Group, rules: &[Rule]) -> Self {
        let (origin, made) = match group.origin {
            GroupOrigin::Operator => ("operator", "was set by an operator"),
            GroupOrigin::Learned => ("learned", "was learned by the commander"),
            GroupOrigin::Absorbed => ("learned", "was learned by the commander, and is being absorbed"),
            GroupOrigin::Kept => ("kept", "was learned by the commander, and is kept by an operator"),
        };
        let state = match rules.iter().map(|rule| rule.state).find(|state| *state != RuleState::Settled) {
            Some(RuleState::Joining) => "joining",
            Some(_) => "leaving",
            None => "settled",
        };
        let why = if group.reason.is_empty() { String::new() } else { format!(": {}", group.reason) };
        let mut lines = vec![format!("the key group {} {made}{why}", group.name)];
        lines.extend(rules.iter().map(|rule| describe_rule(rule, group.range)));
        let pattern = rules.iter().map(|rule| rule.pattern.to_string()).collect::<Vec<_>>().join(" ");
        Self { name: group.name.clone(), origin, state, reason: group.reason.clone(), pattern, source: None, lines }
    }
}

fn describe_rule(Rule { pattern, state, .. }: &Rule, range: RangeId) -> String {
    match state {
        RuleState::Joining => format!("the keys that match {pattern} are moving to range {range}"),
        RuleState::Settled => format!("the keys that match {pattern} are in range {range}"),
        RuleState::Leaving => format!("the keys that match {pattern} are moving back to the ranges of their slots"),
    }
}

/// Whether a command on these keys spans ranges, and if so whether a group could change that.
pub(super) fn advice(locator: Locator<'_>, keys: &[&[u8]]) -> String {
    let ranges = keys.iter().map(|key| locator.range_of(key)).collect::<BTreeSet<_>>().len();
    if ranges == 1 {
        return "a command on these keys runs in one range".into();
    }
    format!(
        "a command on these keys spans {ranges} ranges, so it is a cross-range transaction; {}",
        remedy(locator, keys)
    )
}

fn remedy(locator: Locator<'_>, keys: &[&[u8]]) -> String {
    // An empty prefix matches exactly the keys without a hash tag.
    if let Some(key) = keys.iter().find(|key| !Pattern::Prefix(Default::default()).matches(key)) {
        return format!(
            "a key group cannot help, because {} has a hash tag; give all keys that tag",
            key.escape_ascii()
        );
    }
    let groups = keys.iter().filter_map(|key| locator.groups()?.find(key));
    let staying = groups.filter(|(_, rule)| rule.state != RuleState::Leaving);
    let names: BTreeSet<&str> = staying.map(|(group, _)| group.name.as_str()).collect();
    match Vec::from_iter(names)[..] {
        [] => "a key group could help: `keyval ctl group add NAME PREFIX...` keeps keys in one range".into(),
        [name] => format!("adding the other keys to the key group {name} could help"),
        ref names => format!("one key group in place of {} could help", names.join(" and ")),
    }
}

#[cfg(test)]
mod tests {
    use keyval_engine::commands::KeyMap;
    use keyval_engine::commands::groups::{GroupTable, group_range};
    use serde_json::json;

    use super::*;

    const MAP: KeyMap = KeyMap::Sharded(16);

    fn table(state: RuleState) -> GroupTable {
        let group = |(index, name): (usize, &str)| Group {
            name: name.into(),
            range: group_range(16, index),
            rules: vec![Rule { pattern: Pattern::Prefix(format!("{name}:").into()), state, since: 0 }],
            origin: GroupOrigin::Learned,
            reason: "used together".into(),
        };
        GroupTable::default().with_groups(["jobs", "mail"].into_iter().enumerate().map(group).collect())
    }

    fn located(state: RuleState, key: &[u8]) -> serde_json::Value {
        let group = Membership::of_key(Locator::new(MAP, &table(state)), key);
        json!(WithGroup { reply: json!({ "slot": 1 }), group })
    }

    #[test]
    fn only_a_grouped_key_has_a_group_and_only_a_moving_one_a_source() {
        assert_eq!(located(RuleState::Settled, b"other"), json!({ "slot": 1 }));
        let settled = &located(RuleState::Settled, b"jobs:1")["group"];
        let fields = ["name", "origin", "state", "reason", "pattern", "source"].map(|field| &settled[field]);
        assert_eq!(json!(fields), json!(["jobs", "learned", "settled", "used together", "jobs:*", null]));
        assert_eq!(located(RuleState::Joining, b"jobs:1")["group"]["source"], MAP.range_of(b"jobs:1").0);
        assert_eq!(located(RuleState::Leaving, b"jobs:1")["group"]["source"], 32);
    }

    #[test]
    fn the_advice_says_whether_a_group_could_help() {
        let table = table(RuleState::Settled);
        for (keys, expected) in [
            (["jobs:1", "jobs:2"], "runs in one range"),
            (["a", "b"], "a key group could help"),
            (["jobs:1", "b"], "to the key group jobs"),
            (["jobs:1", "mail:1"], "in place of jobs and mail"),
            (["jobs:1", "jobs:{2}"], "cannot help"),
        ] {
            let advice = advice(Locator::new(MAP, &table), &keys.map(str::as_bytes));
            assert!(advice.contains(expected), "{advice}");
        }
    }
}
