//! The stored and replicated form of collections. Lengths are LEB128 varints.
//!
//! | record | bytes |
//! |---|---|
//! | value of a packed collection | kind, number of elements (one byte), length of the metadata, metadata, elements |
//! | packed element | length of the subkey, length of the value, subkey, value |
//! | value of a packed hash with expiries | the same with the kind's second bit set. Each value begins with its field's expiry, or 0. |
//! | value of a header | kind with the top bit set, id, metadata |
//! | key of a large collection's element | id, subkey |
//! | key whose deletion drops a large collection | the serial number in its id |
//! | key of a tombstone | id of the tombstones, first order, last order, length of the first subkey, first subkey, last subkey |
//!
//! An id is eight bytes: a big-endian serial number, then the kind. Because every element key includes the kind, a replica can index an
//! element before it has the collection's header.
//!
//! A collection's tombstones have its serial number, and a type of their own: 128 plus its kind.
//! An order is the encoded score in a sorted set, and otherwise the subkey's first eight bytes,
//! padded with zeros. The length is four big-endian bytes there, and the value is empty.
//!
//! Decoding never panics: a damaged value reads as a shorter or empty collection.

use std::ops::RangeInclusive;

use keyval_messages::chain::{ChangeRef, DataRef};
use keyval_messages::collections::{EXPIRIES_BIT, Serial, has_expiries};
use twox_hash::XxHash3_64;

use super::{Element, Kind, bit_log, varint};

const HEADER_BIT: u8 = 0x80;

/// The first of the types in an id that stand for tombstones.
const TOMBSTONE_TYPES: u64 = 0x80;

/// Whether a change puts a tombstone or a record of a Bloom filter's log, which a release below
/// feature level 10 would misread.
pub fn is_deferred_write(change: ChangeRef<'_>) -> bool {
    let ChangeRef::PutElement(key, ..) = change else { return false };
    CollectionId::split(key).is_some_and(|(id, subkey)| id.is_tombstones() || bit_log::is_record(id.kind(), subkey))
}

impl Kind {
    #[inline]
    fn from_code(code: u8) -> Self {
        Self::ALL.get(usize::from(code)).copied().unwrap_or(Self::String)
    }

    /// The data type of the key to which a put belongs. None for other changes.
    pub(crate) fn of_record(record: ChangeRef<'_>) -> Option<Self> {
        match record {
            ChangeRef::Put(..) => Some(Self::String),
            ChangeRef::PutCollection(_, value, _) => Some(Self::of_value(value.slice())),
            ChangeRef::PutElement(key, ..) => CollectionId::split(key).map(|(id, _)| id.kind()),
            _ => None,
        }
    }

    /// Whether this release knows the data type of a collection key's stored value.
    pub(in crate::keyspace) fn is_known(value: &[u8]) -> bool {
        value.first().is_some_and(|first| usize::from(first & !(HEADER_BIT | EXPIRIES_BIT)) < Self::ALL.len())
    }

    /// Reads the data type from the first byte of a collection key's stored value.
    #[inline]
    pub(in crate::keyspace) fn of_value(value: &[u8]) -> Self {
        Self::from_code(value.first().map_or(0, |first| first & !(HEADER_BIT | EXPIRIES_BIT)))
    }
}

/// Identifies a large collection within its range. The keys of all its elements begin with this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CollectionId(u64);

impl CollectionId {
    /// The reserved collection in which 0.7.0 keeps receipts, the results of recent blocking pops. They count as orphans.
    pub const RECEIPTS: Self = Self::reserved(0);

    /// An id above any that a range will ever assign, and below the placeholder ids of collections that do not exist yet.
    pub const HIGH: Self = Self(1 << 62 | Kind::Hash as u64);

    /// The bit that marks a placeholder, which stands for a collection that does not exist yet.
    const PLACEHOLDER: u64 = 1 << 63;

    /// The id of an internal hash that belongs to no key. It has the serial number 0, and `number` in the upper half of the
    /// kind's byte.
    pub const fn reserved(number: u8) -> Self {
        Self((number as u64) << 4 | Kind::Hash as u64)
    }

    #[inline]
    pub fn is_reserved(self) -> bool {
        self.serial() == 0
    }

    #[inline]
    pub fn serial(self) -> u64 {
        self.0 >> 8
    }

    /// The serial number, as the keys of the collection's records begin with it.
    pub fn to_serial(self) -> Serial {
        *self.to_bytes().first_chunk().expect("an id is longer")
    }

    /// All ids with this serial number.
    pub fn with_serial(serial: Serial) -> RangeInclusive<Self> {
        let mut first = [0; size_of::<Self>()];
        first[..serial.len()].copy_from_slice(&serial);
        let first = u64::from_be_bytes(first);
        Self(first)..=Self(first | u64::from(u8::MAX))
    }

