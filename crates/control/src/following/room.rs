//! Whether a node can take the head of a range: by its state and weight, by the work of the range's worker, and by its memory.
//!
//! Zones never prevent a move, because placement replaces the replica in the node's own zone. The sharded ranges are not counted,
//! because placement by load moves them out of the way.

use std::collections::BTreeMap;

use keyval_messages::ownership::{MemberState, Role};
use keyval_types::{NodeId, RangeId};

use super::traffic::Traffic;
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{COMMANDS_PER_CORE, Loads};

/// A worker takes a head while it stays below this part of a core. One leaves at a whole core, so that none goes back and forth.
const ADMITTED_LOAD: f64 = 0.5;

/// Beside a worker's busiest range, this part of the limit is negligible. One range cannot be divided, and is as busy on any node.
const NEGLIGIBLE: f64 = 0.1;

/// A copy of this many bytes costs about as much as forwarding one command a second for a few minutes.
const COPIED_BYTES_PER_COMMAND: f64 = 65_536.0;

/// A larger range takes minutes to copy, during which its clients may move on.
const MAX_COPIED_BYTES: u64 = 1 << 30;

/// The part of a node's memory limit that may be in use after a copy. It is what placement plans at most.
const MAX_MEMORY_USE: f64 = 2.0 / 3.0;

/// Whether a node is a healthy drone that stays, and has at least half of the drones' average weight.
pub(super) fn attracts_heads(dictionary: &Dictionary, node: NodeId) -> bool {
    let Some(member) = dictionary.member(node) else { return false };
    let is_up = member.standing == MemberState::Up && !member.drains && !member.is_dead();
    let all: u64 = dictionary.drones().map(|drone| u64::from(drone.weight())).sum();
    is_up
        && member.node.role == Role::Drone
        && 2 * u64::from(member.weight()) * dictionary.drones().count() as u64 >= all
}

/// Where the heads are or will be, with the traffic of one period.
pub(super) struct Room<'a> {
    dictionary: &'a Dictionary,
    loads: &'a Loads,
    traffic: &'a Traffic,
    /// The node of each range's affinity, or else its head.
    homes: BTreeMap<RangeId, NodeId>,
}

impl<'a> Room<'a> {
    pub fn new(dictionary: &'a Dictionary, loads: &'a Loads, traffic: &'a Traffic) -> Self {
        let home = |range: &RangeId| {
            let followed = dictionary.affinities().get(range).map(|affinity| affinity.node);
            Some((*range, followed.or_else(|| dictionary.head_of(*range).map(|head| head.node.id))?))
        };
        Self { dictionary, loads, traffic, homes: traffic.ranges.keys().filter_map(home).collect() }
    }

    pub fn home(&self, range: RangeId) -> Option<NodeId> {
        self.homes.get(&range).copied()
    }

    /// Counts a head as moved, so that the ranges of one period do not all get the same room.
    pub fn assign(&mut self, range: RangeId, node: NodeId) {
        self.homes.insert(range, node);
    }

    pub fn has_replica(&self, range: RangeId, node: NodeId) -> bool {
        self.dictionary.chain(range).serving().any(|replica| replica.node == node)
    }

    /// Whether the head of a range may follow its clients to a node.
    pub fn admits(&self, range: RangeId, node: NodeId) -> bool {
        attracts_heads(self.dictionary, node)
            && !is_crowded(self.traffic.work(range), &self.neighbours(range, node), ADMITTED_LOAD)
            && (self.has_replica(range, node) || self.may_copy(range, node))
    }

    /// Whether the range's worker on a node is overloaded, and has a range that is at least as busy.
    pub fn should_leave(&self, range: RangeId, node: NodeId) -> bool {
        let (own, others) = (self.traffic.work(range), self.neighbours(range, node));
        is_crowded(own, &others, 1.0) && others.iter().any(|(other, work)| (*work, *other) > (own, range))
    }

    /// The other ranges that the range's worker on a node heads, each with its work.
    fn neighbours(&self, range: RangeId, node: NodeId) -> Vec<(RangeId, f64)> {
        let workers = self.loads.node(node).map_or(1, |load| load.workers.max(1));
        let worker = |range: RangeId| self.dictionary.worker_for(range, workers);
        let others = self.ranges_at(node).filter(|other| *other != range && worker(*other) == worker(range));
        others.map(|other| (other, self.traffic.work(other))).collect()
    }

    fn ranges_at(&self, node: NodeId) -> impl Iterator<Item = RangeId> {
        self.homes.iter().filter(move |(_, home)| **home == node).map(|(range, _)| *range)
    }

    /// Whether a copy of the range is worth its cost, and fits into the node's memory with the other copies that are due.
    fn may_copy(&self, range: RangeId, node: NodeId) -> bool {
        let (Some(load), Some(figures)) = (self.loads.node(node), self.loads.range(range)) else { return false };
        let worthwhile = MAX_COPIED_BYTES.min((self.traffic.rate(range) * COPIED_BYTES_PER_COMMAND) as u64);
        let due = self.ranges_at(node).filter(|other| *other != range && !self.has_replica(*other, node));
        let due: f64 = due.filter_map(|other| self.loads.range(other)).map(|it| it.bytes as f64).sum();
        let after = load.memory_used as f64 + due + figures.bytes as f64;
        figures.bytes <= worthwhile && (load.memory_limit == 0 || after <= load.memory_limit as f64 * MAX_MEMORY_USE)
    }
}

/// Whether a worker with a range and these others exceeds a part of a core, and parting the ranges would help.
fn is_crowded(own: f64, others: &[(RangeId, f64)], cores: f64) -> bool {
    let (all, busiest) = others.iter().fold((own, own), |(all, busiest), (_, work)| (all + work, busiest.max(*work)));
    let limit = cores * COMMANDS_PER_CORE;
    all > limit && all - busiest > limit * NEGLIGIBLE
}
