//! Keeps a joiner from waiting for an archive that is of no use to it.
//!
//! A store adopts a shard only once its ranges are loaded, which can take minutes. If the chain
//! lists the node as a joiner meanwhile, the store sends the source a `Hello` with the stamp that
//! the archive's metadata promises. A source whose backlog reaches that far answers with a probe,
//! or offers a rewind, and the loading goes on. Any other source begins a full copy. The store then
//! cancels the loading, and keeps the copy's first messages until the shard is adopted. Flow control
//! bounds their number.

use std::collections::BTreeMap;

use keyval_dictionary::Shard;
use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_messages::ownership::Chain;
use keyval_types::{Epoch, Incarnation, Instant, NodeId, Now, RangeId, ShardId, Stamp};

use super::{Effect, Store, chain_of};
use crate::chain::position_in;

/// The shards that this node is to join, and is still loading from its archive.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingJoins {
    /// The metadata of all ranges that the archive had at startup.
    archived: BTreeMap<RangeId, ArchivedCopy>,
    by_shard: BTreeMap<ShardId, PendingJoin>,
    /// When the sources are next asked. That is repeated, because their backlogs move on.
    ask_at: Option<Instant>,
}

#[derive(Clone, Debug)]
struct PendingJoin {
    epoch: Epoch,
    source: (NodeId, Incarnation),
    /// The stamp of the archived copy. None if the copy is inexact.
    stamp: Option<Stamp>,
    /// Whether the source has sent writes or a copy. Asking again would make it repeat them.
    is_answered: bool,
    /// The messages of a full copy so far.
    frames: Vec<ChainFrame>,
}

impl PendingJoins {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_shard.is_empty()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.ask_at
    }

    /// The stamp that the archive had for a range at startup, whether or not its keys are intact.
    pub fn archived_stamp(&self, range: RangeId) -> Option<Stamp> {
        self.archived.get(&range).filter(|copy| copy.whole).map(|copy| copy.applied)
    }

    /// The stamp at which the shard's log continues once its ranges are loaded (guard S5).
    fn stamp_of(&self, shard: &Shard) -> Option<Stamp> {
        let mut highest = Stamp::default();
        let mut is_at_base = true;
        for range in shard.ranges() {
            let copy =
                self.archived.get(range).filter(|copy| copy.whole && !Shard::is_incomplete_stamp(copy.applied))?;
            highest = highest.max(copy.applied);
            is_at_base &= Some(copy.applied) == shard.seal_of(*range);
        }
        Some(if is_at_base { shard.base() } else { highest })
    }
}

impl Store {
    /// Passes the metadata of the ranges of [`Store::expect_archived`], including those of other workers.
    /// The archive has every write that the node has acknowledged from the incarnation `intact_since` on.
    pub fn describe_archive(&mut self, copies: BTreeMap<RangeId, ArchivedCopy>, intact_since: Incarnation) {
        self.intact_since = intact_since;
        self.pending_joins.archived = copies;
    }

    /// Notes that a shard with this chain cannot be adopted yet.
    pub(super) fn defer_join(&mut self, now: Now, shard: &Shard, chain: &Chain) {
        let joins = &mut self.pending_joins;
        if joins.by_shard.get(&shard.id()).is_some_and(|join| join.epoch == chain.epoch) {
            return;
        }
        let position = position_in(chain, self.config.me, self.config.incarnation);
        let Some(position) = position.filter(|it| *it > 0 && !chain.holders[*it].state.serves()) else { return };
        if !shard.ranges().iter().any(|range| joins.archived.contains_key(range)) {
            return;
        }
        let source = &chain.holders[position - 1];
        let join = PendingJoin {
            epoch: chain.epoch,
            source: (source.node, source.incarnation),
            stamp: joins.stamp_of(shard),
            is_answered: false,
            frames: Vec::new(),
        };
        joins.by_shard.insert(shard.id(), join);
        joins.ask_at.get_or_insert(now.instant + self.shared.env.mesh.timing().heartbeat_interval());
    }