    /// The id with which the keys of this collection's tombstones begin.
    pub fn tombstones(self) -> Self {
        Self(self.0 | TOMBSTONE_TYPES)
    }

    #[inline]
    pub fn is_tombstones(self) -> bool {
        self.0 & TOMBSTONE_TYPES != 0
    }

    /// The collection whose elements or tombstones have this id.
    #[inline]
    pub fn collection(self) -> Self {
        Self(self.0 & !TOMBSTONE_TYPES)
    }

    pub fn placeholder(number: u64, kind: Kind) -> Self {
        Self(Self::PLACEHOLDER | number << 8 | kind as u64)
    }

    /// Turns a placeholder id into a real one, by adding `base` to its serial number. None if this id is not a placeholder.
    pub fn resolve(self, base: u64) -> Option<Self> {
        (self.0 & Self::PLACEHOLDER != 0).then(|| Self((self.0 & !Self::PLACEHOLDER).wrapping_add(base << 8)))
    }

    /// The lowest id of this kind whose serial number is above that of `highest`.
    pub fn after(highest: Option<Self>, kind: Kind) -> Self {
        Self((highest.map_or(0, |id| id.0 >> 8) + 1) << 8 | kind as u64)
    }

    /// An id that follows from a hash's key and contents, above any that a range will assign.
    pub fn of_contents(key: &[u8], value: &[u8]) -> Self {
        const SERIAL_BITS: u32 = 53;
        let digest = XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(key), value);
        let serial = 1 << SERIAL_BITS | digest >> (u64::BITS - SERIAL_BITS);
        Self(serial << 8 | Kind::Hash as u64)
    }

    #[inline]
    pub fn kind(self) -> Kind {
        Kind::from_code(self.0 as u8 & 0x0f)
    }

    #[inline]
    pub fn to_bytes(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }

    /// Splits an element's key into its collection's id and its subkey (the field, member or position).
    #[inline]
    pub fn split(element_key: &[u8]) -> Option<(Self, &[u8])> {
        element_key.split_first_chunk().map(|(id, subkey)| (Self(u64::from_be_bytes(*id)), subkey))
    }

    pub fn element_key(self, subkey: &[u8]) -> Vec<u8> {
        [&self.to_bytes(), subkey].concat()
    }
}

/// The value of a key that holds a collection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stored<'a> {
    Packed { kind: Kind, len: u8, meta: &'a [u8], elements: &'a [u8], has_expiries: bool },
    Header { id: CollectionId, meta: &'a [u8] },
}

impl<'a> Stored<'a> {
    #[inline]
    pub fn decode(value: &'a [u8]) -> Self {
        let kind = Kind::of_value(value);
        let decoded = match value {
            [first, rest @ ..] if first & HEADER_BIT != 0 => {
                CollectionId::split(rest).map(|(id, meta)| Self::Header { id, meta })
            }
            [_, len, rest @ ..] => varint::read(rest).and_then(|(meta_len, rest)| rest.split_at_checked(meta_len)).map(
                |(meta, elements)| Self::Packed { kind, len: *len, meta, elements, has_expiries: has_expiries(value) },
            ),
            _ => None,
        };
        decoded.unwrap_or(Self::Packed { kind, len: 0, meta: &[], elements: &[], has_expiries: false })
    }

    #[inline]
    pub fn encode(self, output: &mut Vec<u8>) {
        match self {
            Self::Packed { kind, len, meta, elements, has_expiries } => {
                output.extend_from_slice(&[kind as u8 | if has_expiries { EXPIRIES_BIT } else { 0 }, len]);
                output.extend_from_slice(&varint::encode(meta.len()));
                output.extend_from_slice(meta);
                output.extend_from_slice(elements);
            }
            Self::Header { id, meta } => {
                output.push(id.kind() as u8 | HEADER_BIT);
                output.extend_from_slice(&id.to_bytes());
                output.extend_from_slice(meta);
            }
        }
    }

    #[inline]
    pub fn id(self) -> Option<CollectionId> {
        match self {
            Self::Header { id, .. } => Some(id),
            Self::Packed { .. } => None,
        }
    }
}

/// Decodes the first element of a small collection's buffer, and returns it with the rest of the buffer.
#[inline(always)]
pub(super) fn read_element(elements: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (subkey_len, rest) = varint::read(elements)?;
    let (value_len, rest) = varint::read(rest)?;
    let (subkey, rest) = rest.split_at_checked(subkey_len)?;
    let (value, rest) = rest.split_at_checked(value_len)?;
    Some((Element { subkey, value: DataRef::Among(value), expires_ms: None }, rest))
}

/// Appends an element to the buffer of a small (packed) collection.
#[inline]
pub(super) fn write_element(elements: &mut Vec<u8>, subkey: &[u8], value: &[u8]) {
    for part in [&varint::encode(subkey.len())[..], &varint::encode(value.len()), subkey, value] {
        elements.extend_from_slice(part);
    }
}
