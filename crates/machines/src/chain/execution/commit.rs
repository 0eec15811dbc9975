//! The commit hook. Every write passes through here on every replica, and from here to the memory accounting, the watched and tracked
//! keys, the blocked clients and the search indexes.

use keyval_engine::commands::Outbox;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{Change, ChangeRef, ReplicatedCommand, Write};
use keyval_messages::writes::{Target, WriteRef};
use keyval_types::{KeyspaceEvents, RangeId};

use bytes::Bytes;

use crate::chain::context::Context;
use crate::chain::execution::Execution;
use crate::chain::execution::command_replay::replay;
use crate::chain::execution::queue::Session;
use crate::chain::replication::{Replication, apply_changes};

impl Execution {
    /// Applies the log's next write. `change` applies it to the keyspace. A `NOLOOP` client is spared the invalidations of a write if it
    /// is the `requester`.
    #[inline]
    pub(super) fn apply_write(
        &mut self,
        replication: &Replication,
        write: WriteRef<'_>,
        requester: Option<Session>,
        ctx: &mut Context,
        change: impl FnOnce(&mut Keyspace, &mut Context),
    ) {
        self.apply_changes(replication, write, ctx, change);
        self.invalidate(replication, write, requester, ctx);
    }

    /// The part of [`Execution::apply_write`] that concerns the range which has the keys.
    #[inline(always)]
    pub(super) fn apply_changes(
        &mut self,
        replication: &Replication,
        write: WriteRef<'_>,
        ctx: &mut Context,
        change: impl FnOnce(&mut Keyspace, &mut Context),
    ) {
        let sequence = replication.next_sequence();
        self.keyspace.tick(ctx.instant().seconds());
        change(&mut self.keyspace, ctx);
        self.keyspace.note_write(sequence);
        self.update_memory_use(replication, ctx.shared);
        if !ctx.shared.watches.is_empty() && replication.is_head() {
            ctx.shared.watches.note_write(self.range, write);
        }
        if let Some(waiters) = &mut self.waiters {
            waiters.note_write(write);
        }
        if ctx.shared.indexes.is_active() {
            ctx.shared.indexes.note_write(self.range, write);
        }
        self.times.note_write(write, replication.is_head(), ctx);
    }

    /// The rest of [`Execution::apply_write`], which any range of the shard can do.
    #[inline(always)]
    pub(super) fn invalidate(
        &mut self,
        replication: &Replication,
        write: WriteRef<'_>,
        requester: Option<Session>,
        ctx: &Context,
    ) {
        if ctx.shared.listeners.has_trackers() && replication.is_head() {
            self.announcements.hold_invalidation(replication.next_sequence(), write, requester);
        }
    }

    /// Whether the log or anything in the commit hook reads the changes of a write. If not, the head does not encode them.
    #[inline]
    pub(super) fn reads_changes(&self, replication: &Replication, ctx: &Context) -> bool {
        !replication.is_unreplicated(ctx)
            || !ctx.shared.watches.is_empty()
            || self.waiters.is_some()
            || ctx.shared.key_times.is_active()
            || ctx.shared.indexes.is_active()
            || ctx.shared.listeners.has_trackers()
    }

    /// Commits changes that the head makes by itself, such as expiries and evictions.
    pub(super) fn commit_internal(&mut self, replication: &mut Replication, changes: Vec<Change>, ctx: &mut Context) {
        let write = Write { changes, recipe: None };
        let write = WriteRef::Apart(&write);
        let range = self.range;
        self.apply_write(replication, write, None, ctx, |keyspace, ctx| apply_changes(range, keyspace, write, ctx));
        replication.append(Target::whole(self.range), write, ctx);
        replication.advance_clean(ctx);
    }

    /// Deletes expired or evicted keys as one replicated write, with a keyspace notification for each.
    pub(super) fn delete_keys(
        &mut self,
        replication: &mut Replication,
        keys: Vec<Bytes>,
        (class, event): (KeyspaceEvents, &'static str),
        ctx: &mut Context,
    ) {
        let mut outbox = new_outbox(self.range, ctx);
        keys.iter().for_each(|key| outbox.notify(class, event, key));
        self.commit_internal(replication, keys.into_iter().map(Change::Delete).collect(), ctx);
        self.announcements.hold_messages(replication.applied().sequence, outbox.take());
    }

    /// Commits the deletion of expired hash fields, with keyspace notifications. In `changes`, the deleted fields of each hash are
    /// followed by one change to the hash's key.
    pub(super) fn delete_fields(&mut self, replication: &mut Replication, changes: Vec<Change>, ctx: &mut Context) {
        let mut outbox = new_outbox(self.range, ctx);
        for change in changes.iter().map(ChangeRef::from).filter(|change| !change.is_element()) {
            outbox.notify_expired_fields(change.key().unwrap_or_default(), matches!(change, ChangeRef::Delete(_)));
        }
        self.commit_internal(replication, changes, ctx);
        self.announcements.hold_messages(replication.applied().sequence, outbox.take());
    }
}

fn new_outbox(range: RangeId, ctx: &Context) -> Outbox {
    let mut outbox = Outbox::default();
    outbox.configure(ctx.shared.options(range));
    outbox
}

impl Execution {
    /// The keys and values. Empty while they are lent.
    #[inline]
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// The keys and values, to load or discard a copy. No client is told of such a change.
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    /// Whether a long script has the keyspace on its own thread.
    #[inline]
    pub fn is_lent(&self) -> bool {
        self.loan.is_some()
    }

    /// Applies a write that another replica has made.
    pub fn apply_forwarded(&mut self, replication: &Replication, write: WriteRef<'_>, ctx: &mut Context) {
        let range = self.range;
        self.apply_write(replication, write, None, ctx, |keyspace, ctx| apply_changes(range, keyspace, write, ctx));
    }

    /// The write that a replicated command makes here. None if it differs from the head's.
    pub fn replay(&mut self, command: &ReplicatedCommand, ctx: &Context) -> Option<Write> {
        replay(&mut self.keyspace, command, ctx)
    }
}
