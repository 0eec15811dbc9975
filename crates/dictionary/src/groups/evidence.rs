//! Which key families cross-range work has used together, and how often.
//!
//! A coordinator examines a sample that thins out as the work grows, so its cost and its size are
//! bounded whatever the keys are. The commander keeps the last seconds of all nodes' evidence.

use std::collections::{BTreeMap, VecDeque};
use std::iter::Sum;

use bytes::Bytes;
use keyval_messages::node::evidence::{Combination, EvidenceReport, Examples, Shape, Usage};
use keyval_types::Instant;

use super::family::combination_of;
use super::sample::{scramble, thin};

/// After this many examined transactions, only half as many are examined.
const SAMPLES_PER_LEVEL: u32 = 64;

/// The same in a packed mesh, whose transactions are so cheap that examining one adds a notable part.
const PACKED_SAMPLES_PER_LEVEL: u32 = 16;

/// Only the first keys of a transaction are examined.
const MAX_KEYS: usize = 64;

pub(super) const MAX_USAGES: usize = 256;

/// The limits on a report. It shares a connection with heartbeats, and must not delay them.
pub(super) const MAX_REPORTED_USAGES: usize = 64;
pub(super) const MAX_REPORTED_BYTES: usize = 24 << 10;

const PERIODS: usize = 4;
const PERIOD_SECONDS: u32 = 4;
pub(super) const WINDOW_SECONDS: u32 = PERIODS as u32 * PERIOD_SECONDS;

/// The key families that cross-range transactions, scripts and blocking pops have used together.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// Sorted by combination.
    usages: Vec<Usage>,
    recorded: u64,
    examined: u32,
}

impl From<Evidence> for EvidenceReport {
    fn from(Evidence { mut usages, .. }: Evidence) -> Self {
        let mut most = MAX_REPORTED_USAGES;
        while usages.len() > MAX_REPORTED_USAGES || usages.iter().map(Usage::bytes).sum::<usize>() > MAX_REPORTED_BYTES
        {
            thin(&mut usages, most, |usage| &mut usage.count);
            most = most * 3 / 4;
        }
        Self { usages, dropped: 0 }
    }
}

impl Evidence {
    /// Records that one transaction has used these keys, which lie in this many ranges.
    pub fn record(&mut self, keys: &[Bytes], ranges: u32) {
        if ranges < 2 || keys.len() < 2 {
            return;
        }
        if let Some(weight) = self.sample(SAMPLES_PER_LEVEL) {
            self.record_sample(keys, weight);
        }
    }

    /// Counts a transaction of a packed mesh. If it is to be examined, returns the weight for
    /// [`Evidence::record_sample`].
    #[inline]
    pub fn sample_packed(&mut self) -> Option<u64> {
        self.sample(PACKED_SAMPLES_PER_LEVEL)
    }

    #[inline]
    fn sample(&mut self, samples_per_level: u32) -> Option<u64> {
        self.recorded += 1;
        let weight = 1u64 << (self.examined / samples_per_level).min(30);
        if scramble(self.recorded) & (weight - 1) != 0 {
            return None;
        }
        self.examined = self.examined.saturating_add(1);
        Some(weight)
    }

    /// Records the keys of a transaction that stands for `weight` of them.
    pub fn record_sample(&mut self, keys: &[Bytes], weight: u64) {
        // Scripts get the empty key in place of one that they do not need.
        let keys: Vec<&Bytes> = keys.iter().take(MAX_KEYS).filter(|key| !key.is_empty()).collect();
        if !keys.is_empty() {
            self.add(combination_of(&keys), weight, keys.into_iter());
        }
    }

    /// Adds the evidence of another coordinator.
    pub fn merge(&mut self, other: Self) {
        other.usages.into_iter().for_each(|usage| self.add_usage(usage));
    }

    fn add_usage(&mut self, Usage { combination, count, examples }: Usage) {
        self.add(combination, count.min(u32::MAX.into()), examples.keys().iter());
    }

