//! Sends messages to nodes, and supplies what peer connections need to know about the roster.

use std::time::Duration;

use keyval_control::{election, heartbeat, ownership};
use keyval_messages::heartbeat::HeartbeatMessage;
use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::peer::PeerMessage;
use keyval_settings::Secret;
use keyval_types::{Incarnation, NodeId, Version};
use keyval_wire::handshake::LocalState;

use super::Node;
use crate::actors::runtime::mailbox::offer;
use crate::actors::runtime::sync::lock;
use crate::actors::state::client_requests::CLIENTS_MESSAGE_ID;
use crate::actors::state::groups::GROUPS_MESSAGE_ID;
use crate::actors::state::messages::ReportWanted;
use crate::actors::state::outbox::SendError;
use crate::actors::state::secrets::SECRETS_MESSAGE_ID;
use crate::actors::state::timeseries::TIMESERIES_MESSAGE_ID;

impl Node {
    /// Sends a message to a node, which may be this one. After an error, no byte of the message will be sent.
    pub fn send(&self, to: NodeId, message: PeerMessage) -> Result<(), SendError> {
        if to != self.me.id {
            return self.connections.send(to, message);
        }
        if self.offer_to_control_plane(to, self.me.incarnation, message) { Ok(()) } else { Err(SendError::Full) }
    }

    /// Passes a control plane message (election, heartbeat, ownership or monitoring) to its actor. Returns false if the actor's
    /// mailbox is full or the actor has not started.
    pub fn offer_to_control_plane(&self, from: NodeId, incarnation: Incarnation, message: PeerMessage) -> bool {
        match message {
            PeerMessage::Election(message) => {
                self.election().is_some_and(|election| offer(election, election::Input::Peer { from, message }))
            }
            PeerMessage::Heartbeat(HeartbeatMessage::Transferring { for_ms }) => {
                self.transfers.extend(self.now().instant, from, Duration::from_millis(for_ms.into()));
                true
            }
            PeerMessage::Heartbeat(message) => {
                offer(&self.actors().heartbeat, heartbeat::Input::Peer { from, incarnation, message })
            }
            PeerMessage::Ownership(message) => {
                offer(&self.actors().ownership, ownership::Input::Peer { from, incarnation, message })
            }
            PeerMessage::Monitoring(message) => self.offer_monitoring(from, message),
            PeerMessage::Chain(_) | PeerMessage::Relay(_) | PeerMessage::Batch(_) | PeerMessage::PubSub(_) => {
                unreachable!("not a control plane message")
            }
        }
    }

    fn offer_monitoring(&self, from: NodeId, message: MonitoringMessage) -> bool {
        match message {
            MonitoringMessage::Observed(observations) => self
                .election()
                .is_some_and(|election| offer(election, election::Input::Observed { from, observations })),
            MonitoringMessage::Request { id, request } => {
                offer(&self.actors().reports, ReportWanted { from, id, request })
            }
            MonitoringMessage::Report { id: SECRETS_MESSAGE_ID, json } => self.on_secrets_announced(from, &json),
            MonitoringMessage::Report { id: TIMESERIES_MESSAGE_ID, json } => self.timeseries.offer(from, json),
            MonitoringMessage::Report { id: GROUPS_MESSAGE_ID, json } => self.groups.offer(from, json),
            MonitoringMessage::Report { id: CLIENTS_MESSAGE_ID, json } => self.clients.requests.offer(from, json),
            MonitoringMessage::Report { id, json } => {
                lock(&self.server.reports).remove(&(from, id)).is_some_and(|reply| reply.send(json).is_ok())
            }
        }
    }

    /// How long bytes sent to a peer may stay unacknowledged before the connection is closed.
    pub fn peer_ack_timeout(&self) -> Duration {
        (self.timing().failure_timeout * 4).max(Duration::from_secs(1))
    }

    /// This node's identity, secrets and roster, against which a peer handshake is checked.
    pub fn known(&self) -> LocalState {
        self.known_under(&self.secrets.current())
    }

    /// The state for a handshake under one of the accepted secrets. Peer keys apply only under the empty one.
    pub fn known_under(&self, secret: &Secret) -> LocalState {
        let published = self.published();
        let dictionary = published.as_ref().map(|published| &published.dictionary);
        let supported = self.environment.versions();
        LocalState {
            versions: dictionary.map_or(supported, |dictionary| dictionary.allowed_protocol_versions(supported)),
            mesh: self.mesh(),
            node: self.me.id,
            incarnation: self.me.incarnation,
            secret: secret.bytes().to_vec(),
            keys: if secret.is_set() { Vec::new() } else { self.peer_keys() },
            requires_key: !secret.is_set() && self.requires_peer_key(),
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
