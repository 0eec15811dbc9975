//! Encodes and decodes the subkeys, values and metadata that the parent module describes.

use std::ops::Deref;

use smallvec::SmallVec;

use super::{Consumer, Group, Meta, Pending, StreamId};

const GROUP: u8 = 1;
const CONSUMER: u8 = 2;
const PENDING: u8 = 3;
const OWNER_INDEX: u8 = 4;
/// The greatest tag, so that a new entry is the last element of the collection.
const ENTRY: u8 = 5;

/// A subkey, a prefix of subkeys, or a value.
#[derive(Clone, Debug, Default)]
pub(super) struct Encoded(SmallVec<[u8; 128]>);

impl Encoded {
    fn tag(tag: u8) -> Self {
        Self::default().name(&[tag])
    }

    pub(super) fn name(mut self, name: &[u8]) -> Self {
        self.0.extend_from_slice(name);
        self
    }

    pub(super) fn key_id(self, id: StreamId) -> Self {
        self.name(&id.to_bytes())
    }

    #[inline]
    fn push_number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    fn number(mut self, number: u64) -> Self {
        self.push_number(number);
        self
    }

    fn optional(self, number: Option<u64>) -> Self {
        number.into_iter().fold(self, Self::number)
    }

    fn id(self, id: StreamId) -> Self {
        self.number(id.ms).number(id.seq)
    }

    fn string(self, string: &[u8]) -> Self {
        self.number(string.len() as u64).name(string)
    }
}

impl Deref for Encoded {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// The prefixes of subkeys. A name or a key ID completes each.
pub(super) mod prefix {
    use super::{CONSUMER, ENTRY, Encoded, GROUP, OWNER_INDEX, PENDING};

    pub fn groups() -> Encoded {
        Encoded::tag(GROUP)
    }

    pub fn consumers(group: &[u8]) -> Encoded {
        Encoded::tag(CONSUMER).string(group)
    }

    pub fn pending(group: &[u8]) -> Encoded {
        Encoded::tag(PENDING).string(group)
    }

    /// Covers [`owned`] for every consumer of the group.
    pub fn owner_index(group: &[u8]) -> Encoded {
        Encoded::tag(OWNER_INDEX).string(group)
    }

    pub fn owned(group: &[u8], consumer: &[u8]) -> Encoded {
        owner_index(group).string(consumer)
    }

    pub fn entries() -> Encoded {
        Encoded::tag(ENTRY)
    }
}

/// The subkey of an entry.
pub(super) fn entry_key(id: StreamId) -> [u8; 17] {
    let mut subkey = [ENTRY; 17];
    subkey[1..].copy_from_slice(&id.to_bytes());
    subkey
}

/// The ID that a subkey ends with.
pub(super) fn key_id(subkey: &[u8]) -> StreamId {
    subkey.last_chunk().map_or(StreamId::MIN, |bytes| StreamId::from_bytes(*bytes))
}

/// The bytes that are not decoded yet.
#[derive(Clone, Copy, Debug)]
struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    #[inline]
    fn optional(&mut self) -> Option<u64> {
        let mut number = 0;
        for index in 0..u64::BITS.div_ceil(7) {
            let byte = *self.0.split_off_first()?;
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn number(&mut self) -> u64 {
        self.optional().unwrap_or(0)
    }

    fn id(&mut self) -> StreamId {
        StreamId { ms: self.number(), seq: self.number() }
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.optional()?).ok()?;
        self.0.split_off(..length)
    }
}

impl Meta {
    pub(super) fn encode(self) -> Encoded {
        let (Self { last_id, max_deleted_id, entries_added }, mut encoded) = (self, Encoded::default());
        for number in [last_id.ms, last_id.seq, max_deleted_id.ms, max_deleted_id.seq, entries_added] {
            encoded.push_number(number);
        }
        encoded
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        let mut decoder = Decoder(bytes);
        Self { last_id: decoder.id(), max_deleted_id: decoder.id(), entries_added: decoder.number() }
    }
}

impl Group {
    pub(super) fn encode(self) -> Encoded {
        Encoded::default().id(self.last_id).optional(self.entries_read)
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        let mut decoder = Decoder(bytes);
        Self { last_id: decoder.id(), entries_read: decoder.optional() }
    }
}

impl Consumer {
    pub(super) fn encode(self) -> Encoded {
        Encoded::default().number(self.seen_ms).optional(self.active_ms)
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        let mut decoder = Decoder(bytes);
        Self { seen_ms: decoder.number(), active_ms: decoder.optional() }
    }
}

impl<'a> Pending<'a> {
    pub(super) fn encode(self) -> Encoded {
        Encoded::default().number(self.delivered_ms).number(self.deliveries).name(self.consumer)
    }

    pub(super) fn decode(id: StreamId, bytes: &'a [u8]) -> Self {
        let mut decoder = Decoder(bytes);
        Self { id, delivered_ms: decoder.number(), deliveries: decoder.number(), consumer: decoder.0 }
    }
}

/// One element of a stream, decoded without the rest of the stream.
#[derive(Clone, Debug)]
pub enum Record<'a> {
    /// A group's name and position.
    Group(&'a [u8], Group),
    /// The names of a group and of one of its consumers.
    Consumer(&'a [u8], &'a [u8]),
    /// A group's name and one of its pending entries.
    Pending(&'a [u8], Pending<'a>),
    /// An entry.
    Entry(StreamId, Fields<'a>),
}

impl<'a> Record<'a> {
    /// None for an element of the owner index, which follows from the pending entries. With an empty `value`, only the names and IDs
    /// of the result are meaningful.
    pub fn decode(subkey: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let (tag, rest) = subkey.split_first()?;
        let mut decoder = Decoder(rest);
        match *tag {
            GROUP => Some(Self::Group(rest, Group::decode(value))),
            CONSUMER => Some(Self::Consumer(decoder.string()?, decoder.0)),
            PENDING => Some(Self::Pending(decoder.string()?, Pending::decode(key_id(subkey), value))),
            ENTRY => Some(Self::Entry(key_id(subkey), Fields::decode(value))),
            _ => None,
        }
    }
}

/// The fields of an entry with their values, in the order in which they were added. A field may repeat.
#[derive(Clone, Debug)]
pub struct Fields<'a>(Decoder<'a>);

impl<'a> Fields<'a> {
    pub(super) fn encode(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Encoded {
        let mut encoded = Encoded::default();
        for string in fields.flat_map(<[&[u8]; 2]>::from) {
            encoded.push_number(string.len() as u64);
            encoded.0.extend_from_slice(string);
        }
        encoded
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Self {
        Self(Decoder(bytes))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        Some((self.0.string()?, self.0.string()?))
    }
}
