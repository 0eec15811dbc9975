//! Tombstones, which hide runs of a tree's records until the sweep has deleted them.
//!
//! A *stored* rank counts all records of the tree, and a *visible* rank only those that no
//! tombstone hides. Translating between them takes O(log n) for each step of a binary search among
//! the tombstones.
//!
//! The head never writes tombstones that overlap, but a replica can have some while it loads its
//! records. A tombstone then ends where the next one begins, so that the result depends only on
//! the records, and not on the order in which they arrived.

use std::ops::Range;

use super::{LeafNode, Position, Tree};
use crate::keyspace::order::partition_point;

/// Hides the records from `first` to `last`, both included. Neither need exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::keyspace::collection) struct Tombstone<'a> {
    pub first: Position<'a>,
    pub last: Position<'a>,
}

impl<'a> Tombstone<'a> {
    /// None if the subkey is damaged.
    pub fn decode(subkey: &'a [u8]) -> Option<Self> {
        let (first_order, rest) = subkey.split_first_chunk()?;
        let (last_order, rest) = rest.split_first_chunk()?;
        let (first_len, keys) = rest.split_first_chunk()?;
        let (first_key, last_key) = keys.split_at_checked(u32::from_be_bytes(*first_len) as usize)?;
        Some(Self {
            first: Position { order: u64::from_be_bytes(*first_order), key: first_key },
            last: Position { order: u64::from_be_bytes(*last_order), key: last_key },
        })
    }

    /// The subkey of the tombstone's record.
    pub fn encode(self) -> Vec<u8> {
        let Self { first, last } = self;
        let first_len = (first.key.len() as u32).to_be_bytes();
        [&first.order.to_be_bytes()[..], &last.order.to_be_bytes(), &first_len, first.key, last.key].concat()
    }
}

/// The tombstones of one tree, in the order of their first positions.
#[derive(Clone, Debug, Default)]
pub(in crate::keyspace::collection) struct Tombstones {
    /// Each decodes as a [`Tombstone`].
    subkeys: Vec<Box<[u8]>>,
    /// For each tombstone, the number of records that it and all earlier ones hide.
    hidden: Vec<usize>,
    subkey_bytes: usize,
}

impl Tombstones {
    pub const NONE: &'static Self = &Self { subkeys: Vec::new(), hidden: Vec::new(), subkey_bytes: 0 };

    /// The subkeys of the tombstones' records.
    #[inline]
    pub fn subkeys(&self) -> &[Box<[u8]>] {
        &self.subkeys
    }

    /// The total length of the subkeys.
    #[inline]
    pub fn subkey_bytes(&self) -> usize {
        self.subkey_bytes
    }

    #[inline]
    pub fn memory(&self) -> usize {
        self.subkey_bytes + self.subkeys.len() * (size_of::<Box<[u8]>>() + size_of::<usize>())
    }

    /// The number of hidden records.
    #[inline]
    pub fn hidden_len(&self) -> usize {
        self.hidden.last().copied().unwrap_or(0)
    }

    pub fn get(&self, index: usize) -> Tombstone<'_> {
        Tombstone::decode(&self.subkeys[index]).expect("the subkey was checked when it was inserted")
    }

    /// `Ok` with the index of a tombstone, or `Err` with the index at which it would be inserted.
    pub fn find(&self, tombstone: Tombstone<'_>) -> Result<usize, usize> {
        let index = partition_point(0..self.subkeys.len(), |index| self.get(index) < tombstone);
        if index < self.subkeys.len() && self.get(index) == tombstone { Ok(index) } else { Err(index) }
    }

    /// The number of tombstones that begin at or before a position.
    pub fn count_up_to(&self, position: Position<'_>) -> usize {
        partition_point(0..self.subkeys.len(), |index| self.get(index).first <= position)
    }

    /// The index of the tombstone that hides a position.
    pub fn covering(&self, position: Position<'_>) -> Option<usize> {
        self.count_up_to(position).checked_sub(1).filter(|index| position <= self.get(*index).last)
    }

    pub(super) fn insert<L: LeafNode>(&mut self, tree: &Tree<L>, subkey: &[u8]) {
        let Some(Err(index)) = Tombstone::decode(subkey).map(|tombstone| self.find(tombstone)) else { return };
        self.hidden.insert(index, self.hidden_before(index));
        self.subkeys.insert(index, subkey.into());
        self.subkey_bytes += subkey.len();
        (index.saturating_sub(1)..=index).for_each(|index| self.recount(tree, index));
    }

    pub(super) fn remove<L: LeafNode>(&mut self, tree: &Tree<L>, subkey: &[u8]) {
        let Some(Ok(index)) = Tombstone::decode(subkey).map(|tombstone| self.find(tombstone)) else { return };
        self.set_count(index, 0);
        self.hidden.remove(index);
        self.subkeys.remove(index);
        self.subkey_bytes -= subkey.len();
        if let Some(previous) = index.checked_sub(1) {
            self.recount(tree, previous);
        }
    }

    /// Counts a record that was added at this position, or removed from it.
    pub(super) fn note_edit(&mut self, position: Position<'_>, added: isize) {
        if let Some(index) = self.covering(position) {
            self.set_count(index, self.count(index).wrapping_add_signed(added));
        }
    }

    /// The stored ranks of the records that a tombstone hides.
    pub(super) fn stored_ranks<L: LeafNode>(&self, tree: &Tree<L>, index: usize) -> Range<usize> {
        let start = self.start(tree, index);
        start..start + self.count(index)
    }

    /// The number of visible records before a stored rank.
    pub(super) fn visible_rank<L: LeafNode>(&self, tree: &Tree<L>, stored: usize) -> usize {
        let earlier = partition_point(0..self.subkeys.len(), |index| self.start(tree, index) < stored);
        let Some(last) = earlier.checked_sub(1) else { return stored };
        let ranks = self.stored_ranks(tree, last);
        stored - self.hidden_before(last) - (stored.min(ranks.end) - ranks.start)
    }

    /// The visible ranks around `rank` that no tombstone interrupts, and the number of hidden
    /// records before them.
    pub(super) fn gap_around<L: LeafNode>(&self, tree: &Tree<L>, rank: usize) -> (Range<usize>, usize) {
        let visible_start = |index| self.start(tree, index) - self.hidden_before(index);
        let next = partition_point(0..self.subkeys.len(), |index| visible_start(index) <= rank);
        let start = next.checked_sub(1).map_or(0, visible_start);
        let end = if next < self.subkeys.len() { visible_start(next) } else { usize::MAX };
        (start..end, self.hidden_before(next))
    }

    fn start<L: LeafNode>(&self, tree: &Tree<L>, index: usize) -> usize {
        let first = self.get(index).first;
        tree.partition_point(|position| position < first)
    }

    fn hidden_before(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |previous| self.hidden[previous])
    }

    fn count(&self, index: usize) -> usize {
        self.hidden[index] - self.hidden_before(index)
    }

    fn set_count(&mut self, index: usize, count: usize) {
        let difference = count.wrapping_sub(self.count(index));
        self.hidden[index..].iter_mut().for_each(|sum| *sum = sum.wrapping_add(difference));
    }

    fn recount<L: LeafNode>(&mut self, tree: &Tree<L>, index: usize) {
        let last = self.get(index).last;
        let next = (index + 1 < self.subkeys.len()).then(|| self.get(index + 1).first);
        let end = tree.partition_point(|position| position <= last && next.is_none_or(|next| position < next));
        self.set_count(index, end.saturating_sub(self.start(tree, index)));
    }
}
