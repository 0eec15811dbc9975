//! Turns the placement plan, which has a target for each range, into targets for shards, and into
//! the splits and merges that would let every range reach its own.
//!
//! In a spread mesh, two sharded ranges belong in one shard if they have the same target and fall
//! to the same worker, up to a number that bounds the shard's bytes. The range of a pinned database
//! or key group has a shard of its own. In a packed mesh, all ranges have the same target and
//! belong in one shard.
//!
//! A shard whose ranges have different targets is *divided*. Until it splits, it follows the one of
//! those targets that is nearest to its chain. So it is repaired and drained as a whole, and
//! otherwise stays where it is.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use keyval_messages::ownership::{Chain, ReplicaState};
use keyval_types::{NodeId, RangeId, ShardId};

use keyval_dictionary::Dictionary;

/// The most shards in one merge. All their clients wait for the slowest of them.
const MAX_PARENTS: usize = 128;

/// The shards that cannot simply follow the plan of their first range.
#[derive(Debug, Default)]
pub(super) struct ShardTargets {
    /// The target replicas of those shards, head first.
    targets: BTreeMap<ShardId, Vec<NodeId>>,
    /// The shards that should split, each with the ranges of its children.
    splits: BTreeMap<ShardId, Vec<Vec<RangeId>>>,
}

impl ShardTargets {
    /// `is_calm` allows hand-overs in a spread mesh that only serve a merge.
    pub fn new(dictionary: &Dictionary, plan: &[Vec<NodeId>], is_calm: bool) -> Self {
        if dictionary.is_packed() {
            let shards: Vec<ShardId> = dictionary.shard_chains().map(|(shard, _)| shard).collect();
            return Self { targets: reorderings(dictionary, &shards, &plan[0]), splits: BTreeMap::new() };
        }
        let mut this = Self::default();
        let workers = dictionary.max_workers();
        let mut surplus = Surplus::default();
        for (id, chain) in dictionary.shard_chains() {
            let shard = dictionary.shard_with(id);
            if shard.ranges().len() == 1 {
                continue;
            }
            let mut by_target: BTreeMap<Vec<NodeId>, Vec<RangeId>> = BTreeMap::new();
            for range in shard.ranges() {
                by_target.entry(normalized(&plan[usize::from(range.0)])).or_default().push(*range);
            }
            if by_target.len() > 1 {
                this.targets.insert(id, surplus.choose(dictionary, chain, &by_target));
            }
            let children = by_target.values().flat_map(|ranges| by_worker(dictionary, workers, ranges));
            let children: Vec<Vec<RangeId>> = children.collect();
            if children.len() > 1 {
                this.splits.insert(id, children);
            }
        }
        if is_calm && dictionary.settings.factor > 2 {
            this.order_followers(dictionary, plan);
        }
        this
    }

    /// Gives the shards that have the same target and worker the same order, so that they can merge.
    fn order_followers(&mut self, dictionary: &Dictionary, plan: &[Vec<NodeId>]) {
        let mut alike: BTreeMap<(Vec<NodeId>, usize), Vec<ShardId>> = BTreeMap::new();
        for (shard, chain) in dictionary.shard_chains() {
            let target = &plan[shard.index()];
            let has_arrived = chain.serving().count() == target.len() && chain.holders.len() == target.len();
            if has_arrived && shard.index() < dictionary.sharded_ranges() && !self.splits.contains_key(&shard) {
                let worker = shard.first_range().worker(dictionary.max_workers());
                alike.entry((normalized(target), worker)).or_default().push(shard);
            }
        }
        alike.iter().for_each(|((target, _), shards)| self.targets.extend(reorderings(dictionary, shards, target)));
    }

    /// The replicas that a shard should have next, if they differ from the plan of its first range.
    pub fn get(&self, shard: ShardId) -> Option<&[NodeId]> {
        self.targets.get(&shard).map(Vec::as_slice)
    }

    /// The children into which a shard should split.
    pub fn split_of(&self, shard: ShardId) -> Option<&Vec<Vec<RangeId>>> {
        self.splits.get(&shard)
    }

    pub fn has_splits(&self) -> bool {
        !self.splits.is_empty()
    }
}

/// Finds shards to merge among those that are at their target and need no split.
pub(super) fn next_merge(dictionary: &Dictionary, settled: impl Iterator<Item = ShardId>) -> Option<Vec<ShardId>> {
    let is_packed = dictionary.is_packed();
    let workers = if is_packed { 1 } else { dictionary.max_workers() };
    let mut alike: BTreeMap<(Vec<NodeId>, usize), Vec<ShardId>> = BTreeMap::new();
    for shard in settled.filter(|shard| is_packed || shard.index() < dictionary.sharded_ranges()) {
        alike
            .entry((nodes_of(dictionary.chain_of(shard)), shard.first_range().worker(workers)))
            .or_default()
            .push(shard);
    }
    let max_ranges = if is_packed { usize::MAX } else { dictionary.max_shard_ranges() };
    let size = |shard: &ShardId| dictionary.shard_with(*shard).ranges().len();
    alike.into_values().filter(|shards| shards.len() > 1).find_map(|mut shards| {
        // The largest shards have the most clients, so they wait for the last merge.
        shards.sort_by_cached_key(size);
        let mut total = 0;
        let fits = |shard: &ShardId| {
            total += size(shard);
            total <= max_ranges
        };
        let parents: Vec<ShardId> = shards.into_iter().take(MAX_PARENTS).take_while(fits).collect();
        (parents.len() > 1).then_some(parents)
    })
}

