//! Draining nodes: whether a node may drain, how far it has come, and which moves a drain causes.
//!
//! A drain is committed (`Command::Drain`), so it survives changes of commander and restarts of the node. Placement assigns the
//! node's ranges to other drones, and the usual steps remove it from each chain once its replacement serves. The node gives up its
//! vote and any leadership at once. It is removed from the roster shortly after the last chain has dropped it, once
//! its clients have their replies: the replicas forget the numbered writes of a node that has left.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::ownership::{Cause, Command, Member, Role};
use keyval_types::{Instant, NodeId};

use super::liveness::Liveness;
use super::roster::is_needed_by_ranges;

/// Checks that enough other drones are up to take over a node's ranges.
pub(super) fn may_drain(member: &Member, dictionary: &Dictionary, liveness: &Liveness) -> Result<(), String> {
    if member.node.role == Role::Witness {
        return Ok(());
    }
    let can_take = |other: &&Member| {
        other.node.id != member.node.id && !other.drains && liveness.can_take_ranges(dictionary, other)
    };
    let others = dictionary.drones().filter(can_take).count();
    let least = usize::from(dictionary.settings.min_copies).max(1);
    if others >= least {
        return Ok(());
    }
    Err(format!(
        "{} cannot leave: its ranges need at least {least} other drones, and {others} are up and not draining; start another node first",
        member.node.name
    ))
}

/// How many failure timeouts a drained node stays on the roster, so that it can redirect clients that have an outdated slot map.
const GRACE_TIMEOUTS: u32 = 2;

/// When each draining node was first seen to hold no more ranges.
#[derive(Debug, Default)]
pub(super) struct Drained {
    since: BTreeMap<NodeId, Instant>,
}

impl Drained {
    pub fn update(&mut self, now: Instant, dictionary: &Dictionary) {
        let is_done = |node: &NodeId| dictionary.member(*node).is_some_and(|member| is_drained(member, dictionary));
        self.since.retain(|node, _| is_done(node));
        for node in dictionary.roster.keys().filter(|node| is_done(node)) {
            self.since.entry(*node).or_insert(now);
        }
    }

    /// The Raft command that removes a node from the roster once it has held no ranges for
    /// `GRACE_TIMEOUTS` failure timeouts and `linger`, and has no clients left.
    pub fn next(
        &self,
        now: Instant,
        dictionary: &Dictionary,
        liveness: &Liveness,
        linger: Duration,
    ) -> Option<Command> {
        let span = dictionary.settings.timing.failure_timeout * GRACE_TIMEOUTS + linger;
        let is_due = |(node, since): &(&NodeId, &Instant)| now.since(**since) >= span && !liveness.has_clients(**node);
        let (node, _) = self.since.iter().filter(|_| dictionary.roster.len() > 1).find(is_due)?;
        Some(Command::Remove { node: *node, cause: Cause::Drained(*node) })
    }
}

/// Whether a draining node has handed over all its ranges, and no range waits for its copy.
pub(super) fn is_drained(member: &Member, dictionary: &Dictionary) -> bool {
    let node = &member.node;
    member.drains && !dictionary.depends_on(member) && !is_needed_by_ranges(dictionary, node.id, node.incarnation)
}

/// Describes the progress of a node's drain, or that it is not draining.
pub(super) fn describe_progress(dictionary: &Dictionary, node: NodeId) -> String {
    let Some(member) = dictionary.member(node) else { return format!("node {node} is off the roster") };
    let name = &member.node.name;
    let tally = dictionary.replica_counts(node);
    match (member.drains, tally.held + tally.loading) {
        (false, _) => format!("{name} is not draining"),
        (true, 0) if !is_drained(member, dictionary) => {
            format!(
                "{name} is draining: some ranges wait for data in its archive or in a copy that it kept; start their other replicas"
            )
        }
        (true, 0) => format!("{name} is draining: it holds no more ranges and is leaving"),
        (true, left) => format!("{name} is draining: {left} ranges are left, {} of them headed by it", tally.headed),
    }
}

/// Describes the moves from the current chains to `target`: a summary, then a line per run of ranges with the same change.
pub(crate) fn describe_moves(dictionary: &Dictionary, target: &[Vec<NodeId>]) -> Vec<String> {
    let names = |nodes: &[NodeId]| nodes.iter().map(|node| dictionary.name_of(*node)).collect::<Vec<_>>().join(", ");
    let (mut copies, mut heads, mut changed) = (0, 0, 0);
    let mut runs: Vec<(u16, u16, Vec<NodeId>, &Vec<NodeId>)> = Vec::new();
    for ((range, chain), wanted) in dictionary.ranges().zip(target) {
        let holders: Vec<NodeId> = chain.holders.iter().map(|replica| replica.node).collect();
        let same_head_and_length = holders.first() == wanted.first() && holders.len() == wanted.len();
        let missing = wanted.iter().filter(|node| !holders.contains(node)).count();
        if same_head_and_length && missing == 0 {
            continue;
        }
        changed += 1;
        copies += missing;
        heads += usize::from(holders.first() != wanted.first());
        match runs.last_mut() {
            Some((_, last, from, to)) if *last + 1 == range.0 && *from == holders && *to == wanted => *last = range.0,
            _ => runs.push((range.0, range.0, holders, wanted)),
        }
    }
    if changed == 0 {
        return vec!["nothing would move".into()];
    }
    let mut lines = vec![format!("{changed} ranges: {copies} copies are made, {heads} heads change")];
    lines.extend(runs.into_iter().map(|(first, last, from, to)| {
        let mut line = format!("range {first}");
        if last > first {
            let _ = write!(line, "-{last}");
        }
        let _ = write!(line, ": {} -> {}", names(&from), names(to));
        line
    }));
    lines
}
