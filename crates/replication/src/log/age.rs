//! Drops old writes from the backlog, so that an idle shard gives its memory back.
//!
//! A replica or a follower that goes away now lacks only recent writes. So writes age only while
//! all are present and current, and nothing that an absent one may ask for is dropped.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_types::{Instant, Stamp};

use crate::chain::context::Context;
use crate::chain::replication::Replication;

/// How long a write is kept. A replica that crashes lacks what it has not archived, which is less.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The precision of a write's age.
const MARK_INTERVAL: Duration = Duration::from_secs(5);

/// A mirror that has been silent for a time in this span counts as absent.
const MIRROR_ABSENCE: std::ops::Range<Duration> = Duration::from_secs(10)..Duration::from_secs(3_600);

#[derive(Clone, Debug, Default)]
pub(super) struct BacklogAge {
    /// The last write at each of some recent times, oldest first.
    marks: VecDeque<(Instant, Stamp)>,
    /// The last write that is older than `MAX_AGE`.
    expired: Option<Stamp>,
    /// When a follower last asked for something that it lacked.
    follower_behind: Option<Instant>,
    mirror_seen: Option<Instant>,
}

impl BacklogAge {
    fn advance(&mut self, now: Instant, applied: Stamp) {
        let is_due = |(at, stamp): &(Instant, Stamp)| *stamp != applied && now.since(*at) >= MARK_INTERVAL;
        if self.marks.back().map_or(self.expired != Some(applied), is_due) {
            self.marks.push_back((now, applied));
        }
        while let Some((_, stamp)) = self.marks.pop_front_if(|(at, _)| now.since(*at) >= MAX_AGE) {
            self.expired = Some(stamp);
        }
    }

    fn awaits_follower(&self, now: Instant) -> bool {
        self.follower_behind.is_some_and(|at| now.since(at) < MIRROR_ABSENCE.start)
            || self.mirror_seen.is_some_and(|at| MIRROR_ABSENCE.contains(&now.since(at)))
    }
}

impl Replication {
    /// Records that a backup or a mirror is still copying or catching up.
    pub fn note_follower_behind(&mut self, ctx: &Context) {
        self.age.follower_behind = Some(ctx.instant());
    }

    pub(super) fn note_mirror(&mut self, ctx: &Context) {
        self.age.mirror_seen = Some(ctx.instant());
    }

    /// Drops about `budget` bytes of old writes at most, and returns how many. If memory is tight,
    /// all are old, unless a follower reads them.
    pub fn drop_old_writes(&mut self, is_memory_tight: bool, budget: usize, ctx: &mut Context) -> usize {
        let before = self.backlog.bytes();
        if before == 0 {
            return 0;
        }
        self.forget_follower(ctx);
        let now = ctx.instant();
        if is_memory_tight && !self.followers.is_active() {
            self.age.expired = Some(self.applied);
        } else if self.awaits_replica(ctx) || self.age.awaits_follower(now) {
            self.age.marks.clear();
        } else {
            self.age.advance(now, self.applied);
        }
        let Some(expired) = self.age.expired.filter(|stamp| self.backlog.knows(*stamp)) else { return 0 };
        let needed = self.backlog.bytes_after(expired.sequence).max(self.unstored_bytes(ctx));
        let committed = if self.serves() { self.clean } else { self.applied.sequence };
        self.trim_backlog_to(committed, (needed.max(before.saturating_sub(budget)), usize::MAX), ctx);
        before - self.backlog.bytes()
    }

    /// Whether a replica is catching up, or may return to do so.
    fn awaits_replica(&self, ctx: &Context) -> bool {
        let mesh = &ctx.shared.mesh;
        let has_other_drone = mesh.dictionary().is_some_and(|it| it.drones().count() > self.serving);
        self.chain.holders.len() > self.serving || self.serving < mesh.factor() && has_other_drone
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::{Epoch, Sequence};

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn a_write_expires_a_minute_after_it_was_seen() {
        let mut age = BacklogAge::default();
        for second in 0..200 {
            age.advance(at(second), Stamp { epoch: Epoch(1), sequence: Sequence(second.min(102)) });
            let expired = age.expired.map(|stamp| stamp.sequence.0);
            assert!(expired <= second.checked_sub(60), "{second}: {expired:?}");
            assert!(expired >= second.checked_sub(65).map(|oldest| oldest.min(102)), "{second}: {expired:?}");
        }
        assert!(age.marks.is_empty());
    }

    #[test]
    fn a_silent_mirror_is_awaited_for_an_hour() {
        let age = BacklogAge { mirror_seen: Some(at(0)), ..BacklogAge::default() };
        assert_eq!([1, 10, 3_599, 3_600].map(|second| age.awaits_follower(at(second))), [false, true, true, false]);
    }
}
