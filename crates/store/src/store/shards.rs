//! Makes a store's replicas follow the dictionary's shards: cuts them up after a split or merge,
//! hands ranges over to the worker of their shard, and assembles the new replicas.
//!
//! At any time one worker of a node has *custody* of a range, or a [`Handoff`] is on its way. Only
//! that worker may hold the node's copy, and it knows if there is none. Custody begins at worker
//! `range % workers`, which loads the range from the archive. A worker adopts a shard's chain only
//! once it has custody of all its ranges, and until then acts like a node with an older dictionary.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keyval_dictionary::Adoption;
use keyval_dictionary::{Dictionary, Shard};
use keyval_messages::watches::WatchedKeys;
use keyval_replication::is_listed_in;
use keyval_types::{Now, RangeId, ShardId, Version};

use super::{Effect, Progress, Store};
use crate::chain::{Context, ShardReplica};

/// Ranges that move to another worker of the same node, with this node's copies of them.
#[derive(Clone, Debug)]
pub struct Handoff {
    /// The version of the dictionary that gives the ranges to that worker.
    version: Version,
    ranges: Vec<RangeId>,
    /// Each with the keys that clients watch in it.
    fragments: Vec<(ShardReplica, WatchedKeys)>,
    /// Ranges that the sender waits for, and that the receiver should hand over without loading them.
    unwanted: Vec<RangeId>,
}

impl Handoff {
    fn empty(version: Version) -> Self {
        Self { version, ranges: Vec::new(), fragments: Vec::new(), unwanted: Vec::new() }
    }

