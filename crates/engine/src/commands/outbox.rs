//! The messages of one transaction. They are rolled back with its changes, and sent only once those are on all replicas.

use keyval_messages::pubsub::Publication;

/// What a message takes besides its channel and payload.
const OVERHEAD_BYTES: usize = 128;

/// Published messages and keyspace notifications, in order.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    messages: Vec<Publication>,
    mark: Mark,
}

/// A state of an [`Outbox`] that it can return to.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mark {
    messages: usize,
    bytes: usize,
    publishes: bool,
}

impl Outbox {
    /// Whether there are no messages.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Whether a command has published. Unlike a notification, that is an effect which the reply vouches for.
    pub fn publishes(&self) -> bool {
        self.mark.publishes
    }

    /// Removes the messages.
    pub fn take(&mut self) -> Vec<Publication> {
        std::mem::take(self).messages
    }

    pub(super) fn publish(&mut self, message: Publication) {
        self.push(message);
        self.mark.publishes = true;
    }

    pub(super) fn push(&mut self, message: Publication) {
        self.mark.messages += 1;
        self.mark.bytes += OVERHEAD_BYTES + message.channel.len() + message.message.len();
        self.messages.push(message);
    }

    pub(super) fn mark(&self) -> Mark {
        self.mark
    }

    pub(super) fn bytes_since(&self, mark: Mark) -> usize {
        self.mark.bytes - mark.bytes
    }

    pub(super) fn roll_back_to(&mut self, mark: Mark) {
        self.messages.truncate(mark.messages);
        self.mark = mark;
    }

    #[inline]
    pub(super) fn clear(&mut self) {
        if !self.is_empty() {
            *self = Self::default();
        }
    }
}
