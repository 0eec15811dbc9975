//! How events get into the [`History`], from feature level 7.
//!
//! The commander adds its time to each [`LogEntry`], so the events of a command need no entry of their own. Other events are
//! *observations*. A node keeps them, and sends them to the commander once per failure timeout until they are in its history. The
//! commander attaches them to its next proposal, or proposes them alone at a heartbeat at which no proposal is in flight. A failover
//! therefore takes no additional Raft round.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{Effect, Election};
use keyval_dictionary::event_log::{RecordedEvent, UnrecordedEvent};
use keyval_dictionary::history::{self, History};
use keyval_dictionary::log_entry;
use keyval_messages::events::{Event, Observation, Observations};
use keyval_messages::node::report::Report;
use keyval_messages::node::{LogEntry, Proposal};
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, Now, Term};

/// The most events that a node queues while no commander adds them to the history. Beyond that, a new event replaces the newest,
/// since the first ones explain an outage.
const MAX_UNRECORDED: usize = 32;

/// One Raft entry carries the observed events of at most this many nodes.
const MAX_OBSERVERS_PER_ENTRY: usize = 16;

/// Queues observed events until they are in the replicated history: this node's own and, on the commander, those of other nodes.
#[derive(Default)]
pub(super) struct Observer {
    /// The current time, as passed to the state machine's latest `step`.
    pub now: Now,
    incarnation: Incarnation,
    last_sequence: u64,
    unrecorded: VecDeque<UnrecordedEvent>,
    /// The sequence number of the newest event that was sent for recording, the commander that it went to, and when.
    sent: Option<(u64, NodeId, Instant)>,
    /// On the commander: each node's newest batch of observed events that is not proposed to Raft yet, and when it arrived.
    inbox: BTreeMap<NodeId, (Instant, Observations)>,
    /// The history and `last_sequence` as they were last published.
    published: Option<(Arc<History>, u64)>,
}

impl Observer {
    fn age_ms(&self, at: Instant) -> u64 {
        self.now.instant.since(at).as_millis() as u64
    }

    fn batch(&self, observer: NodeId) -> Observations {
        let observation = |UnrecordedEvent { sequence, at, entry }: &UnrecordedEvent| Observation {
            sequence: *sequence,
            age_ms: self.age_ms(*at),
            event: entry.event.clone(),
        };
        Observations {
            observer,
            incarnation: self.incarnation,
            events: self.unrecorded.iter().map(observation).collect(),
        }
    }

    /// Takes one node's batch of events from the commander's inbox, and adds the time that it waited there to each event's age.
    fn take_batch(&mut self) -> Option<Observations> {
        let (_, (arrived, mut batch)) = self.inbox.pop_first()?;
        let waited_ms = self.age_ms(arrived);
        batch.events.iter_mut().for_each(|event| event.age_ms = event.age_ms.saturating_add(waited_ms));
        Some(batch)
    }
}

impl Election {
    /// Sets the incarnation of this process, so that the event history can tell its events from those of the node's earlier runs.
    #[must_use]
    pub fn with_incarnation(mut self, incarnation: Incarnation) -> Self {
        self.observer.incarnation = incarnation;
        self
    }

    /// The replicated event history, as of the last log entry that this node has applied.
    pub fn history(&self) -> &Arc<History> {
        self.storage().history()
    }

    pub(super) fn has_history(&self) -> bool {
        self.dictionary().is_some_and(|dictionary| dictionary.feature_level() >= FeatureLevel::OBSERVABILITY)
    }

    /// Queues an event that this node has observed, to be sent to the commander for the replicated history.
    pub(super) fn observe(&mut self, event: &Event) {
        if !self.has_history() {
            return;
        }
        let observer = &mut self.observer;
        observer.last_sequence += 1;
        observer.unrecorded.truncate(MAX_UNRECORDED - 1);
        let entry = RecordedEvent::new(0, observer.now, event.clone());
        observer.unrecorded.push_back(UnrecordedEvent {
            sequence: observer.last_sequence,
            at: observer.now.instant,
            entry,
        });
    }

    /// Logs an event that every node sees. To avoid duplicates, only the commander of `term` queues it for the replicated history.
    pub(super) fn note_for_all(&mut self, term: u64, event: Event, effects: &mut Vec<Effect>) {
        if self.leads_in(term) {
            self.observe(&event);
        }
        effects.push(Effect::Note(event));
    }

    fn leads_in(&self, term: u64) -> bool {
        self.leader_state.as_ref().is_some_and(|leader_state| leader_state.term == term)
    }

    pub(super) fn on_observed(&mut self, from: NodeId, mut observations: Observations) {
        let is_member = self.dictionary().is_some_and(|dictionary| dictionary.member(from).is_some());
        if self.is_leader() && self.has_history() && is_member && observations.observer == from {
            observations.events.truncate(MAX_UNRECORDED);
            observations.events.iter_mut().for_each(|observation| history::truncate_text(&mut observation.event));
            self.observer.inbox.insert(from, (self.observer.now.instant, observations));
        }
    }

