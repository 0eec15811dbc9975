//! The election timeout and the node's election priority.
//!
//! raft-rs draws its timeout from the process's global random source, which would make simulations irreproducible. So its timer is set
//! never to fire, and this seeded one replaces it. The first timeout is 1 to 1.5 failure timeouts, and shorter for a node that reaches
//! more of its peers. A failed election is retried sooner, since there is no leader to disrupt. The retry comes at a random instant in a
//! window that doubles with each failure, which breaks ties. A vote needs a sync at the candidate and another at the voter, so on slow
//! disks both also wait for a multiple of the sync time that they have measured (guard H8 in docs/internals/protocol.md).
//!
//! Of two candidates with equal logs, the better connected one is preferred: a node refuses its vote to a candidate that reaches fewer
//! nodes than it does, and then campaigns soon itself. After a few failed elections it drops this preference, which must never leave the
//! mesh without a commander.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use keyval_messages::election::ElectionMessage;
use keyval_types::{Instant, NodeId, Term, Timing};

/// The number of raft-rs ticks in one failure timeout.
pub(super) const TICKS: u64 = 1_000;

/// After this many failed elections a node's priority drops to zero, so that it votes for any candidate with an up-to-date log.
const MAX_PRIORITY_ATTEMPTS: u32 = 3;
/// The width, in ticks, of the random delay before a failed election is first retried. It doubles with each retry, up to
/// `LAST_WINDOW`.
const FIRST_WINDOW: u64 = TICKS / 2;
const LAST_WINDOW: u64 = TICKS * 4;
/// A candidate that failed to win waits at least this many ticks before it campaigns again.
const MIN_RETRY_DELAY: u64 = TICKS / 4;
/// A sync extends the timeout if it takes this many ticks. The upper bound keeps one that has hung from stopping the elections.
const SLOW_SYNC: RangeInclusive<u64> = TICKS / 10..=TICKS * 20;

/// The election timer. Its random timeouts come from a seed, so that simulations are reproducible.
pub(super) struct ElectionTimer {
    rng: ChaCha8Rng,
    /// How many elections this node has started since it last had a commander.
    attempts: u32,
    /// The current election timeout, in ticks.
    timeout_ticks: u64,
    /// The ticks that slow disks add to the timeout of the current election.
    allowance: u64,
    /// The term and the time of this node's last request for votes, since it last had a commander.
    votes_requested: Option<(Term, Instant)>,
    /// The nodes that have granted that request.
    votes: BTreeSet<NodeId>,
    /// How long the latest response to that request has taken, which includes the voter's sync.
    vote_delay: Duration,
    /// The reachable roster members. Empty until the failure detector (`heartbeat`) first reports them.
    reachable: BTreeSet<NodeId>,
}

