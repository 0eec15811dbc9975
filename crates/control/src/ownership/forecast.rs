//! What the commander concludes from the nodes' loads: whether a packed mesh spreads, which repairs
//! fit, and what operators are told of both.

use std::sync::Arc;
use std::time::Duration;

use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::Forecast;
use keyval_types::{Instant, NodeId, Term};

use super::Effect;
use super::room::{MemoryFigures, Room};
use crate::spread::{Decision, Spreader};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{GroupChange, Loads, NodeLoad};
use keyval_dictionary::spread::ANNOUNCEMENT;

/// How long a new commander holds repairs back for the first reports, if memory is limited.
const FIRST_REPORTS_TIME: Duration = Duration::from_secs(3);

/// How often the commander checks whether the loss of a drone could be repaired.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A finding that comes and goes makes an event at most this often.
const EVENT_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// What a commander knows of the loads before any report.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoadReports {
    /// Whether its own settings have a `memory.max`. The other nodes then probably have one too.
    pub has_memory_limit: bool,
}

/// The loads of one term, and what has followed from them.
#[derive(Debug, Default)]
pub(super) struct Forecaster {
    /// None if no node reports.
    reports: Option<LoadReports>,
    began: Instant,
    loads: Loads,
    spreader: Spreader,
    decision: Option<Decision>,
    memory: MemoryFigures,
    /// The result of the last check, and when the next is due.
    cannot_repair: Option<String>,
    next_check: Instant,
    published: Forecast,
    /// When the next event about an announced spread, and about staying packed, may be made.
    next_announcement: Instant,
    next_explanation: Instant,
}

impl Forecaster {
    pub fn new(now: Instant, reports: Option<LoadReports>) -> Self {
        Self { reports, began: now, spreader: Spreader::new(reports.is_some()), ..Self::default() }
    }

    pub fn record(&mut self, now: Instant, dictionary: &Dictionary, node: NodeId, load: NodeLoad) {
        self.loads.record(now, node, load);
        self.spreader.record(now, dictionary, &self.loads, node);
        self.memory.record(dictionary, &self.loads, node);
    }

    /// Brings the findings up to date. Called in each pass of the reconciliation loop.
    pub fn review(&mut self, now: Instant, term: Term, dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        self.loads.expire(now);
        if now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            self.cannot_repair = self.memory.unrepairable_loss(dictionary);
        }
        let decision = self.spreader.review(now, dictionary, &self.loads);
        let previous = std::mem::replace(&mut self.decision, decision);
        let (text, next_event) = match (&self.decision, previous) {
            (Some(Decision::Announce(_)), Some(Decision::Announce(_)))
            | (Some(Decision::StayPacked(_)), Some(Decision::StayPacked(_))) => return,
            (Some(Decision::Announce(reason)), _) => (format!("{ANNOUNCEMENT}{reason}"), &mut self.next_announcement),
            (Some(Decision::StayPacked(reason)), _) => {
                (format!("the mesh stays packed {reason}"), &mut self.next_explanation)
            }
            _ => return,
        };
        if now >= *next_event {
            *next_event = now + EVENT_INTERVAL;
            let version = dictionary.version;
            let event = Event { kind: EventKind::Noticed, term, version, node: None, ranges: Vec::new(), text };
            effects.push(Effect::Note(event));
        }
    }

    /// The change that spreads the mesh, if that is due.
    pub fn spread(&self) -> Option<GroupChange> {
        match self.decision.as_ref()? {
            Decision::Spread(reason) => Some(GroupChange::Spread(reason.clone())),
            Decision::SpreadUrgently(reason) => Some(GroupChange::SpreadUrgently(reason.clone())),
            Decision::Prepare(_) | Decision::Announce(_) | Decision::StayPacked(_) => None,
        }
    }

    /// The room that the drones have for the copies of this pass.
    pub fn room(&self, now: Instant, dictionary: &Dictionary) -> Room {
        let Some(reports) = self.reports else { return Room::default() };
        let is_limited = reports.has_memory_limit
            || dictionary.config.max_memory.is_some_and(|limit| limit > 0)
            || self.memory.has_limit();
        let are_reports_due = now.since(self.began) < FIRST_REPORTS_TIME;
        if is_limited { self.memory.room(dictionary, are_reports_due) } else { Room::default() }
    }

    /// Reports the forecast if it has changed. `full` has the drones for whose memory copies wait.
    pub fn publish(&mut self, dictionary: &Dictionary, full: impl Iterator<Item = NodeId>, effects: &mut Vec<Effect>) {
        // A rebalance that waits leaves no copy missing.
        let may_need_copies = dictionary.under_replicated_count() > 0 || dictionary.has_stopping_nodes();
        let names: Vec<String> = full.filter(|_| may_need_copies).map(|node| dictionary.name_of(node)).collect();
        let mut forecast = Forecast {
            repair_waits: (!names.is_empty())
                .then(|| format!("the missing copies do not fit the memory.max of {}", names.join(", "))),
            cannot_repair: self.cannot_repair.clone(),
            ..Forecast::default()
        };
        match &self.decision {
            Some(Decision::Prepare(reason) | Decision::Announce(reason)) => forecast.will_spread = Some(reason.clone()),
            Some(Decision::StayPacked(reason)) => forecast.stays_packed = Some(reason.clone()),
            Some(Decision::Spread(_) | Decision::SpreadUrgently(_)) | None => {}
        }
        if forecast != self.published {
            self.published = forecast.clone();
            effects.push(Effect::Forecast((forecast != Forecast::default()).then(|| Arc::new(forecast))));
        }
    }
}
