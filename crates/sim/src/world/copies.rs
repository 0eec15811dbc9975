//! Checks full copies by the messages of their two ends (guards G35 and G36 in docs/internals/protocol.md).
//!
//! - `old_copies`: a joiner that had a complete copy has one of each range throughout a full copy,
//!   unless it has a memory limit.
//! - `rewinds`: a source begins no full copy for a joiner whose log has parted from its own within
//!   the backlog, unless it has tried a rewind. A rewound joiner with the source's last write has its data.

use std::collections::BTreeMap;

use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_messages::node::NodeMessage;
use keyval_store::inspection::{has_memory_limit, is_divergent, keeps_shard};
use keyval_store::store::Store;
use keyval_types::{Epoch, NodeId, RangeId, Stamp};

use super::World;
use crate::network::Host;

/// The latest join of each node to each shard.
#[derive(Debug, Default)]
pub(super) struct Joins(BTreeMap<(NodeId, RangeId), Join>);

#[derive(Clone, Copy, Debug)]
struct Join {
    epoch: Epoch,
    /// The receiver of the joiner's first `Hello`, and the stamp in it.
    predecessor: NodeId,
    applied: Stamp,
    has_old_copy: bool,
    is_rewind_tried: bool,
}

impl World {
    /// Looks at a message that a node is sending.
    pub(super) fn check_transfers(&mut self, from: Host, to: NodeId, message: &NodeMessage) {
        match message {
            NodeMessage::Chain(frame) => {
                self.check_sound_source(from, to, frame);
                if let Some((checker, what)) = self.find_copy_violation(from, to, frame) {
                    self.checkers.violate(self.queue.now(), checker, what);
                }
            }
            NodeMessage::Rewind(frame) => {
                self.joins.0.entry((to, frame.shard.first_range())).and_modify(|join| join.is_rewind_tried = true);
            }
            _ => {}
        }
    }

    fn find_copy_violation(&mut self, from: Host, to: NodeId, frame: &ChainFrame) -> Option<(&'static str, String)> {
        let &ChainFrame { range, epoch, ref message } = frame;
        if matches!(message, ChainMessage::Forward { .. }) {
            return None;
        }
        let node = self.places[from.0].node.as_ref()?;
        let (me, _) = node.me();
        let store = node.store_of(range);
        if store.chain(range)?.epoch != epoch {
            return None;
        }
        let joiner = if frame.is_bulk() { to } else { me };
        let join = self.joins.0.get_mut(&(joiner, range)).filter(|join| join.epoch == epoch);
        match (message, join) {
            (&ChainMessage::Hello { applied, .. }, None) => {
                let has_old_copy = keeps_shard(store, range) && !has_memory_limit(store);
                self.joins.0.insert(
                    (me, range),
                    Join { epoch, predecessor: to, applied, has_old_copy, is_rewind_tried: false },
                );
                None
            }
            (ChainMessage::Received { .. }, Some(join)) => {
                let is_dropped = join.has_old_copy && !has_memory_limit(store) && !keeps_shard(store, range);
                is_dropped
                    .then(|| ("old_copies", format!("{me:?} has dropped its copy of shard {range} for a full copy")))
            }
            (ChainMessage::Chunk { part: 0, .. } | ChainMessage::Records { part: 0, .. }, Some(join)) => {
                // Any other replica is only ever asked for a full copy (guard H7).
                let is_needless =
                    me == join.predecessor && !join.is_rewind_tried && is_divergent(store, range, join.applied);
                is_needless
                    .then(|| ("rewinds", format!("{to:?} gets a full copy of shard {range} at {}", join.applied)))
            }
            // Clients soon overwrite the keys that differ, so the periodic comparison would often be too late.
            (ChainMessage::Ack { .. }, Some(join)) if join.is_rewind_tried => {
                let mut nodes = self.places.iter().filter_map(|place| place.node.as_ref());
                let source = nodes.find(|node| node.me().0 == to)?.store_of(range);
                let position = |store: &Store| store.progress(range).map(|it| (it.epoch, it.applied));
                if position(store) != position(source) {
                    return None;
                }
                let shard = store.dictionary()?.shard_with(range);
                let differing = shard.ranges().iter().find(|range| store.digest(**range) != source.digest(**range))?;
                Some(("rewinds", format!("range {differing} differs on {me:?} and {to:?} after a rewind")))
            }
            _ => None,
        }
    }
}
