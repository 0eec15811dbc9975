//! How many parts of copies a store has on their way, and which range sends next when one has arrived.
//!
//! What is on its way stands in front of clients: it was read in one step here, and is taken in at once there. So a joiner is sent no more than
//! keeps it busy, however many ranges it loads. Each has a share of its own, so one that is slow holds up no other; and one more for ranges that lack
//! a copy, which wait for nothing that merely moves.

use std::collections::{BTreeMap, VecDeque};

use super::Limits;
use keyval_types::{NodeId, RangeId};

/// What the parts of a streaming count for, from its first to its last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Share {
    /// Ranges that lack a copy, and get it at this node.
    Repairs(NodeId),
    /// All others that it loads.
    Moves(NodeId),
}

/// Parts on their way, and those who wait for room.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    /// Only shares that have some.
    parts: BTreeMap<Share, u32>,
    /// In the order in which they came, by the share in which they need room; only those for which somebody waits.
    waiting: BTreeMap<Option<Share>, VecDeque<RangeId>>,
}

impl Window {
    /// Whether a range may send a part now; it is called when it may, else. Without a share the store's bound alone holds for it.
    pub(super) fn may_send(&mut self, share: Option<Share>, range: RangeId, limits: &Limits) -> bool {
        let may = self.has_room(share, limits);
        if !may {
            let ranges = self.waiting.entry(share).or_default();
            if !ranges.contains(&range) {
                ranges.push_back(range);
            }
        }
        may
    }

    /// A part leaves.
    pub(super) fn take(&mut self, share: Share) {
        *self.parts.entry(share).or_default() += 1;
    }

    /// So many have arrived, or never will.
    pub(super) fn give_back(&mut self, share: Share, count: u32) {
        let left = self.parts.remove(&share).unwrap_or(0) - count;
        if left > 0 {
            self.parts.insert(share, left);
        }
    }

    /// A range that has waited, if there is room for it: one that needs no share first, then one that lacks a copy.
    pub fn call(&mut self, limits: &Limits) -> Option<RangeId> {
        let share = self.waiting.keys().copied().find(|share| self.has_room(*share, limits))?;
        let ranges = self.waiting.get_mut(&share)?;
        let range = ranges.pop_front();
        if ranges.is_empty() {
            self.waiting.remove(&share);
        }
        range
    }

    fn has_room(&self, share: Option<Share>, limits: &Limits) -> bool {
        let its = share.and_then(|share| self.parts.get(&share));
        its.is_none_or(|its| *its < limits.parts_a_joiner) && self.parts.values().sum::<u32>() < limits.parts_a_store
    }
}
