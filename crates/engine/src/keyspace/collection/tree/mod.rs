//! A counted B+-tree of byte records. Lookups by position and by rank, inserts and removals all take O(log n), and no operation
//! touches more than one path of small nodes.
//!
//! Records are sorted by a 64-bit *order* and then by their key. The user chooses the order: a hash, a score, an expiry, or the
//! first bytes of the key. Most comparisons are decided by the order alone, without reading a key.
//!
//! There are two kinds of leaf: a [`Leaf`] stores any keys, and a [`Chunk`] stores the consecutive keys of a list in almost no space.
//!
//! [`Tombstones`] hide runs of records. Only the methods that say so leave the hidden ones out.

use std::ops::Range;

use bytes::Bytes;
use keyval_messages::chain::{DataRef, MAX_COPIED_BYTES};

use crate::keyspace::Mover;
use crate::keyspace::order::partition_point;

mod chunk;
mod compressed;
mod deque;
mod inner;
mod leaf;
mod lookups;
mod prefetch;
mod runs;
#[cfg(test)]
mod tests;
mod tombstones;

pub(super) use chunk::{Chunk, ChunkRecord};
use compressed::CompressedLeaves;
use inner::{Inner, TreeNode};
use leaf::Leaf;
pub use prefetch::ElementPrefetch;
pub(super) use tombstones::{Tombstone, Tombstones};

/// An iteration over fewer leaves is never cut off by the meter, because lookups rely on short ones.
const MIN_CUT_LEAVES: usize = 32;

/// A record's sort key in the tree: first the 64-bit `order`, such as a hash or a score, and then the key bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position<'a> {
    pub order: u64,
    pub key: &'a [u8],
}

/// A borrowed view of a record in the tree.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    /// The number that the record is sorted by before its key, such as a hash or a score, in big-endian bytes.
    pub order: &'a [u8; 8],
    pub key: &'a [u8],
    pub value: DataRef<'a>,
    pub expires_ms: Option<u64>,
}

/// A record to insert into the tree: its sort key, value and expiry.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewRecord<'a> {
    pub position: Position<'a>,
    pub value: DataRef<'a>,
    pub expires_ms: Option<u64>,
}

impl<'a> Record<'a> {
    #[inline]
    pub fn position(&self) -> Position<'a> {
        Position { order: u64::from_be_bytes(*self.order), key: self.key }
    }
}

impl NewRecord<'_> {
    /// The value, for a leaf that stores it in an allocation of its own.
    fn owned_value(&self) -> Bytes {
        // A short value may be a slice of a large frame, which sharing it would keep alive.
        match self.value.slice() {
            short if short.len() <= MAX_COPIED_BYTES => Bytes::copy_from_slice(short),
            _ => self.value.to_bytes(),
        }
    }
}

/// The first eight bytes, padded with zeros, as a number that sorts like the bytes.
#[inline]
pub(super) fn prefix(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => bytes.iter().zip(0..).fold(0, |order, (byte, index)| order | u64::from(*byte) << (56 - 8 * index)),
    }
}

