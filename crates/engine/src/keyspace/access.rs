//! The recency and frequency of a key's use, packed into four bytes, for LRU and LFU eviction.
//!
//! Three bytes hold the time of the last use in seconds, which wraps after 194 days. One byte is a logarithmic counter (Morris,
//! 1978): the higher it is, the less likely a use increments it, and it decays by one for each minute without use. Each replica
//! tracks the uses that it sees, and a sample of the others' reads. This data is in no digest.

/// The LFU counter of a new key. It is above zero so that new keys are not evicted first.
const INITIAL_COUNT: u8 = 5;
/// How fast increments become less likely as the LFU counter grows, like Redis's `lfu-log-factor`.
const LOG_FACTOR: u32 = 10;
/// A key's LFU counter decays by one in this many seconds without use.
const DECAY_S: u32 = 60;
const CLOCK_MASK: u32 = 0x00ff_ffff;

/// A key's eviction data: the LFU counter in the top byte, and the time of its last use in seconds in the other three.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Access(pub u32);

impl Access {
    pub fn new(clock: u32) -> Self {
        Self::pack(INITIAL_COUNT, clock)
    }

    /// Builds the access data from a given idle time and frequency, as `RESTORE` supplies them. The idle time is capped at half the
    /// period of the 24-bit clock, so that it does not wrap around soon.
    pub fn restored(clock: u32, idle_seconds: u64, frequency: Option<u8>) -> Self {
        Self::pack(
            frequency.unwrap_or(INITIAL_COUNT),
            clock.wrapping_sub(idle_seconds.min((CLOCK_MASK / 2).into()) as u32),
        )
    }

    fn pack(count: u8, clock: u32) -> Self {
        Self((u32::from(count) << 24) | (clock & CLOCK_MASK))
    }

    /// Records a use of the key: updates its time, and increments the LFU counter by chance. `random` must be uniformly distributed.
    pub fn used(self, clock: u32, random: u64) -> Self {
        let count = self.frequency(clock);
        let above = u32::from(count.saturating_sub(INITIAL_COUNT));
        // A 32-bit division is cheaper than a 64-bit one, and this runs on every read.
        let increments = (random as u32).is_multiple_of(above * LOG_FACTOR + 1);
        Self::pack(count.saturating_add(increments.into()), clock)
    }

    /// Updates the time of the key's last use without incrementing its LFU counter.
    pub fn seen(self, clock: u32) -> Self {
        Self::pack(self.frequency(clock), clock)
    }

    /// Seconds since the last use.
    #[inline]
    pub fn idle(self, clock: u32) -> u32 {
        clock.wrapping_sub(self.0) & CLOCK_MASK
    }

    /// The key's logarithmic LFU counter, reduced by the decay since its last use.
    pub fn frequency(self, clock: u32) -> u8 {
        // The counter loses one for each minute boundary crossed since the last use. If it lost one per full idle minute instead, a
        // key used twice a minute would never decay.
        let passed = (clock & CLOCK_MASK) / DECAY_S;
        let last = (self.0 & CLOCK_MASK) / DECAY_S;
        let lost = if clock & CLOCK_MASK >= self.0 & CLOCK_MASK { passed - last } else { self.idle(clock) / DECAY_S };
        ((self.0 >> 24) as u8).saturating_sub(lost.min(255) as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unused_key_grows_idle_and_its_counter_decays() {
        let access = Access::new(100);
        assert_eq!((access.idle(100), access.frequency(100)), (0, INITIAL_COUNT));
        assert_eq!((access.idle(160), access.frequency(160)), (60, INITIAL_COUNT - 1));
        assert_eq!((access.idle(100 + 3_600), access.frequency(100 + 3_600)), (3_600, 0));
        // Idle time and decay stay correct when the 24-bit clock wraps around.
        let access = Access::new(CLOCK_MASK);
        assert_eq!((access.idle(CLOCK_MASK + 61), access.frequency(CLOCK_MASK + 61)), (61, INITIAL_COUNT - 1));
    }

    #[test]
    fn the_counter_grows_logarithmically_with_use() {
        let used = |times: u64| {
            let mut random = 1u64;
            (0..times).fold(Access::new(0), |access, _| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                access.used(0, random >> 33)
            })
        };
        let increments: Vec<u8> = [0, 100, 1_000, 10_000, 100_000].map(|times| used(times).frequency(0)).to_vec();
        assert!(increments.is_sorted_by(|one, next| one < next), "{increments:?}");
        assert!(increments[1] < 20 && increments[4] > 100, "{increments:?}");
        assert_eq!(used(10_000_000).frequency(0), 255);
    }
}
