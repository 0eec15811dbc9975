//! Recovery from archives: loads this node's own copies at startup, and other nodes' copies from a shared archive when a range has lost all
//! its replicas. A loaded copy serves nothing until a chain lists it, and is dropped if none does.

use std::collections::BTreeSet;

use super::{Effect, Store, chain_of, replica_in};
use crate::chain::{Context, RangeReplica};
use keyval_control::dictionary::Dictionary;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_types::{Epoch, Instant, Now, RangeId, Stamp};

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

/// The state of a lookup in the shared archive, for a range that lost all its replicas in `epoch`.
#[derive(Clone, Copy, Debug)]
pub(super) struct SharedLookup {
    epoch: Epoch,
    is_done: bool,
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
        let ranges: Vec<RangeId> = ranges.filter(|range| self.owns(*range)).collect();
        self.pending_loads.ranges.extend(ranges);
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
            return;
        }
        match copy.filter(|(archived, _)| archived.whole) {
            Some((archived, keyspace)) => self.install_archived(range, archived, keyspace),
            // The copy is unusable. Delete it, so that the next restart does not find it either.
            None => self.shared.archive.forget(range, now.instant, &self.limits),
        }
        let Some(adoption) = self.adoption.clone() else { return };
        self.extend_retention(now, &adoption.published.dictionary);
        let Some(chain) = chain_of(&adoption, range) else { return };
        self.adopt_chain(now, range, chain, &adoption.promises, effects);
    }

    /// Installs a copy from the archive, before the range's chain is adopted. It serves nothing until the chain lists it.
    pub fn install_archived(&mut self, range: RangeId, archived: ArchivedCopy, keyspace: Keyspace) {
        if !archived.whole || !self.owns(range) {
            return;
        }
        let place = usize::from(range.0);
        if self.replicas.len() <= place {
            self.replicas.resize_with(place + 1, || None);
        }
        let replica = RangeReplica::from_archive(range, archived, keyspace);
        self.replicas[place] = Some(Box::new(replica));
    }

    /// Extends the time for which copies loaded from the archive are kept even though no chain lists them.
    pub(super) fn extend_retention(&mut self, now: Now, dictionary: &Dictionary) {
        let until = now.instant + dictionary.settings.repair_after * RETENTION_FACTOR;
        self.shared.retain_until = self.shared.retain_until.max(Some(until));
    }

    /// Drops the copies loaded from the archive that no chain needs, once their retention time has passed.
    pub(super) fn drop_obsolete_copies(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.shared.retain_until.is_none_or(|until| now.instant < until) {
            return;
        }
        self.shared.retain_until = None;
        for range in self.ranges().collect::<Vec<_>>() {
            let ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
            if replica_in(&mut self.replicas, range).is_some_and(|replica| replica.replication.is_obsolete(&ctx)) {
                self.free(now, range, effects);
            }
        }
    }

    /// Reports the last write of each copy to a commander that is looking for the newest one. A range is left out if its epoch differs
    /// here, because the chain may have discarded the copy. It is also left out until this node's archive is loaded, and until the shared
    /// archive has been searched, where another node may have stored a newer copy.
    pub(super) fn report_copies(&mut self, now: Now, id: u64, ranges: &[(RangeId, Epoch)], effects: &mut Vec<Effect>) {
        let Some(adoption) = self.adoption.clone() else {
            return effects.push(Effect::Recollected { id, copies: Vec::new() });
        };
        if self.shared.retain_until.is_some() {
            self.extend_retention(now, &adoption.published.dictionary);
        }
        let (mut copies, mut lookups) = (Vec::new(), Vec::new());
        for (range, epoch) in ranges.iter().copied() {
            let is_known = chain_of(&adoption, range).is_some_and(|chain| chain.epoch == epoch);
            if !is_known || !self.owns(range) || self.pending_loads.contains(range) {
                continue;
            }
            let until = self.replica_mut(range).and_then(|replica| replica.replication.offer_copy());
            let known = self.shared_lookups.get(&range).filter(|lookup| lookup.epoch == epoch);
            if !self.limits.shared || known.is_some_and(|lookup| lookup.is_done) {
                copies.push((range, until));
            } else if known.is_none() {
                self.shared_lookups.insert(range, SharedLookup { epoch, is_done: false });
                lookups.push(Lookup { range, epoch, after: until });
            }
        }
        if !lookups.is_empty() {
            effects.push(Effect::Salvage(lookups));
        }
        effects.push(Effect::Recollected { id, copies });
    }

    /// Installs a copy found in the shared archive, as if it came from this node's own archive.
    pub(super) fn on_shared_copy(
        &mut self,
        now: Now,
        (range, epoch): (RangeId, Epoch),
        copy: Option<(ArchivedCopy, Keyspace)>,
        effects: &mut Vec<Effect>,
    ) {
        // A lookup from an earlier epoch may miss the writes since then.
        let requested = self.shared_lookups.get_mut(&range).filter(|lookup| lookup.epoch == epoch);
        let Some(lookup) = requested else { return };
        lookup.is_done = true;
        let (Some((archived, keyspace)), Some(adoption)) = (copy, self.adoption.clone()) else { return };
        let dictionary = &adoption.published.dictionary;
        // Ignore the copy if the range has moved to a later epoch, even one not known here, because its replicas then have newer
        // data. Also ignore it if the range has since restarted empty.
        let Some(chain) = chain_of(&adoption, range) else { return };
        if chain.epoch != epoch || archived.epoch > epoch || chain.predates_reset(archived.applied) {
            return;
        }
        self.extend_retention(now, dictionary);
        if self.replica(range).is_some() {
            // This node already has a replica, because it was joining the chain when the serving replicas failed.
            return self.with(now, range, effects, |replica, ctx| {
                replica.replication.install_shared_copy(&mut replica.execution, archived, keyspace, ctx)
            });
        }
        self.install_archived(range, archived, keyspace);
        // Retain the copy, because the shared archive is searched only once per epoch.
        self.replica_mut(range).into_iter().for_each(|replica| replica.replication.retain_in(epoch));
        self.adopt_chain(now, range, dictionary.chain(range), &adoption.promises, effects);
        // The archive has the copy under another node's name, so store it as this node's too.
        self.with(now, range, effects, RangeReplica::rearchive);
    }
}
