//! Places the replicas of pinned and group ranges by bytes, and their heads by traffic.
//!
//! Replicas stay where they are, and single moves are made while one of them clearly helps.
//!
//! - A range leaves only a drone that has more than its share of the whole mesh, or than its memory. Below that, the sharded ranges
//!   make room instead.
//! - A head that follows its clients goes to their drone if the range fits there, and leaves it only for lack of memory.
//! - Otherwise a range that weighs nothing moves only if its drone is not eligible or its zone or host is crowded.
//! - Each move lessens the excess of memory, or else the distance of heads from their clients, or else the excess of bytes, or else of
//!   traffic, and never adds to one named earlier. So the search ends, and planning its result again moves nothing.

use std::cmp::Reverse;

use keyval_types::{NodeId, RangeId};

use super::Capacity;
use crate::placement::CurrentReplicas;
use crate::placement::domains::Domains;
use keyval_dictionary::groups::{Affinities, Footprint, Footprints};

/// A load divided by a weight, with 32 binary places.
type Level = u128;

/// The pinned and group ranges under construction. Drones are identified by their index in [`Capacity::drones`].
pub(super) struct Unsharded<'a> {
    capacity: &'a Capacity<'a>,
    domains: Domains,
    ranges: Vec<Range>,
    /// The bytes that each drone holds and the commands that it runs, for these ranges.
    loads: Vec<Footprint>,
    /// The level of bytes that all drones would have in an even mesh.
    even_bytes: Level,
    /// The same for commands.
    even_commands: Level,
}

struct Range {
    footprint: Footprint,
    /// Head first.
    replicas: Vec<usize>,
    /// The drones that have a copy before this plan.
    copies: Vec<usize>,
    /// The drone that receives most of the range's commands, if the head follows its clients and that drone is eligible.
    clients: Option<usize>,
}

/// Puts `to` in the place of the replica `from`. If `to` is a replica already, the two change places.
#[derive(Clone, Copy)]
struct Move {
    range: usize,
    from: usize,
    to: usize,
}

impl<'a> Unsharded<'a> {
    /// Keeps the replicas that may stay, and adds the missing ones.
    pub fn new(
        capacity: &'a Capacity<'a>,
        ranges: &[(RangeId, CurrentReplicas)],
        footprints: &Footprints,
        affinities: &Affinities,
    ) -> Self {
        let drones = capacity.drones;
        // Small loads are not worth a move, however uneven they are.
        let even = |total: u64, large: u64| level(total.max(large * drones.len() as u64), capacity.total_weight());
        let mut this = Self {
            capacity,
            domains: Domains::of(drones, capacity.factor),
            ranges: Vec::new(),
            loads: vec![Footprint::default(); drones.len()],
            even_bytes: even(capacity.total.bytes, Footprint::LARGE.bytes),
            even_commands: even(capacity.total.commands, Footprint::LARGE.commands),
        };
        let index_of = |node: &NodeId| drones.binary_search_by_key(node, |drone| drone.node).ok();
        for (range, (id, present)) in ranges.iter().enumerate() {
            let copies = present.holders.iter().chain(&present.traces).filter_map(index_of).collect();
            let clients = affinities.get(id).and_then(|affinity| index_of(&affinity.node));
            this.ranges.push(Range { footprint: footprints.of(*id), replicas: Vec::new(), copies, clients });
            for drone in present.holders.iter().filter_map(index_of) {
                if this.lacks_replicas(range) && this.may_hold(range, drone, None) {
                    this.edit(range, |replicas| replicas.push(drone));
                }
            }
        }
        let mut largest_first: Vec<usize> = (0..this.ranges.len()).collect();
        largest_first.sort_by_key(|range| Reverse(this.ranges[*range].footprint.bytes));
        largest_first.into_iter().for_each(|range| this.add_replicas(range));
        this
    }

