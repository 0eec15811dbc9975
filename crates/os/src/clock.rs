//! What time it is: the one place that asks.
//!
//! Leases must not stand still while the machine is suspended, so the monotonic time is CLOCK_BOOTTIME, not the
//! standard library's `Instant`. The wall clock may jump, and serves the expiry times of keys alone.

use std::fs::File;
use std::sync::LazyLock;

use rustix::time::{ClockId, clock_gettime};

use keyval_types::{Instant, Now};

/// This instant, by both clocks.
pub fn now() -> Now {
    Now { instant: instant(), wall_ms: wall_ms() }
}

/// This instant, by the monotonic clock alone.
#[inline]
pub fn instant() -> Instant {
    let boot = clock_gettime(ClockId::Boottime);
    Instant(boot.tv_sec as u64 * 1_000_000_000 + boot.tv_nsec as u64)
}

/// The CPU time that the calling thread has used, in microseconds.
pub fn thread_cpu_us() -> u64 {
    let spent = clock_gettime(ClockId::ThreadCPUTime);
    spent.tv_sec as u64 * 1_000_000 + spent.tv_nsec as u64 / 1_000
}

/// Milliseconds since 1970; a clock set before that counts as 1970.
pub fn wall_ms() -> u64 {
    wall_us() / 1_000
}

/// Like [`wall_ms`], in microseconds.
pub fn wall_us() -> u64 {
    let wall = clock_gettime(ClockId::Realtime);
    let wall_us = u64::try_from(wall.tv_sec).map_or(0, |seconds| seconds * 1_000_000 + wall.tv_nsec as u64 / 1_000);
    if CAN_RUN_FAST { wall_us + lead_us() } else { wall_us }
}

/// Whether this build lets a test set the wall clock ahead. A release build does not.
pub const CAN_RUN_FAST: bool = cfg!(debug_assertions);

/// Names a file whose length is the number of seconds by which the wall clock is ahead.
pub const LEAD_VARIABLE: &str = "KEYVAL_TEST_CLOCK_LEAD";

fn lead_us() -> u64 {
    static FILE: LazyLock<Option<File>> = LazyLock::new(|| File::open(std::env::var_os(LEAD_VARIABLE)?).ok());
    let Some(file) = &*FILE else { return 0 };
    file.metadata().map_or(0, |metadata| metadata.len() * 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_goes_on() {
        let before = now();
        let mut after = now();
        while after.instant == before.instant {
            after = now();
        }
        assert!(after.instant > before.instant);
        assert!(after.wall_ms > 1_600_000_000_000, "{after:?}");
    }
}
