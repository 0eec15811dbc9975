//! The incidents in which no node has failed. The reports of all nodes about one symptom or problem
//! form one incident, as long as they follow each other within a minute.

use std::sync::Arc;

use keyval_messages::node::report::{Disturbance, Offender, Symptom, Worst};
use keyval_messages::status::Problem;
use serde::{Deserialize, Serialize};

use super::detector::{UPDATE_INTERVAL_MS, rank};
use super::report::{FlushStatus, IncidentStatus};
use super::wording::{counted, undo_advice};
use super::{Kind, span};

const JOINS_WITHIN_MS: u64 = 60_000;

/// The most reports that are kept for one incident, and for all. One takes less than a kilobyte.
const MAX_PARTS: usize = 8;
const MAX_TOTAL_PARTS: usize = 128;

/// In the order of their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Disturbances(Vec<Arc<Record>>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    id: u64,
    symptom: Symptom,
    began_ms: u64,
    last_ms: u64,
    /// The latest report of each node's episodes, with the node's name.
    parts: Vec<(String, Disturbance)>,
    /// The counts of the episodes that had no room.
    other_count: u64,
}

impl Disturbances {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a report. With an `id` it may open an incident, whose title is returned.
    pub fn add(&mut self, id: Option<u64>, report: &Disturbance, name: String) -> Option<String> {
        let Disturbance { symptom, began_ms, last_ms, .. } = *report;
        let code = report.problem.as_ref().map(|problem| &problem.code);
        let joins = |it: &Arc<Record>| {
            let is_same_kind = it.symptom == symptom && it.problem().map(|problem| &problem.code) == code;
            is_same_kind && began_ms <= it.last_ms.saturating_add(JOINS_WITHIN_MS)
        };
        let joined = self.0.iter().rposition(joins);
        if joined.is_none() {
            self.0.push(Arc::new(Record { id: id?, symptom, began_ms, last_ms, parts: Vec::new(), other_count: 0 }));
        }
        let index = joined.unwrap_or(self.0.len() - 1);
        let record = Arc::make_mut(&mut self.0[index]);
        record.add(report, name);
        let title = joined.is_none().then(|| record.title());
        while self.0.iter().map(|record| record.parts.len()).sum::<usize>() > MAX_TOTAL_PARTS {
            self.0.remove(0);
        }
        title
    }

    pub fn statuses(&self, now_ms: u64) -> impl Iterator<Item = IncidentStatus> {
        self.0.iter().map(move |record| record.status(now_ms))
    }
}

impl Record {
    fn add(&mut self, report: &Disturbance, name: String) {
        self.began_ms = self.began_ms.min(report.began_ms);
        self.last_ms = self.last_ms.max(report.last_ms);
        self.parts.retain(|(_, part)| (part.node, part.began_ms) != (report.node, report.began_ms));
        if self.parts.len() >= MAX_PARTS
            && let Some(index) =
                (0..self.parts.len()).min_by_key(|at| (!self.parts[*at].1.is_over, self.parts[*at].1.count))
        {
            // An episode that goes on reports its whole count again.
            let (_, dropped) = self.parts.remove(index);
            self.other_count += if dropped.is_over { dropped.count } else { 0 };
        }
        self.parts.push((name, report.clone()));
    }

