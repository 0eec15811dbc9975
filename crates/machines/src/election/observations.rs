//! How events get into the [`History`], from feature level 7.
//!
//! The commander wraps each proposal in [`Command::Timed`], so the events of a command need no entry of their own. Other events are
//! *observations*. A node keeps them, and sends them to the commander once per failure timeout until they are in its history. The
//! commander attaches them to its next proposal, or proposes them alone at a heartbeat at which no proposal is in flight. A failover
//! therefore takes no additional Raft round.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::{Effect, Election};
use crate::event_log::{RecordedEvent, UnrecordedEvent};
use crate::history::{self, History};
use keyval_messages::events::{Event, Observation, Observations};
use keyval_messages::ownership::Command;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, Now};
use keyval_wire::codec;

/// A node keeps this many observations while no commander records them. Beyond that the newest is replaced, since the first ones explain an outage.
const MAX_UNRECORDED: usize = 32;

/// One Raft entry carries the observations of at most this many nodes.
const MAX_OBSERVERS_PER_ENTRY: usize = 16;

/// The observations on their way through this node.
#[derive(Default)]
pub(super) struct Observer {
    /// The time of the current step.
    pub now: Now,
    incarnation: Incarnation,
    last_sequence: u64,
    unrecorded: VecDeque<UnrecordedEvent>,
    /// The newest observation that was sent, to which commander, and when.
    sent: Option<(u64, NodeId, Instant)>,
    /// On the commander: each node's newest batch that is not proposed yet, and when it arrived.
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

    /// Takes a batch from the inbox, with its ages as of now.
    fn take_batch(&mut self) -> Option<Observations> {
        let (_, (arrived, mut batch)) = self.inbox.pop_first()?;
        let waited_ms = self.age_ms(arrived);
        batch.events.iter_mut().for_each(|event| event.age_ms = event.age_ms.saturating_add(waited_ms));
        Some(batch)
    }
}

impl Election {
    /// Sets the incarnation of this process, by which the history tells its observations from those of earlier ones.
    #[must_use]
    pub fn with_incarnation(mut self, incarnation: Incarnation) -> Self {
        self.observer.incarnation = incarnation;
        self
    }

    /// The event history as applied here.
    pub fn history(&self) -> &Arc<History> {
        self.storage().history()
    }

    pub(super) fn has_history(&self) -> bool {
        self.dictionary().is_some_and(|dictionary| dictionary.feature_level() >= FeatureLevel::OBSERVABILITY)
    }

    /// Queues an event for the history.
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

    /// Logs an event that every node sees. Only the commander of `term` queues it for the history.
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

    /// Sends the unrecorded observations if one is new, the commander is, or the last attempt has timed out.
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

    /// Wraps a command for the log, with the observations that wait.
    pub(super) fn timed(&mut self, command: Option<&Command>) -> Command {
        let observations = std::iter::from_fn(|| self.observer.take_batch()).take(MAX_OBSERVERS_PER_ENTRY).collect();
        Command::Timed { wall_ms: self.observer.now.wall_ms, observations, command: command.cloned().map(Box::new) }
    }

    /// Runs at each heartbeat of the commander. It waits until the whole log is applied, so a stalled commander does not pile up entries.
    pub(super) fn propose_observations(&mut self) {
        let is_idle = self.storage().applied().index == self.node.raft.raft_log.last_index();
        if self.observer.inbox.is_empty() || !is_idle || !self.is_commanding() || self.is_witness() {
            return;
        }
        let data = codec::encode(&self.timed(None));
        // The observers send them again.
        let _ = self.node.propose(Vec::new(), data);
    }

    /// Records the observations of a committed entry.
    pub(super) fn record_observations(&mut self, command: &Command) {
        if let Command::Timed { wall_ms, observations, .. } = command
            && !observations.is_empty()
            && let Some(dictionary) = self.dictionary().cloned()
        {
            self.node.mut_store().history_mut().record_observed(*wall_ms, observations, &dictionary);
        }
    }

    /// Records the events of a committed entry. One that was proposed before the feature level rose has no time, so its commander observes them.
    pub(super) fn record_applied(&mut self, term: u64, command: &Command, events: &[Event]) {
        match command {
            _ if events.is_empty() => {}
            Command::Timed { wall_ms, .. } => {
                self.node.mut_store().history_mut().record_applied(*wall_ms, command, events)
            }
            _ if self.leads_in(term) => events.iter().for_each(|event| self.observe(event)),
            _ => {}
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
