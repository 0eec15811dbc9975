//! Shares the load of an absent drone among the others, while splits and merges wait for its return.
//!
//! With few chains, one neighbour takes all heads of a failed drone. Those shards stay whole,
//! because the drone would need a full copy of any that has split. Instead the neighbour *lends*
//! some of its own heads to their other replicas, which may lend some of theirs in turn. That splits
//! shards of which the absent drone has no copy, and moves no data.
//!
//! - A shard that has all its replicas keeps them. After any move, the returning drone might fit
//!   better elsewhere, and would need full copies there.
//! - Where lending is not enough, the drone's own shards split too, once it has been away for
//!   longer than a restart takes, and the plan no longer counts on it.
//! - When the drone is back, the heads return and their shards merge again.
//! - This is not replicated. A new commander balances the heads from where they are.

use std::collections::BTreeMap;

use keyval_messages::ownership::Chain;
use keyval_types::{Instant, NodeId, RangeId, ShardId};

use super::allowed_regroups::awaited_drones;
use super::liveness::Liveness;
use super::plan::{Plan, current_replicas};
use super::restarts::restart_time;
use crate::placement::{self, CurrentReplicas, Drone, PlacementInput};
use keyval_dictionary::Dictionary;

/// A drone that is back within this many failure timeouts splits no shard.
const GRACE_TIMEOUTS: u32 = 2;

/// No shard splits unless a drone would head this many times its share.
const MAX_IMBALANCE: f64 = 1.2;

/// A number of ranges for each drone.
type Counts = BTreeMap<NodeId, usize>;

/// The drones whose load is shared, and the heads that have moved for them.
#[derive(Debug, Default)]
pub(super) struct HeadSharing {
    absences: Vec<Absence>,
    /// The head that each range had before it was lent.
    lenders: BTreeMap<RangeId, NodeId>,
    is_active: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Absence {
    node: NodeId,
    /// Whether the shards of which the drone has a copy must stay whole.
    keeps_shards: bool,
}

impl HeadSharing {
    /// Notes which drones are absent. Returns whether that calls for a new plan.
    pub fn update(&mut self, now: Instant, dictionary: &Dictionary, liveness: &Liveness) -> bool {
        let settings = &dictionary.settings;
        let mut absences = Vec::new();
        let has_heads_to_lend = !dictionary.is_packed() && settings.factor > 1;
        for member in awaited_drones(now, dictionary, liveness).filter(|_| has_heads_to_lend) {
            let node = member.node.id;
            let absent_for = liveness.absent_for(now, member);
            if absent_for >= settings.timing.failure_timeout * GRACE_TIMEOUTS || self.is_absent(node) {
                absences.push(Absence { node, keeps_shards: absent_for < restart_time(dictionary) });
            }
        }
        if absences == self.absences {
            return false;
        }
        let is_back = |absence: &Absence| {
            dictionary.member(absence.node).is_some_and(|member| liveness.can_take_ranges(dictionary, member))
        };
        if absences.is_empty() && !self.absences.iter().all(is_back) {
            self.lenders.clear();
        }
        self.absences = absences;
        true
    }

    pub fn has_absences(&self) -> bool {
        !self.absences.is_empty()
    }

    /// Whether the plan lends heads. It then calls for no other split.
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// The head to which a range returns, once all absent drones are back.
    pub fn returns_to(&self, range: RangeId) -> Option<NodeId> {
        self.lenders.get(&range).copied().filter(|_| self.absences.is_empty())
    }

    /// Call this after each planning. Returns the targets that replace those of `plan` while
    /// drones are absent.
    pub fn share(&mut self, dictionary: &Dictionary, plan: &Plan) -> Option<Vec<Vec<NodeId>>> {
        self.is_active = false;
        if self.absences.is_empty() {
            self.lenders.clear();
            return None;
        }
        // Each of these cases has its own moves, which must not wait.
        let has_newcomer = plan.has_underused_drone(dictionary, |node| !self.is_absent(node));
        let has_restart = plan.eligible().iter().any(|drone| plan.is_restarting(drone.node));
        if has_newcomer || has_restart || dictionary.is_spreading_urgently() || plan.avoidance.has_poor_links() {
            return None;
        }
        let sharded = dictionary.sharded_ranges();
        let mut targets = plan.plan.clone();
        for (range, chain) in dictionary.ranges().take(sharded) {
            let planned = plan.of_shard(dictionary.shard_of(range));
            targets[usize::from(range.0)] = self.without_moves(dictionary, plan, chain, planned);
        }
        let planned = self.count_heads(plan.plan[..sharded].iter().filter_map(|target| target.first()));
        let total = planned.values().sum::<usize>().max(1);
        let shares: Counts =
            planned.into_iter().map(|(node, count)| (node, (count * sharded).div_ceil(total))).collect();
        let unshared = self.acting_heads(dictionary, &targets[..sharded]);
        let is_overloaded = |(node, count): (NodeId, usize)| {
            shares.get(&node).is_some_and(|share| count as f64 > *share as f64 * MAX_IMBALANCE)
        };
        if !self.count_heads(unshared.iter().flatten()).into_iter().any(is_overloaded) {
            return Some(targets);
        }
        let drone = |(node, share): (&NodeId, &usize)| Drone {
            node: *node,
            weight: *share as u32,
            zone: String::new(),
            host: String::new(),
        };
        let hand_over = |spares_own_shards: bool| {
            let present = self.possible_heads(dictionary, plan, &targets, &shares, spares_own_shards);
            let drones = shares.iter().map(drone).collect();
            placement::plan_hand_overs(&PlacementInput { factor: shares.len(), drones, present })
        };
        let mut heads = hand_over(true);
        if self.count_heads(heads.iter().flatten()).into_iter().any(is_overloaded) {
            heads = hand_over(false);
        }
        for (((range, chain), target), head) in dictionary.ranges().zip(&mut targets).zip(heads) {
            let Some(head) = head.filter(|_| !self.names_absent(target)) else { continue };
            target.sort_by_key(|node| *node != head);
            if head != chain.holders[0].node {
                self.lenders.entry(range).or_insert(chain.holders[0].node);
            }
        }
        self.is_active = self.acting_heads(dictionary, &targets[..sharded]) != unshared;
        Some(targets)
    }

