//! What a session of this thread asks of the ranges directly, between two steps.

use std::time::Duration;

use crate::chain::{Asked, Context, Told, Written};
use crate::commands::{Ask, Brief, Fact};
use crate::store::{Store, Way, held};
use keyval_engine::keyspace::Entry;
use keyval_messages::client::{Request, Words};
use keyval_types::Now;

impl Store {
    /// `GET key` for a session of this thread: what the key holds, if the client may be told so now. None: nothing is known, and
    /// it is to be asked by [`Input::Batch`](super::Input::Batch), like all other commands. `here`: this client is answered though another node heads the range.
    #[inline(always)]
    pub fn get_at_once(&mut self, now: Now, way: Way, key: &[u8], here: bool) -> Option<Option<Entry<'_>>> {
        let ctx = Context { now, around: &mut self.around, effects: &mut Vec::new(), expected: 1 };
        held(&mut self.holdings, way.range)?.get_at_once(way.hint, key, here, &ctx)
    }

    /// The same for a fact about the key.
    pub fn look_at_once(&mut self, now: Now, way: Way, key: &[u8], fact: Fact, here: bool) -> Option<i64> {
        let ctx = Context { now, around: &mut self.around, effects: &mut Vec::new(), expected: 1 };
        held(&mut self.holdings, way.range)?.look_at_once(way.hint, key, fact, here, &ctx)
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
            // There is no such key.
            Ask::Expire(_) if written == Written::Clean(Told::Number(0)) => true,
            Ask::Set(_, Some(end)) | Ask::Expire(end) => {
                let end = now.instant + Duration::from_millis(end.saturating_sub(now.wall_ms));
                holding.alarm.is_some_and(|alarm| alarm <= end) && !holding.is_outrun()
            }
            _ => true,
        };
        if written == Written::Numbered || written != Written::No && !is_called() {
            self.touched.push(range);
        }
        written
    }

    /// Which worker has the range of a key, if this node is the one to ask by the dictionary adopted. `here`: it is to be read, by a client that
    /// is answered though another node heads it. This is a guess: that worker's store decides.
    #[inline]
    pub fn worker_for(&self, key: &[u8], here: bool) -> Option<usize> {
        let (range, dictionary) = (self.range_of(key)?, self.around.dictionary.as_ref()?);
        let members = if here && dictionary.settings.read_any.is_some() { usize::MAX } else { 1 };
        let mut asked = dictionary.chain(range).holders.iter().take(members);
        let is_asked = asked.any(|holder| holder.node == self.config.me && holder.state.serves());
        is_asked.then(|| range.worker(self.config.workers))
    }

    /// How long after it was numbered a write has its outcome at the latest.
    pub fn patience(&self) -> Duration {
        self.around.patience()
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
