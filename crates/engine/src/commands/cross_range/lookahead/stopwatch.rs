//! Measures the running time of one run of a cross-range script, without its waits for locks and for other nodes.

use std::time::Duration;

use keyval_messages::client::Reply;

use crate::commands::cross_range::failure::Failure;
use crate::commands::scripting::Clock;

/// What a command counts for at its head.
pub(super) const STEP_TIME: Duration = Duration::from_micros(1);

/// What a round trip counts for, so that a script which makes one after the other ends too.
pub(super) const ROUND_TIME: Duration = Duration::from_micros(20);

/// What a slice of Lua instructions counts for where there is no clock.
const SLICE_TIME: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    clock: Option<Clock>,
    limit: Option<Duration>,
    used: Duration,
    /// The clock's reading up to which `used` is counted.
    counted_until: Duration,
}

impl Stopwatch {
    pub fn start(clock: Option<Clock>, limit: Option<Duration>) -> Self {
        let mut stopwatch = Self { clock: clock.filter(|_| limit.is_some()), limit, ..Self::default() };
        stopwatch.resume();
        stopwatch
    }

    /// Skips the time since the last charge, in which the script was suspended.
    pub fn resume(&mut self) {
        self.counted_until = self.clock.map(|clock| clock()).unwrap_or_default();
    }

    pub fn charge_slice(&mut self) -> Result<(), Failure> {
        self.charge(if self.clock.is_some() { Duration::ZERO } else { SLICE_TIME })
    }

    /// Counts the time since the last charge, and `extra`.
    pub fn charge(&mut self, extra: Duration) -> Result<(), Failure> {
        let since = self.counted_until;
        self.resume();
        self.used += extra + self.counted_until.saturating_sub(since);
        match self.limit {
            Some(limit) if self.used > limit => Err(Failure::Refused(Reply::error(format!(
                "ERR the script was stopped and rolled back: it exceeded the time limit of {limit:?} (lua-time-limit)"
            )))),
            _ => Ok(()),
        }
    }
}
