//! Keys whose time has come: the head deletes them, by writes like any other (G9). Nobody has to wait for that, since whoever asks for such a
//! key is told that it is not there.
//!
//! Where very many end at once, as a load does in which all keys live equally long, they go a few at a time: the ranges of a store take
//! turns, and between two of them clients are heard. Turns come faster the later they are. And who writes keys that end to a range
//! that waits for its turn has twice as many deleted out of turn: so no memory fills with what is over, however fast that is.

use std::time::Duration;

use crate::chain::{Context, RangeReplica, garbage};
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_types::{Instant, KeyspaceEvents};

/// Between two turns, where they are not late.
const PAUSE: Duration = Duration::from_millis(1);

/// So many ranges have their turn in one step at most, and so many times as fast they come at most.
const TOGETHER: u32 = 4;

/// So many more keys with an end, and a range waits for its turn no longer.
const OUTRUN: usize = 16;

/// Whose turn it is to delete keys, among the ranges of a store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Expiry {
    step: Instant,
    /// Keys that went in that step.
    gone: usize,
    /// The last turn that was given.
    last: Instant,
}

impl Expiry {
    /// How many keys a range may delete in this step, if it is no more than so many.
    fn room(&mut self, now: Instant, most: usize) -> usize {
        if self.step != now {
            (self.step, self.gone) = (now, 0);
        }
        (most * TOGETHER as usize).saturating_sub(self.gone).min(most)
    }

    /// A turn behind all others, for a range whose first key should have gone so long ago.
    pub(super) fn turn(&mut self, now: Instant, late: Duration) -> Instant {
        let times = late.as_secs().min(u64::from(TOGETHER) - 1) as u32 + 1;
        self.last = self.last.max(now) + PAUSE / times;
        self.last
    }
}

impl RangeReplica {
    /// Deletes some of the keys whose time has come, if it is this range's turn.
    pub(super) fn expire_in_turn(&mut self, ctx: &mut Context) {
        if planted::is(Bug::ExpiryEverywhere) {
            let over = self.keyspace.expired(ctx.now.wall_ms, ctx.around.limits.keys_a_step);
            over.into_iter().for_each(|key| self.keyspace.apply(&Change::Delete(key)));
        }
        if self.expires_at.is_none_or(|turn| turn <= ctx.instant()) && self.expires_now(ctx) {
            self.expire(ctx);
        }
        if self.is_outrun() {
            let most = ctx.around.limits.dirty_bytes / self.bytes_a_key();
            self.delete_over((2 * (self.keyspace.expiring() - self.ending)).min(most + 1), ctx);
            self.ending = self.keyspace.expiring();
        }
    }

    /// Whether keys that end come faster than those go that have ended: then the range has to be settled.
    #[inline]
    pub fn is_outrun(&self) -> bool {
        self.expires_at.is_some() && self.keyspace.expiring() >= self.ending + OUTRUN
    }

    /// The same whoever has his turn, as far as there is room in this step.
    pub(super) fn expire(&mut self, ctx: &mut Context) {
        let most = ctx.around.limits.keys_a_step;
        let room = ctx.around.expiry.room(ctx.instant(), most);
        // A large one counts for several.
        let times = (self.bytes_a_key() * most / garbage::A_TURN).max(1);
        let gone = self.delete_over(room.div_ceil(times), ctx);
        ctx.around.expiry.gone += gone * times;
    }

    /// Deletes at most this many expired keys and hash fields, if the head may write now. Returns how many.
    fn delete_over(&mut self, most: usize, ctx: &mut Context) -> usize {
        if most == 0 || !self.heads() || !self.numbers(ctx) {
            return 0;
        }
        let mut over = self.keyspace.expired(ctx.now.wall_ms, most);
        over.retain(|key| !self.is_locked(key));
        let count = over.len();
        if count > 0 {
            ctx.around.memory.gone.expired += count as u64;
            self.delete_keys(over, (KeyspaceEvents::EXPIRED, "expired"), ctx);
        }
        let fields = self.unlocked(self.keyspace.expire_fields(ctx.now.wall_ms, most - count));
        let count = count + fields.len();
        if !fields.is_empty() {
            self.delete_fields(fields, ctx);
        }
        count
    }

    /// Those changes of hashes whose key is not locked. The changes of each hash end in one of its key.
    fn unlocked(&self, changes: Vec<Change>) -> Vec<Change> {
        if !self.has_transactions() {
            return changes;
        }
        let key = |hash: &[Change]| hash.last().and_then(|last| ChangeRef::from(last).key()).map(<[u8]>::to_vec);
        let hashes = changes.split_inclusive(|change| !ChangeRef::from(change).is_element());
        hashes.filter(|hash| key(hash).is_some_and(|key| !self.is_locked(&key))).flatten().cloned().collect()
    }

    /// The average memory that deleting a key frees at once, which excludes the elements of large collections. At least 1.
    fn bytes_a_key(&self) -> usize {
        ((self.keyspace.bytes() - self.keyspace.element_bytes()) / self.keyspace.len().max(1)).max(1)
    }

    /// When the first key or hash field expires, in Unix milliseconds.
    fn first_expiry(&self) -> Option<u64> {
        self.keyspace.next_expiry().into_iter().chain(self.keyspace.next_field_expiry()).min()
    }

    pub(super) fn expires_now(&self, ctx: &Context) -> bool {
        self.first_expiry().is_some_and(|end| end <= ctx.now.wall_ms)
    }

    /// When the next key has to be deleted.
    pub(super) fn next_expiry(&mut self, ctx: &mut Context) -> Option<Instant> {
        let end = self.first_expiry().filter(|_| self.heads())?;
        let (now, left) = (ctx.instant(), Duration::from_millis(end.saturating_sub(ctx.now.wall_ms)));
        // A turn that was given is kept, whatever is deleted before it: so the last is never further away than there are ranges.
        self.expires_at = self.expires_at.filter(|turn| *turn > now);
        if !left.is_zero() {
            return Some(now + left);
        }
        // Overdue, and not done in this step: there is no right to number now, or others had their turn.
        if !self.would_answer(now, ctx.around) || !self.parking.numbers() {
            return Some(now + ctx.around.timing.beat());
        }
        // Where memory is full nothing may lie about that is over.
        let is_full = !ctx.around.memory.has_room(&ctx.around.limits);
        let late = if is_full { Duration::MAX } else { Duration::from_millis(ctx.now.wall_ms - end) };
        if self.expires_at.is_none() {
            self.expires_at = Some(ctx.around.expiry.turn(now, late));
            self.ending = self.keyspace.expiring();
        }
        self.expires_at
    }
}
