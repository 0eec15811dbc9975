//! Copies of earlier lives: what a node's archive had when its process began, and what a shared one has of ranges that nobody holds any
//! more. They are unread until a chain wants them, and forgotten if none does.

use std::collections::BTreeSet;

use super::{Effect, Store, chain_of, held};
use crate::chain::{Context, RangeReplica};
use crate::dictionary::Dictionary;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::Archived;
use keyval_types::{Epoch, Instant, Now, RangeId, Stamp};

/// For so many `replication.repair_after`s after a start copies of the life before are kept: what was given to others meanwhile
/// may soon come back.
const RECALLED: u32 = 4;

/// What a shared archive is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lookup {
    /// Of which range.
    pub range: RangeId,
    /// In which epoch it stands.
    pub epoch: Epoch,
    /// The last write of the copy that is here already: an older one is of no use.
    pub after: Option<Stamp>,
}

/// A range that ended in this epoch, as far as a shared archive was asked for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Salvage {
    epoch: Epoch,
    is_over: bool,
}

/// Copies that the archive had when this life began, and that are still to be read.
#[derive(Clone, Debug, Default)]
pub(super) struct Unread {
    ranges: BTreeSet<RangeId>,
    /// Whether the archive was asked for them.
    is_asked: bool,
}

impl Unread {
    pub fn contains(&self, range: RangeId) -> bool {
        self.ranges.contains(&range)
    }

    /// The archive is asked at once.
    pub fn deadline(&self) -> Option<Instant> {
        (!self.is_asked && !self.ranges.is_empty()).then_some(Instant(0))
    }
}

impl Store {
    /// The archive has copies of these, which are read while this node takes part in the mesh already. Whatever the mesh has agreed on
    /// such a range is heard here when its copy has been read: until then this node is as one that has not heard of it.
    pub fn expect(&mut self, ranges: impl Iterator<Item = RangeId>) {
        let ranges: Vec<RangeId> = ranges.filter(|range| self.owns(*range)).collect();
        self.unread.ranges.extend(ranges);
    }

    /// All nodes read in the order of the ranges, so that all who had one have read it at about the same time.
    pub(super) fn read_archive(&mut self, effects: &mut Vec<Effect>) {
        if self.unread.deadline().is_some() {
            self.unread.is_asked = true;
            effects.push(Effect::Recall(self.unread.ranges.iter().copied().collect()));
        }
    }

    /// What the archive has of a range was read, and the range is adopted as it stands now.
    pub(super) fn on_recalled(
        &mut self,
        now: Now,
        range: RangeId,
        copy: Option<(Archived, Keyspace)>,
        effects: &mut Vec<Effect>,
    ) {
        if !self.unread.ranges.remove(&range) {
            return;
        }
        match copy.filter(|(archived, _)| archived.whole) {
            Some((archived, keyspace)) => self.recall(range, archived, keyspace),
            // The next life is not to find it either.
            None => self.around.keeping.forget(range, now.instant, &self.limits),
        }
        let Some(adoption) = self.adoption.clone() else { return };
        self.expect_recall(now, &adoption.published.dictionary);
        let Some(chain) = chain_of(&adoption, range) else { return };
        self.adopt_chain(now, range, chain, &adoption.promises, effects);
    }

    /// Takes what the archive had of a range when this life began, before its chain is adopted. Nobody reads it until that wants it.
    pub fn recall(&mut self, range: RangeId, archived: Archived, keyspace: Keyspace) {
        if !archived.whole || !self.owns(range) {
            return;
        }
        let place = usize::from(range.0);
        if self.replicas.len() <= place {
            self.replicas.resize_with(place + 1, || None);
        }
        let replica = RangeReplica::recalled(range, archived, keyspace);
        self.replicas[place] = Some(Box::new(replica));
    }

    /// What is told of now may be wanted in a while.
    pub(super) fn expect_recall(&mut self, now: Now, dictionary: &Dictionary) {
        let until = now.instant + dictionary.settings.repair_after * RECALLED;
        self.around.recall_until = self.around.recall_until.max(Some(until));
    }

