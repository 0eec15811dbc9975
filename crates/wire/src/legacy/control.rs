//! The messages and Raft entries of the control plane.

pub mod evidence;
mod health;
mod settings;

use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::{ControlMessage, LivenessMessage};
use keyval_messages::ownership::OwnershipMessage;
use keyval_messages::peer::PeerMessage;

pub use self::health::*;
pub use self::settings::*;

pub(super) fn encode(message: ControlMessage) -> PeerMessage {
    match message {
        ControlMessage::Election(message) => PeerMessage::Election(message),
        ControlMessage::Heartbeat(LivenessMessage::WatchLink) => super::without_effect(),
        ControlMessage::Heartbeat(message) => PeerMessage::Heartbeat(encode_liveness(message)),
        ControlMessage::Ownership(message) => PeerMessage::Ownership(message),
        ControlMessage::Commander(message) => PeerMessage::Ownership(encode_for_commander(message)),
        ControlMessage::Shards(_) => super::without_effect(),
        ControlMessage::Observed(observations) => PeerMessage::Monitoring(MonitoringMessage::Observed(observations)),
    }
}

pub(super) fn decode(message: PeerMessage) -> Option<ControlMessage> {
    Some(match message {
        PeerMessage::Election(message) => ControlMessage::Election(message),
        PeerMessage::Heartbeat(message) => ControlMessage::Heartbeat(decode_liveness(message)),
        PeerMessage::Ownership(OwnershipMessage::Order { id, order }) => {
            ControlMessage::Commander(decode_for_commander(id, order))
        }
        PeerMessage::Ownership(message) => ControlMessage::Ownership(message),
        PeerMessage::Monitoring(MonitoringMessage::Observed(observations)) => ControlMessage::Observed(observations),
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
