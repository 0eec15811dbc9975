//! Holds back a write's *announcements* (published messages, keyspace notifications and cache invalidations) until the write is on
//! all replicas.
//!
//! - A head announces a write under the same conditions as its reply, so never one that is lost.
//! - A head that loses the range drops what it holds. The messages are in the reply log too, and the next head repeats those that
//!   were not confirmed (guard G39 in docs/internals/protocol.md).
//! - The announcements of one shard leave in the order of its writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use keyval_engine::commands::Audience;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ChangeRef;
use keyval_messages::pubsub::{Announcement, Publication};
use keyval_messages::writes::WriteRef;
use keyval_types::{NodeId, RangeId, Sequence, ShardId};

use crate::chain::context::Context;
use crate::chain::execution::Executor;
use crate::store::Effect;
use keyval_replication::Replication;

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

/// A shard's unsent announcements in the order of its log, each with its range and with the write
/// that must first reach all replicas.
#[derive(Clone, Debug, Default)]
pub(super) struct Announcements {
    queue: VecDeque<(Sequence, RangeId, Announcement)>,
    /// Whether this head has queued the unconfirmed messages of earlier tenures.
    has_taken_over: bool,
}

impl Announcements {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether there is room for a read's notifications. Writes need no such check, because unreplicated writes are limited.
    pub fn has_room(&self, ctx: &Context) -> bool {
        self.queue.len() < ctx.shared.env.limits.waiting
    }

    /// Queues a cache invalidation for the keys of a write, to be sent once that write is on all replicas.
    #[inline(never)]
    pub fn hold_invalidation(
        &mut self,
        sequence: Sequence,
        range: RangeId,
        write: WriteRef<'_>,
        writer: Option<(NodeId, u64)>,
    ) {
        // A write that changes an element also changes its collection's key, so elements can be skipped.
        let changes = write.changes().filter(|change| !ChangeRef::is_element(*change));
        let Some(mut keys) = changes.map(|change| change.key()).collect::<Option<Vec<&[u8]>>>() else {
            return self.queue.push_back((sequence, range, Announcement::Flushed));
        };
        keys.sort_unstable();
        keys.dedup();
        if !keys.is_empty() {
            let keys = keys.into_iter().map(Bytes::copy_from_slice).collect();
            self.queue.push_back((sequence, range, Announcement::Changed { keys, writer }));
        }
    }

    /// Queues the unconfirmed messages of earlier heads, once in each tenure.
    #[inline]
    fn take_over(&mut self, replication: &Replication, ctx: &Context) {
        if self.has_taken_over || !replication.is_head() {
            return;
        }
        self.has_taken_over = true;
        if !planted::is(Bug::MessagesNotRepeated) {
            let sequence = replication.applied().sequence;
            let range = replication.id().first_range();
            let unconfirmed = replication.unconfirmed_messages(&ctx.shared.resources.replies);
            self.queue.extend(unconfirmed.into_iter().map(|announcement| (sequence, range, announcement)));
        }
    }

    /// Sends the announcements whose writes are on all replicas. A replica other than the head queues
    /// only notifications from reads of clean keys, so all of those may be sent.
    #[inline]
    pub fn release(&mut self, replication: &mut Replication, ctx: &mut Context) {
        self.take_over(replication, ctx);
        if self.is_empty() || replication.is_head() && !replication.may_reply(ctx) {
            return;
        }
        let clean = if replication.is_head() { replication.clean() } else { Sequence(u64::MAX) };
        while let Some((_, range, first)) = self.queue.pop_front_if(|(sequence, ..)| *sequence <= clean) {
            let mut run = vec![first];
            while let Some((.., next)) =
                self.queue.pop_front_if(|(sequence, other, _)| *sequence <= clean && *other == range)
            {
                run.push(next);
            }
            ctx.effects.push(Effect::Announce(range, run));
        }
        if self.is_empty() {
            self.queue = VecDeque::new();
        }
    }

    /// Drops the announcements of writes whose outcome this node will not learn. The writes may have
    /// been applied, so tracking clients are told to flush their caches.
    pub fn drop_all(&mut self, shard: ShardId, ctx: &mut Context) {
        if !std::mem::take(self).is_empty() && ctx.shared.listeners.has_trackers() {
            ctx.effects.push(Effect::Announce(shard.first_range(), vec![Announcement::Flushed]));
        }
    }
}

impl Executor {
    /// Keeps the messages of the write that was just committed, and queues them until it is on all replicas.
    pub(super) fn hold_messages(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        messages: Vec<Publication>,
        ctx: &mut Context,
    ) {
        if messages.is_empty() {
            return;
        }
        self.announcements.take_over(replication, ctx);
        let write = replication.last_write();
        if let Some(audience) = &ctx.shared.listeners.audience {
            for addressee in audience.addressees(write, &messages) {
                replication.record_messages(&addressee, &mut ctx.shared.resources.replies);
            }
        }
        self.is_unsettled = true;
        self.announcements.queue.push_back((write.sequence, range, Announcement::Written(write, messages)));
    }

    /// Queues the messages of a command without a write, until all writes so far are on all replicas.
    pub(super) fn hold_unwritten_messages(
        &mut self,
        replication: &Replication,
        range: RangeId,
        messages: Vec<Publication>,
        ctx: &Context,
    ) {
        self.announcements.take_over(replication, ctx);
        let sequence = replication.applied().sequence;
        self.is_unsettled |= !messages.is_empty();
        self.announcements.queue.extend(messages.into_iter().map(|it| (sequence, range, Announcement::Published(it))));
    }

    /// Whether a transaction or script that only publishes should make an empty write, which carries its messages through a failover.
    #[cold]
    pub(super) fn may_write_for(
        &self,
        messages: &[Publication],
        replication: &mut Replication,
        ctx: &mut Context,
    ) -> bool {
        let Some(audience) = &ctx.shared.listeners.audience else { return false };
        messages.iter().any(|message| audience.receivers(message.is_sharded, &message.channel) > 0)
            && replication.is_head()
            && !replication.is_unreplicated(ctx)
            && !replication.writes_wait(ctx)
            && self.has_reply_room(ctx)
    }
}
