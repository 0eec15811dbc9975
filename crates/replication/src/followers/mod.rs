//! Keeps recent writes in the backlog for *followers*: backups and mirrors, which read the log without joining the chain.
//!
//! No write waits for a follower to read it. One that falls behind the backlog copies the range again.

mod older;

use std::time::Duration;

use keyval_messages::writes::WriteRef;
use keyval_types::{Epoch, FeatureLevel, Instant, RangeId, Sequence, ShardId, Stamp};

pub(crate) use self::older::OlderFollower;
use self::older::OlderFollowers;
use crate::chain::context::Context;
use crate::chain::replication::Replication;
use crate::chain::replication::backlog::Backlog;

/// How long after a backup's last `MESH FOLLOW` the head keeps recent writes for it, even if the range has no other replica.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(60);

/// How many ranges of a store may exceed their share of the backlog memory at a time. A share is small, and a hot key needs more.
const MAX_EXTENDED_RANGES: usize = 8;

/// The most unread writes that such a range keeps.
const MAX_EXTENDED_BYTES: usize = 8 << 20;

/// The ranges of a store whose backlogs exceed their share for a mirror, each with the time at which that ends.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExtendedBacklogs(Vec<(ShardId, Instant)>);

impl ExtendedBacklogs {
    fn admit(&mut self, shard: ShardId, now: Instant, until: Instant) -> bool {
        self.0.retain(|(other, end)| *other != shard && *end > now);
        let has_room = self.0.len() < MAX_EXTENDED_RANGES;
        self.0.extend(has_room.then_some((shard, until)));
        has_room
    }

    fn release(&mut self, shard: ShardId) {
        self.0.retain(|(other, _)| *other != shard);
    }
}

/// Tells which writes the continuous backup has stored, from the times that it reports. A wrong clock
/// makes a replica keep more, within its limits, or makes the backup copy a range again.
#[derive(Clone, Copy, Debug, Default)]
struct StoredWrites {
    /// The last write that is known to be stored.
    last: Sequence,
    /// The next value of `last`, once the log is stored up to `pending_ms`.
    pending: Sequence,
    /// The Unix time by which this replica had applied `pending`.
    pending_ms: u64,
}

/// What a replica remembers of its followers. Only a head is asked by them.
#[derive(Clone, Debug, Default)]
pub(super) struct Followers {
    /// Until this instant a follower may ask for recent writes.
    until: Option<Instant>,
    /// The last write that a mirror has read.
    mirrored: Option<Sequence>,
    stored: StoredWrites,
    /// Until this instant the head makes no write, because a continuous backup is taking a cut.
    pub held_until: Instant,
    /// Until this instant the ranges keep the backlogs of their earlier shards.
    pub earlier_until: Option<Instant>,
    /// Until this instant a follower may ask that does not know the drop of a collection.
    without_drops_until: Instant,
    older: OlderFollowers,
    /// When `older` is next searched for followers that have timed out.
    older_check: Option<Instant>,
}

impl Followers {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.until.is_some()
    }

    /// The followers of a fragment, whose backlog is gone.
    pub fn without_mirror(&self) -> Self {
        Self { mirrored: None, older: OlderFollowers::default(), ..*self }
    }

    /// Adds the followers of a fragment.
    pub fn inherit(&mut self, other: &Self) {
        self.until = self.until.max(other.until);
        self.earlier_until = self.earlier_until.max(other.earlier_until);
        self.without_drops_until = self.without_drops_until.max(other.without_drops_until);
    }

    /// The last write that a mirror has read, if the backlog has room for all later ones. `share` is its usual size.
    pub fn floor(&self, shard: ShardId, backlog: &Backlog, share: usize, ctx: &mut Context) -> Option<Sequence> {
        let read = self.mirrored.filter(|read| *read >= backlog.base().sequence)?;
        let unread = backlog.bytes_after(read);
        let until = self.until?;
        // All extensions together take at most an eighth of the store's memory.
        let most = MAX_EXTENDED_BYTES.min(ctx.shared.limits.memory / 8 / MAX_EXTENDED_RANGES);
        let fits =
            unread <= share || unread <= most && ctx.shared.extended_backlogs.admit(shard, ctx.now.instant, until);
        fits.then_some(read)
    }
}

impl Replication {
    /// The position of a follower that has all writes to a range.
    pub fn last_write_to(&self, range: RangeId) -> Stamp {
        self.ranges[range].last_write
    }

    /// The epoch in which a range last started empty.
    pub fn begun(&self, range: RangeId) -> Epoch {
        self.shard.as_ref().map_or(self.chain.begun, |shard| shard.begun_of(range, &self.chain))
    }

