//! Flow control for full copies: limits a store's unacknowledged messages (*parts*), and picks the range that sends next when one
//! is confirmed.
//!
//! Parts in flight delay clients, because the sender reads them in one go and the receiver applies them at once. So a receiving
//! node gets just enough to stay busy, however many ranges it loads. Each receiving node has its own window, so that a slow one
//! blocks no other. It has a second window for under-replicated ranges, so that they never wait for ranges that only move.

use std::collections::{BTreeMap, VecDeque};

use crate::limits::Limits;
use keyval_types::{NodeId, RangeId};

/// The flow-control window that a full copy's messages count toward. It is fixed when the copy starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Share {
    /// The window for copies of under-replicated ranges to this node.
    Repairs(NodeId),
    /// The window for copies of all other ranges to this node.
    Moves(NodeId),
}

/// Counts the unconfirmed messages of a store's full copies, and queues the ranges that wait to send more.
#[derive(Clone, Debug, Default)]
pub struct Window {
    /// The number of unconfirmed messages in each flow-control window that has any.
    parts: BTreeMap<Share, u32>,
    /// The waiting ranges in order of arrival, by the window in which they need room. No queue is empty.
    waiting: BTreeMap<Option<Share>, VecDeque<RangeId>>,
}

impl Window {
    /// Whether a range may send a message of its copy now. If not, the range is queued. Without a `share`, only the store's overall
    /// limit applies.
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

    /// Counts one more message as in flight in the window `share`.
    pub(super) fn take(&mut self, share: Share) {
        *self.parts.entry(share).or_default() += 1;
    }

    /// Frees the room of `count` messages that were confirmed or lost.
    pub(super) fn release(&mut self, share: Share, count: u32) {
        let left = self.parts.remove(&share).unwrap_or(0) - count;
        if left > 0 {
            self.parts.insert(share, left);
        }
    }

    /// The next waiting range that has room to send. Ranges exempt from the per-node windows go first, then under-replicated ones.
    #[inline]
    pub fn next_range(&mut self, limits: &Limits) -> Option<RangeId> {
        let share = self.waiting.keys().copied().find(|share| self.has_room(*share, limits))?;
        let ranges = self.waiting.get_mut(&share)?;
        let range = ranges.pop_front();
        if ranges.is_empty() {
            self.waiting.remove(&share);
        }
        range
    }

    fn has_room(&self, share: Option<Share>, limits: &Limits) -> bool {
        let in_flight = share.and_then(|share| self.parts.get(&share));
        in_flight.is_none_or(|in_flight| *in_flight < limits.parts_a_joiner)
            && self.parts.values().sum::<u32>() < limits.parts_a_store
    }
}
