//! Prefetches the paths to several records together, so that their cache misses overlap.

use keyval_types::prefetch;

use super::inner::TreeNode;
use super::leaf::Leaf;
use super::{LeafNode, Position, Tree, prefix};

/// A descent through the B-tree that prefetches the path to one record. Each step reads the node that the previous step prefetched.
#[derive(Clone, Copy, Debug)]
pub struct ElementPrefetch<'a> {
    position: Position<'a>,
    next: Step<'a>,
    /// The tree in which the descent continues, at the order that the record's value gives.
    index: Option<&'a Tree>,
}

#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    Node(&'a TreeNode<Leaf>),
    Record(&'a Leaf),
    Index(&'a Leaf, &'a Tree),
    Done,
}

impl Tree {
    #[inline]
    pub fn prefetch<'a>(&'a self, position: Position<'a>) -> ElementPrefetch<'a> {
        ElementPrefetch { position, next: Step::Node(&self.root), index: None }
    }
}

impl<'a> ElementPrefetch<'a> {
    /// Continues in `index`, to the record that has the same key and is ordered by this record's value.
    #[inline]
    pub(in crate::keyspace::collection) fn then_by_value(self, index: &'a Tree) -> Self {
        Self { index: Some(index), ..self }
    }

    /// Advances the tree descents one step each in turn, so that their cache misses overlap, until each has reached its record.
    pub fn run(walks: &mut [Self]) {
        while walks.iter_mut().fold(false, |continues, walk| walk.step() | continues) {}
    }

    /// Prefetches the next level on the path to the record. Returns whether another step follows.
    #[inline]
    fn step(&mut self) -> bool {
        self.next = match self.next {
            Step::Node(TreeNode::Inner(inner)) => {
                let child = &inner.children[inner.child_of(self.position)];
                prefetch::value(child);
                Step::Node(child)
            }
            Step::Node(TreeNode::Leaf(leaf)) => {
                leaf.prefetch_slots();
                Step::Record(leaf)
            }
            Step::Record(leaf) => {
                leaf.prefetch_record(self.position.order);
                self.index.take().map_or(Step::Done, |index| Step::Index(leaf, index))
            }
            Step::Index(leaf, index) => match leaf.first_slot_from(self.position.order) {
                slot if slot < leaf.len() && leaf.order(slot) == self.position.order => {
                    self.position.order = prefix(leaf.record(slot).value.slice());
                    Step::Node(&index.root)
                }
                _ => Step::Done,
            },
            Step::Node(TreeNode::Compressed(_)) | Step::Done => Step::Done,
        };
        !matches!(self.next, Step::Done)
    }
}
