//! A latency histogram with fixed buckets: one per microsecond up to 8, and then four per doubling.
//!
//! Every power of two is a bound, so a coarser histogram can be summed from this one.

/// The number of buckets. The last one ends at 134 seconds, and also takes everything longer.
pub const BUCKETS: usize = 104;

/// The buckets before this one are one microsecond wide.
const LINEAR: usize = 8;

/// How many calls took how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram(pub [u64; BUCKETS]);

impl Default for Histogram {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Histogram {
    /// The index of the bucket for a duration.
    #[inline]
    pub fn bucket(nanos: u64) -> usize {
        let below_us = nanos.saturating_sub(1) / 1000;
        if below_us < LINEAR as u64 {
            return below_us as usize;
        }
        let shift = below_us.ilog2() - 2;
        (4 * shift as usize + (below_us >> shift) as usize).min(BUCKETS - 1)
    }

    /// The inclusive upper bound of a bucket, in microseconds.
    pub fn bound_us(bucket: usize) -> u64 {
        if bucket < LINEAR { bucket as u64 + 1 } else { (5 + bucket as u64 % 4) << (bucket / 4 - 1) }
    }

    /// The upper bound in microseconds and the count of each bucket that is not empty, ascending.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().enumerate().filter(|(_, count)| **count > 0).map(|(index, count)| (Self::bound_us(index), *count))
    }

    /// The number of calls.
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The upper bound of the bucket that holds a percentile, in microseconds. Zero if there are no calls.
    pub fn percentile_us(&self, percent: f64) -> u64 {
        let (rank, mut seen) = ((percent / 100.0 * self.count() as f64).ceil() as u64, 0);
        let reaches_rank = |(_, count): &(u64, u64)| {
            seen += count;
            seen >= rank
        };
        self.buckets().find(reaches_rank).map_or(0, |(bound, _)| bound)
    }

    /// Adds the calls of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(count, other)| *count += other);
    }

    /// Removes the calls that `earlier` includes.
    pub fn subtract(&mut self, earlier: &Self) {
        self.0.iter_mut().zip(earlier.0).for_each(|(count, earlier)| *count = count.saturating_sub(earlier));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_ends_at_its_bound() {
        for bucket in 0..BUCKETS {
            let nanos = Histogram::bound_us(bucket) * 1000;
            assert_eq!([nanos, nanos + 1].map(Histogram::bucket), [bucket, (bucket + 1).min(BUCKETS - 1)]);
        }
        assert_eq!([0, u64::MAX].map(Histogram::bucket), [0, BUCKETS - 1]);
    }

    #[test]
    fn a_percentile_is_the_bound_of_its_bucket() {
        let mut histogram = Histogram::default();
        (histogram.0[Histogram::bucket(300)], histogram.0[Histogram::bucket(1_000_000)]) = (99, 1);
        assert_eq!([0.0, 50.0, 99.0, 99.9, 100.0].map(|it| histogram.percentile_us(it)), [1, 1, 1, 1024, 1024]);
    }
}
