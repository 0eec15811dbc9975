//! Stores which nodes the heads of pinned and group ranges follow, and describes that for operators.

use keyval_messages::events::{Event, EventKind};
use keyval_types::RangeId;

use crate::dictionary::Dictionary;
use crate::groups::{Affinities, Affinity};

impl Dictionary {
    /// The nodes that should head pinned and group ranges, because their clients are there.
    pub fn affinities(&self) -> &Affinities {
        &self.affinities
    }

    /// Why the head of a range is on a certain node, or should be. None unless the head follows its clients.
    pub fn describe_affinity(&self, range: RangeId) -> Option<String> {
        let range = if self.is_packed() { Self::PACKED_SHARD.first_range() } else { range };
        let Affinity { node, percent, commands, .. } = *self.affinities.get(&range)?;
        let is_there = self.head_of(range).is_some_and(|head| head.node.id == node);
        Some(format!(
            "the head of {} {} {}, which received {percent}% of its {commands} commands a second",
            self.describe_follower(range),
            if is_there { "stays with its clients on" } else { "follows its clients to" },
            self.name_of(node)
        ))
    }

    fn describe_follower(&self, range: RangeId) -> String {
        if self.is_packed() { "the packed mesh".into() } else { self.describe_range(range) }
    }

    /// Refuses an affinity that no commander computes.
    pub(super) fn check_affinity(&self, range: RangeId) -> Result<(), String> {
        if self.is_packed() {
            let refusal = || format!("the mesh is packed, so range {range} has no head of its own");
            return if range == Self::PACKED_SHARD.first_range() { Ok(()) } else { Err(refusal()) };
        }
        if (self.sharded_ranges()..self.chains.len()).contains(&usize::from(range.0)) {
            return Ok(());
        }
        Err(format!("range {range} is no pinned or group range, so its head follows no clients"))
    }

    pub(super) fn follow(&mut self, range: RangeId, affinity: Affinity) -> Result<Vec<Event>, String> {
        if self.affinities.insert(range, affinity) == Some(affinity) {
            return Err("the head follows that node already".into());
        }
        let text = self.describe_affinity(range).unwrap_or_default();
        Ok(vec![self.event(EventKind::SettingChanged, Some(affinity.node), vec![range], text)])
    }

    pub(super) fn unfollow(&mut self, range: RangeId, reason: &str) -> Result<Vec<Event>, String> {
        let Affinity { node, .. } = self.affinities.remove(&range).ok_or("the head follows no node")?;
        let what = self.describe_follower(range);
        let name = self.name_of(node);
        let text = format!("the head of {what} is no longer kept on {name}: {reason}");
        Ok(vec![self.event(EventKind::SettingChanged, Some(node), vec![range], text)])
    }
}
