//! Estimates how long the oldest write has waited for replication or for the archive.
//!
//! Writes carry no time. So the worker samples how many were made and how many are confirmed, and the lag is the age of
//! the oldest sample that is not confirmed yet. It is too low by at most the time between two samples.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use keyval_types::{Instant, ShardId};

/// The most unconfirmed samples that are kept. Further writes are added to the newest sample, which can only overstate the lag.
const MAX_SAMPLES: usize = 64;

/// The lag of one sequence of writes.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The total number of writes at each sampling time, oldest first. Only samples with unconfirmed writes are kept.
    samples: VecDeque<(u64, Instant)>,
}

impl Lag {
    /// Adds a sample, and returns the lag.
    pub fn sample(&mut self, now: Instant, written: u64, confirmed: u64) -> Duration {
        // Drop the confirmed samples, and those above `written`: the count goes back when a range is recovered from an older copy.
        self.samples.retain(|(count, _)| (confirmed + 1..=written).contains(count));
        let is_full = self.samples.len() == MAX_SAMPLES;
        match self.samples.back_mut() {
            Some((count, _)) if is_full || *count == written => *count = written,
            _ if written > confirmed => self.samples.push_back((written, now)),
            _ => {}
        }
        self.samples.front().map_or(Duration::ZERO, |(_, at)| now.since(*at))
    }
}

/// How far the archive and the replicas are behind one worker's writes.
#[derive(Debug, Default)]
pub(super) struct Lags {
    pub archive: Lag,
    /// The replication lag of each shard that had unconfirmed writes at the last sample.
    replication: BTreeMap<ShardId, Lag>,
}

impl Lags {
    /// Samples the shards that the worker heads, each with its written and confirmed counts. Returns the number of
    /// unconfirmed writes and the longest lag.
    pub fn sample_replication(
        &mut self,
        now: Instant,
        shards: impl Iterator<Item = (ShardId, u64, u64)>,
    ) -> (u64, Duration) {
        let mut earlier = std::mem::take(&mut self.replication);
        let (mut writes, mut longest) = (0, Duration::ZERO);
        for (shard, written, confirmed) in shards.filter(|(_, written, confirmed)| written > confirmed) {
            let mut lag = earlier.remove(&shard).unwrap_or_default();
            longest = longest.max(lag.sample(now, written, confirmed));
            writes += written - confirmed;
            self.replication.insert(shard, lag);
        }
        (writes, longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    #[test]
    fn the_lag_is_the_age_of_the_oldest_unconfirmed_sample() {
        let mut lag = Lag::default();
        let samples = [(10, 10), (20, 10), (30, 15), (40, 20), (40, 40)];
        let lags: Vec<u64> = (0..)
            .zip(samples)
            .map(|(second, (written, confirmed))| lag.sample(at(second), written, confirmed).as_secs())
            .collect();
        assert_eq!(lags, [0, 0, 1, 1, 0]);
    }

    #[test]
    fn a_long_stall_is_measured_in_bounded_memory() {
        let mut lag = Lag::default();
        let last = (0..1000).map(|second| lag.sample(at(second), second + 1, 0)).last();
        assert_eq!((last, lag.samples.len()), (Some(Duration::from_secs(999)), MAX_SAMPLES));
    }

    #[test]
    fn the_slowest_shard_sets_the_replication_lag() {
        let mut lags = Lags::default();
        let [first, second] = [0, 1].map(keyval_types::RangeId).map(ShardId::starting_at);
        lags.sample_replication(at(0), [(first, 5, 4), (second, 7, 6)].into_iter());
        let stalled = lags.sample_replication(at(3), [(first, 9, 4), (second, 9, 8)].into_iter());
        assert_eq!(stalled, (6, Duration::from_secs(3)));
        assert_eq!(lags.sample_replication(at(4), [(second, 9, 9)].into_iter()), (0, Duration::ZERO));
    }
}
