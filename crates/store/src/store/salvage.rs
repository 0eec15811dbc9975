//! Fetches the ranges that are damaged in this node's archive from the other last replicas of their shard (guard D5 in
//! docs/internals/protocol.md).
//!
//! This happens only while the shard has no serving replica, so the copies do not change. The store asks for one part at a time, and
//! offers its own copy to the commander once it has each range or every other replica lacks it. The commander repeats its query
//! until then, and each query repeats a request that may have been lost.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_engine::keyspace::{Keyspace, RecordKey};
use keyval_messages::ownership::Chain;
use keyval_messages::rewind::{RangePart, RewindFrame, RewindMessage};
use keyval_types::{Epoch, FeatureLevel, NodeId, Now, RangeId, ShardId, Stamp};

use super::{Effect, Store, chain_of};

/// The search of one shard for its missing ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct Salvage {
    epoch: Epoch,
    /// The ranges that the other replicas lack too.
    lacking: BTreeSet<(RangeId, NodeId)>,
    fetch: Option<Fetch>,
}

/// A range that is arriving.
#[derive(Clone, Debug)]
struct Fetch {
    range: RangeId,
    source: NodeId,
    /// The range's stamp at the source, once a part has arrived.
    stamp: Option<Stamp>,
    /// The last record so far, and whether it is an element.
    after: Option<(Bytes, bool)>,
    keyspace: Keyspace,
}

impl Store {
    /// Asks for the next part of a missing range. Returns false if there is nothing to ask for.
    pub(super) fn salvage(&mut self, shard: ShardId, chain: &Chain, effects: &mut Vec<Effect>) -> bool {
        let env = &self.shared.env;
        let (Some(dictionary), Some(replica)) = (env.mesh.dictionary(), self.replicas.shard(shard)) else {
            return false;
        };
        let last_replicas = || chain.serving().map(|replica| replica.node);
        if env.limits.shared
            || env.mesh.feature_level() < FeatureLevel::RECOVERY_VERDICTS
            || last_replicas().all(|node| node != env.me)
        {
            return false;
        }
        let salvage = self.salvages.entry(shard).or_default();
        if salvage.epoch != chain.epoch {
            *salvage = Salvage { epoch: chain.epoch, ..Salvage::default() };
        }
        let sources = || last_replicas().filter(|node| *node != env.me && dictionary.member(*node).is_some());
        let mut wanted =
            replica.replication.missing_ranges().flat_map(|range| sources().map(move |node| (range, node)));
        let Some((range, source)) = wanted.find(|request| !salvage.lacking.contains(request)) else {
            salvage.fetch = None;
            return false;
        };
        salvage.fetch.take_if(|fetch| (fetch.range, fetch.source) != (range, source));
        let start = || Fetch { range, source, stamp: None, after: None, keyspace: Keyspace::new() };
        let message = RewindMessage::ReadRange { range, after: salvage.fetch.get_or_insert_with(start).after.clone() };
        effects.push(Effect::SendRewind { to: source, frame: RewindFrame { shard, epoch: chain.epoch, message } });
        true
    }

    /// Sends another replica the next part of a range, once this node has loaded its archive.
    pub(super) fn on_read_range(
        &mut self,
        asker: NodeId,
        (shard, epoch): (ShardId, Epoch),
        (range, after): (RangeId, Option<(Bytes, bool)>),
        effects: &mut Vec<Effect>,
    ) {
        let Some(adoption) = &self.adoption else { return };
        if chain_of(adoption, range).is_none_or(|chain| chain.epoch != epoch)
            || !self.has_adopted(&adoption.published.dictionary.shard_with(range))
        {
            return;
        }
        let mut part = RangePart { range, after, stamp: None, records: Vec::new(), next: None };
        if let Some(copy) = self.replica(range).filter(|copy| copy.replication.has_copy_of(range)) {
            let after = part.after.clone().map(|(key, is_element)| RecordKey { key, is_element });
            let records = copy.keyspace().records(after.as_ref(), self.limits.chunk_bytes);
            part.stamp = Some(copy.replication.log().stamp_of(range));
            part.next = records.last_key().filter(|_| !records.is_last).map(|last| (last.key, last.is_element));
            part.records = records.changes;
        }
        let message = RewindMessage::RangePart(Box::new(part));
        effects.push(Effect::SendRewind { to: asker, frame: RewindFrame { shard, epoch, message } });
    }

    pub(super) fn on_range_part(
        &mut self,
        now: Now,
        source: NodeId,
        (shard, epoch): (ShardId, Epoch),
        part: RangePart,
        effects: &mut Vec<Effect>,
    ) {
        let range = part.range;
        let chain = self.adoption.as_ref().and_then(|adoption| chain_of(adoption, range));
        let Some(chain) = chain.filter(|chain| chain.epoch == epoch).cloned() else { return };
        let Some(salvage) = self.salvages.get_mut(&shard).filter(|salvage| salvage.epoch == epoch) else { return };
        let is_expected = |fetch: &mut Fetch| (fetch.range, fetch.source, &fetch.after) == (range, source, &part.after);
        let Some(mut fetch) = salvage.fetch.take_if(is_expected) else { return };
        if part.stamp.is_none() {
            salvage.lacking.insert((range, source));
        } else if fetch.stamp.is_none() || fetch.stamp == part.stamp {
            fetch.keyspace.tick(now.instant.seconds());
            part.records.iter().for_each(|record| fetch.keyspace.apply(record));
            if part.next.is_some() {
                salvage.fetch = Some(Fetch { stamp: part.stamp, after: part.next, ..fetch });
            } else {
                // The archive's metadata tells which write the damaged range had.
                let stamp = part.stamp.filter(|stamp| self.pending_joins.archived_stamp(range) == Some(*stamp));
                self.with(now, range, effects, |replica, ctx| {
                    replica.replication.install_range(&mut replica.executor, (range, stamp), fetch.keyspace, ctx);
                });
            }
        }
        self.salvage(shard, &chain, effects);
    }
}
