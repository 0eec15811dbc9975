//! How far a rotation of the mesh secret is, as one node sees it.

use keyval_types::NodeId;

use super::Secrets;
use super::links::PeerSecrets;

/// The lists hold peers, never this node. A peer that has announced nothing lately holds the next step back.
#[derive(Debug, PartialEq, Eq)]
pub enum RotationStage {
    /// These peers are not known to accept `mesh.next_secret`.
    NextMissing(Vec<NodeId>),
    /// Every node accepts `mesh.next_secret`. These peers still use the old secret.
    NextAccepted(Vec<NodeId>),
    /// These peers are not known to use this node's `mesh.secret`.
    PreviousInUse(Vec<NodeId>),
    /// Every node uses the new secret. These peers still accept another.
    PreviousUnused(Vec<NodeId>),
    /// This node has one secret, and these peers accept several.
    Elsewhere(Vec<NodeId>),
}

impl RotationStage {
    pub(super) fn of(own: &Secrets, peers: &[(NodeId, Option<&PeerSecrets>)]) -> Option<Self> {
        let not_known_to = |test: &dyn Fn(&PeerSecrets) -> bool| -> Vec<NodeId> {
            peers.iter().filter(|(_, theirs)| !theirs.is_some_and(test)).map(|(peer, _)| *peer).collect()
        };
        if own.next.is_set() && own.next != own.current {
            let missing = not_known_to(&|theirs: &PeerSecrets| theirs.accepts(&own.next));
            return Some(if missing.is_empty() {
                Self::NextAccepted(not_known_to(&|theirs: &PeerSecrets| theirs.uses(&own.next)))
            } else {
                Self::NextMissing(missing)
            });
        }
        let rotating = peers.iter().filter(|(_, theirs)| theirs.is_some_and(PeerSecrets::is_rotating));
        let rotating: Vec<NodeId> = rotating.map(|(peer, _)| *peer).collect();
        if own.accepted().len() == 1 {
            return (!rotating.is_empty()).then_some(Self::Elsewhere(rotating));
        }
        let behind = not_known_to(&|theirs: &PeerSecrets| theirs.uses(&own.current));
        Some(if behind.is_empty() { Self::PreviousUnused(rotating) } else { Self::PreviousInUse(behind) })
    }

    /// The number of peers for which this node's next step has to wait.
    pub fn awaited(&self) -> usize {
        match self {
            Self::NextMissing(peers) | Self::PreviousInUse(peers) => peers.len(),
            Self::NextAccepted(_) | Self::PreviousUnused(_) | Self::Elsewhere(_) => 0,
        }
    }
}