    /// The planned target of a shard, or its present replicas if it needs no repair and no drain.
    fn without_moves(&self, dictionary: &Dictionary, plan: &Plan, chain: &Chain, planned: &[NodeId]) -> Vec<NodeId> {
        let present = current_replicas(dictionary, chain).holders;
        let may_stay = |node: &NodeId| !self.is_absent(*node) && plan.eligible().iter().any(|it| it.node == *node);
        let is_complete = present.len() == planned.len() && present.iter().all(may_stay);
        let needs_copy = planned.iter().any(|node| !present.contains(node));
        if is_complete && needs_copy && !self.names_absent(planned) { present } else { planned.to_vec() }
    }

    /// The drones that may head each sharded range, the present head first. A shard that must stay
    /// whole gets only one, whose share it fits if possible.
    fn possible_heads(
        &self,
        dictionary: &Dictionary,
        plan: &Plan,
        targets: &[Vec<NodeId>],
        shares: &Counts,
        spares_own_shards: bool,
    ) -> Vec<CurrentReplicas> {
        let mut room = shares.clone();
        let sharded = dictionary.sharded_ranges();
        let mut possible = vec![CurrentReplicas::default(); dictionary.chains.len()];
        for (id, chain) in dictionary.shard_chains().filter(|(id, _)| id.index() < sharded) {
            let shard = dictionary.shard_with(id);
            let ranges = shard.ranges();
            let head = chain.holders[0].node;
            let target = &targets[id.index()];
            let mut nodes = if self.names_absent(target) { vec![head] } else { target.clone() };
            nodes.retain(|node| *node == head || !plan.avoidance.is_unreliable(*node));
            nodes.sort_by_key(|node| *node != head);
            if self.must_stay_whole(plan, id, chain, spares_own_shards) {
                nodes.sort_by_key(|node| room.get(node).is_none_or(|room| *room < ranges.len()));
                nodes.truncate(1);
                if let Some(room) = nodes.first().and_then(|node| room.get_mut(node)) {
                    *room = room.saturating_sub(ranges.len());
                }
            }
            ranges.iter().for_each(|shard| possible[usize::from(shard.0)].holders.clone_from(&nodes));
        }
        // A shard of a mesh that has begun to spread still has pinned databases and key groups.
        possible.truncate(sharded);
        possible
    }

    fn must_stay_whole(&self, plan: &Plan, shard: ShardId, chain: &Chain, spares_own_shards: bool) -> bool {
        let is_kept =
            |absence: &Absence| (absence.keeps_shards || spares_own_shards) && plan.is_own(shard, chain, absence.node);
        self.names_absent(plan.of_shard(shard)) || self.absences.iter().any(is_kept)
    }

    /// The plan counts on a drone that is only silent, and may return soon.
    fn names_absent(&self, target: &[NodeId]) -> bool {
        target.iter().any(|node| self.is_absent(*node))
    }

    fn is_absent(&self, node: NodeId) -> bool {
        self.absences.iter().any(|absence| absence.node == node)
    }

    /// The head that each range gets from these targets while the drones are absent.
    fn acting_heads(&self, dictionary: &Dictionary, targets: &[Vec<NodeId>]) -> Vec<Option<NodeId>> {
        let mut heads = Vec::new();
        for ((_, chain), target) in dictionary.ranges().zip(targets) {
            heads.push(if self.names_absent(target) { Some(chain.holders[0].node) } else { target.first().copied() });
        }
        heads
    }

    /// How often each drone that is not absent occurs.
    fn count_heads<'a>(&self, heads: impl Iterator<Item = &'a NodeId>) -> Counts {
        let mut counts = BTreeMap::new();
        heads.filter(|node| !self.is_absent(**node)).for_each(|node| *counts.entry(*node).or_default() += 1);
        counts
    }
}
