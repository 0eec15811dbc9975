//! Exchanges proofs of the mesh secrets with peers, and reports how far a rotation is.

use keyval_messages::node::Notice;
use keyval_messages::node::secrets::SecretProofs;
use keyval_types::NodeId;

use super::Node;
use crate::actors::state::secrets::RotationStage;

impl Node {
    pub fn announce_secrets(&self, to: NodeId) {
        if self.published().is_some() {
            let _ = self.send(to, Notice::Secrets(self.secrets.announcement_for(to)));
        }
    }

    pub(super) fn on_secrets_announced(&self, from: NodeId, proofs: &SecretProofs) {
        if self.secrets.receive(self.now().instant, from, proofs) {
            self.announce_secrets(from);
        }
    }

    /// How far the rotation of the secret is on the roster. None if there is no rotation, or no roster.
    pub fn secret_rotation(&self) -> Option<RotationStage> {
        let published = self.published()?;
        let peers: Vec<NodeId> = published.dictionary.roster.keys().copied().filter(|id| *id != self.me.id).collect();
        self.secrets.progress(self.now().instant, &peers)
    }
}
