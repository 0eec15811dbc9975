//! Builds a tree from sorted records, leaf by leaf and then level by level.

use bytes::Bytes;
use keyval_messages::chain::MAX_COPIED_BYTES;

use super::{Leaf, MAX_BYTES, MAX_RECORDS, Slot};
use crate::keyspace::collection::tree::inner::{Inner, TreeNode};
use crate::keyspace::collection::tree::{LeafNode, NewRecord, Tree};
use crate::keyspace::collection::varint;

/// How full new nodes are. The rest is room for later inserts.
const LEAF_RECORDS: usize = MAX_RECORDS * 3 / 4;
const LEAF_BYTES: usize = MAX_BYTES * 3 / 4;
const CHILDREN: usize = 48;

/// A node that has no parent yet.
struct Subtree {
    node: TreeNode<Leaf>,
    len: usize,
    /// The order and key of its first record.
    separator: (u64, Bytes),
}

impl Tree {
    /// The tree of these records, whose positions must ascend strictly.
    pub fn from_sorted<'a>(records: impl Iterator<Item = NewRecord<'a>>) -> Self {
        let mut records = records.peekable();
        let mut level = Vec::new();
        while records.peek().is_some() {
            let leaf = Leaf::take_from(&mut records);
            level.push(Subtree { len: leaf.len(), separator: leaf.separator(), node: TreeNode::Leaf(leaf) });
        }
        while level.len() > 1 {
            let parents = level.len().div_ceil(CHILDREN);
            let mut children = level.into_iter();
            level = Vec::new();
            for remaining in (1..=parents).rev() {
                let share = children.len() / remaining;
                level.push(Subtree::above(children.by_ref().take(share)));
            }
        }
        let Some(Subtree { node: root, len, .. }) = level.pop() else { return Self::default() };
        Self { memory: root.memory(), root, len, ..Self::default() }
    }
}

impl Subtree {
    fn above(children: impl Iterator<Item = Self>) -> Self {
        let mut inner = Inner::default();
        for Self { node, len, separator: (order, key) } in children {
            inner.orders.push(order);
            inner.keys.push(key);
            inner.counts.push(len);
            inner.children.push(node);
        }
        let separator = (inner.orders.remove(0), inner.keys.remove(0));
        Self { separator, len: inner.counts.iter().sum(), node: TreeNode::Inner(Box::new(inner)) }
    }
}

impl Leaf {
    /// A leaf with the next few records.
    fn take_from<'a>(records: &mut impl Iterator<Item = NewRecord<'a>>) -> Self {
        let mut leaf =
            Self { slots: Vec::with_capacity(LEAF_RECORDS), bytes: Vec::with_capacity(MAX_BYTES), external: None };
        while leaf.len() < LEAF_RECORDS
            && leaf.bytes.len() < LEAF_BYTES
            && let Some(record) = records.next()
        {
            leaf.push(record);
        }
        debug_assert!(!leaf.is_overfull());
        leaf.shrink();
        leaf
    }

    #[inline]
    fn push(&mut self, record: NewRecord<'_>) {
        let key = record.position.key;
        let value = record.value.slice();
        if record.expires_ms.is_some() || key.len() + value.len() > MAX_COPIED_BYTES {
            return self.insert(self.len(), record);
        }
        self.bytes.extend_from_slice(&varint::encode(key.len() << 1));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.slots.push(Slot { order: record.position.order.to_be_bytes(), end: self.bytes.len() as u16 });
    }
}
