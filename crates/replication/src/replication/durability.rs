//! What a write waits for on its way to the disks, and what the head knows of the other replicas' archives (guards D1 to D4 in
//! docs/internals/protocol.md).

use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_messages::writes::{Ending, Target, WriteRef};
use keyval_types::{FeatureLevel, Instant, Sequence, Stamp};

use super::Replication;
use crate::archive::{Archiving, EntryHeader};
use crate::context::{Context, Environment};
use crate::log::WriteSummary;

/// A shard refuses writes once all its replicas have failed to sync a batch for this long (guard D4).
pub const MAX_UNSYNCED_AGE: Duration = Duration::from_secs(5);

impl Replication {
    /// Puts the next entry of a write-behind archive into the ring, and has it synced at once if something will wait for that.
    #[inline(always)]
    pub(super) fn protect_write(
        &mut self,
        stamp: Stamp,
        target: Target,
        write: WriteRef<'_>,
        summary: WriteSummary,
        ctx: &mut impl Context,
    ) {
        self.frame_write(stamp, target, write, summary, ctx);
        if summary.has_ledger || summary.changes == 0 || self.serves() && self.needs_sync(ctx.env()) {
            self.sync_write(stamp.sequence, target, summary, ctx);
        }
    }

    #[inline(always)]
    fn frame_write(
        &mut self,
        stamp: Stamp,
        target: Target,
        write: WriteRef<'_>,
        summary: WriteSummary,
        ctx: &mut impl Context,
    ) {
        let capacity = ctx.env().limits.ring_bytes;
        let queue = &mut ctx.resources_mut().archive;
        let is_last = !self.downstream.waits_for_successor();
        self.durability.on_framed(stamp.sequence, self.id().first_range(), is_last, queue);
        let mut header = EntryHeader {
            range: target.range,
            stamp,
            after: self.log.newest_range(),
            epoch: self.epoch(),
            generation: self.chain().generation,
            is_continued: target.ending == Ending::Continued,
        };
        if self.log.concerns_all(self.applied(), stamp, target) {
            // Each other range gets an entry without changes, and every entry follows the stamp of its own range.
            for range in self.ranges().iter().copied().filter(|range| *range != target.range) {
                let after = (range, self.log.stamp_of(range));
                let stamping = EntryHeader { range, after, is_continued: true, ..header };
                queue.ring.push(&stamping, WriteRef::Packed(&[]), 0, capacity);
            }
            header.after = (target.range, self.log.stamp_of(target.range));
        }
        queue.ring.push(&header, write, summary.data_bytes, capacity);
    }

    #[inline(never)]
    fn sync_write(&mut self, sequence: Sequence, target: Target, summary: WriteSummary, ctx: &mut impl Context) {
        let is_awaited = match target.ending {
            // Otherwise the new shards could be recovered from different instants (guard S2).
            Ending::Seal => !planted::is(Bug::SealNotDurable),
            // A write without changes is a barrier (guard K5).
            _ if summary.changes == 0 => true,
            // The coordinators of release 0.7.0 apply an intent without asking whether it is durable.
            _ => summary.has_ledger && ctx.env().mesh.feature_level() < FeatureLevel::DURABLE_INTENTS,
        };
        if is_awaited {
            self.durability.await_writes(sequence, sequence);
        }
        if summary.has_ledger {
            self.durability.note_ledger_write(sequence);
        }
        let now = ctx.instant();
        if is_awaited || self.needs_sync(ctx.env()) {
            ctx.resources_mut().archive.flush_awaited(now);
        } else if summary.has_ledger {
            ctx.resources_mut().archive.flush_now(now);
        }
    }

    /// Records whether the kernel has the frame with this replica's latest writes. If not, they wait for the archive. Returns whether
    /// the replica needs a step.
    #[inline]
    pub fn on_frame_written(&mut self, is_written: bool, ctx: &mut impl Context) -> bool {
        let Some(first) = self.durability.take_unwritten() else { return false };
        if !is_written && !planted::is(Bug::RingSkipped) {
            self.durability.await_writes(first, self.applied().sequence);
            let now = ctx.instant();
            ctx.resources_mut().archive.flush_awaited(now);
        }
        !is_written || self.downstream.awaited_ack().is_none_or(|acked| acked >= first)
    }

    /// Whether this is the only serving replica of a shard that should have more (guard D2).
    #[inline]
    pub(super) fn is_last_copy(&self, env: &Environment) -> bool {
        self.is_head()
            && !self.downstream.has_serving_successor()
            && env.mesh.expects_replicas()
            && !planted::is(Bug::LastCopyUnsynced)
    }

    /// Whether the ring is not enough for an acknowledgement, although the archive is write-behind.
    #[inline]
    fn needs_sync(&self, env: &Environment) -> bool {
        !self.durability.has_base() || self.is_last_copy(env)
    }

    /// The last write that this replica may acknowledge.
    #[inline]
    pub(super) fn ack_limit(&self, env: &Environment) -> Sequence {
        match env.limits.archiving {
            Archiving::Off => Sequence(u64::MAX),
            Archiving::Behind(_) => self.durability.ack_limit(self.needs_sync(env)),
            Archiving::Through => self.durability.ack_limit(!planted::is(Bug::ThroughUnsynced)),
        }
    }

    /// The last write that this replica and all after it are known to have synced, as far as they have archives.
    #[inline]
    pub fn synced(&self, env: &Environment) -> Sequence {
        let own = if env.limits.archiving == Archiving::Off { Sequence(u64::MAX) } else { self.durability.durable() };
        self.downstream.awaited_sync().map_or(own, |others| others.min(own))
    }

    /// The write that must be synced before a coordinator may rely on what this head says of its transactions (guard D3).
    pub fn last_ledger_write(&self) -> Sequence {
        if planted::is(Bug::IntentUnsynced) { Sequence(0) } else { self.durability.last_ledger_write() }
    }

    /// Whether this head and its successor have both failed for some seconds to sync the same write (guard D4).
    #[inline]
    pub fn are_archives_stalled(&self, now: Instant) -> bool {
        let is_overdue = |flushed: Option<Instant>| flushed.is_some_and(|at| now >= at + MAX_UNSYNCED_AGE);
        // A successor that has not acknowledged anything in this epoch may be sound.
        is_overdue(self.durability.oldest_unsynced())
            && self.downstream.have_all_acked(Sequence(0))
            && is_overdue(self.durability.unsynced_since(self.downstream.awaited_sync().unwrap_or_default()))
    }

    /// Whether a write so far may be missing from an archive from which the shard can restart (guard K5).
    pub fn has_unsynced_writes(&self, env: &Environment) -> bool {
        matches!(env.limits.archiving, Archiving::Behind(_)) && self.synced(env) < self.applied().sequence
    }
}
