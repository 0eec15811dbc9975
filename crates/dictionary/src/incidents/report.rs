//! The replies of `MESH INCIDENTS`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Trigger;
use super::incident::{Exposure, Incident, Kind, Losses, Outcome, Subject};
use super::wording;
use crate::Published;
use crate::event_log::{EventLog, RecordedEvent};
use keyval_messages::events::EventKind;
use keyval_messages::node::report::{Symptom, Worst};
use keyval_messages::node::{Forecast, HealthProblem};
use keyval_messages::status::EventStatus;
use keyval_types::{FeatureLevel, NodeId, Now};

/// For how long after its end an incident that lost keys shows in status and in the metrics.
const RECENT_MS: u64 = 10 * 60_000;

/// `MESH INCIDENTS`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentList {
    /// False until every node runs a release that records incidents.
    pub recording: bool,
    /// Oldest first.
    pub incidents: Vec<IncidentStatus>,
}

/// `MESH INCIDENTS id`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentDetails {
    /// The incident.
    pub incident: IncidentStatus,
    /// Its events, oldest first.
    pub events: Vec<EventStatus>,
    /// How many of its events are no longer kept.
    pub missed: u64,
}

/// An incident as operators see it. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentStatus {
    /// The number of the event that opened it, which is the same on all nodes. 0 for an outage that no commander could record yet.
    pub id: u64,
    /// Whether it was planned.
    pub kind: Kind,
    /// How far the repair or the change is.
    pub state: State,
    /// What happened, in a few words.
    pub title: String,
    /// Why, as far as the mesh knows.
    pub cause: String,
    /// What it meant for the ranges.
    pub impact: String,
    /// How it ended, or what it waits for.
    pub repair: String,
    /// Whether data was lost.
    pub data: Data,
    /// The same in words.
    pub data_text: String,
    /// When it began.
    pub began_ms: u64,
    /// When it ended, if it is closed.
    pub ended_ms: Option<u64>,
    /// Until its end, or until now.
    pub duration_ms: u64,
    /// Ranges without a head.
    pub unserved: RangeTime,
    /// Ranges short of copies.
    pub under_replicated: RangeTime,
    /// The longest time without a commander.
    pub leaderless_ms: u64,
    /// Ranges that lost all their replicas.
    pub losses: Losses,
    /// Whether all drones were down at once.
    pub whole_mesh: bool,
    /// The nodes concerned, at most 16.
    pub nodes: Vec<NodePart>,
    /// How many events it has had.
    pub event_count: u64,
    /// Present if no node has failed, but clients have suffered in this way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<Symptom>,
    /// With a symptom or a flush, the commands, keys and clients involved. Only users who may read the slow log get them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worst: Option<Worst>,
    /// Present if it is about a problem in status: the problem's code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Present if it is about flushes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flush: Option<FlushStatus>,
    /// Present if it is about a spread that `placement.spread = auto` has decided on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<SpreadStatus>,
}

impl IncidentStatus {
    /// An incident that concerns no node and no range, still without its texts.
    pub(super) fn without_nodes(id: u64, began_ms: u64, ended_ms: Option<u64>, now_ms: u64) -> Self {
        let no_ranges = RangeTime { ranges: 0, ms: 0 };
        Self {
            id,
            kind: Kind::Failure,
            state: if ended_ms.is_some() { State::Closed } else { State::Open },
            title: String::new(),
            cause: String::new(),
            impact: String::new(),
            repair: String::new(),
            data: Data::Intact,
            data_text: String::new(),
            began_ms,
            ended_ms,
            duration_ms: ended_ms.unwrap_or(now_ms).saturating_sub(began_ms),
            unserved: no_ranges,
            under_replicated: no_ranges,
            leaderless_ms: 0,
            losses: Losses::default(),
            whole_mesh: false,
            nodes: Vec::new(),
            event_count: 1,
            symptom: None,
            worst: None,
            problem: None,
            flush: None,
            spread: None,
        }
    }
}

/// What an incident knows of its spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpreadStatus {
    /// False for the announcement.
    pub has_begun: bool,
}

/// What an incident knows of its flushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushStatus {
    /// When the first of the kept keys are given up. None if none are kept.
    pub undoable_until_ms: Option<u64>,
    /// The keys that were deleted, not counting harmless repeats.
    #[serde(default)]
    pub keys: u64,
    /// The database of a `FLUSHDB`.
    #[serde(default)]
    pub database: Option<u8>,
}

