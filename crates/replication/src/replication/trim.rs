//! Drops writes from the backlog once it exceeds its limits or they are old, as far as no replica
//! and no follower still needs them.

use keyval_faults::planted::{self, Bug};
use keyval_types::{Instant, Sequence};

use super::Replication;
use crate::context::Context;
use crate::dataset::Dataset;

/// The backlog size in bytes when no replica can ask for old writes. Without any backlog, each write would allocate.
const UNUSED_BACKLOG_BYTES: usize = 2 << 10;

/// The smallest backlog in bytes for each range, however small it is. Resending this much is faster than starting and finishing a full copy.
const MIN_BACKLOG_BYTES: usize = 16 << 10;

/// A backlog that exceeds its limit is trimmed to below the limit by this fraction of it (1/8), so that trimming happens in batches.
const TRIM_DIVISOR: usize = 8;

impl Replication {
    /// Drops old writes from the backlog, as far as it exceeds its limits and no replica still needs them.
    pub(super) fn trim_backlog(&mut self, dataset: &impl Dataset, ctx: &mut impl Context) {
        self.expire_followers(ctx.instant());
        let limits = &ctx.env().limits;
        // A joining replica may drop any write: no other replica asks it for writes, and it does not know the commit point.
        let mut clean = self.log.in_flight(&self.membership).clean;
        // The commit point may stand still for a whole lease while writes continue (guard G26). To bound the backlog, writes that
        // all later replicas have are dropped anyway, since they are never requested. The list of their keys goes too, so all keys
        // count as dirty.
        let (bytes, writes) = ctx.env().backlog_limits(self.ranges());
        let most = bytes.saturating_add(limits.dirty_bytes);
        if !self.is_head()
            && self.authority.is_clean_frozen(ctx.instant())
            && self.log.backlog().bytes() > most
            && self.acked_downstream(ctx.env()) > clean
        {
            clean = self.acked_downstream(ctx.env());
            self.log.forget_dirty_keys();
        }
        let bytes = bytes.min(self.useful_backlog_bytes(dataset, ctx));
        if self.log.backlog().is_within(bytes, writes) {
            return;
        }
        // Trim in batches: the oldest writes are not in the CPU cache, so trimming one per write would cost a cache miss each time.
        self.trim_backlog_to(clean, (bytes - bytes / TRIM_DIVISOR, writes - writes / TRIM_DIVISOR), ctx);
    }

    /// Drops about `budget` bytes of old writes at most, and returns how many. If memory is tight,
    /// all are old, unless a follower reads them.
    pub fn drop_old_writes(&mut self, is_memory_tight: bool, budget: usize, ctx: &mut impl Context) -> usize {
        let before = self.log.backlog_bytes();
        if before == 0 {
            return 0;
        }
        let now = ctx.instant();
        let applied = self.applied();
        self.expire_followers(now);
        let expired = if is_memory_tight && !self.followers.is_active() {
            self.log.age_mut().expire_all(applied)
        } else {
            self.log.age_mut().expire(now, applied, self.membership.awaits_replica(&ctx.env().mesh))
        };
        let Some(expired) = expired.filter(|stamp| self.log.backlog().knows(*stamp)) else { return 0 };
        let needed =
            self.log.backlog().bytes_after(expired.sequence).max(self.followers.unstored_bytes(&self.log, ctx));
        let in_flight = self.log.in_flight(&self.membership);
        let committed = if planted::is(Bug::UncommittedTrimmed) { in_flight.applied } else { in_flight.clean };
        self.trim_backlog_to(committed, (needed.max(before.saturating_sub(budget)), usize::MAX), ctx);
        before - self.log.backlog_bytes()
    }

    /// Drops writes up to `clean` until the backlog is within both limits, except those still to be sent.
    fn trim_backlog_to(&mut self, clean: Sequence, (bytes, writes): (usize, usize), ctx: &mut impl Context) {
        let floor = self.downstream.backlog_floor(clean);
        let floor = self.followers.floor(self.id(), &self.log, bytes, ctx).map_or(floor, |read| floor.min(read));
        // The last write is kept for a running backup, which would otherwise have to restart after each value that overfills the backlog.
        self.log.trim(floor, (bytes, writes), usize::from(self.followers.is_active()));
    }

    /// The backlog size beyond which committed writes are of no use to any replica or backup.
    fn useful_backlog_bytes(&mut self, dataset: &impl Dataset, ctx: &impl Context) -> usize {
        // Keep as much as allowed for a backup, which would lose its snapshot point by restarting. The same goes for a joining
        // replica: it may report its position long after its copy arrived, and a second full copy would fall behind in the same
        // way.
        if self.followers.is_active() || self.downstream.has_joining_successor() {
            return usize::MAX;
        }
        // With one replica, only a shared archive lets another node take over the range and later need this node's backlog.
        let is_never_needed =
            self.membership.is_only_holder() && ctx.env().mesh.factor() == 1 && !ctx.env().limits.shared;
        if is_never_needed {
            return UNUSED_BACKLOG_BYTES;
        }
        // A replica that has missed more than the size of the shard is faster to catch up with a full copy.
        let for_replicas = self.log.cached_copy_bytes(dataset).max(MIN_BACKLOG_BYTES * self.ranges().len());
        // Trimming goes below the limit, and must spare the unstored writes.
        let unstored = self.followers.unstored_bytes(&self.log, ctx);
        for_replicas.max(unstored + unstored.div_ceil(TRIM_DIVISOR - 1))
    }

    #[inline]
    fn expire_followers(&mut self, now: Instant) {
        if self.followers.expire(now) {
            self.log.drop_earlier_backlogs();
        }
    }
}
