//! Makes changes a write of the shard's log, with one entry for each range.
//!
//! Every entry passes the *commit hook* on every replica, and goes from there to the memory
//! accounting, the watched and tracked keys, the blocked clients and the search indexes.

use bytes::Bytes;
use keyval_engine::commands::{ChangeLog, Outbox};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{Change, ChangeRef, ReplicatedCommand, Write};
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{KeyspaceEvents, RangeId};

use super::Executor;
use super::clones::command_of;
use super::command_replay::{offered_recipe, recipe, replay};
use super::execute::{Admission, Invocation, Operation};
use super::request::Session;
use crate::chain::context::{Context, StoreContext};
use keyval_messages::collections::dropped_by;
use keyval_replication::{Dataset, Replication, StateMachine};

/// A larger buffer for the entries of a write is freed instead of reused.
pub(super) const MAX_REUSED_BYTES: usize = 64 << 10;

/// A shorter write has too few elements to gain from [`Keyspace::build_collection`].
const MIN_BUILT_BYTES: usize = 2 << 10;

impl Executor {
    /// Makes the changes in the change log the next write. They must be sorted by range.
    #[inline(always)]
    pub(super) fn commit(
        &mut self,
        replication: &mut Replication,
        invocation: &Invocation<'_>,
        admission: Admission,
        ctx: &mut Context,
    ) {
        let mut log: Box<ChangeLog> = ctx.shared.change_log.take().expect("one command runs at a time");
        ctx.shared.memory.count_expired(log.expired(), log.expired_fields());
        // A transaction may delete a key because it moves it away, under an earlier table of groups.
        if ctx.shared.groups.is_moving() && !matches!(invocation.operation, Operation::Participant) {
            let StoreContext { cleared, groups, .. } = &mut *ctx.shared;
            log.by_range().for_each(|entry| cleared.note_deleted(entry.range(), entry.changes(), groups));
        }
        if !log.clones().is_empty() {
            self.append_clones(replication, &log, admission, ctx);
        }
        self.is_moving_keys = log.moves_keys();
        self.append_entries(replication, &log, invocation, ctx);
        self.is_moving_keys = false;
        log.finish(|(range, cleared)| ctx.keep_flushed(range, cleared));
        ctx.shared.change_log = Some(log);
        if admission.is_unreplicated {
            replication.finish_unreplicated();
        } else {
            replication.advance_clean(ctx);
        }
        self.is_unsettled |= !admission.is_unreplicated
            || !self.touched.is_empty()
            || self.has_announcements()
            || self.waiters.has_changed_keys();
    }

    /// Makes a write of each clone, which its keyspace has already.
    #[cold]
    fn append_clones(
        &mut self,
        replication: &mut Replication,
        log: &ChangeLog,
        admission: Admission,
        ctx: &mut Context,
    ) {
        for clone in log.clones() {
            self.ranges[clone.range].hasten_sweep();
            // The clone's fields may expire.
            self.touched.insert(clone.range);
            self.apply_entry(replication, (clone.range, WriteRef::Packed(&[])), None, ctx, |_, _| {});
            match command_of(clone, ctx) {
                Some(command) => replication.append_clone(clone.range, &clone.records, command, ctx),
                None => replication.append(Target::whole(clone.range), WriteRef::Packed(&clone.records), ctx),
            }
            if admission.is_unreplicated {
                replication.finish_unreplicated();
            }
        }
    }

