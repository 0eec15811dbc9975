//! Computes the next step for one shard, as a pure function of the dictionary, the plan and what the commander has observed.
//!
//! No progress is kept between steps, so a new commander finds the same next step as the old one (docs/internals/protocol.md, "Chains"). In
//! order of priority: drop a failed replica, promote a joiner that has caught up, add a missing replica, and remove a surplus one,
//! with a hand-over if it is the head. A shard is named by its id, which is one of its ranges.

mod catch_up;
mod recovery;
mod stopping;

use crate::placement::Drone;
use keyval_dictionary::Dictionary;
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Cause, Chain, Replica, ReplicaState, SetChain};
use keyval_types::{Incarnation, Instant, NodeId, ShardId};

use super::fitness::{Fitness, FitnessTable};
use super::liveness::Liveness;
use super::plan::Plan;
use super::regrouping::{Regrouper, SealState};
use super::reports::ReplicaReports;
use super::restarts::PlannedRestarts;
use super::room::{Fit, Room};

/// For how many failure timeouts a suspected replica is kept if it has better links than the others.
const MAX_REPRIEVE_TIMEOUTS: u32 = 8;

/// The inputs from which a range's next step is computed.
pub(super) struct StepContext<'a> {
    pub now: Instant,
    pub dictionary: &'a Dictionary,
    pub liveness: &'a Liveness,
    pub fitness: &'a FitnessTable,
    pub reports: &'a ReplicaReports,
    pub regrouper: &'a Regrouper,
    pub target: &'a Plan,
    pub room: &'a Room,
    pub restarting: &'a PlannedRestarts,
    /// The drones eligible for ranges, including absent ones that may return soon.
    pub eligible: &'a [Drone],
    /// The healthy incarnations, sorted. Chains that list only these skip the failure checks. Empty during any network
    /// partition, so that all chains are checked.
    pub healthy: &'a [(NodeId, Incarnation)],
}

/// What the commander must do next to repair a range or move it towards its planned replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// The range already has its planned replicas and head.
    Nothing,
    /// The range waits for something outside the commander's control.
    Wait(WaitReason),
    /// Propose this chain change to Raft.
    Change(Urgency, SetChain),
    /// Propose this chain change, which adds a replica, once the limits on concurrent copies allow it.
    Join(SetChain),
    /// One of these replicas must confirm that it serves the range (guard G19) before a change of this urgency.
    Vouch(Urgency, Vec<Replica>),
    /// Each of these nodes must first report which copy of the range it has.
    Recollect(Vec<NodeId>),
    /// This head must park (stop executing requests and finish its pending writes) before it hands over to this node (guard G20).
    Park(Replica, NodeId),
    /// The head did not finish its pending writes in time. Cancel the hand-over with this change, and retry later.
    CancelHandOver(SetChain),
}

/// Why a range is waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WaitReason {
    /// A joiner has not caught up.
    Loading,
    /// The head did not pause for a hand-over in time. The hand-over is retried later.
    Busy,
    /// The next head has not indexed its replica for search.
    Indexing,
    /// The shard is being split or merged, or is next in line for a split.
    Regrouping,
    /// A replica has just announced a restart, and the whole mesh may be stopping.
    Stops,
    /// These nodes are both up but cannot reach each other, so one cannot copy the range from the other.
    Partitioned(NodeId, NodeId),
    /// No serving replica is reachable, but this one is not known to be dead.
    Silent(NodeId),
    /// The other serving replicas have restarted with an archived copy. Recovery from that copy waits up to
    /// `archive.wait_for_members` for this silent replica.
    Member(NodeId),
    /// This planned replica is unreachable but may return soon, and the range can do without it meanwhile.
    Absent(NodeId),
    /// All serving replicas are dead, and this unreachable node may have the newest copy.
    Copy(NodeId),
    /// All serving replicas have lost the range from memory, and this node's archive is unreachable.
    Archive(NodeId),
    /// The node that should receive a copy cannot archive it.
    ArchiveFailed(NodeId),
    /// The node that should receive a missing copy lacks the memory for it.
    Memory(NodeId),
    /// A new commander does not know yet whether a missing copy fits.
    Loads,
    /// All serving replicas are dead, and `replication.on_total_loss` leaves the decision to an operator.
    Operator,
    /// All serving replicas are dead, and no drone is available to recreate the range.
    Drones,
}

