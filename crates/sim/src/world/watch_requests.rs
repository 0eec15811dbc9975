//! Lets a run stop at a request of a transaction's coordinator.

use keyval_engine::commands::cross_range::ParticipantRequest;
use keyval_engine::commands::cross_range::batch::{Prepare, Resolve, Snapshot, fetched_keys, items};
use keyval_messages::request::{BatchKind, RangeOperation, RangeRequest};
use keyval_types::{NodeId, RangeId};
use keyval_wire::codec;

use super::watch::Subject;
use super::{WatchAction, World};
use crate::network::Host;
use crate::trace::variant_name;

impl World {
    /// Checks whether a request from a transaction coordinator is the event that the run's breakpoint waits for.
    pub(super) fn watch_request(&mut self, action: WatchAction, ends: (Host, NodeId), request: &RangeRequest) {
        if self.watched.is_some() {
            for (name, range) in steps_of(request) {
                self.watch_exchange(action, ends, || (name, Some(Subject::Range(range))));
            }
        }
    }
}

/// The name of each step that a request has, with each of its ranges.
fn steps_of(request: &RangeRequest) -> Vec<(String, RangeId)> {
    let (kind, payload) = match &request.operation {
        RangeOperation::Batch(kind, payload) => (*kind, payload),
        RangeOperation::Participant(payload) => {
            let step: ParticipantRequest = codec::decode(payload).expect("a coordinator has encoded it");
            return vec![(variant_name(&step), request.range())];
        }
        other => return vec![(variant_name(other), request.range())],
    };
    let parse = |item| -> Option<(String, Vec<RangeId>)> {
        Some(match kind {
            BatchKind::Prepare => (variant_name(&kind), Prepare::parse(item)?.shares.ranges().collect()),
            BatchKind::Snapshot => (variant_name(&kind), Snapshot::parse(item)?.shares.ranges().collect()),
            BatchKind::Fetch => (variant_name(&kind), fetched_keys(item).map(|(range, _)| range).collect()),
            BatchKind::Resolve => {
                Resolve::parse(item).map(|it| (variant_name(&it.action), it.ranges.iter().collect()))?
            }
        })
    };
    let steps = items(payload).map(|item| parse(item).expect("a coordinator has encoded it"));
    steps.flat_map(|(name, ranges)| ranges.into_iter().map(move |range| (name.clone(), range))).collect()
}
