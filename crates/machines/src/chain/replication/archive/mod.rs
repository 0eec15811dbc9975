//! Feeds the archive: collects every change of a store's replicas in order, and hands them over in batches.
//!
//! The archive mirrors each replica. A record holds all changes since the previous record, and the replica's resulting state. A copy that is
//! loaded after a restart is therefore treated like that of a returning replica: it is compared with its chain, receives the writes that it
//! missed, and is read only once it serves.
//!
//! With `Behind`, writes wait for the archive only if it lags by more than [`Limits::unarchived_bytes`]; none is ever skipped. With `Through`,
//! a replica acknowledges only what its archive has, so a write is durable on all serving replicas before the reply. In both modes a joiner
//! is promoted only once its archive has its copy, because that data was acknowledged long ago and the joiner may soon be its only replica.
//! Clients do not wait for that.
//!
//! `queue` has the store's batches, and `state` one replica's changes. `copies` handles the copies that are loaded from an archive.

mod copies;
mod queue;
mod state;

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::pool::Pool;
use keyval_messages::writes::WriteRef;
use keyval_types::Sequence;

pub(crate) use queue::ArchiveQueue;
pub use queue::Archiving;
use queue::Position;
pub(super) use state::ArchiveState;
use state::write_snapshot;

use crate::chain::context::{Context, Limits};
use crate::chain::replication::{Dataset, Replication};

impl Replication {
    /// Starts archiving a new replica. Clears any older copy that the archive may still have.
    pub fn start_archiving(&mut self, ctx: &mut Context) {
        self.archive.begin_copy(&mut ctx.shared.archive);
        self.archive_change(ChangeRef::Clear, ctx);
    }

    pub(super) fn archive_change(&mut self, change: ChangeRef<'_>, ctx: &mut Context) {
        if ctx.shared.limits.archiving != Archiving::Off {
            self.archive.push_change(change, &self.backlog, &mut ctx.shared.archive);
            self.schedule_flush(ctx);
        }
    }

    /// Queues the next write for the archive. The caller adds the same write to the backlog afterwards.
    pub(super) fn archive_write(&mut self, write: WriteRef<'_>, ctx: &mut Context) {
        if ctx.shared.limits.archiving == Archiving::Off {
            ctx.shared.archive.volatile_writes += 1;
            return;
        }
        self.archive.push_write(write, self.applied.sequence, &self.backlog, &mut ctx.shared.archive);
        self.schedule_flush(ctx);
        if (ctx.shared.groups.version() | self.head_groups_version) != 0 {
            self.await_if_moving(write, ctx);
        }
    }

    /// Lists the range for the next flush, because its keys or its metadata have changed.
    pub(super) fn schedule_flush(&mut self, ctx: &mut Context) {
        if ctx.shared.limits.archiving == Archiving::Off {
            return;
        }
        if self.archive.mark_listed() {
            ctx.shared.archive.list(self.range, ctx.now.instant, &ctx.shared.limits);
        }
        // This joining replica is promoted only once its copy is durable, so flush now. Later writes are flushed on the usual schedule.
        if self.whole && self.predecessor.is_some() && !self.serves() && !self.archive.was_up_to_date() {
            ctx.shared.archive.flush_now(ctx.now.instant);
        }
    }

    /// Archives the whole copy again, because the archive has lost it.
    pub fn rearchive(&mut self, dataset: &impl Dataset, ctx: &mut Context) {
        self.archive.begin_copy(&mut ctx.shared.archive);
        let mut all = Changes::default();
        write_snapshot(dataset.keyspace(), &mut all);
        all.iter().for_each(|change| self.archive_change((&change).into(), ctx));
    }

    /// Builds this replica's archive record in `pool`, which the whole batch shares. Also returns the last write that the record
    /// covers, and the size of the snapshot if it is one.
    pub fn take_archive_record(
        &mut self,
        dataset: &impl Dataset,
        limits: &Limits,
        pool: &mut Pool,
    ) -> (Record, Position, usize) {
        let copy = ArchivedCopy {
            epoch: self.epoch,
            generation: self.chain.generation,
            applied: self.applied,
            whole: self.whole,
        };
        let snapshot_bytes =
            if dataset.is_lent() { None } else { self.archive.start_snapshot(self.range, dataset.keyspace(), limits) };
        let changes = match snapshot_bytes {
            Some(_) => Changes::build_in(pool, |all| write_snapshot(dataset.keyspace(), all)),
            None => self.archive.take_changes(&self.backlog, pool),
        };
        let record = Record { range: self.range, copy: Some(copy), changes };
        (record, self.archive.finish_record(self.applied.sequence), snapshot_bytes.unwrap_or(0))
    }

    /// Records that the archive has synced this replica's writes up to `position`. Returns whether a client's reply, or this replica's
    /// promotion to serving, may have waited for that.
    pub fn on_archived(&mut self, position: Position, limits: &Limits) -> bool {
        let was_awaited =
            limits.archiving == Archiving::Through || !self.serves() || self.archive.last_awaited().is_some();
        self.archive.on_archived(position, self.whole.then_some(self.applied.sequence));
        was_awaited
    }

    /// The last write that counts toward a joining replica's promotion to serving. With write-behind, that is the last durable one.
    pub(super) fn promotion_limit(&self, limits: &Limits) -> Sequence {
        let waits = matches!(limits.archiving, Archiving::Behind(_)) && !self.serves();
        if waits { self.archive.durable() } else { Sequence(u64::MAX) }
    }
}
