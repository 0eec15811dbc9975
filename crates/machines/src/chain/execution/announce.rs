//! Holds back a write's *announcements* (published messages, keyspace notifications and cache invalidations) until the write is on
//! all replicas.
//!
//! - Only the head that ran a write announces it, under the same conditions as its reply.
//! - A head that loses the range drops what it holds, so an announcement is made at most once and never for a lost write.
//! - The announcements of one shard leave in the order of its writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use keyval_engine::commands::Audience;
use keyval_messages::chain::ChangeRef;
use keyval_messages::pubsub::{Announcement, Publication};
use keyval_messages::writes::WriteRef;
use keyval_types::{NodeId, RangeId, Sequence};

use crate::chain::context::Context;
use crate::chain::replication::Replication;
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

/// An announcement that may be sent, with the write that it has waited for and the range that has held it.
pub(in crate::chain) type Released = (Sequence, RangeId, Announcement);

/// A range's unsent messages and invalidations, each with the write that must first reach all replicas. None if there is none, so that
/// the common case takes one word among a replica's hot fields.
#[derive(Clone, Debug, Default)]
#[expect(clippy::box_collection, reason = "the box keeps the replica's hot fields small")]
pub(super) struct Announcements(Option<Box<VecDeque<(Sequence, Announcement)>>>);

impl Announcements {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether there is room to queue a read's notifications. Writes need no such check, because unreplicated writes are limited.
    pub fn has_room(&self, ctx: &Context) -> bool {
        self.0.as_ref().is_none_or(|held| held.len() < ctx.shared.limits.waiting_a_range)
    }

    /// Queues published messages until the write `sequence` is on all replicas.
    pub fn hold_messages(&mut self, sequence: Sequence, messages: Vec<Publication>) {
        messages.into_iter().for_each(|message| self.hold(sequence, Announcement::Published(message)));
    }

    /// Queues a cache invalidation for the keys of a write, to be sent once that write is on all replicas.
    #[inline(never)]
    pub fn hold_invalidation(&mut self, sequence: Sequence, write: WriteRef<'_>, writer: Option<(NodeId, u64)>) {
        // A write that changes an element also changes its collection's key, so elements can be skipped.
        let changes = write.changes().filter(|change| !ChangeRef::is_element(*change));
        let Some(mut keys) = changes.map(|change| change.key()).collect::<Option<Vec<&[u8]>>>() else {
            return self.hold(sequence, Announcement::Flushed);
        };
        keys.sort_unstable();
        keys.dedup();
        if !keys.is_empty() {
            let keys = keys.into_iter().map(Bytes::copy_from_slice).collect();
            self.hold(sequence, Announcement::Changed { keys, writer });
        }
    }

    fn hold(&mut self, sequence: Sequence, announcement: Announcement) {
        self.0.get_or_insert_default().push_back((sequence, announcement));
    }

    /// Takes out the messages and invalidations whose writes are on all replicas. A replica other than the head queues only
    /// notifications from reads of fully replicated keys, so all of those may be sent.
    pub fn release(
        &mut self,
        range: RangeId,
        released: &mut Vec<Released>,
        replication: &mut Replication,
        ctx: &Context,
    ) {
        let Some(held) = &mut self.0 else { return };
        if replication.is_head() && !replication.may_reply(ctx) {
            return;
        }
        let clean = if replication.is_head() { replication.clean() } else { Sequence(u64::MAX) };
        let count = held.partition_point(|(sequence, _)| *sequence <= clean);
        released.extend(held.drain(..count).map(|(sequence, announcement)| (sequence, range, announcement)));
        if held.is_empty() {
            self.0 = None;
        }
    }

    /// Drops the queued messages and invalidations of writes whose outcome this node will not learn. The writes may have been
    /// applied, so tracking clients are told to flush their caches.
    pub fn drop_all(&mut self, range: RangeId, ctx: &mut Context) {
        if self.0.take().is_some() && ctx.shared.listeners.has_trackers() {
            ctx.effects.push(Effect::Announce(range, vec![Announcement::Flushed]));
        }
    }
}
