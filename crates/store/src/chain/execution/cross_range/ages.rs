//! Tells how long keys have been unchanged, so that a coordinator can read several ranges atomically without locks (guard T16 in
//! docs/internals/protocol.md).
//!
//! Such an *age* may be too low, and never too high. Each range knows when it was last written. While reads that need ages meet recent
//! writes, the store also keeps the times of writes by the hash of their keys.

use std::time::Duration;

use keyval_messages::writes::WriteRef;
use keyval_types::Instant;
use twox_hash::XxHash3_64;

use crate::chain::context::Context;
use crate::chain::execution::RangeData;
use keyval_replication::Replication;

/// The number of times that the store keeps by key. Keys with the same index share one.
const KEY_TIMES: usize = 16_384;

/// Times are kept by key once a read has met a range that was written this recently, and for this long afterwards.
const RECENT: Duration = Duration::from_millis(100);
const KEPT_FOR: Duration = Duration::from_secs(10);

/// When a range last changed.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::chain::execution) struct RangeTimes {
    /// The last write to any key.
    written: Instant,
    /// The last write to all keys, while times are kept by key.
    flushed: Instant,
}

impl RangeTimes {
    #[inline(always)]
    pub fn note_write(&mut self, write: WriteRef<'_>, is_head: bool, ctx: &mut Context) {
        self.written = ctx.instant();
        if ctx.shared.key_times.is_active() && is_head {
            ctx.shared.key_times.note(write, self, ctx.now.instant);
        }
    }
}

/// When the keys of a store last changed. Empty while no read needs that.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyTimes {
    times: Vec<Instant>,
    needed_until: Instant,
}

impl KeyTimes {
    /// Whether writes must record the times of their keys.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        !self.times.is_empty()
    }

    fn index(key: &[u8]) -> usize {
        XxHash3_64::oneshot(key) as usize % KEY_TIMES
    }

    #[inline(never)]
    fn note(&mut self, write: WriteRef<'_>, range: &mut RangeTimes, now: Instant) {
        if now > self.needed_until {
            return self.times = Vec::new();
        }
        // A write that changes elements also changes the key of their collection.
        for change in write.changes().filter(|change| !change.is_element()) {
            match change.key() {
                Some(key) => self.times[Self::index(key)] = now,
                None => range.flushed = now,
            }
        }
    }

    /// An instant since which a key has not changed.
    fn latest(&mut self, key: &[u8], now: Instant) -> Instant {
        self.needed_until = now + KEPT_FOR;
        self.times.resize(KEY_TIMES, now);
        self.times[Self::index(key)]
    }
}

impl RangeData {
    /// The age of a key that the running command has read.
    pub(super) fn age(&self, replication: &Replication, key: &[u8], ctx: &mut Context) -> Duration {
        let now = ctx.instant();
        let RangeTimes { mut written, flushed } = self.times;
        // A key that the read has found expired changes now. Where replicas serve reads, so does one that they may not have yet.
        let is_unsettled = ctx.shared.env.replica_reads.may_be_served(now) && !replication.is_clean();
        if is_unsettled || !ctx.shared.change_log().is_empty() {
            return Duration::ZERO;
        }
        if now < written + RECENT {
            written = written.min(ctx.shared.key_times.latest(key, now));
        }
        now.since(written.max(flushed).max(replication.authority().stale_reads_until()))
    }
}
