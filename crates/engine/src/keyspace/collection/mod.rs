//! Collections: the storage that hashes, lists, sets, sorted sets, streams and long strings share.
//!
//! A collection maps subkeys to values, and has a few bytes of metadata. It takes one of two forms, which [`Collection`] hides:
//!
//! - A *packed* collection lies in the value of its key, and is replicated whole.
//! - A *large* collection has only a header there. Each element is a record of its own, so a write replicates and archives only the
//!   elements that it changes, and the header. A long run of elements is removed with one record (`hiding`).
//!
//! docs/internals/decisions/0017-collections-as-flat-records.md has the reasons.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use keyval_messages::chain::DataRef;
use keyval_meter as meter;
use twox_hash::XxHash3_64;

pub(crate) mod bit_log;
mod bulk;
mod cloning;
pub(crate) mod expiring;
mod format;
pub(super) mod hiding;
mod keyed;
mod large;
mod members;
pub(crate) mod packed;
mod rank_runs;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod varint;

use bit_log::LoggedBits;
pub use cloning::{CloneLimits, CloneSource, CollectionClone};
pub use format::is_deferred_write;
pub(crate) use format::{CollectionId, Stored};
pub(crate) use keyed::{KeyedElement, KeyedElements};
use large::Large;
use members::Members;
use packed::PackedElements;
pub use rank_runs::RankRuns;
pub(super) use table::{ElementCursor, LargeTable, LeafCursor};
pub use tree::ElementPrefetch;
use tree::{Chunk, Record, Records};

use crate::keyspace::compression::copies;
pub use crate::values::Kind;
use crate::values::Order;

/// One element of a collection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Element<'a> {
    /// What identifies the element in its collection: a hash field, a set member, a position or a stream entry's id.
    ///
    /// Empty when the element is read from a large list, which does not store each position. `Elements::keyed` computes them.
    pub subkey: &'a [u8],
    /// The value. Empty in a set, and the encoded score in a sorted set.
    pub value: DataRef<'a>,
    /// When a hash field expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Element<'_> {
    /// Whether the element's value is unchanged since `data` was taken from it. A very long value is compared by address, not by content.
    pub fn still_holds(&self, data: &Bytes) -> bool {
        super::entry::is_same_value(self.value, data)
    }
}

