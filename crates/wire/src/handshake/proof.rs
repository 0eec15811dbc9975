//! Proofs that a side knows the mesh secret or a peer key.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::Nonce;
use keyval_messages::peer::{Credentials, Greeting, Lane, PeerKey, Proof};
use keyval_types::{Incarnation, MeshId, NodeId};

/// Makes each password guess against a recorded proof cost tens of milliseconds.
const PBKDF2_ROUNDS: u32 = 100_000;

/// Derives the key with which nodes authenticate each other from the client password. The salt is fixed, because a joining node knows
/// nothing else of the mesh.
pub fn key_of_password(password: &[u8]) -> PeerKey {
    let mut key = [0; 32];
    pbkdf2::pbkdf2::<Hmac<Sha256>>(password, b"keyval peer key", PBKDF2_ROUNDS, &mut key)
        .expect("HMAC accepts a key of any length");
    PeerKey(key)
}

/// The side that sends a proof. Each direction has its own label in the MAC, so a proof cannot be reflected back to its sender.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    FromCalled,
    FromCaller,
}

/// The handshake fields of both sides that the proofs cover.
pub(super) struct Transcript<'a> {
    pub greeting: &'a Greeting,
    pub version: u16,
    /// This field and the following ones describe the node that accepted the connection.
    pub mesh: Option<MeshId>,
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub nonce: Nonce,
}

impl Transcript<'_> {
    pub(super) fn proof(&self, secret: &[u8], direction: Direction) -> [u8; 32] {
        self.mac(secret, direction).finalize().into_bytes().into()
    }

    /// Whether `proof` is the HMAC of this handshake under `secret`. Compares in constant time.
    pub(super) fn proves(&self, secret: &[u8], direction: Direction, proof: &[u8; 32]) -> bool {
        self.mac(secret, direction).verify_slice(proof).is_ok()
    }

    /// The dialling node's proofs of the secret and of its peer keys.
    pub(super) fn credentials(&self, secret: &[u8], keys: &[PeerKey]) -> Credentials {
        let prove = |key: &[u8]| Proof(self.proof(key, Direction::FromCaller));
        if keys.is_empty() {
            return Credentials::Secret(prove(secret));
        }
        Credentials::Keyed { secret: prove(secret), keys: keys.iter().map(|key| prove(&key.0)).collect() }
    }

    /// The first of `keys` for which `proofs` contains a valid HMAC, which shows that the other side knows that key.
    pub(super) fn proven_key(&self, keys: &[PeerKey], direction: Direction, proofs: &[Proof]) -> Option<PeerKey> {
        keys.iter().copied().find(|key| proofs.iter().any(|proof| self.proves(&key.0, direction, &proof.0)))
    }

    // Every field has a fixed length, so two different transcripts never give the same MAC input.
    fn mac(&self, secret: &[u8], direction: Direction) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC accepts a key of any length");
        mac.update(match direction {
            Direction::FromCalled => b"keyval peer handshake: from called",
            Direction::FromCaller => b"keyval peer handshake: from caller",
        });
        let greeting = self.greeting;
        mac.update(&greeting.versions.0.to_be_bytes());
        mac.update(&greeting.versions.1.to_be_bytes());
        mac.update(&self.version.to_be_bytes());
        mac.update(&[match greeting.lane {
            Lane::Control => 0,
            Lane::Data => 1,
            Lane::Bulk => 2,
        }]);
        mac.update(&optional(greeting.to.map(|to| u128::from(to.0))));
        mac.update(&greeting.version.0.to_be_bytes());
        for (mesh, node, incarnation, nonce) in [
            (greeting.mesh, greeting.node, greeting.incarnation, greeting.nonce),
            (self.mesh, self.node, self.incarnation, self.nonce),
        ] {
            mac.update(&optional(mesh.map(|mesh| mesh.0)));
            mac.update(&node.0.to_be_bytes());
            mac.update(&incarnation.0.to_be_bytes());
            mac.update(&nonce);
        }
        mac
    }
}

fn optional(number: Option<u128>) -> [u8; 17] {
    let mut bytes = [0; 17];
    if let Some(number) = number {
        bytes[0] = 1;
        bytes[1..].copy_from_slice(&number.to_be_bytes());
    }
    bytes
}