/// How far an incident is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Ranges lack a head or copies, a running node still reports its fault, or a change is under way.
    Open,
    /// Every range has its head and its copies, but a node is still away.
    Mitigated,
    /// Nothing is left to do.
    Closed,
}

/// Whether an incident lost acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    /// Every range kept a replica.
    Intact,
    /// Ranges are without a head, so the mesh cannot tell yet.
    Unknown,
    /// Ranges were loaded from an archive, which may have lacked the last writes.
    MaybeLost,
    /// Ranges continued from an older copy, or empty.
    Lost,
}

/// How many ranges were in some state, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeTime {
    /// The most at one time.
    pub ranges: usize,
    /// The total time during which there was any.
    pub ms: u64,
}

/// A node's part in an incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePart {
    /// The node's id.
    pub id: String,
    /// Its name at the time.
    pub name: String,
    /// What happened to it most recently.
    pub cause: Trigger,
    /// What the mesh observed, or empty.
    pub evidence: String,
    /// Whether it was lost as the commander.
    pub commander: bool,
    /// How often it went away.
    pub absences: u32,
    /// None while it is away, and if it never was.
    pub outcome: Option<Outcome>,
}

/// Describes the incidents as one node sees them now.
pub struct Reporter<'a> {
    /// The node's time.
    pub now: Now,
    /// The node's event log.
    pub log: &'a EventLog,
    /// The mesh, as the node observes it.
    pub published: &'a Published,
    /// The health problems that each node reports. The end of a problem is no event, so only this tells that one lasts.
    pub problems: &'a BTreeMap<NodeId, Vec<HealthProblem>>,
    /// The commander's forecast. Only this tells that an announced spread is still near.
    pub forecast: Option<&'a Forecast>,
}

impl<'a> Reporter<'a> {
    /// All incidents that are kept.
    pub fn list(&self) -> IncidentList {
        let recorded = self.recorded().map(|incident| self.status(incident));
        let mut incidents: Vec<_> = recorded.chain(self.disturbances()).chain(self.outage()).collect();
        incidents.sort_by_key(|incident| incident.began_ms);
        IncidentList { recording: self.published.dictionary.feature_level() >= FeatureLevel::KEY_GROUPS, incidents }
    }

    /// The flushes and the recoveries, if they are open or have ended recently.
    pub fn recent_losses(&self) -> Vec<IncidentStatus> {
        let failures = self.recorded().filter(|incident| incident.losses != Losses::default());
        let flushes = self.disturbances().filter(|incident| incident.flush.is_some());
        let mut losses: Vec<_> = failures.map(|incident| self.status(incident)).chain(flushes).collect();
        losses.retain(|it| it.ended_ms.is_none_or(|ended_ms| self.now.wall_ms.abs_diff(ended_ms) < RECENT_MS));
        losses
    }

    /// One incident with its events, which `describe` formats. None if there is no such incident.
    pub fn details(&self, id: u64, describe: impl Fn(&RecordedEvent) -> EventStatus) -> Option<IncidentDetails> {
        if id == 0 {
            let events = self.log.unrecorded(self.now.instant).map(|it| describe(&it.entry)).collect();
            return Some(IncidentDetails { incident: self.outage()?, events, missed: 0 });
        }
        if let Some(incident) = self.disturbances().find(|incident| incident.id == id) {
            let events: Vec<_> = self.log.events().filter(|it| it.number == id).map(describe).collect();
            return Some(IncidentDetails { incident, missed: u64::from(events.is_empty()), events });
        }
        let incident = self.recorded().find(|incident| incident.id == id)?;
        let events: Vec<_> = self.log.events().filter(|it| incident.has_event(it.number)).map(describe).collect();
        let missed = incident.event_count.saturating_sub(events.len() as u64);
        Some(IncidentDetails { incident: self.status(incident), events, missed })
    }

    fn recorded(&self) -> impl Iterator<Item = &'a Incident> + use<'a> {
        let log: &'a EventLog = self.log;
        log.incidents().into_iter().flat_map(|incidents| &incidents.all).map(|incident| &**incident)
    }

    fn disturbances(&self) -> impl Iterator<Item = IncidentStatus> {
        let now_ms = self.now.wall_ms;
        self.log
            .incidents()
            .into_iter()
            .flat_map(move |it| it.disturbances.statuses(now_ms).chain(it.flushes.statuses(now_ms)))
    }

