//! Limits how many ranges start moving per second, according to the commander's `placement.budget`.
//!
//! Each chain change blocks the range's clients for a few milliseconds, and a move takes three changes. Rebalancing is therefore
//! paced, so that few requests hit a change and p99 latency barely rises. Moves off a draining node run at twice the rate, because an
//! operator is waiting. Ranges that are under-replicated, or have replicas only on departing nodes, are never paced.
//!
//! Empty and tiny ranges are not paced either. The commander learns the size of a range only once it is copied, so each series of
//! moves begins paced, and speeds up after a run of tiny ones. The rate at which a range's keys are streamed is limited in
//! `downstream::budget` in `keyval_replication`.

use std::time::Duration;

use keyval_types::Instant;

/// The default `placement.budget`, in bytes per second.
const DEFAULT_BUDGET: u64 = 8 << 20;

/// The bytes charged to the budget for moving a range, in addition to its data, because every node must apply the move's three
/// chain changes.
const MOVE_OVERHEAD_BYTES: u64 = 128 << 10;

/// Each moved byte is charged once per node that handles it: one sends it, one receives it and one frees it.
const NODES_PER_MOVE: u64 = 3;

/// The minimum rate of moves, so that a small budget does not delay empty ranges for minutes.
const MIN_MOVES_PER_SECOND: u64 = 16;

/// How many range moves are batched into one round of chain changes. Each round creates a dictionary version, which makes all nodes
/// write to disk and scan their ranges at the same time.
const MOVES_PER_ROUND: u32 = 6;

/// The moves per batch of chain changes if ranges average at least `MOVE_OVERHEAD_BYTES`. Copying such ranges also delays clients,
/// so batches should be rarer.
const MOVES_PER_ROUND_LARGE: u32 = 12;

/// The moves per batch of chain changes while a node is draining or about to restart.
const MOVES_PER_ROUND_LEAVING: u32 = 4;

/// The most moves that may start at once after an idle period.
const MAX_BURST: u32 = 16;

/// The most urgent copies (exempt from the rate limit) that one drone loads at a time. Each is streamed in bounded chunks, so this
/// bounds the data in flight to a new node, while hundreds of empty ranges still move per second.
const MAX_LOADING_EXEMPT: usize = 16;

/// The most ranges that one drone loads at a time during a rate-limited rebalance.
const MAX_LOADING_PACED: usize = 24;

/// The most ranges that one drone loads at a time when moves are not rate-limited. It is high so that streaming continues while
/// ranges that have caught up wait to start serving.
const MAX_LOADING_UNPACED: usize = 64;

/// A range of at most this many bytes counts as tiny. Moves of tiny ranges are not rate-limited.
const TINY_BYTES: u64 = 4 << 10;

/// After this many copied ranges in a row were at most `TINY_BYTES`, the next ones are expected to be tiny too, and the rate limit
/// is lifted.
const TINY_RUN: u32 = 64;

/// Limits how many ranges start moving between drones per second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pacer {
    /// The budget for moving ranges, in bytes per second. None is unlimited.
    budget: Option<u64>,
    /// The budget does not apply, because the moves make room on drones that are filling up.
    pub is_lifted: bool,
    /// A moving average of the size of recently copied ranges, in bytes.
    average_bytes: u64,
    /// How many of the most recently copied ranges in a row were at most `TINY_BYTES`.
    tiny_run: u32,
    /// When the next move would start at the steady rate. Bursts may run ahead of it by `MAX_BURST` moves.
    next: Instant,
}

impl Default for Pacer {
    fn default() -> Self {
        Self::new(Some(DEFAULT_BUDGET))
    }
}

impl Pacer {
    /// Creates a limiter for a budget in bytes per second. None is unlimited.
    pub fn new(budget: Option<u64>) -> Self {
        Self { budget, is_lifted: false, average_bytes: 0, tiny_run: 0, next: Instant(0) }
    }

    /// The budget in bytes per second that applies now. None (unlimited) while the copied ranges are tiny.
    fn limit(&self) -> Option<u64> {
        self.budget.filter(|_| !self.is_lifted && !self.are_ranges_tiny())
    }

    fn are_ranges_tiny(&self) -> bool {
        self.tiny_run >= TINY_RUN
    }

    /// Called when no range is left to move. Forgets that the ranges were tiny, because they may grow before the next move.
    pub fn finish(&mut self) {
        self.tiny_run = 0;
    }

