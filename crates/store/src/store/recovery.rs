//! Recovery from archives: loads this node's own copies at startup, and other nodes' copies from a shared archive when a shard has lost all
//! its replicas. A loaded copy serves nothing until a chain lists it, and is dropped if none does.

use std::collections::BTreeSet;

use super::{Effect, Store, chain_of};
use crate::chain::ShardReplica;
use keyval_dictionary::Shard;
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::ownership::{Chain, CopyHealth};
use keyval_types::{Epoch, FeatureLevel, Instant, Now, RangeId, Stamp};

/// Copies loaded from the archive are kept for this many times `replication.repair_after`, because ranges that were reassigned
/// during the restart may soon come back.
const RETENTION_FACTOR: u32 = 4;

/// A request for a range's newest copy in a shared archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lookup {
    /// The range to look up.
    pub range: RangeId,
    /// The range's current epoch.
    pub epoch: Epoch,
    /// The last write of the local copy, if any. Only a newer copy is of use.
    pub after: Option<Stamp>,
}

/// The lookups in the shared archive for a shard that lost all its replicas in `epoch`.
#[derive(Clone, Debug)]
pub(super) struct SharedLookup {
    epoch: Epoch,
    /// The ranges whose lookup has not ended.
    awaited: BTreeSet<RangeId>,
    /// The copies so far. They are installed together.
    found: Vec<(RangeId, ArchivedCopy, Keyspace)>,
}

/// The ranges that the archive had at startup, and that are not loaded yet.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingLoads {
    ranges: BTreeSet<RangeId>,
    /// Whether the archive has been asked to load these ranges.
    is_requested: bool,
}

impl PendingLoads {
    pub fn contains(&self, range: RangeId) -> bool {
        self.ranges.contains(&range)
    }

    /// A deadline in the past until the archive has been asked to load the ranges, so that the store is stepped at once.
    pub fn deadline(&self) -> Option<Instant> {
        (!self.is_requested && !self.ranges.is_empty()).then_some(Instant(0))
    }
}

impl Store {
    /// Declares the ranges that the archive has. They are loaded while the node already takes part in the mesh. The store adopts the chain
    /// of such a range only once it is loaded, and until then acts like a node with an outdated dictionary.
    pub fn expect_archived(&mut self, ranges: impl Iterator<Item = RangeId>) {
        let ranges: Vec<RangeId> = ranges.filter(|range| self.loads(*range)).collect();
        self.pending_loads.ranges.extend(ranges);
    }

    /// Whether this store loads a range from the archive, whichever worker has its shard.
    pub(super) fn loads(&self, range: RangeId) -> bool {
        range.worker(self.config.workers) == self.config.worker
    }

    /// Asks the archive to load its ranges. All nodes load in range order, so the replicas of a range become ready at about the
    /// same time.
    pub(super) fn read_archive(&mut self, effects: &mut Vec<Effect>) {
        if self.pending_loads.deadline().is_some() {
            self.pending_loads.is_requested = true;
            effects.push(Effect::Recall(self.pending_loads.ranges.iter().copied().collect()));
        }
    }

    /// Installs a range that was loaded from the archive, and adopts its current chain.
    pub(super) fn on_loaded(
        &mut self,
        now: Now,
        range: RangeId,
        copy: Option<(ArchivedCopy, Keyspace)>,
        effects: &mut Vec<Effect>,
    ) {
        if !self.pending_loads.ranges.remove(&range) {
            return self.with(now, range, effects, |replica, ctx| {
                replica.replication.on_old_range(&replica.executor, range, copy, ctx);
            });
        }
        match copy {
            Some((archived, keyspace)) if archived.whole => self.install_archived(range, archived, keyspace),
            // The copy is partial. Delete it, so that the next restart does not find it either.
            Some(_) => self.shared.resources.archive.forget(range, now.instant, self.limits.archiving),
            // The next restart must find the damage too, or it would take the range for one that was never archived.
            None => _ = self.damaged.insert(range),
        }
        self.extend_retention(now);
        self.adopt_ranges(now, &[range], effects);
    }

