//! Eviction: which ranges of a store evict keys, when, and how many in one step.
//!
//! A range is drawn with a probability proportional to its size, and keys are sampled at random within it, so every key of the store is
//! equally likely to be sampled. The policy picks the victim from the sample (`chain::memory`). If ranges have few keys, a sample spans
//! several. Victims are also compared with a few keys of other ranges, because the keys of one `{tag}` may all be recent. The ranges' weights
//! are recomputed once per heartbeat or when they are exhausted, and only while there is something to evict.

use std::time::Duration;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::Store;
use crate::chain::{Around, Context, Turn};
use crate::store::Effect;
use keyval_types::{Instant, Now};

/// The most keys evicted in one step.
const A_STEP: usize = 512;
/// The pause before the next step, if one was not enough.
const BETWEEN: Duration = Duration::from_millis(1);
/// Each heartbeat evicts the excess over a memory limit divided by this. Other heads evict at the same time, and it takes a heartbeat or
/// two until the reports reflect that.
const PART: usize = 4;
/// One key is evicted for this many sampled, which approximates the exact policy closely.
const SAMPLE: usize = 16;
/// The most keys evicted from one range in one write.
const AT_ONCE: usize = 8;
/// The most ranges drawn to fill one sample.
const DRAWS: usize = 2 * SAMPLE;
/// The number of other ranges that are checked for a better victim.
const RIVALS: usize = 2;
/// The number of keys sampled from each of those ranges.
const RIVAL_SAMPLE: usize = 4;

/// The keys to evict from one range, in eviction order, and the index of that range.
type Chosen = (Vec<(Turn, Bytes)>, usize);

/// Draws the ranges to evict from, weighted by their evictable bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct Relief {
    /// For each range that can evict: the cumulative evictable bytes up to and including it, and its index.
    from: Vec<(usize, usize)>,
    /// When the weights were first computed in the current heartbeat interval.
    surveyed: Option<Instant>,
    /// Keys were evicted since the weights were computed.
    has_given: bool,
    /// A node was over its limit at that time, so eviction must continue even without new writes.
    excess: bool,
    /// When to evict again.
    due: Option<Instant>,
    /// The number of random draws so far. It is the generator's only state, so runs are reproducible.
    draws: u64,
}

impl Relief {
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
        let (all, _) = *self.from.last()?;
        let at = (self.draw() % all as u64) as usize;
        self.range_at(at)
    }

    /// Draws the index of any range but `than`, with the same weights.
    fn draw_other(&mut self, than: usize) -> Option<usize> {
        let (all, _) = *self.from.last()?;
        let own = self.from.partition_point(|(_, place)| *place < than);
        let before = own.checked_sub(1).map_or(0, |before| self.from[before].0);
        let weight = self.from[own].0 - before;
        let at = self.draw().checked_rem((all - weight) as u64)? as usize;
        self.range_at(if at < before { at } else { at + weight })
    }

    fn range_at(&self, at: usize) -> Option<usize> {
        self.from.get(self.from.partition_point(|(until, _)| *until <= at)).map(|(_, place)| *place)
    }
}

impl Store {
    /// Reports this store's memory use if it has changed. Also schedules eviction for held writes that ran late in this step.
    pub(super) fn tell_filled(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let Around { memory, limits, .. } = &mut self.around;
        effects.extend(memory.news(limits).map(Effect::Filled));
        if memory.has_to_pay() && limits.eviction.evicts() && !memory.stuck {
            self.relief.due.get_or_insert(now.instant + BETWEEN);
        }
    }

    /// Evicts keys if this store or another replica is out of memory.
    pub(super) fn relieve(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.relief.due = None;
        if self.around.memory.has_room(&self.around.limits) {
            let memory = &mut self.around.memory;
            (memory.debt, memory.unpayable, memory.stuck) = (0, 0, false);
            return;
        }
        if !self.around.limits.eviction.evicts() {
            return;
        }
        let beat = self.around.timing.beat();
        // The weights age, because a node that has become full since may hold other ranges.
        let is_old = self.relief.surveyed.is_none_or(|at| now.instant >= at + beat);
        let is_nothing = self.relief.from.is_empty() && self.around.memory.has_to_pay();
        if is_old {
            self.relief.surveyed = Some(now.instant);
        }
        if is_old || is_nothing && !self.around.memory.stuck {
            self.survey(is_old);
        }
        let mut left = A_STEP;
        while self.around.memory.has_to_pay() && !self.around.memory.has_room(&self.around.limits) && left > 0 {
            match self.evict_some(now, left, effects) {
                // The known ranges are exhausted, but others may have been written to since.
                0 if self.relief.has_given => self.survey(false),
                0 => break,
                count => left -= count,
            }
        }
        let next = now.instant + if left == 0 { BETWEEN } else { beat };
        let goes_on = (self.around.memory.has_to_pay() || self.relief.excess) && !self.around.memory.stuck;
        self.relief.due = goes_on.then_some(next);
    }

