//! Planned restarts: prepares the mesh for a node that is about to exit and return, as in a rolling upgrade.
//!
//! The node is first removed from every chain that has another serving replica, so that its exit blocks neither clients nor heads
//! that need its lease. Ranges that only it holds are copied first, if another drone can take them. Its share of ranges is reserved
//! for a few seconds. None of this is replicated: a new commander treats the exit like any other failure.
//!
//! A planned stop (`stops`) is replicated, so every commander reserves that node's share, for as
//! long as the node has asked.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::dictionary::Dictionary;
use keyval_messages::ownership::{Chain, Member};
use keyval_types::{Incarnation, Instant, NodeId};

use super::liveness::Liveness;
use super::reports::NodeIncarnation;
use super::roster::{Reply, Requester};

/// The nodes that have announced a restart.
#[derive(Debug, Default)]
pub(super) struct PlannedRestarts {
    restarts: BTreeMap<NodeId, Restart>,
}

#[derive(Debug)]
struct Restart {
    incarnation: Incarnation,
    since: Instant,
    requesters: Vec<Requester>,
}

impl PlannedRestarts {
    /// Registers an incarnation that is about to exit. Returns the reply if there is nothing to wait for. If `min_copies` requires
    /// all replicas for a write, the node stays in its chains until it exits, and is then replaced at once.
    /// That does not hold for a planned stop, which other nodes may share.
    pub fn begin(
        &mut self,
        now: Instant,
        requester: Requester,
        process: NodeIncarnation,
        dictionary: &Dictionary,
    ) -> Option<Reply> {
        let NodeIncarnation { node, incarnation } = process;
        let needs_all_replicas = dictionary.settings.min_copies >= dictionary.settings.factor.max(2);
        if needs_all_replicas && !dictionary.is_stopping(node) {
            return Some((
                requester,
                Ok(vec!["writes need all replicas: other nodes take over after it has exited".into()]),
            ));
        }
        if dictionary.member(node).is_none_or(|member| member.node.incarnation != incarnation) {
            return Some((requester, Ok(vec!["no range depends on this node".into()])));
        }
        let restart = self.restarts.entry(node).or_insert(Restart { incarnation, since: now, requesters: Vec::new() });
        if restart.incarnation < incarnation {
            *restart = Restart { incarnation, since: now, requesters: Vec::new() };
        }
        if !restart.requesters.contains(&requester) {
            restart.requesters.push(requester);
        }
        None
    }

    pub fn is_empty(&self) -> bool {
        self.restarts.is_empty()
    }

    /// The restarting nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.restarts.keys().copied().collect()
    }

    /// Whether a node has announced a restart. Such a node gives up its ranges, but its share of them is reserved for its return.
    pub fn contains(&self, node: NodeId) -> bool {
        self.restarts.contains_key(&node)
    }

    /// Whether a drone can take over ranges that only restarting nodes hold.
    pub fn can_take_over_ranges(&self, member: &Member, dictionary: &Dictionary, liveness: &Liveness) -> bool {
        !member.drains && !self.contains(member.node.id) && liveness.can_take_ranges(dictionary, member)
    }

    /// Replies to the nodes that may now exit, and forgets those that are back or have been away for too long.
    pub fn settle(&mut self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> Vec<Reply> {
        self.add_planned_stops(now, dictionary, liveness);
        let restarting: Vec<NodeId> = self.nodes();
        let has_staying_drone =
            dictionary.drones().any(|member| self.can_take_over_ranges(member, dictionary, liveness));
        let mut answers: Vec<Reply> = Vec::new();
        for (node, restart) in self.restarts.iter_mut().filter(|(_, restart)| !restart.requesters.is_empty()) {
            let may_be_final = dictionary.is_stopping(*node);
            // With a replication factor of 1, no copy is made for a mere restart.
            let has_substitute = has_staying_drone && (dictionary.settings.factor > 1 || may_be_final);
            let (held, alone) = held_by(
                NodeIncarnation { node: *node, incarnation: restart.incarnation },
                dictionary,
                liveness,
                &restarting,
            );
            if held > 0 && has_substitute && liveness.is_reachable(dictionary, *node, restart.incarnation) {
                // The node's share of ranges is reserved for a limited time, which starts only once the node is told that it may
                // exit.
                restart.since = now;
            }
            if held == 0 || !has_substitute && (held == alone || may_be_final) {
                let line = match alone {
                    0 => "no range depends on this node".to_owned(),
                    _ => format!("no range depends on this node except {alone}, which have no other replica"),
                };
                answers.extend(restart.requesters.drain(..).map(|requester| (requester, Ok(vec![line.clone()]))));
            }
        }
        // A restart takes a second or two. A node that is away for longer is treated as failed.
        let span = dictionary.settings.repair_after.min(dictionary.settings.timing.voter_timeout());
        let is_over = |node: &NodeId, restart: &mut Restart| match dictionary.member(*node) {
            Some(member) if member.node.incarnation != restart.incarnation => true,
            Some(member) if dictionary.is_stopping(*node) => liveness.has_left_for_good(now, dictionary, member),
            Some(_) => now.since(restart.since) >= span,
            None => true,
        };
        let over: Vec<Requester> =
            self.restarts.extract_if(.., is_over).flat_map(|(_, restart)| restart.requesters).collect();
        let line = "the mesh has stopped waiting for this node";
        answers.extend(over.into_iter().map(|requester| (requester, Ok(vec![line.to_owned()]))));
        answers
    }

    /// Takes the planned stops from the dictionary, which may have been committed in an earlier
    /// term.
    fn add_planned_stops(&mut self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) {
        for node in dictionary.stopping_nodes() {
            let member = &dictionary.roster[&node];
            if !liveness.has_left_for_good(now, dictionary, member) {
                let incarnation = member.node.incarnation;
                self.restarts.entry(node).or_insert(Restart { incarnation, since: now, requesters: Vec::new() });
            }
        }
    }
}

/// How many chains list an incarnation, and how many of those have no reachable replica, serving or loading, that is not restarting.
fn held_by(
    process: NodeIncarnation,
    dictionary: &Dictionary,
    liveness: &Liveness,
    restarting: &[NodeId],
) -> (usize, usize) {
    if !dictionary.is_in_any_chain(process.node, process.incarnation) {
        return (0, 0);
    }
    let lists = |chain: &&Arc<Chain>| chain.replica(process.node, process.incarnation).is_some();
    let is_alone = |chain: &&Arc<Chain>| {
        !chain
            .holders
            .iter()
            .any(|replica| !restarting.contains(&replica.node) && liveness.is_replica_reachable(dictionary, replica))
    };
    let held = dictionary.chains.iter().filter(lists);
    (held.clone().count(), held.filter(is_alone).count())
}
