//! Planned restarts: prepares the mesh for a node that is about to exit and return, as in a rolling upgrade.
//!
//! The node is first removed from every chain that has another serving replica, so that its exit blocks neither clients nor heads
//! that need its lease. Ranges that only it holds are copied first, if another drone can take them. Its share of ranges is reserved
//! for a few seconds. None of this is replicated: a new commander treats the exit like any other failure.
//!
//! Nothing is handed over until no further node has announced a restart for a moment. If by then no
//! drone stays, the whole mesh is stopping, and every chain keeps its replicas. Any one of them is
//! then enough to start again (G27).
//!
//! If fewer drones stay than a write needs replicas, writes wait for the node's return. It then
//! stays in its chains until it exits, so that they wait no longer than that.
//!
//! A planned stop (`stops`) is replicated, so every commander reserves that node's share, for as
//! long as the node has asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyval_dictionary::Dictionary;
use keyval_messages::ownership::{Chain, Member, Replica};
use keyval_types::{Incarnation, Instant, NodeId};

use super::liveness::Liveness;
use super::reports::NodeIncarnation;
use super::roster::{Reply, Requester};

/// Nodes that announce restarts at most this far apart are stopping together. It counts toward
/// `node.grace`, so it does not grow with the failure timeout.
const GATHERING_TIME: Duration = Duration::from_millis(500);

/// The nodes that have announced a restart.
#[derive(Debug, Default)]
pub(super) struct PlannedRestarts {
    restarts: BTreeMap<NodeId, Restart>,
    /// When the newest restart was announced.
    last_announced: Instant,
}

#[derive(Debug)]
struct Restart {
    incarnation: Incarnation,
    since: Instant,
    requesters: Vec<Requester>,
    /// Whether the commander still waits to see which other nodes stop with this one.
    is_gathering: bool,
}

impl PlannedRestarts {
    /// Registers an incarnation that is about to exit. Returns the reply if there is nothing to wait for.
    pub fn begin(
        &mut self,
        now: Instant,
        requester: Requester,
        process: NodeIncarnation,
        dictionary: &Dictionary,
    ) -> Option<Reply> {
        let NodeIncarnation { node, incarnation } = process;
        if dictionary.member(node).is_none_or(|member| member.node.incarnation != incarnation) {
            return Some((requester, Ok(vec!["no range depends on this node".into()])));
        }
        let restart = self.register(now, process, dictionary);
        if !restart.requesters.contains(&requester) {
            restart.requesters.push(requester);
        }
        None
    }

    fn register(&mut self, now: Instant, process: NodeIncarnation, dictionary: &Dictionary) -> &mut Restart {
        let NodeIncarnation { node, incarnation } = process;
        if self.restarts.get(&node).is_none_or(|restart| restart.incarnation < incarnation) {
            let is_gathering = hands_over(dictionary, node);
            self.restarts.insert(node, Restart { incarnation, since: now, requesters: Vec::new(), is_gathering });
            self.last_announced = now;
        }
        self.restarts.get_mut(&node).expect("it is registered")
    }

    /// Whether a replica of the chain has announced a restart so recently that all other drones may
    /// yet do the same.
    pub fn is_gathering(&self, chain: &Chain) -> bool {
        chain.holders.iter().any(|replica| self.restarts.get(&replica.node).is_some_and(|it| it.is_gathering))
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
        if now.since(self.last_announced) >= GATHERING_TIME.min(dictionary.settings.timing.failure_timeout) {
            self.restarts.values_mut().for_each(|restart| restart.is_gathering = false);
        }
        let restarting: Vec<NodeId> = self.nodes();
        let staying =
            dictionary.drones().filter(|member| self.can_take_over_ranges(member, dictionary, liveness)).count();
        let must_leave_chains = staying >= usize::from(dictionary.settings.min_copies);
        let mut answers: Vec<Reply> = Vec::new();
        // Even a node without ranges waits for the others, so that a new commander hears from it too.
        for (node, restart) in self.restarts.iter_mut().filter(|(_, it)| !it.requesters.is_empty() && !it.is_gathering)
        {
            let may_be_final = dictionary.is_stopping(*node);
            let has_substitute = staying > 0 && hands_over(dictionary, *node);
            let (held, alone) = held_by(
                NodeIncarnation { node: *node, incarnation: restart.incarnation },
                dictionary,
                liveness,
                &restarting,
                must_leave_chains,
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
        let span = restart_time(dictionary);
        let is_over = |node: &NodeId, restart: &mut Restart| match dictionary.member(*node) {
            Some(member) if member.node.incarnation != restart.incarnation => true,
            Some(member) if dictionary.is_stopping(*node) => liveness.has_left_for_good(now, dictionary, member),
            Some(_) => !restart.is_gathering && now.since(restart.since) >= span,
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
                self.register(now, NodeIncarnation { node, incarnation: member.node.incarnation }, dictionary);
            }
        }
    }
}

/// A restart takes a second or two. A node that is away for longer than this is treated as failed.
pub(super) fn restart_time(dictionary: &Dictionary) -> Duration {
    dictionary.settings.repair_after.min(dictionary.settings.timing.voter_timeout())
}

/// With a replication factor of 1, no copy is made for a mere restart.
fn hands_over(dictionary: &Dictionary, node: NodeId) -> bool {
    dictionary.settings.factor > 1 || dictionary.is_stopping(node)
}

/// How many chains hold up the exit of an incarnation, and how many of those have no reachable replica, serving or loading, that is
/// not restarting. Unless the node `must_leave_chains`, a chain holds it up only until a replica that stays serves.
fn held_by(
    process: NodeIncarnation,
    dictionary: &Dictionary,
    liveness: &Liveness,
    restarting: &[NodeId],
    must_leave_chains: bool,
) -> (usize, usize) {
    if !dictionary.is_in_any_chain(process.node, process.incarnation) {
        return (0, 0);
    }
    let lists = |chain: &&Arc<Chain>| chain.replica(process.node, process.incarnation).is_some();
    let stays =
        |replica: &Replica| !restarting.contains(&replica.node) && liveness.is_replica_reachable(dictionary, replica);
    let is_alone = |chain: &&Arc<Chain>| !chain.holders.iter().any(stays);
    let held = dictionary.chains.iter().filter(lists).filter(|chain| must_leave_chains || !chain.serving().any(stays));
    (held.clone().count(), held.filter(is_alone).count())
}
