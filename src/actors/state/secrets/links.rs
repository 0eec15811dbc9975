//! The open peer connections, each with the secrets that its other end has proved.
//!
//! A proof names one connection, not a node. So someone who poses as a member with the old secret gains nothing from the real
//! member's proofs of the new one.

use std::collections::BTreeMap;

use keyval_messages::node::secrets::{LinkId, LinkProofs, SecretProofs};
use keyval_settings::Secret;
use keyval_types::NodeId;
use keyval_wire::handshake::Binding;
use tokio::sync::oneshot;

/// What a handshake has established about the secret.
pub struct Authentication {
    pub binding: Binding,
    pub secret: Secret,
}

/// The secrets that a peer accepts, beginning with the one that it uses. None stands for one that this node does not have.
pub(super) struct PeerSecrets(Vec<Option<Secret>>);

impl PeerSecrets {
    pub(super) fn uses(&self, secret: &Secret) -> bool {
        self.0.first().is_some_and(|first| first.as_ref() == Some(secret))
    }

    pub(super) fn accepts(&self, secret: &Secret) -> bool {
        self.0.iter().flatten().any(|theirs| theirs == secret)
    }

    pub(super) fn is_rotating(&self) -> bool {
        self.0.len() > 1
    }
}

struct Link {
    binding: Binding,
    /// Never empty, and only secrets that this node accepts.
    proved: Vec<Secret>,
    /// Dropping it closes the connection.
    _open: oneshot::Sender<()>,
}

impl Link {
    fn verify(&mut self, accepted: &[Secret], proof: &[u8; 32]) -> Option<Secret> {
        let secret = accepted.iter().find(|secret| self.binding.verify(secret.bytes(), proof))?;
        // Anyone can prove the empty secret. It counts only in a handshake, which also checks the peer keys.
        if secret.is_set() && !self.proved.contains(secret) {
            self.proved.push(secret.clone());
        }
        Some(secret.clone())
    }
}

#[derive(Default)]
pub(super) struct Links(BTreeMap<(NodeId, LinkId), Link>);

impl Links {
    pub(super) fn add(&mut self, peer: NodeId, authentication: Authentication, open: oneshot::Sender<()>) {
        let Authentication { binding, secret } = authentication;
        self.0.insert((peer, binding.id()), Link { binding, proved: vec![secret], _open: open });
    }

    pub(super) fn remove(&mut self, peer: NodeId, id: LinkId) {
        self.0.remove(&(peer, id));
    }

    /// Closes the connections on which none of these secrets was proved.
    pub(super) fn retain(&mut self, accepted: &[Secret]) {
        self.0.retain(|_, link| {
            link.proved.retain(|secret| accepted.contains(secret));
            !link.proved.is_empty()
        });
    }

    pub(super) fn prove(&self, peer: NodeId, accepted: &[Secret]) -> SecretProofs {
        let links = self.0.range((peer, [0; 32])..=(peer, [u8::MAX; 32])).map(|(_, link)| LinkProofs {
            id: link.binding.id(),
            proofs: accepted.iter().map(|secret| link.binding.prove(secret.bytes())).collect(),
        });
        SecretProofs { links: links.collect() }
    }

    /// Records a peer's proofs, and returns its secrets. None if the announcement names no open connection.
    pub(super) fn verify(
        &mut self,
        peer: NodeId,
        accepted: &[Secret],
        announcement: &SecretProofs,
    ) -> Option<PeerSecrets> {
        let mut theirs = None;
        for LinkProofs { id, proofs } in &announcement.links {
            let Some(link) = self.0.get_mut(&(peer, *id)) else { continue };
            theirs = Some(PeerSecrets(proofs.iter().map(|proof| link.verify(accepted, proof)).collect()));
        }
        theirs
    }
}
