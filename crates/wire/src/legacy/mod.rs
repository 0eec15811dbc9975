//! The encodings of feature levels 9 and below.
//!
//! The message types of those levels were released and cannot grow, so the levels carry newer messages inside older ones. Only this
//! module knows how. It is used at the edges alone: to read old Raft logs, and by the adapters
//! in the `deprecated` modules.

mod batches;
pub mod broker;
pub mod control;
pub mod requests;
pub mod services;

use keyval_messages::node::NodeMessage;
use keyval_messages::ownership::OwnershipMessage;
use keyval_messages::peer::PeerMessage;

/// A message of the simulator or of a state machine, as the released types show it.
pub fn encode(message: NodeMessage) -> PeerMessage {
    match message {
        NodeMessage::Control(message) => control::encode(message),
        NodeMessage::Chain(frame) => PeerMessage::Chain(frame),
        NodeMessage::Relay(message) => PeerMessage::Relay(requests::encode(message)),
        NodeMessage::Batch(message) => PeerMessage::Batch(batches::encode(message)),
        NodeMessage::Service(_)
        | NodeMessage::Broker(_)
        | NodeMessage::Watches(_)
        | NodeMessage::KeepAlive(_)
        | NodeMessage::Rewind(_) => without_effect(),
    }
}

/// What the released types show for a message that has no legacy form: an empty answer. It is never sent.
fn without_effect() -> PeerMessage {
    PeerMessage::Ownership(OwnershipMessage::Vouched { id: 0, ranges: Vec::new() })
}

/// Reads a message of level 9. None if the inner message is malformed or unknown. The receiver ignores it, as nodes of level 9 do.
#[inline]
pub fn decode(message: PeerMessage) -> Option<NodeMessage> {
    match message {
        PeerMessage::Chain(frame) => Some(NodeMessage::Chain(frame)),
        PeerMessage::Relay(message) => Some(NodeMessage::Relay(requests::decode(message))),
        PeerMessage::Batch(message) => Some(NodeMessage::Batch(batches::decode(message))),
        PeerMessage::PubSub(message) => Some(NodeMessage::Broker(broker::decode(message))),
        message if services::is_service(&message) => services::decode(message).map(NodeMessage::Service),
        message => control::decode(message).map(NodeMessage::Control),
    }
}
