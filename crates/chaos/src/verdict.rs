//! Checks a history for lost writes and linearizability violations, and finds the shortest excerpt that shows each.
//!
//! Registers are checked with the zones method of Gibbons and Korach and counters by the order of their replies, as in
//! `keyval_sim::checker`. In addition, a register must end with its last acknowledged value or one whose outcome is unknown. A
//! counter must end at the number of acknowledged increments, plus at most the number of unknown ones.

use serde::Serialize;

use super::client::{Event, Outcome};
use super::history::History;
use keyval_sim::checker::{Increment, Kind, Operation, judge_counter, judge_register};
use keyval_types::Generation;

/// The guarantees that the clients' history is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    /// Every acknowledged write is reflected in the final value.
    NothingLost,
    /// Some order of all operations that respects real time explains every reply.
    Linearizable,
    /// The replies to a counter's increments are unique, and increase in real time.
    OneOrder,
    /// A key never holds a value that no client wrote.
    NothingElse,
    /// At the end every key can be read.
    Answered,
}

impl Rule {
    /// The label of a violation of this rule in the report.
    pub fn label(self) -> &'static str {
        match self {
            Self::NothingLost => "lost",
            Self::Linearizable => "not linearizable",
            Self::OneOrder => "counter out of order",
            Self::NothingElse => "unexpected value",
            Self::Answered => "unreadable",
        }
    }
}

/// A violation that was found in the history.
#[derive(Clone, Debug, PartialEq)]
pub struct Finding {
    /// The guarantee that was violated.
    pub rule: Rule,
    /// The affected key.
    pub key: String,
    /// A description of the violation.
    pub what: String,
    /// The few operations that demonstrate the violation, sorted by end time.
    pub excerpt: Vec<Event>,
}

/// The result of checking a history.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    /// How many acknowledged writes and increments the final values do not reflect.
    pub lost: usize,
    /// The violations that were found on all keys.
    pub findings: Vec<Finding>,
}

impl Verdict {
    /// Checks the history of every key.
    pub fn of(history: &History) -> Self {
        let mut verdict = Self::default();
        for (key, known) in history.keys.iter().enumerate() {
            let history = history.histories.get(&key).map_or(&[][..], Vec::as_slice);
            let mut check = KeyCheck { key: &known.name, history, verdict: &mut verdict };
            check.check_unexpected_values();
            if known.counts { check.check_counter() } else { check.check_register() }
        }
        verdict
    }

    /// Whether the history is linearizable. A lost write counts as a violation, and an unreadable key does not.
    pub fn is_linearizable(&self) -> bool {
        self.findings.iter().all(|finding| finding.rule == Rule::Answered)
    }
}

/// The check of one key's history.
struct KeyCheck<'a> {
    key: &'a str,
    history: &'a [Event],
    verdict: &'a mut Verdict,
}

impl<'a> KeyCheck<'a> {
    fn report(&mut self, rule: Rule, what: String, excerpt: &[&Event]) {
        let mut excerpt: Vec<Event> = excerpt.iter().map(|event| (*event).clone()).collect();
        excerpt.sort_by_key(|event| event.end);
        self.verdict.findings.push(Finding { rule, key: self.key.to_owned(), what, excerpt });
    }

    /// Reports the first value that no client of this run can have written.
    fn check_unexpected_values(&mut self) {
        let history = self.history;
        let Some(at) = history.iter().position(|event| matches!(event.what, Outcome::Strange(_))) else { return };
        let before = history[..at].iter().rev().find(|event| event.end < history[at].start && is_acknowledged(event));
        let excerpt: Vec<&Event> = before.into_iter().chain([&history[at]]).collect();
        let (command, outcome) = history[at].describe();
        let what = format!("{command} {outcome} at {}, which no client wrote", history[at].end);
        self.report(Rule::NothingElse, what, &excerpt);
    }

    fn check_register(&mut self) {
        let lost = self.check_lost_writes();
        let operations: Vec<(&Event, Operation)> =
            self.history.iter().filter_map(|event| Some((event, operation(event)?))).collect();
        let all: Vec<Operation> = operations.iter().map(|(_, operation)| *operation).collect();
        let Err(contradiction) = judge_register(&all) else { return };
        let concerned: Vec<(&Event, Operation)> =
            operations.into_iter().filter(|(_, it)| contradiction.values.contains(&value(it))).collect();
        let excerpt = shortest(&concerned);
        // A lost write also breaks linearizability, but is reported only once.
        if lost.is_none_or(|read| !excerpt.contains(&read)) {
            self.report(Rule::Linearizable, contradiction.what, &excerpt);
        }
    }

