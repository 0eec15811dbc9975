//! Logs events, keeps them for operators, and counts failovers and moves for the metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keyval_control::election::{self};
use keyval_dictionary::Published;
use keyval_dictionary::event_log::UnrecordedEvent;
use keyval_dictionary::history::{ChainChange, History};
use keyval_messages::events::{Event, EventKind};

use super::Node;
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;

/// What has happened in the whole mesh while this process has been running. The counters never decrease.
#[derive(Debug, Default)]
pub struct MeshCounters {
    /// Ranges that got a new head because the old one failed.
    pub failovers: AtomicU64,
    /// Ranges that were copied to another node, or whose head handed over as planned.
    pub range_moves: AtomicU64,
}

impl MeshCounters {
    /// Counts the failovers and range moves between two successive dictionaries. A process's first dictionary has no predecessor, so
    /// the log that it replays at startup is not counted.
    pub(super) fn count(&self, previous: &Published, published: &Published) {
        if Arc::ptr_eq(&previous.dictionary, &published.dictionary) {
            return;
        }
        for (range, chain) in published.dictionary.changed_ranges(Some(&previous.dictionary)) {
            let old = previous.dictionary.chains.get(usize::from(range.0));
            let counter = match old.and_then(|old| ChainChange::between(old, chain, &published.dictionary)) {
                Some(ChainChange::Failover) => &self.failovers,
                Some(ChainChange::Move) => &self.range_moves,
                None => continue,
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Node {
    /// Logs an event and keeps it in this node's event log. It is not submitted to the replicated history; see `observe_event`.
    pub fn record_event(&self, event: Event) {
        use EventKind::{ClockSkew, CommanderLost, NodeLost, NodeSuspect, RangesLost};
        let (term, version, text) = (event.term.0, event.version.0, &event.text);
        match event.kind {
            RangesLost | NodeLost | NodeSuspect | CommanderLost | ClockSkew => tracing::warn!(term, version, "{text}"),
            _ => tracing::info!(term, version, "{text}"),
        }
        lock(&self.events).record(self.now(), event);
        self.event_recorded.notify_waiters();
    }

    /// Logs an event that this node has observed, and submits it to the election actor for the mesh's replicated history.
    pub fn observe_event(&self, event: Event) {
        if let Some(election) = self.election() {
            offer(election, election::Input::Observe(event.clone()));
        }
        self.record_event(event);
    }

    pub fn follow_history(&self, history: Arc<History>, unrecorded: Vec<UnrecordedEvent>) {
        lock(&self.events).follow(history, unrecorded);
        self.event_recorded.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use keyval_dictionary::Dictionary;
    use keyval_messages::ownership::ReplicaState::{Loading, Serving};
    use keyval_messages::ownership::{Cause, Command, MeshSettings, Replica};
    use keyval_settings::Settings;
    use keyval_types::{Incarnation, MeshId, NodeId, Term};

    use super::*;

    #[test]
    fn copies_and_hand_overs_count_as_moves_and_a_lost_head_as_a_failover() {
        let (a, b, incarnation) = (NodeId(1), NodeId(2), Incarnation(1));
        let candidate = |node| Settings::default().candidate(node, incarnation);
        let mut dictionary = Dictionary::bootstrap(MeshId(1), MeshSettings::default(), candidate(a));
        dictionary.apply(&Command::Admit(candidate(b)));
        let (dictionary, seats) = (Arc::new(dictionary), Default::default());
        let mut published = Published { dictionary, term: Term(1), commander: None, commanding: false, seats };
        let counters = MeshCounters::default();
        let steps = [
            (vec![(a, Serving), (b, Loading)], Cause::Placement, (0, 0)),
            (vec![(a, Serving), (b, Serving)], Cause::CaughtUp(b), (0, 1)),
            (vec![(b, Serving), (a, Serving)], Cause::HandedOver { from: a, to: b }, (0, 2)),
            (vec![(a, Serving)], Cause::Restarted(b), (1, 2)),
        ];
        for (holders, cause, expected) in steps {
            let previous = published.clone();
            let chain = Arc::make_mut(&mut Arc::make_mut(&mut published.dictionary).chains[0]);
            chain.holders = holders.into_iter().map(|(node, state)| Replica { node, incarnation, state }).collect();
            chain.cause = cause;
            counters.count(&previous, &published);
            let counted = [&counters.failovers, &counters.range_moves].map(|counter| counter.load(Ordering::Relaxed));
            assert_eq!(counted, <[u64; 2]>::from(expected));
        }
    }
}