    /// Computes each range's evictable bytes, and the excess over the limits. The excess becomes debt only once per heartbeat, because other
    /// nodes' reports do not reflect evictions until their next one.
    fn survey(&mut self, is_first: bool) {
        self.relief.has_given = false;
        self.relief.from.clear();
        let (mut all, mut excess) = (0, 0);
        for (place, replica) in self.replicas.iter().enumerate() {
            let Some((may, must)) = replica.as_ref().and_then(|replica| replica.may_give_way(&self.around)) else {
                continue;
            };
            all += may;
            excess += must;
            self.relief.from.push((all, place));
        }
        self.relief.excess = excess > 0;
        let Around { memory, limits, .. } = &mut self.around;
        if is_first {
            (memory.debt, memory.unpayable) = (memory.debt.max(excess.div_ceil(PART)), 0);
        }
        if self.relief.from.is_empty() {
            // If the policy may evict any key and none is left, nothing that this store added takes memory any more.
            if !limits.eviction.spares_lasting() {
                memory.debt = 0;
            }
            memory.unpayable = memory.debt;
        }
        // A small debt refuses no writes. Otherwise a head could never accept the keys with a TTL that it needs in order to evict.
        memory.stuck = self.relief.from.is_empty() && memory.debt > 0 && !memory.owes_little();
    }

    /// Evicts up to `most` keys. Returns how many.
    fn evict_some(&mut self, now: Now, most: usize, effects: &mut Vec<Effect>) -> usize {
        let Some(chosen) = self.choose(now, most, effects) else { return 0 };
        let (keys, place) = (0..RIVALS).fold(chosen, |chosen, _| self.challenge(chosen, now, effects));
        let replica = self.replicas[place].as_deref_mut().expect("the range was just sampled");
        let (count, keys) = (keys.len(), keys.into_iter().map(|(_, key)| key).collect());
        replica.evict(keys, &mut Context { now, around: &mut self.around, effects, expected: 1 });
        self.touched.push(replica.range());
        self.relief.has_given = true;
        count
    }

    /// Draws ranges until a full sample has been seen. Picks its best victim, or one victim per full sample if a range supplied several.
    fn choose(&mut self, now: Now, most: usize, effects: &mut Vec<Effect>) -> Option<Chosen> {
        let ctx = Context { now, around: &mut self.around, effects, expected: 1 };
        let (mut best, mut seen): (Option<Chosen>, _) = (None, 0);
        for _ in 0..DRAWS {
            let place = self.relief.draw_range()?;
            let Some(replica) = self.replicas[place].as_deref_mut() else { continue };
            let wanted = replica.keys_owed(ctx.around).clamp(1, AT_ONCE.min(most));
            let mut sample = replica.sample(self.relief.draw(), wanted * SAMPLE, &ctx);
            sample.sort_by_key(|(turn, _)| *turn);
            if sample.first().is_some_and(|(turn, _)| best.as_ref().is_none_or(|(keys, _)| *turn < keys[0].0)) {
                let first = sample.iter().take((sample.len() / SAMPLE).max(1));
                best = Some((first.map(|(turn, key)| (*turn, key.entry.to_key())).collect(), place));
            }
            seen += sample.len();
            if seen >= SAMPLE {
                break;
            }
        }
        best
    }

    /// Samples a few keys of another range, and spares the victims that rank after the best of those. If all are spared, evicts that key.
    fn challenge(&mut self, (mut keys, place): Chosen, now: Now, effects: &mut Vec<Effect>) -> Chosen {
        let Some(other) = self.relief.draw_other(place) else { return (keys, place) };
        let Some(replica) = self.replicas[other].as_deref_mut() else { return (keys, place) };
        let ctx = Context { now, around: &mut self.around, effects, expected: 1 };
        let sample = replica.sample(self.relief.draw(), RIVAL_SAMPLE, &ctx);
        let Some((first, key)) = sample.iter().min_by_key(|(turn, _)| *turn) else { return (keys, place) };
        keys.retain(|(turn, _)| turn <= first);
        if keys.is_empty() { (vec![(*first, key.entry.to_key())], other) } else { (keys, place) }
    }
}