    /// Moves replicas and heads until no move clearly helps.
    pub fn balance(&mut self) {
        while let Some(Move { range, from, to }) = self.next_move() {
            self.edit(range, |replicas| {
                for replica in replicas.iter_mut().filter(|replica| [from, to].contains(&**replica)) {
                    *replica = if *replica == from { to } else { from };
                }
            });
        }
    }

    pub fn loads(&self) -> &[Footprint] {
        &self.loads
    }

    pub fn finished(&self) -> Vec<Vec<NodeId>> {
        let named = |range: &Range| range.replicas.iter().map(|drone| self.capacity.drones[*drone].node).collect();
        self.ranges.iter().map(named).collect()
    }

    fn add_replicas(&mut self, range: usize) {
        let bytes = self.ranges[range].footprint.bytes;
        while self.lacks_replicas(range) {
            let cost = |drone: &usize| {
                let held = self.ranges.iter().filter(|range| range.replicas.contains(drone)).count() as u64;
                let after = self.loads[*drone].bytes + bytes;
                let (by_bytes, by_count) = (self.level(*drone, after), self.level(*drone, held + 1));
                let fullness = if bytes > 0 { by_bytes } else { by_count };
                (self.overflow(*drone, after), !self.ranges[range].copies.contains(drone), fullness, by_count)
            };
            let candidates = (0..self.loads.len()).filter(|drone| self.may_hold(range, *drone, None));
            let drone = candidates.min_by_key(cost).expect("the domains have room for all replicas");
            self.edit(range, |replicas| replicas.push(drone));
        }
    }

    fn next_move(&self) -> Option<Move> {
        let for_clients = (0..self.ranges.len()).find_map(|range| self.move_for_clients(range));
        for_clients.or_else(|| self.move_for_bytes()).or_else(|| self.move_for_traffic())
    }

    /// A hand-over to the clients' drone. If that has no replica, it first replaces the last one that the domains allow.
    fn move_for_clients(&self, range: usize) -> Option<Move> {
        let Range { footprint, replicas, clients, .. } = &self.ranges[range];
        let to = clients.filter(|drone| *drone != replicas[0])?;
        if replicas.contains(&to) {
            return Some(Move { range, from: replicas[0], to });
        }
        let fits = footprint.bytes == 0 || self.overflow(to, self.loads[to].bytes + footprint.bytes) == 0;
        let from = replicas.iter().copied().rfind(|from| fits && self.may_hold(range, to, Some(*from)))?;
        Some(Move { range, from, to })
    }

    fn move_for_bytes(&self) -> Option<Move> {
        let is_overloaded = |drone: usize| {
            let bytes = self.loads[drone].bytes;
            self.overflow(drone, bytes) > 0 || self.level(drone, bytes) > self.even_bytes
        };
        let ranges = self.ranges.iter().enumerate().filter(|(_, range)| range.footprint.bytes > 0);
        let replicas = ranges.flat_map(|(index, range)| range.replicas.iter().map(move |drone| (index, *drone)));
        self.best(replicas.filter(|(_, drone)| is_overloaded(*drone)), |Move { range, from, to }| {
            if !self.may_hold(range, to, Some(from)) {
                return None;
            }
            let Range { footprint, replicas, copies, clients } = &self.ranges[range];
            let (source, target) = (self.loads[from].bytes, self.loads[to].bytes + footprint.bytes);
            let (relief, overflow) = (self.overflow(from, source).min(footprint.bytes), self.overflow(to, target));
            let gain = self.gain((from, source), (to, target), footprint.bytes);
            let helps = overflow * 2 < relief || (overflow == 0 && gain.is_some() && *clients != Some(from));
            helps.then(|| (overflow, !copies.contains(&to), Reverse(gain), self.level(to, target), replicas[0] == from))
        })
    }

