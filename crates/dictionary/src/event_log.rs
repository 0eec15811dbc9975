//! The events that a node shows to operators in `keyval ctl explain` and `watch`. No decision depends on them.
//!
//! From feature level 7 they are the shared [`History`], followed by this node's observations that no commander has recorded yet.
//! Below that level they are what this process has seen, numbered from 1.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::history::{History, Topic};
use crate::incidents::Incidents;
use keyval_messages::events::Event;
use keyval_types::{Instant, Now};

/// How many events a node keeps locally below feature level 7, where the mesh has no replicated event history.
pub const DEFAULT_CAPACITY: usize = 2048;

/// A local event that has not reached the replicated history is shown after this delay. A healthy mesh records it much sooner, so
/// operators do not see it twice.
const SHOW_UNRECORDED_AFTER: Duration = Duration::from_secs(1);

/// An event with its number and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedEvent {
    /// The event's position in the log, counted from 1. It is 0 inside an [`UnrecordedEvent`], which has no position yet.
    pub number: u64,
    /// When the event happened, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The event's category. The history limits the size of each category separately.
    pub topic: Topic,
    /// The event itself: its kind, its text, and the node and ranges that it concerns.
    pub event: Event,
}

impl RecordedEvent {
    /// Records an event that this node has seen now.
    pub fn new(number: u64, now: Now, event: Event) -> Self {
        Self { number, wall_ms: now.wall_ms, topic: Topic::of(event.kind), event }
    }
}

/// An event that this process has observed and that is not in the replicated history yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnrecordedEvent {
    /// The event's number among those that this process has observed, counted from 1.
    pub sequence: u64,
    /// When this process observed the event, by its monotonic clock.
    pub at: Instant,
    /// The event, stamped with this node's wall-clock time.
    pub entry: RecordedEvent,
}

/// The newest events, oldest first.
#[derive(Clone, Debug)]
pub struct EventLog {
    capacity: usize,
    last: u64,
    events: VecDeque<Arc<RecordedEvent>>,
    /// The mesh's replicated event history. Once it is set, it is shown instead of the local `last` and `events`.
    history: Option<Arc<History>>,
    unrecorded: Vec<UnrecordedEvent>,
}

impl Default for EventLog {
    fn default() -> Self {
        Self::new(DEFAULT_CAPACITY)
    }
}

impl EventLog {
    /// Creates an empty log that keeps the newest `capacity` events until it follows the shared history.
    pub fn new(capacity: usize) -> Self {
        assert!(capacity > 0, "the capacity must be positive");
        Self { capacity, last: 0, events: VecDeque::new(), history: None, unrecorded: Vec::new() }
    }

    /// Appends an event to the local log, unless the replicated history is shown instead. Returns the number of the newest event.
    pub fn record(&mut self, now: Now, event: Event) -> u64 {
        if self.history.is_none() {
            if self.events.len() == self.capacity {
                self.events.pop_front();
            }
            self.last += 1;
            self.events.push_back(Arc::new(RecordedEvent::new(self.last, now, event)));
        }
        self.last()
    }

    /// From now on, shows this replicated history and these not yet recorded events instead of the local log.
    pub fn follow(&mut self, history: Arc<History>, unrecorded: Vec<UnrecordedEvent>) {
        (self.history, self.unrecorded, self.events) = (Some(history), unrecorded, VecDeque::new());
    }

    /// The number of the newest event; 0 when there is none.
    pub fn last(&self) -> u64 {
        self.history.as_ref().map_or(self.last, |history| history.last())
    }

    /// All numbered events that are kept, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &RecordedEvent> {
        self.history.as_ref().map_or(&self.events, |history| history.events()).iter().map(Arc::as_ref)
    }

    /// None while the log is local.
    pub(crate) fn incidents(&self) -> Option<&Incidents> {
        self.history.as_deref().map(History::incidents)
    }

    /// The events with a number greater than `number`, oldest first.
    pub fn after(&self, number: u64) -> impl Iterator<Item = &RecordedEvent> {
        self.events().skip_while(move |recorded| recorded.number <= number)
    }

    /// How many events with a number greater than `number` have already been discarded.
    pub fn missed_after(&self, number: u64) -> u64 {
        self.last().saturating_sub(number).saturating_sub(self.after(number).count() as u64)
    }

    /// This node's events that should have reached the replicated history by now but have not, oldest first.
    pub fn unrecorded(&self, now: Instant) -> impl Iterator<Item = &UnrecordedEvent> {
        self.unrecorded.iter().filter(move |observation| now.since(observation.at) >= SHOW_UNRECORDED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::events::EventKind;
    use keyval_types::{NodeId, RangeId, Term, Version};

    fn event(number: u64) -> Event {
        Event {
            kind: EventKind::Noticed,
            term: Term(1),
            version: Version(1),
            node: Some(NodeId(number % 2)),
            ranges: vec![RangeId(number as u16)],
            text: number.to_string(),
        }
    }

    fn numbers<'a>(events: impl Iterator<Item = &'a RecordedEvent>) -> Vec<u64> {
        events.map(|recorded| recorded.number).collect()
    }

    #[test]
    fn the_newest_events_are_kept_and_dropped_ones_are_counted() {
        let mut chronicle = EventLog::new(3);
        assert_eq!((chronicle.last(), chronicle.missed_after(0)), (0, 0));
        for number in 1..=5 {
            assert_eq!(chronicle.record(Now::default(), event(number)), number);
        }
        assert_eq!(numbers(chronicle.after(0)), [3, 4, 5]);
        assert_eq!(chronicle.missed_after(0), 2);
        assert_eq!((numbers(chronicle.after(4)), chronicle.missed_after(4)), (vec![5], 0));
        // A client may pass an event number from another incarnation or another node.
        assert_eq!(numbers(chronicle.after(99)), [0; 0]);
    }
}
