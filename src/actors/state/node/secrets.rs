//! Exchanges proofs of the mesh secrets with peers, and reports how far a rotation is.

use keyval_messages::monitoring::MonitoringMessage;
use keyval_messages::node::ServiceMessage;
use keyval_types::{FeatureLevel, NodeId};

use super::Node;
use crate::actors::state::secrets::{Announcement, Progress, SECRETS_MESSAGE_ID};

impl Node {
    /// Whether the mesh's feature level allows announcements of the secrets.
    pub fn can_announce_secrets(&self) -> bool {
        self.published().is_some_and(|published| published.dictionary.feature_level() >= FeatureLevel::KEY_GROUPS)
    }

    pub fn announce_secrets(&self, to: NodeId) {
        if self.can_announce_secrets() {
            let announcement = self.secrets.announcement_for(to);
            let json = serde_json::to_string(&announcement).expect("plain data always has an encoding");
            let _ =
                self.send(to, ServiceMessage::Monitoring(MonitoringMessage::Report { id: SECRETS_MESSAGE_ID, json }));
        }
    }

    /// Returns false if the announcement is malformed.
    pub(super) fn on_secrets_announced(&self, from: NodeId, json: &str) -> bool {
        let Ok(announcement) = serde_json::from_str::<Announcement>(json) else { return false };
        if self.secrets.receive(self.now().instant, from, &announcement) {
            self.announce_secrets(from);
        }
        true
    }

    /// How far the rotation of the secret is on the roster. None if there is no rotation, or no roster.
    pub fn secret_rotation(&self) -> Option<Progress> {
        let published = self.published()?;
        let peers: Vec<NodeId> = published.dictionary.roster.keys().copied().filter(|id| *id != self.me.id).collect();
        self.secrets.progress(self.now().instant, &peers)
    }
}
