//! The commander's placement plan: which drones should replicate each range, given the current chains.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::placement::{self, CurrentReplicas, Drone, PlacementInput};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Affinities, Footprints};
use keyval_messages::node::SlotOwners;
use keyval_messages::ownership::{Chain, FormerReplica, Member, Replica, ReplicaState};
use keyval_types::{Instant, NodeId, RangeId, ShardId, Version};

use super::allowed_regroups::awaited_drones;
use super::avoidance::{Avoidance, remove_unwanted};
use super::drain::{describe_moves, may_drain};
use super::fitness::Fitness;
use super::head_sharing::HeadSharing;
use super::homes::HomeRanges;
use super::layout::ShardTargets;
use super::leader::LeaderState;
use super::slots;

/// The plan and the inputs that it was computed from.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The eligible drones, the replication factor and the restarting nodes at the time of planning.
    inputs: Option<(Vec<Drone>, u8, Vec<NodeId>)>,
    /// The sizes and traffic at the time of planning.
    footprints: Arc<Footprints>,
    /// The nodes that heads followed at the time of planning.
    affinities: Affinities,
    /// Whether the mesh was packed at the time of planning.
    is_packed: bool,
    /// Whether no drone was absent, restarting or avoided, so that any replica may head its shard for a moment.
    is_calm: bool,
    /// The dictionary version against which the plan was last checked.
    version: Version,
    /// Each range's replicas at the time of planning, without those that have left it since.
    from: Vec<Vec<NodeId>>,
    /// Each range's target replicas, head first.
    pub plan: Vec<Vec<NodeId>>,
    /// What the plan means for the shards of `version`.
    pub shards: ShardTargets,
    /// The ranges that absent drones should get back.
    homes: HomeRanges,
    /// The heads that have moved to share the load of absent drones.
    pub sharing: HeadSharing,
    /// The links and the heads that the plan avoids.
    pub avoidance: Avoidance,
    /// The absent drones that kept their slots at the time of planning.
    awaited_owners: Vec<NodeId>,
    /// Present if the owners of the slots must follow this plan.
    pub owners: Option<SlotOwners>,
}

impl Plan {
    /// The drones that were eligible to hold ranges at the time of planning.
    pub fn eligible(&self) -> &[Drone] {
        self.inputs.as_ref().map_or(&[], |(eligible, ..)| eligible)
    }

    /// Whether a node had announced a restart at the time of planning.
    pub fn is_restarting(&self, node: NodeId) -> bool {
        self.inputs.as_ref().is_some_and(|(.., restarting)| restarting.contains(&node))
    }

    /// The replicas that a shard should have, head first.
    pub fn of_shard(&self, shard: ShardId) -> &[NodeId] {
        self.shards.get(shard).unwrap_or(&self.plan[shard.index()])
    }

    /// Whether a drone had this range before it was absent.
    pub fn is_home(&self, range: RangeId, node: NodeId) -> bool {
        self.homes.contains(range, node)
    }

    /// Whether a drone would only take a shard back that it has lost by its absence.
    pub fn is_own(&self, shard: ShardId, chain: &Chain, node: NodeId) -> bool {
        self.is_home(shard.first_range(), node) || chain.former.iter().any(|former| former.node == node)
    }

    /// For each planned range, where its shard was going.
    fn followed(&self, dictionary: &Dictionary) -> Vec<Vec<NodeId>> {
        let ranges = dictionary.ranges().zip(&self.plan);
        ranges.map(|((range, _), own)| self.shards.get(dictionary.shard_of(range)).unwrap_or(own).to_vec()).collect()
    }

    /// Whether some drone holds less than half of its planned ranges, as a new one does.
    pub fn has_underused_drone(&self, dictionary: &Dictionary, is_up: impl Fn(NodeId) -> bool) -> bool {
        let mut planned: BTreeMap<NodeId, usize> = BTreeMap::new();
        self.plan.iter().flatten().for_each(|node| *planned.entry(*node).or_default() += 1);
        planned.into_iter().any(|(node, planned)| {
            let counts = dictionary.replica_counts(node);
            is_up(node) && (counts.held + counts.loading) * 2 < planned
        })
    }

