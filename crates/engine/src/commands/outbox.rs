//! The messages of one transaction. They are rolled back with its changes, and sent only once those are on all replicas.

use bytes::Bytes;
use keyval_messages::pubsub::Publication;
use keyval_types::{Database, KeyspaceEvents};

use super::Options;
use crate::keyspace::Kind;

/// What a message takes besides its channel and payload.
const OVERHEAD_BYTES: usize = 128;

/// Published messages and keyspace notifications, in order.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    messages: Vec<Publication>,
    mark: Mark,
    /// Which notifications are wanted.
    events: KeyspaceEvents,
    database: Database,
}

/// A state of an [`Outbox`] that it can return to.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mark {
    messages: usize,
    bytes: usize,
    publishes: bool,
}

impl Outbox {
    /// Selects the notifications, and the database that they name.
    #[inline]
    pub fn configure(&mut self, options: Options) {
        (self.events, self.database) = (options.events, options.pinned.unwrap_or(Database::ZERO));
    }

    /// Adds a keyspace notification, if its class is wanted.
    #[inline(always)]
    pub fn notify(&mut self, class: KeyspaceEvents, event: &'static str, key: &[u8]) {
        if self.events.has(class) {
            self.push_event(event, key);
        }
    }

    /// Notifies that a key's whole value is replaced, if it had one.
    pub fn notify_overwritten(&mut self, key: &[u8], old: Option<Kind>, new: Kind) {
        if let Some(old) = old {
            self.notify(KeyspaceEvents::OVERWRITTEN, "overwritten", key);
            if old != new {
                self.notify(KeyspaceEvents::TYPE_CHANGED, "type_changed", key);
            }
        }
    }

    /// Notifies that fields of a hash have expired, and the hash with them if `is_gone`.
    pub fn notify_expired_fields(&mut self, key: &[u8], is_gone: bool) {
        self.notify(KeyspaceEvents::HASH, "hexpired", key);
        if is_gone {
            self.notify(KeyspaceEvents::GENERIC, "del", key);
        }
    }

    #[inline(never)]
    fn push_event(&mut self, event: &'static str, key: &[u8]) {
        let forms = [
            (KeyspaceEvents::KEYSPACE, "keyspace", key, event.as_bytes()),
            (KeyspaceEvents::KEYEVENT, "keyevent", event.as_bytes(), key),
        ];
        for (kind, prefix, name, message) in forms {
            if self.events.has(kind) {
                let channel = [format!("__{prefix}@{}__:", self.database).as_bytes(), name].concat().into();
                self.push(Publication { is_sharded: false, channel, message: Bytes::copy_from_slice(message) });
            }
        }
    }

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

    fn push(&mut self, message: Publication) {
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

/// The key of a keyspace notification. None for another message.
pub(super) fn key_of_event(message: &Publication) -> Option<&[u8]> {
    if message.channel.starts_with(b"__keyevent@") {
        return Some(&message.message);
    }
    let rest = message.channel.strip_prefix(b"__keyspace@")?;
    Some(&rest[rest.iter().position(|byte| *byte == b':')? + 1..])
}