    /// Sends the commander this node's events that are not in the history yet, if there is a new event, the commander has changed,
    /// or the last send has timed out.
    pub(super) fn send_observations(&mut self, effects: &mut Vec<Effect>) {
        if !self.is_leader() {
            self.observer.inbox.clear();
        }
        self.forget_recorded();
        let (Some(newest), Some(to)) = (self.observer.unrecorded.back(), self.leader()) else { return };
        let (now, timeout) = (self.observer.now.instant, self.timing().failure_timeout);
        let is_in_flight =
            |(sequence, commander, at)| (sequence, commander) == (newest.sequence, to) && now.since(at) < timeout;
        if self.observer.sent.is_some_and(is_in_flight) {
            return;
        }
        self.observer.sent = Some((newest.sequence, to, now));
        effects.push(Effect::SendObservations { to, observations: self.observer.batch(self.me()) });
    }

    fn forget_recorded(&mut self) {
        let (history, me, incarnation) = (self.node.store().history(), self.config.me, self.observer.incarnation);
        self.observer.unrecorded.retain(|observation| !history.has_observation(me, incarnation, observation.sequence));
    }

    /// Encodes an entry for the Raft log, at the committed feature level. If the mesh has a history,
    /// the entry gets the wall-clock time and the observed events that wait to enter it.
    pub(super) fn encode_entry(&mut self, proposal: Option<Proposal>) -> Vec<u8> {
        let mut entry = LogEntry { wall_ms: None, observations: Vec::new(), proposal };
        if self.has_history() {
            entry.wall_ms = Some(self.observer.now.wall_ms);
            entry.observations.extend(std::iter::from_fn(|| self.observer.take_batch()).take(MAX_OBSERVERS_PER_ENTRY));
        }
        log_entry::encode(entry)
    }

    /// Proposes the queued events in a log entry of their own. Runs at each heartbeat of the commander, but only once the whole log
    /// is applied, so that a stalled commander does not pile up entries.
    pub(super) fn propose_observations(&mut self) {
        let is_idle = self.storage().applied().index == self.node.raft.raft_log.last_index();
        if self.observer.inbox.is_empty() || !is_idle || !self.is_commanding() || self.is_witness() {
            return;
        }
        let data = self.encode_entry(None);
        // A failed proposal loses nothing: nodes resend their events until they appear in the history.
        let _ = self.node.propose(Vec::new(), data);
    }

    /// Adds to the history the events that nodes observed and that a committed log entry carries.
    pub(super) fn record_observations(&mut self, term: u64, entry: &LogEntry) {
        if let LogEntry { wall_ms: Some(wall_ms), observations, .. } = entry
            && !observations.is_empty()
            && let Some(dictionary) = self.dictionary().cloned()
        {
            self.node.mut_store().history_mut().track_observed(*wall_ms, Term(term), observations, &dictionary);
        }
    }

    /// Adds to the history the events that applying a committed entry produced. An entry proposed before feature level 7 has no
    /// timestamp, so the commander that proposed it queues those events as its own observations instead.
    pub(super) fn record_applied(&mut self, term: u64, wall_ms: Option<u64>, proposal: &Proposal, events: &[Event]) {
        match wall_ms {
            _ if events.is_empty() => {}
            Some(wall_ms) => {
                let Some(dictionary) = self.dictionary().cloned() else { return };
                self.node.mut_store().history_mut().track_applied(wall_ms, proposal, events, &dictionary);
            }
            _ if self.leads_in(term) => events.iter().for_each(|event| self.observe(event)),
            _ => {}
        }
    }

    pub(super) fn record_report(&mut self, term: Term, report: &Report) {
        let Some(dictionary) = self.dictionary().cloned() else { return };
        match report {
            Report::Disturbance(report) => {
                self.node.mut_store().history_mut().track_disturbance(term, report, &dictionary)
            }
            Report::Flushes(report) => self.node.mut_store().history_mut().track_flushes(term, report, &dictionary),
            Report::Progress(..) | Report::Shutdown(_) | Report::Stop(..) | Report::Deliveries(_) => {}
            Report::ReplicaPort(..) | Report::Closing(..) => {}
        }
    }

    pub(super) fn publish_history(&mut self, effects: &mut Vec<Effect>) {
        let (history, sequence) = (self.history(), self.observer.last_sequence);
        let is_same =
            |(old, old_sequence): &(Arc<History>, u64)| Arc::ptr_eq(old, history) && *old_sequence == sequence;
        if !self.has_history() || self.observer.published.as_ref().is_some_and(is_same) {
            return;
        }
        let history = Arc::clone(history);
        self.forget_recorded();
        self.observer.published = Some((Arc::clone(&history), sequence));
        effects.push(Effect::History { history, unrecorded: self.observer.unrecorded.iter().cloned().collect() });
    }
}