/// The priority of a chain change, most urgent first. It decides which changes go first when not all fit into one Raft command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// The range has no serving replica.
    Unserved,
    /// A failed replica, or a head that has paused for a hand-over, blocks the chain's clients.
    Lost,
    /// The change continues a repair or a move whose previous step has completed.
    Progress,
    /// The change only sets or clears the `Leaving` state of replicas, which affects no client.
    Marks,
}

impl NextStep {
    /// Whether the range is making progress, as opposed to being settled or waiting for a node or an operator.
    pub fn is_progressing(&self) -> bool {
        match self {
            Self::Nothing => false,
            Self::Wait(why) => {
                matches!(
                    why,
                    WaitReason::Loading
                        | WaitReason::Busy
                        | WaitReason::Indexing
                        | WaitReason::Regrouping
                        | WaitReason::Stops
                        | WaitReason::Loads
                )
            }
            Self::Change(..)
            | Self::Join(_)
            | Self::Vouch(..)
            | Self::Recollect(_)
            | Self::Park(..)
            | Self::CancelHandOver(_) => true,
        }
    }

    /// Whether clients are blocked until the commander takes this step.
    pub fn is_urgent(&self) -> bool {
        matches!(self, Self::Change(urgency, _) | Self::Vouch(urgency, _) if *urgency < Urgency::Progress)
    }
}

