//! When and how often a key was used, in four bytes: for who has to choose what to evict.
//!
//! Three bytes are the clock of the last use, in seconds, which comes round after 194 days; one is a counter after Morris
//! (1978), which counts on the less often the higher it is, and loses one for each minute without use: so it tells millions of
//! uses apart, and forgets. Each member counts what it sees itself; it is neither replicated nor part of any digest.

/// What a new key begins with, so that it is not the first to go.
const BEGIN: u8 = 5;
/// How much rarer the counter counts on with each step.
const RARITY: u32 = 10;
/// After so many seconds without use the counter has lost one.
const DECAY_S: u32 = 60;
/// Bits of the clock.
const CLOCK: u32 = 0x00ff_ffff;

/// When and how often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Access(pub u32);

impl Access {
    /// Of a key that is new.
    pub fn new(clock: u32) -> Self {
        Self::of(BEGIN, clock)
    }

    /// Of a key whose past use was elsewhere. The idle time is capped at half of the clock's period, so that it does not wrap soon.
    pub fn restored(clock: u32, idle_seconds: u64, frequency: Option<u8>) -> Self {
        Self::of(frequency.unwrap_or(BEGIN), clock.wrapping_sub(idle_seconds.min((CLOCK / 2).into()) as u32))
    }

    fn of(count: u8, clock: u32) -> Self {
        Self((u32::from(count) << 24) | (clock & CLOCK))
    }

    /// Used now. `chance` is any number: each value as likely as others.
    pub fn used(self, clock: u32, chance: u64) -> Self {
        let count = self.frequency(clock);
        let above = u32::from(count.saturating_sub(BEGIN));
        // Of 32 bits, for this is done at each read.
        let counts = (chance as u32).is_multiple_of(above * RARITY + 1);
        Self::of(count.saturating_add(counts.into()), clock)
    }

    /// Used now, which is not counted.
    pub fn seen(self, clock: u32) -> Self {
        Self::of(self.frequency(clock), clock)
    }

    /// Seconds since the last use.
    #[inline]
    pub fn idle(self, clock: u32) -> u32 {
        clock.wrapping_sub(self.0) & CLOCK
    }

    /// How often it was used, on a scale that grows ever more slowly.
    pub fn frequency(self, clock: u32) -> u8 {
        // By marks that the clock passes, or what is used twice a minute would never lose any.
        let passed = (clock & CLOCK) / DECAY_S;
        let last = (self.0 & CLOCK) / DECAY_S;
        let lost = if clock & CLOCK >= self.0 & CLOCK { passed - last } else { self.idle(clock) / DECAY_S };
        ((self.0 >> 24) as u8).saturating_sub(lost.min(255) as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_used_is_idle_and_forgotten() {
        let access = Access::new(100);
        assert_eq!((access.idle(100), access.frequency(100)), (0, BEGIN));
        assert_eq!((access.idle(160), access.frequency(160)), (60, BEGIN - 1));
        assert_eq!((access.idle(100 + 3_600), access.frequency(100 + 3_600)), (3_600, 0));
        // The clock comes round.
        let access = Access::new(CLOCK);
        assert_eq!((access.idle(CLOCK + 61), access.frequency(CLOCK + 61)), (61, BEGIN - 1));
    }

    #[test]
    fn what_is_used_more_often_counts_more() {
        let used = |times: u64| {
            let mut random = 1u64;
            (0..times).fold(Access::new(0), |access, _| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                access.used(0, random >> 33)
            })
        };
        let counts: Vec<u8> = [0, 100, 1_000, 10_000, 100_000].map(|times| used(times).frequency(0)).to_vec();
        assert!(counts.is_sorted_by(|one, next| one < next), "{counts:?}");
        assert!(counts[1] < 20 && counts[4] > 100, "{counts:?}");
        assert_eq!(used(10_000_000).frequency(0), 255);
    }
}
