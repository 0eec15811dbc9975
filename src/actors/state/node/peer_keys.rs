//! The keys with which nodes authenticate each other in a mesh without `mesh.secret`.
//!
//! Members use the random key in the dictionary, so a password can change node by node. A node that has not received that key yet
//! uses one derived from `client.password`. A node with a password refuses peers that prove neither, once the mesh is at feature
//! level 6: an older mesh has no stored key yet.

use std::future::pending;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use actix_rt::time::sleep;
use keyval_messages::peer::PeerKey;
use keyval_settings::AllSettings;
use keyval_types::FeatureLevel;
use keyval_wire::handshake::{Peer, key_of_password};

use super::Node;

pub(super) struct PeerKeys {
    of_password: Option<PeerKey>,
    /// The mesh's peer authentication key as read from the journal at startup. Used until the Raft log has been applied.
    recovered: OnceLock<PeerKey>,
    /// Whether the mesh is known to require peer authentication keys. A node without a dictionary learns this from a handshake.
    is_demanded: AtomicBool,
}

impl PeerKeys {
    pub(super) fn new(settings: &AllSettings) -> Self {
        let password = &settings.client.password;
        let accepts_no_secret = !settings.mesh.secret.is_set() || settings.mesh_secret_optional;
        let of_password = (password.is_set() && accepts_no_secret).then(|| key_of_password(password.bytes()));
        Self { of_password, recovered: OnceLock::new(), is_demanded: AtomicBool::new(false) }
    }
}

impl Node {
    pub fn recover_peer_key(&self, key: PeerKey) {
        let _ = self.peer_keys.recovered.set(key);
    }

    /// Records whether the peer reported in the handshake that its mesh requires authentication keys.
    pub fn note_key_demand(&self, peer: &Peer) {
        self.peer_keys.is_demanded.fetch_or(peer.requires_key, Ordering::SeqCst);
    }

    /// Requires peers to prove an authentication key. For a restarted node that has stored none of the mesh's state, and so cannot
    /// tell from the feature level whether keys are required.
    pub fn demand_peer_key(&self) {
        self.peer_keys.is_demanded.store(true, Ordering::SeqCst);
    }

    /// Whether `client.password` authenticates the peers that prove no mesh secret.
    pub fn has_password_key(&self) -> bool {
        self.peer_keys.of_password.is_some()
    }

    /// Whether the peer failed to prove this node's `client.password`. This node must then not
    /// join the peer's mesh.
    pub fn lacks_password(&self, peer: &Peer) -> bool {
        self.peer_keys.of_password.is_some() && !peer.shares_key
    }

    /// The authentication keys that this node proves and accepts in peer handshakes without a mesh secret.
    pub(super) fn peer_keys(&self) -> Vec<PeerKey> {
        self.stored_peer_key().into_iter().chain(self.peer_keys.of_password).collect()
    }

    pub fn requires_peer_key(&self) -> bool {
        let PeerKeys { of_password, recovered, is_demanded } = &self.peer_keys;
        let level = self.published().map(|published| published.dictionary.feature_level());
        of_password.is_some()
            && (level >= Some(FeatureLevel::SECURITY)
                || recovered.get().is_some()
                || is_demanded.load(Ordering::SeqCst))
    }

    /// Completes when a peer connection that proved no authentication key must be closed. A member with another password, or none,
    /// first gets time to receive the mesh's key over that connection.
    pub async fn key_overdue(&self, shares_key: bool) {
        if shares_key || self.peer_keys.of_password.is_none() {
            return pending().await;
        }
        self.wait_until(|node| node.stored_peer_key().is_some()).await;
        sleep(self.peer_ack_timeout()).await; // deliberate delay: the grace period
    }

    fn stored_peer_key(&self) -> Option<PeerKey> {
        let published = self.published().and_then(|published| published.dictionary.peer_key);
        published.or(self.peer_keys.recovered.get().copied())
    }
}