/// A read-only view of a collection. Its operations take O(log n), or scan a packed collection.
#[derive(Clone, Copy, Debug)]
pub struct Collection<'a> {
    kind: Kind,
    len: usize,
    meta: &'a [u8],
    body: Body<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Body<'a> {
    Packed(&'a [u8]),
    PackedWithExpiries(&'a [u8]),
    Large(&'a Large),
}

impl<'a> Collection<'a> {
    #[inline]
    pub(super) fn new(stored: Stored<'a>, table: &'a LargeTable) -> Self {
        match stored {
            Stored::Packed { kind, len, meta, elements, has_expiries } => {
                let body = if has_expiries { Body::PackedWithExpiries(elements) } else { Body::Packed(elements) };
                Self { kind, len: len.into(), meta, body }
            }
            Stored::Header { id, meta } => {
                let (len, body) =
                    table.get(id).map_or((0, Body::Packed(&[])), |large| (large.len(), Body::Large(large)));
                Self { kind: id.kind(), len, meta, body }
            }
        }
    }

    /// The collection's data type, such as list or hash.
    #[inline]
    pub fn kind(self) -> Kind {
        self.kind
    }

    /// The number of elements.
    #[inline]
    pub fn len(self) -> usize {
        self.len
    }

    /// Whether the collection has no elements. Only streams and strings can be stored without any.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.len == 0
    }

    /// Whether the collection is packed: small enough that its elements are stored inside its key's value.
    #[inline]
    pub fn is_packed(self) -> bool {
        self.large().is_none()
    }

    /// Whether this is a packed hash in which a field has or had an expiry.
    pub(crate) fn is_packed_with_expiries(self) -> bool {
        matches!(self.body, Body::PackedWithExpiries(_))
    }

    /// The collection's metadata bytes. Storage treats them as opaque, and each data type defines their meaning.
    #[inline]
    pub fn meta(self) -> &'a [u8] {
        self.meta
    }

    /// Whether some removed elements may still be stored, until the sweep has deleted them.
    #[inline]
    pub(crate) fn has_tombstones(self) -> bool {
        self.large().is_some_and(Large::has_tombstones)
    }

    /// The number of elements, including the removed ones that the sweep has yet to delete.
    pub(crate) fn stored_len(self) -> usize {
        self.large().map_or(self.len, Large::stored_len)
    }

    /// The total length of the subkeys and values, including those of removed elements that the
    /// sweep has yet to delete.
    pub fn data_bytes(self) -> usize {
        match self.body {
            Body::Packed(_) | Body::PackedWithExpiries(_) => self.iter().map(|element| element.data_bytes()).sum(),
            Body::Large(large) => large.data_bytes(),
        }
    }

    /// The element with this subkey.
    #[inline]
    pub fn get(self, subkey: &[u8]) -> Option<Element<'a>> {
        match self.body {
            Body::Packed(elements) => packed::find(elements, subkey).map(|(element, _)| element),
            Body::PackedWithExpiries(elements) => packed::find(elements, subkey).map(|(it, _)| expiring::field(it)),
            // Each element that is found takes a copy.
            Body::Large(_) if copies::are_piling_up() && meter::is_exceeded() => None,
            Body::Large(large) => large.get(subkey),
        }
    }

    /// Like [`Collection::get`], for a command that looks at many elements and keeps none.
    #[inline]
    pub(crate) fn with_element<T>(self, subkey: &[u8], read: impl FnOnce(Element<'_>) -> T) -> Option<T> {
        match self.body {
            Body::Large(large) if copies::are_piling_up() => large.with_element(subkey, read),
            _ => self.get(subkey).map(read),
        }
    }

    /// Whether an element has this subkey.
    #[inline]
    pub(crate) fn contains(self, subkey: &[u8]) -> bool {
        self.with_element(subkey, |_| ()).is_some()
    }

    /// Whether some elements are compressed, so that borrowing them takes memory.
    pub(crate) fn is_compressed(self) -> bool {
        self.large().is_some_and(|large| large.compressed_sizes().stored > 0)
    }

    /// Passes the elements for which `test` has a result to `keep`, in order. The others take no memory.
    #[inline]
    pub(crate) fn select<T>(
        self,
        mut test: impl FnMut(Element<'_>) -> Option<T>,
        mut keep: impl FnMut(Element<'a>, T),
    ) {
        if !self.is_compressed() {
            for element in self.iter() {
                if let Some(result) = test(element) {
                    keep(element, result);
                }
            }
            return;
        }
        let mut rank = 0;
        self.iter().stream(false, |element| {
            if let Some(result) = test(element) {
                if meter::is_exceeded() {
                    return ControlFlow::Break(());
                }
                keep(self.nth(rank).expect("the element was just visited"), result);
            }
            rank += 1;
            ControlFlow::Continue(())
        });
    }

    /// The number of elements for which `test` holds, up to a limit above zero. They take no memory.
    #[inline]
    pub(crate) fn count_matching(self, limit: usize, mut test: impl FnMut(Element<'_>) -> bool) -> usize {
        let mut count = 0;
        self.iter().stream(false, |element| {
            count += usize::from(test(element));
            if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        count
    }

    /// The elements at these zero-based ranks. Ranks past the end are ignored.
    ///
    /// Lists, streams and strings are in the order of their subkeys, and sorted sets in the order of score and member. Hashes and sets
    /// are in insertion order while they are packed, and otherwise in the order of a hash.
    #[inline]
    pub fn range(self, ranks: Range<usize>) -> Elements<'a> {
        let ranks = ranks.start.min(self.len)..ranks.end.min(self.len);
        match self.body {
            Body::Packed(elements) => Elements(Source::Packed(PackedElements::new(elements, ranks))),
            Body::PackedWithExpiries(elements) => {
                Elements(Source::PackedWithExpiries(PackedElements::new(elements, ranks)))
            }
            Body::Large(large) => large.range(ranks),
        }
    }

    /// All elements, in the order of [`Collection::range`].
    #[inline]
    pub fn iter(self) -> Elements<'a> {
        self.range(0..self.len)
    }

    /// The element at this zero-based position in the collection's order.
    #[inline]
    pub fn nth(self, rank: usize) -> Option<Element<'a>> {
        self.range(rank..rank.saturating_add(1)).next()
    }

    /// The number of leading elements for which `is_before(subkey, score)` holds. The score is empty except in a sorted set.
    ///
    /// The predicate may also be called with removed elements, which remain as B-tree separators or under a
    /// tombstone. Hashes and sets have no order to search.
    pub fn partition_point(self, is_before: impl Fn(&[u8], &[u8]) -> bool) -> usize {
        let has_scores = self.kind.descriptor().order == Order::Score;
        let score = |element: &Element<'a>| if has_scores { element.value.slice() } else { &[] };
        match self.body {
            Body::Packed(_) | Body::PackedWithExpiries(_) => {
                self.iter().take_while(|element| is_before(element.subkey, score(element))).count()
            }
            Body::Large(large) => large.partition_point(is_before),
        }
    }

    /// The ranks of the elements whose subkeys begin with `prefix`, in a collection that is sorted
    /// by subkey.
    pub(crate) fn ranks_with_prefix(self, prefix: &[u8]) -> Range<usize> {
        self.partition_point(|subkey, _| subkey < prefix)
            ..self.partition_point(|subkey, _| subkey < prefix || subkey.starts_with(prefix))
    }

    /// The rank of an element, in a collection that is sorted by subkey.
    pub(crate) fn rank_of(self, subkey: &[u8]) -> Option<usize> {
        self.get(subkey).map(|_| self.partition_point(|other, _| other < subkey))
    }

    /// The bits in the log of a Bloom filter. A packed filter has no log.
    pub(crate) fn logged_bits(self) -> &'a LoggedBits {
        self.large().map_or(LoggedBits::NONE, Large::logged_bits)
    }

    /// One step of a cursor scan over a hash, set or sorted set: the next cursor, which is 0 at the end, and about `count` elements.
    ///
    /// A cursor is valid on every replica. A packed collection is returned whole.
    pub fn scan(self, cursor: u64, count: usize) -> (u64, Vec<Element<'a>>) {
        match self.body {
            Body::Packed(_) | Body::PackedWithExpiries(_) => (0, self.iter().collect()),
            Body::Large(large) => large.scan(cursor, count),
        }
    }

    /// The number of hash fields that have expired and are not deleted yet.
    pub(crate) fn expired_len(self, wall_ms: u64) -> usize {
        match self.body {
            Body::Packed(_) => 0,
            Body::PackedWithExpiries(_) => {
                self.iter().filter(|field| field.expires_ms.is_some_and(|expiry| expiry <= wall_ms)).count()
            }
            Body::Large(large) => large.expired_len(wall_ms),
        }
    }

    /// The fields of a large hash that have expired and are not deleted yet, earliest first.
    pub(crate) fn expired(self, wall_ms: u64) -> impl Iterator<Item = &'a [u8]> {
        self.large().into_iter().flat_map(move |large| large.expired(wall_ms))
    }

    /// The memory of a large collection's elements. Zero for a small one, whose elements are part of its key's value.
    pub(super) fn memory(self) -> usize {
        self.large().map_or(0, |large| large.memory() - large.hidden_memory())
    }

    /// Like [`Collection::memory`], if no leaf were compressed.
    pub(super) fn plain_memory(self) -> usize {
        let Some(large) = self.large() else { return 0 };
        let sizes = large.compressed_sizes();
        let memory = large.memory() + sizes.plain - sizes.stored;
        memory - memory / large.stored_len().max(1) * (large.stored_len() - large.len())
    }

    /// A digest of the data type, the metadata and the elements. It is the same whether the collection is stored packed or large.
    pub(super) fn digest(self) -> u64 {
        let elements = match self.body {
            Body::Packed(_) | Body::PackedWithExpiries(_) => {
                self.iter().fold(0, |sum: u64, element| sum.wrapping_add(element.digest()))
            }
            Body::Large(large) => large.digest(),
        };
        XxHash3_64::oneshot_with_seed(elements.wrapping_add(self.kind as u64), self.meta)
    }

    #[inline]
    fn large(self) -> Option<&'a Large> {
        match self.body {
            Body::Packed(_) | Body::PackedWithExpiries(_) => None,
            Body::Large(large) => Some(large),
        }
    }
}

