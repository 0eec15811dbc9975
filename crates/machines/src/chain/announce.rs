//! Holds back a write's *announcements* (published messages, keyspace notifications and cache invalidations) until the write is on
//! all replicas.
//!
//! - Only the head that ran a write announces it, under the same conditions as its reply.
//! - A head that loses the range drops what it holds, so an announcement is made at most once and never for a lost write.
//! - The announcements of one range leave in the order of its writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use keyval_engine::commands::{Audience, Outbox};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::pubsub::{Announcement, Publication};
use keyval_messages::writes::WriteRef;
use keyval_types::{KeyspaceEvents, NodeId, Sequence};

use crate::chain::{Context, RangeReplica};
use crate::store::Effect;

/// What the ranges of a store know about pub/sub subscribers and `CLIENT TRACKING` clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listeners {
    /// Counts the subscribers for a `PUBLISH` inside a transaction or script.
    pub audience: Option<Arc<dyn Audience>>,
    /// Set while any client of the mesh tracks keys.
    pub has_trackers: Arc<AtomicBool>,
}

impl Listeners {
    #[inline]
    pub fn has_trackers(&self) -> bool {
        self.has_trackers.load(Ordering::Acquire)
    }
}

/// A range's unsent messages and invalidations, each with the write that must first reach all replicas.
#[derive(Clone, Debug, Default)]
pub(super) struct Unannounced(VecDeque<(Sequence, Announcement)>);

impl RangeReplica {
    /// Whether messages or invalidations are waiting to be sent, so that `settle` must be called.
    #[inline]
    pub fn has_announcements(&self) -> bool {
        self.unannounced.is_some()
    }

    /// Whether there is room to queue a read's notifications. Writes need no such check, because unreplicated writes are limited.
    pub(super) fn has_room_to_announce(&self, ctx: &Context) -> bool {
        self.unannounced.as_ref().is_none_or(|held| held.0.len() < ctx.shared.limits.waiting_a_range)
    }

    /// Deletes expired or evicted keys as one replicated write, with a keyspace notification for each.
    pub(super) fn delete_keys(
        &mut self,
        keys: Vec<Bytes>,
        (class, event): (KeyspaceEvents, &'static str),
        ctx: &mut Context,
    ) {
        let mut outbox = self.new_outbox(ctx);
        keys.iter().for_each(|key| outbox.notify(class, event, key));
        self.commit_internal(keys.into_iter().map(Change::Delete).collect(), ctx);
        self.hold_messages(outbox.take());
    }

    /// Commits the deletion of expired hash fields, with keyspace notifications. In `changes`, the deleted fields of each hash are
    /// followed by one change to the hash's key.
    pub(super) fn delete_fields(&mut self, changes: Vec<Change>, ctx: &mut Context) {
        let mut outbox = self.new_outbox(ctx);
        for change in changes.iter().map(ChangeRef::from).filter(|change| !change.is_element()) {
            outbox.notify_expired_fields(change.key().unwrap_or_default(), matches!(change, ChangeRef::Delete(_)));
        }
        self.commit_internal(changes, ctx);
        self.hold_messages(outbox.take());
    }

    fn new_outbox(&self, ctx: &Context) -> Outbox {
        let mut outbox = Outbox::default();
        outbox.configure(ctx.shared.options(self.range));
        outbox
    }

    /// Queues published messages until the range's latest write is on all replicas.
    pub(super) fn hold_messages(&mut self, messages: Vec<Publication>) {
        messages.into_iter().for_each(|message| self.hold(Announcement::Published(message)));
    }

    /// Queues a cache invalidation for the keys of the latest write, to be sent once that write is on all replicas.
    #[inline(never)]
    pub(super) fn hold_invalidation(&mut self, write: WriteRef<'_>, writer: Option<(NodeId, u64)>) {
        // A write that changes an element also changes its collection's key, so elements can be skipped.
        let changes = write.changes().filter(|change| !ChangeRef::is_element(*change));
        let Some(mut keys) = changes.map(|change| change.key()).collect::<Option<Vec<&[u8]>>>() else {
            return self.hold(Announcement::Flushed);
        };
        keys.sort_unstable();
        keys.dedup();
        if !keys.is_empty() {
            self.hold(Announcement::Changed { keys: keys.into_iter().map(Bytes::copy_from_slice).collect(), writer });
        }
    }

    fn hold(&mut self, announcement: Announcement) {
        self.unannounced.get_or_insert_default().0.push_back((self.applied.sequence, announcement));
    }

    /// Sends the queued messages and invalidations whose writes are on all replicas. A replica other than the head queues only
    /// notifications from reads of fully replicated keys, so it sends them all.
    pub(super) fn announce(&mut self, ctx: &mut Context) {
        if !self.has_announcements() || self.is_head() && !self.may_reply(ctx) {
            return;
        }
        let clean = if self.is_head() { self.clean } else { Sequence(u64::MAX) };
        let Some(held) = &mut self.unannounced else { return };
        let count = held.0.partition_point(|(sequence, _)| *sequence <= clean);
        if count > 0 {
            ctx.effects.push(Effect::Announce(self.range, held.0.drain(..count).map(|(_, it)| it).collect()));
        }
        if held.0.is_empty() {
            self.unannounced = None;
        }
    }

    /// Drops the queued messages and invalidations of writes whose outcome this node will not learn. The writes may have been
    /// applied, so tracking clients are told to flush their caches.
    pub(super) fn drop_announcements(&mut self, ctx: &mut Context) {
        if self.unannounced.take().is_some() && ctx.shared.listeners.has_trackers() {
            ctx.effects.push(Effect::Announce(self.range, vec![Announcement::Flushed]));
        }
    }
}
