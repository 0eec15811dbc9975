//! Counts the cross-range transactions that a node coordinates.

use std::sync::atomic::{AtomicU64, Ordering};

use keyval_messages::cross_range::{Ending, Report};

#[derive(Debug, Default)]
pub struct TransactionCounters {
    pub committed: AtomicU64,
    pub aborted: AtomicU64,
    pub uncertain: AtomicU64,
    /// The number of ranges that each transaction touched, summed over all transactions.
    pub ranges: AtomicU64,
    pub restarts: AtomicU64,
    /// How many requests of cross-range transactions had to wait for a lock.
    pub waits: AtomicU64,
    pub waited_us: AtomicU64,
}

impl TransactionCounters {
    pub fn record(&self, report: Report) {
        let add = |counter: &AtomicU64, amount: u64| counter.fetch_add(amount, Ordering::Relaxed);
        let ending = match report.ending {
            Ending::Committed => &self.committed,
            Ending::Aborted => &self.aborted,
            Ending::Uncertain => &self.uncertain,
        };
        add(ending, 1);
        add(&self.ranges, report.ranges.into());
        add(&self.restarts, report.restarts.into());
        add(&self.waits, report.waits.into());
        add(&self.waited_us, report.waited.as_micros() as u64);
    }
}
