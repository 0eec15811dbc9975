//! How a tree reads its compressed leaves.
//!
//! A reader borrows from a plain copy of the whole leaf, which also serves later reads. A command with
//! many lookups would hold the whole collection that way. So once copies are piling up, a lookup
//! decompresses the leaf only for a moment, and keeps no more than the records that it has found.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use super::compressed::{CompressedLeaf, CompressedLeaves};
use super::inner::TreeNode;
use super::{LeafNode, Position, Tree};
use crate::keyspace::compression::copies;

/// The last leaf that was decompressed for a moment, with the address of its frame, because lookups
/// often come in order. It is released with the copies. A clone is empty.
#[derive(Default)]
pub(super) struct RecentLeaf<L>(Mutex<Option<(usize, Arc<L>)>>);

impl<L: LeafNode> RecentLeaf<L> {
    fn get(&self, leaf: &CompressedLeaf) -> Arc<L> {
        let address = leaf.frame.as_ptr().addr();
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &*recent {
            Some((known, plain)) if *known == address => return plain.clone(),
            Some(_) => {}
            None => copies::count_copy(leaf.plain_memory),
        }
        recent.insert((address, Arc::new(leaf.to_plain()))).1.clone()
    }
}

impl<L> Clone for RecentLeaf<L> {
    fn clone(&self) -> Self {
        Self(Mutex::new(None))
    }
}

impl<L> fmt::Debug for RecentLeaf<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecentLeaf")
    }
}

impl<L: LeafNode> Tree<L> {
    /// The plain form of a node that is a leaf.
    #[inline(always)]
    pub(super) fn plain<'a>(&'a self, node: &'a TreeNode<L>) -> &'a L {
        if let TreeNode::Leaf(leaf) = node { leaf } else { self.copy_of(node) }
    }

    /// A plain leaf that has at least the records of a node that `select` names. Also returns the slot
    /// that its first record has in the node.
    #[inline(always)]
    pub(super) fn plain_part<'a>(
        &'a self,
        node: &'a TreeNode<L>,
        select: impl FnOnce(&L) -> Range<usize>,
    ) -> (&'a L, usize) {
        if let TreeNode::Leaf(leaf) = node { (leaf, 0) } else { self.copy_of_part(node, select) }
    }

    /// Lends the plain form of a node that is a leaf.
    #[inline(always)]
    pub(super) fn with_plain<T>(&self, node: &TreeNode<L>, read: impl FnOnce(&L) -> T) -> T {
        let mut transient = None;
        read(match node {
            TreeNode::Leaf(leaf) => leaf,
            _ => self.copy_or_transient(node, &mut transient),
        })
    }

    /// Like [`Tree::get`], and keeps no copy of the record once copies are piling up.
    pub fn with_record<T>(&self, position: Position<'_>, read: impl FnOnce(L::Record<'_>) -> T) -> Option<T> {
        let node = self.leaf_at(position).0;
        self.with_plain(node, |leaf| leaf.find(position).ok().map(|slot| read(leaf.record(slot))))
    }

    #[cold]
    fn copy_of(&self, node: &TreeNode<L>) -> &L {
        let (leaf, leaves) = self.compressed_leaf(node);
        leaves.copies.get_or_make(&leaf.frame, leaf.plain_memory, || leaf.to_plain())
    }

    #[cold]
    fn copy_or_transient<'a>(&'a self, node: &TreeNode<L>, transient: &'a mut Option<Arc<L>>) -> &'a L {
        *transient = self.transient(node);
        transient.as_deref().unwrap_or_else(|| self.copy_of(node))
    }

    #[cold]
    #[inline(never)]
    fn copy_of_part(&self, node: &TreeNode<L>, select: impl FnOnce(&L) -> Range<usize>) -> (&L, usize) {
        let Some(plain) = self.transient(node) else { return (self.copy_of(node), 0) };
        let (leaf, leaves) = self.compressed_leaf(node);
        let slots = select(&plain);
        let part = leaves.copies.part(&leaf.frame, slots.clone(), || {
            let mut part = L::default();
            for slot in slots.clone() {
                plain.with_record(slot, |record| part.insert(slot - slots.start, record));
            }
            let bytes = part.memory();
            (part, bytes)
        });
        (part, slots.start)
    }

    /// The plain form of a compressed leaf, if no copy of the whole leaf exists or may be made.
    fn transient(&self, node: &TreeNode<L>) -> Option<Arc<L>> {
        let (leaf, leaves) = self.compressed_leaf(node);
        (copies::are_piling_up() && leaves.copies.get(&leaf.frame).is_none()).then(|| leaves.recent.get(leaf))
    }

    fn compressed_leaf<'n>(&self, node: &'n TreeNode<L>) -> (&'n CompressedLeaf, &CompressedLeaves<L>) {
        let (TreeNode::Compressed(leaf), Some(leaves)) = (node, &self.compressed) else {
            unreachable!("a tree counts its compressed leaves")
        };
        (leaf, leaves)
    }
}
