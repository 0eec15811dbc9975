//! The keys of one pool at the heads of a store: estimates their ranks, and evicts those below a cutoff.
//!
//! The ranges are laid end to end, each as long as its number of keys, and spans of that line are read. So every key is equally
//! likely to be seen, whatever its size and whatever the size of its range. A span touches few pages, because its keys are neighbours.

use keyval_engine::keyspace::{Amount, CURSOR_BITS};
use keyval_types::{RangeId, Sequence};

use super::protocol::{Bucket, Offer};
use super::random::Random;
use crate::chain::{Context, Pool, ShardReplica};
use crate::store::replicas::Replicas;

/// An offer is estimated from `SURVEY_SPANS` spans of `SHORT_SPAN` keys.
const SURVEY_SPANS: usize = 16;
const SHORT_SPAN: usize = 16;
/// Where victims are dense, longer spans let one write delete several.
const LONG_SPAN: usize = 128;
/// A search ends after this many spans in a row without a victim.
const MAX_MISSES: usize = 128;
/// Each bucket of an offer has about one part in this many of the keys before it.
const BUCKET_GROWTH: usize = 8;

/// The replicas of a store, with what is needed to evict from them in one step.
pub(super) struct Heads<'a> {
    pub replicas: &'a mut Replicas,
    pub touched: &'a mut Vec<RangeId>,
    pub ctx: Context<'a>,
    pub random: &'a mut Random,
    /// How many more keys may be looked at in this step.
    pub effort: &'a mut usize,
}

/// The progress of evicting a certain amount.
#[derive(Clone, Debug, Default)]
pub(super) struct Search {
    /// What is still to be evicted. The search is complete once either part is zero.
    pub wanted: Amount,
    pub evicted: usize,
    /// Whether it has ended early, because no more keys were found.
    pub is_exhausted: bool,
    /// The writes that have deleted the keys.
    pub writes: Vec<(RangeId, Sequence)>,
}

impl Search {
    pub fn new(keys: usize, bytes: usize) -> Self {
        Self { wanted: Amount { keys, bytes }, ..Self::default() }
    }

    pub fn is_over(&self) -> bool {
        self.is_exhausted || !self.wanted.is_positive()
    }
}

/// The ranges that had keys of a pool when it was surveyed.
#[derive(Clone, Debug)]
pub(super) struct Population {
    pub pool: Pool,
    /// Each range, with the number of keys in it and in all before it.
    ranges: Vec<(RangeId, usize)>,
    total: Amount,
    /// Orders the keys of equal rank, and rotates each range, differently in each survey.
    salt: u64,
}

impl Population {
    /// The keys in the shards that pass a filter. None if there are none.
    pub fn new(
        pool: Pool,
        heads: &mut Heads<'_>,
        is_included: impl Fn(&mut ShardReplica, &Context) -> bool,
    ) -> Option<Self> {
        let (mut ranges, mut total) = (Vec::new(), Amount::default());
        for replica in heads.replicas.shards_mut() {
            if !replica.replication.is_head() || !is_included(replica, &heads.ctx) {
                continue;
            }
            for data in replica.executor.ranges_mut() {
                let Amount { keys, bytes } = data.evictable(pool, heads.ctx.shared);
                if keys > 0 {
                    total = Amount { keys: total.keys + keys, bytes: total.bytes + bytes };
                    ranges.push((data.id(), total.keys));
                }
            }
        }
        (total.keys > 0).then(|| Self { pool, ranges, total, salt: heads.random.number() })
    }

    /// The ranges that a span covers, each with a cursor and a number of keys. A span wraps around at the end.
    fn pieces(&self, start: usize, length: usize) -> Vec<(RangeId, (u64, usize))> {
        let is_whole = length >= self.total.keys;
        let (mut at, mut left) = if is_whole { (0, self.total.keys) } else { (start % self.total.keys, length) };
        let mut pieces = Vec::new();
        while left > 0 {
            let index = self.ranges.partition_point(|(_, end)| *end <= at);
            let (range, end) = self.ranges[index];
            let first = index.checked_sub(1).map_or(0, |before| self.ranges[before].1);
            let cursor = ((((at - first) as u128) << CURSOR_BITS) / (end - first) as u128) as u64;
            let count = left.min(end - at);
            pieces.push((range, (cursor.wrapping_add(self.salt) % (1 << CURSOR_BITS), count)));
            (at, left) = ((at + count) % self.total.keys, left - count);
        }
        pieces
    }

