//! A borrowed view of a key and its value.

use bytes::Bytes;

use super::collection::{CollectionId, Kind, Stored, expiring};
use super::expiry::Expiries;
use keyval_messages::chain::{ChangeRef, DataRef, Value};

/// A key with its value and expiry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Entry<'a> {
    pub(super) key: DataRef<'a>,
    pub(super) value: DataRef<'a>,
    /// When the key expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    pub(super) is_collection: bool,
}

impl<'a> Entry<'a> {
    /// The key's name, borrowed from the keyspace.
    pub fn key(&self) -> &'a [u8] {
        self.key.slice()
    }

    /// The bytes of a plain string, or the stored form of a collection.
    pub fn data(&self) -> &'a [u8] {
        self.value.slice()
    }

    /// Whether the value is stored as a collection. That includes a long string that is stored in blocks.
    #[inline]
    pub fn is_collection(&self) -> bool {
        self.is_collection
    }

    /// The key's data type, as `TYPE` reports it.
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

    /// The id of the large collection that the key holds. None for a plain string or a small (packed) collection.
    #[inline]
    pub(crate) fn collection_id(&self) -> Option<CollectionId> {
        self.stored()?.id()
    }

    /// The key as owned bytes. A short key is copied, and a long one shared.
    pub fn to_key(&self) -> Bytes {
        self.key.to_bytes()
    }

    /// The value as owned bytes. A short value is copied, and a long one shared.
    pub fn to_data(&self) -> Bytes {
        self.value.to_bytes()
    }

    /// The owned value, with its expiry.
    pub fn to_value(&self) -> Value {
        Value { data: self.to_data(), expires_ms: self.expires_ms }
    }

    #[inline]
    pub(super) fn expiries(&self) -> Expiries {
        let field = if self.is_collection { expiring::first_expiry(self.data()) } else { None };
        Expiries { key: self.expires_ms, field }
    }

    /// Whether the key has expired.
    pub fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expiry| expiry <= wall_ms)
    }

    /// Whether the value is still the one that [`Entry::to_data`] returned. Long values are compared by address, which cannot
    /// have been reused while `data` is alive.
    pub fn still_holds(&self, data: &Bytes) -> bool {
        is_same_value(self.value, data)
    }
}

/// Whether `stored` is still the value that `data` was taken from. Short values are compared by content, and long ones by address.
pub(super) fn is_same_value(stored: DataRef<'_>, data: &Bytes) -> bool {
    match stored {
        DataRef::Among(slice) => slice == data,
        DataRef::Alone(bytes) => (bytes.as_ptr(), bytes.len()) == (data.as_ptr(), data.len()),
    }
}