    /// Copies of an earlier life that no chain has wanted by now are of no use any more.
    pub(super) fn forget_recalled(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.around.recall_until.is_none_or(|until| now.instant < until) {
            return;
        }
        self.around.recall_until = None;
        for range in self.ranges().collect::<Vec<_>>() {
            let ctx = Context { now, around: &mut self.around, effects, expected: 1 };
            if held(&mut self.replicas, range).is_some_and(|replica| replica.is_useless(&ctx)) {
                self.free(now, range, effects);
            }
        }
    }

    /// Which write each copy ends with, for a commander that looks for the newest. Of an epoch that is not known here yet nothing
    /// is said: the copy may be one that the chain has given up. Nor before a shared archive was asked: whatever this node has kept, another
    /// may have kept more, nor before this node's own was read.
    pub(super) fn on_recollect(&mut self, now: Now, id: u64, ranges: &[(RangeId, Epoch)], effects: &mut Vec<Effect>) {
        let Some(adoption) = self.adoption.clone() else {
            return effects.push(Effect::Recollected { id, copies: Vec::new() });
        };
        if self.around.recall_until.is_some() {
            self.expect_recall(now, &adoption.published.dictionary);
        }
        let (mut copies, mut lookups) = (Vec::new(), Vec::new());
        for (range, epoch) in ranges.iter().copied() {
            let is_known = chain_of(&adoption, range).is_some_and(|chain| chain.epoch == epoch);
            if !is_known || !self.owns(range) || self.unread.contains(range) {
                continue;
            }
            let until = self.replica_mut(range).and_then(RangeReplica::name);
            let known = self.salvages.get(&range).filter(|salvage| salvage.epoch == epoch);
            if !self.limits.shared || known.is_some_and(|salvage| salvage.is_over) {
                copies.push((range, until));
            } else if known.is_none() {
                self.salvages.insert(range, Salvage { epoch, is_over: false });
                lookups.push(Lookup { range, epoch, after: until });
            }
        }
        if !lookups.is_empty() {
            effects.push(Effect::Salvage(lookups));
        }
        effects.push(Effect::Recollected { id, copies });
    }

    /// What a shared archive has of a range that nobody serves: it is a copy of an earlier life here, as if it had been this node's.
    pub(super) fn on_salvaged(
        &mut self,
        now: Now,
        (range, epoch): (RangeId, Epoch),
        copy: Option<(Archived, Keyspace)>,
        effects: &mut Vec<Effect>,
    ) {
        // One that was asked for in an earlier epoch knows nothing of what was written since.
        let asked = self.salvages.get_mut(&range).filter(|salvage| salvage.epoch == epoch);
        let Some(salvage) = asked else { return };
        salvage.is_over = true;
        let (Some((archived, keyspace)), Some(adoption)) = (copy, self.adoption.clone()) else { return };
        let dictionary = &adoption.published.dictionary;
        // The range has gone on meanwhile, which this node may not know yet, and whoever serves it has more; or what this has was agreed to be
        // lost.
        let Some(chain) = chain_of(&adoption, range) else { return };
        if chain.epoch != epoch || archived.epoch > epoch || chain.has_lost(archived.applied) {
            return;
        }
        self.expect_recall(now, dictionary);
        if self.replica(range).is_some() {
            // It was to get its copy from those who are gone.
            return self.with(now, range, effects, |replica, ctx| replica.salvage(archived, keyspace, ctx));
        }
        self.recall(range, archived, keyspace);
        // The archive is not asked twice in one epoch.
        self.replica_mut(range).into_iter().for_each(|replica| replica.keep_in(epoch));
        self.adopt_chain(now, range, dictionary.chain(range), &adoption.promises, effects);
        // The archive has it as another node's.
        self.with(now, range, effects, RangeReplica::keep_anew);
    }
}
