//! The catch-up gate: a source's commitment to acknowledge only writes that its joiner has (G15).
//!
//! The gate closes when the joiner is nearly caught up, and stays closed until the epoch ends (G16). The joiner is reported to the commander
//! only after that, so it cannot be promoted while it lacks an acknowledged write.

use std::time::Duration;

use keyval_types::{Instant, Sequence};

/// The gate of one epoch. It starts open.
#[derive(Clone, Debug, Default)]
pub(in crate::chain) struct CatchUpGate(Option<Closed>);

#[derive(Clone, Debug)]
struct Closed {
    /// The last write that may have been acknowledged before the gate closed. The joiner has caught up once it has this one.
    bound: Sequence,
    /// When the joiner was last reported to the commander as caught up.
    reported_at: Option<Instant>,
}

impl CatchUpGate {
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.0.is_some()
    }

    /// When the joiner was last reported as caught up.
    pub fn reported_at(&self) -> Option<Instant> {
        self.0.as_ref()?.reported_at
    }

    /// Closes the gate after the write `applied`, unless it is closed already.
    pub(super) fn close(&mut self, applied: Sequence) {
        self.0.get_or_insert(Closed { bound: applied, reported_at: None });
    }

    /// Whether a joiner that has acknowledged `acked` must be reported as caught up now. That repeats every `period` (G17).
    pub(super) fn take_report(&mut self, acked: Sequence, now: Instant, period: Duration) -> bool {
        let Some(closed) = &mut self.0 else { return false };
        let is_due = closed.reported_at.is_none_or(|at| now >= at + period) && acked >= closed.bound;
        if is_due {
            closed.reported_at = Some(now);
        }
        is_due
    }
}
