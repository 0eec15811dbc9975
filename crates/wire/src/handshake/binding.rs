//! Proofs of further secrets on an established connection, so that it can outlast the secret of its handshake.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::proof::{Direction, Transcript};

/// One end of one connection. A proof is valid only on that connection, and only from that end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Binding {
    id: [u8; 32],
    is_caller: bool,
}

impl Binding {
    pub(super) fn new(transcript: &Transcript<'_>, is_caller: bool) -> Self {
        Self { id: transcript.proof(b"keyval connection id", Direction::FromCaller), is_caller }
    }

    /// A digest of the handshake's public fields, which is the same at both ends.
    pub fn id(&self) -> [u8; 32] {
        self.id
    }

    /// The proof that this end knows `secret`.
    pub fn prove(&self, secret: &[u8]) -> [u8; 32] {
        self.mac(secret, self.is_caller).finalize().into_bytes().into()
    }

    /// Whether `proof` shows that the other end knows `secret`. Compares in constant time.
    pub fn verify(&self, secret: &[u8], proof: &[u8; 32]) -> bool {
        self.mac(secret, !self.is_caller).verify_slice(proof).is_ok()
    }

    fn mac(&self, secret: &[u8], is_from_caller: bool) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC accepts a key of any length");
        mac.update(b"keyval peer connection");
        mac.update(&[u8::from(is_from_caller)]);
        mac.update(&self.id);
        mac
    }
}
