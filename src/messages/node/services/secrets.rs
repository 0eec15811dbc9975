//! The proofs that nodes exchange while the mesh secret is rotated.

use serde::{Deserialize, Serialize};

/// Identifies a connection by a digest of its handshake.
pub type LinkId = [u8; 32];

/// A node's proofs of the secrets that it accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretProofs {
    /// One for each of the sender's connections with the receiver.
    pub links: Vec<LinkProofs>,
}

/// The proofs that are valid for one connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkProofs {
    /// The connection.
    pub id: LinkId,
    /// One for each accepted secret, beginning with the one in use.
    pub proofs: Vec<[u8; 32]>,
}