    /// Prefers a hand-over, which copies no data.
    fn move_for_traffic(&self) -> Option<Move> {
        let is_overloaded = |drone: usize| self.level(drone, self.loads[drone].commands) > self.even_commands;
        let ranges = self.ranges.iter().enumerate().filter(|(_, range)| range.footprint.commands > 0);
        let movable = ranges.filter(|(_, range)| range.clients != Some(range.replicas[0]));
        let heads = movable.map(|(index, range)| (index, range.replicas[0]));
        self.best(heads.filter(|(_, drone)| is_overloaded(*drone)), |Move { range, from, to }| {
            let Range { footprint, replicas, copies, .. } = &self.ranges[range];
            let bytes = self.loads[to].bytes + footprint.bytes;
            let fits =
                footprint.bytes == 0 || (self.overflow(to, bytes) == 0 && self.level(to, bytes) <= self.even_bytes);
            let is_possible = replicas.contains(&to) || (fits && self.may_hold(range, to, Some(from)));
            let (source, target) = (self.loads[from].commands, self.loads[to].commands + footprint.commands);
            let gain = self.gain((from, source), (to, target), footprint.commands).filter(|_| is_possible)?;
            Some((
                !replicas.contains(&to),
                !copies.contains(&to),
                Reverse(gain),
                footprint.bytes,
                self.level(to, target),
            ))
        })
    }

    /// The cheapest move of one of these replicas, each a range and a drone. A move without a cost is not allowed.
    fn best<Cost: Ord>(
        &self,
        replicas: impl Iterator<Item = (usize, usize)>,
        cost: impl Fn(Move) -> Option<Cost>,
    ) -> Option<Move> {
        let drones = self.loads.len();
        let moves = replicas.flat_map(|(range, from)| (0..drones).map(move |to| Move { range, from, to }));
        let allowed = moves.filter(|it| it.from != it.to).filter_map(|it| Some((cost(it)?, it)));
        allowed.min_by(|one, other| one.0.cmp(&other.0)).map(|(_, it)| it)
    }

    /// How much a move lowers the higher level of two drones, given the source's load before it and the target's after it. None unless
    /// the target stays a fifth below the source, so that similar figures cannot send a range back and forth.
    fn gain(&self, (from, source): (usize, u64), (to, target): (usize, u64), moved: u64) -> Option<Level> {
        let (before, after) = (self.level(from, source), self.level(to, target));
        (after * 5 <= before * 4).then(|| before - after.max(self.level(from, source - moved)))
    }

    fn level(&self, drone: usize, load: u64) -> Level {
        level(load, self.capacity.weight(drone))
    }

    fn overflow(&self, drone: usize, bytes: u64) -> u64 {
        bytes.saturating_sub(self.capacity.memory[drone])
    }

    fn lacks_replicas(&self, range: usize) -> bool {
        self.ranges[range].replicas.len() < self.capacity.factor
    }

    /// Whether a drone can join a range that `leaver` leaves, without crowding a zone or host or appearing twice.
    fn may_hold(&self, range: usize, drone: usize, leaver: Option<usize>) -> bool {
        let replicas = &self.ranges[range].replicas;
        let staying = replicas.iter().copied().filter(|replica| Some(*replica) != leaver);
        leaver != Some(drone) && self.domains.may_join(drone, staying)
    }

    /// Changes a range's replicas, and the loads with them.
    fn edit(&mut self, range: usize, change: impl FnOnce(&mut Vec<usize>)) {
        self.account(range, |load, figure| *load -= figure);
        change(&mut self.ranges[range].replicas);
        self.account(range, |load, figure| *load += figure);
    }

    fn account(&mut self, range: usize, apply: fn(&mut u64, u64)) {
        let Range { footprint, replicas, .. } = &self.ranges[range];
        for drone in replicas {
            apply(&mut self.loads[*drone].bytes, footprint.bytes);
        }
        if let Some(head) = replicas.first() {
            apply(&mut self.loads[*head].commands, footprint.commands);
        }
    }
}

fn level(load: u64, weight: u64) -> Level {
    (Level::from(load) << 32) / Level::from(weight)
}
