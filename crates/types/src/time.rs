//! The time that is passed to state machines, and the timeouts derived from the failure timeout.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use keyval_faults::planted::{self, Bug};

/// An instant on one node's monotonic clock, in nanoseconds. The clock keeps running during suspend (`CLOCK_BOOTTIME`). Instants of
/// different nodes are never compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Instant(pub u64);

/// The current time, as passed to each step of a state machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock, for leases and deadlines.
    pub instant: Instant,
    /// The wall clock, in milliseconds since the Unix epoch, for key expiry and timestamps. It may jump.
    pub wall_ms: u64,
}

/// The timeouts derived from the failure timeout T. They must be the same on all nodes of a mesh, because leases depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// T: how long a node may be silent before it is suspected.
    #[serde(with = "super::span")]
    pub failure_timeout: Duration,
    /// The maximum clock drift that leases allow for, in parts per million.
    pub drift_ppm: u32,
}

impl Default for Timing {
    fn default() -> Self {
        Self { failure_timeout: Duration::from_millis(500), drift_ppm: 50_000 }
    }
}

impl Timing {
    /// T/5: the interval between heartbeats, and the timeout of a probe.
    pub fn heartbeat_interval(&self) -> Duration {
        self.failure_timeout / 5
    }

    /// T: the upper bound on a lease between members of a chain.
    pub fn lease(&self) -> Duration {
        self.failure_timeout
    }

    /// 4 T: the length of the commander's lease to a head without Serving peers. It is long enough to outlast an election.
    pub fn sole_lease(&self) -> Duration {
        self.failure_timeout * 4
    }

    /// 10 T: how long a voter may be silent before a learner replaces it.
    pub fn voter_timeout(&self) -> Duration {
        self.failure_timeout * 10
    }

    /// A lease's duration as its holder must count it: shorter, in case the holder's clock runs slow.
    pub fn for_lease_holder(&self, span: Duration) -> Duration {
        span - self.margin(span)
    }

    /// A lease's duration as its grantor must count it: longer, in case the grantor's clock runs fast.
    pub fn for_grantor(&self, span: Duration) -> Duration {
        span + self.margin(span)
    }

    fn margin(&self, span: Duration) -> Duration {
        if planted::is(Bug::DriftIgnored) {
            return Duration::ZERO;
        }
        Duration::from_nanos((span.as_nanos() * u128::from(self.drift_ppm) / 1_000_000) as u64)
    }
}

impl Instant {
    /// The time elapsed since `earlier`, or zero if `earlier` is in fact later.
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Whole seconds since the clock started. The last access to a key is recorded at this resolution.
    #[inline]
    pub fn seconds(self) -> u32 {
        (self.0 / 1_000_000_000) as u32
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, span: Duration) -> Instant {
        Instant(self.0.saturating_add(span.as_nanos() as u64))
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, span: Duration) -> Instant {
        Instant(self.0.saturating_sub(span.as_nanos() as u64))
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}s", self.0 as f64 / 1e9)
    }
}
