//! How soon ranges begin to move: as many a second as the commander's `placement.budget` has room for.
//!
//! Each change of a chain holds up its range's clients for some milliseconds, and a move takes three: so what merely moves is
//! held back, that few of all operations meet a change and their p99 hardly moves. Moves off a node that is to leave go at
//! twice the pace, for somebody waits for it. Never held back are ranges that have fewer copies than they should, or none on a node that stays.
//! Empty and tiny ranges are not paced either. The commander learns the size of a range only once it is copied, so each series of moves
//! begins paced, and speeds up after a run of tiny ones.
//! Not here: how fast the keys of a range are streamed (`machines::chain::budget`).

use std::time::Duration;

use keyval_types::Instant;

/// What `placement.budget` is where nobody says otherwise.
const USUAL: u64 = 8 << 20;

/// What a move is taken to cost of the budget beside what the range holds: its three changes of the dictionary and of the chain are
/// work for every node.
const COST: u64 = 128 << 10;

/// So many nodes have work with each byte of a range that moves: one sends it, one takes it, one frees it.
const AT_WORK: u64 = 3;

/// A small budget does not keep empty ranges from where they belong for minutes.
const AT_LEAST_A_SECOND: u64 = 16;

/// Each round of steps makes a version of the dictionary, for which every node writes to its disk and looks at its ranges, all at
/// once. So many moves at least are to be worth one.
const WORTH: u32 = 6;

/// The same where ranges hold more than a move costs beside that: clients wait behind their parts, too, so rounds are to be rarer.
const WORTH_LADEN: u32 = 12;

/// The same while somebody waits for a node to leave.
const WORTH_LEAVING: u32 = 4;

/// How many may begin at once after a rest.
const AT_ONCE: u32 = 16;

/// The most ranges that one drone loads at a time. Each is streamed in bounded chunks, so this bounds what a newcomer must
/// keep in flight, while empty ranges still move by the hundred in a second.
const LOADING_EACH: usize = 16;

/// The same for ranges that are merely moved.
const MOVING_EACH: usize = 24;

/// The same where nothing holds moves back. Those that have received all wait for the commander to let them serve: meanwhile others
/// are to be streamed.
const FREELY_EACH: usize = 64;

/// A range of at most this many bytes is tiny.
const TINY_BYTES: u64 = 4 << 10;

/// After this many tiny ranges in a row, the next ones are expected to be tiny too.
const TINY_RUN: u32 = 64;

/// Holds moves back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// So many bytes a second. None: nothing is held back.
    budget: Option<u64>,
    /// About what ranges took that were copied lately.
    held: u64,
    /// How many of the latest copies in a row were tiny.
    tiny_run: u32,
    /// When the next would begin if none had been held back.
    next: Instant,
}

impl Default for Pace {
    fn default() -> Self {
        Self::of(Some(USUAL))
    }
}

impl Pace {
    /// The pace of so many bytes a second; none: as fast as may be.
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

    /// A range was copied, and takes so many bytes.
    pub fn learn(&mut self, bytes: u64) {
        self.held = self.held / 8 * 7 + bytes / 8;
        self.tiny_run = if bytes <= TINY_BYTES { self.tiny_run.saturating_add(1) } else { 0 };
    }

    /// Whether one more range may begin to move now. `leaving`: off a node that is to leave.
    pub fn may_begin(&mut self, now: Instant, leaving: bool) -> bool {
        let Some(step) = self.step().map(|step| if leaving { step / 2 } else { step }) else { return true };
        let next = self.next.max(now);
        let may = next.since(now) < step * AT_ONCE;
        if may {
            self.next = next + step;
        }
        may
    }

    /// The time from one round of steps that nobody waits for to the next. `leaving`: a node is to leave.
    pub fn round(&self, beat: Duration, leaving: bool) -> Duration {
        let worth = match self.held {
            _ if leaving => WORTH_LEAVING,
            ..COST => WORTH,
            _ => WORTH_LADEN,
        };
        self.step().map_or(beat / 2, |step| beat.max(step * worth))
    }

    /// Whether joiners have enough to do without another round, where nothing holds moves back: while so many ranges are `streamed` to
    /// them, and so many have `caught_up`. A version of the dictionary takes from all nodes what would go into copies.
    pub fn is_busy(&self, streamed: usize, caught_up: usize) -> bool {
        !self.is_limited() && streamed >= FREELY_EACH / 2 && streamed > caught_up
    }

    /// Whether anything is held back at all.
    pub fn is_limited(&self) -> bool {
        self.limit().is_some()
    }

    /// The most ranges that one drone loads at a time. `is_exempt`: those that are never held back.
    pub fn at_a_time(&self, is_exempt: bool) -> usize {
        match self.limit() {
            _ if is_exempt && !self.are_ranges_tiny() => LOADING_EACH,
            Some(_) => MOVING_EACH,
            None => FREELY_EACH,
        }
    }
}

/// Between two rounds of hand-overs that can wait, so many times as long as the last one took: whoever sends commands in batches
/// waits for all of them while one head changes, so rounds are to be rare, not small. Then one command in a hundred meets none.
const REST: u32 = 200;

/// The longest such rest: all heads are where they should be soon after their copies are.
const LONGEST_REST: Duration = Duration::from_secs(2);

/// Gathers hand-overs of heads that merely move.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rounds {
    /// Since when the heads of this round are parked, or told to be.
    since: Option<Instant>,
    /// When the last one ended, and for how long it is rested since.
    ended: Instant,
    rest: Duration,
}

impl Rounds {
    /// Whether heads may be told to park now. `leaving`: those of nodes that are to leave, for which somebody waits: they rest a
    /// quarter as long.
    pub fn may_begin(&self, now: Instant, leaving: bool) -> bool {
        self.since.is_none() && self.ended + if leaving { self.rest / 4 } else { self.rest } <= now
    }

    /// Some are told.
    pub fn begin(&mut self, now: Instant) {
        self.since.get_or_insert(now);
    }

    /// None is parked any more.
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

    /// How many begin within ten seconds, if it is asked each millisecond.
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
