//! Active expiry: the head deletes expired keys with ordinary writes (guard G9 in docs/internals/protocol.md). Clients never wait for that,
//! because an expired key already reads as missing.
//!
//! When many keys expire at once, as after a bulk load with one TTL, they are deleted in small batches. The ranges of a store take turns,
//! and clients are served in between. Turns come faster the further behind expiry is. If clients add keys with a TTL to a range that is
//! waiting for its turn, twice as many expired keys are deleted at once. So expired keys cannot fill the memory at any write rate.

use std::time::Duration;

use crate::chain::context::{Context, garbage};
use crate::chain::execution::{Executor, RangeData};
use keyval_engine::keyspace::earliest;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_replication::Replication;
use keyval_types::{Instant, KeyspaceEvents, RangeId};

/// The pause between two batches of deleting expired keys. It is shorter when expiry is behind.
const PAUSE: Duration = Duration::from_millis(1);

/// The most batches of expired keys that one step deletes, and also the largest factor by which `PAUSE` shrinks.
const MAX_BATCHES: u32 = 4;

/// A range that waits for its turn to delete expired keys deletes some at once if it has gained this many keys with a TTL.
const MAX_NEW_TTL_KEYS: usize = 16;

/// Schedules the turns in which the ranges of a store delete expired keys.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExpiryScheduler {
    /// The instant of the last step that deleted expired keys.
    step: Instant,
    /// The number of keys deleted in the step at `step`.
    deleted: usize,
    /// The time of the latest turn that was given to any range.
    last: Instant,
}

impl ExpiryScheduler {
    /// How many keys a range may still delete in this step, given a batch size of `most`.
    fn room(&mut self, now: Instant, most: usize) -> usize {
        if self.step != now {
            (self.step, self.deleted) = (now, 0);
        }
        (most * MAX_BATCHES as usize).saturating_sub(self.deleted).min(most)
    }

    /// Schedules a turn after all others, for a range whose oldest expired key is overdue by `late`.
    pub(super) fn turn(&mut self, now: Instant, late: Duration) -> Instant {
        let times = late.as_secs().min(u64::from(MAX_BATCHES) - 1) as u32 + 1;
        self.last = self.last.max(now) + PAUSE / times;
        self.last
    }
}

impl Executor {
    /// Deletes a batch of a range's expired keys, if it is that range's turn.
    pub(super) fn expire_in_turn(&mut self, replication: &mut Replication, range: RangeId, ctx: &mut Context) {
        let data = &mut self.ranges[range];
        if planted::is(Bug::ExpiryEverywhere) {
            let expired = data.keyspace.expired(ctx.now.wall_ms, ctx.shared.env.limits.keys_a_step);
            expired.into_iter().for_each(|key| data.keyspace.apply(&Change::Delete(key)));
        }
        if data.expiry_turn.is_none_or(|turn| turn <= ctx.instant()) && data.has_expired_keys(ctx) {
            self.expire(replication, range, ctx);
        }
        let data = &self.ranges[range];
        if data.is_expiry_behind() {
            let most = ctx.shared.env.limits.dirty_bytes / data.bytes_per_key() + 1;
            let added = data.keyspace.expiring() - data.ttl_key_count;
            self.delete_expired(replication, range, most.min(2 * added), ctx);
            self.ranges[range].ttl_key_count = self.ranges[range].keyspace.expiring();
        }
    }

    /// Deletes a batch of expired keys without waiting for a turn, as far as this step's quota allows.
    pub(super) fn expire(&mut self, replication: &mut Replication, range: RangeId, ctx: &mut Context) {
        let most = ctx.shared.env.limits.keys_a_step;
        let room = ctx.shared.expiry.room(ctx.instant(), most);
        // In a range with large keys, each counts as several, which bounds the memory freed in one step.
        let times = (self.ranges[range].bytes_per_key() * most / garbage::BYTES_PER_ROUND).max(1);
        let deleted = self.delete_expired(replication, range, room.div_ceil(times), ctx);
        ctx.shared.expiry.deleted += deleted * times;
    }

