//! Moves a keyspace's buffers to new allocations, so that the allocator can release the pages that
//! they leave. No key, no capacity and no count changes.

use bytes::Bytes;

use super::Keyspace;
use super::collection::ElementCursor;

/// The allocator gives a larger block pages of its own, so moving it would free nothing.
const MAX_MOVED_BYTES: usize = 14 << 10;

/// An allocation takes about as long as copying this many bytes.
const ALLOCATION_COST: usize = 512;

/// How far the relocation of one keyspace has come. Writes in between can make it skip or repeat a
/// few buffers.
#[derive(Clone, Copy, Debug, Default)]
pub struct RelocationCursor {
    branch: usize,
    page: usize,
    /// Present once the keys are done.
    elements: Option<ElementCursor>,
}

/// Moves buffers, and counts that work in bytes.
#[derive(Debug)]
pub struct Mover {
    spent: usize,
    budget: usize,
}

impl Mover {
    /// A mover for one step. It exceeds its budget by at most one page or leaf, with its long values.
    pub fn new(budget: usize) -> Self {
        Self { spent: 0, budget }
    }

    /// The work so far, in bytes.
    pub fn spent(&self) -> usize {
        self.spent
    }

    /// Whether the step may do more.
    pub fn has_budget(&self) -> bool {
        self.spent < self.budget
    }

    /// Counts a block. Returns whether it is worth moving.
    pub(super) fn admit(&mut self, bytes: usize) -> bool {
        let is_moved = (1..=MAX_MOVED_BYTES).contains(&bytes);
        self.spent += ALLOCATION_COST + if is_moved { bytes } else { 0 };
        is_moved
    }

    pub(super) fn vector<T>(&mut self, items: &mut Vec<T>) {
        if self.admit(items.capacity() * size_of::<T>()) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    pub(super) fn slice<T: Copy>(&mut self, items: &mut Box<[T]>) {
        if self.admit(size_of_val(&**items)) {
            *items = items.clone();
        }
    }

    #[expect(clippy::replace_box, reason = "the new allocation is the purpose")]
    pub(super) fn boxed<T: Default>(&mut self, item: &mut Box<T>) {
        if self.admit(size_of::<T>()) {
            *item = Box::new(std::mem::take(&mut **item));
        }
    }

    /// A shared value stays: a copy would take more memory, and transfers know it by its address.
    pub(super) fn bytes(&mut self, bytes: &mut Bytes) {
        if self.admit(bytes.len()) && bytes.is_unique() {
            *bytes = Bytes::copy_from_slice(bytes);
        }
    }
}

impl Keyspace {
    /// Moves the next buffers. Returns whether the end is reached.
    pub fn relocate(&mut self, cursor: &mut RelocationCursor, mover: &mut Mover) -> bool {
        super::compression::release_copies(self);
        while cursor.elements.is_none() && mover.has_budget() {
            let Some(branch) = self.branches.get_mut(cursor.branch) else {
                cursor.elements = Some(ElementCursor::default());
                break;
            };
            if let Some(page) = branch.pages.get_mut(cursor.page) {
                page.relocate(mover);
                cursor.page += 1;
            } else {
                branch.relocate_lists(mover);
                cursor.branch += 1;
                cursor.page = 0;
            }
        }
        cursor.elements.as_mut().is_some_and(|elements| self.large.relocate(elements, mover))
    }
}
