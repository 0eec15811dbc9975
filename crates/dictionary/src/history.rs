//! The event history that all nodes share, from feature level 7.
//!
//! It is replicated state like the dictionary: only committed entries with a time change it, and snapshots include it. It is
//! kept beside the dictionary, so recording an event raises no version and wakes no store. No decision depends on it.
//!
//! - Every node gives an event the same number, time and text.
//! - Each [`Topic`] has its own size limit, so a flood of one topic does not displace another.
//! - An observation is recorded at most once, however often it is sent.
//! - From feature level 9 it also holds the incidents that the events form.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::dictionary::Dictionary;
use crate::event_log::RecordedEvent;
use crate::incidents::Incidents;
use keyval_messages::events::{Event, EventKind, Observations};
use keyval_messages::node::Proposal;
use keyval_messages::node::backup_change::BackupChange;
use keyval_messages::node::report::{Disturbance, FlushReport};
use keyval_messages::ownership::{Cause, Chain, Command, Replica};
use keyval_types::{FeatureLevel, Incarnation, NodeId, Term};

/// Longer event texts are truncated.
const MAX_TEXT_BYTES: usize = 1024;

/// The size charged for an event in addition to its text and ranges.
const EVENT_OVERHEAD_BYTES: usize = 128;

/// How many events of completed backups are kept.
const MAX_ROUTINE_EVENTS: usize = 16;

/// The category of an event. Each has its own size limit in the history, so an event displaces only older ones of the same
/// category.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Topic {
    /// Elections, nodes that come and go, and failovers.
    Failure,
    /// The steps of a repair or a rebalance.
    Move,
    /// Changes by operators, and warnings about clocks.
    Change,
    /// Progress reports and other remarks.
    Notice,
}

impl Topic {
    /// The default topic for events of this kind.
    pub fn of(kind: EventKind) -> Self {
        use EventKind as Kind;
        match kind {
            Kind::CommanderElected | Kind::CommanderLost | Kind::RangesLost => Self::Failure,
            Kind::NodeAdmitted | Kind::NodeUp | Kind::NodeSuspect | Kind::NodeLost | Kind::NodeRemoved => Self::Failure,
            Kind::ChainsChanged => Self::Move,
            Kind::SeatsChanged | Kind::SettingChanged | Kind::NodeDraining | Kind::ClockSkew => Self::Change,
            Kind::Noticed => Self::Notice,
        }
    }

    /// The topic of an event that applying `command` produced. A chain change is a `Move` unless a failure caused it. All ranges of
    /// one event have the same cause, so the first one decides.
    fn of_applied(event: &Event, command: &Command) -> Self {
        let Some(Command::SetChains(changes)) = command.untimed() else { return Self::of(event.kind) };
        let change = changes.iter().find(|change| event.ranges.first() == Some(&change.range));
        if change.is_some_and(|change| is_failure(&change.cause)) { Self::Failure } else { Self::of(event.kind) }
    }

    /// The most bytes of events that the history keeps for this topic. Changing a limit needs a new feature level, because nodes
    /// with different limits would keep different events.
    fn max_bytes(self) -> usize {
        match self {
            Self::Failure => 256 << 10,
            Self::Move => 96 << 10,
            Self::Change | Self::Notice => 48 << 10,
        }
    }
}

/// Whether a chain changed because a replica failed.
fn is_failure(cause: &Cause) -> bool {
    match cause {
        Cause::Lost { .. } | Cause::Restarted(_) | Cause::Expired(_) | Cause::Dropped(_) => true,
        Cause::BegunAnew { .. } | Cause::Recalled { .. } => true,
        Cause::Founded | Cause::Created | Cause::Placement | Cause::CaughtUp(_) | Cause::HandedOver { .. } => false,
        Cause::CalledOff | Cause::Left(_) | Cause::Drained(_) => false,
    }
}

/// A kind of change to a range's chain, as counted in the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainChange {
    /// The head failed, and another replica has become the head.
    Failover,
    /// A new replica has finished loading, or the head has handed over.
    Move,
}

impl ChainChange {
    /// Compares two states of a chain, which may be several steps apart. `dictionary` is the newer one.
    pub fn between(old: &Chain, new: &Chain, dictionary: &Dictionary) -> Option<Self> {
        let process = |holder: &Replica| (holder.node, holder.incarnation);
        if let Some(head) = old.head().filter(|head| Some(process(head)) != new.head().map(process)) {
            let is_suspect = dictionary.member(head.node).is_none_or(|member| !member.serves());
            let has_failed = is_failure(&new.cause) || is_suspect || dictionary.is_dead(head.node, head.incarnation);
            return Some(if has_failed { Self::Failover } else { Self::Move });
        }
        let is_new = |holder| !old.serving().any(|old| process(old) == process(holder));
        new.serving().any(is_new).then_some(Self::Move)
    }
}

