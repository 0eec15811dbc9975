//! Limits the bandwidth that a store spends on copying ranges to joining replicas (`placement.budget`). Under-replicated ranges get
//! more, and go first.
//!
//! Ranges take turns to send one message (*part*) each, so that clients hardly notice. A part is charged by the memory of its keys,
//! because many small keys are more work than their bytes suggest. A late turn shows that the host is overloaded, so the rate is
//! reduced until turns are on time again.
//!
//! A *repair*, the copy of an under-replicated range, never falls below its rate. While turns are on
//! time it sends more and more parts in each, so that only the clients' latency limits it.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_types::{Instant, RangeId};

/// If a range gets its turn to send later than scheduled by more than this, the host is overloaded. Timers alone are 1 or 2 ms late.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(3);

/// After this many sends in a row that were on schedule, one halving of the copy rate is undone.
const RECOVERY_TURNS: u32 = 8;

/// On an overloaded host, the copy rate is halved at most this many times.
const MAX_HALVINGS: u32 = 3;

/// The parts that a repair sends in one turn are doubled at most this many times.
const MAX_DOUBLINGS: u32 = 4;

/// A rate limiter for full copies, which decides which range sends its next message, and when.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    /// When the next message of a full copy may be sent.
    next: Instant,
    /// The ranges that wait to send, each with whether it is under-replicated. Under-replicated ranges come first.
    waiting: VecDeque<(RangeId, bool)>,
    /// The range whose turn it is to send.
    current: Option<RangeId>,
    /// How many times the copy rate is currently halved because the host is overloaded.
    halvings: u32,
    /// How many times the parts that a repair sends in one turn are currently doubled.
    doublings: u32,
    /// The parts that repairs have sent since the last delay.
    repair_parts: u32,
    /// The number of sends in a row that were on schedule, since the rate last changed.
    punctual_turns: u32,
}

impl Budget {
    /// Whether a range may send the next message of its full copy now. If not, the range is queued for a turn.
    pub(super) fn may_send(&mut self, now: Instant, range: RangeId, is_under_replicated: bool) -> bool {
        let has_turn = self.current == Some(range);
        let is_next = has_turn || self.current.is_none() && self.waiting.is_empty();
        let may = is_next && self.next <= now;
        if may && has_turn && self.repair_parts == 0 {
            self.adapt_rate(now.since(self.next));
        }
        if !may && !self.waiting.iter().any(|(known, _)| *known == range) {
            let place = if is_under_replicated {
                self.waiting.partition_point(|(_, is_under_replicated)| *is_under_replicated)
            } else {
                self.waiting.len()
            };
            self.waiting.insert(place, (range, is_under_replicated));
        }
        may
    }

    /// Delays the next send by the time that `bytes` take at the given rate. If a delay is already running, it is not extended.
    pub(super) fn spend(&mut self, now: Instant, bytes: usize, bytes_per_second: u64) {
        self.delay(now, bytes << self.halvings, bytes_per_second);
    }

    /// Like [`Budget::spend`] for a part of a repair. Only the last part of a turn delays the next.
    pub(super) fn spend_on_repair(&mut self, now: Instant, bytes: usize, bytes_per_second: u64) {
        self.repair_parts += 1;
        if self.repair_parts >= 1 << self.doublings {
            self.delay(now, bytes, bytes_per_second);
        }
    }

    fn delay(&mut self, now: Instant, bytes: usize, bytes_per_second: u64) {
        self.repair_parts = 0;
        if self.next <= now {
            let nanos = bytes as u128 * 1_000_000_000 / u128::from(bytes_per_second.max(1));
            let cost = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
            // Ordinary timer delay is credited back, or short turns would leave much of the budget unused.
            let late = Some(now.since(self.next)).filter(|late| self.current.is_some() && *late <= MAX_TIMER_DELAY);
            self.next = now + (cost - late.unwrap_or_default().min(cost / 2));
        }
    }

    /// Gives the turn to the next waiting range, if a turn is due.
    #[inline]
    pub fn next_range(&mut self, now: Instant) -> Option<RangeId> {
        let is_due = self.next <= now;
        self.current = self.waiting.pop_front_if(|_| is_due).map(|(range, _)| range);
        self.current
    }

    /// Halves the copy rate if a range's turn to send came late, and raises it again after enough punctual turns.
    fn adapt_rate(&mut self, late: Duration) {
        self.punctual_turns = if late > MAX_TIMER_DELAY { 0 } else { self.punctual_turns + 1 };
        if late > MAX_TIMER_DELAY {
            self.halvings = (self.halvings + 1).min(MAX_HALVINGS);
            self.doublings = self.doublings.saturating_sub(1);
        } else if self.punctual_turns >= RECOVERY_TURNS {
            self.halvings = self.halvings.saturating_sub(1);
            self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
            self.punctual_turns = 0;
        }
    }

