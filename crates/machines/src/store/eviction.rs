//! Eviction: which ranges of a store evict keys, when, and how many in one step.
//!
//! A range is drawn with a probability proportional to its size, and keys are sampled at random within it, so every key of the store is
//! equally likely to be sampled. The policy picks the victim from the sample (`chain::evict`). If ranges have few keys, a sample spans
//! several. Victims are also compared with a few keys of other ranges, because the keys of one `{tag}` may all be recent. The ranges' weights
//! are recomputed once per heartbeat or when they are exhausted, and only while there is something to evict.

use std::time::Duration;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::Store;
use crate::chain::{Context, EvictionRank, StoreContext};
use crate::store::Effect;
use keyval_types::{Instant, Now};

/// The most keys evicted in one step.
const MAX_KEYS_PER_STEP: usize = 512;
/// The pause before evicting more, if `MAX_KEYS_PER_STEP` keys were not enough.
const STEP_PAUSE: Duration = Duration::from_millis(1);
/// In each heartbeat, a store evicts the excess over a memory limit divided by this. Evicting all of it would overshoot: other
/// heads evict too, and the memory reports take a heartbeat or two to reflect that.
const EXCESS_DIVISOR: usize = 4;
/// One key is evicted for this many sampled, which approximates the exact policy closely.
const SAMPLE_SIZE: usize = 16;
/// The most keys evicted from one range in one write.
const MAX_KEYS_PER_WRITE: usize = 8;
/// The most ranges that are picked at random to collect `SAMPLE_SIZE` candidate keys.
const MAX_DRAWS: usize = 2 * SAMPLE_SIZE;
/// The number of other ranges that are checked for a better key to evict.
const RIVALS: usize = 2;
/// The number of keys sampled from each of the `RIVALS` other ranges.
const RIVAL_SAMPLE: usize = 4;

/// The keys to evict from one range, in eviction order, and the index of that range.
type Victims = (Vec<(EvictionRank, Bytes)>, usize);

/// Draws the ranges to evict from, weighted by their evictable bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct Evictor {
    /// For each range that can evict: the cumulative evictable bytes up to and including it, and its index.
    weights: Vec<(usize, usize)>,
    /// When the weights were first computed in the current heartbeat interval.
    surveyed: Option<Instant>,
    /// Whether keys were evicted since `weights` was computed.
    has_evicted: bool,
    /// Whether a node was over its limit when `weights` was computed, so that eviction must continue even without new writes.
    excess: bool,
    /// When to evict again.
    due: Option<Instant>,
    /// The number of random draws so far. It is the generator's only state, so runs are reproducible.
    draws: u64,
}

impl Evictor {
    /// When to evict again.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    fn draw(&mut self) -> u64 {
        self.draws += 1;
        XxHash3_64::oneshot_with_seed(self.draws, &[])
    }

    /// Draws the index of a range, weighted by its evictable bytes.
    fn draw_range(&mut self) -> Option<usize> {
        let (all, _) = *self.weights.last()?;
        let at = (self.draw() % all as u64) as usize;
        self.range_at(at)
    }

    /// Draws the index of any range other than `than`, weighted by its evictable bytes.
    fn draw_other(&mut self, than: usize) -> Option<usize> {
        let (all, _) = *self.weights.last()?;
        let own = self.weights.partition_point(|(_, index)| *index < than);
        let before = own.checked_sub(1).map_or(0, |before| self.weights[before].0);
        let weight = self.weights[own].0 - before;
        let at = self.draw().checked_rem((all - weight) as u64)? as usize;
        self.range_at(if at < before { at } else { at + weight })
    }

    fn range_at(&self, at: usize) -> Option<usize> {
        self.weights.get(self.weights.partition_point(|(until, _)| *until <= at)).map(|(_, index)| *index)
    }
}

impl Store {
    /// Reports this store's memory use if it has changed. Also schedules eviction for queued writes that ran after this step's eviction.
    pub(super) fn report_memory_use(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let StoreContext { memory, limits, .. } = &mut self.shared;
        effects.extend(memory.take_report(limits).map(Effect::Filled));
        if memory.has_payable_debt() && limits.eviction.evicts() && !memory.is_stuck() {
            self.evictor.due.get_or_insert(now.instant + STEP_PAUSE);
        }
    }

