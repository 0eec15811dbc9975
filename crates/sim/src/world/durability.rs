//! Checks what survives the loss of all replicas of a range (guards D1 to D6 in docs/internals/protocol.md).
//!
//! - `durable`: a range that recovers from one of its last replicas has every acknowledged write. The one exception is a replica
//!   whose host has lost power while the range had other replicas, or was not meant to have any. So the last replica has
//!   synced each write that it acknowledges.
//! - `verdict`: a recovery that says that nothing was lost has lost nothing.
//! - `atomic`: no archive from which a range can recover lacks an intent of a transaction that another range has begun to apply.
//!   A series promises no atomicity. It is told apart by being applied before any anchor is probed.

use std::collections::{BTreeMap, BTreeSet};

use keyval_dictionary::Dictionary;
use keyval_engine::commands::cross_range::batch::{Action, Prepare, Resolve, items};
use keyval_engine::commands::cross_range::{Participants, record_name};
use keyval_engine::keyspace::Ledger;
use keyval_messages::cross_range::AttemptId;
use keyval_messages::ownership::{Cause, Chain};
use keyval_messages::request::{BatchKind, RangeOperation, RangeRequest};
use keyval_store::store::{Archiving, Progress};
use keyval_types::{Generation, NodeId, RangeId, Sequence, Stamp};

use super::{HostState, World};

/// What the rules remember.
#[derive(Debug, Default)]
pub(super) struct Durability {
    /// The last write that a head has acknowledged, for each range.
    acknowledged: BTreeMap<RangeId, (Generation, Sequence)>,
    /// The last write that a head has acknowledged as the only replica of a range that should have several, with that head.
    acknowledged_alone: BTreeMap<RangeId, (NodeId, (Generation, Sequence))>,
    /// The version of the dictionary since which the mesh has had the settings and the drones for several replicas.
    expects_replicas_since: Option<u64>,
    /// The anchors of each attempt that has been asked to prepare and not to end, with their generations at that time.
    prepared: BTreeMap<AttemptId, Vec<(RangeId, Generation)>>,
    /// Those of them whose anchors have been probed.
    probed: BTreeSet<AttemptId>,
}

impl World {
    fn place_of(&self, node: NodeId) -> Option<&HostState> {
        self.places.iter().find(|place| place.disk.identity().is_some_and(|identity| identity.node == node))
    }

    /// Notes that a head has replied, and so may have acknowledged all writes of its shard that are clean.
    pub(super) fn note_acknowledged(&mut self, range: RangeId, progress: Progress) {
        let known = self.durability.acknowledged.entry(range).or_default();
        *known = (*known).max((progress.generation, progress.clean));
        // Until the last replica has acknowledged a write alone, its host and the one before count as failing together.
        if progress.applied == (Stamp { epoch: progress.epoch, sequence: progress.clean })
            && let Some(chain) = self.newest_chain(range).filter(|chain| chain.epoch == progress.epoch)
            && chain.serving().count() == 1
            && self.durability.expects_replicas_since.is_some_and(|since| since <= chain.changed.0)
        {
            let head = chain.holders[0].node;
            self.durability.acknowledged_alone.insert(range, (head, (progress.generation, progress.clean)));
            if let Some(synced) = self.last_synced(head, range).filter(|synced| *synced < progress.clean) {
                let what = format!(
                    "the last replica of range {range} acknowledges {}, and has synced {synced}",
                    progress.clean
                );
                self.checkers.violate(self.queue.now(), "durable", what);
            }
        }
    }

