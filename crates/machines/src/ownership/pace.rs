//! Limits how many ranges start moving per second, according to the commander's `placement.budget`.
//!
//! Each chain change blocks the range's clients for a few milliseconds, and a move takes three changes. Rebalancing is therefore
//! paced, so that few requests hit a change and p99 latency barely rises. Moves off a draining node run at twice the rate, because an
//! operator is waiting. Ranges that are under-replicated, or have replicas only on departing nodes, are never paced.
//!
//! Empty and tiny ranges are not paced either. The commander learns the size of a range only once it is copied, so each series of moves
//! begins paced, and speeds up after a run of tiny ones. The rate at which a range's keys are streamed is limited in `chain::budget`.

use std::time::Duration;

use keyval_types::Instant;

/// The default `placement.budget`, in bytes per second.
const USUAL: u64 = 8 << 20;

/// The bytes charged for a move in addition to the range's data, because every node must apply its three dictionary changes.
const COST: u64 = 128 << 10;

/// Each moved byte is charged once per node that handles it: one sends it, one receives it and one frees it.
const AT_WORK: u64 = 3;

/// The minimum rate of moves, so that a small budget does not delay empty ranges for minutes.
const AT_LEAST_A_SECOND: u64 = 16;

/// The fewest moves that justify a round of changes. Each round creates a dictionary version, which makes all nodes write to disk and
/// scan their ranges at the same time.
const WORTH: u32 = 6;

/// Replaces `WORTH` for ranges of at least `COST` bytes. Their transfer also delays clients, so rounds should be rarer.
const WORTH_LADEN: u32 = 12;

/// Replaces `WORTH` while a node is draining or about to restart.
const WORTH_LEAVING: u32 = 4;

/// The most moves that may start at once after an idle period.
const AT_ONCE: u32 = 16;

/// The most unpaced repairs that one drone loads at a time. Each is streamed in bounded chunks, so this bounds the data in flight to
/// a new node, while hundreds of empty ranges still move per second.
const LOADING_EACH: usize = 16;

/// The most ranges that one drone loads at a time during a paced rebalance.
const MOVING_EACH: usize = 24;

/// The most ranges that one drone loads at a time without pacing. It is high so that streaming continues while ranges that have
/// caught up wait to be promoted.
const FREELY_EACH: usize = 64;

/// A range of at most this many bytes is tiny.
const TINY_BYTES: u64 = 4 << 10;

/// After this many tiny ranges in a row, the next ones are expected to be tiny too.
const TINY_RUN: u32 = 64;

/// The rate limiter for moves.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// Bytes per second. None is unlimited.
    budget: Option<u64>,
    /// A moving average of the size of recently copied ranges, in bytes.
    held: u64,
    /// How many of the latest copies in a row were tiny.
    tiny_run: u32,
    /// When the next move would start at the steady rate. Bursts may run ahead of it by `AT_ONCE` moves.
    next: Instant,
}

impl Default for Pace {
    fn default() -> Self {
        Self::of(Some(USUAL))
    }
}

impl Pace {
    /// Creates a limiter for a budget in bytes per second. None is unlimited.
    pub fn of(budget: Option<u64>) -> Self {
        Self { budget, held: 0, tiny_run: 0, next: Instant(0) }
    }

    /// The budget that applies now.
    fn limit(&self) -> Option<u64> {
        self.budget.filter(|_| !self.are_ranges_tiny())
    }

    fn are_ranges_tiny(&self) -> bool {
        self.tiny_run >= TINY_RUN
    }

    /// Nothing is left to move. The ranges may grow before the next move.
    pub fn finish(&mut self) {
        self.tiny_run = 0;
    }

    /// The time from one move to the next.
    fn step(&self) -> Option<Duration> {
        let each = (u128::from(COST) + u128::from(AT_WORK) * u128::from(self.held)) * 1_000_000_000
            / u128::from(self.limit()?.max(1));
        let most = 1_000_000_000 / AT_LEAST_A_SECOND;
        Some(Duration::from_nanos(u64::try_from(each).unwrap_or(most).min(most)))
    }

    /// Records the size of a range that was copied.
    pub fn learn(&mut self, bytes: u64) {
        self.held = self.held / 8 * 7 + bytes / 8;
        self.tiny_run = if bytes <= TINY_BYTES { self.tiny_run.saturating_add(1) } else { 0 };
    }

    /// Whether another move may start now; if so, charges it to the budget. `leaving` is for a move off a draining node.
    pub fn may_begin(&mut self, now: Instant, leaving: bool) -> bool {
        let Some(step) = self.step().map(|step| if leaving { step / 2 } else { step }) else { return true };
        let next = self.next.max(now);
        let may = next.since(now) < step * AT_ONCE;
        if may {
            self.next = next + step;
        }
        may
    }

    /// The time between rounds of non-urgent changes. `leaving` means that a node is draining or about to restart.
    pub fn round(&self, beat: Duration, leaving: bool) -> Duration {
        let worth = match self.held {
            _ if leaving => WORTH_LEAVING,
            ..COST => WORTH,
            _ => WORTH_LADEN,
        };
        self.step().map_or(beat / 2, |step| beat.max(step * worth))
    }

    /// Whether, without pacing, the joiners have enough ranges still being `streamed` that promoting those that have `caught_up` can
    /// wait. Every dictionary version takes time on all nodes that would otherwise go into copying.
    pub fn is_busy(&self, streamed: usize, caught_up: usize) -> bool {
        !self.is_limited() && streamed >= FREELY_EACH / 2 && streamed > caught_up
    }

    /// Whether moves are currently paced.
    pub fn is_limited(&self) -> bool {
        self.limit().is_some()
    }

