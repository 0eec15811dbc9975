//! Reads a stream. A lookup takes O(log n), and so does starting an iterator or asking for its length.

use std::ops::{Range, RangeInclusive};

use super::encoding::{Encoded, key_id, prefix};
use super::{Consumer, Extent, Fields, Group, Meta, Pending, StreamId};
use crate::commands::{CommandError, Txn};
use crate::keyspace::{Collection, Element, Kind};

/// A read-only view of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Stream<'a>(pub(super) Collection<'a>);

/// One entry of a stream.
#[derive(Clone, Debug)]
pub struct StreamEntry<'a> {
    /// Its ID.
    pub id: StreamId,
    /// Its fields and values.
    pub fields: Fields<'a>,
}

impl<'a> StreamEntry<'a> {
    fn of(element: Element<'a>) -> Self {
        Self { id: key_id(element.subkey), fields: Fields::decode(element.value.slice()) }
    }
}

impl<'a> Stream<'a> {
    /// The stream at a key, if the key exists.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn read(txn: &'a mut Txn<'_>, key: &[u8]) -> Result<Option<Self>, CommandError> {
        Ok(txn.read(key, Kind::Stream)?.map(Self))
    }

    /// Views a collection of `Kind::Stream`.
    pub fn of(collection: Collection<'a>) -> Self {
        Self(collection)
    }

    /// The metadata.
    pub fn meta(self) -> Meta {
        Meta::decode(self.0.meta())
    }

    /// The number of entries.
    pub fn length(self) -> usize {
        self.ranks(&prefix::entries()).len()
    }

    /// The metadata together with the length and the first ID.
    pub fn extent(self) -> Extent {
        let mut entries = self.0.range(self.ranks(&prefix::entries()));
        let length = entries.len() as u64;
        Extent {
            meta: self.meta(),
            length,
            first_id: entries.next().map_or(StreamId::MIN, |first| key_id(first.subkey)),
        }
    }

    /// The entry with this ID.
    pub fn entry(self, id: StreamId) -> Option<StreamEntry<'a>> {
        self.0.get(&prefix::entries().key_id(id)).map(StreamEntry::of)
    }

    /// The entries within a range of IDs.
    pub fn entries(
        self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamEntry<'a>> + ExactSizeIterator + use<'a> {
        self.0.range(self.id_ranks(prefix::entries(), ids)).map(StreamEntry::of)
    }

    /// The group with this name.
    pub fn group(self, name: &[u8]) -> Option<Group> {
        self.value(&prefix::groups().name(name)).map(Group::decode)
    }

    /// The groups, ordered by name.
    pub fn groups(self) -> impl ExactSizeIterator<Item = (&'a [u8], Group)> {
        self.named(&prefix::groups()).map(|(name, value)| (name, Group::decode(value)))
    }

    /// The consumer of a group with this name.
    pub fn consumer(self, group: &[u8], name: &[u8]) -> Option<Consumer> {
        self.value(&prefix::consumers(group).name(name)).map(Consumer::decode)
    }

    /// The consumers of a group, ordered by name.
    pub fn consumers(self, group: &[u8]) -> impl ExactSizeIterator<Item = (&'a [u8], Consumer)> + use<'a> {
        self.named(&prefix::consumers(group)).map(|(name, value)| (name, Consumer::decode(value)))
    }

    /// The pending entry of a group with this ID.
    pub fn pending_entry(self, group: &[u8], id: StreamId) -> Option<Pending<'a>> {
        self.value(&prefix::pending(group).key_id(id)).map(|value| Pending::decode(id, value))
    }

    /// The pending entries of a group within a range of IDs.
    pub fn pending(
        self,
        group: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending<'a>> + ExactSizeIterator + use<'a> {
        let elements = self.0.range(self.id_ranks(prefix::pending(group), ids));
        elements.map(|element| Pending::decode(key_id(element.subkey), element.value.slice()))
    }

    /// The IDs of the pending entries of one consumer within a range.
    pub fn owned_ids(
        self,
        group: &[u8],
        consumer: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl ExactSizeIterator<Item = StreamId> + use<'a> {
        self.0.range(self.id_ranks(prefix::owned(group, consumer), ids)).map(|element| key_id(element.subkey))
    }

    /// The pending entries of one consumer within a range of IDs. Each takes a lookup.
    pub fn owned(
        self,
        group: &[u8],
        consumer: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = Pending<'a>> {
        self.owned_ids(group, consumer, ids).filter_map(move |id| self.pending_entry(group, id))
    }

    /// The entry that is the element of this rank.
    pub(super) fn entry_at(self, rank: usize) -> Option<StreamEntry<'a>> {
        self.0.range(rank..rank + 1).next().map(StreamEntry::of)
    }

    /// The ranks of the elements whose subkeys begin with `prefix`.
    pub(super) fn ranks(self, prefix: &[u8]) -> Range<usize> {
        self.0.ranks_with_prefix(prefix)
    }

    /// The IDs that the subkeys under a prefix end with.
    pub(super) fn ids(self, prefix: &[u8]) -> impl DoubleEndedIterator<Item = StreamId> + use<'a> {
        self.0.range(self.ranks(prefix)).map(|element| key_id(element.subkey))
    }

    fn id_ranks(self, prefix: Encoded, ids: RangeInclusive<StreamId>) -> Range<usize> {
        let (first, last) = (prefix.clone().key_id(*ids.start()), prefix.key_id(*ids.end()));
        let start = self.0.partition_point(|subkey, _| subkey < &first[..]);
        start..self.0.partition_point(|subkey, _| subkey <= &last[..]).max(start)
    }

    /// The elements under a prefix: the rest of each subkey, and the value.
    fn named(self, prefix: &[u8]) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let length = prefix.len();
        let elements = self.0.range(self.ranks(prefix));
        elements.map(move |element| (element.subkey.get(length..).unwrap_or_default(), element.value.slice()))
    }

    pub(super) fn value(self, subkey: &[u8]) -> Option<&'a [u8]> {
        self.0.get(subkey).map(|element| element.value.slice())
    }
}
