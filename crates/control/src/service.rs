//! Whether commands on this node succeed (guard H5 in docs/internals/protocol.md). `/health` and
//! status follow from that, so they also show faults that nobody has thought of. A node that serves
//! passes, whatever else is wrong: a fault that all nodes share must not take them all out.
//!
//! A load balancer sends no commands to a node that it has taken out. So the node sends a read of
//! its own once per failure timeout, on the path of its clients' commands. It also watches how
//! those end and how long they wait, because writes can fail while reads succeed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_messages::node::HealthProblem;
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_types::{Instant, NodeId, RangeId, Timing};

use crate::poor_links::PoorLinks;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;

/// Commands must have failed for this many failure timeouts, which is longer than a failover takes.
const FAILING_TIMEOUTS: u32 = 4;

/// The outcomes of clients' commands count for this many failure timeouts. A command may take five
/// to fail, so this covers two failures of one client.
const WINDOW_TIMEOUTS: u32 = 12;

/// Writes are reported once they have waited for this long, and for longer than a failover takes.
const MIN_REPORTED_WAIT: Duration = Duration::from_secs(3);

/// Commands keep failing if at least one fails for this many that succeed.
const SUCCESSES_PER_FAILURE: u64 = 10;

/// How many of the clients' data commands have ended since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// Without an error.
    pub served: u64,
    /// With an error which says that the mesh could not serve them.
    pub failed: u64,
}

/// The client's write that has waited longest among those that are unanswered.
#[derive(Clone, Copy, Debug)]
pub struct LongestWait {
    /// When it began to wait.
    pub since: Instant,
    /// Whether some node is busy with a large value or a long command, which may explain the wait.
    pub is_mesh_busy: bool,
}

/// Watches the outcomes of one node's commands.
#[derive(Debug)]
pub struct ServiceMonitor {
    /// When a read of the monitor or a client's command last succeeded.
    last_success: Instant,
    /// Whether the monitor's latest read was served. None before the first has ended.
    was_served: Option<bool>,
    /// The range of that success, until it is read again.
    served_range: Option<RangeId>,
    rounds: usize,
    /// The clients' totals at each change in the number of failures within the window.
    failures: VecDeque<(Instant, Outcomes)>,
    totals: Outcomes,
    /// When a client's command last succeeded.
    last_served: Instant,
    /// Present while a write has waited for long enough to be reported.
    long_wait: Option<LongestWait>,
}

impl ServiceMonitor {
    /// The monitor of a node that starts now.
    pub fn new(now: Instant) -> Self {
        Self {
            last_success: now,
            was_served: None,
            served_range: None,
            rounds: 0,
            failures: VecDeque::new(),
            totals: Outcomes::default(),
            last_served: now,
            long_wait: None,
        }
    }

    /// The reads to send now: one while they succeed, and otherwise one for each head.
    pub fn next_reads(&mut self, dictionary: &Dictionary) -> Vec<RangeRequest> {
        let read = |range| RangeRequest::without_command(range, RangeOperation::KeyCount, false);
        if let Some(range) = self.served_range.take() {
            return vec![read(range)];
        }
        // The ranges take turns, because a long script may hold up a single one.
        self.rounds += 1;
        let mut heads = BTreeSet::new();
        let ranges = dictionary.sharded().chain(dictionary.sharded()).skip(self.rounds % dictionary.sharded_ranges());
        let chosen = ranges.filter(|(_, chain)| heads.insert(chain.head().map(|head| head.node)));
        chosen.map(|(range, _)| read(range)).collect()
    }

    /// Takes the outcome of one of those reads.
    pub fn on_read(&mut self, now: Instant, range: RangeId, is_served: bool) {
        self.was_served = Some(is_served);
        if is_served {
            self.last_success = now;
            self.served_range = Some(range);
        }
    }

    /// Takes the clients' totals.
    pub fn on_outcomes(&mut self, now: Instant, totals: Outcomes, timing: &Timing) {
        if totals.failed > self.totals.failed {
            self.failures.push_back((now, totals));
        }
        // On an overloaded node the monitor's reads may time out while clients are served.
        if totals.served > self.totals.served {
            self.last_success = now;
            self.last_served = now;
        }
        self.totals = totals;
        self.failures.retain(|(at, _)| now.since(*at) < timing.failure_timeout * WINDOW_TIMEOUTS);
    }

