//! Chooses each range's replicas besides the head. A current replica stays unless its drone is over quota or its zone or host has too many.

use std::collections::VecDeque;

use super::{Draft, Range};

impl Draft {
    /// Gives every range its full number of replicas, spread over zones and hosts, and brings every drone to its quota.
    pub(super) fn assign_replicas(&mut self) {
        for range in 0..self.ranges.len() {
            self.spread_over_domains(range);
            self.drop_extra(range);
        }
        for drone in 0..self.drones.len() {
            self.release_copies(drone);
        }
        for range in 0..self.ranges.len() {
            while self.ranges[range].holders.len() < self.factor {
                self.find_replica(range);
            }
        }
    }

    /// Removes replicas from zones and hosts that have too many of this range, fullest drone first. Never removes the head.
    fn spread_over_domains(&mut self, range: usize) {
        loop {
            let crowded = |drone: &usize| !self.domains.may_replace(*drone, *drone, &self.ranges[range].holders);
            let Some(drone) = self.fullest(range, crowded) else { return };
            self.remove_replica(range, drone);
        }
    }

    fn drop_extra(&mut self, range: usize) {
        while self.ranges[range].holders.len() > self.factor {
            let drone = self.fullest(range, |_| true).expect("only one of several replicas is the head");
            self.remove_replica(range, drone);
        }
    }

    /// The non-head replica that satisfies `suits` and is furthest above its quota.
    fn fullest(&self, range: usize, suits: impl Fn(&usize) -> bool) -> Option<usize> {
        let Some(head) = self.ranges[range].head else { unreachable!("heads are assigned first") };
        let others = self.ranges[range].holders.iter().copied().filter(|drone| *drone != head && suits(drone));
        others.max_by_key(|drone| (self.held[*drone] as i64 - self.quotas.held[*drone] as i64, *drone))
    }

    /// Brings a drone down to its quota by removing non-head replicas. They are picked pseudo-randomly, to spread the transfers.
    fn release_copies(&mut self, drone: usize) {
        if self.held[drone] <= self.quotas.held[drone] {
            return;
        }
        let follows = |range: &usize| {
            let range = &self.ranges[*range];
            range.head != Some(drone) && range.holders.contains(&drone)
        };
        let mut ranges: Vec<usize> = (0..self.ranges.len()).filter(follows).collect();
        ranges.sort_by_key(|range| scatter(*range, self.drones[drone].node.0));
        for range in ranges {
            if self.held[drone] == self.quotas.held[drone] {
                return;
            }
            self.remove_replica(range, drone);
        }
    }

    fn find_replica(&mut self, range: usize) {
        let suits = |drone: &usize| self.held[*drone] < self.quotas.held[*drone] && self.may_hold(range, *drone);
        let traces = self.ranges[range].traces.iter().copied();
        let proposed = traces.chain(self.ring.walk(range)).find(suits);
        if let Some(drone) = proposed {
            return self.add_replica(range, drone);
        }
        // Make room by reassigning another range's replica, preferably one that is only planned and not yet copied, since that
        // moves no data.
        let is_unmade = |range: &Range, drone| !range.had.contains(&drone);
        if let Some(drone) = self.make_room(range, is_unmade).or_else(|| self.make_room(range, |_, _| true)) {
            return self.add_replica(range, drone);
        }
        // The quotas cannot be met. Exceeding a drone's quota is better than leaving the range under-replicated.
        let candidates = (0..self.drones.len()).filter(|drone| self.may_hold(range, *drone));
        let emptiest = candidates.min_by_key(|drone| self.held[*drone] as i64 - self.quotas.held[*drone] as i64);
        let anyone = (0..self.drones.len()).find(|drone| !self.ranges[range].holders.contains(drone));
        let drone = emptiest.or(anyone).expect("there are at least as many drones as copies");
        self.add_replica(range, drone);
    }

    fn may_hold(&self, range: usize, drone: usize) -> bool {
        self.domains.may_join(drone, self.ranges[range].holders.iter().copied())
    }

    /// Makes room on a drone that could hold the range but is at its quota, by shifting replicas along a shortest path of drones to
    /// one below its quota. Returns the freed drone, if there is such a path.
    fn make_room(&mut self, range: usize, may_move: fn(&Range, usize) -> bool) -> Option<usize> {
        let movable_replicas = self.movable_replicas(may_move);
        let mut reached_by: Vec<Option<(usize, usize)>> = vec![None; self.drones.len()];
        let firsts: Vec<usize> = (0..self.drones.len()).filter(|drone| self.may_hold(range, *drone)).collect();
        let mut queue: VecDeque<usize> = firsts.iter().copied().collect();
        while let Some(from) = queue.pop_front() {
            for other in movable_replicas[from].iter().copied().filter(|other| *other != range) {
                for to in 0..self.drones.len() {
                    if reached_by[to].is_some() || firsts.contains(&to) || !self.may_replace(other, from, to) {
                        continue;
                    }
                    reached_by[to] = Some((from, other));
                    if self.held[to] < self.quotas.held[to] {
                        return Some(self.move_along(&reached_by, to));
                    }
                    queue.push_back(to);
                }
            }
        }
        None
    }

    fn may_replace(&self, range: usize, from: usize, to: usize) -> bool {
        to != from && self.domains.may_replace(to, from, &self.ranges[range].holders)
    }

    fn move_along(&mut self, reached_by: &[Option<(usize, usize)>], last: usize) -> usize {
        let mut to = last;
        while let Some((from, range)) = reached_by[to] {
            self.remove_replica(range, from);
            self.add_replica(range, to);
            to = from;
        }
        to
    }

    /// For each drone, the ranges of which it is a non-head replica that `may_move` allows to move.
    fn movable_replicas(&self, may_move: fn(&Range, usize) -> bool) -> Vec<Vec<usize>> {
        let mut movable_replicas = vec![Vec::new(); self.drones.len()];
        for (index, range) in self.ranges.iter().enumerate() {
            let others = range.holders.iter().filter(|drone| Some(**drone) != range.head && may_move(range, **drone));
            others.for_each(|drone| movable_replicas[*drone].push(index));
        }
        movable_replicas
    }
}

/// A pseudo-random sort key (the finalizer of SplitMix64; Steele et al., 2014).
fn scatter(range: usize, node: u64) -> u64 {
    let mut mixed = node ^ (range as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
