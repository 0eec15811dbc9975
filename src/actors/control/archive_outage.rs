//! Decides when this node asks the commander to move its ranges away because its archive takes no writes.
//!
//! A brief failure moves nothing. If the failure keeps coming back, as when the returning ranges fill the disk again, the node waits
//! longer each time before it accepts ranges again.

use std::time::Duration;

use keyval_types::Instant;

/// Each repeated archive outage doubles the wait before the node accepts ranges again. This caps the doublings, at a wait of 63
/// times the `patience` given to `update`.
const MAX_RELAPSES: u32 = 6;

/// An archive outage no longer counts as a repeat after this many times the `patience` given to `update`.
const FORGET_AFTER: u32 = 256;

#[derive(Debug, Default)]
pub struct ArchiveOutage {
    failing_since: Option<Instant>,
    /// The last time at which the archive had been failing for too long.
    last_outage: Option<Instant>,
    relapses: u32,
    is_declared: bool,
}

impl ArchiveOutage {
    /// Returns whether the node should give up its ranges because of its archive. `patience` is how long the archive may fail first.
    pub fn update(&mut self, now: Instant, is_failing: bool, patience: Duration) -> bool {
        self.failing_since = is_failing.then(|| self.failing_since.unwrap_or(now));
        let is_within = |last: Option<Instant>, times: u32| last.is_some_and(|last| now.since(last) < patience * times);
        if self.failing_since.is_some_and(|since| self.is_declared || now.since(since) >= patience) {
            if !self.is_declared {
                let is_relapse = is_within(self.last_outage, FORGET_AFTER);
                self.relapses = if is_relapse { (self.relapses + 1).min(MAX_RELAPSES) } else { 0 };
            }
            (self.last_outage, self.is_declared) = (Some(now), true);
        } else {
            self.is_declared &= is_within(self.last_outage, (1 << self.relapses) - 1);
        }
        self.is_declared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brief_failure_is_ignored_and_each_relapse_delays_the_return() {
        let (mut outage, mut now) = (ArchiveOutage::default(), Instant(0));
        // Simulates `seconds` of a failing or working archive, and returns for how many of them the node should hold no ranges.
        let mut run = |is_failing, seconds| {
            let declared = (0..seconds).filter(|_| {
                now = now + Duration::from_secs(1);
                outage.update(now, is_failing, Duration::from_secs(5))
            });
            declared.count()
        };
        assert_eq!([run(true, 5), run(false, 1), run(true, 5), run(false, 1)], [0; 4]);
        for wait in [0, 4, 14, 34] {
            assert_eq!((run(true, 8), run(false, 100)), (3, wait));
        }
        run(false, 2_000);
        assert_eq!((run(true, 8), run(false, 100)), (3, 0));
    }
}
