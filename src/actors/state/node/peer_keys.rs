//! Who may use the peer port of a mesh without `mesh.secret`.
//!
//! Members prove the random key in the dictionary, from any address, so a password can change node
//! by node. A new node has not received that key yet, and proves one derived from `client.password`.
//! A peer can read and change all data, so one that proves neither is accepted only where a client
//! without a password could do the same. Both ends of a connection apply this rule.

use std::net::IpAddr;
use std::sync::OnceLock;

use keyval_acl::DEFAULT_USER;
use keyval_messages::peer::{PeerKey, PeerRefusal};
use keyval_settings::Settings;
use keyval_wire::handshake::key_of_password;

use super::Node;

pub(super) struct PeerKeys {
    of_password: Option<PeerKey>,
    /// The mesh's peer authentication key as read from the journal at startup. Used until the Raft log has been applied.
    recovered: OnceLock<PeerKey>,
}

impl PeerKeys {
    pub(super) fn new(settings: &Settings) -> Self {
        let password = &settings.client.password;
        let accepts_no_secret = !settings.mesh.secret.is_set() || settings.mesh.secret_optional;
        let of_password = (password.is_set() && accepts_no_secret).then(|| key_of_password(password.bytes()));
        Self { of_password, recovered: OnceLock::new() }
    }
}

impl Node {
    pub fn recover_peer_key(&self, key: PeerKey) {
        let _ = self.peer_keys.recovered.set(key);
    }

    /// The authentication keys that this node proves and accepts in peer handshakes without a mesh secret.
    pub(super) fn peer_keys(&self) -> Vec<PeerKey> {
        let published = self.published().and_then(|published| published.dictionary.peer_key);
        let stored = published.or(self.peer_keys.recovered.get().copied());
        stored.into_iter().chain(self.peer_keys.of_password).collect()
    }

    /// Why a peer at this address is refused if it proves neither a secret nor a key.
    pub fn keyless_refusal(&self, address: IpAddr) -> Option<PeerRefusal> {
        let default_user = self.known_users().get(DEFAULT_USER, None);
        if self.settings.client.password.is_set() {
            Some(PeerRefusal::BadSecret)
        } else if !default_user.is_some_and(|user| user.is_open() && user.is_unrestricted()) {
            Some(PeerRefusal::SecretRequired)
        } else if !self.settings.client.protected.admits(address) {
            Some(PeerRefusal::Protected)
        } else {
            None
        }
    }
}
