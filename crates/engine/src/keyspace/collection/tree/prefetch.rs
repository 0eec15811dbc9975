//! Prefetches the paths to several records together, so that their cache misses overlap.

use keyval_types::prefetch;

use super::inner::Node;
use super::leaf::Leaf;
use super::{Position, Tree};

/// A descent through the B-tree that prefetches the path to one record. Each step reads the node that the previous step prefetched.
#[derive(Clone, Copy, Debug)]
pub struct ElementPrefetch<'a> {
    position: Position<'a>,
    next: Step<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    Node(&'a Node),
    Record(&'a Leaf),
    Done,
}

impl Tree {
    #[inline]
    pub fn prefetch<'a>(&'a self, position: Position<'a>) -> ElementPrefetch<'a> {
        ElementPrefetch { position, next: Step::Node(&self.root) }
    }
}

impl ElementPrefetch<'_> {
    /// Advances the tree descents one step each in turn, so that their cache misses overlap, until each has reached its record.
    pub fn run(walks: &mut [Self]) {
        while walks.iter_mut().fold(false, |continues, walk| walk.step() | continues) {}
    }

    /// Prefetches the next level on the path to the record. Returns whether another step follows.
    #[inline]
    fn step(&mut self) -> bool {
        self.next = match self.next {
            Step::Node(Node::Inner(inner)) => {
                let child = &inner.children[inner.child_of(self.position)];
                prefetch::value(child);
                Step::Node(child)
            }
            Step::Node(Node::Leaf(leaf)) => {
                leaf.prefetch_slots();
                Step::Record(leaf)
            }
            Step::Record(leaf) => {
                leaf.prefetch_record(self.position.order);
                Step::Done
            }
            Step::Done => Step::Done,
        };
        !matches!(self.next, Step::Done)
    }
}
