//! Tests that plans meet quotas, spread replicas over zones, move little data, and are computed quickly.

use proptest::prelude::*;

use super::*;

fn drone(node: u64) -> Drone {
    Drone { node: NodeId(node), weight: 100, zone: String::new(), host: String::new() }
}

fn drones(nodes: impl IntoIterator<Item = u64>) -> Vec<Drone> {
    nodes.into_iter().map(drone).collect()
}

/// The ranges of a new mesh, all held by the founder.
fn founded(ranges: usize) -> Vec<CurrentReplicas> {
    vec![CurrentReplicas { holders: vec![NodeId(1)], traces: Vec::new() }; ranges]
}

fn present(plan: &[Vec<NodeId>]) -> Vec<CurrentReplicas> {
    plan.iter().map(|holders| CurrentReplicas { holders: holders.clone(), traces: Vec::new() }).collect()
}

fn planned(drones: &[Drone], factor: usize, present: Vec<CurrentReplicas>) -> Vec<Vec<NodeId>> {
    plan(&PlacementInput { drones: drones.to_vec(), factor, present })
}

fn held(plan: &[Vec<NodeId>], node: NodeId) -> usize {
    plan.iter().filter(|holders| holders.contains(&node)).count()
}

fn headed(plan: &[Vec<NodeId>], node: NodeId) -> usize {
    plan.iter().filter(|holders| holders.first() == Some(&node)).count()
}

/// The number of copies that must be transferred to get from one plan to the next.
fn received(before: &[Vec<NodeId>], after: &[Vec<NodeId>]) -> usize {
    let added = |(old, new): (&Vec<NodeId>, &Vec<NodeId>)| new.iter().filter(|node| !old.contains(node)).count();
    before.iter().zip(after).map(added).sum()
}

fn runs(plan: &[Vec<NodeId>]) -> usize {
    1 + plan.windows(2).filter(|pair| pair[0][0] != pair[1][0]).count()
}

#[test]
fn a_mesh_that_grows_one_by_one_stays_even_and_in_long_runs() {
    let mut plan: Vec<Vec<NodeId>> = planned(&drones([1]), 1, founded(1024));
    for nodes in 2..=9 {
        let next = planned(&drones(1..=nodes), 1, present(&plan));
        let share = 1024 / nodes as usize;
        assert!((share..=share + 1).contains(&received(&plan, &next)), "only the newcomer receives");
        for node in 1..=nodes {
            assert!((share..=share + 1).contains(&headed(&next, NodeId(node))));
        }
        plan = next;
    }
    assert!(runs(&plan) < 60, "{} runs", runs(&plan));
}

#[test]
fn three_drones_added_at_once_head_one_run_of_ranges_each() {
    let plan = planned(&drones(1..=3), 1, founded(1024));
    assert_eq!(runs(&plan), 3);
}

#[test]
fn a_lost_drone_is_spread_over_all_others() {
    for factor in [1, 2] {
        let before = planned(&drones(1..=5), factor, founded(1024));
        let after = planned(&drones([1, 2, 4, 5]), factor, present(&before));
        for node in [1, 2, 4, 5] {
            let gained = held(&after, NodeId(node)) - held(&before, NodeId(node));
            assert!((40 * factor..=60 * factor).contains(&gained), "node {node} takes {gained}");
            assert_eq!(headed(&after, NodeId(node)), 256);
        }
        let lost = held(&before, NodeId(3));
        assert_eq!(received(&before, &after), lost);
    }
}

#[test]
fn only_the_lost_replicas_are_copied_for_any_node_ids() {
    for first in (0..30).map(|mesh| 10 * mesh + 2) {
        let (others, factor) = (first..first + 3 + first % 7, 2 + (first / 10 % 2) as usize);
        let before = planned(&drones(others.clone().chain([1])), factor, founded(1024));
        let after = planned(&drones(others.skip(1).chain([1])), factor, present(&before));
        assert_eq!(received(&before, &after), held(&before, NodeId(first)), "without node {first}");
    }
}

#[test]
fn a_leaving_replica_is_preferred_when_its_replacement_fails() {
    let mut now = present(&planned(&drones(1..=2), 1, founded(64)));
    // Range 63 was moving from node 3 to node 2, which has failed.
    now[63] = CurrentReplicas { holders: vec![NodeId(2)], traces: vec![NodeId(3)] };
    let plan = planned(&drones([1, 3]), 1, now);
    assert_eq!(plan[63], [NodeId(3)]);
    assert_eq!(headed(&plan, NodeId(3)), 32);
}

