//! The elements of one large collection, and the indexes that each replica derives from them.
//!
//! The *stored* elements include those that a tombstone hides. Methods leave the hidden ones out
//! unless they say otherwise.

use std::ops::Range;

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::DataRef;
use twox_hash::XxHash3_64;

use super::bit_log::{self, LoggedBits};
use super::members::Members;
use super::tree::{
    Chunk, ChunkRecord, ElementPrefetch, NewRecord, Position, Record, Tombstone, Tombstones, Tree, prefix,
};
use super::{Element, Elements, KeyedElement, Kind, Order, Source};
use crate::keyspace::Mover;
use crate::keyspace::compression::{Compressor, Encoder, Sizes, Treatment};

/// A scan cursor is the upper 48 bits of a subkey's hash, so that it fits a JavaScript number.
const CURSOR_SHIFT: u32 = 16;

#[derive(Clone, Debug)]
pub(in crate::keyspace) struct Large {
    kind: Kind,
    storage: Storage,
    totals: Totals,
}

#[derive(Clone, Debug)]
enum Storage {
    /// In the order of the subkeys, or of their hashes.
    Records {
        elements: Tree,
        /// The expiring fields of a hash, if it has any.
        by_expiry: Option<Box<Tree>>,
        /// The bits in the log of a Bloom filter, if it has had one.
        logged_bits: Option<Box<LoggedBits>>,
    },
    List(Box<Tree<Chunk>>),
    SortedSet(Box<Members>),
}

/// Evaluates an expression for the tree that has the order of [`super::Collection::range`], and
/// the tombstones. Its type depends on the storage.
macro_rules! with_ranked_tree {
    ($storage:expr, $tree:ident => $body:expr) => {
        match $storage {
            Storage::Records { elements: $tree, .. } => $body,
            Storage::List($tree) => $body,
            Storage::SortedSet(members) => {
                let Members { by_score: $tree, .. } = &**members;
                $body
            }
        }
    };
}

/// Of the stored elements.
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

impl<'a> From<ChunkRecord<'a>> for Element<'a> {
    #[inline]
    fn from(record: ChunkRecord<'a>) -> Self {
        let (value, expires_ms) = record.value();
        Self { subkey: &[], value, expires_ms }
    }
}

impl<'a> From<ChunkRecord<'a>> for KeyedElement<'a> {
    #[inline]
    fn from(record: ChunkRecord<'a>) -> Self {
        let (value, expires_ms) = record.value();
        Self { subkey: record.key(), value, expires_ms }
    }
}

impl Large {
    /// No collection has more trees.
    pub const MAX_TREES: usize = 2;

    pub fn new(kind: Kind) -> Self {
        let storage = match kind.descriptor().order {
            Order::Position => Storage::List(Box::default()),
            Order::Score => Storage::SortedSet(Box::default()),
            Order::Subkey | Order::Hash => {
                Storage::Records { elements: Tree::default(), by_expiry: None, logged_bits: None }
            }
        };
        Self { kind, storage, totals: Totals::default() }
    }

    /// The hash, set or sorted set of these elements, which have no expiries. None if two of their
    /// subkeys have the same hash.
    pub(super) fn from_distinct(kind: Kind, all: &[Element<'_>]) -> Option<Self> {
        let mut hashes: Vec<(u64, usize)> = all.iter().map(|it| position(kind, it.subkey).order).zip(0..).collect();
        // This sort is fast on the few ascending runs that the operations on sets produce.
        hashes.sort_by_key(|(hash, _)| *hash);
        if hashes.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return None;
        }
        let mut large = Self::new(kind);
        all.iter().for_each(|element| large.totals.add(*element));
        match &mut large.storage {
            Storage::Records { elements, .. } => {
                *elements = Tree::from_sorted(hashes.into_iter().map(|(order, index)| {
                    let Element { subkey: key, value, expires_ms } = all[index];
                    NewRecord { position: Position { order, key }, value, expires_ms }
                }));
            }
            Storage::SortedSet(members) => **members = Members::from_distinct(all, &hashes),
            Storage::List(_) => unreachable!("a list is not sorted by hash"),
        }
        Some(large)
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.stored_len().saturating_sub(self.hidden_len())
    }

    #[inline]
    pub fn stored_len(&self) -> usize {
        match &self.storage {
            Storage::Records { elements, .. } => elements.len(),
            Storage::List(list) => list.len(),
            Storage::SortedSet(members) => members.by_hash.len(),
        }
    }

