//! Keeps recent writes in the backlog for *followers*: backups and mirrors, which read the log without joining the chain.
//!
//! No write waits for a follower to read it. One that falls behind the backlog copies the range again.
//!
//! # Invariants
//!
//! - All state here ends by itself within a minute of the last request.
//! - A cut holds writes for at most `MAX_HOLD`, and a mirror's for `MAX_DRAIN` (guards L2 and L5 in docs/internals/protocol.md).

use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_types::{Instant, Sequence, ShardId};

use crate::context::Context;
use crate::log::Log;

/// The longest that a head holds writes, if the second round of a cut does not arrive.
const MAX_HOLD: Duration = Duration::from_millis(50);

/// How long a head refuses prepares after a mirror has asked it to. The mirror's hold may last as long, because it reads keys meanwhile.
const MAX_DRAIN: Duration = Duration::from_millis(250);

/// How long the backlog of a shard outlasts its split or merge.
const EARLIER_BACKLOG_LIFETIME: Duration = Duration::from_secs(10);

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
pub struct Followers {
    /// Until this instant a follower may ask for recent writes.
    until: Option<Instant>,
    /// The last write that a mirror has read.
    mirrored: Option<Sequence>,
    stored: StoredWrites,
    /// Until this instant the head makes no write, because a continuous backup is taking a cut.
    held_until: Instant,
    /// Until this instant the head refuses prepares, because a mirror is about to take a cut.
    drains_until: Instant,
    /// Until this instant the ranges keep the backlogs of their earlier shards.
    earlier_until: Option<Instant>,
}

impl Followers {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.until.is_some()
    }

    /// The followers of a fragment, whose backlog is gone.
    pub(crate) fn without_mirror(&self) -> Self {
        Self { mirrored: None, ..*self }
    }

    /// Adds the followers of a fragment.
    pub(crate) fn inherit(&mut self, other: &Self) {
        self.until = self.until.max(other.until);
        self.earlier_until = self.earlier_until.max(other.earlier_until);
    }

    /// Keeps recent writes for a follower for a minute, even if there is no other replica.
    pub fn keep_writes(&mut self, now: Instant) {
        self.until = Some(now + FOLLOWER_TIMEOUT);
    }

    /// Also keeps all writes after `read`, as far as there is room. A shard of several ranges has the shares of
    /// them all, which is room enough.
    pub(crate) fn keep_unmirrored(&mut self, shard: ShardId, log: &Log, read: Sequence, ctx: &mut impl Context) {
        self.keep_writes(ctx.instant());
        self.mirrored = (log.ranges().len() == 1).then_some(read.max(log.backlog().base().sequence));
        ctx.resources_mut().extended_backlogs.release(shard);
    }

    /// The last write that a mirror has read, if the backlog has room for all later ones. `share` is its usual size.
    pub(crate) fn floor(&self, shard: ShardId, log: &Log, share: usize, ctx: &mut impl Context) -> Option<Sequence> {
        let read = self.mirrored.filter(|read| *read >= log.backlog().base().sequence)?;
        let unread = log.backlog().bytes_after(read);
        let until = self.until?;
        let now = ctx.instant();
        // All extensions together take at most an eighth of the store's memory.
        let most = MAX_EXTENDED_BYTES.min(ctx.env().limits.memory / 8 / MAX_EXTENDED_RANGES);
        let fits = unread <= share || unread <= most && ctx.resources_mut().extended_backlogs.admit(shard, now, until);
        fits.then_some(read)
    }

    /// Begins the hold of writes in the first round of a cut, or ends it in the second.
    pub(crate) fn mark_cut(&mut self, holds: bool, now: Instant) {
        if holds && !planted::is(Bug::CutUnheld) {
            self.held_until = self.drains_until.max(now + MAX_HOLD);
        } else {
            self.held_until = Instant(0);
            self.drains_until = Instant(0);
        }
    }

    /// Refuses prepares until the end of the next cut.
    pub fn drain(&mut self, now: Instant) {
        self.drains_until = now + MAX_DRAIN;
    }

    /// Whether the head refuses prepares, so that its intents come to an end.
    pub fn is_draining(&self, now: Instant) -> bool {
        now < self.drains_until
    }

    /// Until this instant the head makes no write, because a continuous backup is taking a cut.
    #[inline]
    pub(crate) fn held_until(&self) -> Instant {
        self.held_until
    }

    /// The size of the writes that the continuous backup may not have stored. Every replica keeps
    /// those, because the backup's node may crash together with the head (guard L4).
    #[inline]
    pub(crate) fn unstored_bytes(&mut self, log: &Log, ctx: &impl Context) -> usize {
        let Some(stored_ms) = ctx.env().mesh.backup_log_ms() else { return 0 };
        let stored = &mut self.stored;
        if stored_ms >= stored.pending_ms {
            *stored =
                StoredWrites { last: stored.pending, pending: log.applied().sequence, pending_ms: ctx.now().wall_ms };
        }
        log.backlog().bytes_after(stored.last)
    }

    /// Records that the ranges keep the backlog of a shard that ends.
    pub(crate) fn on_earlier_backlog_kept(&mut self, now: Instant) {
        self.earlier_until = Some(now + EARLIER_BACKLOG_LIFETIME);
    }

    /// Forgets the followers that have timed out. Returns whether the backlogs of earlier shards may go now.
    #[inline]
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let has_timed_out = self.until.is_some_and(|until| now >= until);
        let ends_earlier_backlogs = self.earlier_until.take_if(|until| has_timed_out || now >= *until).is_some();
        if has_timed_out {
            *self = Self::default();
        }
        ends_earlier_backlogs
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::RangeId;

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