    /// When the next waiting range gets its turn.
    #[inline]
    pub fn deadline(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 1_000;

    #[test]
    fn ranges_take_turns_and_sent_bytes_delay_the_next() {
        let mut budget = Budget::default();
        let at = |ms: u64| Instant(0) + Duration::from_millis(ms);
        let may = |budget: &mut Budget, ms: u64, range: u16| budget.may_send(at(ms), RangeId(range), false);
        assert!(may(&mut budget, 0, 1));
        budget.spend(at(0), 10, RATE);
        assert!(!may(&mut budget, 0, 1) && !may(&mut budget, 0, 2));
        assert_eq!((budget.deadline(), budget.next_range(at(9))), (Some(at(10)), None));
        // Range 3 asks just when a turn is due, but does not jump the queue.
        assert!(!may(&mut budget, 10, 3));
        assert_eq!(budget.next_range(at(10)), Some(RangeId(1)));
        assert!(may(&mut budget, 10, 1));
        budget.spend(at(10), 5, RATE);
        assert!(!may(&mut budget, 10, 1), "one part per turn");
        // Bytes sent out of turn do not delay the waiting ranges.
        budget.spend(at(12), 1_000, RATE);
        assert_eq!(budget.next_range(at(15)), Some(RangeId(2)));
        // Range 2 has nothing left to send, so the next range gets its turn at once.
        assert_eq!(budget.next_range(at(15)), Some(RangeId(3)));
        assert_eq!(budget.next_range(at(15)), Some(RangeId(1)));
        assert_eq!((budget.next_range(at(15)), budget.deadline()), (None, None));
    }

    #[test]
    fn under_replicated_ranges_go_first_in_order_of_arrival() {
        let mut budget = Budget::default();
        let now = Instant(0);
        budget.spend(now, 10, RATE);
        for (range, is_under_replicated) in [(1, false), (2, true), (3, false), (4, true)] {
            assert!(!budget.may_send(now, RangeId(range), is_under_replicated));
        }
        let later = now + Duration::from_millis(10);
        let order: Vec<u16> = std::iter::from_fn(|| budget.next_range(later)).map(|range| range.0).collect();
        assert_eq!(order, [2, 4, 1, 3]);
    }

    #[test]
    fn late_turns_reduce_the_rate_until_turns_are_punctual_again() {
        let mut budget = Budget::default();
        let mut now = Instant(0);
        let mut turn = |late: u64| {
            let before = budget.deadline().unwrap_or(now);
            now = before + Duration::from_millis(late);
            budget.next_range(now);
            assert!(budget.may_send(now, RangeId(1), false));
            budget.spend(now, 10, RATE);
            assert!(!budget.may_send(now, RangeId(1), false));
            budget.deadline().expect("it waits").since(now).as_millis()
        };
        assert_eq!((turn(0), turn(2)), (10, 8), "a timer's delay is credited back");
        assert_eq!((turn(4), turn(9), turn(4), turn(50)), (20, 40, 80, 80));
        let spans: Vec<u128> = (0..24).map(|_| 1 + turn(1)).collect();
        assert_eq!((spans[6], spans[7], spans[15], spans[23]), (80, 40, 20, 10));
    }

    #[test]
    fn a_repair_speeds_up_while_turns_are_punctual_and_never_falls_below_its_rate() {
        let mut budget = Budget::default();
        let mut turn = |late: u64| {
            let now = budget.deadline().unwrap_or_default() + Duration::from_millis(late);
            budget.next_range(now);
            let mut parts = 0;
            while budget.may_send(now, RangeId(1), true) {
                budget.spend_on_repair(now, 10, RATE);
                parts += 1;
            }
            assert_eq!(budget.deadline(), Some(now + Duration::from_millis(10)));
            parts
        };
        let parts: Vec<u32> = (0..50).map(|_| turn(0)).collect();
        assert_eq!([parts[0], parts[8], parts[16], parts[32], parts[49]], [1, 2, 4, 16, 16]);
        assert_eq!([9; 6].map(turn), [8, 4, 2, 1, 1, 1]);
    }

    #[test]
    fn an_idle_hour_allows_no_burst() {
        let mut budget = Budget::default();
        let later = Instant(0) + Duration::from_secs(3_600);
        budget.spend(later, 10, RATE);
        assert!(!budget.may_send(later, RangeId(1), false));
    }
}