    /// Reports acknowledged writes that are newer than the final value. Returns the final read if there are any.
    fn check_lost_writes(&mut self) -> Option<&'a Event> {
        let history = self.history;
        let Some(last) = history.last().filter(|event| matches!(event.what, Outcome::Register(Kind::Read(_)))) else {
            self.report_unreadable(|what| matches!(what, Outcome::Strange(_)));
            return None;
        };
        let Outcome::Register(Kind::Read(found)) = last.what else { return None };
        let kind = |event: &Event| if let Outcome::Register(kind) = event.what { Some(kind) } else { None };
        if found.is_some_and(|value| history.iter().any(|event| kind(event) == Some(Kind::MayWrite(value)))) {
            return None;
        }
        let acknowledged = |event: &&Event| matches!(kind(event), Some(Kind::Wrote(value)) if Some(value) > found);
        let gone: Vec<&Event> = history.iter().filter(acknowledged).collect();
        let newest = *gone.last()?;
        self.verdict.lost += gone.len();
        let what = match found {
            Some(value) => {
                format!("the final value is {value}, but {} later writes were acknowledged", gone.len())
            }
            None => format!("the key is missing at the end, but {} writes were acknowledged", gone.len()),
        };
        let written = history.iter().find(|event| found.is_some() && kind(event) == found.map(Kind::Wrote));
        let excerpt: Vec<&Event> = written.into_iter().chain([newest, last]).collect();
        self.report(Rule::NothingLost, what, &excerpt);
        Some(last)
    }

    fn report_unreadable(&mut self, is_already_reported: impl Fn(&Outcome) -> bool) {
        if !self.history.last().is_some_and(|last| is_already_reported(&last.what)) {
            let excerpt: Vec<&Event> = self.history.last().into_iter().collect();
            self.report(Rule::Answered, "the final value could not be read".to_owned(), &excerpt);
        }
    }

    fn check_counter(&mut self) {
        let counts = |event: &'a Event| Some((event, counted(event)?));
        let answers: Vec<(&Event, Increment)> = self.history.iter().filter_map(counts).collect();
        let mut all: Vec<Increment> = answers.iter().map(|(_, counted)| *counted).collect();
        if let Err(clash) = judge_counter(&mut all) {
            let excerpt: Vec<&Event> =
                answers.iter().filter(|(_, counted)| clash.pair.contains(counted)).map(|(event, _)| *event).collect();
            return self.report(Rule::OneOrder, clash.what, &excerpt);
        }
        let Some((last, counter_value)) = self.history.last().and_then(|last| Some((last, counter_value(last)?)))
        else {
            return self.report_unreadable(|what| matches!(what, Outcome::Strange(_)));
        };
        let answered = answers.len() as u64;
        let highest = answers.iter().max_by_key(|(_, counted)| counted.number);
        let unknown = self.history.iter().filter(|event| event.what == Outcome::MayCount).count() as u64;
        let mut excerpt: Vec<&Event> = highest.iter().map(|(event, _)| *event).collect();
        excerpt.push(last);
        let reached = highest.map_or(0, |(_, counted)| counted.number);
        if counter_value < answered.max(reached) {
            self.verdict.lost += (answered.max(reached) - counter_value) as usize;
            let what = format!(
                "the final value is {counter_value}, but {answered} increments were acknowledged and the highest reply was {reached}"
            );
            self.report(Rule::NothingLost, what, &excerpt);
        } else if counter_value > answered + unknown {
            let what = format!(
                "the final value is {counter_value}, but only {answered} increments were acknowledged and {unknown} are unknown"
            );
            self.report(Rule::NothingElse, what, &excerpt);
        }
    }
}

/// Shrinks a non-linearizable set of operations to a small subset that is still not linearizable. It keeps the write of each
/// value read.
fn shortest<'a>(concerned: &[(&'a Event, Operation)]) -> Vec<&'a Event> {
    let mut forward = concerned.to_vec();
    let mut back: Vec<_> = concerned.iter().rev().copied().collect();
    [&mut forward, &mut back].into_iter().for_each(minimize);
    let few = if back.len() < forward.len() { back } else { forward };
    few.into_iter().map(|(event, _)| event).collect()
}

/// Removes each operation without which the rest is still contradictory. It repeats until nothing changes, because a write can be
/// removed only after all reads of its value.
fn minimize(operations: &mut Vec<(&Event, Operation)>) {
    let before = operations.len();
    let mut at = 0;
    while at < operations.len() {
        let (event, taken) = operations.remove(at);
        let is_read = matches!(taken.kind, Kind::Read(_));
        let is_wanted = !is_read && operations.iter().any(|(_, other)| other.kind == Kind::Read(value(&taken)));
        let left: Vec<Operation> = operations.iter().map(|(_, operation)| *operation).collect();
        if is_wanted || judge_register(&left).is_ok() {
            operations.insert(at, (event, taken));
            at += 1;
        }
    }
    if operations.len() < before {
        minimize(operations);
    }
}

