//! Passes messages from nodes to the actors of the control plane.

use std::time::Duration;

use keyval_control::{election, heartbeat, ownership};
use keyval_messages::node::{ControlMessage, LivenessMessage};
use keyval_types::{Incarnation, NodeId};

use super::Node;
use crate::actors::runtime::mailbox::offer;

impl Node {
    /// Passes a control plane message to its actor. Returns false if the actor's
    /// mailbox is full or the actor has not started.
    pub fn offer_to_control_plane(&self, from: NodeId, incarnation: Incarnation, message: ControlMessage) -> bool {
        match message {
            ControlMessage::Election(message) => {
                self.election().is_some_and(|election| offer(election, election::Input::Peer { from, message }))
            }
            ControlMessage::Heartbeat(LivenessMessage::Transferring { for_ms }) => {
                self.transfers.extend(self.now().instant, from, Duration::from_millis(for_ms.into()));
                true
            }
            ControlMessage::Heartbeat(message) => {
                offer(&self.actors().heartbeat, heartbeat::Input::Peer { from, incarnation, message })
            }
            ControlMessage::Ownership(message) => {
                offer(&self.actors().ownership, ownership::Input::Peer { from, incarnation, message })
            }
            ControlMessage::Commander(message) => {
                offer(&self.actors().ownership, ownership::Input::ForCommander { from, incarnation, message })
            }
            ControlMessage::Shards(message) => {
                offer(&self.actors().ownership, ownership::Input::Shards { from, incarnation, message })
            }
            ControlMessage::Observed(observations) => self
                .election()
                .is_some_and(|election| offer(election, election::Input::Observed { from, observations })),
        }
    }
}
