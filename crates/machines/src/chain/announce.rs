//! Holds what a write announces until the write is on all replicas: its published messages, notifications and invalidations.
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

/// What the ranges of a store know about listeners.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listeners {
    /// Counts the subscribers for a `PUBLISH` inside a transaction or script.
    pub audience: Option<Arc<dyn Audience>>,
    /// Set while any client of the mesh tracks keys.
    pub has_trackers: Arc<AtomicBool>,
    /// The node and the client of the request that is running.
    pub requester: Option<(NodeId, u64)>,
}

impl Listeners {
    #[inline]
    pub fn has_trackers(&self) -> bool {
        self.has_trackers.load(Ordering::Acquire)
    }
}

/// The announcements of a range, each with the write that must be clean first.
#[derive(Clone, Debug, Default)]
pub(super) struct Unannounced(VecDeque<(Sequence, Announcement)>);

impl RangeReplica {
    /// Whether the range must be settled for its announcements.
    #[inline]
    pub fn has_announcements(&self) -> bool {
        self.unannounced.is_some()
    }

    /// Whether a read may add its notifications. Those of writes are bounded by the dirty writes.
    pub(super) fn has_room_to_announce(&self, ctx: &Context) -> bool {
        self.unannounced.as_ref().is_none_or(|held| held.0.len() < ctx.shared.limits.waiting_a_range)
    }

    /// Deletes keys as a write of the head's own, with one event for each.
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

    /// Commits the deletion of expired hash fields, with its events. Each hash's changes end with a change of its key.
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

    /// Holds messages until the last write is clean.
    pub(super) fn hold_messages(&mut self, messages: Vec<Publication>) {
        messages.into_iter().for_each(|message| self.hold(Announcement::Published(message)));
    }

    /// Holds the invalidation of the keys that the last write has changed.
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

    /// Releases what may leave now. A replica that is not the head holds only the notifications of reads of clean keys.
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

    /// Drops the announcements of writes whose outcome this node will not learn. Tracking clients must assume that they happened.
    pub(super) fn drop_announcements(&mut self, ctx: &mut Context) {
        if self.unannounced.take().is_some() && ctx.shared.listeners.has_trackers() {
            ctx.effects.push(Effect::Announce(self.range, vec![Announcement::Flushed]));
        }
    }
}