    /// Forgets replicas that have left a range, so that their return to it counts as a deviation from the plan.
    fn follow(&mut self, dictionary: &Dictionary) {
        if self.version == dictionary.version {
            return;
        }
        self.version = dictionary.version;
        self.shards = ShardTargets::new(dictionary, &self.plan, self.is_calm);
        for ((_, chain), from) in dictionary.ranges().zip(&mut self.from) {
            from.retain(|node| chain.holders.iter().any(|replica| replica.node == *node));
        }
    }

    /// Whether every current replica either held its range at the time of planning or is planned to hold it.
    fn is_on_track(&self, dictionary: &Dictionary) -> bool {
        let is_expected =
            |range: usize, node: &NodeId| self.from[range].contains(node) || self.plan[range].contains(node);
        dictionary.chains.len() == self.from.len()
            && dictionary
                .ranges()
                .all(|(range, chain)| chain.holders.iter().all(|replica| is_expected(range.0.into(), &replica.node)))
    }
}

impl LeaderState {
    /// Recomputes the plan if the eligible drones, the footprints, the affinities or what it avoids have changed, or the chains have
    /// deviated from it. Keeping it otherwise makes a drain match its preview, and spares parked heads the time that planning takes.
    pub(super) fn plan(&mut self, now: Instant, dictionary: &Dictionary) {
        let inputs = (self.eligible(dictionary, None), dictionary.settings.factor, self.restarting.nodes());
        let have_absences_changed = self.regroups && self.target.sharing.update(now, dictionary, &self.liveness);
        let avoidance = Avoidance::new(&self.liveness.fitness);
        let available = self.available(&inputs.0);
        let awaited_owners = self.awaited_owners(now, dictionary, &available);
        let is_same = self.target.inputs.as_ref() == Some(&inputs)
            && self.target.awaited_owners == awaited_owners
            && !have_absences_changed
            && self.target.is_packed == dictionary.is_packed()
            && self.target.avoidance == avoidance
            && self.target.footprints == *dictionary.footprints()
            && self.target.affinities == *dictionary.affinities();
        if is_same && (self.target.version == dictionary.version || self.target.is_on_track(dictionary)) {
            self.target.follow(dictionary);
            return;
        }
        let followed = self.target.followed(dictionary);
        self.target.homes.record_absences(dictionary, &followed, |node| available.contains(&node));
        let present: Vec<Drone> = inputs.0.iter().filter(|drone| available.contains(&drone.node)).cloned().collect();
        let valid = slots::valid_owners(dictionary, &present, &awaited_owners);
        let leading = valid.filter(|_| !dictionary.is_packed() && awaited_owners.is_empty());
        let mut plan = self.targets(dictionary, &inputs.0, &avoidance, leading);
        let keeps_owners = leading.map_or(valid.is_some(), |owners| slots::align(&mut plan, owners, dictionary));
        let owners = if keeps_owners { None } else { slots::new_owners(&plan, dictionary, &present) };
        avoidance.apply(&mut plan, dictionary, &available);
        if dictionary.is_packed() {
            let first = plan[0].clone();
            plan.fill(first);
        }
        let mut homes = std::mem::take(&mut self.target.homes);
        homes.forget_unplanned(&plan, |node| available.contains(&node));
        let holders = |(_, chain): (RangeId, &Arc<Chain>)| chain.holders.iter().map(|replica| replica.node).collect();
        let from = dictionary.ranges().map(holders).collect();
        let footprints = Arc::clone(dictionary.footprints());
        let mut sharing = std::mem::take(&mut self.target.sharing);
        let is_calm = avoidance == Avoidance::default() && inputs.2.is_empty() && !sharing.has_absences();
        self.target = Plan {
            inputs: Some(inputs),
            footprints,
            affinities: dictionary.affinities().clone(),
            is_packed: dictionary.is_packed(),
            version: dictionary.version,
            from,
            shards: ShardTargets::new(dictionary, &plan, is_calm),
            is_calm,
            plan,
            homes,
            sharing: HeadSharing::default(),
            avoidance,
            awaited_owners,
            owners,
        };
        if let Some(shared) = sharing.share(dictionary, &self.target) {
            self.target.shards = ShardTargets::new(dictionary, &shared, false);
            self.target.plan = shared;
        }
        self.target.sharing = sharing;
        self.settled_ranges.forget();
    }

