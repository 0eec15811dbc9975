//! Encodes and decodes the subkeys, values and metadata that the parent module describes.

use std::ops::Deref;

use smallvec::SmallVec;

use super::producers::Production;
use super::{Consumer, Group, Idempotency, Meta, Pending, StreamId};

const RELEASED: [u8; 2] = [0, 1];
const TIME_INDEX: [u8; 2] = [0, 2];
const IID: [u8; 2] = [0, 3];
const HISTORY: [u8; 2] = [0, 4];
const GROUP: u8 = 1;
const CONSUMER: u8 = 2;
const PENDING: u8 = 3;
const OWNER_INDEX: u8 = 4;
/// The greatest tag, so that a new entry is the last element of the collection.
const ENTRY: u8 = 5;

/// Marks the place of a released entry, where others have their delivery time.
const RELEASED_BIT: u64 = 1 << 63;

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
    use super::{CONSUMER, ENTRY, Encoded, GROUP, HISTORY, IID, OWNER_INDEX, PENDING, RELEASED, TIME_INDEX};

    pub fn released(group: &[u8]) -> Encoded {
        Encoded::default().name(&RELEASED).string(group)
    }

    pub fn time_index(group: &[u8]) -> Encoded {
        Encoded::default().name(&TIME_INDEX).string(group)
    }

    /// Covers [`iids`] for every producer.
    pub fn all_iids() -> Encoded {
        Encoded::default().name(&IID)
    }

    pub fn iids(producer: &[u8]) -> Encoded {
        all_iids().string(producer)
    }

    /// Covers [`history`] for every producer.
    pub fn histories() -> Encoded {
        Encoded::default().name(&HISTORY)
    }

    pub fn history(producer: &[u8]) -> Encoded {
        histories().string(producer)
    }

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
        let Self { last_id, max_deleted_id, entries_added, indexed_to, idempotency } = self;
        let mut encoded = Encoded::default();
        for number in [last_id.ms, last_id.seq, max_deleted_id.ms, max_deleted_id.seq, entries_added] {
            encoded.push_number(number);
        }
        if indexed_to.is_some() || idempotency != Idempotency::UNUSED {
            let Idempotency { duration_seconds, max_size, added, duplicates } = idempotency;
            for number in [u64::from(indexed_to.is_some()), duration_seconds, max_size, added, duplicates] {
                encoded.push_number(number);
            }
            if let Some(id) = indexed_to.filter(|id| *id != StreamId::MAX) {
                encoded = encoded.id(id);
            }
        }
        encoded
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        let mut decoder = Decoder(bytes);
        let (last_id, max_deleted_id, entries_added) = (decoder.id(), decoder.id(), decoder.number());
        let flag = decoder.optional();
        let idempotency = flag.map_or(Idempotency::UNUSED, |_| Idempotency {
            duration_seconds: decoder.number(),
            max_size: decoder.number(),
            added: decoder.number(),
            duplicates: decoder.number(),
        });
        let indexed_to = (flag == Some(1)).then(|| if decoder.0.is_empty() { StreamId::MAX } else { decoder.id() });
        Self { last_id, max_deleted_id, entries_added, indexed_to, idempotency }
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
        let time = self.released.map_or(self.delivered_ms, |place| RELEASED_BIT | place);
        Encoded::default().number(time).number(self.deliveries).name(self.consumer)
    }

    pub(super) fn decode(id: StreamId, bytes: &'a [u8]) -> Self {
        let mut decoder = Decoder(bytes);
        let (time, deliveries) = (decoder.number(), decoder.number());
        let released = time.checked_sub(RELEASED_BIT);
        Self { id, delivered_ms: if released.is_some() { 0 } else { time }, deliveries, consumer: decoder.0, released }
    }

    /// Its subkey in the owner index, or among the released entries.
    pub(super) fn owner_key(self, group: &[u8]) -> Encoded {
        match self.released {
            Some(place) => prefix::released(group).name(&place.to_be_bytes()).key_id(self.id),
            None => prefix::owned(group, self.consumer).key_id(self.id),
        }
    }

    /// Its subkey in the time index, unless it is released.
    pub(super) fn time_key(self, group: &[u8]) -> Option<Encoded> {
        self.released
            .is_none()
            .then(|| prefix::time_index(group).name(&self.delivered_ms.to_be_bytes()).key_id(self.id))
    }
}

impl<'a> Production<'a> {
    pub(super) fn history_key(self) -> Encoded {
        prefix::history(self.producer).key_id(self.id).name(self.iid)
    }

    /// The inverse of [`Self::history_key`].
    pub(super) fn decode(subkey: &'a [u8]) -> Self {
        let mut decoder = Decoder(subkey.get(HISTORY.len()..).unwrap_or_default());
        let producer = decoder.string().unwrap_or_default();
        let (id, iid) = decoder.0.split_at_checked(16).unwrap_or_default();
        Self { producer, iid, id: key_id(id) }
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
    /// A producer, one of its IIDs, and the entry that it added under that.
    Produced(&'a [u8], &'a [u8], StreamId),
}

impl<'a> Record<'a> {
    /// None for an element of an index, which follows from the others. With an empty `value`, only the names and IDs of the result
    /// are meaningful.
    pub fn decode(subkey: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let (tag, rest) = subkey.split_first()?;
        let mut decoder = Decoder(rest);
        match *tag {
            GROUP => Some(Self::Group(rest, Group::decode(value))),
            CONSUMER => Some(Self::Consumer(decoder.string()?, decoder.0)),
            PENDING => Some(Self::Pending(decoder.string()?, Pending::decode(key_id(subkey), value))),
            ENTRY => Some(Self::Entry(key_id(subkey), Fields::decode(value))),
            _ if subkey.starts_with(&HISTORY) => {
                let Production { producer, iid, id } = Production::decode(subkey);
                Some(Self::Produced(producer, iid, id))
            }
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
