//! The output of a run: a line per fault, then a table and a verdict, or everything as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::client::Event;
use super::fault::{Fault, NodeFault};
use super::history::Counts;
use super::transfers;
use super::verdict::{Finding, Rule, Verdict};
use keyval_os::output::table;
use keyval_sim::clock::Time;

/// The text report prints at most this many violations. The JSON report has all.
const MAX_PRINTED_FINDINGS: usize = 5;

/// An injected fault and its effect on the clients.
#[derive(Clone, Debug, Serialize)]
pub(super) struct InjectedFault {
    /// When the fault started, in seconds since the start of the workload.
    pub(super) at_s: f64,
    pub(super) fault: Fault,
    pub(super) harm: NodeFault,
    pub(super) node: String,
    pub(super) lasted_s: f64,
    /// The longest time without an acknowledged write to one register, which `key` names.
    pub(super) gap_s: f64,
    pub(super) key: String,
    /// The time from the start of the fault until the mesh was healthy again.
    pub(super) well_after_s: f64,
}

impl InjectedFault {
    /// The line that is printed once the mesh has recovered from the fault.
    pub(super) fn line(&self) -> String {
        let Self { at_s, fault, harm, node, lasted_s, gap_s, key, well_after_s } = self;
        let what = format!("{node} {} for {lasted_s:.1} s", harm.description());
        let fault = fault_name(Some(*fault));
        format!(
            "{at_s:7.1} s  {fault:<5}  {what:<32}  longest gap {gap_s:.3} s ({key}), healthy after {well_after_s:.1} s"
        )
    }
}

/// The summary of all faults of one category.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct FaultSummary {
    times: usize,
    longest_gap_s: f64,
}

/// One of the few operations that the JSON report lists as evidence of a violation.
#[derive(Clone, Debug, Serialize)]
struct ExcerptLine {
    from_s: f64,
    to_s: f64,
    client: u32,
    command: String,
    outcome: String,
}

#[derive(Clone, Debug, Serialize)]
struct JsonFinding {
    rule: Rule,
    key: String,
    what: String,
    excerpt: Vec<ExcerptLine>,
}

/// The final report of a run. Its field names are the keys of the JSON output.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Report {
    /// Whether the mesh passed every check.
    pub(super) good: bool,
    pub(super) mesh: String,
    /// The prefix of all key names.
    pub(super) keys: String,
    pub(super) seed: u64,
    pub(super) seconds: f64,
    operations: usize,
    outcomes: Counts,
    by_fault: BTreeMap<Fault, FaultSummary>,
    /// The longest time between two acknowledged writes to one key while no fault was active, in seconds.
    pub(super) calm_gap_s: f64,
    lost: usize,
    uncertain: usize,
    linearizable: bool,
    /// The failure that ended the run early, such as a mesh that did not recover.
    trouble: Option<String>,
    interrupted: bool,
    findings: Vec<JsonFinding>,
    /// The result of the workload that transfers amounts between accounts. None if it did not run.
    transfers: Option<transfers::Verdict>,
    /// The keys that could not be deleted. They expire through their TTL.
    left: Vec<String>,
    faults: Vec<InjectedFault>,
    #[serde(skip)]
    excerpts: Vec<Finding>,
}

/// The facts that are collected during a run, for the [`Report`].
pub(super) struct Run {
    pub(super) mesh: String,
    pub(super) keys: String,
    pub(super) seed: u64,
    pub(super) lasted: Duration,
    pub(super) faults: Vec<InjectedFault>,
    pub(super) calm_gap: Duration,
    pub(super) trouble: Option<String>,
    pub(super) interrupted: bool,
    pub(super) transfers: Option<transfers::Verdict>,
}

impl Report {
    pub(super) fn new(run: Run, counts: Counts, verdict: Verdict, left: Vec<String>) -> Self {
        let mut by_fault: BTreeMap<Fault, FaultSummary> = BTreeMap::new();
        for injected in &run.faults {
            let summary = by_fault.entry(injected.fault).or_default();
            summary.times += 1;
            summary.longest_gap_s = summary.longest_gap_s.max(injected.gap_s);
        }
        Self {
            good: verdict.findings.is_empty()
                && run.trouble.is_none()
                && run.transfers.iter().all(|it| it.findings.is_empty()),
            mesh: run.mesh,
            keys: run.keys,
            seed: run.seed,
            seconds: run.lasted.as_secs_f64(),
            operations: counts.total(),
            outcomes: counts,
            by_fault,
            calm_gap_s: run.calm_gap.as_secs_f64(),
            lost: verdict.lost,
            uncertain: counts.unknown,
            linearizable: verdict.is_linearizable(),
            trouble: run.trouble,
            interrupted: run.interrupted,
            findings: verdict.findings.iter().map(json_finding).collect(),
            transfers: run.transfers,
            left,
            faults: run.faults,
            excerpts: verdict.findings,
        }
    }

