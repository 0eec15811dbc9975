//! Detects when the node writes so little that full compaction costs its clients nothing.

use std::time::Duration;

use keyval_types::Instant;

/// The write rate is measured over periods of at least this length.
pub const PERIOD: Duration = Duration::from_secs(2);

/// A period in which fewer bytes are written counts as quiet and allows a full compaction, so that a trickle of writes does not
/// keep the archive from shrinking.
const QUIET_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub struct WriteRate {
    period_start: Instant,
    bytes: usize,
    /// The last period was quiet, and no full compaction has finished since.
    is_compaction_due: bool,
}

impl WriteRate {
    pub fn new(now: Instant) -> Self {
        Self { period_start: now, bytes: 0, is_compaction_due: false }
    }

    pub fn record(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.is_compaction_due &= self.bytes < QUIET_BYTES;
    }

    /// Whether the next compaction step should belong to a full compaction.
    pub fn allows_full_compaction(&mut self, now: Instant) -> bool {
        if now.since(self.period_start) >= PERIOD {
            *self = Self { is_compaction_due: self.bytes < QUIET_BYTES, ..Self::new(now) };
        }
        self.is_compaction_due
    }

    /// Records that a full compaction has finished. The next one waits for another quiet period.
    pub fn finish_compaction(&mut self) {
        self.is_compaction_due = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trickle_of_writes_allows_one_full_compaction_per_period_and_a_flood_none() {
        for (bytes_per_write, expected) in [(100, 5), (QUIET_BYTES / 10, 0)] {
            let mut rate = WriteRate::new(Instant(0));
            let compactions = (1..=100).filter(|write| {
                rate.record(bytes_per_write);
                let is_allowed = rate.allows_full_compaction(Instant(0) + PERIOD / 20 * *write);
                rate.finish_compaction();
                is_allowed
            });
            assert_eq!(compactions.count(), expected);
        }
    }
}