    /// Evicts keys if this store or another replica is out of memory.
    pub(super) fn evict_if_needed(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.evictor.due = None;
        if self.shared.memory.has_room(&self.shared.limits) {
            self.shared.memory.clear_debt();
            return;
        }
        if !self.shared.limits.eviction.evicts() {
            return;
        }
        let beat = self.shared.mesh.timing().heartbeat_interval();
        // The ranges' weights are recomputed every heartbeat, because a node that has become full since may hold other ranges.
        let is_old = self.evictor.surveyed.is_none_or(|at| now.instant >= at + beat);
        let is_exhausted = self.evictor.weights.is_empty() && self.shared.memory.has_payable_debt();
        if is_old {
            self.evictor.surveyed = Some(now.instant);
        }
        if is_old || is_exhausted && !self.shared.memory.is_stuck() {
            self.survey(is_old);
        }
        let mut left = MAX_KEYS_PER_STEP;
        while self.shared.memory.has_payable_debt() && !self.shared.memory.has_room(&self.shared.limits) && left > 0 {
            match self.evict_some(now, left, effects) {
                // The ranges in `weights` have nothing left to evict, but others may have been written to since.
                0 if self.evictor.has_evicted => self.survey(false),
                0 => break,
                count => left -= count,
            }
        }
        let next = now.instant + if left == 0 { STEP_PAUSE } else { beat };
        let has_more = (self.shared.memory.has_payable_debt() || self.evictor.excess) && !self.shared.memory.is_stuck();
        self.evictor.due = has_more.then_some(next);
    }

    /// Computes each range's evictable bytes, and the excess over the limits. The excess is scheduled for eviction only once per
    /// heartbeat (`is_first`), because other nodes' reports do not reflect evictions until their next one.
    fn survey(&mut self, is_first: bool) {
        self.evictor.has_evicted = false;
        self.evictor.weights.clear();
        let (mut all, mut excess) = (0, 0);
        for (index, replica) in self.replicas.iter().enumerate() {
            let Some((may, must)) = replica.as_ref().and_then(|replica| replica.evictable_bytes(&self.shared)) else {
                continue;
            };
            all += may;
            excess += must;
            self.evictor.weights.push((all, index));
        }
        self.evictor.excess = excess > 0;
        let StoreContext { memory, limits, .. } = &mut self.shared;
        if is_first {
            memory.raise_debt(excess.div_ceil(EXCESS_DIVISOR));
        }
        memory.finish_search(!self.evictor.weights.is_empty(), limits);
    }

    /// Evicts up to `most` keys. Returns how many.
    fn evict_some(&mut self, now: Now, most: usize, effects: &mut Vec<Effect>) -> usize {
        let Some(chosen) = self.choose(now, most, effects) else { return 0 };
        let (keys, index) = (0..RIVALS).fold(chosen, |chosen, _| self.challenge(chosen, now, effects));
        let replica = self.replicas[index].as_deref_mut().expect("the range was just sampled");
        let (count, keys) = (keys.len(), keys.into_iter().map(|(_, key)| key).collect());
        replica.evict(keys, &mut Context { now, shared: &mut self.shared, effects, expected: 1 });
        self.touched.push(replica.range());
        self.evictor.has_evicted = true;
        count
    }

    /// Samples random ranges until `SAMPLE_SIZE` keys have been seen, and picks the best key to evict. If one range supplied
    /// several times that many, picks as many times more keys.
    fn choose(&mut self, now: Now, most: usize, effects: &mut Vec<Effect>) -> Option<Victims> {
        let ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        let (mut best, mut seen): (Option<Victims>, _) = (None, 0);
        for _ in 0..MAX_DRAWS {
            let index = self.evictor.draw_range()?;
            let Some(replica) = self.replicas[index].as_deref_mut() else { continue };
            let wanted = replica.keys_to_evict(ctx.shared).clamp(1, MAX_KEYS_PER_WRITE.min(most));
            let mut sample = replica.sample(self.evictor.draw(), wanted * SAMPLE_SIZE, &ctx);
            sample.sort_by_key(|(rank, _)| *rank);
            if sample.first().is_some_and(|(rank, _)| best.as_ref().is_none_or(|(keys, _)| *rank < keys[0].0)) {
                let first = sample.iter().take((sample.len() / SAMPLE_SIZE).max(1));
                best = Some((first.map(|(rank, key)| (*rank, key.entry.to_key())).collect(), index));
            }
            seen += sample.len();
            if seen >= SAMPLE_SIZE {
                break;
            }
        }
        best
    }

    /// Samples a few keys of another range, and spares the chosen keys that the policy would evict later than the best of those. If
    /// all are spared, returns that best key instead.
    fn challenge(&mut self, (mut keys, index): Victims, now: Now, effects: &mut Vec<Effect>) -> Victims {
        let Some(other) = self.evictor.draw_other(index) else { return (keys, index) };
        let Some(replica) = self.replicas[other].as_deref_mut() else { return (keys, index) };
        let ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        let sample = replica.sample(self.evictor.draw(), RIVAL_SAMPLE, &ctx);
        let Some((first, key)) = sample.iter().min_by_key(|(rank, _)| *rank) else { return (keys, index) };
        keys.retain(|(rank, _)| rank <= first);
        if keys.is_empty() { (vec![(*first, key.entry.to_key())], other) } else { (keys, index) }
    }
}