    /// The time between the starts of two range moves at the current budget. None if moves are not rate-limited.
    fn interval(&self) -> Option<Duration> {
        let each = (u128::from(MOVE_OVERHEAD_BYTES) + u128::from(NODES_PER_MOVE) * u128::from(self.average_bytes))
            * 1_000_000_000
            / u128::from(self.limit()?.max(1));
        let most = 1_000_000_000 / MIN_MOVES_PER_SECOND;
        Some(Duration::from_nanos(u64::try_from(each).unwrap_or(most).min(most)))
    }

    /// Records the size of a range that was copied.
    pub fn record_size(&mut self, bytes: u64) {
        self.average_bytes = self.average_bytes / 8 * 7 + bytes / 8;
        self.tiny_run = if bytes <= TINY_BYTES { self.tiny_run.saturating_add(1) } else { 0 };
    }

    /// Whether another move may start now; if so, charges it to the budget. `leaving` is for a move off a draining node.
    pub fn may_begin(&mut self, now: Instant, leaving: bool) -> bool {
        let Some(interval) = self.interval().map(|interval| if leaving { interval / 2 } else { interval }) else {
            return true;
        };
        let next = self.next.max(now);
        let may = next.since(now) < interval * MAX_BURST;
        if may {
            self.next = next + interval;
        }
        may
    }

    /// The time between batches of non-urgent chain changes. `leaving` means that a node is draining or about to restart.
    pub fn round_interval(&self, beat: Duration, leaving: bool) -> Duration {
        let moves = match self.average_bytes {
            _ if leaving => MOVES_PER_ROUND_LEAVING,
            ..MOVE_OVERHEAD_BYTES => MOVES_PER_ROUND,
            _ => MOVES_PER_ROUND_LARGE,
        };
        self.interval().map_or(beat / 2, |interval| beat.max(interval * moves))
    }

    /// Whether promoting the `caught_up` replicas can wait, because moves are not rate-limited and plenty of ranges are still being
    /// `streamed`. Every dictionary version takes time on all nodes that would otherwise go into copying.
    pub fn is_busy(&self, streamed: usize, caught_up: usize) -> bool {
        !self.is_limited() && streamed >= MAX_LOADING_UNPACED / 2 && streamed > caught_up
    }

    /// Whether range moves are currently rate-limited.
    pub fn is_limited(&self) -> bool {
        self.limit().is_some()
    }

    /// The most ranges that one drone loads at a time. `is_exempt` selects the limit for urgent copies, which are never
    /// rate-limited.
    pub fn loading_limit(&self, is_exempt: bool) -> usize {
        match self.limit() {
            _ if is_exempt && !self.are_ranges_tiny() => MAX_LOADING_EXEMPT,
            Some(_) => MAX_LOADING_PACED,
            None => MAX_LOADING_UNPACED,
        }
    }
}

/// The pause between batches of non-urgent head changes, as a multiple of the last batch's duration. A pipelining client is blocked
/// whenever any of its heads changes, so batches should be rare rather than small. This keeps head changes out of the p99 latency.
const PAUSE_FACTOR: u32 = 200;

/// The longest pause between batches of head changes, so that heads are balanced soon after the replicas are.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Groups the head changes (hand-overs) of a rebalance into batches, called rounds, with a pause after each.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HandOverRounds {
    /// When the current batch of head changes began. None between batches.
    since: Option<Instant>,
    /// When the last batch of head changes ended.
    ended: Instant,
    /// How long after `ended` the next batch of head changes may begin.
    pause: Duration,
}

impl HandOverRounds {
    /// Whether a new batch of head changes may begin. `leaving` is for heads on draining nodes, which wait a quarter as long.
    pub fn may_begin(&self, now: Instant, leaving: bool) -> bool {
        self.since.is_none() && self.ended + if leaving { self.pause / 4 } else { self.pause } <= now
    }

