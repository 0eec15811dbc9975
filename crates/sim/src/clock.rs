//! Simulated clocks: one true time that no node can read, and a drifting clock for each node.
//!
//! A lease depends on two clocks, so it is only as safe as the worst pair. Each node's monotonic clock therefore starts at an
//! arbitrary value, runs fast or slow within a bound, may change its rate, and never goes back. Its wall clock, which key expiry
//! uses, can jump freely.

use std::fmt;
use std::ops::Add;
use std::time::Duration;

use keyval_types::{Instant, Now};

/// The wall time at the start of a simulation, 2026-01-01, in Unix milliseconds.
const START_WALL_MS: i64 = 1_767_225_600_000;

const MILLION: u64 = 1_000_000;

/// An instant of true simulated time, in nanoseconds since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// The time that has passed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Time;

    fn add(self, span: Duration) -> Time {
        Time(self.0.saturating_add(span.as_nanos() as u64))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}s", self.0 as f64 / 1e9)
    }
}

/// The drifting monotonic clock and the wall clock of one simulated node.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The true (simulation) time at which the clock's drift last changed.
    since: Time,
    /// What the monotonic clock showed when its drift last changed.
    reading: Instant,
    /// How much faster than true time the clock runs, in parts per million. Negative if it is slower.
    drift_ppm: i64,
    /// The offset of the wall clock from true time, in milliseconds.
    wall_error_ms: i64,
}

impl Clock {
    /// Creates a clock that shows `reading` at the true time `at`.
    pub fn new(at: Time, reading: Instant, drift_ppm: i64) -> Self {
        assert!(drift_ppm.abs() < 500_000, "clock drift must be below 50%");
        Self { since: at, reading, drift_ppm, wall_error_ms: 0 }
    }

    /// The clock's reading at a true time.
    pub fn read(&self, at: Time) -> Now {
        let wall_ms = START_WALL_MS + (at.0 / 1_000_000) as i64 + self.wall_error_ms;
        Now { instant: Instant(self.reading.0 + self.scaled(at)), wall_ms: wall_ms.max(0) as u64 }
    }

    /// The first true time, not before `now`, at which the clock reaches `deadline`.
    pub fn when(&self, deadline: Instant, now: Time) -> Time {
        let span = deadline.0.saturating_sub(self.reading.0);
        let (whole, rest) = (span / self.rate(), span % self.rate());
        let true_span = whole.saturating_mul(MILLION).saturating_add((rest * MILLION).div_ceil(self.rate()));
        now.max(Time(self.since.0.saturating_add(true_span)))
    }

    /// Changes the clock's rate from `at` on, without a jump.
    pub fn set_drift(&mut self, at: Time, drift_ppm: i64) {
        let reading = self.read(at).instant;
        *self = Self { wall_error_ms: self.wall_error_ms, ..Self::new(at, reading, drift_ppm) };
    }

    /// Moves the wall clock forward, or back if `by_ms` is negative.
    pub fn jump_wall(&mut self, by_ms: i64) {
        self.wall_error_ms += by_ms;
    }

    fn scaled(&self, at: Time) -> u64 {
        let span = at.0.saturating_sub(self.since.0);
        span / MILLION * self.rate() + span % MILLION * self.rate() / MILLION
    }

    /// The nanoseconds that the clock advances per million true nanoseconds.
    fn rate(&self) -> u64 {
        MILLION.wrapping_add_signed(self.drift_ppm)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_reached_at_the_predicted_time_and_not_before() {
        for drift in [-50_000, -1, 0, 1, 333, 50_000] {
            let clock = Clock::new(Time(7_000), Instant(1_000_000_000), drift);
            for deadline in [1_000_000_001, 1_000_123_457, 9_999_999_999] {
                let at = clock.when(Instant(deadline), Time(7_000));
                assert!(clock.read(at).instant.0 >= deadline);
                assert!(clock.read(Time(at.0 - 2)).instant.0 < deadline, "drift {drift}, deadline {deadline}");
            }
        }
    }

    #[test]
    fn a_change_of_rate_never_sets_the_clock_back() {
        let mut clock = Clock::new(Time(0), Instant(5), 50_000);
        let before = clock.read(Time(1_000_000)).instant;
        clock.set_drift(Time(1_000_000), -50_000);
        assert_eq!(clock.read(Time(1_000_000)).instant, before);
        assert_eq!(clock.read(Time(2_000_000)).instant, before + Duration::from_nanos(950_000));
    }
}
