//! Puts a transaction's messages into its outbox.

use bytes::Bytes;
use keyval_messages::pubsub::Publication;
use keyval_types::KeyspaceEvents;

use super::Txn;
use crate::commands::{Call, Flags};
use crate::keyspace::Kind;

impl Txn<'_> {
    /// Publishes a message if the transaction commits. Returns how many subscribers the channel has now.
    pub fn publish(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) -> usize {
        let receivers = self.audience.map_or(0, |audience| audience.receivers(is_sharded, channel));
        let [channel, message] = [channel, message].map(Bytes::copy_from_slice);
        self.log.outbox.publish(Publication { is_sharded, channel, message });
        receivers
    }

    /// Sends a keyspace notification if the transaction commits. `new`, `keymiss`, the events of expired keys and fields, and the
    /// `del` of a collection that has become empty are sent without a handler's help.
    #[inline(always)]
    pub fn notify(&mut self, class: KeyspaceEvents, event: &'static str, key: &[u8]) {
        self.log.outbox.notify(class, event, key);
    }

    /// Whether any notifications are wanted.
    #[inline(always)]
    pub fn notifies(&self) -> bool {
        self.options.events != KeyspaceEvents::NONE
    }

    /// Like [`Txn::delete`], with the event `del`.
    pub fn delete_and_notify(&mut self, key: &[u8]) -> bool {
        let existed = self.delete(key);
        if existed {
            self.notify(KeyspaceEvents::GENERIC, "del", key);
        }
        existed
    }

    /// Like [`Txn::set_expiry`], with the event `expire`, `expired` or `persist`.
    pub fn set_expiry_and_notify(&mut self, key: &[u8], expires_ms: Option<u64>) {
        self.set_expiry(key, expires_ms);
        match expires_ms {
            None => self.notify(KeyspaceEvents::GENERIC, "persist", key),
            _ if self.has_passed(expires_ms) => self.notify(KeyspaceEvents::EXPIRED, "expired", key),
            _ => self.notify(KeyspaceEvents::GENERIC, "expire", key),
        }
    }

    /// The type of a key, if `overwritten` or `type_changed` is wanted.
    #[inline(always)]
    pub(in crate::commands) fn notified_kind(&mut self, key: &[u8]) -> Option<Kind> {
        let events = self.options.events;
        let is_wanted = events.has(KeyspaceEvents::OVERWRITTEN) || events.has(KeyspaceEvents::TYPE_CHANGED);
        if is_wanted { self.kind_of(key) } else { None }
    }

    #[cold]
    fn kind_of(&mut self, key: &[u8]) -> Option<Kind> {
        self.peek(key).map(|entry| entry.kind())
    }

    /// Precedes a write that replaces a key's whole value with one of this type.
    #[inline(always)]
    pub(in crate::commands) fn notify_before_overwriting(&mut self, key: &[u8], new: Kind) {
        if let old @ Some(_) = self.notified_kind(key) {
            self.log.outbox.notify_overwritten(key, old, new);
        }
    }

    /// Follows the other events of a write that has replaced a key, whose [type](Self::notified_kind) was `old`.
    pub(in crate::commands) fn notify_after_overwriting(&mut self, key: &[u8], old: Option<Kind>) {
        if let Some(new) = old.and_then(|_| self.kind_of(key)) {
            self.log.outbox.notify_overwritten(key, old, new);
        }
    }

    /// Precedes a write that does not read its key. Returns whether the key is new, if notifications are wanted.
    #[inline(always)]
    pub(super) fn notify_if_new(&mut self, key: &[u8]) -> bool {
        self.notifies() && self.notify_if_missing(KeyspaceEvents::NEW_KEY, "new", key)
    }

    /// Precedes a command: sends `keymiss` for the missing keys that it reads.
    #[inline(always)]
    pub(in crate::commands) fn notify_misses(&mut self, call: &Call<'_>) {
        if self.options.events.has(KeyspaceEvents::KEY_MISS) {
            self.notify_each_miss(*call);
        }
    }

    /// Sends `keymiss` if a key is missing. A handler calls this for the keys that are not among its arguments.
    pub fn notify_miss(&mut self, key: &[u8]) {
        if self.options.events.has(KeyspaceEvents::KEY_MISS) {
            self.notify_if_missing(KeyspaceEvents::KEY_MISS, "keymiss", key);
        }
    }

    #[cold]
    fn notify_each_miss(&mut self, call: Call<'_>) {
        for (_, key) in call.keys().enumerate().filter(|(number, _)| counts_as_read(call, *number)) {
            self.notify_miss(key);
        }
    }

    #[inline(never)]
    fn notify_if_missing(&mut self, class: KeyspaceEvents, event: &'static str, key: &[u8]) -> bool {
        let is_missing = self.peek(key).is_none();
        if is_missing {
            self.notify(class, event, key);
        }
        is_missing
    }
}

/// Whether a command reads its key with this number, counted from 0, as opposed to changing or inspecting it.
pub(super) fn counts_as_read(Call { command, args }: Call<'_>, number: usize) -> bool {
    let is_other = number > 0 && !command.other_key_flags.is_empty();
    let flags = if is_other { command.other_key_flags } else { command.key_flags };
    let has_option = |from, name| (from..args.len()).any(|index| args.is(index, name));
    match command.name {
        name if command.work.is_compound || name.starts_with("object|") || name.starts_with("memory|") => false,
        "getset" | "getdel" | "getex" | "hgetex" | "pfmerge" | "xack" | "xackdel" => true,
        "delex" => args.len() == 4,
        "set" => has_option(3, "GET"),
        "bitfield" => !has_option(2, "SET") && !has_option(2, "INCRBY"),
        _ => command.flags.has(Flags::READONLY) || flags.contains(&"RO"),
    }
}