    #[inline(always)]
    fn append_entries(
        &mut self,
        replication: &mut Replication,
        log: &ChangeLog,
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) {
        let mut recipe = match invocation.operation {
            Operation::Data(call, _) if !invocation.spans_shard => recipe(replication, call, log, ctx),
            _ => None,
        };
        // `NOLOOP` must not hide an expiry from the client that came across it.
        let requester = invocation.requester().filter(|_| log.expired() == 0);
        let is_unread = log.len() > 1 && !self.reads_changes(replication, ctx);
        let mut buffer = std::mem::take(&mut ctx.shared.entry_buffer);
        let mut entries = log.by_range().peekable();
        while let Some(entry) = entries.next() {
            let range = entry.range();
            if let Some(offered) = offered_recipe(replication, entry, ctx) {
                recipe = Some(offered);
            }
            let borrowed = match () {
                () if is_unread => Some(WriteRef::Packed(&[])),
                () if recipe.is_some() => None,
                () => entry.as_write(&mut buffer),
            };
            let owned;
            let write = match borrowed {
                Some(write) => write,
                None => {
                    owned =
                        Write { changes: entry.changes().map(ChangeRef::to_change).collect(), recipe: recipe.take() };
                    WriteRef::Apart(&owned)
                }
            };
            self.apply_entry(replication, (range, write), requester, ctx, |keyspace, ctx| {
                entry.apply(keyspace, |cleared| ctx.keep_flushed(range, cleared));
            });
            let ending = if entries.peek().is_some() { Ending::Continued } else { Ending::Complete };
            replication.append(Target { range, ending }, write, ctx);
            let data = &mut self.ranges[range];
            data.charge_sweep(entry.changes());
            if data.misses_expiry(entry.earliest_expiry(), ctx) || data.is_sweep_behind() {
                self.touched.insert(range);
            }
        }
        if buffer.capacity() <= MAX_REUSED_BYTES {
            ctx.shared.entry_buffer = buffer;
        }
    }

    /// The commit hook. `change` applies the log's next entry to the keyspace. A `NOLOOP` client is
    /// spared the invalidations of a write if it is the `requester`.
    #[inline(always)]
    fn apply_entry(
        &mut self,
        replication: &Replication,
        (range, write): (RangeId, WriteRef<'_>),
        requester: Option<Session>,
        ctx: &mut Context,
        change: impl FnOnce(&mut Keyspace, &mut Context),
    ) {
        let data = &mut self.ranges[range];
        debug_assert!(!data.is_lent, "{range}: written while a script has it");
        let sequence = replication.log().next_sequence();
        data.keyspace.tick(ctx.instant().seconds());
        change(&mut data.keyspace, ctx);
        data.keyspace.note_write(sequence);
        data.update_memory_use(replication, ctx.shared);
        data.times.note_write(write, replication.is_head(), ctx);
        if !ctx.shared.watches.is_empty() && replication.is_head() {
            ctx.shared.watches.note_write(range, write, self.is_moving_keys);
        }
        if !self.waiters.is_empty() {
            self.waiters.note_write(range, write);
        }
        if ctx.shared.indexes.is_active() {
            ctx.shared.indexes.note_write(range, write);
        }
        if ctx.shared.listeners.has_trackers() && replication.is_head() {
            self.announcements.hold_invalidation(sequence, range, write, requester);
        }
    }

    /// Whether the log or anything in the commit hook reads the changes of a write. If not, the head does not encode them.
    #[inline]
    fn reads_changes(&self, replication: &Replication, ctx: &Context) -> bool {
        !replication.is_unreplicated(ctx)
            || !ctx.shared.watches.is_empty()
            || !self.waiters.is_empty()
            || ctx.shared.key_times.is_active()
            || ctx.shared.indexes.is_active()
            || ctx.shared.listeners.has_trackers()
    }

    /// Commits changes that the head makes by itself, such as expiries and evictions.
    pub(super) fn commit_internal(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        changes: Vec<Change>,
        ctx: &mut Context,
    ) {
        let write = Write { changes, recipe: None };
        self.apply(replication, range, WriteRef::Apart(&write), ctx);
        replication.append(Target::whole(range), WriteRef::Apart(&write), ctx);
        replication.advance_clean(ctx);
        self.is_unsettled = true;
    }

    /// Deletes expired or evicted keys as one replicated write, with a keyspace notification for each.
    pub(super) fn delete_keys(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        keys: Vec<Bytes>,
        (class, event): (KeyspaceEvents, &'static str),
        ctx: &mut Context,
    ) {
        let mut outbox = new_outbox(range, ctx);
        keys.iter().for_each(|key| outbox.notify(class, event, key));
        self.commit_internal(replication, range, keys.into_iter().map(Change::Delete).collect(), ctx);
        self.hold_messages(replication, range, outbox.take(), ctx);
    }

    /// Commits the deletion of expired hash fields, with keyspace notifications. In `changes`, the
    /// deleted fields of each hash are followed by one change to the hash's key.
    pub(super) fn delete_fields(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        changes: Vec<Change>,
        ctx: &mut Context,
    ) {
        let mut outbox = new_outbox(range, ctx);
        for change in changes.iter().map(ChangeRef::from).filter(|change| !change.is_element()) {
            outbox.notify_expired_fields(change.key().unwrap_or_default(), matches!(change, ChangeRef::Delete(_)));
        }
        self.commit_internal(replication, range, changes, ctx);
        self.hold_messages(replication, range, outbox.take(), ctx);
    }
}

fn new_outbox(range: RangeId, ctx: &Context) -> Outbox {
    let mut outbox = Outbox::default();
    outbox.configure(ctx.shared.options(range));
    outbox
}

/// Applies a write's changes to a keyspace, and to nothing else.
fn apply_changes(range: RangeId, keyspace: &mut Keyspace, write: WriteRef<'_>, ctx: &mut Context) {
    let mut changes = write.changes();
    if matches!(write, WriteRef::Packed(text) if text.len() >= MIN_BUILT_BYTES) {
        let built = keyspace.build_collection(write.changes());
        changes.by_ref().take(built).for_each(drop);
    }
    for change in changes {
        match (change, dropped_by(change)) {
            (ChangeRef::Clear, _) => ctx.keep_flushed(range, std::mem::take(keyspace)),
            (_, Some(serial)) => ctx.shared.garbage.add_collection(keyspace.take_collection(serial)),
            _ => keyspace.apply(change),
        }
    }
}

impl Dataset for Executor {
    #[inline]
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        &self.ranges[range].keyspace
    }

    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        // The next step updates the memory use.
        self.touched.insert(range);
        &mut self.ranges[range].keyspace
    }