    fn nodes(&self) -> String {
        let mut names: Vec<&str> = self.parts.iter().map(|(name, _)| name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        names.join(", ")
    }

    fn detail(&self) -> &str {
        self.parts.iter().max_by_key(|(_, part)| part.count).map_or("", |(_, part)| &part.detail)
    }

    /// The problem as it was last reported.
    fn problem(&self) -> Option<&Problem> {
        self.parts.last()?.1.problem.as_ref()
    }

    fn title(&self) -> String {
        match self.symptom {
            Symptom::Problem => format!("Status shows {}", self.problem().map_or("a problem", |it| &it.code)),
            Symptom::Flush => "Keys were flushed".into(),
            Symptom::Memory => "Memory was full".into(),
            Symptom::Pause => format!("Clients were paused by {}", self.detail()),
            Symptom::Errors => format!("A burst of {} errors", self.detail()),
            Symptom::Latency => "Commands were slow".into(),
        }
    }

    fn worst(&self) -> Worst {
        let merged = |list: fn(&Worst) -> &Vec<Offender>| {
            rank(self.parts.iter().flat_map(|(_, part)| list(&part.worst)).cloned())
        };
        Worst { commands: merged(|it| &it.commands), keys: merged(|it| &it.keys), clients: merged(|it| &it.clients) }
    }

    fn status(&self, now_ms: u64) -> IncidentStatus {
        // A node that has died does not report the end.
        let lasts = |part: &Disturbance| !part.is_over && now_ms.saturating_sub(part.last_ms) < 3 * UPDATE_INTERVAL_MS;
        let ended_ms = (!self.parts.iter().any(|(_, part)| lasts(part))).then_some(self.last_ms);
        let duration_ms = ended_ms.unwrap_or(now_ms).saturating_sub(self.began_ms);
        let total = self.other_count + self.parts.iter().map(|(_, part)| part.count).sum::<u64>();
        let noun = if self.symptom == Symptom::Flush { "key" } else { "command" };
        let count = counted(total, noun);
        let deadlines =
            self.parts.iter().filter(|(_, part)| lasts(part)).filter_map(|(_, part)| part.undoable_until_ms);
        let undoable_until_ms = deadlines.filter(|until_ms| *until_ms > now_ms).min();
        let (what, doing) = self.problem().map(|it| (sentence(&it.what), sentence(&it.doing))).unwrap_or_default();
        let undo = undo_advice(undoable_until_ms, now_ms);
        let worst = self.worst();
        let commands = worst.commands.iter().map(|it| it.name.to_uppercase()).collect::<Vec<_>>().join(", ");
        let above_all = if commands.is_empty() { String::new() } else { format!(", above all {commands}") };
        let (cause, impact, advice) = match self.symptom {
            Symptom::Problem => {
                ("The problem has lasted, and no other incident explains it.".into(), what, doing.as_str())
            }
            Symptom::Flush => (
                "FLUSHALL or FLUSHDB was sent. `keyval ctl watch --once` names the client.".into(),
                format!("{count} left their database."),
                undo.as_str(),
            ),
            Symptom::Memory => (
                "A memory limit was reached, and no key could be evicted.".into(),
                format!("{count} got an OOM error{above_all}."),
                "Delete keys, raise the limit or add a drone.",
            ),
            Symptom::Pause => (
                format!("Commands were held by {}.", self.detail()),
                format!("Clients waited for up to {}.", span(duration_ms)),
                "`keyval ctl resume` ends MESH PAUSE, and CLIENT UNPAUSE ends CLIENT PAUSE.",
            ),
            Symptom::Errors => (
                format!("Far more commands failed than usual, most with {}.", self.detail()),
                format!("{count} failed{above_all}."),
                "INFO errorstats counts the errors by code.",
            ),
            Symptom::Latency => (
                "Commands took long to run, or waited. `keyval ctl slowlog --slowest` shows where the time went."
                    .into(),
                format!("{count} took 100ms or more{above_all}."),
                "Commands are still slow.",
            ),
        };
        // Released tools refuse a symptom that they do not know.
        let is_released = !matches!(self.symptom, Symptom::Problem | Symptom::Flush);
        IncidentStatus {
            kind: if self.symptom == Symptom::Flush { Kind::Change } else { Kind::Failure },
            title: self.title(),
            cause,
            impact: format!("{impact} Seen on {}.", self.nodes()),
            repair: if ended_ms.is_some() { "It has ended." } else { advice }.into(),
            data_text: if self.symptom == Symptom::Flush { undo.clone() } else { "No data was lost.".into() },
            symptom: is_released.then_some(self.symptom),
            worst: is_released.then_some(worst),
            problem: self.problem().map(|problem| problem.code.clone()),
            flush: (self.symptom == Symptom::Flush).then_some(FlushStatus {
                undoable_until_ms,
                keys: total,
                database: None,
            }),
            ..IncidentStatus::without_nodes(self.id, self.began_ms, ended_ms, now_ms)
        }
    }
}

/// The texts of a problem have no full stop. They may begin with a name, which keeps its case.
fn sentence(text: &str) -> String {
    format!("{text}.")
}
