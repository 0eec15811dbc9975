//! Which ranges share a log. A *shard* is a set of ranges with one chain, which one worker of each
//! replica replicates as one log. Its id is its lowest range. Below feature level 10, every range
//! is a shard of its own.
//!
//! Shards split and merge by a [`Regroup`], under the guards S1 to S6 of
//! docs/internals/protocol.md. A shard keeps its worker for life, so it moves to another one by a
//! regroup with one parent and one child.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::Regroup;
use keyval_messages::ownership::{Cause, Chain};
use keyval_types::{Epoch, FeatureLevel, Generation, RangeId, Sequence, ShardId, Stamp};
use serde::{Deserialize, Serialize};

use super::Dictionary;

/// The ranges of a shard, and where its log begins. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    id: ShardId,
    /// None for a range that has always had a log of its own.
    record: Option<Arc<ShardRecord>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardRecord {
    /// In ascending order, and not empty.
    ranges: Vec<RangeId>,
    /// See [`Shard::base`].
    base: Stamp,
    /// For each range, the seal of the shard that it came from.
    seals: Vec<Stamp>,
    /// For each range, the epoch in which it had last started empty when this shard began. Empty if
    /// that is the chain's `begun` for all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    begun: Vec<Epoch>,
    /// The index of the shard's worker, which each node takes modulo its number of workers. If it is
    /// absent, as always below feature level 11, the shard's id is that index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    worker: Option<u16>,
    /// The chain's generation when this shard began and, for each range, the one in which it had
    /// last restarted. Absent if those are all the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generations: Option<(Generation, Vec<Generation>)>,
}

impl ShardRecord {
    /// The record of a shard that has no parents.
    fn first(ranges: Vec<RangeId>, worker: Option<u16>) -> Self {
        Self { ranges, base: Stamp::default(), seals: Vec::new(), begun: Vec::new(), worker, generations: None }
    }
}

impl Shard {
    /// The shard of a range that has always had a log of its own.
    pub fn single(range: RangeId) -> Self {
        Self { id: ShardId::starting_at(range), record: None }
    }

    /// What names the shard in chain changes and messages.
    #[inline]
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// The ranges, in ascending order.
    #[inline]
    pub fn ranges(&self) -> &[RangeId] {
        self.record.as_ref().map_or(std::slice::from_ref(self.id.as_ref()), |record| &record.ranges)
    }

    /// The stamp at which the log begins: the shard's first epoch, and the sequence number after
    /// the highest seal of its parents. It also tells the shard from earlier ones with this id.
    /// Zero for a shard without parents.
    pub fn base(&self) -> Stamp {
        self.record.as_ref().map_or(Stamp::default(), |record| record.base)
    }

    /// The epoch in which one of the ranges last started empty, given the shard's chain. Unlike the
    /// chain's `begun`, no merge raises it, so it changes only when the range loses its data.
    pub fn begun_of(&self, range: RangeId, chain: &Chain) -> Epoch {
        let record = self.record.as_ref().filter(|record| chain.begun < record.base.epoch);
        let own = record.and_then(|record| record.begun.get(record.ranges.binary_search(&range).ok()?));
        own.copied().unwrap_or(chain.begun)
    }

    /// The generation in which one of the ranges last restarted, given the shard's chain. Unlike the
    /// chain's `generation`, no merge raises it, so it changes only when the range loses its reply log.
    pub fn generation_of(&self, range: RangeId, chain: &Chain) -> Generation {
        let Some(ShardRecord { ranges, generations: Some((first, own)), .. }) = self.record.as_deref() else {
            return chain.generation;
        };
        match ranges.binary_search(&range) {
            Ok(index) if chain.generation == *first => own[index],
            _ => chain.generation,
        }
    }

    /// The last write of the shard from which a range of this one came.
    pub fn seal_of(&self, range: RangeId) -> Option<Stamp> {
        let record = self.record.as_ref()?;
        record.seals.get(record.ranges.binary_search(&range).ok()?).copied()
    }