    /// Stops loading those of these ranges that this store has yet to load. The archive keeps them
    /// until a full copy replaces them (guard G36).
    pub(super) fn cancel_loads(&mut self, now: Now, ranges: &[RangeId], effects: &mut Vec<Effect>) {
        let cancelled: Vec<RangeId> =
            ranges.iter().copied().filter(|range| self.pending_loads.ranges.remove(range)).collect();
        if cancelled.is_empty() {
            return;
        }
        if planted::is(Bug::OldCopyDropped) {
            cancelled
                .iter()
                .for_each(|range| self.shared.resources.archive.forget(*range, now.instant, self.limits.archiving));
        }
        effects.push(Effect::CancelRecall(cancelled.clone()));
        self.adopt_ranges(now, &cancelled, effects);
    }

    /// Installs a copy from the archive, before the range's chain is adopted. It serves nothing until the chain lists it.
    pub fn install_archived(&mut self, range: RangeId, archived: ArchivedCopy, keyspace: Keyspace) {
        if archived.whole && self.has_custody(range) {
            self.replicas.remove(range);
            self.replicas.insert(ShardReplica::from_archive(range, archived, keyspace));
        }
    }

    /// Extends the time for which copies loaded from the archive are kept even though no chain lists them.
    pub(super) fn extend_retention(&mut self, now: Now) {
        let Some(adoption) = &self.adoption else { return };
        let until = now.instant + adoption.published.dictionary.settings.repair_after * RETENTION_FACTOR;
        self.shared.env.retain_until = self.shared.env.retain_until.max(Some(until));
    }

    /// Drops the copies loaded from the archive that no chain needs, once their retention time has passed.
    pub(super) fn drop_obsolete_copies(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.shared.env.retain_until.is_none_or(|until| now.instant < until) {
            return;
        }
        self.shared.env.retain_until = None;
        let obsolete = self.replicas.shards().filter(|replica| replica.replication.is_obsolete(&self.shared.env));
        for id in obsolete.map(ShardReplica::id).collect::<Vec<_>>() {
            self.free(now, id.first_range(), effects);
        }
        let Some(dictionary) = self.shared.env.mesh.dictionary() else { return };
        let is_listed = |range: &RangeId| {
            let chain = dictionary.chains.get(usize::from(range.0));
            chain.is_some_and(|chain| chain.holders.iter().any(|replica| replica.node == self.config.me))
        };
        for range in self.damaged.extract_if(.., |range| !is_listed(range)) {
            if self.replicas.shard(range).is_none() {
                self.shared.resources.archive.forget(range, now.instant, self.limits.archiving);
            }
        }
    }

    /// Reports the last write of each copy to a commander that is looking for the newest one. A shard is left out if its epoch differs
    /// here, because the chain may have discarded the copy. It is also left out until this node's archive is loaded, and until the shared
    /// archive has been searched, where another node may have stored a newer copy.
    pub(super) fn report_copies(&mut self, now: Now, id: u64, shards: &[(RangeId, Epoch)], effects: &mut Vec<Effect>) {
        let Some(adoption) = self.adoption.clone() else {
            return effects.push(Effect::Recollected { id, copies: Vec::new(), health: CopyHealth::default() });
        };
        if self.shared.env.retain_until.is_some() {
            self.extend_retention(now);
        }
        let mut copies = Vec::new();
        let mut health = CopyHealth::default();
        let mut lookups = Vec::new();
        let mut loads = Vec::new();
        for (range, epoch) in shards.iter().copied() {
            let shard = adoption.published.dictionary.shard_with(range);
            let Some(chain) = chain_of(&adoption, range).filter(|chain| chain.epoch == epoch) else { continue };
            if !self.has_adopted(&shard) || self.salvage(shard.id(), chain, effects) {
                continue;
            }
            if self.replicas.shard_mut(range).is_some_and(|replica| replica.replication.load_old_ranges(&mut loads)) {
                continue;
            }
            let until =
                self.replicas.shard_mut(range).and_then(|replica| replica.replication.offer_copy(self.config.me));
            let known = self.shared_lookups.get(&shard.id()).filter(|lookup| lookup.epoch == epoch);
            if !self.limits.shared || known.is_some_and(|lookup| lookup.awaited.is_empty()) {
                copies.push((range, until));
                self.describe_health(&shard, chain, &mut health);
            } else if known.is_none() {
                lookups.extend(self.start_lookup(&shard, epoch, until.is_some()));
            }
        }
        if !loads.is_empty() {
            effects.push(Effect::Recall(loads));
        }
        if !lookups.is_empty() {
            effects.push(Effect::Salvage(lookups));
        }
        effects.push(Effect::Recollected { id, copies, health });
    }

