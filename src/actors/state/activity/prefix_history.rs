//! The samples of the mesh's prefixes that this node has taken in the last hour.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_messages::node::usage::PrefixSample;

pub const PREFIX_SAMPLE_INTERVAL: Duration = Duration::from_secs(300);

const INTERVAL_MS: u64 = PREFIX_SAMPLE_INTERVAL.as_millis() as u64;

/// An hour, and the interval in which the sample of an hour ago may have been taken.
const MAX_AGE_MS: u64 = 3_600_000 + INTERVAL_MS;

/// The oldest sample is first.
#[derive(Default)]
pub struct PrefixHistory(VecDeque<PrefixSample>);

impl PrefixHistory {
    /// Keeps a sample unless the last one is recent.
    pub fn offer(&mut self, sample: PrefixSample) {
        self.expire(sample.at_ms);
        if self.0.back().is_none_or(|last| sample.at_ms >= last.at_ms + INTERVAL_MS) {
            self.0.push_back(sample);
        }
    }

    pub fn oldest(&mut self, now_ms: u64) -> Option<PrefixSample> {
        self.expire(now_ms);
        self.0.front().cloned()
    }

    fn expire(&mut self, now_ms: u64) {
        self.0.retain(|sample| now_ms.checked_sub(sample.at_ms).is_some_and(|age| age <= MAX_AGE_MS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_samples_leave_one_of_an_hour_ago_and_few_others() {
        let mut history = PrefixHistory::default();
        (0..=7_200).for_each(|second| history.offer(PrefixSample { at_ms: second * 1000, prefixes: Vec::new() }));
        assert_eq!(history.oldest(7_201_000).map(|sample| sample.at_ms), Some(3_600_000));
        assert_eq!(history.0.len(), 13);
        assert_eq!(history.oldest(1_000), None, "the clock was set back");
    }
}
