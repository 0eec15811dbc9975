//! What a session of this thread asks of the ranges directly, between two steps, and what brings near the memory that it takes.

use std::time::Duration;

use crate::commands::{Ask, Brief};
use crate::keyspace::{Approach, Entry, Hint};
use crate::machines::chain::{Archiving, Asked, Context, Holding, Written};
use crate::machines::store::{Store, held};
use crate::messages::chain::{ChainFrame, ChainMessage};
use crate::messages::client::{Request, Words};
use crate::types::{Now, RangeId};

/// So many keys at most are approached at once: more reads than that a processor does not wait for at the same time.
pub const GROUP: usize = 16;

/// The way to a key: which range, and where to look for it there. Good for as long as no other thing is said to the store.
#[derive(Clone, Copy, Debug)]
pub struct Way {
    range: RangeId,
    hint: Hint,
    /// Whether it is written, and others hear of that.
    is_shared: bool,
}

impl Store {
    /// The way to a key, which is to be written or not; none if this store does not hold its range.
    #[inline]
    pub fn way(&self, key: &[u8], writes: bool) -> Option<Way> {
        let range = self.range_of(key)?;
        let is_shared = writes && (self.around.factor > 1 || self.limits.archiving != Archiving::Off);
        self.holding(range)?.approach(writes, is_shared);
        Some(Way { range, hint: Hint::of(key), is_shared })
    }

    /// These will be gone next, all of them, [`GROUP`] at most: brings near what lies on them ([`Approach`]).
    pub fn approach(&self, ways: &mut [Option<Way>]) {
        let holding = |way: &Way| self.holding(way.range);
        let shared = || ways.iter().flatten().filter(|way| way.is_shared).filter_map(holding);
        shared().for_each(Holding::approach_lists);
        let group = &mut [None; GROUP][..ways.len()];
        for (approach, way) in group.iter_mut().zip(&*ways) {
            *approach = way.as_ref().and_then(|way| Some(Approach::new(holding(way)?.keyspace(), way.hint)));
        }
        Approach::go(group);
        shared().for_each(Holding::approach_end);
        for (way, approach) in ways.iter_mut().zip(group) {
            if let (Some(way), Some(approach)) = (way, approach) {
                way.hint = approach.hint();
            }
        }
    }

    /// Members of chains say these next: the same for what that takes, as far as they go together.
    pub fn approach_frames(&self, frames: &[ChainFrame]) {
        let count = frames.len().min(GROUP);
        let (holdings, group) = (&mut [None; GROUP][..count], &mut [None; GROUP][..count]);
        for (place, frame) in frames[..count].iter().enumerate() {
            let Some(holding) = self.holding(frame.range) else { continue };
            holding.approach(true, true);
            group[place] = first_key(&frame.message).map(|key| Approach::new(holding.keyspace(), Hint::of(key)));
            holdings[place] = Some((holding, group[place].is_some()));
        }
        holdings.iter().flatten().for_each(|(holding, _)| holding.approach_lists());
        Approach::go(group);
        holdings.iter().flatten().filter(|(_, writes)| *writes).for_each(|(holding, _)| holding.approach_end());
    }

    /// `GET key` for a session of this thread: what the key holds, if the client may be told so now. None: nothing is known, and
    /// it is to be asked by [`Input::Batch`](super::Input::Batch), like all other commands. `here`: this client is answered though another node heads the range.
    #[inline]
    pub fn get_at_once(&mut self, now: Now, way: Way, key: &[u8], here: bool) -> Option<Option<Entry<'_>>> {
        let ctx = Context { now, around: &mut self.around, effects: &mut Vec::new(), expected: 1 };
        held(&mut self.holdings, way.range)?.get_at_once(way.hint, key, here, &ctx)
    }

    /// One that writes, for a session of this thread. What was numbered is answered by [`Effect::Outcomes`](super::Effect::Outcomes) of this ticket.
    pub fn write_at_once(&mut self, now: Now, way: Way, brief: &Brief<'_>, (ticket, place): (u64, u32)) -> Written {
        let Some(holding) = held(&mut self.holdings, way.range) else { return Written::No };
        let range = way.range;
        let request = Request { range, words: Words::default(), write: true, session: 0 };
        let asked = Asked { ticket, place, since: now.instant, from: self.config.me, request };
        let mut effects = Vec::new();
        let mut ctx = Context { now, around: &mut self.around, effects: &mut effects, expected: 1 };
        let written = holding.write_at_once(way.hint, brief, &asked, &mut ctx);
        assert!(effects.is_empty(), "{range}: a write at once says something at once: {effects:?}");
        // A key that ends is deleted in its time, for which the range has to be called. Mostly another of its keys ends before: then it will be,
        // and who writes many such keys has nothing settled for it.
        let is_called = || match brief.ask {
            Ask::Set(_, Some(end)) => {
                let end = now.instant + Duration::from_millis(end.saturating_sub(now.wall_ms));
                holding.alarm.is_some_and(|alarm| alarm <= end)
            }
            _ => true,
        };
        if written == Written::Numbered || written != Written::No && !is_called() {
            self.touched.push(range);
        }
        written
    }

    /// Whether something was done at once that a step has to settle: then the store is to be told something, be it [`Input::Timer`](super::Input::Timer).
    pub fn is_unsettled(&self) -> bool {
        !self.touched.is_empty()
    }

    /// Nothing is carried out `at_once` from here on: what is answered must be the same.
    #[cfg(test)]
    pub fn go_the_long_way(&mut self) {
        self.around.long_way = true;
    }
}

/// The first key that is written by what a member says.
fn first_key(message: &ChainMessage) -> Option<&[u8]> {
    let ChainMessage::Forward { previous, writes } = message else { return None };
    let (_, first) = writes.behind(*previous).next()?;
    first.changes().next()?.key()
}