    fn add<'a>(&mut self, combination: Combination, count: u64, keys: impl Iterator<Item = &'a Bytes>) {
        let found = self.usages.binary_search_by(|usage| usage.combination.cmp(&combination));
        let index = found.unwrap_or_else(|index| {
            self.usages.insert(index, Usage { combination, count: 0, examples: Examples::default() });
            index
        });
        let usage = &mut self.usages[index];
        usage.count += count;
        if usage.combination.shape == Shape::Related {
            keys.for_each(|key| usage.examples.add(key));
        }
        if self.usages.len() > MAX_USAGES {
            thin(&mut self.usages, MAX_USAGES / 2, |usage| &mut usage.count);
        }
    }
}

/// The transactions in each period of the window, the newest first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts([u64; PERIODS]);

impl Counts {
    /// The transactions a second in the quietest period, so that a burst counts for nothing. One inner period may
    /// be empty, because a worker's heartbeat every five seconds skips one now and then.
    pub fn sustained(&self) -> f64 {
        let skipped = (1..PERIODS - 1).find(|period| self.0[*period] == 0);
        let counted = (0..PERIODS).filter(|period| Some(*period) != skipped).map(|period| self.0[period]);
        counted.min().unwrap_or(0) as f64 / f64::from(PERIOD_SECONDS)
    }

    /// The transactions a second since the period in which they began.
    pub fn average(&self) -> f64 {
        let periods = self.0.iter().rposition(|count| *count > 0).map_or(1, |oldest| oldest + 1);
        self.0.iter().sum::<u64>() as f64 / f64::from(periods as u32 * PERIOD_SECONDS)
    }
}

impl Sum for Counts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, more| Self(std::array::from_fn(|period| sum.0[period] + more.0[period])))
    }
}

/// The cross-range transactions that have used one combination of families.
#[derive(Clone, Debug)]
pub(super) struct Work {
    pub combination: Combination,
    pub counts: Counts,
}

impl Work {
    /// Adds up the counts of equal combinations.
    pub fn total(all: impl Iterator<Item = (Combination, Counts)>) -> Vec<Self> {
        let mut sums: BTreeMap<Combination, Counts> = BTreeMap::new();
        for (combination, counts) in all {
            let sum = sums.entry(combination).or_default();
            *sum = [*sum, counts].into_iter().sum();
        }
        sums.into_iter().map(|(combination, counts)| Self { combination, counts }).collect()
    }
}

/// The evidence that reached the commander in each of the last seconds, the newest first.
#[derive(Debug, Default)]
pub(super) struct Window(VecDeque<(u32, Evidence)>);

impl Window {
    pub fn record(&mut self, now: Instant, report: EvidenceReport) {
        if self.0.front().is_none_or(|(second, _)| *second != now.seconds()) {
            self.0.push_front((now.seconds(), Evidence::default()));
            self.0.truncate(WINDOW_SECONDS as usize);
        }
        let (_, evidence) = &mut self.0[0];
        let valid = report.usages.into_iter().take(MAX_REPORTED_USAGES).filter(|usage| usage.combination.is_valid());
        valid.for_each(|usage| evidence.add_usage(usage));
        if report.dropped > 0 {
            let examples = Examples::default();
            evidence.add_usage(Usage { combination: Combination::SCATTERED, count: report.dropped, examples });
        }
    }

    pub fn works(&self, now: Instant) -> Vec<Work> {
        let usages = self.0.iter().flat_map(|(second, evidence)| evidence.usages.iter().map(move |it| (*second, it)));
        Work::total(usages.filter_map(|(second, usage)| {
            let period = now.seconds().saturating_sub(second) / PERIOD_SECONDS;
            let mut counts = Counts::default();
            *counts.0.get_mut(period as usize)? = usage.count;
            Some((usage.combination.clone(), counts))
        }))
    }

    /// Keys that the transactions have used, the newest first.
    pub fn examples(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter().flat_map(|(_, evidence)| &evidence.usages).flat_map(|usage| usage.examples.keys())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_every_five_seconds_is_sustained_and_bursts_are_not() {
        let sustained = |counts| Counts(counts).sustained();
        assert_eq!([[1, 0, 1, 1], [1, 1, 0, 1]].map(sustained), [0.25; 2]);
        assert_eq!([[9, 9, 9, 0], [0, 9, 9, 9], [9, 0, 0, 9]].map(sustained), [0.0; 3]);
    }
}
