//! The nodes of the counted B-tree, and how they are split and merged.

use bytes::Bytes;

use super::compressed::CompressedLeaf;
use super::{LeafNode, Position};
use crate::keyspace::Mover;

const MAX_CHILDREN: usize = 64;

#[derive(Clone, Debug)]
pub(super) enum TreeNode<L> {
    Leaf(L),
    Inner(Box<Inner<L>>),
    Compressed(Box<CompressedLeaf>),
}

/// An inner node of the B-tree. Separator `i` sorts after every record of child `i`, and at or before every record of child `i + 1`.
#[derive(Clone, Debug, Default)]
pub(super) struct Inner<L> {
    /// Separator `i` is the pair of `orders[i]`, a 64-bit sort prefix, and `keys[i]`. They are stored apart because a search rarely
    /// needs the keys.
    pub orders: Vec<u64>,
    pub keys: Vec<Bytes>,
    /// The number of records below each child.
    pub counts: Vec<usize>,
    pub children: Vec<TreeNode<L>>,
}

type Separator = (u64, Bytes);

impl<L> Inner<L> {
    pub fn relocate(&mut self, mover: &mut Mover) {
        mover.vector(&mut self.orders);
        mover.vector(&mut self.keys);
        mover.vector(&mut self.counts);
        mover.vector(&mut self.children);
        self.keys.iter_mut().for_each(|key| mover.bytes(key));
    }
}

impl<L: LeafNode> Default for TreeNode<L> {
    fn default() -> Self {
        Self::Leaf(L::default())
    }
}

impl<L: LeafNode> TreeNode<L> {
    /// Calls `edit` on the leaf that covers `position`, and rebalances the nodes below this one. Returns the change in the number
    /// of records.
    pub fn edit(&mut self, position: Position<'_>, memory: &mut usize, edit: impl FnOnce(&mut L)) -> isize {
        match self {
            Self::Leaf(leaf) => {
                let (records, bytes) = (leaf.len(), leaf.memory());
                edit(leaf);
                *memory = *memory + leaf.memory() - bytes;
                leaf.len() as isize - records as isize
            }
            Self::Inner(inner) => {
                let child = inner.child_of(position);
                let added = inner.children[child].edit(position, memory, edit);
                inner.counts[child] = inner.counts[child].wrapping_add_signed(added);
                if inner.children[child].is_overfull() {
                    inner.split_child(child, memory);
                } else if added < 0 && inner.children[child].is_underfull() {
                    inner.merge_child(child, memory);
                }
                added
            }
            Self::Compressed(_) => unreachable!("a leaf is made plain before it is written"),
        }
    }

    #[inline]
    pub fn is_overfull(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.is_overfull(),
            Self::Inner(inner) => inner.children.len() > MAX_CHILDREN,
            Self::Compressed(_) => false,
        }
    }

    #[inline]
    fn is_underfull(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.is_underfull(),
            Self::Inner(inner) => inner.children.len() < MAX_CHILDREN / 4,
            Self::Compressed(_) => false,
        }
    }

    /// Whether merging two sibling nodes would leave enough room that the result is not split again soon.
    fn can_merge(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Leaf(left), Self::Leaf(right)) => left.can_merge(right),
            (Self::Inner(left), Self::Inner(right)) => {
                left.children.len() + right.children.len() <= MAX_CHILDREN * 3 / 4
            }
            _ => false,
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len(),
            Self::Inner(inner) => inner.counts.iter().sum(),
            Self::Compressed(leaf) => leaf.len,
        }
    }

    /// The memory of the leaves below this node.
    pub fn memory(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.memory(),
            Self::Inner(inner) => inner.children.iter().map(Self::memory).sum(),
            Self::Compressed(leaf) => leaf.sizes().stored,
        }
    }

    fn split(&mut self, memory: &mut usize) -> (Separator, Self) {
        match self {
            Self::Leaf(leaf) => {
                let before = leaf.memory();
                let right = leaf.split();
                *memory = *memory + leaf.memory() + right.memory() - before;
                (right.separator(), Self::Leaf(right))
            }
            Self::Inner(inner) => {
                let at = inner.children.len() / 2;
                let right = Inner {
                    orders: inner.orders.split_off(at),
                    keys: inner.keys.split_off(at),
                    counts: inner.counts.split_off(at),
                    children: inner.children.split_off(at),
                };
                let separator = inner.remove_separator(at - 1);
                inner.keys.shrink_to_fit();
                inner.children.shrink_to_fit();
                (separator, Self::Inner(Box::new(right)))
            }
            Self::Compressed(_) => unreachable!("a compressed leaf is never overfull"),
        }
    }

    fn append(&mut self, (order, key): Separator, right: Self, memory: &mut usize) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => {
                let before = left.memory() + right.memory();
                left.append(right);
                *memory = *memory + left.memory() - before;
            }
            (Self::Inner(left), Self::Inner(right)) => {
                let Inner { orders, keys, counts, children } = *right;
                left.orders.extend(std::iter::once(order).chain(orders));
                left.keys.extend(std::iter::once(key).chain(keys));
                left.counts.extend(counts);
                left.children.extend(children);
            }
            _ => unreachable!("siblings have the same height"),
        }
    }
}

impl<L: LeafNode> Inner<L> {
    /// Splits an overfull root node, and returns a new root with the two halves as its children.
    pub fn above(node: TreeNode<L>, memory: &mut usize) -> Self {
        let mut root = Self { counts: vec![node.len()], children: vec![node], ..Self::default() };
        root.split_child(0, memory);
        root
    }

    #[inline]
    pub fn child_of(&self, position: Position<'_>) -> usize {
        // Try the first and last child before a binary search, because lists and streams are mostly written at their ends.
        if self.orders.first().is_none_or(|first| position.order < *first) {
            return 0;
        }
        let last = self.orders.len() - 1;
        if self.orders[last].cmp(&position.order).then_with(|| self.keys[last][..].cmp(position.key)).is_le() {
            return last + 1;
        }
        let low = self.orders.partition_point(|order| *order < position.order);
        if self.orders.get(low) != Some(&position.order) {
            return low;
        }
        let high = self.orders.partition_point(|order| *order <= position.order);
        low + self.keys[low..high].partition_point(|key| &key[..] <= position.key)
    }

    pub fn split_child(&mut self, child: usize, memory: &mut usize) {
        let (separator, right) = self.children[child].split(memory);
        self.insert_after(child, separator, right);
    }

    /// Inserts a node with the records that were split off a child.
    pub fn insert_after(&mut self, child: usize, (order, key): Separator, right: TreeNode<L>) {
        self.counts[child] -= right.len();
        self.orders.insert(child, order);
        self.keys.insert(child, key);
        self.counts.insert(child + 1, right.len());
        self.children.insert(child + 1, right);
    }

    /// Removes a child that is empty, or merges it with a sibling if the two fit into one node.
    fn merge_child(&mut self, child: usize, memory: &mut usize) {
        let Some(last_pair) = self.children.len().checked_sub(2) else { return };
        let left = child.min(last_pair);
        if self.counts[child] == 0 {
            self.remove_separator(left);
            self.counts.remove(child);
            *memory -= self.children.remove(child).memory();
        } else if self.children[left].can_merge(&self.children[left + 1]) {
            let (separator, right) = (self.remove_separator(left), self.children.remove(left + 1));
            self.counts[left] += self.counts.remove(left + 1);
            self.children[left].append(separator, right, memory);
        }
    }

    fn remove_separator(&mut self, index: usize) -> Separator {
        (self.orders.remove(index), self.keys.remove(index))
    }
}
