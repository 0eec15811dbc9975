//! Compressed leaves. A reader gets a plain copy of one, and a write makes it plain again.
//!
//! A leaf is compressed together with its long values. It is first cut to a few KiB, so that reading
//! one record decompresses little else.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use keyval_messages::chain::DataRef;

use super::inner::{Inner, TreeNode};
use super::lookups::RecentLeaf;
use super::{LeafNode, NewRecord, Position, Records, Tree, child_by_rank, prefix};
use crate::keyspace::collection::varint;
use crate::keyspace::compression::copies::{self, Copies};
use crate::keyspace::compression::{Codebook, Compressor, Encoder, Goal, MAX_VALUE_BYTES, Sizes, Treatment};
use crate::keyspace::page::capacity;

/// A compressed leaf ends with the record that reaches this many bytes of keys and values. A leaf without
/// long values has fewer.
const CUT_BYTES: usize = 10 << 10;

/// A leaf up to this size is not cut. Otherwise each insertion would leave a tiny leaf behind.
const MAX_UNCUT_BYTES: usize = 12 << 10;

/// Smaller records are mostly numbers and hashes. They gain little, and are slow to restore.
const MIN_RECORD_BYTES: usize = 48;

/// The memory of a compressed leaf's node and separator, beside the leaf itself.
const OVERHEAD_BYTES: usize = 160;

/// Flags beside the length of an encoded record's key. An order that follows from the key is left out.
const HAS_ORDER: usize = 1;
const HAS_EXPIRY: usize = 2;
const FLAG_BITS: u32 = 2;

#[derive(Clone, Debug)]
pub(super) struct CompressedLeaf {
    codebook: Arc<Codebook>,
    pub frame: Box<[u8]>,
    /// The number of records.
    pub len: usize,
    encoded_bytes: usize,
    /// The memory of the plain leaf.
    pub plain_memory: usize,
}

/// What a tree has while any of its leaves is compressed.
#[derive(Clone, Debug, Default)]
pub(super) struct CompressedLeaves<L> {
    sizes: Sizes,
    pub copies: Copies<L>,
    pub recent: RecentLeaf<L>,
    /// The order and key of the last write that has expanded a leaf beyond the budget.
    written: Option<(u64, Box<[u8]>)>,
}

impl CompressedLeaf {
    pub fn sizes(&self) -> Sizes {
        Sizes { plain: self.plain_memory, stored: OVERHEAD_BYTES + size_of::<Self>() + capacity(self.frame.len()) }
    }

    fn encoded(&self) -> Vec<u8> {
        self.codebook.decompress(&self.frame, self.encoded_bytes)
    }

    pub fn to_plain<L: LeafNode>(&self) -> L {
        let encoded = self.encoded();
        let mut rest = &encoded[..];
        let mut leaf = L::default();
        for slot in 0..self.len {
            leaf.insert(slot, decode(&mut rest).expect("the leaf has encoded this many records"));
        }
        leaf
    }
}

/// Encodes the records of a leaf up to its cut, or up to one that is too long. Returns their number too.
fn encode<L: LeafNode>(leaf: &L) -> (Vec<u8>, usize) {
    let mut encoded = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    let cut_bytes = cut_bytes(leaf);
    while count < leaf.len() && bytes < cut_bytes {
        let fits = leaf.with_record(count, |NewRecord { position: Position { order, key }, value, expires_ms }| {
            let value = value.slice();
            if key.len() + value.len() > MAX_VALUE_BYTES {
                return false;
            }
            bytes += key.len() + value.len();
            let order = (order != prefix(key)).then_some(order);
            let flags = order.map_or(0, |_| HAS_ORDER) | expires_ms.map_or(0, |_| HAS_EXPIRY);
            encoded.extend_from_slice(&varint::encode(key.len() << FLAG_BITS | flags));
            encoded.extend_from_slice(&varint::encode(value.len()));
            encoded.extend(order.into_iter().chain(expires_ms).flat_map(u64::to_be_bytes));
            encoded.extend_from_slice(key);
            encoded.extend_from_slice(value);
            true
        });
        if !fits {
            break;
        }
        count += 1;
    }
    (encoded, count)
}

/// After how many bytes of keys and values a leaf is cut, so that the rest is not much smaller.
fn cut_bytes<L: LeafNode>(leaf: &L) -> usize {
    let mut bytes = 0;
    for slot in 0..leaf.len() {
        bytes += leaf.with_record(slot, |record| record.position.key.len() + record.value.slice().len());
        if bytes >= 2 * CUT_BYTES {
            return CUT_BYTES;
        }
    }
    if bytes > MAX_UNCUT_BYTES { bytes / 2 } else { usize::MAX }
}

