//! Makes a node or a link that has failed wait before it is relied on again, longer after each
//! failure (guard H4 in docs/internals/protocol.md).
//!
//! A node becomes a replica again at once, because a missing copy is the greater risk, and waits
//! only to head ranges. But a replica that stalls blocks writes too. So a node that fails again
//! during its wait is replaced by other drones, if there are enough. A failed or slow disk counts as
//! a failure of its node. A link is avoided like a slow one during its wait.
//!
//! Nothing here is replicated: a new commander counts afresh.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_types::{Incarnation, Instant, Timing};

/// The wait after a first failure in failure timeouts, and its growth with each further one.
const FIRST_WAIT_TIMEOUTS: u32 = 10;
const GROWTH: u32 = 3;

/// The longest wait, in failure timeouts. A node's failures are forgotten once it has been well for
/// this long after its wait.
pub(in crate::ownership) const MAX_WAIT_TIMEOUTS: u32 = 1_200;

/// A node that has relapsed this often in a row is no longer caught up before a full copy. Each
/// catch-up restarts the copy that replaces it, which would otherwise never end.
const CHRONIC_RELAPSES: u32 = 5;

/// A node that was away for longer has probably missed more writes than a backlog holds.
const MAX_SHORT_ABSENCE: Duration = Duration::from_secs(60);

/// The nodes or the links that have failed lately.
#[derive(Debug)]
pub(super) struct Probations<Subject> {
    max_wait_timeouts: u32,
    records: BTreeMap<Subject, Record>,
}

#[derive(Debug)]
struct Record {
    failures: u32,
    /// How many failures in a row have begun during the wait after the one before.
    relapses: u32,
    /// When the last failure began.
    failed_at: Instant,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Failing(Incarnation),
    WaitingUntil(Instant),
    WellSince(Instant),
}

impl<Subject: Copy + Ord> Probations<Subject> {
    pub fn new(max_wait_timeouts: u32) -> Self {
        Self { max_wait_timeouts, records: BTreeMap::new() }
    }

    /// Takes a subject's current condition.
    pub fn update(
        &mut self,
        now: Instant,
        (subject, incarnation): (Subject, Incarnation),
        is_failing: bool,
        timing: &Timing,
    ) {
        let longest = timing.failure_timeout * self.max_wait_timeouts;
        let Some(record) = self.records.get_mut(&subject) else {
            let first = Record { failures: 1, relapses: 0, failed_at: now, state: State::Failing(incarnation) };
            self.records.extend(is_failing.then_some((subject, first)));
            return;
        };
        let before = record.state;
        match before {
            State::Failing(_) if is_failing => {}
            State::Failing(failed) => {
                // A new process has left the cause behind, unless it fails too.
                let failures = record.failures - u32::from(failed != incarnation);
                record.state = State::WaitingUntil(now + wait_after(failures, timing).min(longest));
            }
            State::WaitingUntil(_) | State::WellSince(_) if is_failing => {
                record.failures += 1;
                let is_relapse = matches!(before, State::WaitingUntil(until) if now < until);
                record.relapses = if is_relapse { record.relapses + 1 } else { 0 };
                record.failed_at = now;
                record.state = State::Failing(incarnation);
            }
            State::WaitingUntil(until) if now >= until => {
                record.relapses = 0;
                record.state = State::WellSince(now);
            }
            // The failure timeout has been lowered.
            State::WaitingUntil(until) if until > now + longest => record.state = State::WaitingUntil(now + longest),
            State::WellSince(since) if now.since(since) >= longest => {
                self.records.remove(&subject);
            }
            State::WaitingUntil(_) | State::WellSince(_) => {}
        }
    }

    /// Whether a subject is well again, but should not be relied on yet.
    pub fn is_waiting(&self, now: Instant, subject: Subject) -> bool {
        let record = self.records.get(&subject);
        record.is_some_and(|record| matches!(record.state, State::WaitingUntil(until) if now < until))
    }

    /// Whether a node keeps failing, so that it should hold no range either.
    pub fn has_relapsed(&self, subject: Subject) -> bool {
        self.records.get(&subject).is_some_and(|record| record.relapses > 0)
    }

    /// Whether a node fails so often that its copies are not worth catching up.
    pub fn is_chronic(&self, subject: Subject) -> bool {
        self.records.get(&subject).is_some_and(|record| record.relapses >= CHRONIC_RELAPSES)
    }