#[test]
fn without_drones_no_range_has_replicas() {
    assert_eq!(planned(&[], 2, founded(16)), vec![Vec::<NodeId>::new(); 16]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test measures what the real clock says")]
fn two_hundred_drones_are_planned_quickly() {
    let before = planned(&drones(1..=200), 3, founded(1024));
    let started = std::time::Instant::now();
    let after = planned(&drones((1..=200).filter(|node| *node != 77)), 3, present(&before));
    let took = started.elapsed();
    assert!(received(&before, &after) <= held(&before, NodeId(77)) + 8);
    // A release build takes 2 ms (`benches/placement.rs`). The bound is loose because other tests may load the machine.
    assert!(took.as_secs() < 10, "{took:?}");
}

/// Random drones, a replication factor, and which drones are present before and after a change.
fn any_mesh() -> impl Strategy<Value = (Vec<Drone>, usize, Vec<bool>, Vec<bool>)> {
    let drone = (1..1_000_000u64, prop_oneof![Just(100u32), Just(50), Just(200)], 0..4u8);
    (prop::collection::btree_map(any::<u16>(), drone, 1..12), 1..4usize, any::<bool>()).prop_flat_map(
        |(all, factor, zoned)| {
            let drones: Vec<Drone> = all
                .into_iter()
                .map(|(id, (_, weight, zone))| Drone {
                    node: NodeId(u64::from(id) + 1),
                    weight,
                    zone: if zoned { format!("z{zone}") } else { String::new() },
                    host: String::new(),
                })
                .collect();
            let there = || prop::collection::vec(prop::bool::weighted(0.8), drones.len());
            (Just(drones.clone()), Just(factor), there(), there())
        },
    )
}

fn there(drones: &[Drone], flags: &[bool]) -> Vec<Drone> {
    drones.iter().zip(flags).filter(|(_, there)| **there).map(|(drone, _)| drone.clone()).collect()
}

fn check(drones: &[Drone], factor: usize, plan: &[Vec<NodeId>]) -> Result<(), TestCaseError> {
    let copies = factor.min(drones.len());
    let domains = Domains::of(drones, copies);
    for holders in plan {
        prop_assert_eq!(holders.len(), copies);
        for zone in &domains.zones {
            let inside = zone.iter().flatten().filter(|drone| holders.contains(&drones[**drone].node));
            prop_assert!(inside.count() <= domains.zone_copies, "too close: {:?}", holders);
        }
        let mut distinct = holders.clone();
        distinct.sort();
        distinct.dedup();
        prop_assert_eq!(distinct.len(), copies);
    }
    let none = vec![0; drones.len()];
    let quotas = Quotas::new(&Weights::of(drones), &domains, copies, plan.len(), &none, &none);
    for (index, drone) in drones.iter().enumerate() {
        for (what, has, share) in [
            ("holds", held(plan, drone.node), quotas.held[index]),
            ("heads", headed(plan, drone.node), quotas.headed[index]),
        ] {
            let bound = 1 + (share / 20).max(1);
            prop_assert!(has.abs_diff(share) <= bound, "{:?} {} {} of {}", drone.node, what, has, share);
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn quotas_and_zone_limits_hold_as_drones_join_and_leave((drones, factor, before, after) in any_mesh()) {
        let first = there(&drones, &before);
        let second = there(&drones, &after);
        prop_assume!(!first.is_empty() && !second.is_empty());
        let one = planned(&first, factor, founded(256));
        check(&first, factor, &one)?;
        let two = planned(&second, factor, present(&one));
        check(&second, factor, &two)?;
        prop_assert_eq!(&planned(&second, factor, present(&two)), &two, "a balanced plan is stable");
    }

    #[test]
    fn one_drone_more_or_less_moves_no_more_than_its_share(
        nodes in prop::collection::btree_set(1..500u64, 2..14), factor in 1..4usize, pick in any::<prop::sample::Index>()
    ) {
        let all = drones(nodes.iter().copied());
        let one = all[pick.index(all.len())].clone();
        let others: Vec<Drone> = all.iter().filter(|drone| drone.node != one.node).cloned().collect();
        prop_assume!(others.len() >= factor);
        let with = planned(&all, factor, founded(256));
        let without = planned(&others, factor, present(&with));
        // With a replication factor of 1, only the removed drone's ranges move. With more, another replica sometimes has to move to
        // make room.
        let share = held(&with, one.node);
        let bound = if factor == 1 { share + 1 } else { share + share / 4 + 2 };
        prop_assert!(received(&with, &without) <= bound, "{} for {share}", received(&with, &without));
        let again = planned(&all, factor, present(&without));
        prop_assert!(received(&without, &again) <= bound, "{} for {share}", received(&without, &again));
    }
}