    /// The loss of the commander, while there is no other that could record it.
    fn outage(&self) -> Option<IncidentStatus> {
        let unrecorded = || self.log.unrecorded(self.now.instant).map(|it| &it.entry);
        let loss = unrecorded().find(|it| it.event.kind == EventKind::CommanderLost)?;
        let incident = Incident {
            began_ms: loss.wall_ms,
            leaderless_ms: self.now.wall_ms.saturating_sub(loss.wall_ms),
            event_count: unrecorded().count() as u64,
            ..Incident::default()
        };
        self.published.commander.is_none().then(|| IncidentStatus {
            state: State::Open,
            title: "This node has no commander".into(),
            cause: "A majority of the voters is down, or this node is cut off from it.".into(),
            impact: format!("There has been no commander for {}.", wording::span(incident.leaderless_ms)),
            repair: "The mesh continues once a majority of the voters can reach each other.".into(),
            data: Data::Unknown,
            data_text: "Not known until there is a commander.".into(),
            ..self.status(&incident)
        })
    }

    fn status(&self, incident: &Incident) -> IncidentStatus {
        let now_ms = self.now.wall_ms;
        let unhealthy: Vec<&Subject> = incident.subjects.iter().filter(|it| self.still_reports(incident, it)).collect();
        let ended_ms = incident.ended_ms.filter(|_| unhealthy.is_empty() && !self.is_still_announced(incident));
        let state = match ended_ms {
            Some(_) => State::Closed,
            None if incident.is_exposed() || !unhealthy.is_empty() => State::Open,
            None if incident.subjects.iter().any(Subject::is_away) => State::Mitigated,
            None => State::Open,
        };
        let time = |exposure: Exposure| RangeTime { ranges: exposure.ranges, ms: exposure.total_ms(now_ms) };
        let data = data(incident);
        IncidentStatus {
            id: incident.id,
            kind: incident.kind,
            state,
            title: wording::title(incident),
            cause: wording::cause(incident),
            impact: wording::impact(incident, now_ms),
            repair: match incident.announces_spread() {
                true => wording::announcement_outcome(ended_ms.is_some()),
                false => wording::repair(incident, &unhealthy),
            },
            data,
            data_text: wording::data(data, incident, &self.published.dictionary),
            began_ms: incident.began_ms,
            ended_ms,
            duration_ms: ended_ms.unwrap_or(now_ms).saturating_sub(incident.began_ms),
            unserved: time(incident.unserved),
            under_replicated: time(incident.under_replicated),
            leaderless_ms: incident.leaderless_ms,
            losses: incident.losses,
            whole_mesh: incident.is_whole_mesh,
            nodes: incident.subjects.iter().filter_map(node_part).collect(),
            event_count: incident.event_count,
            symptom: None,
            worst: None,
            problem: None,
            flush: None,
            spread: incident.spread.as_ref().map(|spread| SpreadStatus { has_begun: spread.has_begun }),
        }
    }

    /// Whether an incident is the newest about a spread, and announces one that is still near.
    fn is_still_announced(&self, incident: &Incident) -> bool {
        incident.announces_spread()
            && self.forecast.is_some_and(|forecast| forecast.will_spread.is_some())
            && !self.recorded().any(|later| later.id > incident.id && later.spread.is_some())
    }

    /// Whether a node still has the fault for which this is its newest failure.
    fn still_reports(&self, incident: &Incident, subject: &Subject) -> bool {
        let Some(node) = subject.node.filter(|_| !subject.is_pending) else { return false };
        let mut problems = self.problems.get(&node).into_iter().flatten();
        problems.any(|problem| match problem {
            HealthProblem::BrokenLink(_) => subject.trigger == Trigger::Link,
            HealthProblem::ArchiveFailed => subject.trigger == Trigger::Archive,
            HealthProblem::SlowDisk { blocks_writes, .. } => *blocks_writes && subject.trigger == Trigger::Archive,
            _ => false,
        }) && !self.recorded().any(|later| later.id > incident.id && later.is_failure() && later.names(node))
    }
}

fn data(incident: &Incident) -> Data {
    let Losses { from_archive, from_older_copy, emptied, .. } = incident.losses;
    if from_older_copy + emptied > 0 {
        Data::Lost
    } else if from_archive > 0 {
        Data::MaybeLost
    } else if incident.unserved.since_ms.is_some() {
        Data::Unknown
    } else {
        Data::Intact
    }
}

fn node_part(subject: &Subject) -> Option<NodePart> {
    Some(NodePart {
        id: subject.node?.to_string(),
        name: subject.name.clone(),
        cause: subject.trigger,
        evidence: subject.evidence.clone(),
        commander: subject.was_commander,
        absences: subject.absences,
        outcome: subject.outcome.filter(|_| !subject.is_pending),
    })
}
