//! Sends messages to nodes, and supplies what peer connections need to know about the roster.

use std::net::IpAddr;
use std::time::Duration;

use keyval_messages::node::NodeMessage;
use keyval_settings::Secret;
use keyval_types::{Incarnation, NodeId, Version};
use keyval_wire::handshake::LocalState;

use super::Node;
use crate::actors::state::outbox::SendError;

impl Node {
    /// Sends a message to a node, which may be this one. After an error, no byte of the message will be sent.
    pub fn send(&self, to: NodeId, message: impl Into<NodeMessage>) -> Result<(), SendError> {
        let is_taken = match message.into() {
            message if to != self.me.id => return self.connections.send(to, message),
            NodeMessage::Control(message) => self.offer_to_control_plane(to, self.me.incarnation, message),
            NodeMessage::Service(message) => self.offer_to_service(to, message),
            message => unreachable!("a node forwards to itself: {message:?}"),
        };
        if is_taken { Ok(()) } else { Err(SendError::Full) }
    }

    /// How long bytes sent to a peer may stay unacknowledged before the connection is closed.
    pub fn peer_ack_timeout(&self) -> Duration {
        (self.timing().failure_timeout * 4).max(Duration::from_secs(1))
    }

    /// The same while the peer's data arrives on another connection. The kernel counts from its first retransmission, so it gives
    /// up within a failure timeout.
    pub fn short_ack_timeout(&self) -> Duration {
        (self.timing().failure_timeout / 2).max(Duration::from_millis(200))
    }

    /// The oldest and newest protocol versions that a peer may use.
    pub fn peer_versions(&self) -> (u16, u16) {
        let supported = self.environment.versions();
        self.published().map_or(supported, |published| published.dictionary.allowed_protocol_versions(supported))
    }

    /// The state for a handshake with a peer at `address`, under one of the accepted secrets. Peer keys apply only under the empty one.
    pub fn known_under(&self, secret: &Secret, address: IpAddr) -> LocalState {
        let published = self.published();
        let dictionary = published.as_ref().map(|published| &published.dictionary);
        LocalState {
            versions: self.peer_versions(),
            mesh: self.mesh(),
            node: self.me.id,
            incarnation: self.me.incarnation,
            secret: secret.bytes().to_vec(),
            keys: if secret.is_set() { Vec::new() } else { self.peer_keys() },
            keyless_refusal: if secret.is_set() { None } else { self.keyless_refusal(address) },
            version: dictionary.map_or(Version(0), |dictionary| dictionary.version),
            roster: dictionary.map(|dictionary| {
                dictionary.roster.iter().map(|(id, member)| (*id, member.node.incarnation)).collect()
            }),
            gone: dictionary.map(|dictionary| dictionary.gone.keys().copied().collect()).unwrap_or_default(),
            expired: dictionary.map(|dictionary| dictionary.expired().clone()).unwrap_or_default(),
            living: self.connections.active_since(self.now().instant - self.timing().failure_timeout),
        }
    }

    /// Waits until the roster shows that this incarnation of a peer has restarted or was removed.
    pub async fn superseded(&self, peer: NodeId, incarnation: Incarnation) {
        self.wait_until(|node| node.is_superseded(peer, incarnation)).await;
    }

    fn is_superseded(&self, peer: NodeId, incarnation: Incarnation) -> bool {
        let Some(published) = self.published() else { return false };
        match published.dictionary.roster.get(&peer) {
            Some(member) => member.node.incarnation > incarnation,
            None => published.dictionary.gone.contains_key(&peer),
        }
    }
}