    /// The last write of a range's shard that a node's own archive has.
    fn last_synced(&self, node: NodeId, range: RangeId) -> Option<Sequence> {
        let place = self.place_of(node).filter(|place| !place.spec.limits.shared)?;
        let shard = place.node.as_ref()?.store_of(range).dictionary()?.shard_with(range);
        let synced = shard.ranges().iter().map(|range| Some(place.archive.copy(*range)?.0.applied.sequence));
        synced.collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Notes the settings of a new dictionary, after its chains have been checked.
    pub(super) fn note_expected_replicas(&mut self, dictionary: &Dictionary) {
        let since = &mut self.durability.expects_replicas_since;
        let expects = dictionary.settings.factor > 1 && dictionary.drones().count() > 1;
        *since = expects.then(|| since.unwrap_or(dictionary.version.0));
    }

    /// Checks the recovery that has led from `before` to `chain`. Returns whether it must have kept every acknowledged write.
    pub(super) fn check_recovery(&mut self, range: RangeId, before: &Chain, chain: &Chain) -> bool {
        let Cause::Recalled { from, lost, damaged, is_intact } = &chain.cause else { return false };
        let Some(place) = self.place_of(*from) else { return false };
        let has_served = before.serving().find(|replica| replica.node == *from).filter(|_| lost.contains(from));
        let has_kept_power = has_served.is_some_and(|replica| replica.incarnation >= place.rings.intact_since);
        let acknowledged = self.durability.acknowledged.get(&range).copied();
        let alone = self.durability.acknowledged_alone.get(&range).filter(|(head, _)| head == from);
        let (rule, promised) = match (has_kept_power, *is_intact) {
            (true, _) => ("durable", acknowledged),
            (false, true) => ("verdict", acknowledged),
            (false, false) => ("durable", alone.filter(|_| has_served.is_some()).map(|(_, write)| *write)),
        };
        if let Some(recovered) = place.node.as_ref().and_then(|node| node.store_of(range).progress(range))
            && let Some((generation, promised)) = promised
            && generation == before.generation
            && recovered.applied.sequence < promised
            && recovered.applied != Stamp::default()
            && damaged.is_empty()
        {
            let what = format!(
                "range {range} acknowledged writes up to {promised}, but has recovered only {}: {chain:?}",
                recovered.applied
            );
            self.checkers.violate(self.queue.now(), rule, what);
        }
        has_kept_power || *is_intact
    }

    /// Follows a request of a coordinator.
    pub(super) fn check_intents(&mut self, request: &RangeRequest) {
        let RangeOperation::Batch(kind, payload) = &request.operation else { return };
        for item in items(payload) {
            if *kind == BatchKind::Prepare
                && let Some(prepare) = Prepare::parse(item)
                && let Some(participants) = Participants::parse(prepare.participants)
            {
                let with_generation = |anchor| Some((anchor, self.newest_chain(anchor)?.generation));
                let anchors = participants.anchors.iter().filter_map(with_generation).collect();
                self.durability.prepared.entry(prepare.id).or_insert(anchors);
            } else if *kind == BatchKind::Resolve
                && let Some(Resolve { action: Action::Probe, id, .. }) = Resolve::parse(item)
            {
                self.durability.probed.insert(id);
            } else if *kind == BatchKind::Resolve
                && let Some(Resolve { action: action @ (Action::Apply | Action::Abort), id, .. }) = Resolve::parse(item)
                && let Some(anchors) = self.durability.prepared.remove(&id)
                && self.durability.probed.remove(&id)
                && action == Action::Apply
                && let Some(what) = anchors.into_iter().find_map(|anchor| self.find_unsynced_intent(id, anchor))
            {
                self.checkers.violate(self.queue.now(), "atomic", what);
            }
        }
    }

    /// Describes a serving replica whose archive has neither the intent of an attempt nor its outcome. A recovery may ask to apply an
    /// attempt that has just been cancelled, which the fence then refuses.
    fn find_unsynced_intent(&self, id: AttemptId, (anchor, generation): (RangeId, Generation)) -> Option<String> {
        let chain = self.newest_chain(anchor).filter(|chain| chain.generation == generation)?;
        let places = chain.serving().filter_map(|replica| self.place_of(replica.node));
        places.filter(|place| place.spec.limits.archiving != Archiving::Off).find_map(|place| {
            let has = |table| {
                place.archive.copy(anchor).is_some_and(|(_, keys)| keys.ledger_get(table, &record_name(id)).is_some())
            };
            (![Ledger::Intents, Ledger::Decisions, Ledger::Fences].into_iter().any(has)).then(|| {
                format!(
                    "{id:?} is applied, but a power cut would take its intent in range {anchor} from {}",
                    place.name
                )
            })
        })
    }
}
