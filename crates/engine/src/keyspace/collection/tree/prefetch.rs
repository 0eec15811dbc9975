//! Prefetches the paths to several records together, so that their cache misses overlap.

use keyval_types::prefetch;

use super::inner::Node;
use super::leaf::Leaf;
use super::{Position, Tree};

/// A walk to one record of a tree. Each step reads what the step before has prefetched.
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
    /// Advances all walks in turn, until each has reached its record.
    pub fn run(walks: &mut [Self]) {
        while walks.iter_mut().fold(false, |continues, walk| walk.step() | continues) {}
    }

    /// Returns whether another step follows.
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