    /// The stamp that a node offers for a copy that lacks some ranges. It precedes every write that
    /// the shard with this chain has (guard S6).
    pub fn incomplete_stamp(chain: &Chain) -> Stamp {
        Stamp { epoch: chain.begun.max(Epoch(1)), sequence: Sequence(0) }
    }

    /// Whether this is the [`Shard::incomplete_stamp`] of any chain, which no write has.
    pub fn is_incomplete_stamp(stamp: Stamp) -> bool {
        stamp.sequence == Sequence(0) && stamp != Stamp::default()
    }

    /// Whether a copy with this stamp has all ranges, as they were at one instant.
    pub fn is_exact(&self, offered: Stamp, chain: &Chain) -> bool {
        let has_restarted = chain.begun > self.base().epoch;
        offered != Self::incomplete_stamp(chain) && (offered >= self.base() || has_restarted)
    }
}

/// The shards that have come from a split or merge, or have had several ranges or a chosen worker
/// from the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Shards {
    /// Indexed by range. The ranges beyond the end are shards of their own.
    by_range: Vec<Option<Arc<ShardRecord>>>,
    /// The shard of each of those ranges, for routing.
    ids: Vec<ShardId>,
    /// The worker index of each of those ranges, for routing.
    workers: Vec<u16>,
    /// The highest of `workers`.
    highest_worker: u16,
}

impl Shards {
    fn insert(&mut self, record: ShardRecord) {
        let length = record.ranges.last().map_or(0, |last| usize::from(last.0) + 1).max(self.ids.len());
        self.by_range.resize(length, None);
        self.ids.extend((self.ids.len()..length).map(|range| ShardId::starting_at(RangeId(range as u16))));
        self.workers.extend((self.workers.len()..length).map(|range| range as u16));
        let record = Arc::new(record);
        for range in &record.ranges {
            self.by_range[usize::from(range.0)] = Some(Arc::clone(&record));
            self.ids[usize::from(range.0)] = ShardId::starting_at(record.ranges[0]);
            self.workers[usize::from(range.0)] = record.worker.unwrap_or(record.ranges[0].0);
        }
        self.highest_worker = self.workers.iter().copied().max().unwrap_or_default();
    }

    /// Whether any shard has a chosen worker, which needs feature level 11.
    pub fn has_chosen_workers(&self) -> bool {
        self.by_range.iter().flatten().any(|record| record.worker.is_some())
    }

    /// Each record once, for a snapshot.
    pub fn records(&self) -> Vec<ShardRecord> {
        let ranges = (0..).map(RangeId).zip(&self.by_range);
        let firsts = ranges.filter_map(|(range, record)| record.as_deref().filter(|it| it.ranges[0] == range));
        firsts.cloned().collect()
    }

    /// Reads the records of a snapshot, and lets the ranges of each shard share their chain.
    pub fn restore(records: Vec<ShardRecord>, chains: &mut [Arc<Chain>]) -> Result<Self, String> {
        let mut shards = Self::default();
        let mut seen = BTreeSet::new();
        for record in records {
            let first = record.ranges.first().ok_or("a shard has no range")?;
            let chain = chains.get(usize::from(first.0)).cloned().ok_or("a shard has an unknown range")?;
            let fits = |length: usize| length == 0 || length == record.ranges.len();
            let has_generations = record.generations.as_ref().is_none_or(|(_, own)| own.len() == record.ranges.len());
            if !record.ranges.is_sorted() || !fits(record.seals.len()) || !fits(record.begun.len()) || !has_generations
            {
                return Err("a shard is malformed".into());
            }
            for range in &record.ranges {
                let slot = chains.get_mut(usize::from(range.0)).ok_or("a shard has an unknown range")?;
                if !seen.insert(*range) || *slot != chain {
                    return Err(format!("range {range} contradicts its shard"));
                }
                *slot = Arc::clone(&chain);
            }
            shards.insert(record);
        }
        Ok(shards)
    }
}

