//! The elements of one large collection, and the indexes that each replica derives from them.

use std::ops::Range;

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::DataRef;
use twox_hash::XxHash3_64;

use super::tree::{ElementPrefetch, NewRecord, Position, Record, Records, Tree};
use super::{Element, Kind};

/// A scan cursor is the upper 48 bits of a subkey's hash, so that it fits a JavaScript number.
const CURSOR_SHIFT: u32 = 16;

#[derive(Clone, Debug)]
pub(in crate::keyspace) struct Large {
    kind: Kind,
    /// Lists, streams and strings keep their elements sorted by subkey. The other types sort them by the subkey's hash.
    elements: Tree,
    /// A secondary index: the members of a sorted set by score, or the expiring fields of a hash by expiry.
    index: Option<Box<Tree>>,
    totals: Totals,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    digest: u64,
    data_bytes: usize,
}

impl Totals {
    fn add(&mut self, element: Element<'_>) {
        self.digest = self.digest.wrapping_add(element.digest());
        self.data_bytes += element.data_bytes();
    }

    fn subtract(&mut self, element: Element<'_>) {
        self.digest = self.digest.wrapping_sub(element.digest());
        self.data_bytes -= element.data_bytes();
    }
}

impl Element<'_> {
    pub(super) fn digest(&self) -> u64 {
        let seed = XxHash3_64::oneshot_with_seed(self.expires_ms.unwrap_or(0), self.subkey);
        XxHash3_64::oneshot_with_seed(seed, self.value.slice())
    }

    pub(in crate::keyspace) fn data_bytes(&self) -> usize {
        self.subkey.len() + self.value.slice().len()
    }
}

impl<'a> From<Record<'a>> for Element<'a> {
    #[inline]
    fn from(record: Record<'a>) -> Self {
        Self { subkey: record.key, value: record.value, expires_ms: record.expires_ms }
    }
}

impl Large {
    pub fn new(kind: Kind) -> Self {
        Self { kind, elements: Tree::default(), index: None, totals: Totals::default() }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    #[inline]
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.elements.memory() + self.index.as_deref().map_or(0, Tree::memory)
    }

    /// The length of all subkeys and values.
    #[inline]
    pub fn data_bytes(&self) -> usize {
        self.totals.data_bytes
    }

    /// The sum of the elements' digests.
    pub fn digest(&self) -> u64 {
        self.totals.digest
    }

