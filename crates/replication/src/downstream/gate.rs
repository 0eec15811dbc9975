//! The catch-up gate: a replica's commitment to acknowledge only writes that the joining replica after it has too (guard G15 in
//! docs/internals/protocol.md).
//!
//! The gate closes when the joining replica is nearly caught up, and stays closed until the epoch ends (guard G16). That replica is
//! reported to the commander only afterwards, so it cannot be promoted while it lacks an acknowledged write.

use std::time::Duration;

use keyval_types::{Instant, Sequence};

/// Whether acknowledgements wait for the joining replica (closed) or not (open). Each epoch starts with an open gate.
#[derive(Clone, Debug, Default)]
pub(super) struct CatchUpGate(Option<Closed>);

#[derive(Clone, Debug)]
struct Closed {
    /// The last write that may have been acknowledged without the joining replica, which has caught up once it has this one.
    bound: Sequence,
    /// When the joining replica was last reported to the commander as caught up.
    reported_at: Option<Instant>,
}

impl CatchUpGate {
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.0.is_some()
    }

    /// When the joining replica was last reported to the commander as caught up.
    #[inline]
    pub fn reported_at(&self) -> Option<Instant> {
        self.0.as_ref()?.reported_at
    }

    /// Makes the writes after `applied` wait for the joining replica, unless writes do so already.
    pub(super) fn close(&mut self, applied: Sequence) {
        self.0.get_or_insert(Closed { bound: applied, reported_at: None });
    }

    /// Whether to report a joining replica that has acknowledged `acked` as caught up now. The report repeats every `period` (guard G17).
    pub(super) fn take_report(&mut self, acked: Sequence, now: Instant, period: Duration) -> bool {
        let Some(closed) = &mut self.0 else { return false };
        let is_due = closed.reported_at.is_none_or(|at| now >= at + period) && acked >= closed.bound;
        if is_due {
            closed.reported_at = Some(now);
        }
        is_due
    }
}