impl Dictionary {
    /// The id of the shard that has this range.
    #[inline]
    pub fn shard_of(&self, range: RangeId) -> ShardId {
        self.shards.ids.get(usize::from(range.0)).copied().unwrap_or(ShardId::starting_at(range))
    }

    /// Whether a shard has this id.
    pub fn has_shard(&self, shard: ShardId) -> bool {
        shard.index() < self.chains.len() && self.shard_of(shard.first_range()) == shard
    }

    /// The chain of a shard, whose first range must exist.
    #[inline]
    pub fn chain_of(&self, shard: ShardId) -> &Arc<Chain> {
        self.chain(shard.first_range())
    }

    /// The shard that has this range, or this id.
    pub fn shard_with(&self, range: impl Into<RangeId>) -> Shard {
        let range = range.into();
        let record = self.shards.by_range.get(usize::from(range.0)).cloned().flatten();
        Shard { id: self.shard_of(range), record }
    }

    /// The id of every shard, with its chain. All ranges of a shard have that chain.
    pub fn shard_chains(&self) -> impl Iterator<Item = (ShardId, &Arc<Chain>)> {
        self.ranges().map(|(range, chain)| (ShardId::starting_at(range), chain)).filter(|(id, _)| self.has_shard(*id))
    }

    /// The index of the worker that has this range's shard, on a node with this many workers.
    #[inline]
    pub fn worker_for(&self, range: impl Into<RangeId>, workers: usize) -> usize {
        usize::from(self.worker_index(range.into())) % workers
    }

    #[inline]
    fn worker_index(&self, range: RangeId) -> u16 {
        self.shards.workers.get(usize::from(range.0)).copied().unwrap_or(range.0)
    }

    /// How many workers may have shards, on a node with this many. They are the first ones.
    #[inline]
    pub fn workers_with_shards(&self, workers: usize) -> usize {
        // The index of a range without a record is its id.
        let has_all_records = self.chains.len() <= self.shards.workers.len();
        let count = if has_all_records { usize::from(self.shards.highest_worker) + 1 } else { self.chains.len() };
        count.clamp(1, workers)
    }

    /// The worker index that a new shard with this id gets. None if the dictionary cannot choose one.
    fn planned_worker(&self, shard: ShardId) -> Option<u16> {
        let workers = if self.is_packed() { 1 } else { self.max_workers() };
        let can_choose = self.feature_level >= FeatureLevel::ACTIVE_WORKERS && self.knows_workers();
        can_choose.then(|| shard.first_range().worker(workers) as u16)
    }

    /// Whether a shard would get another worker if it began now.
    pub fn is_on_wrong_worker(&self, shard: ShardId) -> bool {
        self.planned_worker(shard).is_some_and(|planned| planned != self.worker_index(shard.first_range()))
    }

    /// Chooses the worker of a range that has just been created.
    pub(super) fn choose_first_worker(&mut self, range: RangeId) {
        if let Some(worker) = self.planned_worker(ShardId::starting_at(range)) {
            Arc::make_mut(&mut self.shards).insert(ShardRecord::first(vec![range], Some(worker)));
        }
    }

    /// Makes the ranges of a new mesh one shard. They have the same chain and no writes.
    pub(super) fn found_one_shard(&mut self) {
        let ranges = self.ranges().map(|(range, _)| range).collect();
        Arc::make_mut(&mut self.shards).insert(ShardRecord::first(ranges, None));
    }

