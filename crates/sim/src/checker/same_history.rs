//! Nodes that have applied the mesh's event history up to the same event number hold the same events and incidents.

use std::collections::BTreeMap;
use std::sync::Arc;

use twox_hash::XxHash3_64;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_dictionary::TAKE_OVER_JUMP;
use keyval_dictionary::event_log::RecordedEvent;
use keyval_dictionary::history::History;
use keyval_dictionary::incidents::Incidents;
use keyval_types::NodeId;
use keyval_wire::codec;

/// How many versions of the event history the checker remembers. A node that lags further behind is not compared with the others.
const MAX_STATES: usize = 256;

/// Compares the nodes' event histories. An operator's forced takeover discards committed Raft entries, so only histories after the same
/// number of takeovers are compared.
#[derive(Debug, Default)]
pub struct SameHistory {
    /// The first node that had each version of the history, the digest of its events, and its incidents.
    first: BTreeMap<(u64, u64), (NodeId, u64, Incidents)>,
    /// The events of each node's latest history, with their digests. The next history shares nearly all of them.
    digests: BTreeMap<NodeId, Vec<(Arc<RecordedEvent>, u64)>>,
}

impl SameHistory {
    /// The digest of all events of a history. Only those that the node's previous history lacks are read.
    fn digest(&mut self, node: NodeId, history: &History) -> u64 {
        let digests = self.digests.entry(node).or_default();
        let mut previous =
            std::mem::replace(digests, Vec::with_capacity(history.events().len())).into_iter().peekable();
        for event in history.events() {
            while previous.next_if(|(old, _)| !Arc::ptr_eq(old, event) && old.number <= event.number).is_some() {}
            let known = previous.next_if(|(old, _)| Arc::ptr_eq(old, event));
            digests.push(known.unwrap_or_else(|| (Arc::clone(event), XxHash3_64::oneshot(&codec::encode(&**event)))));
        }
        digests.iter().fold(0, |sum: u64, (_, digest)| sum.rotate_left(1).wrapping_add(*digest))
    }
}

impl Checker for SameHistory {
    fn name(&self) -> &'static str {
        "same_history"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::History { node, version, history } = fact else { return Ok(()) };
        let state = (version.0 / TAKE_OVER_JUMP, history.last());
        let digest = self.digest(*node, history);
        let (first, known, incidents) =
            &*self.first.entry(state).or_insert_with(|| (*node, digest, history.incidents().clone()));
        if *known != digest {
            return Err(format!("{first:?} and {node:?} have different events up to number {}", history.last()));
        }
        if incidents != history.incidents() {
            return Err(format!("{first:?} and {node:?} have different incidents up to event {}", history.last()));
        }
        if self.first.len() > MAX_STATES {
            self.first.pop_first();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::events::{Event, EventKind};
    use keyval_messages::ownership::Command;
    use keyval_types::{Term, Version};

    #[test]
    fn two_times_for_one_event_are_a_violation() {
        let (mut checker, version) = (SameHistory::default(), Version(1));
        let mut publish = |wall_ms| {
            let (kind, text) = (EventKind::SettingChanged, "paused".into());
            let event = Event { kind, term: Term(1), version, node: None, ranges: Vec::new(), text };
            let mut history = History::default();
            history.record_applied(wall_ms, &Command::Pause(None), &[event]);
            checker.observe(Time(0), &Fact::History { node: NodeId(1), version, history: &Arc::new(history) })
        };
        assert_eq!((publish(1), publish(1)), (Ok(()), Ok(())));
        assert!(publish(2).is_err());
    }
}
