//! Finds in the slow logs of all nodes which commands have only waited for another, and folds them.
//!
//! A command's client and its head may be on different nodes, so no single log shows this. The
//! entries are matched by their times and by the nodes in their traces.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use keyval_messages::activity::{Reports, SlowCommand};
use keyval_messages::node::traces::{Phase, TracedCommand};

/// How far the nodes' clocks and the way to a client may shift an entry.
const TOLERANCE_MS: u64 = 20;

/// A command that has spent most of its time running, on this node.
struct Cause {
    command: SlowCommand,
    node: String,
}

/// Leaves one entry of all that have waited for the same command. It names that command, and counts the others.
pub(super) fn fold(logs: &mut Reports<Vec<TracedCommand>>) {
    let causes = causes(logs);
    let mut waiters: BTreeMap<usize, Vec<&mut TracedCommand>> = BTreeMap::new();
    for entry in logs.nodes.iter_mut().flat_map(|node| &mut node.report).flatten() {
        let candidates = causes.iter().enumerate().filter(|(_, cause)| has_waited_for(entry, cause));
        if let Some((index, _)) = candidates.max_by_key(|(_, cause)| overlap_ms(&entry.command, &cause.command)) {
            waiters.entry(index).or_default().push(entry);
        }
    }
    for (index, mut entries) in waiters {
        entries.sort_by_key(|entry| Reverse(entry.command.duration_us));
        let count: u64 = entries.iter().map(|entry| entry.similar + 1).sum();
        entries[0].similar = count - 1;
        entries[0].behind = Some(causes[index].command.clone());
        // An entry without arguments is removed below.
        entries[1..].iter_mut().for_each(|entry| entry.command.arguments.clear());
    }
    for log in logs.nodes.iter_mut().flat_map(|node| &mut node.report) {
        log.retain(|entry| !entry.command.arguments.is_empty());
    }
}

/// Only some entries are traced. One that is not is taken to have run where the same command has.
fn causes(logs: &Reports<Vec<TracedCommand>>) -> Vec<Cause> {
    let entries = || logs.nodes.iter().flat_map(|node| &node.report).flatten();
    let name = |entry: &'_ TracedCommand| entry.command.arguments.iter().take(2).cloned().collect::<Vec<_>>();
    let known: BTreeMap<_, _> = entries().filter_map(|entry| Some((name(entry), executor(entry)?))).collect();
    let cause = |entry: &TracedCommand| {
        let node = if entry.trace.is_some() { executor(entry) } else { known.get(&name(entry)).copied() };
        Some(Cause { command: entry.command.clone(), node: node?.to_owned() })
    };
    entries().filter_map(cause).collect()
}

fn executor(entry: &TracedCommand) -> Option<&str> {
    let longest = entry.trace.as_ref()?.phases.first()?;
    (longest.phase == Phase::Execution).then_some(&longest.node)
}

fn has_waited_for(entry: &TracedCommand, cause: &Cause) -> bool {
    let duration_us = entry.command.duration_us;
    let was_held_there = match &entry.trace {
        Some(trace) => {
            let is_wait = |phase| matches!(phase, Phase::Queue | Phase::Locks | Phase::Forwarding);
            let waits = trace.phases.iter().filter(|time| time.node == cause.node && is_wait(time.phase));
            executor(entry).is_none() && 2 * waits.map(|time| time.duration_us).sum::<u64>() >= duration_us
        }
        None => entry.is_cheap,
    };
    let overlap_ms = overlap_ms(&entry.command, &cause.command);
    was_held_there && overlap_ms > 0 && 2 * (overlap_ms + TOLERANCE_MS) >= duration_us / 1000
}

fn overlap_ms(one: &SlowCommand, other: &SlowCommand) -> u64 {
    let start = |command: &SlowCommand| command.at_ms.saturating_sub(command.duration_us / 1000);
    one.at_ms.min(other.at_ms).saturating_sub(start(one).max(start(other)))
}

#[cfg(test)]
mod tests {
    use keyval_messages::activity::NodeReport;
    use keyval_messages::node::traces::{PhaseTime, Trace};

    use super::*;

    fn entry(name: &str, at_ms: u64, duration_ms: u64, spent: Option<(Phase, &str)>) -> TracedCommand {
        let duration_us = duration_ms * 1000;
        let (client, client_name) = Default::default();
        let command = SlowCommand { id: 0, at_ms, duration_us, arguments: vec![name.into()], client, client_name };
        let time = |(phase, node): (Phase, &str)| PhaseTime { phase, node: node.into(), duration_us };
        let trace = spent.map(|spent| Trace { id: String::new(), phases: vec![time(spent)] });
        TracedCommand {
            is_cheap: name == "GET",
            similar: u64::from(name == "GET"),
            ..TracedCommand::new(command, trace)
        }
    }

    #[test]
    fn only_commands_that_waited_where_and_while_another_ran_are_folded() {
        let first = vec![
            entry("EVAL", 1_000, 300, Some((Phase::Execution, "a"))),
            entry("GET", 1_002, 250, Some((Phase::Queue, "a"))),
            entry("SET", 1_002, 250, Some((Phase::Archive, "a"))),
            entry("EVAL", 5_000, 300, None),
        ];
        let second = vec![
            entry("LRANGE", 1_003, 280, Some((Phase::Queue, "a"))),
            entry("HGETALL", 1_003, 280, Some((Phase::Queue, "b"))),
            entry("KEYS", 1_003, 280, None),
            entry("GET", 3_000, 100, None),
            entry("GET", 5_001, 100, None),
        ];
        let node = |log| NodeReport { name: String::new(), id: String::new(), report: Some(log), error: None };
        let mut logs = Reports { nodes: vec![node(first), node(second)] };
        fold(&mut logs);
        let describe = |it: &TracedCommand| {
            let behind = it.behind.as_ref().map(|cause| format!(" and {} behind {}", it.similar, cause.at_ms));
            it.command.arguments[0].clone() + &behind.unwrap_or_default()
        };
        let left: Vec<_> = logs.nodes.iter().flat_map(|node| &node.report).flatten().map(describe).collect();
        assert_eq!(
            left,
            ["EVAL", "SET", "EVAL", "LRANGE and 2 behind 1000", "HGETALL", "KEYS", "GET", "GET and 1 behind 5000"]
        );
    }
}
