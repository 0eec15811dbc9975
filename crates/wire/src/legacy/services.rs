//! The messages of a node's services.

use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::ServiceMessage;
use keyval_messages::peer::PeerMessage;

pub(super) fn encode(message: ServiceMessage) -> PeerMessage {
    let ServiceMessage::Monitoring(message) = message;
    PeerMessage::Monitoring(message)
}

pub(super) fn is_service(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Monitoring(MonitoringMessage::Request { .. } | MonitoringMessage::Report { .. }))
}

pub(super) fn decode(message: PeerMessage) -> Option<ServiceMessage> {
    if let PeerMessage::Monitoring(message) = message { Some(ServiceMessage::Monitoring(message)) } else { None }
}