/// The sorted records at the bottom of a tree. A *slot* is the index of a record in its leaf.
pub(super) trait LeafNode: Clone + Default + 'static {
    type Record<'a>;

    fn len(&self) -> usize;

    fn memory(&self) -> usize;

    fn is_overfull(&self) -> bool;

    fn is_underfull(&self) -> bool;

    /// Whether merging this leaf with the next would leave enough room that the result is not split again soon.
    fn can_merge(&self, next: &Self) -> bool;

    fn record(&self, slot: usize) -> Self::Record<'_>;

    /// Lends a record in the form in which it was inserted.
    fn with_record<T>(&self, slot: usize, read: impl FnOnce(NewRecord<'_>) -> T) -> T;

    /// `Ok` with the slot of the record at `position`, or `Err` with the slot at which it would be inserted.
    fn find(&self, position: Position<'_>) -> Result<usize, usize>;

    /// The number of leading records for which `is_before` holds.
    fn partition_point(&self, is_before: impl Fn(Position<'_>) -> bool) -> usize;

    fn insert(&mut self, slot: usize, record: NewRecord<'_>);

    fn replace(&mut self, slot: usize, record: NewRecord<'_>);

    fn remove(&mut self, slot: usize);

    /// Moves some of the last records of an overfull leaf to a new one.
    fn split(&mut self) -> Self;

    /// Moves the records from this slot on to a new leaf. There must be records on both sides.
    fn split_at(&mut self, at: usize) -> Self;

    fn append(&mut self, right: Self);

    /// Moves the buffers to new allocations of the same sizes.
    fn relocate(&mut self, mover: &mut Mover);

    /// The order and key of the first record, for the parent node to keep.
    fn separator(&self) -> (u64, Bytes);
}

#[derive(Clone, Debug)]
pub(super) struct Tree<L = Leaf> {
    root: TreeNode<L>,
    len: usize,
    memory: usize,
    /// None if there is no tombstone.
    tombstones: Option<Box<Tombstones>>,
    compressed: Option<Box<CompressedLeaves<L>>>,
}

impl<L: LeafNode> Default for Tree<L> {
    fn default() -> Self {
        let root = TreeNode::<L>::default();
        Self { memory: root.memory(), root, len: 0, tombstones: None, compressed: None }
    }
}

impl Tree {
    /// The records that have this order.
    #[inline]
    pub fn with_order(&self, order: u64) -> impl Iterator<Item = Record<'_>> {
        let (mut node, mut next_leaf_order) = (&self.root, None);
        let leaf = loop {
            match node {
                TreeNode::Inner(inner) => {
                    let child = inner.child_of(Position { order, key: &[] });
                    next_leaf_order = inner.orders.get(child).copied().or(next_leaf_order);
                    node = &inner.children[child];
                }
                leaf => break self.plain_part(leaf, |leaf| slots_with_order(leaf, order)).0,
            }
        };
        let (first, mut seen, mut later) = (leaf.first_slot_from(order), 0, None);
        std::iter::from_fn(move || {
            if first + seen < leaf.len() {
                let slot = first + seen;
                seen += 1;
                return (leaf.order(slot) == order).then(|| leaf.record(slot));
            }
            next_leaf_order.filter(|next| *next == order)?;
            let rest = || self.range(self.partition_point(|position| position.order < order) + seen..usize::MAX);
            later.get_or_insert_with(rest).next().filter(|record| record.position().order == order)
        })
    }
}

fn slots_with_order(leaf: &Leaf, order: u64) -> Range<usize> {
    leaf.first_slot_from(order)..leaf.partition_point(|position| position.order <= order)
}

impl<L: LeafNode> Tree<L> {
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// The bytes that the tree has allocated, approximately.
    #[inline]
    pub fn memory(&self) -> usize {
        self.memory
    }

    #[inline]
    pub fn get(&self, position: Position<'_>) -> Option<L::Record<'_>> {
        let mut node = &self.root;
        while let TreeNode::Inner(inner) = node {
            node = &inner.children[inner.child_of(position)];
        }
        let (leaf, _) = self.plain_part(node, move |leaf| leaf.find(position).map_or(0..0, |slot| slot..slot + 1));
        leaf.find(position).ok().map(|slot| leaf.record(slot))
    }

    /// Inserts or replaces a record. If one is replaced, `replaced` is first called with the old record.
    pub fn put(&mut self, record: NewRecord<'_>, replaced: impl FnOnce(L::Record<'_>)) {
        self.edit(record.position, |leaf| match leaf.find(record.position) {
            Ok(slot) => {
                replaced(leaf.record(slot));
                leaf.replace(slot, record);
            }
            Err(slot) => leaf.insert(slot, record),
        });
    }

    /// Removes a record if it exists, and first calls `removed` with it.
    pub fn remove(&mut self, position: Position<'_>, removed: impl FnOnce(L::Record<'_>)) {
        self.edit(position, |leaf| {
            if let Ok(slot) = leaf.find(position) {
                removed(leaf.record(slot));
                leaf.remove(slot);
            }
        });
    }

    /// The number of leading records for which `is_before` holds. The predicate is also called with the separators of inner
    /// nodes, which may stem from removed records.
    pub fn partition_point(&self, is_before: impl Fn(Position<'_>) -> bool) -> usize {
        let mut node = &self.root;
        let mut rank = 0;
        while let TreeNode::Inner(inner) = node {
            let separator = |index: usize| Position { order: inner.orders[index], key: &inner.keys[index] };
            let child = partition_point(0..inner.orders.len(), |index| is_before(separator(index)));
            rank += inner.counts[..child].iter().sum::<usize>();
            node = &inner.children[child];
        }
        rank + self.with_plain(node, |leaf| leaf.partition_point(is_before))
    }

    /// The records at these zero-based ranks. Ranks past the end are ignored.
    #[inline]
    pub fn range(&self, ranks: Range<usize>) -> Records<'_, L> {
        Records::new(self, ranks.start..ranks.end.min(self.len), None)
    }

    /// Like [`Tree::range`], among the records that are not hidden.
    #[inline]
    pub fn visible_range(&self, ranks: Range<usize>) -> Records<'_, L> {
        let len = self.len - self.tombstones().hidden_len();
        Records::new(self, ranks.start..ranks.end.min(len), self.tombstones.as_deref())
    }

    /// The number of records before this rank that are not hidden.
    #[inline]
    pub fn visible_rank(&self, rank: usize) -> usize {
        self.tombstones.as_ref().map_or(rank, |tombstones| tombstones.visible_rank(self, rank))
    }

    /// The ranks of the records that the tombstone with this index hides.
    pub fn hidden_ranks(&self, index: usize) -> Range<usize> {
        self.tombstones().stored_ranks(self, index)
    }

    #[inline]
    pub fn tombstones(&self) -> &Tombstones {
        self.tombstones.as_deref().unwrap_or(Tombstones::NONE)
    }

    /// Adds or removes the tombstone whose record has this subkey. A damaged one is ignored.
    pub fn set_tombstone(&mut self, subkey: &[u8], exists: bool) {
        let mut tombstones = self.tombstones.take().unwrap_or_default();
        match exists {
            true => tombstones.insert(self, subkey),
            false => tombstones.remove(self, subkey),
        }
        self.tombstones = (!tombstones.subkeys().is_empty()).then_some(tombstones);
    }

    /// Moves the leaf that has this rank to new allocations, and the inner nodes that begin there.
    /// Returns the rank after the leaf, unless that is the end.
    pub fn relocate_leaf(&mut self, rank: usize, mover: &mut Mover) -> Option<usize> {
        let mut node = &mut self.root;
        let mut start = 0;
        let len = loop {
            match node {
                TreeNode::Inner(inner) => {
                    if rank == start {
                        mover.boxed(inner);
                        inner.relocate(mover);
                    }
                    let mut child = 0;
                    while child + 1 < inner.counts.len() && start + inner.counts[child] <= rank {
                        start += inner.counts[child];
                        child += 1;
                    }
                    node = &mut inner.children[child];
                }
                TreeNode::Leaf(leaf) => {
                    leaf.relocate(mover);
                    break leaf.len();
                }
                TreeNode::Compressed(leaf) => {
                    mover.slice(&mut leaf.frame);
                    break leaf.len;
                }
            }
        };
        Some(start + len).filter(|next| rank < *next && *next < self.len)
    }

    /// Frees the last leaf, and returns its record count and memory. None if the tree is empty. Only for a tree that is being
    /// discarded.
    pub fn free_leaf(&mut self) -> Option<(usize, usize)> {
        let leaf = pop_leaf(&mut self.root).filter(|_| self.len > 0)?;
        self.len -= leaf.len();
        self.memory -= leaf.memory();
        Some((leaf.len(), leaf.memory()))
    }

    fn edit(&mut self, position: Position<'_>, edit: impl FnOnce(&mut L)) {
        if self.compressed.is_some() {
            self.expand_leaf(position);
        }
        let added = self.root.edit(position, &mut self.memory, edit);
        self.len = self.len.wrapping_add_signed(added);
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.note_edit(position, added);
        }
        self.split_overfull_root();
        while let TreeNode::Inner(inner) = &mut self.root
            && let [only] = &mut inner.children[..]
        {
            self.root = std::mem::take(only);
        }
    }

    #[inline(always)]
    fn split_overfull_root(&mut self) {
        if self.root.is_overfull() {
            self.root = TreeNode::Inner(Box::new(Inner::above(std::mem::take(&mut self.root), &mut self.memory)));
        }
    }

    /// The leaf that holds the record at this zero-based rank, and the rank of that leaf's first record.
    fn leaf_of(&self, rank: usize) -> (&TreeNode<L>, usize) {
        let (mut node, mut ranks) = (&self.root, 0..self.len);
        loop {
            match node {
                TreeNode::Inner(inner) => {
                    let child;
                    (child, ranks) = child_by_rank(&inner.counts, ranks, rank);
                    node = &inner.children[child];
                }
                leaf => return (leaf, ranks.start),
            }
        }
    }
}

/// The index of the child that holds the record at `rank`, and the ranks that this child covers. Searches from the nearer end, because
/// most reads are at an end of a collection.
fn child_by_rank(counts: &[usize], Range { mut start, mut end }: Range<usize>, rank: usize) -> (usize, Range<usize>) {
    if rank - start < end - rank {
        let mut child = 0;
        while start + counts[child] <= rank {
            start += counts[child];
            child += 1;
        }
        return (child, start..start + counts[child]);
    }
    let mut child = counts.len() - 1;
    while end - counts[child] > rank {
        end -= counts[child];
        child -= 1;
    }
    (child, end - counts[child]..end)
}

fn pop_leaf<L: LeafNode>(node: &mut TreeNode<L>) -> Option<TreeNode<L>> {
    let TreeNode::Inner(inner) = node else { return Some(std::mem::take(node)) };
    let leaf = pop_leaf(inner.children.last_mut()?);
    inner.children.pop_if(|last| !matches!(last, TreeNode::Inner(inner) if !inner.children.is_empty()));
    leaf
}

/// An iterator over consecutive records.
#[derive(Clone, Debug)]
pub(super) struct Records<'a, L = Leaf> {
    tree: &'a Tree<L>,
    ranks: Range<usize>,
    /// Present if the ranks count only the records that these do not hide.
    tombstones: Option<&'a Tombstones>,
    /// The records around the one that was read last.
    window: Option<(&'a L, Window)>,
    /// How many leaves the iterator has entered.
    leaves: usize,
}

/// Records that are consecutive in a leaf, and in the ranks of an iterator.
#[derive(Clone, Copy, Debug)]
struct Window {
    first_rank: usize,
    first_slot: u32,
    len: u32,
}

impl Window {
    #[inline]
    fn slot_of(self, rank: usize) -> usize {
        self.first_slot as usize + (rank - self.first_rank)
    }
}

impl<'a, L: LeafNode> Records<'a, L> {
    #[inline]
    fn new(tree: &'a Tree<L>, ranks: Range<usize>, tombstones: Option<&'a Tombstones>) -> Self {
        let mut records = Self { tree, ranks, tombstones, window: None, leaves: 0 };
        // A single record is found at once, so that clones of the iterator share the descent.
        if records.ranks.len() == 1 {
            records.enter_window(records.ranks.start);
        }
        records
    }

    #[inline]
    fn record(&mut self, rank: usize) -> L::Record<'a> {
        let (leaf, window) = match self.window {
            Some((leaf, window)) if rank.wrapping_sub(window.first_rank) < window.len as usize => (leaf, window),
            _ => self.enter_window(rank),
        };
        leaf.record(window.slot_of(rank))
    }

    /// Ends a long iteration if its command holds too much memory.
    #[inline]
    fn count_leaf(&mut self) {
        self.leaves += 1;
        if self.leaves >= MIN_CUT_LEAVES && keyval_meter::is_exceeded() {
            self.ranks = 0..0;
        }
    }

    fn enter_window(&mut self, rank: usize) -> (&'a L, Window) {
        self.count_leaf();
        let (node, window) = self.locate(rank);
        let entered = match node {
            TreeNode::Leaf(leaf) => (leaf, window),
            _ => self.enter_compressed(node, window, rank),
        };
        *self.window.insert(entered)
    }

    #[cold]
    fn enter_compressed(&mut self, node: &'a TreeNode<L>, window: Window, rank: usize) -> (&'a L, Window) {
        if self.ranks != (rank..rank + 1) {
            return (self.tree.plain(node), window);
        }
        // Only a lookup by rank enters a window before it has taken the rank.
        let slot = window.slot_of(rank);
        let (leaf, first_slot) = self.tree.plain_part(node, |_| slot..slot + 1);
        (leaf, Window { first_rank: rank, first_slot: (slot - first_slot) as u32, len: 1 })
    }

    #[inline]
    fn locate(&self, rank: usize) -> (&'a TreeNode<L>, Window) {
        let (gap, hidden) = match self.tombstones {
            Some(tombstones) => tombstones.gap_around(self.tree, rank),
            None => (0..usize::MAX, 0),
        };
        let (leaf, leaf_start) = self.tree.leaf_of(rank + hidden);
        let first_rank = gap.start.max(leaf_start.saturating_sub(hidden));
        let end = gap.end.min(leaf_start + leaf.len() - hidden);
        let first_slot = (first_rank + hidden - leaf_start) as u32;
        (leaf, Window { first_rank, first_slot, len: (end - first_rank) as u32 })
    }
}

impl<'a, L: LeafNode> Iterator for Records<'a, L> {
    type Item = L::Record<'a>;

    #[inline]
    fn next(&mut self) -> Option<L::Record<'a>> {
        self.ranks.next().map(|rank| self.record(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl<'a, L: LeafNode> DoubleEndedIterator for Records<'a, L> {
    #[inline]
    fn next_back(&mut self) -> Option<L::Record<'a>> {
        self.ranks.next_back().map(|rank| self.record(rank))
    }
}
