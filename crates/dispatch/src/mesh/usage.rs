//! The replies to `MESH PREFIXES` and `MESH LOAD`, from the answers of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use keyval_acl::{KeyAccess, User};
use keyval_control::prefixes::{PrefixTable, fixed_beginning};
use keyval_messages::activity::KeyName;
use keyval_messages::client::Reply;
use keyval_messages::node::usage::{
    KeyTotals, ListedPrefix, Load, MissingNode, NodePrefixes, Prefix, PrefixReport, Traffic,
};
use keyval_messages::status::NodeName;
use keyval_types::Database;

use super::json_reply;

/// Each node's answer, or the reason why there is none.
pub type Answers<T> = Vec<(NodeName, Result<T, String>)>;

/// Whether a node's answer is older than its scan.
pub fn is_scanning(answers: &Answers<NodePrefixes>) -> bool {
    answered(answers).any(|answer| answer.scanning)
}

/// The prefixes of all nodes together, largest first.
pub fn merge_prefixes(answers: &Answers<NodePrefixes>) -> Vec<Prefix> {
    let mut table = PrefixTable::default();
    answered(answers).for_each(|answer| table.merge(&answer.prefixes));
    table.finish()
}

/// Lists the `count` largest prefixes that the user may read, and the `count` that have grown most.
pub fn prefixes_reply(answers: &Answers<NodePrefixes>, user: &User, count: usize) -> Reply {
    let missing = missing(answers);
    let scanning = is_scanning(answers);
    // A part of the mesh cannot be compared with a sample of the whole.
    let samples = answered(answers).flat_map(|answer| &answer.earlier).filter(|_| missing.is_empty());
    let earlier = samples.min_by_key(|sample| sample.at_ms);
    let mut total = KeyTotals::default();
    let mut prefixes = Vec::new();
    for prefix in merge_prefixes(answers).into_iter().filter(|prefix| may_read(user, prefix)) {
        total += prefix.totals;
        let grown_bytes = earlier.map(|sample| {
            let before =
                sample.prefixes.iter().find(|it| it.database == prefix.database && it.pattern == prefix.pattern);
            prefix.totals.bytes as i64 - before.map_or(0, |before| before.totals.bytes as i64)
        });
        let Prefix { database, pattern, totals } = prefix;
        prefixes.push(ListedPrefix { database, prefix: KeyName::new(&pattern), totals, grown_bytes });
    }
    let mut by_growth: Vec<usize> =
        (0..prefixes.len()).filter(|index| prefixes[*index].grown_bytes > Some(0)).collect();
    by_growth.sort_by_key(|index| Reverse(prefixes[*index].grown_bytes));
    by_growth.truncate(count);
    let listed = prefixes.into_iter().enumerate().filter(|(index, _)| *index < count || by_growth.contains(index));
    let prefixes = listed.map(|(_, prefix)| prefix).collect();
    json_reply(&PrefixReport { prefixes, total, since_ms: earlier.map(|sample| sample.at_ms), scanning, missing })
}

/// Whether the user may read every key that a prefix can stand for.
fn may_read(user: &User, prefix: &Prefix) -> bool {
    let Some(database) = Database::new(prefix.database.into()) else { return false };
    let mut selectors = user.selectors().filter(|selector| selector.allows_database(database));
    selectors.any(|selector| match fixed_beginning(&prefix.pattern) {
        Some(beginning) => selector.allows_prefix(beginning, KeyAccess::READ),
        None => selector.allows_key(&prefix.pattern, KeyAccess::READ),
    })
}

/// Lists the `count` busiest clients and commands.
pub fn load_reply(answers: &Answers<Traffic>, count: usize) -> Reply {
    json_reply(&Traffic {
        duration_ms: answered(answers).map(|traffic| traffic.duration_ms).max().unwrap_or(0),
        total: answered(answers).map(|traffic| traffic.total).sum(),
        clients: busiest(answered(answers).flat_map(|traffic| traffic.clients.iter().cloned()), count),
        commands: busiest(answered(answers).flat_map(|traffic| traffic.commands.iter().cloned()), count),
        missing: missing(answers),
    })
}

/// Adds up the loads of the same name, and returns the `count` with the most commands.
pub fn busiest(loads: impl Iterator<Item = Load>, count: usize) -> Vec<Load> {
    let mut sums: BTreeMap<String, (u64, Option<u64>)> = BTreeMap::new();
    for load in loads {
        let (commands, total_us) = sums.entry(load.name).or_default();
        *commands += load.commands;
        *total_us = load.total_us.map(|us| us + total_us.unwrap_or(0));
    }
    let mut loads: Vec<Load> =
        sums.into_iter().map(|(name, (commands, total_us))| Load { name, commands, total_us }).collect();
    loads.sort_by_key(|load| Reverse(load.commands));
    loads.truncate(count);
    loads
}

fn answered<T>(answers: &Answers<T>) -> impl Iterator<Item = &T> {
    answers.iter().flat_map(|(_, answer)| answer)
}

fn missing<T>(answers: &Answers<T>) -> Vec<MissingNode> {
    let mut missing = Vec::new();
    for (node, answer) in answers {
        if let Err(error) = answer {
            missing.push(MissingNode { name: node.name.clone(), error: error.clone() });
        }
    }
    missing
}