    /// Whether a node's last failure began so recently that it can probably catch up.
    pub fn has_failed_lately(&self, now: Instant, subject: Subject) -> bool {
        self.records.get(&subject).is_some_and(|record| now.since(record.failed_at) < MAX_SHORT_ABSENCE)
    }

    /// The subjects whose failures are remembered.
    pub fn subjects(&self) -> impl Iterator<Item = Subject> {
        self.records.keys().copied()
    }

    /// The subjects that are failing or waiting.
    pub fn distrusted(&self) -> impl Iterator<Item = Subject> {
        let records = self.records.iter().filter(|(_, record)| !matches!(record.state, State::WellSince(_)));
        records.map(|(subject, _)| *subject)
    }

    /// Forgets the failures of the subjects for which `is_kept` is false.
    pub fn retain(&mut self, is_kept: impl Fn(Subject) -> bool) {
        self.records.retain(|subject, _| is_kept(*subject));
    }
}

fn wait_after(failures: u32, timing: &Timing) -> Duration {
    let Some(earlier) = failures.checked_sub(1) else { return Duration::ZERO };
    timing.failure_timeout.saturating_mul(FIRST_WAIT_TIMEOUTS.saturating_mul(GROWTH.saturating_pow(earlier)))
}

#[cfg(test)]
mod tests {
    use keyval_types::NodeId;

    use super::*;

    const NODE: NodeId = NodeId(1);

    /// Fails the node at `second` as one incarnation, and returns it as another a second later.
    /// Returns its wait in seconds, and whether it has relapsed.
    fn fail(probations: &mut Probations<NodeId>, second: u64, failed: u64, returned: u64) -> (usize, bool) {
        let at = |second| Instant(0) + Duration::from_secs(second);
        let timing = Timing::default();
        probations.update(at(second), (NODE, Incarnation(failed)), true, &timing);
        probations.update(at(second + 1), (NODE, Incarnation(returned)), false, &timing);
        let wait = (second + 1..).take_while(|second| probations.is_waiting(at(*second), NODE)).count();
        (wait, probations.has_relapsed(NODE))
    }

    #[test]
    fn the_wait_grows_with_each_failure_up_to_a_limit() {
        let mut probations = Probations::new(MAX_WAIT_TIMEOUTS);
        let waits: Vec<usize> = (0..7).map(|count| fail(&mut probations, count * 3, 1, 1).0).collect();
        assert_eq!(waits, [5, 15, 45, 135, 405, 600, 600]);
    }

    #[test]
    fn a_lower_failure_timeout_lowers_the_limit_of_a_wait_that_has_begun() {
        let mut probations = Probations::new(MAX_WAIT_TIMEOUTS);
        for count in 0..7 {
            fail(&mut probations, count * 3, 1, 1);
        }
        let at = |second| Instant(0) + Duration::from_secs(second);
        let timing = Timing { failure_timeout: Duration::from_millis(100), ..Timing::default() };
        probations.update(at(20), (NODE, Incarnation(1)), false, &timing);
        assert_eq!([139, 140].map(|second| probations.is_waiting(at(second), NODE)), [true, false]);
    }

    #[test]
    fn only_a_failure_during_the_wait_is_a_relapse() {
        let mut probations = Probations::new(MAX_WAIT_TIMEOUTS);
        assert_eq!([0, 10, 20].map(|second| fail(&mut probations, second, 1, 1).1), [false, false, true]);
    }

    #[test]
    fn a_first_restart_costs_no_wait() {
        let mut probations = Probations::new(MAX_WAIT_TIMEOUTS);
        assert_eq!(fail(&mut probations, 0, 1, 2), (0, false));
        assert_eq!(fail(&mut probations, 3, 2, 3), (5, false));
    }

    #[test]
    fn old_failures_are_forgotten() {
        let mut probations = Probations::new(MAX_WAIT_TIMEOUTS);
        fail(&mut probations, 0, 1, 1);
        for second in [10, 700] {
            let now = Instant(0) + Duration::from_secs(second);
            probations.update(now, (NODE, Incarnation(1)), false, &Timing::default());
        }
        assert_eq!(fail(&mut probations, 701, 1, 1), (5, false));
    }
}
