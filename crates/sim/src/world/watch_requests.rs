//! Lets a run stop at a request of a transaction's coordinator.

use keyval_engine::commands::cross_range::ParticipantRequest;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_types::NodeId;
use keyval_wire::codec;

use super::{WatchAction, World};
use crate::network::Host;
use crate::trace::variant_name;

impl World {
    /// Checks whether a request from a transaction coordinator is the event that the run's breakpoint waits for.
    pub(super) fn watch_request(&mut self, action: WatchAction, ends: (Host, NodeId), request: &RangeRequest) {
        self.watch_exchange(action, ends, || {
            let RangeOperation::Participant(payload) = &request.operation else {
                return (variant_name(&request.operation), Some(request.range));
            };
            let payload: ParticipantRequest = codec::decode(payload).expect("a coordinator has encoded it");
            (variant_name(&payload), Some(request.range))
        });
    }
}
