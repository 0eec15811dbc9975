//! Making room: which ranges of a store give way, when, and how much in one step.
//!
//! Ranges are drawn by how much they hold, keys within one by chance, and of some keys the one goes whose turn it is
//! (`chain::memory`): so each key of the store is as likely to be looked at as any other. Where ranges have few keys, those of several are
//! compared; and what is chosen must not come later than a few keys of other ranges, for those of one `{tag}` may all be young.
//! What there is to draw from is looked up once a beat or when it is used up, and only while something has to give way.

use std::time::Duration;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::Store;
use crate::chain::{Around, Context, Turn};
use crate::store::Effect;
use keyval_types::{Instant, Now};

/// Keys that give way in one step.
const A_STEP: usize = 512;
/// Between two steps, where one was not enough.
const BETWEEN: Duration = Duration::from_millis(1);
/// Of what is held beyond a bound a part goes with each beat: others do theirs at the same time, and it takes a beat or two until
/// that is heard.
const PART: usize = 4;
/// One key goes of so many that are looked at: then it is about the same one as if all were.
const SAMPLE: usize = 16;
/// Keys of one range that go at a time.
const AT_ONCE: usize = 8;
/// So many ranges at most are drawn to have a sample.
const DRAWS: usize = 2 * SAMPLE;
/// So many other ranges are asked whether they have a key that should go sooner.
const RIVALS: usize = 2;
/// So many keys of each of them are looked at.
const RIVAL_SAMPLE: usize = 4;

/// Keys of one range that are to go, in their order, and where that range stands.
type Chosen = (Vec<(Turn, Bytes)>, usize);

/// What is known of the ranges that can give way.
#[derive(Clone, Debug, Default)]
pub(super) struct Relief {
    /// Where each stands, with what it and those before it can give.
    from: Vec<(usize, usize)>,
    /// When that was looked up for the first time in this beat.
    surveyed: Option<Instant>,
    /// Keys have given way since the last look.
    has_given: bool,
    /// More was held then than may be, whoever writes.
    excess: bool,
    due: Option<Instant>,
    /// How often chance was asked: it comes from that alone, the same in every run.
    draws: u64,
}

impl Relief {
    /// When more has to give way.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    fn draw(&mut self) -> u64 {
        self.draws += 1;
        XxHash3_64::oneshot_with_seed(self.draws, &[])
    }

    /// The place of a range, drawn by what it can give.
    fn draw_range(&mut self) -> Option<usize> {
        let (all, _) = *self.from.last()?;
        let at = (self.draw() % all as u64) as usize;
        self.range_at(at)
    }

    /// The same of all but this one.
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
    /// Tells others how full this store is by now, if that is news. What was held and has just been carried out is made room for soon.
    pub(super) fn tell_filled(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let Around { memory, limits, .. } = &mut self.around;
        effects.extend(memory.news(limits).map(Effect::Filled));
        if memory.has_to_pay() && limits.eviction.evicts() && !memory.stuck {
            self.relief.due.get_or_insert(now.instant + BETWEEN);
        }
    }

    /// Has keys give way where room is lacking.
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
        // Who became full since then may hold other ranges.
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
                // What was found is used up, and others were written meanwhile.
                0 if self.relief.has_given => self.survey(false),
                0 => break,
                count => left -= count,
            }
        }
        let next = now.instant + if left == 0 { BETWEEN } else { beat };
        let goes_on = (self.around.memory.has_to_pay() || self.relief.excess) && !self.around.memory.stuck;
        self.relief.due = goes_on.then_some(next);
    }

    /// Looks up what can give way, and what has to, whoever writes. That becomes debt only at the first look of a beat: until the next, others
    /// are as full as they said, whatever has gone since.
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
            // Where any key may go and none is left, nothing that this store has added takes room any more.
            if !limits.eviction.spares_lasting() {
                memory.debt = 0;
            }
            memory.unpayable = memory.debt;
        }
        // For a little nobody is refused: a head that takes no keys with an end would never have any to give.
        memory.stuck = self.relief.from.is_empty() && memory.debt > 0 && !memory.owes_little();
    }

    /// Has some keys give way, so many at most. Says how many.
    fn evict_some(&mut self, now: Now, most: usize, effects: &mut Vec<Effect>) -> usize {
        let Some(chosen) = self.choose(now, most, effects) else { return 0 };
        let (keys, place) = (0..RIVALS).fold(chosen, |chosen, _| self.challenge(chosen, now, effects));
        let replica = self.replicas[place].as_deref_mut().expect("it was just looked at");
        let (count, keys) = (keys.len(), keys.into_iter().map(|(_, key)| key).collect());
        replica.evict(keys, &mut Context { now, around: &mut self.around, effects, expected: 1 });
        self.touched.push(replica.range());
        self.relief.has_given = true;
        count
    }

    /// Draws ranges until a sample's worth of keys was looked at. The one goes whose turn it is, or one of each such sample where its range had several.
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

    /// Looks at a few keys of another range. Those chosen stay whose turn comes after one of these; if all stay, that one goes.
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
