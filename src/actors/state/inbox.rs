//! A queue of peers' messages for one task, bounded by their size.

use std::sync::Mutex;

use tokio::sync::Notify;

use crate::actors::runtime::sync::lock;

#[derive(Debug)]
pub struct Inbox<T, const MAX_BYTES: usize> {
    queue: Mutex<Queue<T>>,
    arrived: Notify,
}

#[derive(Debug)]
struct Queue<T> {
    messages: Vec<T>,
    bytes: usize,
}

impl<T, const MAX_BYTES: usize> Default for Inbox<T, MAX_BYTES> {
    fn default() -> Self {
        Self { queue: Mutex::new(Queue { messages: Vec::new(), bytes: 0 }), arrived: Notify::new() }
    }
}

impl<T, const MAX_BYTES: usize> Inbox<T, MAX_BYTES> {
    /// Queues a message of this size. Returns false if the inbox is full.
    pub fn offer(&self, message: T, bytes: usize) -> bool {
        let mut queue = lock(&self.queue);
        if queue.bytes + bytes > MAX_BYTES {
            return false;
        }
        queue.bytes += bytes;
        queue.messages.push(message);
        self.arrived.notify_one();
        true
    }

    /// Waits until a message has arrived since the last wait ended.
    pub async fn arrival(&self) {
        self.arrived.notified().await;
    }

    /// Removes all messages, and returns them in the order of their arrival.
    pub fn take(&self) -> Vec<T> {
        let mut queue = lock(&self.queue);
        queue.bytes = 0;
        std::mem::take(&mut queue.messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_inbox_refuses_messages_until_it_is_emptied() {
        let inbox = Inbox::<char, 10>::default();
        assert!(inbox.offer('a', 6));
        assert!(!inbox.offer('b', 5));
        assert!(inbox.offer('c', 4));
        assert_eq!(inbox.take(), ['a', 'c']);
        assert!(inbox.offer('d', 10));
    }
}