    /// Estimates the ranks from evenly spaced spans. A small population is read whole.
    pub fn offer(&self, heads: &mut Heads<'_>) -> Offer {
        let (keys, start) = (self.total.keys, heads.random.below(self.total.keys));
        let (spans, length) = if keys > SURVEY_SPANS * SHORT_SPAN { (SURVEY_SPANS, SHORT_SPAN) } else { (1, keys) };
        let mut sample: Vec<(u64, usize)> = Vec::new();
        for (range, piece) in (0..spans).flat_map(|span| self.pieces(start + span * keys / spans, length)) {
            let Some(replica) = heads.replicas.shard_mut(range) else { continue };
            let found = replica.executor.candidates(range, self.pool, piece, self.salt, &heads.ctx);
            sample.extend(found.iter().map(|key| (key.rank, key.bytes)));
        }
        sample.sort_unstable();
        let scaled = |amount: usize, all: usize| (amount as u128 * all as u128 / (spans * length) as u128) as usize;
        let (mut buckets, mut first) = (Vec::new(), 0);
        while first < sample.len() {
            let end = (first + (first / BUCKET_GROWTH).max(1)).min(sample.len());
            let bytes: usize = sample[first..end].iter().map(|(_, bytes)| bytes).sum();
            // One huge key in the sample must not stand for more memory than there is.
            let bytes = scaled(bytes, keys).min(self.total.bytes);
            buckets.push(Bucket { rank: sample[end - 1].0, keys: scaled(end, keys) - scaled(first, keys), bytes });
            first = end;
        }
        Offer { policy: self.pool.policy, bytes: scaled(sample.len(), self.total.bytes), buckets }
    }

    /// Evicts keys whose rank is at most `cutoff`, until the search is over or the step has done enough.
    pub fn evict(&self, cutoff: u64, search: &mut Search, heads: &mut Heads<'_>) {
        let is_small = self.total.keys <= LONG_SPAN;
        let max_misses = if is_small { 1 } else { MAX_MISSES };
        let mut misses = 0;
        while !search.is_over() && *heads.effort > 0 {
            let length = match misses {
                _ if is_small => self.total.keys,
                0 => search.wanted.keys.saturating_mul(SHORT_SPAN).min(LONG_SPAN),
                _ => SHORT_SPAN,
            };
            let before = search.evicted;
            let mut pieces = self.pieces(heads.random.below(self.total.keys), length);
            if is_small {
                // The first ranges would otherwise lose their keys first.
                let first = heads.random.below(pieces.len());
                pieces.rotate_left(first);
            }
            pieces.into_iter().for_each(|piece| self.evict_in(piece, cutoff, search, heads));
            *heads.effort = heads.effort.saturating_sub(length.max(SHORT_SPAN * (search.evicted - before)));
            misses = if search.evicted > before { 0 } else { misses + 1 };
            search.is_exhausted = misses >= max_misses;
        }
    }

    fn evict_in(
        &self,
        (range, piece): (RangeId, (u64, usize)),
        cutoff: u64,
        search: &mut Search,
        heads: &mut Heads<'_>,
    ) {
        let Some(replica) = heads.replicas.shard_mut(range) else { return };
        if search.is_over() || !replica.may_evict(&heads.ctx) {
            return;
        }
        let mut found = replica.executor.candidates(range, self.pool, piece, self.salt, &heads.ctx);
        found.retain(|key| key.rank <= cutoff);
        found.sort_by_key(|key| key.rank);
        let mut victims = Vec::new();
        for key in found {
            if search.is_over() {
                break;
            }
            search.wanted =
                Amount { keys: search.wanted.keys - 1, bytes: search.wanted.bytes.saturating_sub(key.bytes) };
            victims.push(key.entry.to_key());
        }
        if !victims.is_empty() {
            search.evicted += victims.len();
            search
                .writes
                .push((range, replica.executor.evict(&mut replica.replication, range, victims, &mut heads.ctx)));
            heads.touched.push(range);
        }
    }
}
