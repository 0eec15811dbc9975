//! Lets a run stop at a request of a transaction's coordinator.

use keyval_engine::commands::cross_range::ParticipantRequest;
use keyval_messages::client::Request;
use keyval_messages::cross_range::REQUEST_NAME;
use keyval_types::NodeId;
use keyval_wire::codec;

use super::{WatchAction, World};
use crate::network::Host;
use crate::trace::variant_name;

impl World {
    /// Checks whether a request from a transaction coordinator is the event that the run's breakpoint waits for.
    pub(super) fn watch_request(&mut self, action: WatchAction, ends: (Host, NodeId), request: &Request) {
        self.watch_exchange(action, ends, || {
            if request.words[0] != REQUEST_NAME {
                return (String::from_utf8_lossy(&request.words[0]).into_owned(), Some(request.range));
            }
            let payload: ParticipantRequest = codec::decode(&request.words[1]).expect("a coordinator has encoded it");
            (variant_name(&payload), Some(request.range))
        });
    }
}