fn counted(event: &Event) -> Option<Increment> {
    let Outcome::Counted(number) = event.what else { return None };
    let (key, generation) = (event.key as u32, Generation(0));
    Some(Increment { key, number, start: (event.start, generation), end: (event.end, generation) })
}

fn counter_value(event: &Event) -> Option<u64> {
    if let Outcome::Stood(number) = event.what { Some(number) } else { None }
}

fn is_acknowledged(event: &Event) -> bool {
    matches!(event.what, Outcome::Register(Kind::Wrote(_)) | Outcome::Counted(_))
}

fn operation(event: &Event) -> Option<Operation> {
    let Outcome::Register(kind) = event.what else { return None };
    // A constant generation makes the checker count writes that are lost when a range restarts: no injected fault justifies that.
    let generation = Generation(0);
    Some(Operation { key: event.key as u32, kind, start: (event.start, generation), end: (event.end, generation) })
}

fn value(operation: &Operation) -> Option<u64> {
    match operation.kind {
        Kind::Read(value) => value,
        Kind::Wrote(value) | Kind::MayWrite(value) | Kind::Refused(value) => Some(value),
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::super::history::Key;
    use super::*;
    use keyval_sim::clock::Time;

    use Kind::{MayWrite, Read, Refused, Wrote};

    /// Checks the history of one key. Each operation has its client, its outcome, and its start and end in seconds.
    fn check_history(counts: bool, history: Vec<(u32, Outcome, u64, u64)>) -> Verdict {
        let second = |at: u64| Time(at * 1_000_000_000);
        let event = |(client, what, start, end)| Event { client, key: 0, what, start: second(start), end: second(end) };
        let mut recorded = History::new(vec![Key { name: "k".into(), counts }], SystemTime::now());
        recorded.add_events(history.into_iter().map(event).collect());
        Verdict::of(&recorded)
    }

    fn register(history: &[(u32, Kind, u64, u64)]) -> Verdict {
        let event =
            |(client, kind, start, end): &(u32, Kind, u64, u64)| (*client, Outcome::Register(*kind), *start, *end);
        check_history(false, history.iter().map(event).collect())
    }

    /// The rule, the description and the excerpt lines (without times) of the verdict's only finding.
    fn only(verdict: &Verdict) -> (Rule, &str, Vec<String>) {
        let [finding] = verdict.findings.as_slice() else { panic!("{:?}", verdict.findings) };
        let line = |event: &Event| format!("{}: {} {}", event.client, event.describe().0, event.describe().1);
        (finding.rule, &finding.what, finding.excerpt.iter().map(line).collect())
    }

    #[test]
    fn a_good_history_has_no_findings() {
        let verdict = register(&[
            (0, Wrote(1), 0, 1),
            (0, MayWrite(2), 2, 9),
            (1, Read(Some(1)), 3, 4),
            (1, Read(Some(2)), 10, 11),
        ]);
        assert_eq!(verdict, Verdict::default());
        assert!(verdict.is_linearizable());
        let counts = vec![
            (0, Outcome::Counted(1), 0, 1),
            (1, Outcome::MayCount, 0, 9),
            (0, Outcome::Counted(3), 2, 3),
            (2, Outcome::Stood(3), 10, 11),
        ];
        assert_eq!(check_history(true, counts), Verdict::default());
    }

    #[test]
    fn acknowledged_writes_missing_at_the_end_are_lost() {
        let verdict =
            register(&[(0, Wrote(1), 0, 1), (0, Wrote(2), 2, 3), (0, Wrote(3), 4, 5), (1, Read(Some(1)), 6, 7)]);
        let (rule, what, excerpt) = only(&verdict);
        assert_eq!((verdict.lost, rule), (2, Rule::NothingLost));
        assert!(what.contains("2 later writes"), "{what}");
        assert_eq!(excerpt, ["0: SET 1 acknowledged", "0: SET 3 acknowledged", "1: GET answered 1"]);

        let verdict = register(&[(0, Wrote(1), 0, 1), (1, Read(Some(1)), 2, 3), (1, Read(None), 6, 7)]);
        let (rule, _, excerpt) = only(&verdict);
        assert_eq!((verdict.lost, rule), (1, Rule::NothingLost));
        assert_eq!(excerpt, ["0: SET 1 acknowledged", "1: GET answered nothing"]);
        assert!(!verdict.is_linearizable());
    }

    #[test]
    fn an_unknown_write_may_be_the_last_one() {
        let history = [(0, MayWrite(1), 0, 1), (0, Wrote(2), 2, 3), (1, Read(Some(1)), 6, 7)];
        assert_eq!(register(&history), Verdict::default());
    }

    #[test]
    fn a_stale_read_is_shown_by_the_fewest_operations() {
        let mut history = vec![(0, Wrote(1), 0, 1), (0, Wrote(2), 2, 3), (0, Wrote(3), 9, 10)];
        // Surround the stale read with many irrelevant reads.
        history.extend((0..50).map(|_| (1, Read(Some(2)), 4, 5)));
        history.push((2, Read(Some(1)), 6, 7));
        history.extend((0..50).map(|_| (1, Read(Some(2)), 6, 8)));
        history.push((3, Read(Some(3)), 11, 12));
        let verdict = register(&history);
        let (rule, _, excerpt) = only(&verdict);
        assert_eq!((verdict.lost, rule), (0, Rule::Linearizable));
        assert_eq!(excerpt, ["0: SET 1 acknowledged", "0: SET 2 acknowledged", "2: GET answered 1"]);
    }

    #[test]
    fn two_readers_must_not_see_an_unknown_write_come_and_go() {
        let verdict = register(&[
            (0, Wrote(1), 0, 1),
            (0, MayWrite(2), 2, 3),
            (1, Read(Some(2)), 4, 5),
            (2, Read(Some(1)), 6, 7),
            (0, Wrote(3), 8, 9),
            (3, Read(Some(3)), 10, 11),
        ]);
        let (rule, what, excerpt) = only(&verdict);
        assert_eq!(rule, Rule::Linearizable);
        assert!(what.contains("value 1 was seen at 1.000s and still at 6.000s"), "{what}");
        assert_eq!(
            excerpt,
            ["0: SET 1 acknowledged", "0: SET 2 outcome unknown", "1: GET answered 2", "2: GET answered 1"]
        );
    }

    #[test]
    fn refused_or_unwritten_values_must_not_be_read() {
        let last = [(0, Wrote(2), 5, 6), (1, Read(Some(2)), 7, 8)];
        let verdict = register(&[&[(0, Refused(1), 0, 1), (1, Read(Some(1)), 2, 3)], &last[..]].concat());
        let (rule, what, excerpt) = only(&verdict);
        assert_eq!((rule, excerpt), (Rule::Linearizable, vec!["0: SET 1 refused".into(), "1: GET answered 1".into()]));
        assert!(what.contains("refused"), "{what}");
        let verdict = register(&[&[(1, Read(Some(77)), 2, 3)], &last[..]].concat());
        assert!(only(&verdict).1.contains("nobody wrote it"));
        let mut history = vec![(0, Outcome::Register(Wrote(1)), 0, 1), (1, Outcome::Strange("\"x\"".into()), 2, 3)];
        history.extend(last.map(|(client, kind, start, end)| (client, Outcome::Register(kind), start, end)));
        let verdict = check_history(false, history);
        let (rule, what, excerpt) = only(&verdict);
        assert_eq!((rule, excerpt.len()), (Rule::NothingElse, 2));
        assert!(what.contains("answered \"x\""), "{what}");
    }

    #[test]
    fn a_key_without_a_final_read_is_reported() {
        let verdict = register(&[(0, Wrote(1), 0, 1)]);
        assert_eq!(only(&verdict).0, Rule::Answered);
        assert!(verdict.is_linearizable());
    }

    #[test]
    fn repeated_reordered_lost_and_extra_increments_are_found() {
        let one = || (0, Outcome::Counted(1), 0, 1);
        let verdict = check_history(true, vec![one(), (1, Outcome::Counted(1), 2, 3), (2, Outcome::Stood(2), 8, 9)]);
        let (rule, _, excerpt) = only(&verdict);
        assert_eq!((rule, excerpt), (Rule::OneOrder, vec!["0: INCR answered 1".into(), "1: INCR answered 1".into()]));

        let back = vec![(0, Outcome::MayCount, 0, 1), (0, Outcome::Counted(2), 0, 1), (1, Outcome::Counted(1), 2, 3)];
        assert_eq!(only(&check_history(true, back)).0, Rule::OneOrder);

        let verdict = check_history(true, vec![one(), (1, Outcome::Counted(2), 2, 3), (2, Outcome::Stood(1), 8, 9)]);
        let (rule, _, excerpt) = only(&verdict);
        assert_eq!((verdict.lost, rule), (1, Rule::NothingLost));
        assert_eq!(excerpt, ["1: INCR answered 2", "2: GET answered 1"]);

        let verdict = check_history(true, vec![one(), (1, Outcome::MayCount, 2, 3), (2, Outcome::Stood(3), 8, 9)]);
        assert_eq!(only(&verdict).0, Rule::NothingElse);
        let verdict = check_history(true, vec![one(), (2, Outcome::Strange("nothing".into()), 8, 9)]);
        assert_eq!(only(&verdict).0, Rule::NothingElse);
    }
}
