//! The timers of a store's ranges. A shard uses the timer of its first range.

use std::collections::BTreeSet;

use keyval_types::{Instant, RangeId};

use super::execution::RangeData;

/// Has an entry for exactly the ranges whose `alarm` is set.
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
    pub(super) fn wake_by(&mut self, data: &mut RangeData, deadline: Option<Instant>) {
        if let Some(deadline) = deadline.filter(|deadline| data.alarm.is_none_or(|alarm| *deadline < alarm)) {
            self.cancel(data);
            data.alarm = Some(deadline);
            self.0.insert((deadline, data.id()));
        }
    }

    pub(super) fn cancel(&mut self, data: &mut RangeData) {
        if let Some(alarm) = data.alarm {
            self.0.remove(&(alarm, data.id()));
            data.alarm = None;
        }
    }
}