    /// Asks the sources whether the archived copies can catch up, if that is due.
    pub(super) fn ask_sources(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let joins = &mut self.pending_joins;
        if joins.ask_at.take_if(|at| *at <= now.instant).is_none() {
            return;
        }
        let Some(adoption) = &self.adoption else { return };
        joins
            .by_shard
            .retain(|id, join| chain_of(adoption, id.first_range()).is_some_and(|chain| chain.epoch == join.epoch));
        if !joins.is_empty() {
            joins.ask_at = Some(now.instant + self.shared.env.mesh.timing().failure_timeout);
        }
        let mut incomplete = Vec::new();
        for (id, join) in joins.by_shard.iter().filter(|(_, join)| !join.is_answered) {
            let Some(applied) = join.stamp else {
                incomplete.push(*id);
                continue;
            };
            let message = ChainMessage::Hello { applied, refused: 0 };
            effects.push(Effect::Send {
                to: join.source.0,
                frame: ChainFrame { range: id.first_range(), epoch: join.epoch, message },
            });
        }
        incomplete.into_iter().for_each(|id| self.discard_archived(now, id, effects));
    }

    /// Handles a replication message while some joins are pending.
    #[cold]
    pub(super) fn on_frame_while_loading(
        &mut self,
        now: Now,
        sender: (NodeId, Incarnation),
        frame: ChainFrame,
        effects: &mut Vec<Effect>,
    ) {
        let Some(dictionary) = self.shared.env.mesh.dictionary() else { return };
        let id = dictionary.shard_of(frame.range);
        let is_current = dictionary.chains.get(id.index()).is_some_and(|chain| chain.epoch == frame.epoch);
        let join = self.pending_joins.by_shard.get_mut(&id);
        let Some(join) = join.filter(|join| is_current && join.epoch == frame.epoch && join.source == sender) else {
            return self.on_frame(now, sender, frame, effects);
        };
        if frame.is_bulk() {
            join.is_answered = true;
            join.frames.push(frame);
            if join.frames.len() == 1 {
                self.discard_archived(now, id, effects);
            }
        }
    }

    /// The ranges of a shard that this node joins without having loaded them, with their stamps in
    /// the archive. They are its old copy.
    pub(super) fn unloaded_ranges(&self, shard: &Shard, chain: &Chain) -> Vec<(RangeId, Stamp)> {
        let joins = &self.pending_joins;
        let is_joiner = chain.replica(self.config.me, self.config.incarnation).is_some_and(|it| !it.state.serves());
        if !is_joiner || !joins.by_shard.contains_key(&shard.id()) || planted::is(Bug::OldCopyDropped) {
            return Vec::new();
        }
        let unloaded = shard.ranges().iter().filter(|range| self.replicas.shard(**range).is_none());
        let archived =
            unloaded.filter_map(|range| Some((*range, joins.archived.get(range).filter(|it| it.whole)?.applied)));
        archived
            .filter(|(range, stamp)| *stamp == Stamp::default() || stamp.epoch >= shard.begun_of(*range, chain))
            .collect()
    }

    /// Hands a shard that was just adopted the messages that have waited for it.
    pub(super) fn finish_join(&mut self, now: Now, id: ShardId, effects: &mut Vec<Effect>) {
        let Some(join) = self.pending_joins.by_shard.remove(&id) else { return };
        join.frames.into_iter().for_each(|frame| self.on_frame(now, join.source, frame, effects));
    }

    /// Has all workers stop loading the ranges of a shard.
    fn discard_archived(&mut self, now: Now, id: ShardId, effects: &mut Vec<Effect>) {
        let Some(shard) = self.shared.env.mesh.dictionary().map(|dictionary| dictionary.shard_with(id)) else { return };
        self.cancel_loads_elsewhere(shard.ranges());
        self.cancel_loads(now, shard.ranges(), effects);
    }
}
