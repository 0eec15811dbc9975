//! What is seen of a key: its bytes where they lie, for as long as the keyspace does not change.

use bytes::Bytes;

use super::collection::{CollectionId, Kind, Stored};
use keyval_messages::chain::{ChangeRef, DataRef, Value};

/// A key, and what it holds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Entry<'a> {
    pub(super) key: DataRef<'a>,
    pub(super) value: DataRef<'a>,
    /// Milliseconds since 1970 at which it ends, if it does.
    pub expires_ms: Option<u64>,
    pub(super) is_collection: bool,
}

impl<'a> Entry<'a> {
    /// The key.
    pub fn key(&self) -> &'a [u8] {
        self.key.slice()
    }

    /// The bytes of a plain string, or the stored form of a collection.
    pub fn data(&self) -> &'a [u8] {
        self.value.slice()
    }

    /// False only for a plain string. A long string may be a collection of blocks.
    #[inline]
    pub fn is_collection(&self) -> bool {
        self.is_collection
    }

    /// The data type.
    #[inline]
    pub fn kind(&self) -> Kind {
        if self.is_collection { Kind::of_value(self.data()) } else { Kind::String }
    }

    /// The change that writes this entry. It does not include the elements of a large collection.
    #[inline]
    pub fn as_change(&self) -> ChangeRef<'a> {
        match self.is_collection {
            true => ChangeRef::PutCollection(self.key(), self.value, self.expires_ms),
            false => ChangeRef::Put(self.key(), self.value, self.expires_ms),
        }
    }

    #[inline]
    pub(crate) fn stored(&self) -> Option<Stored<'a>> {
        self.is_collection.then(|| Stored::decode(self.data()))
    }

    /// The id of a large collection.
    #[inline]
    pub(crate) fn collection_id(&self) -> Option<CollectionId> {
        self.stored()?.id()
    }

    /// The key to keep: a copy of a short one, a share in a long one.
    pub fn to_key(&self) -> Bytes {
        self.key.to_bytes()
    }

    /// The bytes of what it holds, to keep: a copy of few, a share in many.
    pub fn to_data(&self) -> Bytes {
        self.value.to_bytes()
    }

    /// What it holds, to keep.
    pub fn to_value(&self) -> Value {
        Value { data: self.to_data(), expires_ms: self.expires_ms }
    }

    /// Whether its time has come.
    pub fn is_over(&self, wall_ms: u64) -> bool {
        self.expires_ms.is_some_and(|end| end <= wall_ms)
    }

    /// Whether it still holds what [`Entry::to_data`] gave. Long values are told by where they lie, which cannot have been used
    /// again while somebody has a share in them.
    pub fn still_holds(&self, data: &Bytes) -> bool {
        is_same_value(self.value, data)
    }
}

/// See [`Entry::still_holds`].
pub(super) fn is_same_value(stored: DataRef<'_>, data: &Bytes) -> bool {
    match stored {
        DataRef::Among(slice) => slice == data,
        DataRef::Alone(bytes) => (bytes.as_ptr(), bytes.len()) == (data.as_ptr(), data.len()),
    }
}