    /// The replication progress of a range's shard, if the handoff carries a copy of the range.
    pub fn progress(&self, range: RangeId) -> Option<Progress> {
        let copy = self.fragments.iter().find_map(|(fragment, _)| fragment.range(range))?;
        Some(copy.replication.progress(range))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Custody {
    /// The ranges that this worker has received and had not at first, or had and has handed over.
    changed: BTreeSet<RangeId>,
    /// Handoffs that have arrived ahead of their dictionary.
    early: Vec<Handoff>,
    /// Handoffs for the driver to deliver, each with its worker.
    outgoing: VecDeque<(usize, Handoff)>,
}

impl Custody {
    fn toggle(&mut self, range: RangeId) {
        if !self.changed.remove(&range) {
            self.changed.insert(range);
        }
    }
}

impl Store {
    /// The next handoff, which the caller must pass to the store of that worker as
    /// [`Input::Handoff`](super::Input::Handoff). It must first have performed the step's effects,
    /// so that the archive gets the records of both stores in order.
    #[inline]
    pub fn take_handoff(&mut self) -> Option<(usize, Handoff)> {
        self.custody.outgoing.pop_front()
    }

    /// The handoffs that have arrived ahead of their dictionary.
    pub fn early_handoffs(&self) -> &[Handoff] {
        &self.custody.early
    }

    /// Whether this store knows what the node has of a range.
    pub(super) fn has_custody(&self, range: RangeId) -> bool {
        self.loads(range) != self.custody.changed.contains(&range) && !self.pending_loads.contains(range)
    }

    /// Whether this store has the shard's replica, or knows that the node has none.
    pub(super) fn has_adopted(&self, shard: &Shard) -> bool {
        let is_absent = |range: &RangeId| self.has_custody(*range) && self.replicas.shard(*range).is_none();
        match self.replicas.shard(shard.id()) {
            Some(replica) => replica.replication.membership().is_of(shard),
            None => shard.ranges().iter().all(is_absent),
        }
    }

    pub(super) fn on_handoff(&mut self, now: Now, handoff: Handoff, effects: &mut Vec<Effect>) {
        self.cancel_loads(now, &handoff.unwanted, effects);
        self.custody.early.push(handoff);
        let ranges = self.accept_handoffs(now, effects);
        self.adopt_ranges(now, &ranges, effects);
    }

    /// Tells the other workers not to load these ranges from the archive.
    pub(super) fn cancel_loads_elsewhere(&mut self, ranges: &[RangeId]) {
        let mut handoffs: BTreeMap<usize, Handoff> = BTreeMap::new();
        for range in ranges.iter().copied().filter(|range| !self.loads(*range)) {
            let handoff = handoffs.entry(range.worker(self.config.workers));
            handoff.or_insert_with(|| Handoff::empty(self.version())).unwanted.push(range);
        }
        self.custody.outgoing.extend(handoffs);
    }

    /// Takes custody of the ranges whose dictionary this store has adopted, and returns them.
    pub(super) fn accept_handoffs(&mut self, now: Now, effects: &mut Vec<Effect>) -> Vec<RangeId> {
        let version = self.version();
        let handoffs: Vec<Handoff> = self.custody.early.extract_if(.., |it| it.version <= version).collect();
        let mut ranges = Vec::new();
        for handoff in handoffs {
            handoff.ranges.iter().for_each(|range| self.custody.toggle(*range));
            ranges.extend(handoff.ranges);
            for (mut fragment, watched) in handoff.fragments {
                if fragment.replication.is_spare_copy() {
                    self.extend_retention(now);
                }
                fragment.enter_store(&mut Context { now, shared: &mut self.shared, effects, expected: 1 });
                self.shared.watches.import(watched, self.shared.groups.version(), now.instant);
                self.replicas.insert(fragment);
            }
        }
        ranges
    }

    /// Brings these ranges in line with the adopted dictionary, as far as this store has them.
    pub(super) fn adopt_ranges(&mut self, now: Now, ranges: &[RangeId], effects: &mut Vec<Effect>) {
        let Some(adoption) = self.adoption.clone() else { return };
        let dictionary = &adoption.published.dictionary;
        let replicas = ranges.iter().filter_map(|range| self.replicas.shard(*range));
        for id in replicas.map(ShardReplica::id).collect::<BTreeSet<_>>() {
            self.cut_replica(now, id, dictionary, effects);
        }
        self.hand_off(now, ranges, dictionary, effects);
        let known = ranges.iter().filter(|range| usize::from(range.0) < dictionary.chains.len());
        for id in known.map(|range| dictionary.shard_of(*range)).collect::<BTreeSet<_>>() {
            if dictionary.worker_for(id, self.config.workers) == self.config.worker {
                self.adopt_shard(now, &dictionary.shard_with(id), &adoption, effects);
            }
        }
    }

    /// Cuts a replica into fragments, unless it is that of a current shard.
    pub(super) fn cut_replica(&mut self, now: Now, id: ShardId, dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        if self
            .replicas
            .shard(id)
            .is_none_or(|replica| replica.replication.membership().is_of(&dictionary.shard_with(id)))
        {
            return;
        }
        self.with(now, id, effects, |replica, ctx| replica.replication.restore_old_copy(&mut replica.executor, ctx));
        self.flush_archive_now(now, effects);
        let Some(replica) = self.replicas.remove(id) else { return };
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        for fragment in replica.into_fragments(|range| dictionary.shard_of(range), &mut ctx) {
            self.replicas.insert(fragment);
        }
    }

    /// Gives up the ranges whose shards belong to other workers.
    fn hand_off(&mut self, now: Now, ranges: &[RangeId], dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        let mut handoffs: BTreeMap<usize, Handoff> = BTreeMap::new();
        for range in ranges.iter().copied() {
            let worker = dictionary.worker_for(range, self.config.workers);
            if worker == self.config.worker || !self.has_custody(range) {
                continue;
            }
            // Even the deletion of a copy must reach the archive ahead of the next worker's records.
            self.flush_archive_now(now, effects);
            let handoff = handoffs.entry(worker).or_insert_with(|| Handoff::empty(dictionary.version));
            let fragment = self.replicas.remove(range).map(|mut fragment| {
                let watched = self.shared.watches.export(fragment.replication.ranges());
                fragment.leave_store(&mut Context { now, shared: &mut self.shared, effects, expected: 1 });
                (fragment, watched)
            });
            let moved = fragment.as_ref().map_or(std::slice::from_ref(&range), |(it, _)| it.replication.ranges());
            moved.iter().for_each(|range| self.custody.toggle(*range));
            handoff.ranges.extend(moved);
            handoff.fragments.extend(fragment);
        }
        self.custody.outgoing.extend(handoffs);
    }

    /// Adopts the chain of one of this worker's shards, once it has all that the node has of it.
    pub(super) fn adopt_shard(&mut self, now: Now, shard: &Shard, adoption: &Adoption, effects: &mut Vec<Effect>) {
        let id = shard.id();
        let chain = adoption.published.dictionary.chain_of(id);
        if !self.replicas.shard(id).is_some_and(|replica| replica.replication.membership().is_of(shard)) {
            // The archive is loaded in ascending order, so the last range is the likeliest to be missing.
            if !shard.ranges().iter().rev().all(|range| self.has_custody(*range)) {
                return self.defer_join(now, shard, chain);
            }
            let fragments = shard.ranges().iter().filter_map(|range| self.replicas.shard(*range));
            match fragments.map(|fragment| fragment.replication.epoch()).max() {
                None if !is_listed_in(chain, self.config.me, self.config.incarnation) => return,
                None => {}
                // The archive is ahead of this dictionary, and may have these ranges in other shards.
                Some(epoch) if epoch >= chain.epoch => return,
                Some(_) => self.flush_archive_now(now, effects),
            }
            let unloaded = self.unloaded_ranges(shard, chain);
            let fragments = shard.ranges().iter().filter_map(|range| self.replicas.remove(*range)).collect();
            let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
            self.replicas.insert(ShardReplica::assemble(shard, fragments, unloaded, &mut ctx));
        }
        let Some(replica) = self.replicas.shard_mut(id) else { return };
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        if replica.adopt(chain, &adoption.promises, &mut ctx) {
            self.touched.push(id.first_range());
        } else {
            self.free(now, id.first_range(), effects);
        }
        self.finish_join(now, id, effects);
    }

    /// Drops the replica that has this range.
    pub(super) fn free(&mut self, now: Now, range: RangeId, effects: &mut Vec<Effect>) {
        if let Some(replica) = self.replicas.remove(range) {
            replica.free(&mut Context { now, shared: &mut self.shared, effects, expected: 1 });
        }
    }
}