    /// The drones eligible to hold ranges. Draining drones and `leaver` are excluded unless no other is left. A drone that is cut off
    /// keeps its share only if no healthy drone can take it, and an impaired one only if the ranges need it for their copies, zones
    /// or hosts.
    pub(super) fn eligible(&self, dictionary: &Dictionary, leaver: Option<NodeId>) -> Vec<Drone> {
        let table = &self.liveness.fitness;
        let has_healthy_drone = dictionary.drones().any(|member| {
            !member.drains && self.liveness.can_take_ranges(dictionary, member) && !table.node(member.node.id).is_ailing
        });
        let is_available = |member: &&Member| match table.node(member.node.id).replica {
            Fitness::Down => self.restarting.contains(member.node.id),
            Fitness::CutOff => !has_healthy_drone,
            _ => true,
        };
        let leaves = |member: &&Member| member.drains || leaver == Some(member.node.id);
        let (leaving, staying): (Vec<&Member>, Vec<&Member>) =
            dictionary.drones().filter(is_available).partition(leaves);
        let eligible = if staying.is_empty() { leaving } else { staying };
        let mut drones: Vec<Drone> = eligible.into_iter().map(Drone::from).collect();
        let is_unwanted = |node: NodeId| table.node(node).replica.is_impaired();
        let is_present = |node: NodeId| {
            self.liveness.can_take_ranges(dictionary, &dictionary.roster[&node]) && !self.restarting.contains(node)
        };
        remove_unwanted(&mut drones, dictionary, is_unwanted, is_present);
        drones
    }

    /// The owners of slots that can take no ranges for now, but are expected to again.
    fn awaited_owners(&self, now: Instant, dictionary: &Dictionary, available: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let owners = dictionary.slot_owners().into_iter().flat_map(|owners| owners.drones.keys());
        let absent = owners.filter(|node| !available.contains(node)).filter_map(|node| dictionary.member(*node));
        let is_expected = |node: &NodeId| {
            self.restarting.contains(*node)
                || self.liveness.fitness.node(*node).replica != Fitness::Down
                || awaited_drones(now, dictionary, &self.liveness).any(|member| member.node.id == *node)
        };
        absent.filter(|member| !member.drains).map(|member| member.node.id).filter(is_expected).collect()
    }

    /// The given drones without those that are restarting.
    fn available(&self, drones: &[Drone]) -> BTreeSet<NodeId> {
        drones.iter().map(|drone| drone.node).filter(|node| !self.restarting.contains(*node)).collect()
    }