    /// Deletes at most this many expired keys and hash fields, if the head may write now. Returns how many.
    fn delete_expired(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        most: usize,
        ctx: &mut Context,
    ) -> usize {
        if most == 0 || !replication.is_head() || !replication.accepts_writes(ctx) {
            return 0;
        }
        let mut expired = self.ranges[range].keyspace.expired(ctx.now.wall_ms, most);
        expired.retain(|key| !self.is_locked(range, key));
        let count = expired.len();
        if count > 0 {
            ctx.shared.memory.count_expired(count as u64, 0);
            self.delete_keys(replication, range, expired, (KeyspaceEvents::EXPIRED, "expired"), ctx);
        }
        let fields = self.unlocked(range, self.ranges[range].keyspace.expire_fields(ctx.now.wall_ms, most - count));
        let count = count + fields.len();
        if !fields.is_empty() {
            let expired = self.ranges[range].keyspace.count_expired_fields(&fields, ctx.now.wall_ms);
            ctx.shared.memory.count_expired(0, expired as u64);
            self.delete_fields(replication, range, fields, ctx);
        }
        count
    }

    /// Filters out the changes to hashes that a transaction has locked. In `changes`, the deleted fields of each hash are followed
    /// by one change to the hash's key.
    fn unlocked(&self, range: RangeId, changes: Vec<Change>) -> Vec<Change> {
        if !self.has_locks(range) {
            return changes;
        }
        let key = |hash: &[Change]| hash.last().and_then(|last| ChangeRef::from(last).key()).map(<[u8]>::to_vec);
        let hashes = changes.split_inclusive(|change| !ChangeRef::from(change).is_element());
        hashes.filter(|hash| key(hash).is_some_and(|key| !self.is_locked(range, &key))).flatten().cloned().collect()
    }
}

impl RangeData {
    /// Whether keys with a TTL are added faster than expired ones are deleted.
    #[inline]
    fn is_expiry_behind(&self) -> bool {
        self.expiry_turn.is_some() && self.keyspace.expiring() >= self.ttl_key_count + MAX_NEW_TTL_KEYS
    }

    /// Whether the range's timer would come too late: for the earliest expiry that a write has set,
    /// or because the wall clock has jumped forward.
    #[inline(always)]
    pub(super) fn misses_expiry(&self, expires_ms: Option<u64>, ctx: &Context) -> bool {
        if self.alarm.is_some() && self.expiry_turn.is_none() && self.has_expired_keys(ctx) {
            return true;
        }
        let Some(expires_ms) = expires_ms else { return false };
        let deadline = ctx.instant() + Duration::from_millis(expires_ms.saturating_sub(ctx.now.wall_ms));
        self.alarm.is_none_or(|alarm| deadline < alarm) || self.is_expiry_behind()
    }

    /// The average memory that deleting a key frees at once, which excludes the elements of large collections. At least 1.
    fn bytes_per_key(&self) -> usize {
        ((self.keyspace.bytes() - self.keyspace.element_bytes()) / self.keyspace.len().max(1)).max(1)
    }

    /// When the first key or hash field expires, in Unix milliseconds.
    fn first_expiry(&self) -> Option<u64> {
        earliest(self.keyspace.next_expiry(), self.keyspace.next_field_expiry())
    }

    pub(super) fn has_expired_keys(&self, ctx: &Context) -> bool {
        self.first_expiry().is_some_and(|end| end <= ctx.now.wall_ms)
    }

    /// When this head must next delete expired keys or hash fields.
    pub(super) fn next_expiry(&mut self, replication: &Replication, ctx: &mut Context) -> Option<Instant> {
        let end = self.first_expiry().filter(|_| replication.is_head())?;
        let (now, left) = (ctx.instant(), Duration::from_millis(end.saturating_sub(ctx.now.wall_ms)));
        // A scheduled turn is kept even if its keys are deleted sooner. So each range has at most one turn, which bounds the queue
        // of turns.
        self.expiry_turn = self.expiry_turn.filter(|turn| *turn > now);
        if !left.is_zero() {
            return Some(now + left);
        }
        // Keys are overdue after this step: either the head may not write now, or other ranges used up the quota.
        if !replication.may_reply_at(now, &ctx.shared.env) || replication.authority().is_parked() {
            return Some(now + ctx.shared.env.mesh.timing().heartbeat_interval());
        }
        // When memory is full, expired keys are deleted at the highest rate.
        let is_full = ctx.shared.memory.is_scarce();
        let late = if is_full { Duration::MAX } else { Duration::from_millis(ctx.now.wall_ms - end) };
        if self.expiry_turn.is_none() {
            self.expiry_turn = Some(ctx.shared.expiry.turn(now, late));
            self.ttl_key_count = self.keyspace.expiring();
        }
        self.expiry_turn
    }
}
