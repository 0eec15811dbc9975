//! Issues the numbers of one sender's writes, and tracks its low-water mark.

use std::collections::VecDeque;

/// The numbers that a sender has issued. A *hold* keeps the low-water mark from passing the numbers that are issued while it lasts.
#[derive(Clone, Debug, Default)]
pub struct Numbers {
    next: u64,
    /// In ascending order. Most holds end in the order in which they began.
    holds: VecDeque<u64>,
}

impl Numbers {
    /// Begins a hold, and returns its name for [`Numbers::release`].
    #[inline]
    pub fn hold(&mut self) -> u64 {
        let hold = self.take(1);
        self.holds.push_back(hold);
        hold
    }

    /// Begins a further hold at a number that was issued under a hold which still lasts.
    pub fn hold_issued(&mut self, number: u64) -> u64 {
        assert!(self.low_water() <= number && number < self.next, "number {number} is not held");
        self.holds.insert(self.holds.partition_point(|hold| *hold < number), number);
        number
    }

    /// Ends a hold, because none of its commands will be sent again.
    #[inline]
    pub fn release(&mut self, hold: u64) {
        if self.holds.pop_front_if(|first| *first == hold).is_none() {
            self.holds.remove(self.holds.binary_search(&hold).expect("a hold ends once"));
        }
    }

    /// Issues `count` consecutive numbers, and returns the first. The caller must have a hold.
    #[inline]
    pub fn take(&mut self, count: u64) -> u64 {
        self.next += count;
        self.next - count
    }

    /// No command with a lower number will be sent again.
    #[inline]
    pub fn low_water(&self) -> u64 {
        self.holds.front().copied().unwrap_or(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_low_water_mark_stays_below_the_numbers_of_every_hold() {
        let mut numbers = Numbers::default();
        let (older, first) = (numbers.hold(), numbers.take(3));
        let (newer, second) = (numbers.hold(), numbers.take(1));
        assert!(numbers.low_water() <= first && first + 3 <= second);
        numbers.release(older);
        assert!((first + 3..=second).contains(&numbers.low_water()));
        numbers.release(newer);
        assert!(numbers.low_water() > second);
    }
}
