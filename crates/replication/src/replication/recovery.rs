//! The copies from which a shard restarts after losing all replicas: those from an archive, and a
//! joiner's old copy. This is how they are installed, offered to the commander, and dropped.

use keyval_dictionary::Shard;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::ownership::Chain;
use keyval_types::{Epoch, NodeId, RangeId, Stamp};

use super::Replication;
use crate::archive::Archiving;
use crate::context::{Context, Environment};
use crate::copy::Keys;
use crate::dataset::Dataset;

impl Replication {
    /// One range that was loaded from the archive. It serves nothing until its chain lists it.
    pub fn from_archive(range: RangeId, archived: ArchivedCopy) -> Self {
        let mut replica = Self::new(Shard::single(range));
        // Start one epoch earlier, so that `adopt` processes the archived epoch again and finds that this restarted node is no member.
        let epoch = Epoch(archived.epoch.0.saturating_sub(1));
        let generation = archived.generation;
        let chain = Chain { epoch, generation, ..Chain::clone(replica.chain()) };
        replica.membership.start_from(chain);
        replica.log.begin_range_at(range, archived.applied);
        replica.resume_from_ranges();
        replica.copy.on_loaded();
        replica.durability.assume_durable(archived.applied.sequence);
        replica
    }

    /// Takes other nodes' archived copies of the ranges of a shard that has lost all serving replicas, where they are newer than the
    /// local ones. The result is treated like a copy from this node's own archive.
    pub fn install_shared_copies(
        &mut self,
        dataset: &mut impl Dataset,
        mut copies: Vec<(RangeId, ArchivedCopy, Keyspace)>,
        ctx: &mut impl Context,
    ) {
        if self.serves() {
            return;
        }
        self.restore_old_copy(dataset, ctx);
        copies.retain(|(range, archived, _)| !self.has_copy_of(*range) || archived.applied > self.log.stamp_of(*range));
        if copies.is_empty() {
            return;
        }
        if !self.copy.is_whole() {
            self.drop_copy(dataset, ctx);
            self.ranges().to_vec().into_iter().for_each(|range| self.log.lose_range(range));
        }
        // Messages of a full copy from the failed predecessor may still be in flight. They belong to the dropped copy, and must be
        // ignored.
        self.upstream.disconnect();
        self.durability.reset(&mut ctx.resources_mut().archive);
        self.replies.clear(&mut ctx.resources_mut().replies);
        for (range, archived, keyspace) in copies {
            ctx.discard(std::mem::take(dataset.keyspace_mut(range)));
            *dataset.keyspace_mut(range) = keyspace;
            ctx.reindex(range);
            self.log.begin_range_at(range, archived.applied);
            self.rearchive(dataset, range, ctx);
        }
        self.resume_from_ranges();
        self.log.mark_all_dirty();
        self.schedule_flush(ctx);
        self.copy.on_loaded();
        self.retain_in(self.epoch());
    }

    /// The last write of this copy or the old one, if it is valid. Also keeps the copy, since the commander may restart the range from it.
    pub fn offer_copy(&mut self, me: NodeId) -> Option<Stamp> {
        self.copy.offer(&self.membership, &self.log, me)
    }

    /// Keeps this copy, even outside the chain, for as long as the range stays in `epoch`.
    pub fn retain_in(&mut self, epoch: Epoch) {
        self.copy.retain_in(epoch);
    }

    /// Whether the copy has all keys of a range as of the range's stamp.
    pub fn has_copy_of(&self, range: RangeId) -> bool {
        self.copy.has_range(&self.log, range)
    }

    /// Whether this node has all keys of a range as of some write, in memory or in its archive.
    pub fn keeps(&self, range: RangeId) -> bool {
        self.copy.keeps(&self.log, range)
    }

    /// Whether this copy was loaded from the archive and is no longer needed.
    pub fn is_obsolete(&self, env: &Environment) -> bool {
        self.copy.is_from_archive() && !self.membership.is_fragment() && !self.copy.may_be_needed(&self.membership, env)
    }

    /// Whether the copy was loaded from an archive and is in no chain. It will soon be dropped or used.
    #[inline]
    pub fn is_spare_copy(&self) -> bool {
        self.copy.is_from_archive() && !self.membership.is_member()
    }

    /// Adds the ranges that a recovery must first load from the archive to `requests`. Returns
    /// whether any range is still to arrive.
    pub fn load_old_ranges(&mut self, requests: &mut Vec<RangeId>) -> bool {
        self.copy.load_old_ranges(self.epoch(), requests)
    }

    /// Takes a range of [`Replication::load_old_ranges`]. None if the archive has no intact copy.
    pub fn on_old_range(
        &mut self,
        dataset: &impl Dataset,
        range: RangeId,
        copy: Option<(ArchivedCopy, Keyspace)>,
        ctx: &mut impl Context,
    ) {
        if self.copy.on_old_range(&self.membership, range, copy) {
            self.rearchive(dataset, range, ctx);
        }
    }

    /// Ends a full copy for good, and makes the old copy the replica's own again. It is inexact if
    /// any range was replaced or given up.
    pub fn restore_old_copy(&mut self, dataset: &mut impl Dataset, ctx: &mut impl Context) {
        let Some(mut old) = self.copy.take_old() else { return };
        // Messages of the full copy may still be in flight, and must be ignored.
        self.upstream.disconnect();
        for range in self.ranges().to_vec() {
            let kept = old.take_range(range);
            self.log.begin_range_at(range, kept.as_ref().map_or(Stamp::default(), |kept| kept.stamp));
            if kept.as_ref().is_some_and(|kept| matches!(kept.keys, Keys::InPlace)) {
                continue;
            }
            ctx.discard(std::mem::take(dataset.keyspace_mut(range)));
            ctx.reindex(range);
            let Some((Keys::Aside(keyspace), is_archived)) = kept.map(|kept| (kept.keys, kept.is_archived)) else {
                self.log.lose_range(range);
                continue;
            };
            *dataset.keyspace_mut(range) = *keyspace;
            if !is_archived && ctx.env().limits.archiving != Archiving::Off {
                self.rearchive(dataset, range, ctx);
            }
        }
        self.resume_from_ranges();
    }
}
