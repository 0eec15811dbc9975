//! Digests of a value's logical content: the same however a node stores it, and in whichever order it was built.

use twox_hash::XxHash3_64;

use super::Item;

/// A running hash: each addition is hashed with XXH3, seeded with the result so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(pub u64);

impl Digest {
    /// Begins the digest of a key or an item with this expiry.
    pub fn expiring(expires_ms: Option<u64>) -> Self {
        Self(expires_ms.unwrap_or(u64::MAX))
    }

    /// Adds a byte string.
    pub fn bytes(self, bytes: &[u8]) -> Self {
        Self(XxHash3_64::oneshot_with_seed(self.0, bytes))
    }

    /// Adds the byte strings of an item.
    pub fn blobs(self, item: &impl Item) -> Self {
        item.blobs().fold(self, |digest, blob| digest.bytes(blob))
    }

    /// Adds a number.
    pub fn number(self, number: u64) -> Self {
        self.bytes(&number.to_le_bytes())
    }

    /// Adds the digests of items whose order means nothing.
    pub fn unordered(self, items: impl Iterator<Item = Self>) -> Self {
        self.number(items.fold(0, |sum, item| sum.wrapping_add(item.0)))
    }
}