/// The mesh's replicated event history, which keeps the newest events of each topic up to a size limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The number of the newest event.
    last: u64,
    /// The retained events of all topics, oldest first.
    events: VecDeque<Arc<RecordedEvent>>,
    /// The total size of each topic's retained events, in bytes.
    bytes: BTreeMap<Topic, usize>,
    /// For each node, the incarnation and sequence number of the newest event recorded from it. Used to ignore resent events.
    observed: BTreeMap<NodeId, (Incarnation, u64)>,
    /// Empty below feature level 9, where a snapshot may come from a node that does not keep them.
    #[serde(default, skip_serializing_if = "Incidents::is_empty")]
    incidents: Incidents,
    /// The numbers of the events of completed backups, which displace each other. Empty below feature level 10.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    routine: VecDeque<u64>,
}

impl History {
    /// The number of the newest event; 0 if there has been none.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The events that are kept, oldest first. Their numbers have gaps where older events of a topic were dropped.
    pub fn events(&self) -> &VecDeque<Arc<RecordedEvent>> {
        &self.events
    }

    /// The failures and planned changes that the events form.
    pub fn incidents(&self) -> &Incidents {
        &self.incidents
    }

    /// Whether the history has already recorded the event that `observer` sent with this sequence number, or a later one from that
    /// node.
    pub fn has_observation(&self, observer: NodeId, incarnation: Incarnation, sequence: u64) -> bool {
        self.observed.get(&observer).is_some_and(|newest| *newest >= (incarnation, sequence))
    }

    /// Records the events that applying `command` produced.
    pub fn record_applied(&mut self, wall_ms: u64, command: &Command, events: &[Event]) {
        for event in events {
            self.push(wall_ms, Topic::of_applied(event, command), event.clone());
        }
    }

    /// Records the events that nodes have observed, oldest first and skipping duplicates. An event's time is `wall_ms` minus its
    /// age.
    pub fn record_observed(&mut self, wall_ms: u64, batches: &[Observations], dictionary: &Dictionary) {
        let mut new = Vec::new();
        for Observations { observer, incarnation, events } in batches {
            for observation in events {
                if !self.has_observation(*observer, *incarnation, observation.sequence) {
                    self.observed.insert(*observer, (*incarnation, observation.sequence));
                    new.push((*observer, observation));
                }
            }
        }
        self.observed.retain(|node, _| dictionary.member(*node).is_some());
        new.sort_by_key(|(_, observation)| Reverse(observation.age_ms));
        for (observer, observation) in new {
            if !self.is_repeated(observer, &observation.event) {
                let event = attributed(observation.event.clone(), &dictionary.name_of(observer));
                self.push(wall_ms.saturating_sub(observation.age_ms), Topic::of(event.kind), event);
            }
        }
    }

    /// As [`History::record_applied`], and updates the incidents. `dictionary` is the result of the proposal.
    pub fn track_applied(&mut self, wall_ms: u64, proposal: &Proposal, events: &[Event], dictionary: &Dictionary) {
        let first = self.last + 1;
        if matches!(proposal, Proposal::Backups(BackupChange::Complete { .. }))
            && dictionary.feature_level() >= FeatureLevel::OPERATIONS
        {
            self.add_routine(first);
        }
        match proposal.command() {
            Some(command) => self.record_applied(wall_ms, command, events),
            None => events.iter().for_each(|event| self.push(wall_ms, Topic::of(event.kind), event.clone())),
        }
        if dictionary.feature_level() >= FeatureLevel::KEY_GROUPS {
            self.incidents.on_applied(wall_ms, proposal, first, events, dictionary);
        }
    }

    fn add_routine(&mut self, number: u64) {
        self.routine.push_back(number);
        let displaced = (self.routine.len() > MAX_ROUTINE_EVENTS).then(|| self.routine.pop_front()).flatten();
        if let Some(index) = self.events.iter().position(|old| Some(old.number) == displaced)
            && let Some(old) = self.events.remove(index)
        {
            self.bytes.entry(old.topic).and_modify(|bytes| *bytes = bytes.saturating_sub(size(&old.event)));
        }
    }

    /// Adds a node's report to its incident. One that opens an incident also makes an event.
    pub fn track_disturbance(&mut self, term: Term, report: &Disturbance, dictionary: &Dictionary) {
        if let Some(text) = self.incidents.on_disturbance(self.last + 1, report, dictionary.name_of(report.node)) {
            let node = Some(report.node);
            let event =
                Event { kind: EventKind::Noticed, term, version: dictionary.version, node, ranges: Vec::new(), text };
            self.push(report.began_ms, Topic::Notice, event);
        }
    }

    /// Adds a node's report of flushes. Each incident that it opens also makes an event.
    pub fn track_flushes(&mut self, term: Term, report: &FlushReport, dictionary: &Dictionary) {
        for (wall_ms, text) in self.incidents.on_flushes(self.last + 1, report) {
            let version = dictionary.version;
            let event = Event { kind: EventKind::Noticed, term, version, node: None, ranges: Vec::new(), text };
            self.push(wall_ms, Topic::Notice, event);
        }
    }

