//! The election timeout and the node's election priority.
//!
//! raft-rs draws its timeout from the process's global random source, which would make simulations irreproducible. So its timer is set
//! never to fire, and this seeded one replaces it. The first timeout is 1 to 1.5 failure timeouts, and shorter for a node that reaches
//! more of its peers. A failed election is retried sooner, since there is no leader to disrupt. The retry comes at a random instant in a
//! window that doubles with each failure, which breaks ties and gives slow disks time.
//!
//! Of two candidates with equal logs, the better connected one is preferred: a node refuses its vote to a candidate that reaches fewer
//! nodes than it does, and then campaigns soon itself. After a few failed elections it drops this preference, which must never leave the
//! mesh without a commander.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use keyval_types::{NodeId, Timing};

/// The number of raft-rs ticks in one failure timeout.
pub(super) const TICKS: u64 = 1_000;

/// After this many failed elections a node's priority drops to zero, so that it votes for any candidate with an up-to-date log.
const INSISTENT_ROUNDS: u32 = 3;
/// The random window of the first retry, in ticks. It doubles with each further retry, up to `LAST_WINDOW`.
const FIRST_WINDOW: u64 = TICKS / 2;
const LAST_WINDOW: u64 = TICKS * 4;
/// A failed candidate waits at least this long, in ticks.
const PAUSE: u64 = TICKS / 4;

/// The seeded election timer.
pub(super) struct Patience {
    rng: ChaCha8Rng,
    /// How many elections this node has started since it last had a commander.
    rounds: u32,
    /// The current election timeout, in ticks.
    limit: u64,
    /// The reachable roster members. Empty until the heartbeat machine first reports them.
    hears: BTreeSet<NodeId>,
}

impl Patience {
    pub(super) fn new(seed: u64) -> Self {
        let mut patience = Self { rng: ChaCha8Rng::seed_from_u64(seed), rounds: 0, limit: 0, hears: BTreeSet::new() };
        patience.draw(1);
        patience
    }

    /// The number of ticks without contact with a commander after which this node campaigns.
    pub(super) fn limit(&self) -> u64 {
        self.limit
    }

    pub(super) fn set_hears(&mut self, hears: BTreeSet<NodeId>) {
        self.hears = hears;
    }

    pub(super) fn hears(&self, node: NodeId) -> bool {
        self.hears.contains(&node)
    }

    /// Resets the backoff, because a commander is known.
    pub(super) fn calm(&mut self, roster: usize) {
        if self.rounds > 0 {
            self.rounds = 0;
            self.draw(roster);
        }
    }

    /// Counts an attempt and draws the timeout for its retry.
    pub(super) fn stand(&mut self, roster: usize) {
        self.rounds += 1;
        self.draw(roster);
    }

    /// Draws a short delay, in ticks. A node that has refused a worse connected candidate campaigns itself after this delay.
    pub(super) fn hasten(&mut self) -> u64 {
        self.rng.gen_range(0..TICKS / 10)
    }

    /// The number of reachable nodes, or zero after too many failed elections. The lost commander is not counted, because nodes notice its
    /// failure at different times.
    pub(super) fn preference(&self, lost: Option<NodeId>) -> i64 {
        if self.rounds >= INSISTENT_ROUNDS {
            return 0;
        }
        self.hears.iter().filter(|node| Some(**node) != lost).count() as i64
    }

    fn draw(&mut self, roster: usize) {
        self.limit = match self.rounds {
            0 => {
                // A fifth of the window is a penalty for unreachable peers, and the rest is random.
                let missed = roster.saturating_sub(self.hears.len()).min(roster) as u64;
                let handicap = if self.hears.is_empty() { 0 } else { TICKS / 10 * missed / roster.max(1) as u64 };
                TICKS + handicap + self.rng.gen_range(0..=TICKS * 4 / 10)
            }
            failed => {
                let window = FIRST_WINDOW.saturating_mul(1 << (failed - 1).min(10)).min(LAST_WINDOW);
                PAUSE + self.rng.gen_range(0..=window)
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
    fn timeouts_lie_between_t_and_one_and_a_half() {
        for seed in 0..500 {
            let mut patience = Patience::new(seed);
            assert!((TICKS..=TICKS * 3 / 2).contains(&patience.limit()));
            patience.set_hears(BTreeSet::from([NodeId(1), NodeId(2)]));
            patience.stand(9);
            patience.calm(9);
            assert!((TICKS..=TICKS * 3 / 2).contains(&patience.limit()));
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
    fn who_failed_often_insists_on_nothing() {
        let mut patience = Patience::new(1);
        patience.set_hears(BTreeSet::from([NodeId(1), NodeId(2), NodeId(3)]));
        assert_eq!(patience.preference(Some(NodeId(3))), 2);
        for _ in 0..INSISTENT_ROUNDS {
            patience.stand(3);
        }
        assert_eq!(patience.preference(None), 0);
        patience.calm(3);
        assert_eq!(patience.preference(None), 3);
    }
}