    /// Renders the report as text.
    pub(super) fn text(&self) -> String {
        let mut rows = vec![["fault", "times", "longest gap"].map(str::to_owned).to_vec()];
        let row = |fault, times: String, gap: f64| vec![fault_name(fault).to_owned(), times, format!("{gap:.3} s")];
        rows.extend(
            self.by_fault
                .iter()
                .map(|(fault, summary)| row(Some(*fault), summary.times.to_string(), summary.longest_gap_s)),
        );
        rows.push(row(None, String::new(), self.calm_gap_s));
        let mut text = format!("\n{}\n\n", table(&rows));
        text += &format!("{} operations in {:.0} s: {}\n", self.operations, self.seconds, self.outcomes);
        text.extend(self.transfers.iter().map(ToString::to_string));
        for finding in self.excerpts.iter().take(MAX_PRINTED_FINDINGS) {
            text += &format!("\n{}: {}: {}\n", finding.rule.label(), finding.key, finding.what);
            finding.excerpt.iter().for_each(|event| text += &format!("  {event}\n"));
        }
        if self.excerpts.len() > MAX_PRINTED_FINDINGS {
            text +=
                &format!("\n({} more findings; --json lists them all)\n", self.excerpts.len() - MAX_PRINTED_FINDINGS);
        }
        if !self.left.is_empty() {
            text +=
                &format!("{} keys could not be deleted; they will expire: {}\n", self.left.len(), self.left.join(", "));
        }
        text + &self.verdict()
    }

    fn verdict(&self) -> String {
        let Self { lost, uncertain, .. } = self;
        let linearizable = if self.linearizable { "linearizable" } else { "NOT linearizable" };
        let trouble = self.trouble.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
        let transfers = match &self.transfers {
            None => "",
            Some(verdict) if verdict.findings.is_empty() => ", transfers atomic",
            Some(_) => ", transfers NOT atomic",
        };
        let early = if self.interrupted { ", ended early" } else { "" };
        let word = if self.good { "good" } else { "VIOLATED" };
        format!("verdict: {word}{early}: {lost} lost, {uncertain} uncertain, {linearizable}{transfers}{trouble}")
    }
}

fn fault_name(fault: Option<Fault>) -> &'static str {
    match fault {
        Some(Fault::Kill) => "kill",
        Some(Fault::Pause) => "pause",
        Some(Fault::Cut) => "cut",
        Some(Fault::Slow) => "slow",
        None => "none",
    }
}

fn json_finding(finding: &Finding) -> JsonFinding {
    let Finding { rule, key, what, excerpt } = finding.clone();
    JsonFinding { rule, key, what, excerpt: excerpt.iter().map(line).collect() }
}

fn line(event: &Event) -> ExcerptLine {
    let seconds = |at: Time| at.since(Time(0)).as_secs_f64();
    let (command, outcome) = event.describe();
    ExcerptLine { from_s: seconds(event.start), to_s: seconds(event.end), client: event.client, command, outcome }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(trouble: Option<&str>) -> Run {
        let injected = |gap_s| InjectedFault {
            at_s: 1.5,
            fault: Fault::Kill,
            harm: NodeFault::Killed,
            node: "node-3".into(),
            lasted_s: 1.2,
            gap_s,
            key: "chaos:1:r7".into(),
            well_after_s: 4.0,
        };
        Run {
            mesh: "a mesh".into(),
            keys: "chaos:1".into(),
            seed: 7,
            lasted: Duration::from_secs(60),
            faults: vec![injected(0.5), injected(0.25)],
            calm_gap: Duration::from_millis(31),
            trouble: trouble.map(str::to_owned),
            interrupted: false,
            transfers: None,
        }
    }

    #[test]
    fn a_good_run_prints_a_table_and_a_verdict() {
        let counts = Counts { acknowledged: 10, counted: 5, reads: 3, unknown: 2, refused: 0 };
        let report = Report::new(run(None), counts, Verdict::default(), Vec::new());
        let text = report.text();
        assert!(report.good);
        assert!(text.contains("kill   2      0.500 s\nnone          0.031 s"), "{text}");
        assert!(text.ends_with("verdict: good: 0 lost, 2 uncertain, linearizable"), "{text}");
        assert_eq!(
            report.faults[0].line(),
            "    1.5 s  kill   node-3 killed for 1.2 s           longest gap 0.500 s (chaos:1:r7), healthy after 4.0 s"
        );
    }

    #[test]
    fn a_mesh_that_does_not_recover_is_not_good() {
        let report = Report::new(run(Some("node-2 is gone")), Counts::default(), Verdict::default(), Vec::new());
        assert!(!report.good && report.text().ends_with("linearizable; node-2 is gone"));
    }

    #[test]
    fn findings_are_printed_with_their_excerpts() {
        use super::super::client::Outcome;
        let event = Event {
            client: 3,
            key: 0,
            what: Outcome::Counted(9),
            start: Time(1_000_000_000),
            end: Time(1_500_000_000),
        };
        let finding = Finding { rule: Rule::OneOrder, key: "k".into(), what: "twice".into(), excerpt: vec![event] };
        let verdict = Verdict { lost: 0, findings: vec![finding] };
        let report = Report::new(run(None), Counts::default(), verdict, vec!["k".into()]);
        let text = report.text();
        assert!(
            text.contains("counter out of order: k: twice\n  1.000s to 1.500s  client 3   INCR         answered 9\n"),
            "{text}"
        );
        assert!(text.contains("1 keys could not be deleted"), "{text}");
        assert!(text.contains("VIOLATED"), "{text}");
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!((&json["good"], &json["findings"][0]["rule"]), (&false.into(), &"one_order".into()));
        assert_eq!(json["findings"][0]["excerpt"][0]["outcome"], "answered 9");
        assert_eq!(json["by_fault"]["kill"]["times"], 2);
    }
}
