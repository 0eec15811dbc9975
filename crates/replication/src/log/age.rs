//! Drops old writes from the backlog, so that an idle shard gives its memory back.
//!
//! A replica or a follower that goes away now lacks only recent writes. So writes age only while
//! all are present and current, and nothing that an absent one may ask for is dropped.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_types::{Instant, Stamp};

/// How long a write is kept. A replica that crashes lacks what it has not archived, which is less.
const MAX_AGE: Duration = Duration::from_secs(60);

/// The precision of a write's age.
const MARK_INTERVAL: Duration = Duration::from_secs(5);

/// A mirror that has been silent for a time in this span counts as absent.
const MIRROR_ABSENCE: std::ops::Range<Duration> = Duration::from_secs(10)..Duration::from_secs(3_600);

#[derive(Clone, Debug, Default)]
pub(crate) struct BacklogAge {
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

    /// Records that a backup or a mirror is still copying or catching up.
    pub fn note_follower_behind(&mut self, now: Instant) {
        self.follower_behind = Some(now);
    }

    pub fn note_mirror(&mut self, now: Instant) {
        self.mirror_seen = Some(now);
    }

    /// Lets the writes age, unless a replica or a follower is absent. Returns the last write that is too old.
    pub fn expire(&mut self, now: Instant, applied: Stamp, awaits_replica: bool) -> Option<Stamp> {
        if awaits_replica || self.awaits_follower(now) {
            self.marks.clear();
        } else {
            self.advance(now, applied);
        }
        self.expired
    }

    /// Makes all writes too old, and returns the last.
    pub fn expire_all(&mut self, applied: Stamp) -> Option<Stamp> {
        self.expired = Some(applied);
        self.expired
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