impl StepContext<'_> {
    pub fn next_step(&self, shard: ShardId) -> NextStep {
        let chain = self.dictionary.chain_of(shard);
        if !self.is_chain_healthy(chain)
            && let Some(step) = self.repair(shard, chain)
        {
            return step;
        }
        match self.regrouper.state(shard, chain) {
            SealState::Open => {}
            SealState::Regrouping => return NextStep::Wait(WaitReason::Regrouping),
            SealState::Abandoned => return NextStep::Change(Urgency::Lost, self.cancel_hand_over(shard, chain)),
        }
        let step = match chain.holders.last() {
            Some(joiner) if joiner.state == ReplicaState::Loading => self.step_for_joiner(shard, chain, *joiner),
            _ => match self.follow_plan(shard, chain) {
                NextStep::Nothing => NextStep::Nothing,
                _ if self.restarting.is_gathering(chain) => NextStep::Wait(WaitReason::Stops),
                step => step,
            },
        };
        match step {
            // The head has paused for a hand-over that must now wait for a slow step. Cancel the hand-over instead of blocking its
            // clients.
            NextStep::Wait(_) | NextStep::Join(_) if self.is_parked(shard, chain) => {
                NextStep::Change(Urgency::Lost, self.cancel_hand_over(shard, chain))
            }
            step => step,
        }
    }

    /// Whether a shard's chain allows a split or merge (guard S3): all its replicas serve and are
    /// known to be well, it needs no repair that could begin, and its head is not handing over.
    pub fn can_regroup(&self, shard: ShardId) -> bool {
        let chain = self.dictionary.chain_of(shard);
        let settings = &self.dictionary.settings;
        let is_well = |replica: &Replica| {
            replica.state.serves()
                && self.is_reachable(replica)
                && self.liveness.is_confirmed_alive(replica.node, replica.incarnation)
                && !self.is_cut_off(replica.node)
        };
        let copies = usize::from(settings.factor).min(self.eligible.len()).max(settings.min_copies.into());
        // The parts of a shard may fit where the whole does not.
        (chain.holders.len() >= copies || self.waits_for_memory(shard, chain))
            && chain.holders.iter().all(is_well)
            && !self.is_parked(shard, chain)
            && (self.is_chain_healthy(chain) || self.repair(shard, chain).is_none())
    }

    /// Whether a copy to `joiner` waits unless it fits. An overfilled drone would
    /// evict or refuse writes for all its ranges. A chain that is left with too few replicas to accept
    /// writes does not wait, and neither does a drain, or a drone that takes its own ranges back.
    ///
    /// During a planned stop, drains wait too: the plan counts on a node that takes no ranges.
    /// Stopping replicas serve for as long as they wait, and so do slow ones.
    pub fn needs_room(&self, shard: ShardId, chain: &Chain, joiner: NodeId) -> bool {
        if self.target.is_own(shard, chain, joiner) {
            return false;
        }
        let is_avoided = |replica: &Replica| {
            let is_impaired = self.fitness.node(replica.node).replica.is_impaired();
            (is_impaired || self.target.avoidance.has_poor_link(replica.node)) && !self.wants(shard, replica.node)
        };
        if self.has_only_stopping_replicas(chain) || chain.serving().any(is_avoided) {
            return true;
        }
        let stays = |replica: &&Replica| self.eligible.iter().any(|drone| drone.node == replica.node);
        let is_drain = self.dictionary.needs_replica(chain) && !self.dictionary.is_under_replicated(chain);
        (!is_drain || self.dictionary.has_stopping_nodes())
            && chain.serving().filter(stays).count() >= self.least_copies()
    }

    fn waits_for_memory(&self, shard: ShardId, chain: &Chain) -> bool {
        let is_missing = |node: &&NodeId| chain.holders.iter().all(|replica| replica.node != **node);
        let missing = self.target.of_shard(shard).iter().find(is_missing);
        missing.is_some_and(|node| self.needs_room(shard, chain, *node) && self.room.fit(shard, *node) == Fit::No)
    }

    /// Whether the chain has a serving replica, and all its replicas are healthy and reach each other.
    pub fn is_chain_healthy(&self, chain: &Chain) -> bool {
        let is_healthy = |replica: &Replica| self.healthy.binary_search(&(replica.node, replica.incarnation)).is_ok();
        chain.serving().next().is_some() && chain.holders.iter().all(is_healthy)
    }

    /// The repair step for a chain with a replica that is dead, unreachable, partitioned from another, or unable to archive.
    fn repair(&self, shard: ShardId, chain: &Chain) -> Option<NextStep> {
        let over =
            |replica: &Replica| self.is_dead(replica) || planted::is(Bug::SilentDeath) && !self.is_reachable(replica);
        if chain.serving().all(over) {
            return Some(self.recreate(shard, chain));
        }
        if let Some(step) = self.drop_lost(shard, chain) {
            return Some(step);
        }
        if let Some(silent) = chain.serving().find(|replica| !self.is_reachable(replica))
            && !chain.serving().any(|replica| self.is_reachable(replica))
        {
            let step = self.recover_without_silent_replicas(shard, chain);
            return Some(step.unwrap_or(NextStep::Wait(WaitReason::Silent(silent.node))));
        }
        let step = self.drop_failed(shard, chain).or_else(|| self.drop_partitioned(shard, chain));
        let reprieved = chain.serving().find(|replica| self.is_reprieved(chain, replica));
        step.or(reprieved.map(|replica| NextStep::Wait(WaitReason::Silent(replica.node))))
    }

    /// Drops a replica with a fault, since it blocks writes. A serving one goes only if a fitter one remains that is not ailing: when
    /// all disks fill up together, dropping replicas would gain nothing. A head is dropped without a hand-over, because it may never
    /// finish its pending writes.
    fn drop_failed(&self, shard: ShardId, chain: &Chain) -> Option<NextStep> {
        let fault = |replica: &Replica| {
            let own = self.fitness.node(replica.node);
            let can_relieve = |other: &Replica| {
                let fitness = self.fitness.node(other.node);
                self.is_reachable(other) && fitness.replica < own.replica.min(Fitness::CutOff) && !fitness.is_ailing
            };
            let is_needed = own.replica.is_impaired() && self.wants(shard, replica.node);
            own.fault.filter(|_| !is_needed && (!replica.state.serves() || chain.serving().any(can_relieve)))
        };
        let (failed, fault) = chain.holders.iter().rev().find_map(|replica| Some((replica, fault(replica)?)))?;
        let cause = Cause::Lost { node: failed.node, evidence: truncated(&fault.to_string()) };
        let step = NextStep::Change(Urgency::Lost, self.change(shard, chain, without(chain, failed), cause));
        Some(if failed.state.serves() { self.once_vouched(shard, chain, failed, None, step) } else { step })
    }

    fn is_cut_off(&self, node: NodeId) -> bool {
        self.fitness.node(node).replica == Fitness::CutOff
    }

    /// Whether the head has parked (paused for a hand-over) in this epoch, or was told to.
    fn is_parked(&self, shard: ShardId, chain: &Chain) -> bool {
        self.reports.has_parked(shard, chain) || self.reports.parking_since(shard, chain).is_some()
    }

    /// Drops a dead or suspected replica, once a remaining replica has confirmed that it serves the range (guard G19).
    fn drop_lost(&self, shard: ShardId, chain: &Chain) -> Option<NextStep> {
        let lost = chain.holders.iter().filter(|replica| !self.is_reachable(replica) && self.may_drop(chain, replica));
        // Drop dead replicas first: unlike a suspicion, a death is final.
        let lost = lost.min_by_key(|replica| (!self.is_dead(replica), replica.state.serves()))?;
        let change = self.change(shard, chain, without(chain, lost), self.cause_of_loss(lost));
        // A loading replica can be dropped without any confirmation, because no acknowledged write depends on it.
        if !lost.state.serves() {
            return Some(NextStep::Change(Urgency::Lost, change));
        }
        let since = self.liveness.suspicion(lost.node, lost.incarnation).map(|(since, _)| since);
        Some(self.once_vouched(shard, chain, lost, since, NextStep::Change(Urgency::Lost, change)))
    }

    /// Whether a replica can be dropped: it is dead or suspected by this commander itself, and another serving replica is reachable.
    fn may_drop(&self, chain: &Chain, lost: &Replica) -> bool {
        let certain = self.is_dead(lost) || self.liveness.suspicion(lost.node, lost.incarnation).is_some();
        certain && self.vouchers(chain, lost).next().is_some() && !self.is_reprieved(chain, lost)
    }

    /// Whether a suspected replica has better links than all that would remain (guard H2). This commander's own links are then at
    /// fault, and it is about to hand over. Dropping the replica could leave the last copy on a node that nobody can copy it from.
    fn is_reprieved(&self, chain: &Chain, lost: &Replica) -> bool {
        let Some((since, _)) = self.liveness.suspicion(lost.node, lost.incarnation) else { return false };
        let doubted = |replica: &Replica| self.fitness.doubted_links(replica.node);
        self.now.since(since) < self.dictionary.settings.timing.failure_timeout * MAX_REPRIEVE_TIMEOUTS
            && lost.state.serves()
            && !self.is_dead(lost)
            && !self.liveness.has_exited(lost.node, lost.incarnation)
            && self.vouchers(chain, lost).all(|other| doubted(other) > doubted(lost))
    }

    /// Returns `step` if a replica other than `lost` has confirmed that it serves the range in this epoch, after `since` and within
    /// the last failure timeout. Otherwise returns the step that asks for that confirmation.
    fn once_vouched(
        &self,
        shard: ShardId,
        chain: &Chain,
        lost: &Replica,
        since: Option<Instant>,
        step: NextStep,
    ) -> NextStep {
        let fresh = self.now - self.dictionary.settings.timing.failure_timeout;
        let since = since.map_or(fresh, |since| since.max(fresh));
        let vouchers: Vec<Replica> = self.vouchers(chain, lost).copied().collect();
        let has_confirmed = |replica: &Replica| self.reports.has_vouched(shard, chain.epoch, replica, since);
        if vouchers.iter().any(has_confirmed) {
            return step;
        }
        let urgency = if let NextStep::Change(urgency, _) = step { urgency } else { Urgency::Progress };
        NextStep::Vouch(urgency, vouchers)
    }

    fn vouchers<'c>(&self, chain: &'c Chain, lost: &Replica) -> impl Iterator<Item = &'c Replica> {
        let lost = lost.node;
        chain.serving().filter(move |replica| replica.node != lost && self.is_reachable(replica))
    }

    /// Drops one of two replicas that cannot reach each other. They block the chain, because the head needs a lease from every
    /// replica (guard G12). A loading replica goes first, then the one with more links in doubt, then the one further from the head.
    fn drop_partitioned(&self, shard: ShardId, chain: &Chain) -> Option<NextStep> {
        let partitioned = |a: &Replica, b: &Replica| self.fitness.link(a.node, b.node).chain >= Fitness::CutOff;
        let (index, later) = chain.holders.iter().enumerate().skip(1).rev().find(|(index, replica)| {
            self.is_reachable(replica)
                && chain.holders[..*index].iter().any(|other| self.is_reachable(other) && partitioned(other, replica))
        })?;
        let earlier =
            chain.holders[..index].iter().find(|other| self.is_reachable(other) && partitioned(other, later))?;
        let doubted = |replica: &Replica| self.fitness.doubted_links(replica.node);
        let out = if later.state.serves() && doubted(earlier) > doubted(later) { earlier } else { later };
        let name = |replica: &Replica| self.dictionary.name_of(replica.node);
        let evidence = truncated(&format!("{} and {} cannot reach each other", name(earlier), name(later)));
        let cause = Cause::Lost { node: out.node, evidence };
        let change = self.change(shard, chain, without(chain, out), cause);
        let step = NextStep::Change(Urgency::Lost, change);
        Some(if out.state.serves() { self.once_vouched(shard, chain, out, None, step) } else { step })
    }

    /// Promotes a joiner that has caught up (guard G17), or drops one that is no longer needed.
    fn step_for_joiner(&self, shard: ShardId, chain: &Chain, joiner: Replica) -> NextStep {
        if self.reports.has_caught_up(shard, chain) {
            let mut holders = self.marked(shard, &chain.holders);
            let last = holders.last_mut().expect("the joiner");
            last.state = ReplicaState::Serving;
            return NextStep::Change(
                Urgency::Progress,
                self.change(shard, chain, holders, Cause::CaughtUp(joiner.node)),
            );
        }
        if let Some(step) = self.make_way_for_former(shard, chain, &joiner) {
            return step;
        }
        let wanted = self.wants(shard, joiner.node)
            || self.dictionary.is_under_replicated(chain)
            || self.is_substitute(shard, chain, joiner.node)
            || self.has_only_stopping_replicas(chain);
        if !wanted {
            return NextStep::Change(
                Urgency::Progress,
                self.change(shard, chain, without(chain, &joiner), Cause::Placement),
            );
        }
        NextStep::Wait(WaitReason::Loading)
    }

    /// Moves a healthy chain without a joiner towards the plan: adds a missing replica, removes a surplus one, or changes the head.
    fn follow_plan(&self, shard: ShardId, chain: &Chain) -> NextStep {
        let target = self.target.of_shard(shard);
        let Some(first) = target.first() else { return NextStep::Nothing };
        let is_member = |node: &NodeId| chain.holders.iter().any(|replica| replica.node == *node);
        if let Some(missing) = target.iter().find(|node| !is_member(node)) {
            return match self.remove_stopping(shard, chain).unwrap_or_else(|| self.join(shard, chain, *missing)) {
                // Some clients cannot reach the head, so the hand-over goes first. The old head keeps its copy until it is replaced.
                NextStep::Wait(_) if self.can_replace_cut_off_head(chain, *first) => {
                    self.change_head(shard, chain, *first, false)
                }
                step => step,
            };
        }
        let head = chain.holders[0];
        let mut extra = chain.holders.iter().filter(|replica| !self.wants(shard, replica.node));
        match extra.next_back() {
            Some(extra) if extra.node != head.node => self.leave(shard, chain, extra),
            Some(_) => self.hand_over(shard, chain, *first),
            None if head.node != *first && !self.is_node_reachable(*first) => {
                NextStep::Wait(WaitReason::Absent(*first))
            }
            None if head.node != *first => self.hand_over(shard, chain, *first),
            None => self.clean_up(shard, chain),
        }
    }

    /// Whether some nodes cannot reach the head, and `next` is another replica that could take over now.
    fn can_replace_cut_off_head(&self, chain: &Chain, next: NodeId) -> bool {
        let head = chain.holders[0].node;
        head != next
            && self.target.avoidance.is_cut_off(head)
            && chain.serving().any(|replica| replica.node == next && self.is_reachable(replica))
    }

    /// Appends a joiner behind the tail (guard G18). The same change marks the replica that it replaces as `Leaving`, so that
    /// placement and operators can tell that this is a move.
    fn join(&self, shard: ShardId, chain: &Chain, wanted: NodeId) -> NextStep {
        if let Some(step) = self.prefer_former(shard, chain, wanted) {
            return step;
        }
        let partitioned_replica = self.partitioned_replica(chain, wanted);
        let why = match partitioned_replica {
            _ if !self.is_node_reachable(wanted) => Some(WaitReason::Absent(wanted)),
            Some(other) => Some(WaitReason::Partitioned(other, wanted)),
            None if self.is_cut_off(wanted) => Some(WaitReason::ArchiveFailed(wanted)),
            None => None,
        };
        let node = match why {
            None => wanted,
            Some(why) => {
                if let Some(step) = self.remove_draining(shard, chain, partitioned_replica) {
                    return step;
                }
                // A repair uses another drone if the planned one is unavailable. A mere rebalance waits for the planned drone.
                let settings = &self.dictionary.settings;
                let may_return_soon = match why {
                    WaitReason::Absent(_) => true,
                    WaitReason::Partitioned(one, other) => self.fitness.link(one, other).chain == Fitness::Down,
                    _ => false,
                };
                let is_urgent = if may_return_soon {
                    chain.serving().count() < usize::from(settings.min_copies)
                } else {
                    self.dictionary.needs_replica(chain)
                };
                match self.substitute(chain, |_| true).filter(|_| is_urgent) {
                    Some(node) => node,
                    None => return NextStep::Wait(why),
                }
            }
        };
        if self.needs_room(shard, chain, node) {
            match self.room.fit(shard, node) {
                Fit::Yes => {}
                Fit::No if self.has_only_stopping_replicas(chain) => return self.step_without_room(shard, chain, node),
                Fit::No => return NextStep::Wait(WaitReason::Memory(node)),
                Fit::Unknown => return NextStep::Wait(WaitReason::Loads),
            }
        }
        self.append_joiner(shard, chain, node)
    }

    fn append_joiner(&self, shard: ShardId, chain: &Chain, node: NodeId) -> NextStep {
        let incarnation = self.dictionary.roster[&node].node.incarnation;
        let joiner = Replica { node, incarnation, state: ReplicaState::Loading };
        let mut holders = self.marked(shard, &chain.holders);
        holders.push(joiner);
        let join = NextStep::Join(self.change(shard, chain, holders, Cause::Placement));
        // A former replica that rejoins may give up its old copy, which recovery needs if the serving replicas are lost (guard G22).
        // So one of them must first confirm that it serves the range: the head may have died unnoticed, leaving that copy as the
        // only one with its acknowledged writes.
        let has_copy = chain.former.iter().any(|copy| (copy.node, copy.incarnation) == (node, incarnation));
        if has_copy { self.once_vouched(shard, chain, &joiner, None, join) } else { join }
    }

    /// A replica of the chain that was recently partitioned from `node`.
    fn partitioned_replica(&self, chain: &Chain, node: NodeId) -> Option<NodeId> {
        let partitioned = |replica: &&Replica| self.fitness.link(replica.node, node).chain != Fitness::Sound;
        chain.holders.iter().find(partitioned).map(|replica| replica.node)
    }

    /// The reachable drone outside the chain that holds the fewest ranges and reaches all its replicas.
    fn substitute(&self, chain: &Chain, is_suitable: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let outside = |node: &NodeId| chain.holders.iter().all(|replica| replica.node != *node);
        let nodes = self.eligible.iter().map(|drone| drone.node).filter(outside).filter(|node| !self.is_cut_off(*node));
        let reaching =
            nodes.filter(|node| self.is_node_reachable(*node) && self.partitioned_replica(chain, *node).is_none());
        reaching
            .filter(|node| is_suitable(*node))
            .min_by_key(|node| (self.dictionary.replica_counts(*node).held, *node))
    }

    /// Removes a draining replica before its replacement has joined, if enough replicas remain without it.
    fn remove_draining(&self, shard: ShardId, chain: &Chain, partitioned_replica: Option<NodeId>) -> Option<NextStep> {
        let is_eligible = |replica: &&Replica| {
            self.is_reachable(replica) && self.eligible.iter().any(|drone| drone.node == replica.node)
        };
        let enough = usize::from(self.dictionary.settings.factor).min(self.eligible.len());
        let leaves = |replica: &&Replica| {
            self.dictionary.is_draining(replica.node)
                && !self.wants(shard, replica.node)
                && chain.serving().filter(is_eligible).filter(|other| other.node != replica.node).count() >= enough
        };
        let leaver =
            chain.holders.iter().filter(leaves).min_by_key(|replica| Some(replica.node) != partitioned_replica)?;
        if chain.holders[0].node != leaver.node {
            return Some(self.leave(shard, chain, leaver));
        }
        let next = chain.serving().filter(is_eligible).min_by_key(|replica| !self.wants(shard, replica.node))?;
        Some(self.hand_over(shard, chain, next.node))
    }

    /// Whether a joining replica that is not in the placement plan stands in for a planned replica that is unavailable.
    fn is_substitute(&self, shard: ShardId, chain: &Chain, joiner: NodeId) -> bool {
        let is_member = |node: &NodeId| chain.holders.iter().any(|replica| replica.node == *node);
        let mut missing = self.target.of_shard(shard).iter().filter(|node| !is_member(node));
        self.dictionary.needs_replica(chain)
            && !self.dictionary.is_draining(joiner)
            && missing.any(|node| {
                !self.is_node_reachable(*node)
                    || self.is_cut_off(*node)
                    || self.partitioned_replica(chain, *node).is_some()
            })
    }

    fn leave(&self, shard: ShardId, chain: &Chain, extra: &Replica) -> NextStep {
        let change = self.change(shard, chain, without(chain, extra), Cause::Left(extra.node));
        self.once_vouched(shard, chain, extra, None, NextStep::Change(Urgency::Progress, change))
    }

    /// The next step of making `to` the head (guard G20). If the placement plan does not keep the old head and `to` is next in the
    /// chain, the same change drops the old head.
    fn hand_over(&self, shard: ShardId, chain: &Chain, to: NodeId) -> NextStep {
        let is_next = chain.holders.get(1).is_some_and(|next| next.node == to);
        self.change_head(shard, chain, to, is_next && !self.wants(shard, chain.holders[0].node))
    }

    /// Like [`Self::hand_over`]. The old head is dropped if it `leaves`.
    fn change_head(&self, shard: ShardId, chain: &Chain, to: NodeId, leaves: bool) -> NextStep {
        let timing = &self.dictionary.settings.timing;
        let head = chain.holders[0];
        // A head that is about to restart cannot wait (guard Q5). One with a planned stop has the
        // time.
        let can_wait = !self.target.is_restarting(head.node) || self.dictionary.is_stopping(head.node);
        if self.liveness.may_be_indexing(to, chain) && !self.is_parked(shard, chain) && can_wait {
            return NextStep::Wait(WaitReason::Indexing);
        }
        let change = if leaves {
            self.change(shard, chain, without(chain, &head), Cause::HandedOver { from: head.node, to })
        } else {
            let (first, rest): (Vec<Replica>, Vec<Replica>) = chain.holders.iter().partition(|h| h.node == to);
            let holders = first.into_iter().chain(rest).collect::<Vec<_>>();
            self.change(shard, chain, self.marked(shard, &holders), Cause::HandedOver { from: head.node, to })
        };
        let parked = self.reports.has_parked(shard, chain);
        let late = self.reports.parking_since(shard, chain).is_some_and(|since| {
            // A head with many unreplicated writes takes a while to finish them. Give up after two failure timeouts, as its clients
            // are blocked.
            self.now.since(since) >= timing.failure_timeout * 2
        });
        let next = if parked { NextStep::Change(Urgency::Progress, change) } else { NextStep::Park(head, to) };
        let ready = match self.once_vouched(shard, chain, &head, None, next.clone()) {
            ready @ NextStep::Vouch(..) if leaves => ready,
            _ => next,
        };
        match ready {
            NextStep::Change(..) => ready,
            _ if late => NextStep::CancelHandOver(self.cancel_hand_over(shard, chain)),
            NextStep::Park(..) if self.reports.has_park_timed_out(self.now, shard) => NextStep::Wait(WaitReason::Busy),
            _ => ready,
        }
    }

    /// Cleans up a chain that matches the placement plan: cancels a hand-over that is no longer needed, and clears the `Leaving`
    /// state that abandoned moves left behind.
    fn clean_up(&self, shard: ShardId, chain: &Chain) -> NextStep {
        if self.is_parked(shard, chain) {
            return NextStep::Change(Urgency::Lost, self.cancel_hand_over(shard, chain));
        }
        if chain.holders.iter().any(|replica| self.mark(shard, replica) != *replica) {
            let holders = self.marked(shard, &chain.holders);
            return NextStep::Change(Urgency::Marks, self.change(shard, chain, holders, Cause::Placement));
        }
        NextStep::Nothing
    }

    /// Cancels a hand-over or a seal by starting a new epoch with the same replicas (guard G20).
    fn cancel_hand_over(&self, shard: ShardId, chain: &Chain) -> SetChain {
        self.change(shard, chain, self.marked(shard, &chain.holders), Cause::CalledOff)
    }

    /// The replicas with their states updated: serving replicas that are not in the plan are marked `Leaving`.
    fn marked(&self, shard: ShardId, holders: &[Replica]) -> Vec<Replica> {
        holders.iter().map(|replica| self.mark(shard, replica)).collect()
    }

    fn mark(&self, shard: ShardId, replica: &Replica) -> Replica {
        match replica.state {
            ReplicaState::Loading => *replica,
            _ if self.wants(shard, replica.node) => Replica { state: ReplicaState::Serving, ..*replica },
            _ => Replica { state: ReplicaState::Leaving, ..*replica },
        }
    }

    fn change(&self, shard: ShardId, chain: &Chain, holders: Vec<Replica>, cause: Cause) -> SetChain {
        SetChain { range: shard.first_range(), expected: chain.epoch, holders, anew: false, cause }
    }

    /// The cause to record when a failed replica is dropped.
    fn cause_of_loss(&self, lost: &Replica) -> Cause {
        let node = lost.node;
        match self.dictionary.member(node) {
            None => Cause::Dropped(node),
            Some(member) if lost.incarnation < member.node.incarnation => Cause::Restarted(node),
            Some(member) if member.is_dead() && self.liveness.has_expired(node, lost.incarnation) => {
                Cause::Expired(node)
            }
            Some(member) if member.is_dead() => Cause::Dropped(node),
            Some(_) => {
                let evidence = self.liveness.suspicion(node, lost.incarnation).map_or("", |(_, evidence)| evidence);
                Cause::Lost { node, evidence: truncated(evidence) }
            }
        }
    }

    fn wants(&self, shard: ShardId, node: NodeId) -> bool {
        self.target.of_shard(shard).contains(&node)
    }

    fn is_dead(&self, replica: &Replica) -> bool {
        self.dictionary.is_dead(replica.node, replica.incarnation)
    }

    /// Whether the node's current incarnation is reachable.
    fn is_node_reachable(&self, node: NodeId) -> bool {
        let member = self.dictionary.member(node);
        member.is_some_and(|member| self.liveness.is_reachable(self.dictionary, node, member.node.incarnation))
    }

    fn is_reachable(&self, replica: &Replica) -> bool {
        self.liveness.is_replica_reachable(self.dictionary, replica)
    }
}

fn without(chain: &Chain, lost: &Replica) -> Vec<Replica> {
    chain.holders.iter().filter(|replica| replica.node != lost.node).copied().collect()
}

/// Truncates the reason for a suspicion, because it is stored with every affected range. The suspicion's event has the full text.
fn truncated(evidence: &str) -> String {
    const MAX_CHARS: usize = 80;
    match evidence.char_indices().nth(MAX_CHARS) {
        None => evidence.into(),
        Some((end, _)) => format!("{}...", &evidence[..end]),
    }
}