    #[inline]
    pub fn hidden_len(&self) -> usize {
        self.tombstones().hidden_len()
    }

    /// The memory of the stored elements and their indexes, without that of the tombstones.
    #[inline]
    pub fn memory(&self) -> usize {
        let trees = match &self.storage {
            Storage::Records { elements, by_expiry, logged_bits } => {
                elements.memory()
                    + by_expiry.as_deref().map_or(0, Tree::memory)
                    + logged_bits.as_deref().map_or(0, LoggedBits::memory)
            }
            Storage::List(list) => list.memory(),
            Storage::SortedSet(members) => members.by_hash.memory() + members.by_score.memory(),
        };
        size_of::<Self>() + trees
    }

    /// The hidden elements' share of [`Large::memory`], if they have the average size.
    #[inline]
    pub fn hidden_memory(&self) -> usize {
        match self.hidden_len().min(self.stored_len()) {
            0 => 0,
            hidden => self.memory() / self.stored_len() * hidden,
        }
    }

    /// The length of the subkeys and values of the stored elements.
    #[inline]
    pub fn data_bytes(&self) -> usize {
        self.totals.data_bytes
    }

    /// The sum of the stored elements' digests.
    pub fn stored_digest(&self) -> u64 {
        self.totals.digest
    }

    /// The sum of the elements' digests. It visits the hidden elements or the others, whichever
    /// are fewer.
    pub fn digest(&self) -> u64 {
        let mut sum = 0_u64;
        let mut add = |element: KeyedElement<'_>| sum = sum.wrapping_add(element.element().digest());
        if self.len() < self.hidden_len() {
            self.range(0..usize::MAX).stream_keyed(add);
            return sum;
        }
        for index in 0..self.tombstones().subkeys().len() {
            self.stored_range(self.hidden_ranks(index)).stream_keyed(&mut add);
        }
        self.totals.digest.wrapping_sub(sum)
    }