    /// Takes the longest wait of a client's write.
    pub fn on_wait(&mut self, now: Instant, longest: Option<LongestWait>, timing: &Timing) {
        let limit = MIN_REPORTED_WAIT.max(timing.failure_timeout * FAILING_TIMEOUTS);
        self.long_wait = longest.filter(|wait| now.since(wait.since) >= limit);
    }

    /// The problem to report, if writes have waited for long.
    pub fn waiting_writes(&self) -> Option<HealthProblem> {
        self.long_wait.map(|LongestWait { is_mesh_busy, .. }| HealthProblem::WaitingWrites { is_mesh_busy })
    }

    /// Takes the clients' totals, without counting any failure so far.
    pub fn forget_outcomes(&mut self, totals: Outcomes) {
        self.totals = totals;
        self.failures.clear();
        self.long_wait = None;
    }

    /// Whether the latest read has shown that this node serves.
    pub fn is_serving(&self) -> bool {
        self.was_served == Some(true)
    }

    /// The problem to report, if commands keep failing.
    pub fn problem(&self, now: Instant, timing: &Timing) -> Option<HealthProblem> {
        if planted::is(Bug::HealthByCauses) {
            return None;
        }
        let limit = timing.failure_timeout * FAILING_TIMEOUTS;
        let are_all_waiting =
            self.long_wait.is_some_and(|wait| !wait.is_mesh_busy) && now.since(self.last_served) >= limit;
        if are_all_waiting || self.was_served == Some(false) && now.since(self.last_success) >= limit {
            return Some(HealthProblem::FailingCommands { is_total: true });
        }
        let (began, before) = self.failures.front()?;
        let (latest, _) = self.failures.back()?;
        // Each failure has taken time too, so two rounds of them without a success between are enough.
        let unrelieved = self.failures.iter().find(|(_, then)| then.served == self.totals.served);
        if unrelieved.is_some_and(|(first, _)| latest.since(*first) >= limit / 2 && now.since(*first) >= limit * 3 / 4)
        {
            return Some(HealthProblem::FailingCommands { is_total: true });
        }
        let served = self.totals.served.saturating_sub(before.served);
        let failed = self.totals.failed - before.failed;
        let keeps_failing = latest.since(*began) >= limit && failed * SUCCESSES_PER_FAILURE >= served;
        keeps_failing.then_some(HealthProblem::FailingCommands { is_total: served == 0 })
    }
}

/// The bad links among the nodes that are listed as up, or that are known to run from a report
/// by them or about them.
pub fn known_poor_links(dictionary: &Dictionary, problems: &BTreeMap<NodeId, Vec<HealthProblem>>) -> PoorLinks {
    let is_heard = |name: &str| {
        let mut all = problems.values().flatten();
        all.any(|problem| matches!(problem, HealthProblem::PoorLink(peer, _) if peer == name))
    };
    let running = dictionary.roster.values().filter(|member| {
        member.serves() || !member.is_dead() && (problems.contains_key(&member.node.id) || is_heard(&member.node.name))
    });
    PoorLinks::new(dictionary, problems, running.map(|member| member.node.id).collect())
}

/// Whether `me` is out of touch with the majority, so that other nodes may serve where it cannot.
pub fn is_cut_off(published: &Published, me: NodeId, problems: &BTreeMap<NodeId, Vec<HealthProblem>>) -> bool {
    published.commander.is_none() || known_poor_links(&published.dictionary, problems).is_isolated(me)
}