fn decode<'a>(encoded: &mut &'a [u8]) -> Option<NewRecord<'a>> {
    let (header, rest) = varint::read(encoded)?;
    let (value_len, mut rest) = varint::read(rest)?;
    let mut number_if = |flag| if header & flag == 0 { None } else { rest.split_off(..8).map(prefix) };
    let order = number_if(HAS_ORDER);
    let expires_ms = number_if(HAS_EXPIRY);
    let key = rest.split_off(..header >> FLAG_BITS)?;
    let value = DataRef::Among(rest.split_off(..value_len)?);
    *encoded = rest;
    Some(NewRecord { position: Position { order: order.unwrap_or(prefix(key)), key }, value, expires_ms })
}

fn has_small_records(leaf: &impl LeafNode) -> bool {
    leaf.memory() < OVERHEAD_BYTES + leaf.len() * MIN_RECORD_BYTES
}

impl<L: LeafNode> TreeNode<L> {
    fn compressed_sizes(&self) -> Sizes {
        if let Self::Compressed(leaf) = self { leaf.sizes() } else { Sizes::default() }
    }

    /// Gives a leaf the form that it should have. Returns the records that were cut off.
    fn rewrite(&mut self, treatment: Treatment, compressor: &mut Compressor, encoder: &Encoder) -> Option<L> {
        match self {
            Self::Leaf(leaf) if treatment == Treatment::Compress => {
                if compressor.goal != Goal::Everything && (has_small_records(leaf) || !compressor.tries_next()) {
                    return None;
                }
                let (encoded, len) = encode(leaf);
                if len == 0 {
                    return (leaf.len() > 1).then(|| leaf.split_at(1));
                }
                let frame = compressor.compress(encoder, &encoded)?[..].into();
                let rest = (len < leaf.len()).then(|| leaf.split_at(len));
                *self = Self::Compressed(Box::new(CompressedLeaf {
                    codebook: encoder.codebook().clone(),
                    frame,
                    len,
                    encoded_bytes: encoded.len(),
                    plain_memory: leaf.memory(),
                }));
                return rest;
            }
            Self::Compressed(leaf) if treatment == Treatment::Expand && compressor.take_room(leaf.sizes().saved()) => {
                compressor.spent += leaf.encoded_bytes;
                *self = Self::Leaf(leaf.to_plain());
            }
            Self::Compressed(leaf) if compressor.recompresses(encoder, &leaf.codebook) => {
                let may_stay = encoder.tolerates(&leaf.codebook);
                match compressor.compress(encoder, &leaf.encoded()) {
                    Some(frame) if frame.len() < leaf.frame.len() || !may_stay => {
                        leaf.frame = frame[..].into();
                        leaf.codebook = encoder.codebook().clone();
                    }
                    _ if may_stay => {}
                    _ => *self = Self::Leaf(leaf.to_plain()),
                }
            }
            _ => {}
        }
        None
    }

    /// Calls `change` on the leaf that has this rank among the node's `len` records. The records that it
    /// cuts off become the next leaf, or are returned if this node is that leaf.
    fn change_leaf(&mut self, rank: usize, len: usize, change: impl FnOnce(&mut Self) -> Option<L>) -> Option<L> {
        let Self::Inner(inner) = self else { return change(self) };
        let (child, ranks) = child_by_rank(&inner.counts, 0..len, rank);
        if let Some(rest) = inner.children[child].change_leaf(rank - ranks.start, ranks.len(), change) {
            inner.insert_after(child, rest.separator(), Self::Leaf(rest));
        } else if matches!(inner.children[child], Self::Inner(_)) && inner.children[child].is_overfull() {
            // Only leaves count toward the memory.
            inner.split_child(child, &mut 0);
        }
        None
    }
}

impl<L: LeafNode> Tree<L> {
    pub fn compressed_sizes(&self) -> Sizes {
        self.compressed.as_ref().map_or(Sizes::default(), |leaves| leaves.sizes)
    }

    pub fn release_copies(&mut self) {
        if let Some(leaves) = &mut self.compressed {
            leaves.copies.release();
            leaves.recent = RecentLeaf::default();
        }
    }

    /// Makes the leaf that covers a position plain, before it is written.
    #[cold]
    pub(super) fn expand_leaf(&mut self, position: Position<'_>) {
        let TreeNode::Compressed(leaf) = self.leaf_at(position).0 else { return };
        if !copies::take_expansion(leaf.sizes().saved()) {
            let encoder = leaf.codebook.encoder();
            let leaves = self.compressed.as_mut().expect("a tree counts its compressed leaves");
            if let Some((order, key)) = leaves.written.replace((position.order, position.key.into())) {
                self.compress_around(Position { order, key: &key }, &encoder);
            }
        }
        let mut node = &mut self.root;
        while let TreeNode::Inner(inner) = node {
            let child = inner.child_of(position);
            node = &mut inner.children[child];
        }
        let TreeNode::Compressed(leaf) = node else { return };
        let sizes = leaf.sizes();
        *node = TreeNode::Leaf(leaf.to_plain());
        self.memory = self.memory + node.memory() - sizes.stored;
        self.recount(sizes, Sizes::default());
    }

