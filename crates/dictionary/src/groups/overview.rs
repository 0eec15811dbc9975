//! Builds the report for operators from the table of groups and the commander's figures.

use std::collections::BTreeMap;

use keyval_keymap::{Group, GroupOrigin, Pattern, RuleState};
use keyval_types::{NodeId, RangeId};

use super::policy::has_state;
use super::{GroupReport, GroupsReport, Learner, Loads, NodeLoad, NodeShare};
use crate::dictionary::Dictionary;

impl GroupsReport {
    /// The groups of a dictionary, without figures.
    pub fn of_table(dictionary: &Dictionary, auto: bool) -> Self {
        let table = dictionary.groups();
        Self {
            auto,
            groups: table.groups().iter().map(|group| describe(group, dictionary)).collect(),
            forbidden: table.forbidden().iter().map(Pattern::to_string).collect(),
            ungrouped: Vec::new(),
            nodes: BTreeMap::new(),
        }
    }

    /// The commander's report.
    pub fn of_commander(dictionary: &Dictionary, auto: bool, learner: &Learner) -> Self {
        let mut report = Self::of_table(dictionary, auto);
        report.groups.iter_mut().for_each(|group| add_figures(group, learner.loads()));
        report.ungrouped = learner.ungrouped().to_vec();
        report.nodes = node_shares(learner.loads());
        report
    }

    /// This report with the figures of the commander's, whose table may be older or newer.
    #[must_use]
    pub fn with_figures_of(mut self, commander: &Self) -> Self {
        for group in &mut self.groups {
            if let Some(known) = commander.groups.iter().find(|it| it.name == group.name && it.range == group.range) {
                (group.keys, group.bytes) = (known.keys, known.bytes);
                (group.commands_per_second, group.saved_per_second) =
                    (known.commands_per_second, known.saved_per_second);
                group.progress = known.progress.filter(|_| known.state == group.state);
            }
        }
        Self { auto: commander.auto, ungrouped: commander.ungrouped.clone(), nodes: commander.nodes.clone(), ..self }
    }
}

const SETTLED: &str = "settled";

fn describe(group: &Group, dictionary: &Dictionary) -> GroupReport {
    let origin = match group.origin {
        GroupOrigin::Operator => "operator",
        GroupOrigin::Learned | GroupOrigin::Absorbed => "learned",
        GroupOrigin::Kept => "kept",
    };
    let moves = [(RuleState::Joining, "joining"), (RuleState::Leaving, "leaving")];
    let state = moves.into_iter().find(|(state, _)| has_state(group, *state)).map_or(SETTLED, |(_, name)| name);
    let exists = usize::from(group.range.0) < dictionary.chains.len();
    let head = exists.then(|| dictionary.head_of(group.range)).flatten();
    GroupReport {
        name: group.name.clone(),
        origin: origin.into(),
        state: state.into(),
        patterns: group.rules.iter().map(|rule| rule.pattern.to_string()).collect(),
        reason: group.reason.clone(),
        range: group.range.0,
        head: head.map(|head| head.node.name.clone()),
        ..GroupReport::default()
    }
}

fn node_shares(loads: &Loads) -> BTreeMap<String, NodeShare> {
    let all_bytes: f64 = loads.nodes().map(|(_, load)| load.memory_used as f64).sum();
    let all_commands: f64 = loads.nodes().filter_map(|(node, _)| loads.commands_per_second(node)).sum();
    let part = |own: f64, all: f64| if all > 0.0 { own / all } else { 0.0 };
    let share = |(node, load): (NodeId, &NodeLoad)| {
        let (bytes, commands_per_second) = (load.memory_used, loads.commands_per_second(node));
        let load_share = commands_per_second.map(|own| part(own, all_commands));
        (
            node.to_string(),
            NodeShare { bytes, bytes_share: part(bytes as f64, all_bytes), commands_per_second, load_share },
        )
    };
    loads.nodes().map(share).collect()
}

fn add_figures(group: &mut GroupReport, loads: &Loads) {
    let range = RangeId(group.range);
    group.progress = loads.progress(range).filter(|_| group.state != SETTLED);
    if let Some(figures) = loads.range(range) {
        (group.keys, group.bytes) = (Some(figures.keys), Some(figures.bytes));
        (group.commands_per_second, group.saved_per_second) =
            (figures.commands_per_second, figures.multi_key_per_second);
    }
}