/// Why clients should use another node than `me`, given the problems of all nodes and
/// [`ServiceMonitor::is_serving`]. Empty if the node serves.
pub fn obstacles(
    published: &Published,
    me: NodeId,
    is_serving: bool,
    problems: &BTreeMap<NodeId, Vec<HealthProblem>>,
) -> Vec<String> {
    let dictionary = &published.dictionary;
    let heads_ranges = |name: &str| {
        let mut named = dictionary.roster.values().filter(|peer| peer.node.name == name);
        named.any(|peer| dictionary.replica_counts(peer.node.id).headed > 0)
    };
    let is_obstacle = |problem: &&HealthProblem| match problem {
        HealthProblem::BrokenLink(peer) => heads_ranges(peer),
        HealthProblem::FailingCommands { is_total } => *is_total,
        // The other end may be at fault.
        HealthProblem::PoorLink(..) => false,
        HealthProblem::WaitingWrites { .. } | HealthProblem::HasClients => false,
        // If these keep commands from succeeding, the monitor finds that out.
        HealthProblem::ArchiveFailed | HealthProblem::SlowDisk { .. } | HealthProblem::Other(_) => {
            planted::is(Bug::HealthByFaults)
        }
    };
    let own = problems.get(&me).into_iter().flatten();
    let mut obstacles: Vec<String> = own.filter(is_obstacle).map(ToString::to_string).collect();
    // Complete chains serve without a commander.
    if published.commander.is_none() && !is_serving {
        obstacles.push("no commander is known".into());
    }
    let needs_peers = || dictionary.chains.iter().any(|chain| chain.serving().any(|replica| replica.node != me));
    if known_poor_links(dictionary, problems).is_isolated(me) && needs_peers() && !planted::is(Bug::HealthByCauses) {
        obstacles.push("this node has no usable link to most others".into());
    }
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(0) + Duration::from_millis(ms)
    }

    fn failing(is_total: bool) -> Option<HealthProblem> {
        Some(HealthProblem::FailingCommands { is_total })
    }

    /// The problem at the time of the last of these totals of served and failed commands.
    fn problem_after(readings: &[(u64, u64, u64)]) -> Option<HealthProblem> {
        let timing = Timing::default();
        let mut monitor = ServiceMonitor::new(at(0));
        for (ms, served, failed) in readings.iter().copied() {
            monitor.on_outcomes(at(ms), Outcomes { served, failed }, &timing);
        }
        monitor.problem(at(readings.last()?.0), &timing)
    }

    #[test]
    fn reads_that_only_wait_are_no_failure() {
        let timing = Timing::default();
        let mut monitor = ServiceMonitor::new(at(0));
        assert_eq!(monitor.problem(at(30_000), &timing), None);
        monitor.on_read(at(30_000), RangeId(1), false);
        assert_eq!(monitor.problem(at(30_000), &timing), failing(true));
    }

    #[test]
    fn a_node_that_serves_clients_is_not_failing() {
        let timing = Timing::default();
        let mut monitor = ServiceMonitor::new(at(0));
        monitor.on_outcomes(at(9_000), Outcomes { served: 5, failed: 0 }, &timing);
        monitor.on_read(at(9_100), RangeId(1), false);
        assert_eq!(monitor.problem(at(9_500), &timing), None);
    }

    #[test]
    fn a_long_wait_is_reported_and_is_a_failure_only_if_nothing_explains_it_and_nothing_succeeds() {
        let timing = Timing::default();
        let after = |ms, served, is_mesh_busy| {
            let mut monitor = ServiceMonitor::new(at(0));
            monitor.on_outcomes(at(ms), Outcomes { served, failed: 0 }, &timing);
            monitor.on_wait(at(ms), Some(LongestWait { since: at(0), is_mesh_busy }), &timing);
            (monitor.waiting_writes().is_some(), monitor.problem(at(ms), &timing))
        };
        assert_eq!(after(2_900, 0, false), (false, None));
        assert_eq!(after(3_000, 0, false), (true, failing(true)));
        assert_eq!(after(3_000, 0, true), (true, None));
        assert_eq!(after(3_000, 1, false), (true, None));
    }

    #[test]
    fn one_head_that_serves_is_enough() {
        let mut monitor = ServiceMonitor::new(at(0));
        monitor.on_read(at(9_000), RangeId(1), true);
        monitor.on_read(at(9_100), RangeId(2), false);
        assert_eq!(monitor.problem(at(9_500), &Timing::default()), None);
    }

    #[test]
    fn commands_must_keep_failing_and_be_a_tenth_of_all() {
        assert_eq!(problem_after(&[(1_000, 9, 500), (1_500, 9, 900), (4_000, 9, 900)]), None, "one burst");
        assert_eq!(problem_after(&[(1_000, 9, 1), (3_500, 9, 2)]), failing(true));
        assert_eq!(
            problem_after(&[(1_000, 5, 1), (4_000, 9, 2), (5_500, 9, 3)]),
            failing(true),
            "since the last success"
        );
        assert_eq!(problem_after(&[(1_000, 9, 1), (3_500, 12, 2)]), failing(false));
        assert_eq!(problem_after(&[(1_000, 9, 1), (3_500, 900, 2)]), None);
        assert_eq!(problem_after(&[(1_000, 9, 1), (3_500, 9, 2), (7_500, 9, 2)]), None, "it has ended");
    }
}