    /// Plans the replicas of each range among these drones, head first. It prefers the `owners` as heads.
    fn targets(
        &self,
        dictionary: &Dictionary,
        drones: &[Drone],
        avoidance: &Avoidance,
        owners: Option<&SlotOwners>,
    ) -> Vec<Vec<NodeId>> {
        let (factor, available) = (usize::from(dictionary.settings.factor), self.available(drones));
        let present = |(range, chain): (RangeId, &Arc<Chain>)| {
            let mut present = current_replicas(dictionary, chain);
            // A former replica that is expected back, or is back but has not rejoined, still counts. Otherwise the plan would
            // replace it.
            let keeps = |copy: &&FormerReplica| {
                let archives = dictionary.member(copy.node).is_some_and(|member| member.node.archives);
                let has_copy = !dictionary.is_dead(copy.node, copy.incarnation) || dictionary.is_packed() && archives;
                has_copy && drones.iter().any(|drone| drone.node == copy.node)
            };
            let missing = factor.saturating_sub(present.holders.len());
            present.holders.extend(former_replicas(chain).filter(keeps).map(|copy| copy.node).take(missing));
            let shard = dictionary.shard_of(range);
            // A shard that was on its way to another head continues. Otherwise a new plan might
            // pick other ranges, and split it. A move away from a poor link is decided afresh, because
            // later reports may show that the link's other end is at fault.
            let was_avoided = chain.head().is_some_and(|head| self.target.avoidance.has_poor_link(head.node));
            if dictionary.shard_with(shard).ranges().len() > 1 && shard.index() < self.target.plan.len() && !was_avoided
            {
                let head = self.target.of_shard(shard).first();
                present.holders.sort_by_key(|node| Some(node) != head);
            }
            if let Some(lender) = self.target.sharing.returns_to(range) {
                present.holders.sort_by_key(|node| *node != lender);
            }
            // A packed mesh has no balance to restore, so a returning drone only fills a vacancy.
            let is_packed = dictionary.is_packed();
            if !is_packed || present.holders.len() < factor {
                let head = present.holders.first().copied().filter(|_| is_packed);
                self.target.homes.restore(range, &mut present, factor, |node| available.contains(&node));
                present.holders.sort_by_key(|node| Some(*node) != head);
            }
            // Count a hand-over in progress as done. Otherwise a new plan might balance the heads by picking other ranges.
            if let Some(next) = self.reports.next_head(shard, chain.epoch) {
                present.holders.sort_by_key(|node| *node != next);
            }
            let owners = owners.filter(|_| dictionary.footprints().is_unused());
            if let Some(owner) = owners.and_then(|owners| owners.ranges.get(usize::from(range.0))) {
                slots::assume_head(&mut present, *owner, factor);
            }
            present
        };
        let mut plan =
            place(dictionary, drones, dictionary.ranges().map(present).collect(), avoidance.has_poor_links());
        for ((_, chain), wanted) in dictionary.ranges().zip(&mut plan) {
            self.leave_out_restarting(chain, &available, wanted);
        }
        if factor > 1 || dictionary.has_stopping_nodes() {
            self.assign_uncovered(dictionary, drones, &mut plan);
        }
        plan
    }

    /// A restarting node keeps its share, but holds no ranges until it is back. A replica that it
    /// would replace stays until then.
    fn leave_out_restarting(&self, chain: &Chain, available: &BTreeSet<NodeId>, wanted: &mut Vec<NodeId>) {
        let planned = wanted.len();
        wanted.retain(|node| !self.restarting.contains(*node));
        for replica in chain.serving() {
            if wanted.len() < planned && available.contains(&replica.node) && !wanted.contains(&replica.node) {
                wanted.push(replica.node);
            }
        }
    }

    /// Assigns drones that stay up to each range that restarts would leave with too few replicas to
    /// accept writes. If those are too few, restarting replicas stay until they exit.
    fn assign_uncovered(&self, dictionary: &Dictionary, drones: &[Drone], plan: &mut [Vec<NodeId>]) {
        let can = |node: &NodeId| {
            dictionary
                .member(*node)
                .is_some_and(|member| self.restarting.can_take_over_ranges(member, dictionary, &self.liveness))
        };
        let stay: Vec<NodeId> = drones.iter().map(|drone| drone.node).filter(can).collect();
        let least = usize::from(dictionary.settings.min_copies).max(1);
        let mut turns = stay.iter().cycle();
        for ((_, chain), wanted) in dictionary.ranges().zip(plan) {
            while wanted.len() < least {
                let Some(node) = turns.by_ref().take(stay.len()).find(|node| !wanted.contains(node)) else { break };
                wanted.push(*node);
            }
            if (1..least).contains(&wanted.len()) {
                wanted.extend(chain.serving().map(|it| it.node).filter(|node| self.restarting.contains(*node)));
            }
        }
    }

    /// Describes the moves that draining `leaver` would cause or, without a leaver, the remaining moves of the current plan.
    pub fn preview(&self, dictionary: &Dictionary, leaver: Option<NodeId>) -> Result<Vec<String>, String> {
        let Some(leaver) = leaver else { return Ok(describe_moves(dictionary, &self.target.plan)) };
        let member = dictionary.member(leaver).ok_or_else(|| format!("no node {leaver} is on the roster"))?;
        may_drain(member, dictionary, &self.liveness)?;
        let drones = self.eligible(dictionary, Some(leaver));
        Ok(describe_moves(dictionary, &self.targets(dictionary, &drones, &self.target.avoidance, None)))
    }
}

