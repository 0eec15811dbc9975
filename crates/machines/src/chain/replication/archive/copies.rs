//! Copies that are loaded from an archive: how they are installed, offered to the commander, and dropped once no longer needed.

use std::sync::Arc;

use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::ownership::{Chain, MemberState, Replica};
use keyval_types::{Epoch, RangeId, Stamp};

use super::state::ArchiveState;
use crate::chain::context::Context;
use crate::chain::replication::{Dataset, Replication};

impl Replication {
    /// A replica loaded from the archive at startup. It serves nothing until its chain lists it.
    pub fn from_archive(range: RangeId, archived: ArchivedCopy) -> Self {
        let mut replica = Self::new(range);
        // Start one epoch earlier, so that `adopt` processes the archived epoch again and finds that this restarted node is no member.
        let epoch = Epoch(archived.epoch.0.saturating_sub(1));
        let generation = archived.generation;
        replica.replace_chain(Arc::new(Chain { epoch, generation, ..Chain::clone(&replica.chain) }));
        replica.install(archived);
        replica.archive = ArchiveState::loaded(archived.applied.sequence);
        replica
    }

    /// Takes another node's archived copy of a range that has lost all serving replicas, unless the local copy is at least as new. It is
    /// then treated like a copy from this node's own archive.
    pub fn install_shared_copy(
        &mut self,
        dataset: &mut impl Dataset,
        archived: ArchivedCopy,
        keyspace: Keyspace,
        ctx: &mut Context,
    ) {
        if self.serves() || self.whole && archived.applied <= self.applied {
            return;
        }
        self.drop_copy(dataset, ctx);
        // Messages of a full copy from the failed predecessor may still be in flight. They belong to the dropped copy, and must be
        // ignored.
        self.predecessor = None;
        *dataset.keyspace_mut() = keyspace;
        self.install(archived);
        self.retain_in(self.epoch);
        self.rearchive(dataset, ctx);
    }

    /// Continues the log after the last write of a copy that was loaded from an archive.
    fn install(&mut self, archived: ArchivedCopy) {
        self.whole = true;
        self.applied = archived.applied;
        self.backlog.begin_after(archived.applied);
        self.dirty.note_all(archived.applied.sequence);
        self.is_from_archive = true;
    }

    /// The last write of this copy, if it is complete and valid. Also keeps the copy, since the commander may restart the range from it.
    pub fn offer_copy(&mut self) -> Option<Stamp> {
        let counts = self.whole && !self.chain.predates_reset(self.applied);
        if counts {
            self.retain_in(self.epoch);
        }
        counts.then_some(self.applied)
    }

    /// Keeps this copy, even outside the chain, for as long as the range stays in `epoch`.
    pub fn retain_in(&mut self, epoch: Epoch) {
        self.retained_in = Some(epoch);
    }

    /// Whether the copy is complete and has a write from after the range last restarted empty. Epoch and sequence number identify
    /// one write across all restarts, so such a copy can be compared with any other.
    pub(in crate::chain::replication) fn has_valid_writes(&self) -> bool {
        self.whole && !self.chain.predates_reset(self.applied) && self.applied != Stamp::default()
    }

    /// Whether this copy was loaded from the archive and is no longer needed.
    pub fn is_obsolete(&self, ctx: &Context) -> bool {
        self.is_from_archive && !self.may_be_needed(ctx)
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