    /// Starts a batch of head changes, unless one is running. Called when a head is told to pause for a hand-over.
    pub fn begin(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// Ends the batch of head changes and computes the pause before the next. Called when no head is paused for a hand-over any
    /// more.
    pub fn end(&mut self, now: Instant) {
        if let Some(since) = self.since.take() {
            (self.ended, self.pause) = (now, (now.since(since) * PAUSE_FACTOR).min(MAX_PAUSE));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hand_over_rounds_take_a_small_fraction_of_the_time() {
        let at = |ms: u64| Instant(0) + Duration::from_millis(ms);
        let mut rounds = HandOverRounds::default();
        let begins = |rounds: &HandOverRounds, ms: u64| rounds.may_begin(at(ms), false);
        assert!(begins(&rounds, 0));
        rounds.begin(at(0));
        rounds.begin(at(3));
        assert!(!begins(&rounds, 3));
        rounds.end(at(5));
        assert!(!begins(&rounds, 1_004) && begins(&rounds, 1_005));
        assert!(!rounds.may_begin(at(254), true) && rounds.may_begin(at(255), true), "a drain shortens the pause");
        rounds.end(at(1_005));
        assert!(begins(&rounds, 1_005), "no round was in progress");
        rounds.begin(at(1_005));
        rounds.end(at(2_005));
        assert!(!begins(&rounds, 4_004) && begins(&rounds, 4_005), "the pause is capped");
    }

    /// The number of moves that start in ten seconds, with one attempt per millisecond.
    fn in_ten_seconds(budget: Option<u64>, leaving: bool) -> usize {
        let mut pacer = Pacer::new(budget);
        let instants = (0..10_000).map(|ms| Instant(0) + Duration::from_millis(ms));
        instants.filter(|now| pacer.may_begin(*now, leaving)).count()
    }

    #[test]
    fn the_budget_sets_the_move_rate_and_a_drain_doubles_it() {
        let burst = MAX_BURST as usize;
        assert_eq!(in_ten_seconds(Some(8 << 20), false), 640 + burst);
        assert_eq!(in_ten_seconds(Some(8 << 20), true), 1_280 + burst);
        assert_eq!(in_ten_seconds(Some(32 << 20), false), 2_560 + burst);
        assert_eq!(in_ten_seconds(None, false), 10_000, "every attempt succeeds");
    }

    #[test]
    fn larger_ranges_move_less_often() {
        let mut pacer = Pacer::new(Some(8 << 20));
        let interval = |pacer: &Pacer| pacer.interval().expect("a budget").as_millis();
        assert_eq!(interval(&pacer), 15);
        (0..50).for_each(|_| pacer.record_size(MOVE_OVERHEAD_BYTES / 3));
        assert_eq!(interval(&pacer), 31);
        (0..50).for_each(|_| pacer.record_size(1 << 30));
        assert_eq!(interval(&pacer), 62, "the minimum rate applies");
        (0..200).for_each(|_| pacer.record_size(TINY_BYTES + 1));
        assert_eq!(interval(&pacer), 17);
    }

    #[test]
    fn tiny_ranges_are_not_paced_until_a_larger_one_comes_or_the_moves_end() {
        let mut pacer = Pacer::default();
        let learn_tiny = |pacer: &mut Pacer| (0..TINY_RUN).for_each(|_| pacer.record_size(TINY_BYTES));
        assert!(pacer.is_limited());
        learn_tiny(&mut pacer);
        assert!(!pacer.is_limited() && (0..1_000).all(|_| pacer.may_begin(Instant(0), false)));
        pacer.record_size(TINY_BYTES + 1);
        assert!(pacer.is_limited());
        learn_tiny(&mut pacer);
        pacer.finish();
        assert!(pacer.is_limited());
    }

    #[test]
    fn rounds_are_rarer_where_few_ranges_may_begin_to_move() {
        let (beat, mut full) = (Duration::from_millis(100), Pacer::new(Some(8 << 20)));
        assert_eq!((Pacer::new(None).round_interval(beat, false), full.round_interval(beat, false)), (beat / 2, beat));
        (0..50).for_each(|_| full.record_size(1 << 30));
        assert_eq!(full.round_interval(beat, false), Duration::from_millis(750));
        assert_eq!(full.round_interval(beat, true), Duration::from_millis(250));
    }

    #[test]
    fn a_tiny_budget_still_allows_the_minimum_rate() {
        assert_eq!(in_ten_seconds(Some(1), false), 160 + MAX_BURST as usize);
    }

    #[test]
    fn the_loading_limit_depends_on_pacing_and_exemption() {
        assert_eq!(
            (Pacer::new(None).loading_limit(false), Pacer::new(Some(1)).loading_limit(true)),
            (MAX_LOADING_UNPACED, MAX_LOADING_EXEMPT)
        );
        assert_eq!(Pacer::new(Some(1)).loading_limit(false), MAX_LOADING_PACED);
    }
}