/// The replicas that each range should have, head first. Without footprints, the ranges of pinned databases and key groups are
/// balanced by count among themselves, because one of them may come to outweigh all sharded ones.
///
/// While the plan must avoid poor links, no range moves just to save a chain, because that might be the very chain to avoid.
pub(crate) fn place(
    dictionary: &Dictionary,
    drones: &[Drone],
    mut ranges: Vec<CurrentReplicas>,
    has_poor_links: bool,
) -> Vec<Vec<NodeId>> {
    let (factor, sharded) = (usize::from(dictionary.settings.factor), dictionary.sharded_ranges());
    let input = |present| PlacementInput { drones: drones.to_vec(), factor, present };
    if dictionary.is_packed() {
        let count = ranges.len();
        let shard = Dictionary::PACKED_SHARD.index();
        let mut plan = placement::plan_small(input(vec![most_common(&ranges)]), shard, dictionary.affinities());
        return vec![plan.remove(0); count];
    }
    let has_shards = drones.iter().any(|drone| dictionary.workers_of(drone.node).is_some());
    let uses_copysets = has_shards && !has_poor_links;
    if !dictionary.footprints().is_unused() {
        let (footprints, affinities) = (dictionary.footprints(), dictionary.affinities());
        return placement::plan_by_load(input(ranges), sharded, footprints, affinities, uses_copysets);
    }
    let pinned = ranges.split_off(sharded.min(ranges.len()));
    let mut plan = match () {
        () if uses_copysets => placement::plan_copysets(&input(ranges)),
        () if has_shards => placement::plan_with_few_chains(&input(ranges)),
        () => placement::plan(&input(ranges)),
    };
    if !pinned.is_empty() {
        plan.extend(placement::plan_small(input(pinned), sharded, dictionary.affinities()));
    }
    plan
}

/// The replicas that the most ranges have, to which packing copies the least.
fn most_common(ranges: &[CurrentReplicas]) -> CurrentReplicas {
    let mut counts: BTreeMap<&[NodeId], usize> = BTreeMap::new();
    ranges.iter().for_each(|range| *counts.entry(&range.holders).or_default() += 1);
    let first_of_most = ranges.iter().min_by_key(|range| Reverse(counts[&*range.holders]));
    first_of_most.cloned().unwrap_or_default()
}

/// The former replicas of a range that are not joining it again.
fn former_replicas(chain: &Chain) -> impl Iterator<Item = &FormerReplica> {
    chain.former.iter().filter(|copy| chain.replica(copy.node, copy.incarnation).is_none())
}

/// A range's current replicas, as input to placement. Leaving and former replicas count only as preferred candidates.
pub(crate) fn current_replicas(dictionary: &Dictionary, chain: &Chain) -> CurrentReplicas {
    let alive = chain.holders.iter().filter(|replica| !dictionary.is_dead(replica.node, replica.incarnation));
    let (leaving, staying): (Vec<&Replica>, Vec<&Replica>) =
        alive.partition(|replica| replica.state == ReplicaState::Leaving);
    let former = former_replicas(chain).filter(|copy| !dictionary.is_dead(copy.node, copy.incarnation));
    let traces = leaving.iter().map(|replica| replica.node).chain(former.map(|copy| copy.node));
    CurrentReplicas { holders: staying.iter().map(|replica| replica.node).collect(), traces: traces.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::tests::test_mesh::TestMesh;

    #[test]
    fn a_replica_that_left_and_returned_invalidates_the_plan() {
        let holders = |dictionary: &Dictionary| -> Vec<Vec<NodeId>> {
            let nodes = |(_, chain): (RangeId, &Arc<Chain>)| chain.holders.iter().map(|it| it.node).collect();
            dictionary.ranges().map(nodes).collect()
        };
        let mut mesh = TestMesh::grown(4, 2);
        let before = Arc::clone(&mesh.dictionary);
        mesh.kill(2);
        mesh.settle();
        let after = Arc::clone(&mesh.dictionary);
        let mut target =
            Plan { version: before.version, from: holders(&before), plan: holders(&after), ..Plan::default() };
        assert!(target.is_on_track(&before) && target.is_on_track(&after));
        target.follow(&after);
        assert!(target.is_on_track(&after) && !target.is_on_track(&before));
    }
}
