//! Copies a large collection leaf by leaf, which is many times faster than putting each element.
//!
//! The clone has all records of the original, hidden elements and tombstones too. It is an orphan
//! until a header refers to it.

use keyval_messages::chain::{Change, ChangeRef, DataRef};
use keyval_messages::changes::put_change;
use keyval_messages::collections::drop_collection;
use twox_hash::XxHash3_64;

use super::CollectionId;
use super::large::Large;
use crate::keyspace::Keyspace;

/// About what an encoded put takes besides its element's subkey and value.
const RECORD_BYTES: usize = 12;

/// The work for an element counts as at least this many bytes.
const MIN_ELEMENT_BYTES: usize = 64;

/// Which collections are cloned. The default allows none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CloneLimits {
    /// Fewer elements are put one by one.
    pub min_elements: u32,
    /// The most bytes that one transaction clones, which bounds its time and its memory.
    pub max_bytes: u32,
}

/// A large collection, and the id that its clone gets in some range.
#[derive(Clone, Copy, Debug)]
pub struct CloneSource<'a> {
    large: &'a Large,
    id: CollectionId,
}

/// A clone that is in no keyspace yet.
#[derive(Debug)]
pub struct CollectionClone {
    large: Large,
    id: CollectionId,
}

impl CloneSource<'_> {
    /// What counts toward [`CloneLimits::max_bytes`].
    pub fn bytes(self) -> usize {
        let elements = self.large.stored_len();
        (self.large.data_bytes() + RECORD_BYTES * elements).max(MIN_ELEMENT_BYTES * elements)
    }

    /// Whether a transaction that has cloned `used_bytes` may clone it.
    pub fn is_within(self, limits: CloneLimits, used_bytes: usize) -> bool {
        // The clone of an empty collection would be a write without changes, which has no encoding.
        let min_elements = limits.min_elements.max(1) as usize;
        self.large.len() >= min_elements && used_bytes + self.bytes() <= limits.max_bytes as usize
    }

    /// A digest of the clone's records.
    pub fn digest(self) -> u64 {
        let elements = XxHash3_64::oneshot_with_seed(self.large.stored_digest(), &self.id.to_bytes());
        let tombstones = self.large.tombstones().subkeys().iter();
        tombstones.fold(elements, |digest, subkey| XxHash3_64::oneshot_with_seed(digest, subkey))
    }

    /// The encoded changes that put the clone's records, for the log and the archive.
    pub fn encode(self) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(self.large.data_bytes() + RECORD_BYTES * self.large.stored_len());
        let mut key = self.id.to_bytes().to_vec();
        let id_bytes = key.len();
        self.large.stored_range(0..usize::MAX).stream_keyed(|element| {
            key.truncate(id_bytes);
            key.extend_from_slice(&element.subkey);
            put_change(&mut encoded, ChangeRef::PutElement(&key, element.value, element.expires_ms));
        });
        for subkey in self.large.tombstones().subkeys() {
            let key = self.id.tombstones().element_key(subkey);
            put_change(&mut encoded, ChangeRef::PutElement(&key, DataRef::Among(&[]), None));
        }
        encoded
    }

    /// Makes the clone. Long values are shared.
    pub fn to_clone(self) -> CollectionClone {
        CollectionClone { large: self.large.clone(), id: self.id }
    }

    pub(crate) fn id(self) -> CollectionId {
        self.id
    }

    /// The change that removes the clone again.
    pub(crate) fn undo(self) -> Change {
        drop_collection(self.id.to_serial())
    }
}

impl Keyspace {
    /// The large collection of a key, to be cloned into `target`.
    pub fn clone_source(&self, key: &[u8], target: &Self) -> Option<CloneSource<'_>> {
        let original = self.peek(key)?.collection_id()?;
        Some(CloneSource { large: self.large.get(original)?, id: target.unused_id(original.kind()) })
    }

    /// Has the effect of the changes of [`CloneSource::encode`].
    pub fn insert_clone(&mut self, clone: CollectionClone) {
        assert!(self.large.get(clone.id).is_none(), "a clone has an unused id");
        self.large.insert(clone.id, clone.large);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Kind;

    #[test]
    fn an_empty_collection_is_not_cloned_under_any_limits() {
        let source = CloneSource { large: &Large::new(Kind::Stream), id: Keyspace::new().unused_id(Kind::Stream) };
        assert!(source.encode().is_empty());
        for limits in [CloneLimits::default(), CloneLimits { min_elements: 0, max_bytes: u32::MAX }] {
            assert!(!source.is_within(limits, 0), "{limits:?}");
        }
    }
}