impl ElectionTimer {
    pub(super) fn new(seed: u64) -> Self {
        let mut timer = Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            attempts: 0,
            timeout_ticks: 0,
            allowance: 0,
            votes_requested: None,
            votes: BTreeSet::new(),
            vote_delay: Duration::ZERO,
            reachable: BTreeSet::new(),
        };
        timer.draw_timeout(1);
        timer
    }

    /// The number of ticks without contact with a commander after which this node campaigns.
    pub(super) fn timeout_ticks(&self) -> u64 {
        self.timeout_ticks + self.allowance
    }

    pub(super) fn on_votes_requested(&mut self, now: Instant, term: Term) {
        self.votes_requested = Some((term, now));
        self.votes.clear();
    }

    /// Records a voter's delay and its vote, also if the election has timed out meanwhile.
    pub(super) fn on_vote_response(&mut self, now: Instant, from: NodeId, response: &ElectionMessage) {
        if let Some((_, requested)) = self.votes_requested.filter(|(term, _)| *term == response.term) {
            self.vote_delay = now.since(requested);
            self.votes.extend((!response.reject).then_some(from));
        }
    }

    /// The other nodes that have voted for this one, if it has campaigned in `term` and has known no commander since.
    pub(super) fn votes_in(&self, term: Term) -> Option<&BTreeSet<NodeId>> {
        self.votes_requested.filter(|(requested_in, _)| *requested_in == term).map(|_| &self.votes)
    }

    /// Extends the current election's timeout if this node's disk or a voter's is slow. Returns whether it has.
    pub(super) fn allow_for_disks(&mut self, own_sync: Duration, timing: &Timing) -> bool {
        let sync = ticks(own_sync.max(self.vote_delay), timing).min(*SLOW_SYNC.end());
        let is_slow = SLOW_SYNC.contains(&sync);
        // A voter may have to finish another write first.
        self.allowance = if is_slow { self.rng.gen_range(2 * sync..=3 * sync) } else { 0 };
        is_slow
    }

    pub(super) fn set_reachable(&mut self, reachable: BTreeSet<NodeId>) {
        self.reachable = reachable;
    }

    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        self.reachable.contains(&node)
    }

    /// Resets the backoff, because a commander is known.
    pub(super) fn on_leader_contact(&mut self, roster_size: usize) {
        self.allowance = 0;
        self.votes_requested = None;
        self.vote_delay = Duration::ZERO;
        if self.attempts > 0 {
            self.attempts = 0;
            self.draw_timeout(roster_size);
        }
    }

    /// Counts an election that this node has started, and draws the random timeout after which it retries.
    pub(super) fn on_campaign(&mut self, roster_size: usize) {
        self.attempts += 1;
        self.allowance = 0;
        self.draw_timeout(roster_size);
    }

    /// Draws a short random delay, in ticks. A node that has refused its vote to a candidate that reaches fewer nodes campaigns
    /// itself after this delay.
    pub(super) fn draw_short_delay(&mut self) -> u64 {
        self.rng.gen_range(0..TICKS / 10)
    }

    /// This node's election priority: the number of nodes that it reaches, or zero after too many failed elections. The `lost`
    /// commander is not counted, because nodes notice its failure at different times.
    pub(super) fn priority(&self, lost: Option<NodeId>) -> i64 {
        if self.attempts >= MAX_PRIORITY_ATTEMPTS {
            return 0;
        }
        self.reachable.iter().filter(|node| Some(**node) != lost).count() as i64
    }

    fn draw_timeout(&mut self, roster_size: usize) {
        self.timeout_ticks = match self.attempts {
            0 => {
                // Wait one failure timeout, plus up to 10% for unreachable peers so that well-connected nodes campaign first, plus
                // up to 40% at random.
                let missed = roster_size.saturating_sub(self.reachable.len()).min(roster_size) as u64;
                let handicap =
                    if self.reachable.is_empty() { 0 } else { TICKS / 10 * missed / roster_size.max(1) as u64 };
                TICKS + handicap + self.rng.gen_range(0..=TICKS * 4 / 10)
            }
            failed => {
                let window = FIRST_WINDOW.saturating_mul(1 << (failed - 1).min(10)).min(LAST_WINDOW);
                MIN_RETRY_DELAY + self.rng.gen_range(0..=window)
            }
        };
    }
}

/// The number of whole ticks in a duration.
pub(super) fn ticks(span: Duration, timing: &Timing) -> u64 {
    (span.as_nanos() * u128::from(TICKS) / timing.failure_timeout.as_nanos().max(1)) as u64
}

/// The duration of `ticks`, rounded up so that all of them have elapsed after waiting that long.
pub(super) fn span(ticks: u64, timing: &Timing) -> Duration {
    let nanos = u128::from(ticks) * timing.failure_timeout.as_nanos();
    Duration::from_nanos(nanos.div_ceil(u128::from(TICKS)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_timeout_is_one_to_one_and_a_half_failure_timeouts() {
        for seed in 0..500 {
            let mut timer = ElectionTimer::new(seed);
            assert!((TICKS..=TICKS * 3 / 2).contains(&timer.timeout_ticks()));
            timer.set_reachable(BTreeSet::from([NodeId(1), NodeId(2)]));
            timer.on_campaign(9);
            timer.on_leader_contact(9);
            assert!((TICKS..=TICKS * 3 / 2).contains(&timer.timeout_ticks()));
        }
    }

    #[test]
    fn ticks_and_spans_agree() {
        for millis in [100, 333, 500, 7_001] {
            let timing = Timing { failure_timeout: Duration::from_millis(millis), ..Timing::default() };
            for count in [0, 1, 7, 999, 1_000, 123_456] {
                assert_eq!(ticks(span(count, &timing), &timing), count);
            }
        }
    }

    #[test]
    fn priority_drops_to_zero_after_repeated_failures() {
        let mut timer = ElectionTimer::new(1);
        timer.set_reachable(BTreeSet::from([NodeId(1), NodeId(2), NodeId(3)]));
        assert_eq!(timer.priority(Some(NodeId(3))), 2);
        for _ in 0..MAX_PRIORITY_ATTEMPTS {
            timer.on_campaign(3);
        }
        assert_eq!(timer.priority(None), 0);
        timer.on_leader_contact(3);
        assert_eq!(timer.priority(None), 3);
    }
}
