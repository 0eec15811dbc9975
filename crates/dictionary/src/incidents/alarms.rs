//! Decides which problems in a node's status become incidents.
//!
//! Every problem that makes `keyval ctl status` fail does, so a new one needs no entry here. The
//! reports have the form of the `detector`'s: at the start, every minute, and at the end.

use std::collections::BTreeMap;

use keyval_messages::node::report::{Disturbance, Symptom, Worst};
use keyval_messages::status::Problem;
use keyval_types::NodeId;

use super::detector::{Reading, UPDATE_INTERVAL_MS};
use super::report::{IncidentStatus, State};

/// These problems leave the mesh well, but its backups or its mirror incomplete, or a node slow.
const ALARMING_NOTES: [&str; 6] =
    ["backup-failed", "backup-log-behind", "backup-log-gap", "mirror-behind", "link-slow", "disk-slow"];

/// These problems follow from the failure or the restart of a node, which has an incident of its own.
const NODE_PROBLEMS: [&str; 13] = [
    "no-mesh",
    "started-again",
    "no-commander",
    "silenced",
    "majority-at-risk",
    "node-suspect",
    "node-ailing",
    "link-broken",
    "not-serving",
    "commands-failing",
    "ranges-unserved",
    "too-few-copies",
    "few-copies",
];

/// A problem is reported once it has been unexplained for this long. Other nodes than the commander
/// wait twice as long, so that they report only what the commander does not see.
const PROBLEM_DELAY_MS: u64 = 5_000;

/// Whether an operator must hear of a problem.
pub fn is_alarming(problem: &Problem) -> bool {
    problem.grave || ALARMING_NOTES.contains(&problem.code.as_str())
}

/// Whether one of these incidents tells of the problem, or of its cause, and is not over.
pub fn is_explained(problem: &Problem, incidents: &[IncidentStatus]) -> bool {
    let code = problem.code.as_str();
    let explains = |incident: &IncidentStatus| match (&incident.problem, incident.symptom) {
        (Some(other), _) => other == code,
        (None, Some(Symptom::Memory)) => code == "memory-full",
        (None, Some(Symptom::Pause)) => code == "writes-paused",
        (None, Some(_)) => false,
        (None, None) => NODE_PROBLEMS.contains(&code) && (incident.id == 0 || !incident.nodes.is_empty()),
    };
    incidents.iter().any(|incident| incident.state != State::Closed && explains(incident))
}

/// One node's episodes of problems.
#[derive(Debug)]
pub(super) struct Alarms {
    node: NodeId,
    /// By the problem's code.
    problems: BTreeMap<String, Episode>,
}

#[derive(Debug)]
struct Episode {
    /// What would be reported now.
    state: Disturbance,
    /// When the episode was last reported.
    reported_ms: Option<u64>,
}

impl Episode {
    fn begin(node: NodeId, now_ms: u64) -> Self {
        let state = Disturbance {
            node,
            number: 0,
            symptom: Symptom::Problem,
            began_ms: now_ms,
            last_ms: now_ms,
            is_over: false,
            count: 0,
            detail: String::new(),
            worst: Worst::default(),
            problem: None,
            undoable_until_ms: None,
        };
        Self { state, reported_ms: None }
    }

    /// The report, unless the previous one is recent.
    fn report_if_due(&mut self, now_ms: u64) -> Option<Disturbance> {
        if self.reported_ms.is_some_and(|at_ms| now_ms.abs_diff(at_ms) < UPDATE_INTERVAL_MS) {
            return None;
        }
        self.reported_ms = Some(now_ms);
        // The incident counts as open for as long as its last report is recent.
        Some(Disturbance { last_ms: now_ms, ..self.state.clone() })
    }

    /// The last report, if there was a first.
    fn end(self) -> Option<Disturbance> {
        self.reported_ms.is_some().then_some(Disturbance { is_over: true, ..self.state })
    }
}

impl Alarms {
    pub fn new(node: NodeId) -> Self {
        Self { node, problems: BTreeMap::new() }
    }

    /// Takes a reading, and returns the reports that are due. They have no numbers yet.
    pub fn step(&mut self, reading: &Reading) -> Vec<Disturbance> {
        let now_ms = reading.wall_ms;
        let delay_ms = if reading.is_commander { PROBLEM_DELAY_MS } else { 2 * PROBLEM_DELAY_MS };
        let mut earlier = std::mem::take(&mut self.problems);
        let mut reports = Vec::new();
        for (problem, is_explained) in &reading.problems {
            let known = earlier.remove(&problem.code);
            // The incident that explains a reported problem may be this node's own.
            let is_reported = known.as_ref().is_some_and(|episode| episode.reported_ms.is_some());
            if self.problems.contains_key(&problem.code) || *is_explained && !is_reported {
                continue;
            }
            let mut episode = known.unwrap_or_else(|| Episode::begin(self.node, now_ms));
            episode.state.last_ms = now_ms;
            episode.state.problem = Some(problem.clone());
            if now_ms.abs_diff(episode.state.began_ms) >= delay_ms {
                reports.extend(episode.report_if_due(now_ms));
            }
            self.problems.insert(problem.code.clone(), episode);
        }
        reports.extend(earlier.into_values().filter_map(Episode::end));
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(code: &str, grave: bool) -> Problem {
        Problem { code: code.into(), grave, what: "what".into(), doing: "doing".into() }
    }

    /// The reports of 1,000 seconds, each with its second.
    fn reports(mut fill: impl FnMut(u64, &mut Reading)) -> Vec<(u64, Disturbance)> {
        let mut alarms = Alarms::new(NodeId(1));
        let mut all = Vec::new();
        for second in 1..1_000 {
            let mut reading = Reading { wall_ms: second * 1000, is_commander: true, ..Reading::default() };
            fill(second, &mut reading);
            all.extend(alarms.step(&reading).into_iter().map(|report| (second, report)));
        }
        all
    }

    #[test]
    fn every_grave_problem_is_alarming_whatever_its_code() {
        assert!(is_alarming(&problem("of-a-later-release", true)) && is_alarming(&problem("mirror-behind", false)));
        assert!(!is_alarming(&problem("few-voters", false)));
    }

    #[test]
    fn a_lasting_problem_is_reported_until_it_ends_and_a_brief_or_explained_one_is_not() {
        let all = reports(|second, reading| {
            if (10..100).contains(&second) {
                reading.problems.push((problem("backup-overdue", true), second > 16));
            }
            reading.problems.push((problem("few-copies", true), true));
            reading.problems.extend((second % 5 > 0).then(|| (problem("writes-paused", true), false)));
        });
        assert!(all.iter().all(|(_, report)| report.problem == Some(problem("backup-overdue", true))));
        let times: Vec<_> = all.iter().map(|(second, report)| (*second, report.is_over)).collect();
        assert_eq!(times, [(15, false), (75, false), (100, true)]);
    }
}
