//! The messages of the control plane.

use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::ControlMessage;
use keyval_messages::peer::PeerMessage;

pub(super) fn encode(message: ControlMessage) -> PeerMessage {
    match message {
        ControlMessage::Election(message) => PeerMessage::Election(message),
        ControlMessage::Heartbeat(message) => PeerMessage::Heartbeat(message),
        ControlMessage::Ownership(message) => PeerMessage::Ownership(message),
        ControlMessage::Observed(observations) => PeerMessage::Monitoring(MonitoringMessage::Observed(observations)),
    }
}

pub(super) fn decode(message: PeerMessage) -> Option<ControlMessage> {
    Some(match message {
        PeerMessage::Election(message) => ControlMessage::Election(message),
        PeerMessage::Heartbeat(message) => ControlMessage::Heartbeat(message),
        PeerMessage::Ownership(message) => ControlMessage::Ownership(message),
        PeerMessage::Monitoring(MonitoringMessage::Observed(observations)) => ControlMessage::Observed(observations),
        _ => return None,
    })
}