    #[inline]
    pub fn get(&self, subkey: &[u8]) -> Option<Element<'_>> {
        self.elements.get(self.position(subkey)).map(Element::from)
    }

    #[inline]
    pub fn prefetch<'a>(&'a self, subkey: &'a [u8]) -> ElementPrefetch<'a> {
        self.elements.prefetch(self.position(subkey))
    }

    pub fn put(&mut self, element: Element<'_>) {
        let (kind, mut old_order) = (self.kind, None);
        let record =
            NewRecord { position: self.position(element.subkey), value: element.value, expires_ms: element.expires_ms };
        self.elements.put(record, |old| {
            self.totals.subtract(old.into());
            old_order = index_order(kind, old.into());
        });
        self.totals.add(element);
        if old_order.is_none() || !planted::is(Bug::StaleIndex) {
            self.reindex(element.subkey, old_order, index_order(kind, element));
        }
    }

    pub fn remove(&mut self, subkey: &[u8]) {
        let (kind, mut old_order) = (self.kind, None);
        self.elements.remove(self.position(subkey), |old| {
            self.totals.subtract(old.into());
            old_order = index_order(kind, old.into());
        });
        self.reindex(subkey, old_order, None);
    }

    fn reindex(&mut self, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if old == new {
            return;
        }
        let index = self.index.get_or_insert_default();
        if let Some((old, new)) = old.zip(new) {
            ElementPrefetch::run(&mut [old, new].map(|order| index.prefetch(Position { order, key })));
        }
        if let Some(order) = old {
            index.remove(Position { order, key }, |_| {});
        }
        if let Some(order) = new {
            index.put(
                NewRecord { position: Position { order, key }, value: DataRef::Among(&[]), expires_ms: None },
                |_| {},
            );
        }
        self.index.take_if(|index| index.len() == 0);
    }

    #[inline]
    fn position<'a>(&self, subkey: &'a [u8]) -> Position<'a> {
        let order = match self.kind {
            Kind::Hash | Kind::Set | Kind::SortedSet => XxHash3_64::oneshot(subkey),
            Kind::List | Kind::Stream | Kind::String => prefix(subkey),
        };
        Position { order, key: subkey }
    }

    #[inline]
    fn by_score(&self) -> Option<&Tree> {
        self.index.as_deref().filter(|_| self.kind == Kind::SortedSet)
    }

    #[inline]
    fn by_expiry(&self) -> Option<&Tree> {
        self.index.as_deref().filter(|_| self.kind == Kind::Hash)
    }

    /// The elements with these ranks, in the order of [`super::Collection::range`].
    #[inline]
    pub(super) fn range(&self, ranks: Range<usize>) -> LargeElements<'_> {
        let by_score = self.by_score();
        LargeElements { records: by_score.unwrap_or(&self.elements).range(ranks), is_by_score: by_score.is_some() }
    }

    pub fn partition_point(&self, is_before: impl Fn(&[u8], &[u8]) -> bool) -> usize {
        match self.by_score() {
            Some(index) => index.partition_point(|position| is_before(position.key, &position.order.to_be_bytes())),
            None => self.elements.partition_point(|position| is_before(position.key, &[])),
        }
    }

    /// The elements after `subkey`, or all with None, in storage order, which depends only on the subkeys. `subkey` need not exist.
    pub fn after(&self, subkey: Option<&[u8]>) -> impl DoubleEndedIterator<Item = Element<'_>> + use<'_> {
        let last = subkey.map(|subkey| self.position(subkey));
        let first = last.map_or(0, |last| self.elements.partition_point(|position| position <= last));
        self.elements.range(first..usize::MAX).map(Element::from)
    }

    /// One step of `HSCAN`, `SSCAN` or `ZSCAN`: the next cursor and about `count` elements. Elements whose hashes map to the same
    /// cursor are returned together.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<Element<'_>>) {
        let first = self.elements.partition_point(|position| position.order >> CURSOR_SHIFT < cursor);
        let (mut elements, mut last) = (Vec::new(), None);
        for record in self.elements.range(first..usize::MAX) {
            let here = record.position().order >> CURSOR_SHIFT;
            if elements.len() >= count.max(1) && last != Some(here) {
                return (here, elements);
            }
            elements.push(record.into());
            last = Some(here);
        }
        (0, elements)
    }

    /// The earliest expiry among the fields of this hash, in Unix milliseconds.
    #[inline]
    pub fn next_expiry(&self) -> Option<u64> {
        self.by_expiry()?.range(0..1).next().map(|record| record.position().order)
    }

    /// The number of fields that have expired.
    pub fn expired_len(&self, wall_ms: u64) -> usize {
        self.by_expiry().map_or(0, |index| index.partition_point(|position| position.order <= wall_ms))
    }

    /// The fields that have expired, earliest first.
    pub fn expired(&self, wall_ms: u64) -> impl Iterator<Item = &[u8]> {
        let records = self.by_expiry().into_iter().flat_map(|index| index.range(0..usize::MAX));
        records.take_while(move |record| record.position().order <= wall_ms).map(|record| record.key)
    }

    /// The number of records in the element tree and in the secondary index together.
    pub fn records(&self) -> usize {
        self.elements.len() + self.index.as_deref().map_or(0, Tree::len)
    }

    /// Frees a few records. Returns their number and their memory, or None if none is left. Only for a collection that is being
    /// discarded.
    pub fn free_some(&mut self) -> Option<(usize, usize)> {
        self.index.as_deref_mut().and_then(Tree::free_leaf).or_else(|| self.elements.free_leaf())
    }
}

/// An element's sort key in the secondary index: a sorted set member's score, or a hash field's expiry. None if it is not indexed.
#[inline]
fn index_order(kind: Kind, element: Element<'_>) -> Option<u64> {
    match kind {
        Kind::SortedSet => Some(prefix(element.value.slice())),
        Kind::Hash => element.expires_ms,
        _ => None,
    }
}

/// The first eight bytes, padded with zeros, as a number that sorts like the bytes.
#[inline]
fn prefix(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => bytes.iter().zip(0..).fold(0, |order, (byte, index)| order | u64::from(*byte) << (56 - 8 * index)),
    }
}

/// An iterator over the elements of a large collection.
#[derive(Clone, Debug)]
pub(super) struct LargeElements<'a> {
    records: Records<'a>,
    is_by_score: bool,
}

impl<'a> LargeElements<'a> {
    #[inline]
    fn element(&self, record: Record<'a>) -> Element<'a> {
        match self.is_by_score {
            true => Element { subkey: record.key, value: DataRef::Among(record.order), expires_ms: None },
            false => record.into(),
        }
    }
}

impl<'a> Iterator for LargeElements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        self.records.next().map(|record| self.element(record))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.records.size_hint()
    }
}

impl<'a> DoubleEndedIterator for LargeElements<'a> {
    #[inline]
    fn next_back(&mut self) -> Option<Element<'a>> {
        self.records.next_back().map(|record| self.element(record))
    }
}
