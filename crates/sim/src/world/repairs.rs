//! Checks how shards are repaired while one node is sick (guards H6 and H7 in docs/internals/protocol.md).
//!
//! - `catch_up_first`: while a shard lacks a copy, a replica that only stalls is caught up before
//!   any other drone gets a full copy.
//! - `sound_source`: a joiner that knows the sick node to be slow takes no full copy from it, if
//!   another replica serves and was not tried.

use std::collections::BTreeSet;

use keyval_dictionary::Dictionary;
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_messages::ownership::Chain;
use keyval_types::{Epoch, NodeId, RangeId};

use super::World;
use crate::network::Host;

/// The one sick node of an episode, as far as these rules apply to it.
#[derive(Debug, Default)]
pub(crate) struct SickNode {
    /// A node that stalls a few times, each for less than `replication.repair_after`.
    pub stalling: Option<NodeId>,
    /// A node that is short of CPU.
    pub starved: Option<NodeId>,
    /// The joins whose joiner has asked another replica than that node for its copy.
    asked_others: BTreeSet<(RangeId, Epoch)>,
}

impl World {
    /// Looks at a committed change of a range's chain.
    pub(super) fn check_catch_up_first(&mut self, dictionary: &Dictionary, range: RangeId, old: &Chain, new: &Chain) {
        let Some(stalling) = self.sick.stalling else { return };
        let is_former = |node: NodeId| new.former.iter().any(|former| former.node == node);
        let is_new = |node: NodeId| old.holders.iter().all(|replica| replica.node != node);
        let Some(joiner) = new.holders.last().filter(|it| !it.state.serves() && is_new(it.node)) else { return };
        let accepts_writes = new.serving().count() >= usize::from(dictionary.settings.min_copies);
        if dictionary.is_under_replicated(new) && accepts_writes && is_former(stalling) && !is_former(joiner.node) {
            let [joiner, stalling] = [joiner.node, stalling].map(|node| dictionary.name_of(node));
            let what = format!("{joiner} gets a full copy of range {range}, although {stalling} can catch up");
            self.checkers.violate(self.queue.now(), "catch_up_first", what);
        }
    }

    /// Looks at a replication message that a node is sending.
    pub(super) fn check_sound_source(&mut self, from: Host, to: NodeId, frame: &ChainFrame) {
        let Some(starved) = self.sick.starved else { return };
        let Some(node) = &self.places[from.0].node else { return };
        let store = node.store_of(frame.range);
        let Some(chain) = store.chain(frame.range).filter(|chain| chain.epoch == frame.epoch) else { return };
        let join = (frame.range, frame.epoch);
        match frame.message {
            ChainMessage::Hello { .. }
                if to != starved && chain.holders.last().is_some_and(|it| it.node == node.me().0) =>
            {
                self.sick.asked_others.insert(join);
            }
            // The first message may arrive before the joiner's verdict has reached its store.
            ChainMessage::Received { part: 1.., .. } if to == starved && !self.sick.asked_others.contains(&join) => {
                let now = self.clock(from);
                let is_partial = store.inspect(frame.range, now).is_some_and(|replica| !replica.whole);
                if is_partial && chain.serving().count() > 1 && node.reports_poor_link(now.instant, &self.name(starved))
                {
                    let what = format!(
                        "{} waits for {} to send shard {}",
                        self.places[from.0].name,
                        self.name(to),
                        frame.range
                    );
                    self.checkers.violate(self.queue.now(), "sound_source", what);
                }
            }
            _ => {}
        }
    }
}
