//! Failure domains: the zones, and within each zone the hosts, that a range's replicas avoid sharing.
//!
//! Zones come first. A range has as few replicas in one zone as the zones allow, and then as few on
//! one host as that leaves possible. Every host lies in one zone, so replicas can be chosen one by
//! one without a dead end.

use std::collections::{BTreeMap, BTreeSet};

use keyval_types::NodeId;

use super::Drone;

/// The drones grouped by zone and by host. Drones are indexes.
#[derive(Clone, Debug)]
pub(super) struct Domains {
    /// For each zone, the drones of each of its hosts.
    pub zones: Vec<Vec<Vec<usize>>>,
    /// The most replicas of a range in one zone.
    pub zone_copies: usize,
    /// The most replicas of a range on one host.
    pub host_copies: usize,
    /// Each drone's zone, and its host within that zone.
    places: Vec<(usize, usize)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Domain<'a> {
    Zone(&'a str),
    Host(&'a str),
    Drone(NodeId),
}

/// A drone without a host is a host of its own, and a host without a zone is a zone of its own.
fn zone_and_host(drone: &Drone, uses_hosts: bool) -> (Domain<'_>, Domain<'_>) {
    let host = if uses_hosts && !drone.host.is_empty() { Domain::Host(&drone.host) } else { Domain::Drone(drone.node) };
    let zone = if drone.zone.is_empty() { host } else { Domain::Zone(&drone.zone) };
    (zone, host)
}

/// The number of zones and of hosts that these drones are in.
pub(crate) fn count_domains(drones: &[Drone]) -> (usize, usize) {
    let hosts: BTreeSet<_> = drones.iter().map(|drone| zone_and_host(drone, true)).collect();
    let zones: BTreeSet<_> = hosts.iter().map(|(zone, _)| zone).collect();
    (zones.len(), hosts.len())
}

impl Domains {
    pub fn of(drones: &[Drone], factor: usize) -> Self {
        // After an upgrade the drones report their hosts one by one, and nothing should move until all have.
        let knows_hosts = drones.iter().all(|drone| !drone.host.is_empty());
        let uses_hosts = knows_hosts && drones.iter().any(|drone| drone.host != drones[0].host);
        let mut zone_numbers = BTreeMap::new();
        let mut host_numbers = BTreeMap::new();
        let mut zones: Vec<Vec<Vec<usize>>> = Vec::new();
        let mut places = Vec::new();
        for (index, drone) in drones.iter().enumerate() {
            let domains = zone_and_host(drone, uses_hosts);
            let zone = *zone_numbers.entry(domains.0).or_insert_with(|| push_empty(&mut zones));
            let host = *host_numbers.entry(domains).or_insert_with(|| push_empty(&mut zones[zone]));
            zones[zone][host].push(index);
            places.push((zone, host));
        }
        let has_room = |zone_copies: usize, host_copies: usize| {
            zones.iter().map(|hosts| room(hosts, host_copies).min(zone_copies)).sum::<usize>() >= factor
        };
        let zone_copies = (1..factor).find(|copies| has_room(*copies, factor)).unwrap_or(factor);
        let host_copies = (1..factor).find(|copies| has_room(zone_copies, *copies)).unwrap_or(factor);
        Self { zones, zone_copies, host_copies, places }
    }

    /// The most replicas of a range that these hosts of one zone may have.
    pub fn room(&self, hosts: &[Vec<usize>]) -> usize {
        room(hosts, self.host_copies).min(self.zone_copies)
    }

    pub fn has_shared_host(&self) -> bool {
        self.zones.iter().flatten().any(|drones| drones.len() > 1)
    }

    /// Whether a drone may be added to these replicas of a range.
    pub fn may_join(&self, drone: usize, replicas: impl Iterator<Item = usize>) -> bool {
        let place = self.places[drone];
        let mut in_zone = 0;
        let mut on_host = 0;
        for replica in replicas {
            if replica == drone {
                return false;
            }
            in_zone += usize::from(self.places[replica].0 == place.0);
            on_host += usize::from(self.places[replica] == place);
        }
        in_zone < self.zone_copies && on_host < self.host_copies
    }

    /// Whether a drone may take the place of `leaver` among these replicas.
    pub fn may_replace(&self, drone: usize, leaver: usize, replicas: &[usize]) -> bool {
        self.may_join(drone, replicas.iter().copied().filter(|replica| *replica != leaver))
    }
}

fn room(hosts: &[Vec<usize>], host_copies: usize) -> usize {
    hosts.iter().map(|drones| drones.len().min(host_copies)).sum()
}

/// Returns the index of the new group.
fn push_empty<T>(groups: &mut Vec<Vec<T>>) -> usize {
    groups.push(Vec::new());
    groups.len() - 1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::placement::{CurrentReplicas, PlacementInput, plan, plan_copysets, plan_small};

    fn drones(places: &[(u8, u8)]) -> Vec<Drone> {
        let drone = |(index, (zone, host)): (usize, &(u8, u8))| Drone {
            node: NodeId(index as u64 + 1),
            weight: 100,
            zone: if *zone == 0 { String::new() } else { zone.to_string() },
            host: format!("{zone}-{host}"),
        };
        places.iter().enumerate().map(drone).collect()
    }

    #[test]
    fn hosts_count_only_once_every_drone_has_named_one() {
        let mut drones = drones(&[(0, 1), (0, 1), (0, 2)]);
        assert!(!Domains::of(&drones, 2).may_join(0, [1].into_iter()));
        drones[2].host.clear();
        assert!(Domains::of(&drones, 2).may_join(0, [1].into_iter()));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn every_planner_spreads_a_range_over_zones_and_then_over_hosts(
            places in prop::collection::vec((0..3u8, 0..3u8), 3..9),
            factor in 2..4usize,
        ) {
            let drones = drones(&places);
            // The replicas begin on the first drones, wherever those are.
            let holders = drones[..factor].iter().map(|drone| drone.node).collect();
            let present = vec![CurrentReplicas { holders, traces: Vec::new() }; 32];
            let input = PlacementInput { drones: drones.clone(), factor, present };
            let (zones, hosts) = count_domains(&drones);
            let small = plan_small(input.clone(), 0, &Default::default());
            for chain in [plan(&input), plan_copysets(&input), small].concat() {
                let replicas: Vec<Drone> = drones.iter().filter(|it| chain.contains(&it.node)).cloned().collect();
                prop_assert_eq!(replicas.len(), factor);
                prop_assert_eq!(count_domains(&replicas), (zones.min(factor), hosts.min(factor)), "{:?}", replicas);
            }
        }
    }
}