    pub(super) fn regroup(&mut self, change: &Regroup) -> Result<Vec<Event>, String> {
        self.check_regroup(change)?;
        let chain = Arc::new(self.chain_after_regroup(change));
        let highest = change.parents.iter().map(|(_, seal)| seal.sequence).max().unwrap_or_default();
        let base = Stamp { epoch: chain.epoch, sequence: highest.next() };
        let seals: BTreeMap<ShardId, Stamp> = change.parents.iter().copied().collect();
        let record = |ranges: &Vec<RangeId>| {
            let begun_of = |range: &RangeId| self.shard_with(*range).begun_of(*range, self.chain(*range));
            let begun: Vec<Epoch> = ranges.iter().map(begun_of).collect();
            let generation_of = |range: &RangeId| self.shard_with(*range).generation_of(*range, self.chain(*range));
            let own: Vec<Generation> = ranges.iter().map(generation_of).collect();
            let keeps_generations = self.feature_level >= FeatureLevel::OWN_GENERATIONS
                && own.iter().any(|generation| *generation != chain.generation);
            ShardRecord {
                generations: keeps_generations.then_some((chain.generation, own)),
                ranges: ranges.clone(),
                base,
                seals: ranges.iter().map(|range| seals[&self.shard_of(*range)]).collect(),
                begun: if begun.iter().all(|epoch| *epoch == chain.begun) { Vec::new() } else { begun },
                worker: self.planned_worker(ShardId::starting_at(ranges[0])),
            }
        };
        let records: Vec<ShardRecord> = change.children.iter().map(record).collect();
        for record in records {
            record.ranges.iter().for_each(|range| self.put_range_chain(*range, &chain));
            Arc::make_mut(&mut self.shards).insert(record);
        }
        let text = match (change.parents.len(), change.children.len()) {
            (1, 1) => "a shard moved to another worker".into(),
            (1, children) => format!("a shard was split into {children}"),
            (parents, 1) => format!("{parents} shards were merged"),
            (parents, children) => format!("{parents} shards were regrouped into {children}"),
        };
        let mut ranges = change.children.concat();
        ranges.sort_unstable();
        Ok(vec![self.event(EventKind::ChainsChanged, None, ranges, text)])
    }

    fn check_regroup(&self, change: &Regroup) -> Result<(), String> {
        if self.feature_level < FeatureLevel::SHARDS {
            return Err(format!("shards need feature level {}", FeatureLevel::SHARDS));
        }
        let (first, _) = change.parents.first().ok_or("no shard was named")?;
        let mut before = Vec::new();
        for (id, seal) in &change.parents {
            if !self.has_shard(*id) {
                return Err(format!("there is no shard {id}"));
            }
            let chain = self.chain_of(*id);
            // The head accepts no write after its seal, but only for the rest of that epoch (guard S1).
            if chain.epoch != seal.epoch {
                return Err(format!("shard {id} was sealed in epoch {}, but it is {} now", seal.epoch, chain.epoch));
            }
            // Guard S3.
            if chain.holders != self.chain_of(*first).holders {
                return Err(format!("shards {first} and {id} have different chains"));
            }
            if chain.holders.iter().any(|it| !it.state.serves() || self.is_dead(it.node, it.incarnation)) {
                return Err(format!("shard {id} has a replica that does not serve"));
            }
            before.extend_from_slice(self.shard_with(*id).ranges());
        }
        let mut after = change.children.concat();
        before.sort_unstable();
        after.sort_unstable();
        let is_well_formed = change.children.iter().all(|ranges| !ranges.is_empty() && ranges.is_sorted());
        if before != after || !is_well_formed || after.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err("the new shards must have each range of the old ones once".into());
        }
        Ok(())
    }

    /// The first chain of the new shards. Its epoch exceeds those of all parents (guard S4).
    fn chain_after_regroup(&self, change: &Regroup) -> Chain {
        let mut chain = Chain::clone(self.chain_of(change.parents[0].0));
        for parent in change.parents.iter().map(|(id, _)| self.chain_of(*id)) {
            chain.epoch = chain.epoch.max(parent.epoch);
            chain.generation = chain.generation.max(parent.generation);
            chain.begun = chain.begun.max(parent.begun);
            // A former replica counts only if it has a copy of every range.
            chain.former.retain(|former| parent.former.iter().any(|it| it.node == former.node));
        }
        Chain { epoch: chain.epoch.next(), changed: self.version.next(), cause: Cause::Placement, ..chain }
    }
}