    /// Whether the backlog has all writes to a range after this one.
    pub fn has_writes_after(&self, range: RangeId, previous: Stamp) -> bool {
        previous == self.ranges[range].kept_after || self.backlog.knows(previous)
    }

    /// The writes to a range after `previous`, for which [`Replication::has_writes_after`] must hold.
    pub fn writes_after(&self, range: RangeId, previous: Stamp) -> impl Iterator<Item = (Stamp, WriteRef<'_>)> {
        let is_behind = previous.sequence < self.last_write_to(range).sequence;
        self.backlog.writes_to(range, if is_behind { previous.sequence } else { self.applied.sequence })
    }

    /// Keeps recent writes for a follower for `FOLLOWER_TIMEOUT`, even if there is no other replica.
    pub fn keep_for_follower(&mut self, ctx: &Context) {
        self.followers.until = Some(ctx.instant() + FOLLOWER_TIMEOUT);
        self.sole = false;
    }

    /// Notes a follower that needs the deletion of each element of a collection.
    pub fn avoid_drops(&mut self, ctx: &Context) {
        self.followers.without_drops_until = ctx.instant() + FOLLOWER_TIMEOUT;
    }

    /// Whether all followers understand the drop of a collection.
    pub fn may_drop(&self, ctx: &Context) -> bool {
        ctx.instant() >= self.followers.without_drops_until
    }

    /// Also keeps all writes after `read`, as far as there is room. A shard of several ranges has the shares of
    /// them all, which is room enough.
    pub fn keep_for_mirror(&mut self, read: Sequence, ctx: &mut Context) {
        self.keep_for_follower(ctx);
        self.note_mirror(ctx);
        self.followers.mirrored = (self.ranges.len() == 1).then_some(read.max(self.backlog.base().sequence));
        ctx.shared.extended_backlogs.release(self.id);
    }

    /// The size of the writes that the continuous backup may not have stored. Every replica keeps
    /// those, because the backup's node may crash together with the head (guard L4).
    pub(super) fn unstored_bytes(&mut self, ctx: &Context) -> usize {
        let Some(stored_ms) = ctx.shared.mesh.backup_log_ms() else { return 0 };
        let stored = &mut self.followers.stored;
        if stored_ms >= stored.pending_ms {
            *stored =
                StoredWrites { last: stored.pending, pending: self.applied.sequence, pending_ms: ctx.now.wall_ms };
        }
        self.backlog.bytes_after(stored.last)
    }

    /// The followers of older releases.
    pub(crate) fn older_followers(&mut self, ctx: &Context) -> &mut OlderFollowers {
        self.followers.older_check.get_or_insert(ctx.instant() + FOLLOWER_TIMEOUT);
        &mut self.followers.older
    }

    /// Stops keeping recent writes for followers that have timed out.
    pub(super) fn forget_follower(&mut self, ctx: &Context) {
        let has_timed_out = self.followers.until.is_some_and(|until| ctx.instant() >= until);
        if self.followers.earlier_until.take_if(|until| has_timed_out || ctx.instant() >= *until).is_some() {
            self.ranges.values_mut().iter_mut().for_each(|log| log.earlier = None);
        }
        if self.followers.older_check.is_some_and(|check| ctx.instant() >= check) {
            self.followers.older.expire(ctx.instant());
            self.followers.older_check = Some(ctx.instant() + FOLLOWER_TIMEOUT);
        }
        if has_timed_out {
            self.followers = Followers::default();
            self.sole = self.is_sole();
        }
    }

    /// Whether no other node has, had or is loading a copy, and no follower is reading the range.
    pub(super) fn is_sole(&self) -> bool {
        self.chain.holders.len() == 1 && self.chain.former.is_empty() && !self.followers.is_active()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_backlogs_are_extended_at_a_time() {
        let mut extended = ExtendedBacklogs::default();
        let until = Instant(10);
        let shard = |number| ShardId::starting_at(RangeId(number));
        let late = shard(MAX_EXTENDED_RANGES as u16);
        assert!((0..MAX_EXTENDED_RANGES as u16).all(|number| extended.admit(shard(number), Instant(0), until)));
        assert!(extended.admit(shard(0), Instant(1), until) && !extended.admit(late, Instant(1), until));
        extended.release(shard(0));
        assert!(extended.admit(late, Instant(1), until) && !extended.admit(shard(0), Instant(1), until));
        assert!(extended.admit(shard(0), until, Instant(20)));
    }
}
