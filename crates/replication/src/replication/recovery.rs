//! Copies that are loaded from an archive: how they are installed, offered to the commander, and dropped once no longer needed.

use std::sync::Arc;

use keyval_control::dictionary::Shard;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::ownership::{Chain, MemberState, Replica};
use keyval_types::{Epoch, RangeId, Stamp};

use crate::chain::context::Context;
use crate::chain::replication::dataset::discard;
use crate::chain::replication::{Dataset, Replication};

impl Replication {
    /// One range that was loaded from the archive. It serves nothing until its chain lists it.
    pub fn from_archive(range: RangeId, archived: ArchivedCopy) -> Self {
        let mut replica = Self::new(Shard::single(range));
        // Start one epoch earlier, so that `adopt` processes the archived epoch again and finds that this restarted node is no member.
        let epoch = Epoch(archived.epoch.0.saturating_sub(1));
        let generation = archived.generation;
        replica.replace_chain(Arc::new(Chain { epoch, generation, ..Chain::clone(&replica.chain) }));
        replica.ranges[range].begin_at(archived.applied);
        replica.resume_from_ranges();
        replica.is_from_archive = true;
        replica.archive.assume_durable(archived.applied.sequence);
        replica
    }

    /// Takes other nodes' archived copies of the ranges of a shard that has lost all serving replicas, where they are newer than the
    /// local ones. The result is treated like a copy from this node's own archive.
    pub fn install_shared_copies(
        &mut self,
        dataset: &mut impl Dataset,
        mut copies: Vec<(RangeId, ArchivedCopy, Keyspace)>,
        ctx: &mut Context,
    ) {
        if self.serves() {
            return;
        }
        self.restore_old_copy(dataset, ctx);
        copies.retain(|(range, archived, _)| !self.has_copy_of(*range) || archived.applied > self.stamp_of(*range));
        if copies.is_empty() {
            return;
        }
        if !self.whole {
            self.drop_copy(dataset, ctx);
            self.ranges.values_mut().iter_mut().for_each(|log| log.is_missing = true);
        }
        // Messages of a full copy from the failed predecessor may still be in flight. They belong to the dropped copy, and must be
        // ignored.
        self.predecessor = None;
        self.archive.forget_awaited();
        self.clear_replies(&mut ctx.shared.replies);
        for (range, archived, keyspace) in copies {
            discard(dataset.keyspace_mut(range), ctx);
            *dataset.keyspace_mut(range) = keyspace;
            ctx.shared.indexes.reset(range);
            self.ranges[range].begin_at(archived.applied);
            self.rearchive(dataset, range, ctx);
        }
        self.resume_from_ranges();
        self.mark_all_dirty();
        self.schedule_flush(ctx);
        self.is_from_archive = true;
        self.retain_in(self.epoch);
    }

    /// The last write of this copy or the old one, if it is valid. Also keeps the copy, since the commander may restart the range from it.
    pub fn offer_copy(&mut self) -> Option<Stamp> {
        let is_complete = self.whole || self.old_copy.is_some();
        let counts = is_complete && !self.chain.predates_reset(self.last_complete_write());
        if counts {
            self.retain_in(self.epoch);
        }
        counts.then(|| self.rank())
    }

    /// Keeps this copy, even outside the chain, for as long as the range stays in `epoch`.
    pub fn retain_in(&mut self, epoch: Epoch) {
        self.retained_in = Some(epoch);
    }

    /// Whether the copy is complete and has a write from after the range last restarted empty. Epoch and sequence number identify
    /// one write across all restarts, so such a copy can be compared with any other.
    pub(in crate::chain::replication) fn has_valid_writes(&self) -> bool {
        self.whole
            && self.inexact.is_none()
            && !self.chain.predates_reset(self.applied)
            && self.applied != Stamp::default()
    }

    /// Whether this copy was loaded from the archive and is no longer needed.
    pub fn is_obsolete(&self, ctx: &Context) -> bool {
        self.is_from_archive && !self.is_fragment() && !self.may_be_needed(ctx)
    }

    /// Whether a copy loaded from the archive may still be needed: the chain lists this node or is under-replicated, or this node has just
    /// restarted and will soon get its ranges back.
    pub(in crate::chain::replication) fn may_be_needed(&self, ctx: &Context) -> bool {
        let listed = self.chain.holders.iter().any(|holder| holder.node == ctx.shared.me);
        // A suspected replica does not count, because it may turn out to be dead.
        let serves = |holder: &&Replica| {
            let member = ctx.shared.mesh.dictionary().and_then(|known| known.member(holder.node));
            member.is_some_and(|it| {
                it.node.incarnation == holder.incarnation && !it.is_dead() && it.standing != MemberState::Suspect
            })
        };
        let lacking = self.chain.serving().filter(serves).count() < ctx.shared.mesh.factor();
        let is_retained = self.retained_in == Some(self.epoch);
        self.is_from_archive && self.whole && (listed || lacking || is_retained || ctx.shared.retain_until.is_some())
    }

    /// Whether the copy was loaded from an archive and is in no chain. It will soon be dropped or used.
    #[inline]
    pub fn is_spare_copy(&self) -> bool {
        self.is_from_archive && self.role.is_none()
    }
}