    /// The most ranges that one drone loads at a time. `is_exempt` selects the limit for copies that are never paced.
    pub fn at_a_time(&self, is_exempt: bool) -> usize {
        match self.limit() {
            _ if is_exempt && !self.are_ranges_tiny() => LOADING_EACH,
            Some(_) => MOVING_EACH,
            None => FREELY_EACH,
        }
    }
}

/// The pause between rounds of non-urgent hand-overs, as a multiple of the last round's duration. A pipelining client is blocked
/// whenever any of its heads changes, so rounds should be rare rather than small. This keeps hand-overs out of the p99 latency.
const REST: u32 = 200;

/// The longest pause between rounds, so that heads are balanced soon after the replicas are.
const LONGEST_REST: Duration = Duration::from_secs(2);

/// Groups the hand-overs of a rebalance into rounds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rounds {
    /// When the current round began. None between rounds.
    since: Option<Instant>,
    /// When the last round ended.
    ended: Instant,
    /// The pause after the last round.
    rest: Duration,
}

impl Rounds {
    /// Whether a new round may begin. `leaving` is for heads on draining nodes, which pause a quarter as long.
    pub fn may_begin(&self, now: Instant, leaving: bool) -> bool {
        self.since.is_none() && self.ended + if leaving { self.rest / 4 } else { self.rest } <= now
    }

    /// Records that a head was told to park.
    pub fn begin(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// Records that no head is parked any more.
    pub fn end(&mut self, now: Instant) {
        if let Some(since) = self.since.take() {
            (self.ended, self.rest) = (now, (now.since(since) * REST).min(LONGEST_REST));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hand_overs_take_a_small_part_of_the_time() {
        let at = |ms: u64| Instant(0) + Duration::from_millis(ms);
        let mut rounds = Rounds::default();
        let begins = |rounds: &Rounds, ms: u64| rounds.may_begin(at(ms), false);
        assert!(begins(&rounds, 0));
        rounds.begin(at(0));
        rounds.begin(at(3));
        assert!(!begins(&rounds, 3));
        rounds.end(at(5));
        assert!(!begins(&rounds, 1_004) && begins(&rounds, 1_005));
        assert!(!rounds.may_begin(at(254), true) && rounds.may_begin(at(255), true), "somebody waits for a leaver");
        rounds.end(at(1_005));
        assert!(begins(&rounds, 1_005), "there was none");
        rounds.begin(at(1_005));
        rounds.end(at(2_005));
        assert!(!begins(&rounds, 4_004) && begins(&rounds, 4_005), "however long one took");
    }

    /// The number of moves that start in ten seconds, with one attempt per millisecond.
    fn in_ten_seconds(budget: Option<u64>, leaving: bool) -> usize {
        let mut pace = Pace::of(budget);
        let instants = (0..10_000).map(|ms| Instant(0) + Duration::from_millis(ms));
        instants.filter(|now| pace.may_begin(*now, leaving)).count()
    }

    #[test]
    fn the_budget_says_how_many_begin_to_move_and_twice_as_many_off_a_leaver() {
        let at_once = AT_ONCE as usize;
        assert_eq!(in_ten_seconds(Some(8 << 20), false), 640 + at_once);
        assert_eq!(in_ten_seconds(Some(8 << 20), true), 1_280 + at_once);
        assert_eq!(in_ten_seconds(Some(32 << 20), false), 2_560 + at_once);
        assert_eq!(in_ten_seconds(None, false), 10_000, "as often as it is asked");
    }

    #[test]
    fn what_ranges_hold_counts() {
        let mut pace = Pace::of(Some(8 << 20));
        let step = |pace: &Pace| pace.step().expect("a budget").as_millis();
        assert_eq!(step(&pace), 15);
        (0..50).for_each(|_| pace.learn(COST / 3));
        assert_eq!(step(&pace), 31);
        (0..50).for_each(|_| pace.learn(1 << 30));
        assert_eq!(step(&pace), 62, "some move all the same");
        (0..200).for_each(|_| pace.learn(TINY_BYTES + 1));
        assert_eq!(step(&pace), 17);
    }

    #[test]
    fn tiny_ranges_are_not_paced_until_a_larger_one_comes_or_the_moves_end() {
        let mut pace = Pace::default();
        let learn_tiny = |pace: &mut Pace| (0..TINY_RUN).for_each(|_| pace.learn(TINY_BYTES));
        assert!(pace.is_limited());
        learn_tiny(&mut pace);
        assert!(!pace.is_limited() && (0..1_000).all(|_| pace.may_begin(Instant(0), false)));
        pace.learn(TINY_BYTES + 1);
        assert!(pace.is_limited());
        learn_tiny(&mut pace);
        pace.finish();
        assert!(pace.is_limited());
    }

    #[test]
    fn rounds_are_rarer_where_few_ranges_may_begin_to_move() {
        let (beat, mut full) = (Duration::from_millis(100), Pace::of(Some(8 << 20)));
        assert_eq!((Pace::of(None).round(beat, false), full.round(beat, false)), (beat / 2, beat));
        (0..50).for_each(|_| full.learn(1 << 30));
        assert_eq!(full.round(beat, false), Duration::from_millis(750));
        assert_eq!(full.round(beat, true), Duration::from_millis(250));
    }

    #[test]
    fn a_tiny_budget_lets_some_begin_all_the_same() {
        assert_eq!(in_ten_seconds(Some(1), false), 160 + AT_ONCE as usize);
    }

    #[test]
    fn without_a_budget_or_with_copies_lacking_more_load_at_a_time() {
        assert_eq!((Pace::of(None).at_a_time(false), Pace::of(Some(1)).at_a_time(true)), (FREELY_EACH, LOADING_EACH));
        assert_eq!(Pace::of(Some(1)).at_a_time(false), MOVING_EACH);
    }
}
