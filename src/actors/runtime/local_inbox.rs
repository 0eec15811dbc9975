//! A queue between the tasks of one thread. Unlike a mailbox, it needs no allocation and no atomic
//! operation for each item.

use std::cell::RefCell;
use std::task::Waker;

/// Items for one task, which takes them all at once.
#[derive(Debug)]
pub struct LocalInbox<T> {
    items: RefCell<Vec<T>>,
    /// Present while the receiving task waits, and has not been woken.
    waker: RefCell<Option<Waker>>,
}

impl<T> Default for LocalInbox<T> {
    fn default() -> Self {
        Self { items: RefCell::default(), waker: RefCell::default() }
    }
}

impl<T> LocalInbox<T> {
    #[inline]
    pub fn push(&self, item: T) {
        self.update(|items| items.push(item));
    }

    /// Changes the waiting items, for example to merge a new one into the last.
    #[inline]
    pub fn update(&self, change: impl FnOnce(&mut Vec<T>)) {
        change(&mut self.items.borrow_mut());
        self.wake();
    }

    /// Wakes the receiving task, even if there is no item.
    #[inline]
    pub fn wake(&self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Has the next item wake this task.
    #[inline]
    pub fn watch(&self, task: &Waker) {
        self.waker.borrow_mut().get_or_insert_with(|| task.clone());
    }

    /// Moves all items to `empty`.
    #[inline]
    pub fn take(&self, empty: &mut Vec<T>) {
        assert!(empty.is_empty(), "the earlier items are handled");
        std::mem::swap(&mut *self.items.borrow_mut(), empty);
    }
}
