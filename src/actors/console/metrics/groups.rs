//! Metrics about key groups. Every node counts the groups, and only the commander has figures for each.

use std::fmt;

use keyval_dictionary::groups::GroupReport;
use keyval_engine::commands::groups::{Group, GroupOrigin, GroupTable, RuleState, public_name};
use keyval_types::RangeId;

use super::output::Output;
use crate::actors::control::groups::last_report;
use crate::actors::state::node::Node;

const ORIGINS: [(GroupOrigin, &str); 3] =
    [(GroupOrigin::Operator, "operator"), (GroupOrigin::Learned, "learned"), (GroupOrigin::Kept, "kept")];
const STATES: [(RuleState, &str); 3] =
    [(RuleState::Joining, "joining"), (RuleState::Settled, "settled"), (RuleState::Leaving, "leaving")];

pub fn encode(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let Some(published) = node.observed() else { return Ok(()) };
    out.gauges("groups", "Key groups, by origin and state.", counts(published.dictionary.groups()))?;
    let report = last_report(node);
    let groups = report.as_ref().map_or(&[][..], |report| &report.groups[..]);
    let labels: Vec<String> = groups.iter().map(|group| public_name(&group.name, RangeId(group.range))).collect();
    let mut each = |name: &str, help: &str, value: fn(&GroupReport) -> Option<f64>| {
        let labelled = labels.iter().zip(groups);
        out.gauges(name, help, labelled.filter_map(|(label, it)| Some(([("group", label.as_str())], value(it)?))))
    };
    each("group_keys", "Keys in a key group's range.", |group| Some(group.keys? as f64))?;
    each("group_bytes", "Estimated size of a key group.", |group| Some(group.bytes? as f64))?;
    each("group_commands_per_second", "Commands that a key group's range runs.", |group| group.commands_per_second)?;
    each("group_saved_per_second", "Cross-range transactions that a key group avoids.", |group| {
        group.saved_per_second
    })?;
    each("group_move_progress_ratio", "How far the move of a key group has come, from 0 to 1.", |group| {
        Some(f64::from(group.progress?.permille) / 1000.0)
    })
}

/// The number of groups for each origin and state, including zeros.
fn counts(table: &GroupTable) -> impl Iterator<Item = ([(&str, &str); 2], f64)> {
    ORIGINS.into_iter().flat_map(move |(origin, origin_name)| {
        STATES.map(|(state, state_name)| {
            let count = table.groups().iter().filter(|it| origin_of(it) == origin && state_of(it) == state).count();
            ([("origin", origin_name), ("state", state_name)], count as f64)
        })
    })
}

fn origin_of(group: &Group) -> GroupOrigin {
    if group.origin == GroupOrigin::Absorbed { GroupOrigin::Learned } else { group.origin }
}

fn state_of(group: &Group) -> RuleState {
    group.rules.iter().map(|rule| rule.state).find(|state| *state != RuleState::Settled).unwrap_or(RuleState::Settled)
}

#[cfg(test)]
mod tests {
    use keyval_engine::commands::groups::{Pattern, Rule, group_range};

    use super::*;

    #[test]
    fn a_group_with_one_moving_rule_counts_once_as_moving() {
        let rule = |key: &'static str, state| Rule { pattern: Pattern::Key(key.into()), state, since: 0 };
        let table = GroupTable::default().with_groups(vec![Group {
            name: "jobs".into(),
            range: group_range(16, 0),
            rules: vec![rule("a", RuleState::Settled), rule("b", RuleState::Joining)],
            origin: GroupOrigin::Kept,
            reason: String::new(),
        }]);
        let counted: Vec<_> = counts(&table).filter(|(_, count)| *count > 0.0).collect();
        assert_eq!(counted, [([("origin", "kept"), ("state", "joining")], 1.0)]);
    }
}
