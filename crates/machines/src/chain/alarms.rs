//! The timers of a store's ranges. A shard's log uses the timer of its first range.

use std::collections::BTreeSet;

use keyval_types::{Instant, RangeId};

use super::execution::Execution;

/// Has an entry for exactly the ranges whose [`Execution::alarm`] is set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms(BTreeSet<(Instant, RangeId)>);

impl Alarms {
    pub fn first(&self) -> Option<Instant> {
        self.0.first().map(|(alarm, _)| *alarm)
    }

    /// Removes a timer that has fired. The caller must reset the range's alarm.
    pub fn pop_due(&mut self, now: Instant) -> Option<RangeId> {
        self.first().filter(|alarm| *alarm <= now)?;
        self.0.pop_first().map(|(_, range)| range)
    }

    /// Makes a range's timer fire by `deadline`. An earlier timer is left in place: firing once
    /// for nothing is cheaper than moving it in every step.
    #[inline]
    pub(super) fn wake_by(&mut self, execution: &mut Execution, deadline: Option<Instant>) {
        if let Some(deadline) = deadline.filter(|deadline| execution.alarm().is_none_or(|alarm| *deadline < alarm)) {
            self.cancel(execution);
            execution.set_alarm(Some(deadline));
            self.0.insert((deadline, execution.range()));
        }
    }

    pub(super) fn cancel(&mut self, execution: &mut Execution) {
        if let Some(alarm) = execution.alarm() {
            self.0.remove(&(alarm, execution.range()));
            execution.set_alarm(None);
        }
    }
}