    /// As [`History::record_observed`] for an entry of `term`, and updates the incidents.
    pub fn track_observed(&mut self, wall_ms: u64, term: Term, batches: &[Observations], dictionary: &Dictionary) {
        let first = self.last + 1;
        self.record_observed(wall_ms, batches, dictionary);
        if dictionary.feature_level() >= FeatureLevel::KEY_GROUPS {
            self.incidents.on_observed(wall_ms, term, first, &self.events, dictionary);
        }
    }

    /// Whether an event repeats a recorded loss of the commander. Every follower reports that loss, and one report per term is
    /// enough. The lost commander's own report is kept anyway, because it gives the reason.
    fn is_repeated(&self, observer: NodeId, event: &Event) -> bool {
        let is_same = |old: &Event| (old.kind, old.term, old.node) == (event.kind, event.term, event.node);
        event.kind == EventKind::CommanderLost
            && event.node != Some(observer)
            && self.events.iter().rev().any(|old| is_same(&old.event))
    }

    fn push(&mut self, wall_ms: u64, topic: Topic, mut event: Event) {
        truncate_text(&mut event);
        let bytes = self.bytes.entry(topic).or_default();
        *bytes += size(&event);
        while *bytes > topic.max_bytes()
            && let Some(index) = self.events.iter().position(|old| old.topic == topic)
            && let Some(oldest) = self.events.remove(index)
        {
            *bytes = bytes.saturating_sub(size(&oldest.event));
        }
        self.last += 1;
        self.events.push_back(Arc::new(RecordedEvent { number: self.last, wall_ms, topic, event }));
    }
}

/// Cuts an event's text to the length that the history keeps.
pub fn truncate_text(event: &mut Event) {
    let end = (0..=MAX_TEXT_BYTES).rev().find(|end| event.text.is_char_boundary(*end));
    event.text.truncate(end.unwrap_or(0));
}

/// Appends the reporting node's name to events that are only that node's view, since their texts may say "this node".
fn attributed(mut event: Event, observer: &str) -> Event {
    if matches!(event.kind, EventKind::CommanderLost | EventKind::Noticed) {
        event.text = format!("{} (reported by {observer})", event.text);
    }
    event
}

fn size(event: &Event) -> usize {
    EVENT_OVERHEAD_BYTES + event.text.len() + 2 * event.ranges.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dictionary::tests::candidate;
    use keyval_messages::events::Observation;
    use keyval_messages::ownership::{MeshSettings, SetChain};
    use keyval_types::{Epoch, MeshId, RangeId, Version};

    fn event(kind: EventKind, text: &str) -> Event {
        let (node, ranges) = (Some(NodeId(9)), vec![RangeId(3)]);
        Event { kind, term: Term(2), version: Version(1), node, ranges, text: text.into() }
    }

    fn change_chain(history: &mut History, cause: Cause, text: &str) {
        let change = SetChain { range: RangeId(3), expected: Epoch(1), holders: Vec::new(), anew: false, cause };
        history.record_applied(1, &Command::SetChains(vec![change]), &[event(EventKind::ChainsChanged, text)]);
    }

    fn observe(history: &mut History, (node, incarnation): (u64, u64), sequence: u64, event: Event) {
        let mut dictionary = Dictionary::bootstrap(MeshId(1), MeshSettings::default(), candidate(1, 1));
        dictionary.apply(&Command::Admit(candidate(2, 1)));
        let events = vec![Observation { sequence, age_ms: 300, event }];
        let batch = Observations { observer: NodeId(node), incarnation: Incarnation(incarnation), events };
        history.record_observed(1000, &[batch], &dictionary);
    }

    #[test]
    fn a_long_rebalance_does_not_displace_a_failover() {
        let mut history = History::default();
        change_chain(&mut history, Cause::Restarted(NodeId(9)), "failover");
        (0..5000).for_each(|_| change_chain(&mut history, Cause::Placement, "move"));
        assert_eq!((history.events[0].event.text.as_str(), history.last()), ("failover", 5001));
        assert!((500..1000).contains(&history.events.len()), "{} events", history.events.len());
    }

    #[test]
    fn a_repeated_observation_is_recorded_once_at_the_time_it_was_made() {
        let mut history = History::default();
        for (incarnation, sequence) in [(1, 1), (1, 1), (2, 1), (1, 2)] {
            observe(&mut history, (1, incarnation), sequence, event(EventKind::Noticed, "slow disk"));
        }
        assert_eq!(history.events.iter().map(|recorded| recorded.wall_ms).collect::<Vec<_>>(), [700, 700]);
    }

    #[test]
    fn one_follower_reports_a_lost_commander_for_all() {
        let mut history = History::default();
        [1, 2]
            .into_iter()
            .for_each(|node| observe(&mut history, (node, 1), 1, event(EventKind::CommanderLost, "lost")));
        assert_eq!(history.last(), 1);
        assert!(history.has_observation(NodeId(2), Incarnation(1), 1));
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        let mut history = History::default();
        change_chain(&mut history, Cause::Placement, &"€".repeat(10_000));
        assert_eq!(history.events[0].event.text, "€".repeat(MAX_TEXT_BYTES / 3));
    }
}