    #[inline]
    fn is_lent(&self, range: RangeId) -> bool {
        self.ranges[range].is_lent
    }
}

impl StateMachine<Context<'_>> for Executor {
    fn load(&mut self, range: RangeId, write: WriteRef<'_>, ctx: &mut Context) {
        apply_changes(range, self.keyspace_mut(range), write, ctx);
        ctx.shared.indexes.note_write(range, write);
    }

    #[inline]
    fn apply(&mut self, replication: &Replication, range: RangeId, write: WriteRef<'_>, ctx: &mut Context) {
        let records_before = self.ranges[range].keyspace.ledger_count();
        self.apply_entry(replication, (range, write), None, ctx, |keyspace, ctx| {
            apply_changes(range, keyspace, write, ctx);
        });
        if records_before + self.ranges[range].keyspace.ledger_count() > 0 && !replication.is_head() {
            self.locks.intents.note_change(range);
        }
    }

    fn replay_clone(
        &mut self,
        replication: &Replication,
        range: RangeId,
        command: &ReplicatedCommand,
        ctx: &mut Context,
    ) -> Option<Vec<u8>> {
        let (clone, records) = self.repeat_clone(range, command, ctx)?;
        // The hook looks only at keys.
        let write = WriteRef::Packed(&[]);
        self.apply_entry(replication, (range, write), None, ctx, |keyspace, _| keyspace.insert_clone(clone));
        Some(records)
    }

    fn replay(&mut self, range: RangeId, command: &ReplicatedCommand, ctx: &Context) -> Option<Write> {
        replay(&mut self.ranges[range].keyspace, command, ctx)
    }
}