/// An iterator over consecutive elements of a collection.
#[derive(Clone, Debug)]
pub struct Elements<'a>(Source<'a>);

#[derive(Clone, Debug)]
enum Source<'a> {
    Packed(PackedElements<'a>),
    PackedWithExpiries(PackedElements<'a>),
    Records(Records<'a>),
    List(Records<'a, Chunk>),
    MembersByScore(Records<'a>),
    MembersByHash(Records<'a>, &'a Members),
}

/// The element of a record in a sorted set's tree by score.
#[inline]
fn scored(record: Record<'_>) -> Element<'_> {
    Element { subkey: record.key, value: DataRef::Among(record.order), expires_ms: None }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        match &mut self.0 {
            Source::Packed(elements) => elements.next(),
            Source::PackedWithExpiries(elements) => elements.next().map(expiring::field),
            Source::Records(records) => records.next().map(Element::from),
            Source::List(records) => records.next().map(Element::from),
            Source::MembersByScore(records) => records.next().map(scored),
            Source::MembersByHash(records, members) => records.next().map(|record| members.element(record)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match &self.0 {
            Source::Packed(elements) | Source::PackedWithExpiries(elements) => elements.size_hint(),
            Source::Records(records) | Source::MembersByScore(records) | Source::MembersByHash(records, _) => {
                records.size_hint()
            }
            Source::List(records) => records.size_hint(),
        }
    }
}

impl<'a> DoubleEndedIterator for Elements<'a> {
    #[inline]
    fn next_back(&mut self) -> Option<Element<'a>> {
        match &mut self.0 {
            Source::Packed(elements) => elements.next_back(),
            Source::PackedWithExpiries(elements) => elements.next_back().map(expiring::field),
            Source::Records(records) => records.next_back().map(Element::from),
            Source::List(records) => records.next_back().map(Element::from),
            Source::MembersByScore(records) => records.next_back().map(scored),
            Source::MembersByHash(records, members) => records.next_back().map(|record| members.element(record)),
        }
    }
}

impl ExactSizeIterator for Elements<'_> {}
