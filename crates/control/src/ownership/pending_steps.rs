//! What one pass of the commander's reconciliation loop has found to do.

use std::collections::{BTreeMap, BTreeSet};

use keyval_messages::ownership::{Cause, SetChain};
use keyval_types::{Epoch, NodeId, RangeId, ShardId};

use super::steps::{Urgency, WaitReason};
use keyval_dictionary::Dictionary;

/// The next steps of all shards, grouped by kind.
#[derive(Default)]
pub(super) struct PendingSteps {
    pub changes: Vec<(Urgency, SetChain)>,
    pub joins: Vec<Join>,
    /// The ranges to query each node about.
    pub ask: BTreeMap<(QueryKind, NodeId), Vec<(ShardId, Epoch)>>,
    /// The heads to pause (park) for a hand-over: range, epoch, current head and next head.
    pub park: Vec<(ShardId, Epoch, NodeId, NodeId)>,
    /// The shards that are ready for the split that they need.
    pub splits: Vec<ShardId>,
    /// The shards that are at their target and ready for a merge.
    pub mergeable: Vec<ShardId>,
    /// The number of ranges that wait for each reason.
    pub waiting: BTreeMap<WaitReason, usize>,
    /// The number of shards whose joiner has not caught up.
    pub loading: usize,
    /// The ranges that are being repaired or moved, and need neither an operator nor an absent node to finish.
    pub moving: BTreeSet<RangeId>,
    /// Ranges that wait for a node to return, or for an operator.
    pub stuck: BTreeSet<RangeId>,
    /// Some range needs an urgent chain change, possibly after a remaining replica has confirmed that it serves the range.
    pub urgent: bool,
    /// Some moving range is under-replicated.
    pub under_replicated: bool,
}

/// What the commander asks replicas before it changes a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueryKind {
    /// Whether the replica serves the ranges, which must be confirmed before another replica is dropped (guard G19 in
    /// docs/internals/protocol.md).
    Vouch,
    /// Which copies the node has of ranges that have lost all serving replicas.
    Recollect,
}

/// A pending change that adds a replica to a range.
pub(super) struct Join {
    /// The range is under-replicated, or will be once the draining nodes have left.
    pub lacks: bool,
    /// The copy is made only if it fits the joiner's memory.
    pub needs_room: bool,
    /// The number of serving replicas that are neither draining nor restarting.
    pub copies: usize,
    pub change: SetChain,
}

impl PendingSteps {
    pub fn ask(&mut self, kind: QueryKind, by: impl Iterator<Item = NodeId>, shard: (ShardId, Epoch)) {
        by.for_each(|node| self.ask.entry((kind, node)).or_default().push(shard));
    }

    /// Whether a pending change repairs an under-replicated range, or completes a hand-over for which a head has paused. Other
    /// changes wait for the next batch (`Pacer::round_interval`).
    pub fn has_blocking_change(&self, dictionary: &Dictionary) -> bool {
        let lacks = |change: &SetChain| dictionary.is_under_replicated(dictionary.chain(change.range));
        let hands_over = |change: &SetChain| matches!(change.cause, Cause::HandedOver { .. });
        let presses = |(_, change): &(Urgency, SetChain)| hands_over(change) || lacks(change);
        self.changes.iter().any(presses) || self.joins.iter().any(|join| lacks(&join.change))
    }

    pub fn has_urgent_change(&self) -> bool {
        self.changes.iter().any(|(urgency, _)| *urgency < Urgency::Progress)
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
            && self.joins.is_empty()
            && self.ask.is_empty()
            && self.park.is_empty()
            && self.waiting.is_empty()
    }
}

/// Whether a chain change promotes a joining replica from loading to serving.
pub(super) fn promotes(change: &SetChain) -> bool {
    matches!(change.cause, Cause::CaughtUp(_))
}