    /// Compresses the leaf that covers a position, and its neighbours, into which it may have split.
    fn compress_around(&mut self, position: Position<'_>, encoder: &Encoder) {
        let (leaf, start) = self.leaf_at(position);
        let end = start + leaf.len();
        let mut compressor = Compressor::default();
        let mut next = Some(start.saturating_sub(1));
        while let Some(rank) = next.filter(|rank| *rank <= end) {
            next = self.rewrite_leaf(rank, Treatment::Compress, &mut compressor, encoder);
        }
    }

    /// The leaf that covers a position, and the rank of its first record.
    pub(super) fn leaf_at(&self, position: Position<'_>) -> (&TreeNode<L>, usize) {
        let mut node = &self.root;
        let mut start = 0;
        while let TreeNode::Inner(inner) = node {
            let child = inner.child_of(position);
            start += inner.counts[..child].iter().sum::<usize>();
            node = &inner.children[child];
        }
        (node, start)
    }

    /// Treats the leaf that has this rank. Returns the rank after that leaf, unless it is the last.
    pub fn rewrite_leaf(
        &mut self,
        rank: usize,
        treatment: Treatment,
        compressor: &mut Compressor,
        encoder: &Encoder,
    ) -> Option<usize> {
        let may_compress = matches!(treatment, Treatment::Compress | Treatment::CompressMiddle);
        if rank >= self.len || !may_compress && self.compressed.is_none() {
            return None;
        }
        let (node, start) = self.leaf_of(rank);
        let treatment = match treatment {
            Treatment::CompressMiddle if start == 0 || start + node.len() == self.len => Treatment::Keep,
            Treatment::CompressMiddle => Treatment::Compress,
            other => other,
        };
        let before = node.compressed_sizes();
        let mut after = before;
        let mut next = start;
        let rest = self.root.change_leaf(rank, self.len, |node| {
            self.memory -= node.memory();
            let rest = node.rewrite(treatment, compressor, encoder);
            self.memory += node.memory() + rest.as_ref().map_or(0, L::memory);
            after = node.compressed_sizes();
            next += node.len();
            rest
        });
        if let Some(rest) = rest {
            let children = vec![std::mem::take(&mut self.root)];
            let mut root = Inner { counts: vec![self.len], children, ..Inner::default() };
            root.insert_after(0, rest.separator(), TreeNode::Leaf(rest));
            self.root = TreeNode::Inner(Box::new(root));
        }
        self.split_overfull_root();
        self.recount(before, after);
        (next < self.len).then_some(next)
    }

    fn recount(&mut self, removed: Sizes, added: Sizes) {
        self.release_copies();
        if removed != added {
            let leaves = self.compressed.get_or_insert_default();
            leaves.sizes += added;
            leaves.sizes -= removed;
            self.compressed.take_if(|leaves| leaves.sizes == Sizes::default());
        }
    }

    /// What would be compressed of a random leaf, if anything.
    pub fn excerpt(&self, random: u64) -> Option<Vec<u8>> {
        match self.leaf_of((random as usize).checked_rem(self.len)?).0 {
            TreeNode::Compressed(leaf) => Some(leaf.encoded()),
            TreeNode::Leaf(leaf) if !has_small_records(leaf) => Some(encode(leaf).0).filter(|it| !it.is_empty()),
            _ => None,
        }
    }
}

impl<L: LeafNode> Records<'_, L> {
    /// Visits the records until `visit` breaks. Unlike iterating, that keeps no copies of compressed leaves.
    pub fn stream(mut self, is_reversed: bool, mut visit: impl FnMut(L::Record<'_>) -> ControlFlow<()>) {
        while !self.ranks.is_empty() {
            let (node, window) = self.locate(if is_reversed { self.ranks.end - 1 } else { self.ranks.start });
            let leaf = match node {
                TreeNode::Compressed(leaf) => Cow::Owned(leaf.to_plain()),
                _ => Cow::Borrowed(self.tree.plain(node)),
            };
            let first = self.ranks.start.max(window.first_rank);
            let end = self.ranks.end.min(window.first_rank + window.len as usize);
            let visit_rank = |rank| visit(leaf.record(window.slot_of(rank)));
            let flow = if is_reversed {
                self.ranks.end = first;
                (first..end).rev().try_for_each(visit_rank)
            } else {
                self.ranks.start = end;
                (first..end).try_for_each(visit_rank)
            };
            if flow.is_break() {
                return;
            }
            self.count_leaf();
        }
    }
}
