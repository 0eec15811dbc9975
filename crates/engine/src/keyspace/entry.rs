//! A borrowed view of a key and its value.

use std::fmt;

use bytes::Bytes;

use super::collection::{CollectionId, Kind, Stored, expiring};
use super::compression::{CompressedValues, MAX_VALUE_BYTES, Prefix};
use super::expiry::Expiries;
use keyval_messages::chain::{ChangeRef, DataRef, Value};

/// A key with its value and expiry.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub(super) key: DataRef<'a>,
    /// The value as it is stored.
    pub(super) raw_value: DataRef<'a>,
    /// When the key expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    pub(super) is_collection: bool,
    /// Present if the value is compressed.
    pub(super) compressed: Option<&'a CompressedValues>,
}

impl PartialEq for Entry<'_> {
    fn eq(&self, other: &Self) -> bool {
        (self.key, self.expires_ms, self.is_collection) == (other.key, other.expires_ms, other.is_collection)
            && self.value() == other.value()
    }
}

impl fmt::Debug for Entry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entry").field(&self.as_change()).finish()
    }
}

impl<'a> Entry<'a> {
    #[inline(always)]
    pub(super) fn plain(key: &'a [u8], value: DataRef<'a>, expires_ms: Option<u64>, is_collection: bool) -> Self {
        Self { key: DataRef::Among(key), raw_value: value, expires_ms, is_collection, compressed: None }
    }

    #[inline(always)]
    pub(crate) fn is_compressed(&self) -> bool {
        self.compressed.is_some()
    }

    #[inline(always)]
    pub(super) fn value(&self) -> DataRef<'a> {
        match self.compressed {
            None => self.raw_value,
            Some(values) => DataRef::of(values.copy_of(self.raw_value.slice())),
        }
    }

    /// Lends the entry in its plain form, and keeps no copy. For readers of many entries.
    #[inline]
    pub(crate) fn with_plain<T>(&self, read: impl FnOnce(Entry<'_>) -> T) -> T {
        let data = self.compressed.map(|values| values.decompress(self.raw_value.slice()));
        read(Entry { raw_value: data.as_deref().map_or(self.raw_value, DataRef::Among), compressed: None, ..*self })
    }

    /// The length of [`Entry::data`], which is known without decompressing.
    #[inline]
    pub fn data_len(&self) -> usize {
        let stored = self.raw_value.slice();
        if self.is_compressed() { Prefix::split(stored).0.length } else { stored.len() }
    }

    /// The key's name, borrowed from the keyspace.
    pub fn key(&self) -> &'a [u8] {
        self.key.slice()
    }

    /// The bytes of a plain string, or the stored form of a collection.
    #[inline]
    pub fn data(&self) -> &'a [u8] {
        self.value().slice()
    }

    /// Whether the value is stored as a collection. That includes a long string that is stored in blocks.
    #[inline]
    pub fn is_collection(&self) -> bool {
        self.is_collection
    }

    /// The key's data type, as `TYPE` reports it.
    #[inline]
    pub fn kind(&self) -> Kind {
        if self.is_collection { Kind::of_value(self.raw_value.slice()) } else { Kind::String }
    }

    /// The change that writes this entry. It does not include the elements of a large collection.
    #[inline]
    pub fn as_change(&self) -> ChangeRef<'a> {
        match self.is_collection {
            true => ChangeRef::PutCollection(self.key(), self.value(), self.expires_ms),
            false => ChangeRef::Put(self.key(), self.value(), self.expires_ms),
        }
    }

    #[inline]
    pub(crate) fn stored(&self) -> Option<Stored<'a>> {
        self.is_collection.then(|| Stored::decode(self.data()))
    }

    /// The id of the large collection that the key holds. None for a plain string or a small (packed) collection.
    #[inline]
    pub(crate) fn collection_id(&self) -> Option<CollectionId> {
        // A header is never compressed.
        if self.is_compressed() { None } else { self.stored()?.id() }
    }

    /// The key as owned bytes. A short key is copied, and a long one shared.
    pub fn to_key(&self) -> Bytes {
        self.key.to_bytes()
    }

    /// The value as owned bytes. A short value is copied, and a long one shared.
    pub fn to_data(&self) -> Bytes {
        self.value().to_bytes()
    }

    /// The owned value, with its expiry.
    pub fn to_value(&self) -> Value {
        Value { data: self.to_data(), expires_ms: self.expires_ms }
    }

    #[inline]
    pub(super) fn expiries(&self) -> Expiries {
        let field = if self.is_collection { field_expiry(self.raw_value.slice(), self.is_compressed()) } else { None };
        Expiries { key: self.expires_ms, field }
    }

    /// Whether the key has expired.
    pub fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expiry| expiry <= wall_ms)
    }

    /// Whether the value is still the one that [`Entry::to_data`] returned. Very long values are compared by address, which cannot
    /// have been reused while `data` is alive.
    pub fn still_holds(&self, data: &Bytes) -> bool {
        is_same_value(self.value(), data)
    }
}

/// When the first field expires in the stored value of a collection, if that is a packed hash.
#[inline]
pub(super) fn field_expiry(stored: &[u8], is_compressed: bool) -> Option<u64> {
    if is_compressed { Prefix::split(stored).0.field_expiry } else { expiring::first_expiry(stored) }
}

/// Whether `stored` is still the value that `data` was taken from. A value that is short enough to be compressed
/// may have moved, so it is compared by content.
pub(super) fn is_same_value(stored: DataRef<'_>, data: &Bytes) -> bool {
    std::ptr::eq(stored.slice(), &data[..]) || data.len() <= MAX_VALUE_BYTES && stored.slice() == data
}