    /// Adds what this node knows of a shard that it has served before its restart (guards D5 and D6).
    fn describe_health(&self, shard: &Shard, chain: &Chain, health: &mut CopyHealth) {
        let Some(former_self) = chain.serving().find(|replica| replica.node == self.config.me) else { return };
        if self.shared.env.mesh.feature_level() < FeatureLevel::RECOVERY_VERDICTS {
            return;
        }
        if former_self.incarnation >= self.intact_since || planted::is(Bug::PowerCutIgnored) {
            health.intact.push(shard.id().first_range());
        }
        match self.replicas.shard(shard.id()) {
            Some(replica) => health.damaged.extend(replica.replication.missing_ranges()),
            // Another worker may have tried to load the ranges, but all have the archive's metadata.
            None => {
                let had_writes = |range: &&RangeId| {
                    let stamp = self.pending_joins.archived_stamp(**range);
                    stamp
                        .is_some_and(|stamp| stamp != Stamp::default() && stamp.epoch >= shard.begun_of(**range, chain))
                };
                health.damaged.extend(shard.ranges().iter().filter(had_writes));
            }
        }
    }

    fn start_lookup(&mut self, shard: &Shard, epoch: Epoch, has_copy: bool) -> impl Iterator<Item = Lookup> {
        let awaited = shard.ranges().iter().copied().collect();
        self.shared_lookups.insert(shard.id(), SharedLookup { epoch, awaited, found: Vec::new() });
        let log = self.replicas.shard(shard.id()).map(|replica| &replica.replication).filter(|_| has_copy);
        shard.ranges().iter().map(move |&range| {
            let after = log.filter(|log| log.has_copy_of(range)).map(|log| log.log().stamp_of(range));
            Lookup { range, epoch, after }
        })
    }

    /// Collects the copies found in the shared archive. Once a shard has all, installs them as if they came from this node's own archive.
    pub(super) fn on_shared_copy(
        &mut self,
        now: Now,
        (range, epoch): (RangeId, Epoch),
        copy: Option<(ArchivedCopy, Keyspace)>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(adoption) = self.adoption.clone() else { return };
        let shard = adoption.published.dictionary.shard_with(range);
        // A lookup from an earlier epoch may miss the writes since then. If the shard has moved to a later epoch, its replicas have
        // newer data.
        let Some(chain) = chain_of(&adoption, range).filter(|chain| chain.epoch == epoch) else {
            return self.shared_lookups.retain(|_, lookup| lookup.epoch != epoch || !lookup.awaited.contains(&range));
        };
        let Some(lookup) = self.shared_lookups.get_mut(&shard.id()).filter(|it| it.epoch == epoch) else { return };
        lookup.awaited.remove(&range);
        // A copy from before the range last restarted empty does not count.
        let is_valid = |stamp: Stamp| stamp == Stamp::default() || stamp.epoch >= shard.begun_of(range, chain);
        let copy = copy.filter(|(archived, _)| archived.whole && is_valid(archived.applied));
        lookup.found.extend(copy.map(|(archived, keyspace)| (range, archived, keyspace)));
        if !lookup.awaited.is_empty() {
            return;
        }
        let found = std::mem::take(&mut lookup.found);
        // The later epoch may also be one that is not known here.
        if found.is_empty() || found.iter().any(|(_, archived, _)| archived.epoch > epoch) {
            return;
        }
        self.extend_retention(now);
        if self.replicas.shard(range).is_some() {
            // This node has an older copy, or was joining the chain when the serving replicas failed.
            return self.with(now, range, effects, |replica, ctx| {
                replica.replication.install_shared_copies(&mut replica.executor, found, ctx)
            });
        }
        for (range, archived, keyspace) in found {
            self.install_archived(range, archived, keyspace);
        }
        self.adopt_shard(now, &shard, &adoption, effects);
        self.with(now, range, effects, |replica, ctx| {
            // Retain the copy, because the shared archive is searched only once per epoch.
            replica.replication.retain_in(epoch);
            // The archive has the copy under another node's name, so store it as this node's too.
            shard.ranges().iter().for_each(|range| replica.replication.rearchive(&replica.executor, *range, ctx));
        });
    }
}