/// Finds a settled shard that belongs on another worker. Call it once no merge is left, because a
/// merge also chooses the worker. The shards of a packed mesh all wait for their merge.
pub(super) fn next_worker_change(
    dictionary: &Dictionary,
    mut settled: impl Iterator<Item = ShardId>,
) -> Option<ShardId> {
    settled.find(|shard| !dictionary.is_packed() && dictionary.is_on_wrong_worker(*shard))
}

/// Whether some shards would still split or merge if no range had to move.
pub(crate) fn needs_regroup(dictionary: &Dictionary) -> bool {
    let shards = || dictionary.shard_chains().map(|(id, _)| id);
    let workers = dictionary.max_workers();
    let needs_split = |id: ShardId| by_worker(dictionary, workers, dictionary.shard_with(id).ranges()).len() > 1;
    next_merge(dictionary, shards()).is_some()
        || next_worker_change(dictionary, shards()).is_some()
        || !dictionary.is_packed() && shards().any(needs_split)
}

/// Whether a chain has the target's head and replicas. The order of the others does not matter.
pub(super) fn is_at(chain: &Chain, target: &[NodeId]) -> bool {
    normalized(&nodes_of(chain)) == normalized(target)
}

fn nodes_of(chain: &Chain) -> Vec<NodeId> {
    chain.holders.iter().map(|replica| replica.node).collect()
}

/// The head, and then the other replicas by id.
fn normalized(target: &[NodeId]) -> Vec<NodeId> {
    let mut nodes = target.to_vec();
    if let Some((_, others)) = nodes.split_first_mut() {
        others.sort_unstable();
    }
    nodes
}

/// Divides ranges that have the same target into shards.
fn by_worker(dictionary: &Dictionary, workers: usize, ranges: &[RangeId]) -> Vec<Vec<RangeId>> {
    let mut shards = vec![Vec::new(); workers];
    for range in ranges {
        if usize::from(range.0) < dictionary.sharded_ranges() {
            shards[range.worker(workers)].push(*range);
        } else {
            shards.push(vec![*range]);
        }
    }
    // Equal parts, so that no two of them could merge again.
    let parts = |ranges: &Vec<RangeId>| {
        let count = ranges.len().div_ceil(dictionary.max_shard_ranges());
        let boundary = |part: usize| part * ranges.len() / count;
        (0..count).map(|part| ranges[boundary(part)..boundary(part + 1)].to_vec()).collect::<Vec<_>>()
    };
    shards.iter().flat_map(parts).collect()
}

/// How many more ranges than planned each drone gets, because divided shards move as a whole.
#[derive(Default)]
struct Surplus(BTreeMap<NodeId, i64>);

impl Surplus {
    /// Chooses the target that needs the fewest copies, then one that keeps the head, and then the
    /// one that leaves the drones closest to the plan.
    fn choose(
        &mut self,
        dictionary: &Dictionary,
        chain: &Chain,
        by_target: &BTreeMap<Vec<NodeId>, Vec<RangeId>>,
    ) -> Vec<NodeId> {
        for (target, ranges) in by_target {
            self.add(target, -(ranges.len() as i64));
        }
        let alive = || chain.holders.iter().filter(|replica| !dictionary.is_dead(replica.node, replica.incarnation));
        let stays = |node: &&NodeId| alive().any(|it| it.node == **node && it.state != ReplicaState::Leaving);
        let has_copy = |node: &&NodeId| {
            alive().any(|replica| replica.node == **node) || chain.former.iter().any(|former| former.node == **node)
        };
        let head = alive().next().map(|replica| replica.node);
        let merit = |target: &&Vec<NodeId>| {
            let surplus: i64 = target.iter().map(|node| self.0[node]).sum();
            let kept = target.iter().filter(stays).count();
            let copies = target.iter().filter(has_copy).count();
            (kept, copies, target.first().copied() == head, Reverse(surplus))
        };
        let chosen = by_target.keys().max_by_key(merit).expect("a shard has a range").clone();
        self.add(&chosen, by_target.values().map(|ranges| ranges.len() as i64).sum());
        chosen
    }

    fn add(&mut self, nodes: &[NodeId], ranges: i64) {
        nodes.iter().for_each(|node| *self.0.entry(*node).or_default() += ranges);
    }
}

/// Shards merge only if their replicas are in the same order, and only a hand-over changes the
/// order. So these targets lead shards with the same `target` to the order of the largest that has reached it.
fn reorderings(dictionary: &Dictionary, shards: &[ShardId], target: &[NodeId]) -> BTreeMap<ShardId, Vec<NodeId>> {
    let chains = || shards.iter().map(|shard| (*shard, &**dictionary.chain_of(*shard)));
    let arrived = chains().filter(|(_, chain)| is_at(chain, target));
    let largest = arrived.max_by_key(|(shard, _)| (dictionary.shard_with(*shard).ranges().len(), Reverse(*shard)));
    let Some(order) = largest.map(|(_, chain)| nodes_of(chain)) else { return BTreeMap::new() };
    let next_target = |(shard, chain): (ShardId, &Chain)| {
        let position = |node: &NodeId| chain.holders.iter().position(|replica| replica.node == *node);
        let positions: Vec<usize> = order.iter().map(position).collect::<Option<_>>()?;
        // Each hand-over moves one replica to the front, so the order is built from its end.
        let next_head = positions.windows(2).rposition(|pair| pair[0] > pair[1])?;
        let mut target = order.clone();
        target[..=next_head].rotate_right(1);
        Some((shard, target))
    };
    chains().filter_map(next_target).collect()
}
