//! The slot map that cluster clients see. It depends on the membership, and not on where the data is.
//!
//! - The commander gives each sharded range an *owner*: the drone that heads it once the mesh is spread.
//! - A range's *primary* is the drone whose cluster port answers for it, and forwards if another node
//!   is the head. That is the owner while it is *steady*: up, and not leaving. Otherwise one steady
//!   drone stands in until the owner is back.
//! - The steady drones form a ring, in which each one's replica port follows the drone before it. A
//!   client that loses a primary thus knows an endpoint on another node. The replica port of any
//!   other drone follows that drone itself.
//! - Until there are owners, which needs feature level 14, the primaries are the heads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyval_messages::events::Event;
use keyval_messages::node::SlotOwners;
use keyval_messages::ownership::{Member, MemberState};
use keyval_types::{FeatureLevel, NodeId, RangeId, Version};
use serde::{Deserialize, Serialize};

use crate::dictionary::Dictionary;

/// Fields are numbered in snapshots, so new ones go last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SlotMap {
    owners: SlotOwners,
    /// Indexed by range.
    primaries: Vec<NodeId>,
    /// The version that last changed a primary.
    changed: Version,
    /// How many versions have taken slots from each drone.
    losses: BTreeMap<NodeId, u64>,
}

impl SlotMap {
    pub fn has_ranges(&self, count: usize) -> bool {
        self.owners.ranges.len() == count && self.primaries.len() == count
    }
}

impl Dictionary {
    /// None until the commander has assigned the slots.
    pub fn slot_owners(&self) -> Option<&SlotOwners> {
        self.slots.as_ref().map(|slots| &slots.owners)
    }

    /// The drone whose cluster port answers for a range. The ranges of pinned databases and key
    /// groups have no slots, and count toward the primary of the first slot.
    #[inline]
    pub fn primary_of(&self, range: RangeId) -> Option<NodeId> {
        match &self.slots {
            Some(slots) => Some(*slots.primaries.get(usize::from(range.0)).unwrap_or(&slots.primaries[0])),
            None => Some(self.chains.get(usize::from(range.0))?.head()?.node),
        }
    }

    /// The ranges of which a node is the primary, in order.
    pub fn ranges_of_primary(&self, node: NodeId) -> Vec<RangeId> {
        self.ranges().map(|(range, _)| range).filter(|range| self.primary_of(*range) == Some(node)).collect()
    }

    /// Whether a node is the primary of any slot.
    pub fn has_slots(&self, node: NodeId) -> bool {
        self.sharded().any(|(range, _)| self.primary_of(range) == Some(node))
    }

    /// The last version that may have changed a primary.
    pub fn slots_changed(&self) -> Version {
        match &self.slots {
            Some(slots) => slots.changed,
            None => self.sharded().map(|(_, chain)| chain.changed).max().unwrap_or(self.version),
        }
    }

    /// How often a node has lost slots to another primary.
    pub fn slot_losses(&self, node: NodeId) -> u64 {
        self.slots.as_ref().and_then(|slots| slots.losses.get(&node)).copied().unwrap_or(0)
    }

    /// Whether a member is up, and has not announced that it leaves or closes its ports.
    pub fn is_steady(&self, member: &Member) -> bool {
        member.serves() && !member.drains && !self.is_closing(member.node.id)
    }

    /// Each drone with a replica port, and the drone whose cluster port that follows.
    pub fn replica_pairs(&self) -> Vec<(&Member, &Member)> {
        let has_ports = |member: &&Member| {
            has_cluster_port(member) && self.operations.replica_port(member.node.id).is_some_and(|it| !it.is_empty())
        };
        let mut pairs: Vec<_> = self.drones().filter(has_ports).map(|member| (member, member)).collect();
        pairs.sort_by_key(|(member, _)| member.index);
        let mut previous = pairs.iter().map(|(member, _)| *member).rfind(|member| self.is_steady(member));
        for (member, primary) in pairs.iter_mut().filter(|(member, _)| self.is_steady(member)) {
            *primary = previous.replace(member).expect("this drone is steady");
        }
        pairs
    }

    /// The drone whose cluster port the replica port of `node` follows.
    pub fn followed_by(&self, node: NodeId) -> NodeId {
        let pair = self.replica_pairs().into_iter().find(|(member, _)| member.node.id == node);
        pair.map_or(node, |(_, primary)| primary.node.id)
    }

    pub(super) fn assign_slots(&mut self, owners: &SlotOwners) -> Result<Vec<Event>, String> {
        self.require_feature_level(FeatureLevel::SLOT_OWNERS).map_err(|why| format!("assigning slots {why}"))?;
        if owners.ranges.len() != self.sharded_ranges() || self.slot_owners() == Some(owners) {
            return Err("the owners are recorded already, or do not fit the ranges".into());
        }
        let mut slots = self.slots.as_deref().cloned().unwrap_or_else(|| {
            let heads =
                self.sharded().zip(&owners.ranges).map(|((it, _), owner)| self.primary_of(it).unwrap_or(*owner));
            let changed = self.slots_changed();
            SlotMap { owners: owners.clone(), primaries: heads.collect(), changed, losses: BTreeMap::new() }
        });
        slots.owners.clone_from(owners);
        self.slots = Some(Arc::new(slots));
        Ok(Vec::new())
    }

    /// Gives the slots to their steady owners or to stand-ins, at the end of a version.
    pub(super) fn update_primaries(&mut self) {
        let Some(slots) = &self.slots else { return };
        let can_serve = |it: &&Member| it.standing == MemberState::Up && self.is_steady(it) && has_cluster_port(it);
        let steady: BTreeSet<NodeId> = self.drones().filter(can_serve).map(|member| member.node.id).collect();
        let choose = |(index, (owner, current)): (usize, (&NodeId, &NodeId))| {
            let known = [*owner, *current].into_iter().find(|node| steady.contains(node));
            known.or_else(|| self.stand_in(RangeId(index as u16), *current, &steady)).unwrap_or(*current)
        };
        let primaries: Vec<NodeId> = slots.owners.ranges.iter().zip(&slots.primaries).enumerate().map(choose).collect();
        if primaries == slots.primaries {
            return;
        }
        let moved = slots.primaries.iter().zip(&primaries).filter(|(old, new)| old != new);
        let losers: BTreeSet<NodeId> = moved.map(|(old, _)| *old).collect();
        let mut losses = slots.losses.clone();
        losers.into_iter().for_each(|node| *losses.entry(node).or_default() += 1);
        losses.retain(|node, _| self.roster.contains_key(node));
        self.slots = Some(Arc::new(SlotMap { owners: slots.owners.clone(), primaries, changed: self.version, losses }));
    }

    /// The range's next head in a spread mesh, and otherwise the next drone in the ring.
    fn stand_in(&self, range: RangeId, absent: NodeId, steady: &BTreeSet<NodeId>) -> Option<NodeId> {
        let mut replicas = self.chain(range).serving().map(|replica| replica.node);
        if !self.is_packed()
            && let Some(next_head) = replicas.find(|node| steady.contains(node))
        {
            return Some(next_head);
        }
        let index_of = |node: NodeId| self.member(node).map(|member| member.index);
        steady.iter().copied().min_by_key(|node| (index_of(*node) < index_of(absent), index_of(*node)))
    }
}

fn has_cluster_port(member: &Member) -> bool {
    !member.node.addresses.cluster.is_empty()
}