    #[inline]
    pub fn get(&self, subkey: &[u8]) -> Option<Element<'_>> {
        self.get_stored(subkey).filter(|element| !self.is_hidden(Element { subkey, ..*element }))
    }

    #[inline]
    pub fn get_stored(&self, subkey: &[u8]) -> Option<Element<'_>> {
        match &self.storage {
            Storage::Records { elements, .. } => elements.get(position(self.kind, subkey)).map(Element::from),
            Storage::List(list) => list.get(position(self.kind, subkey)).map(Element::from),
            Storage::SortedSet(members) => members.get(subkey),
        }
    }

    /// Lends an element, and keeps no copy of it if it is compressed.
    pub fn with_element<T>(&self, subkey: &[u8], read: impl FnOnce(Element<'_>) -> T) -> Option<T> {
        let read = |element: Element<'_>| (!self.is_hidden(Element { subkey, ..element })).then(|| read(element));
        match &self.storage {
            Storage::Records { elements, .. } => {
                elements.with_record(position(self.kind, subkey), |it| read(it.into()))?
            }
            Storage::List(list) => list.with_record(position(self.kind, subkey), |it| read(it.into()))?,
            Storage::SortedSet(members) => {
                let score = members.transient_score(subkey)?.to_be_bytes();
                read(Element { subkey, value: DataRef::Among(&score), expires_ms: None })
            }
        }
    }

    /// None for a list, whose elements no command names by subkey.
    #[inline]
    pub fn prefetch<'a>(&'a self, subkey: &'a [u8]) -> Option<ElementPrefetch<'a>> {
        match &self.storage {
            Storage::Records { elements, .. } => Some(elements.prefetch(position(self.kind, subkey))),
            Storage::List(_) => None,
            Storage::SortedSet(members) => Some(members.prefetch(subkey)),
        }
    }

    pub fn put(&mut self, element: Element<'_>) {
        let (Self { kind, storage, totals }, Element { subkey, value, expires_ms }) = (self, element);
        let record = || NewRecord { position: position(*kind, subkey), value, expires_ms };
        match storage {
            Storage::Records { elements, logged_bits, .. } if bit_log::is_record(*kind, subkey) => {
                let bits = logged_bits.get_or_insert_default();
                elements.put(record(), |old| {
                    totals.subtract(old.into());
                    bits.remove_record(old.value.slice());
                });
                bits.add_record(value.slice());
            }
            Storage::Records { elements, by_expiry, .. } => {
                let mut old_expiry = None;
                elements.put(record(), |old| {
                    totals.subtract(old.into());
                    old_expiry = old.expires_ms;
                });
                if kind.descriptor().has_expiring_items && (old_expiry.is_none() || !planted::is(Bug::StaleIndex)) {
                    reindex(by_expiry, subkey, old_expiry, expires_ms);
                }
            }
            Storage::List(list) => list.put(record(), |old| totals.subtract(Element { subkey, ..old.into() })),
            Storage::SortedSet(members) => members.put(element, |old| totals.subtract(old)),
        }
        totals.add(element);
    }

    pub fn remove(&mut self, subkey: &[u8]) {
        let Self { kind, storage, totals } = self;
        match storage {
            Storage::Records { elements, logged_bits: Some(bits), .. } if bit_log::is_record(*kind, subkey) => {
                elements.remove(position(*kind, subkey), |old| {
                    totals.subtract(old.into());
                    bits.remove_record(old.value.slice());
                });
            }
            Storage::Records { elements, by_expiry, .. } => {
                let mut old_expiry = None;
                elements.remove(position(*kind, subkey), |old| {
                    totals.subtract(old.into());
                    old_expiry = old.expires_ms;
                });
                reindex(by_expiry, subkey, old_expiry, None);
            }
            Storage::List(list) => {
                list.remove(position(*kind, subkey), |old| totals.subtract(Element { subkey, ..old.into() }))
            }
            Storage::SortedSet(members) => members.remove(subkey, |old| totals.subtract(old)),
        }
    }

    /// Adds or removes the tombstone whose record has this subkey.
    pub fn set_tombstone(&mut self, subkey: &[u8], exists: bool) {
        match &mut self.storage {
            Storage::Records { elements, .. } => elements.set_tombstone(subkey, exists),
            Storage::List(list) => list.set_tombstone(subkey, exists),
            Storage::SortedSet(members) => members.by_score.set_tombstone(subkey, exists),
        }
    }

    #[inline]
    pub(super) fn tombstones(&self) -> &Tombstones {
        with_ranked_tree!(&self.storage, tree => tree.tombstones())
    }

    #[inline]
    pub fn has_tombstones(&self) -> bool {
        !self.tombstones().subkeys().is_empty()
    }

    /// Whether a tombstone hides an element, which must have its subkey.
    #[inline]
    pub fn is_hidden(&self, element: Element<'_>) -> bool {
        self.has_tombstones() && self.tombstones().covering(self.position_of(element)).is_some()
    }

    /// The stored ranks of the elements that the tombstone with this index hides.
    pub(super) fn hidden_ranks(&self, index: usize) -> Range<usize> {
        with_ranked_tree!(&self.storage, tree => tree.hidden_ranks(index))
    }

    /// The stored ranks of the elements that a tombstone would hide.
    pub(super) fn stored_ranks(&self, Tombstone { first, last }: Tombstone<'_>) -> Range<usize> {
        with_ranked_tree!(&self.storage, tree => {
            tree.partition_point(|position| position < first)..tree.partition_point(|position| position <= last)
        })
    }

    /// Where an element is in the order of [`super::Collection::range`].
    pub(super) fn position_of<'a>(&self, element: Element<'a>) -> Position<'a> {
        match self.order() {
            Order::Score => Position { order: prefix(element.value.slice()), key: element.subkey },
            _ => self.storage_position(element.subkey),
        }
    }

    /// Where a subkey is in storage order.
    pub(super) fn storage_position<'a>(&self, subkey: &'a [u8]) -> Position<'a> {
        position(self.kind, subkey)
    }

    pub(super) fn order(&self) -> Order {
        self.kind.descriptor().order
    }

    pub fn logged_bits(&self) -> &LoggedBits {
        match &self.storage {
            Storage::Records { logged_bits: Some(bits), .. } => bits,
            _ => LoggedBits::NONE,
        }
    }

    #[inline]
    fn by_expiry(&self) -> Option<&Tree> {
        match &self.storage {
            Storage::Records { by_expiry, .. } => by_expiry.as_deref(),
            _ => None,
        }
    }

    /// The elements with these ranks, in the order of [`super::Collection::range`].
    #[inline]
    pub fn range(&self, ranks: Range<usize>) -> Elements<'_> {
        Elements(match &self.storage {
            Storage::Records { elements, .. } => Source::Records(elements.visible_range(ranks)),
            Storage::List(list) => Source::List(list.visible_range(ranks)),
            Storage::SortedSet(members) => Source::MembersByScore(members.by_score.visible_range(ranks)),
        })
    }

    /// Like [`Large::range`], among the stored elements.
    pub(super) fn stored_range(&self, ranks: Range<usize>) -> Elements<'_> {
        Elements(match &self.storage {
            Storage::Records { elements, .. } => Source::Records(elements.range(ranks)),
            Storage::List(list) => Source::List(list.range(ranks)),
            Storage::SortedSet(members) => Source::MembersByScore(members.by_score.range(ranks)),
        })
    }

    pub fn partition_point(&self, is_before: impl Fn(&[u8], &[u8]) -> bool) -> usize {
        self.visible_rank(match &self.storage {
            Storage::Records { elements, .. } => elements.partition_point(|position| is_before(position.key, &[])),
            Storage::List(list) => list.partition_point(|position| is_before(position.key, &[])),
            Storage::SortedSet(members) => {
                members.by_score.partition_point(|position| is_before(position.key, &position.order.to_be_bytes()))
            }
        })
    }

    #[inline]
    fn visible_rank(&self, stored: usize) -> usize {
        with_ranked_tree!(&self.storage, tree => tree.visible_rank(stored))
    }

    /// The stored elements after `subkey`, or all with None, in storage order, which depends only
    /// on the subkeys. `subkey` need not exist.
    pub fn after(&self, subkey: Option<&[u8]>) -> Elements<'_> {
        let ranks = subkey.map_or(0, |subkey| self.stored_up_to(subkey))..usize::MAX;
        match &self.storage {
            Storage::SortedSet(members) => Elements(Source::MembersByHash(members.by_hash.range(ranks), members)),
            _ => self.stored_range(ranks),
        }
    }

    /// Whether the storage order is that of the subkeys' bytes.
    pub fn is_sorted_by_subkey(&self) -> bool {
        matches!(self.order(), Order::Subkey | Order::Position)
    }

    /// Whether `subkey` follows `other` in storage order.
    pub fn is_after(&self, subkey: &[u8], other: &[u8]) -> bool {
        position(self.kind, subkey) > position(self.kind, other)
    }

    /// The number of elements that do not follow `subkey` in storage order. In a sorted set it
    /// includes the hidden ones, which are scattered in that order.
    pub fn count_up_to(&self, subkey: &[u8]) -> usize {
        let stored = self.stored_up_to(subkey);
        if self.is_sorted_by_subkey() { self.visible_rank(stored) } else { stored }
    }

    fn stored_up_to(&self, subkey: &[u8]) -> usize {
        let last = position(self.kind, subkey);
        match &self.storage {
            Storage::Records { elements, .. } => elements.partition_point(|position| position <= last),
            Storage::List(list) => list.partition_point(|position| position <= last),
            Storage::SortedSet(members) => members.count_up_to(subkey),
        }
    }

    /// One step of `HSCAN`, `SSCAN` or `ZSCAN`: the next cursor and about `count` elements. Elements whose hashes map to the same
    /// cursor are returned together. Hidden ones count too, so that a step stays short.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<Element<'_>>) {
        let (tree, members) = match &self.storage {
            Storage::Records { elements, .. } => (elements, None),
            Storage::List(_) => return (0, self.range(0..usize::MAX).collect()),
            Storage::SortedSet(members) => (&members.by_hash, Some(members)),
        };
        let first = tree.partition_point(|position| position.order >> CURSOR_SHIFT < cursor);
        let mut elements = Vec::new();
        let mut last = None;
        for (visited, record) in tree.range(first..usize::MAX).enumerate() {
            let here = record.position().order >> CURSOR_SHIFT;
            if visited >= count.max(1) && last != Some(here) {
                return (here, elements);
            }
            let element = members.map_or(record.into(), |members| members.element(record));
            if !self.is_hidden(element) {
                elements.push(element);
            }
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

    /// The number of records in all of the collection's trees.
    pub fn records(&self) -> usize {
        match &self.storage {
            Storage::SortedSet(members) => members.by_hash.len() + members.by_score.len(),
            _ => self.stored_len() + self.by_expiry().map_or(0, Tree::len),
        }
    }

    /// [`Tree::relocate_leaf`] for the tree with this index. None if there is no such tree.
    pub fn relocate_leaf(&mut self, tree: usize, rank: usize, mover: &mut Mover) -> Option<usize> {
        if (tree, rank) == (0, 0) {
            match &mut self.storage {
                Storage::Records { by_expiry, .. } => by_expiry.iter_mut().for_each(|index| mover.boxed(index)),
                Storage::List(list) => mover.boxed(list),
                Storage::SortedSet(members) => mover.boxed(members),
            }
        }
        match (&mut self.storage, tree) {
            (Storage::Records { elements, .. }, 0) => elements.relocate_leaf(rank, mover),
            (Storage::Records { by_expiry: Some(index), .. }, 1) => index.relocate_leaf(rank, mover),
            (Storage::List(list), 0) => list.relocate_leaf(rank, mover),
            (Storage::SortedSet(members), 0) => members.by_hash.relocate_leaf(rank, mover),
            (Storage::SortedSet(members), 1) => members.by_score.relocate_leaf(rank, mover),
            _ => None,
        }
    }

    /// [`Tree::rewrite_leaf`] for the tree with this index. The index of expiries stays plain.
    pub fn rewrite_leaf(
        &mut self,
        tree: usize,
        rank: usize,
        treatment: Treatment,
        compressor: &mut Compressor,
        encoder: &Encoder,
    ) -> Option<usize> {
        let tree = match (&mut self.storage, tree) {
            (Storage::List(list), 0) => return list.rewrite_leaf(rank, treatment, compressor, encoder),
            (Storage::Records { elements, .. }, 0) => elements,
            (Storage::SortedSet(members), 0) => &mut members.by_hash,
            (Storage::SortedSet(members), 1) => &mut members.by_score,
            _ => return None,
        };
        tree.rewrite_leaf(rank, treatment, compressor, encoder)
    }

    pub fn compressed_sizes(&self) -> Sizes {
        let mut sizes = with_ranked_tree!(&self.storage, tree => tree.compressed_sizes());
        if let Storage::SortedSet(members) = &self.storage {
            sizes += members.by_hash.compressed_sizes();
        }
        sizes
    }

    pub fn release_copies(&mut self) {
        match &mut self.storage {
            Storage::Records { elements, .. } => elements.release_copies(),
            Storage::List(list) => list.release_copies(),
            Storage::SortedSet(members) => {
                members.by_hash.release_copies();
                members.by_score.release_copies();
            }
        }
    }

    /// See [`Tree::excerpt`].
    pub fn excerpt(&self, random: u64) -> Option<Vec<u8>> {
        with_ranked_tree!(&self.storage, tree => tree.excerpt(random))
    }

    /// Frees one leaf. Returns the number of its records and its memory, or None if none is left. Only for a collection that is being
    /// discarded.
    pub fn free_some(&mut self) -> Option<(usize, usize)> {
        match &mut self.storage {
            Storage::Records { elements, by_expiry, .. } => {
                by_expiry.as_deref_mut().and_then(Tree::free_leaf).or_else(|| elements.free_leaf())
            }
            Storage::List(list) => list.free_leaf(),
            Storage::SortedSet(members) => members.by_score.free_leaf().or_else(|| members.by_hash.free_leaf()),
        }
    }
}

#[inline]
fn position(kind: Kind, subkey: &[u8]) -> Position<'_> {
    let order = match kind.descriptor().order {
        Order::Hash | Order::Score => XxHash3_64::oneshot(subkey),
        Order::Subkey | Order::Position => prefix(subkey),
    };
    Position { order, key: subkey }
}

/// Moves a field in the index of expiries. None stands for no expiry.
fn reindex(by_expiry: &mut Option<Box<Tree>>, key: &[u8], old: Option<u64>, new: Option<u64>) {
    if old == new {
        return;
    }
    let index = by_expiry.get_or_insert_default();
    if let Some((old, new)) = old.zip(new) {
        ElementPrefetch::run(&mut [old, new].map(|order| index.prefetch(Position { order, key })));
    }
    if let Some(order) = old {
        index.remove(Position { order, key }, |_| {});
    }
    if let Some(order) = new {
        index
            .put(NewRecord { position: Position { order, key }, value: DataRef::Among(&[]), expires_ms: None }, |_| {});
    }
    by_expiry.take_if(|index| index.len() == 0);
}
