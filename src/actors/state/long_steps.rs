//! Detects a worker that is in the middle of one long step of its store, such as copying a collection of a million elements.
//!
//! The size of a command does not tell how long it will run, and the worker cannot report while it runs. So the worker marks each
//! step, and the control thread samples those marks.

use std::sync::atomic::{AtomicU64, Ordering};

use keyval_types::Instant;

use super::large_transfers::MAX_ALLOWANCE;

/// Incremented when a worker enters or leaves its store, so it is odd while an operation runs. It has a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct StepCounter(AtomicU64);

impl StepCounter {
    /// Marks the start or the end of a store operation. Only the worker that owns the counter may call this.
    #[inline]
    pub fn toggle(&self) {
        self.0.store(self.0.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}

/// The value of a worker's `StepCounter` at the control thread's last sample, and since when it has had that value.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepWatch {
    count: u64,
    since: Instant,
}

impl StepWatch {
    /// Whether the worker is still in the same store operation as at the previous sample. False once that has lasted `MAX_ALLOWANCE`,
    /// because the worker then counts as hung.
    pub fn is_in_long_step(&mut self, counter: &StepCounter, now: Instant) -> bool {
        let count = counter.0.load(Ordering::Relaxed);
        if count != self.count {
            *self = Self { count, since: now };
            return false;
        }
        count % 2 == 1 && now.since(self.since) < MAX_ALLOWANCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_long_from_its_second_sample_until_it_ends_or_counts_as_hung() {
        let (counter, mut watch, start) = (StepCounter::default(), StepWatch::default(), Instant::default());
        let mut sample = |now| watch.is_in_long_step(&counter, now);
        assert_eq!([sample(start), sample(start)], [false, false]);
        counter.toggle();
        assert_eq!([sample(start), sample(start), sample(start + MAX_ALLOWANCE)], [false, true, false]);
        counter.toggle();
        assert_eq!([sample(start), sample(start)], [false, false]);
    }
}
