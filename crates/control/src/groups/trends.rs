//! The commander's record of the last seconds of all nodes' evidence.

use std::collections::BTreeMap;

use keyval_types::Instant;

use super::evidence::{Combination, Evidence, Examples, MAX_USAGES};

/// The seconds that are remembered.
const WINDOW: usize = 20;

/// Work is sustained if it reaches a rate in this many seconds of the window.
pub(super) const SUSTAINED_SECONDS: usize = 10;

pub(super) const MAX_TRENDS: usize = 256;

/// The transactions in each second of the window, the current one first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts([u32; WINDOW]);

impl Counts {
    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(count, more)| *count = count.saturating_add(more));
    }

    /// The number of seconds with at least this many transactions.
    pub fn seconds_with(&self, rate: u32) -> usize {
        self.0.iter().filter(|count| **count >= rate).count()
    }

    pub fn total(&self) -> u64 {
        self.0.iter().copied().map(u64::from).sum()
    }

    /// The average since the first transaction in the window.
    pub fn per_second(&self) -> f64 {
        self.total() as f64 / self.0.iter().rposition(|count| *count > 0).map_or(1, |oldest| oldest + 1) as f64
    }

    fn age(&mut self, seconds: usize) {
        let seconds = seconds.min(WINDOW);
        self.0.rotate_right(seconds);
        self.0[..seconds].fill(0);
    }
}

#[derive(Debug, Default)]
pub(super) struct Trend {
    pub counts: Counts,
    pub examples: Examples,
    /// The last second in which the work used a key that was not among the examples, and the last in which it ran.
    new_key_at: u32,
    used_at: u32,
}

impl Trend {
    /// Whether the work keeps returning to the same keys, as a worker's heartbeat does.
    pub fn is_periodic(&self) -> bool {
        let same_keys_for = self.used_at.saturating_sub(self.new_key_at) as usize;
        same_keys_for >= SUSTAINED_SECONDS && !self.examples.keys().is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct Trends {
    by_combination: BTreeMap<Combination, Trend>,
    /// The second to which the first of all counts belongs.
    second: u32,
}

impl Trends {
    /// Moves the window, and forgets the combinations that have left it.
    pub fn advance(&mut self, now: Instant) {
        let elapsed = now.seconds().saturating_sub(self.second);
        if elapsed > 0 {
            self.second = now.seconds();
            self.by_combination.values_mut().for_each(|trend| trend.counts.age(elapsed as usize));
            self.by_combination.retain(|_, trend| trend.counts.total() > 0);
        }
    }

    pub fn record(&mut self, now: Instant, evidence: Evidence) {
        self.advance(now);
        let mut dropped = evidence.dropped;
        for usage in evidence.usages.into_iter().take(MAX_USAGES).filter(|usage| usage.combination.is_valid()) {
            let second = self.second;
            let trend = self.count(usage.combination, usage.count);
            trend.used_at = second;
            for key in usage.examples.keys() {
                if !trend.examples.keys().contains(key) {
                    trend.new_key_at = second;
                    trend.examples.add(key);
                }
            }
        }
        // One place is left for the combination that stands for all dropped ones.
        while self.by_combination.len() >= MAX_TRENDS {
            let rarest = self.iter().min_by_key(|(_, trend)| trend.counts.total()).map(|(rarest, _)| rarest.clone());
            let Some(trend) = rarest.and_then(|rarest| self.by_combination.remove(&rarest)) else { break };
            dropped = dropped.saturating_add(trend.counts.total());
        }
        if dropped > 0 {
            self.count(Combination::SCATTERED, dropped);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Combination, &Trend)> {
        self.by_combination.iter()
    }

    fn count(&mut self, combination: Combination, count: u64) -> &mut Trend {
        let trend = self.by_combination.entry(combination).or_default();
        trend.counts.0[0] = trend.counts.0[0].saturating_add(count.try_into().unwrap_or(u32::MAX));
        trend
    }
}
