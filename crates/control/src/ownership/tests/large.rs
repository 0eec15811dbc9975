//! Repairs and rebalances in large meshes: their rate limits, and the size of the log entries that every node receives.

use std::sync::Arc;
use std::time::Duration;

use crate::placement::{self, CurrentReplicas, Drone, PlacementInput};
use keyval_dictionary::Dictionary;
use keyval_messages::events::EventKind;
use keyval_messages::ownership::{
    Addresses, Applied, Cause, Chain, Command, MeshSettings, NodeDescriptor, Order, Replica, ReplicaState, SetChain,
};
use keyval_types::{Incarnation, MeshId, NodeId, RangeId};

use super::test_mesh::{TestMesh, candidate};

/// A node id that encodes to as many bytes as a real one.
fn long(place: u64) -> u64 {
    place << 50 | place
}

fn drone(place: u64) -> NodeDescriptor {
    let peer = format!("10.0.{}.{}:16234", place / 256, place % 256);
    NodeDescriptor { addresses: Addresses { peer, ..Addresses::default() }, ..candidate(long(place), 1 << 40) }
}

fn apply(dictionary: &mut Dictionary, command: &Command) {
    assert!(matches!(dictionary.apply(command).0, Applied::Changed(_)), "{command:?}");
}

/// The dictionary of a balanced mesh.
fn spread(drones: u64, ranges: u16) -> Dictionary {
    let settings = MeshSettings { ranges, ..MeshSettings::default() };
    let factor = usize::from(settings.factor);
    let mut dictionary = Dictionary::bootstrap(MeshId(u128::MAX), settings, drone(1));
    (2..=drones).for_each(|place| apply(&mut dictionary, &Command::Admit(drone(place))));
    let offered = |place| Drone { node: NodeId(long(place)), weight: 100, zone: String::new(), host: String::new() };
    let present = vec![CurrentReplicas::default(); usize::from(ranges)];
    let plan = placement::plan(&PlacementInput { drones: (1..=drones).map(offered).collect(), factor, present });
    // A chain changes one step at a time: each planned replica joins and is promoted, then the founder leaves.
    for place in 0..factor + 1 {
        for state in [ReplicaState::Loading, ReplicaState::Serving] {
            let step = |range: u16| {
                let chain = dictionary.chain(RangeId(range));
                let wanted = &plan[usize::from(range)];
                let mut holders = chain.holders.clone();
                match (wanted.get(place), state) {
                    (Some(node), ReplicaState::Loading) if holders.iter().all(|replica| replica.node != *node) => {
                        holders.push(Replica { node: *node, incarnation: Incarnation(1 << 40), state });
                    }
                    (Some(_), ReplicaState::Serving) => holders.last_mut()?.state = state,
                    (None, ReplicaState::Loading) => holders.retain(|replica| wanted.contains(&replica.node)),
                    _ => {}
                }
                let change = SetChain {
                    range: RangeId(range),
                    expected: chain.epoch,
                    holders,
                    anew: false,
                    cause: Cause::Placement,
                };
                (change.holders != chain.holders).then_some(change)
            };
            let changes: Vec<SetChain> = (0..ranges).filter_map(step).collect();
            if !changes.is_empty() {
                apply(&mut dictionary, &Command::SetChains(changes));
            }
        }
    }
    dictionary
}

/// Kills a drone. Returns how many ranges it held, and the bytes of log that the repair took.
fn repaired(drones: u64, ranges: u16) -> (usize, usize) {
    let mut mesh = TestMesh::of(spread(drones, ranges));
    mesh.settle();
    let (lost, before) = (mesh.held(long(drones / 2)), mesh.bytes);
    mesh.kill(long(drones / 2));
    mesh.settle();
    assert_eq!(mesh.dictionary.under_replicated_count(), 0);
    assert_eq!(mesh.held(long(drones / 2)), 0);
    (lost, mesh.bytes - before)
}

/// A node failure affects more ranges than fit into one Raft command, while other ranges are handing over to new heads.
#[test]
fn failover_comes_first_and_never_delays_a_parked_head() {
    let mut mesh = TestMesh::of(spread(5, 1024));
    mesh.settle();
    let (events, passed_over) = (mesh.events.len(), mesh.passed_over);
    mesh.kill(long(4));
    mesh.settle();
    let first = &mesh.events[events..].iter().find(|event| event.kind == EventKind::ChainsChanged).expect("some").text;
    assert!(first.contains("was lost"), "something else was done before: {first}");
    let handed_over = mesh.events[events..].iter().filter(|event| event.text.contains("handed over")).count();
    assert!(handed_over > 0, "heads are evened out");
    assert_eq!(mesh.passed_over - passed_over, 0, "of {handed_over} times that heads were parked");
}

/// Two nodes drain at once, so any range that only they hold must be copied before they exit.
#[test]
fn ranges_held_only_by_draining_nodes_are_not_paced() {
    let mut mesh = TestMesh::of(spread(5, 1024));
    mesh.settle();
    mesh.set_budget(long(1), Some(1));
    mesh.elect(long(1));
    mesh.run(Duration::from_millis(300));
    let leavers = [NodeId(long(4)), NodeId(long(5))];
    leavers.iter().for_each(|node| _ = mesh.order(long(1), Order::Drain { node: *node }));
    let theirs = |mesh: &TestMesh| {
        let stays = |chain: &Chain| chain.serving().any(|replica| !leavers.contains(&replica.node));
        mesh.dictionary.ranges().filter(|(_, chain)| !stays(chain)).count()
    };
    let before = theirs(&mesh);
    assert!(before > 64, "{before} ranges are held by the two alone");
    mesh.run(Duration::from_millis(1_500));
    assert_eq!(theirs(&mesh), 0);
    let left: usize = leavers.iter().map(|node| mesh.held(node.0)).sum();
    assert!(left > 512, "the other moves are paced: {left} copies are left");
}

#[test]
fn an_empty_mesh_is_balanced_within_three_seconds() {
    for (drones, factor) in [(3, 1), (3, 2), (3, 3), (5, 2)] {
        let settings = MeshSettings { factor, ..MeshSettings::default() };
        let mut mesh = TestMesh::of(Dictionary::bootstrap(MeshId(7), settings, candidate(1, 1)));
        mesh.range_bytes = 0;
        (2..=drones).for_each(|id| mesh.join(id));
        mesh.run(Duration::from_secs(3));
        let heads: Vec<usize> = (1..=drones).map(|id| mesh.headed(id)).collect();
        assert!(heads.iter().all(|heads| heads.abs_diff(1024 / drones as usize) <= 1), "{factor} replicas: {heads:?}");
        assert!(mesh.dictionary.chains.iter().all(|chain| chain.holders.len() == usize::from(factor)));
        assert_eq!(mesh.dictionary.under_replicated_count(), 0);
    }
}

/// The fewest ranges that each of three drones holds in a balanced mesh with 1,024 ranges and two replicas.
const SHARE: usize = 682;

const JOINER: u64 = 99;

/// A mesh of `drones` drones, without a rate limit on moves, that one more has just joined. At most `copies_per_beat` ranges are
/// copied per heartbeat.
fn joining(drones: u64, copies_per_beat: usize) -> TestMesh {
    let mut mesh = TestMesh::of(spread(drones, 1024));
    mesh.set_budget(long(1), None);
    mesh.elect(long(1));
    mesh.settle();
    mesh.copies_per_beat = copies_per_beat;
    mesh.join(JOINER);
    mesh
}

/// How many heartbeats and Raft commands it takes until a third drone that joins serves its share of the ranges.
fn joined(copies_per_beat: usize) -> (usize, usize) {
    let mut mesh = joining(2, copies_per_beat);
    let (before, mut beats) = (mesh.applied, 0);
    let serves = |(_, chain): &(RangeId, &Arc<Chain>)| chain.serving().any(|replica| replica.node == NodeId(JOINER));
    while mesh.dictionary.ranges().filter(serves).count() < SHARE {
        mesh.beat();
        beats += 1;
        assert!(beats < 1_000 && mesh.dictionary.replica_counts(NodeId(JOINER)).loading <= 64);
    }
    (beats, mesh.applied - before)
}

#[test]
fn without_a_budget_a_joiner_is_kept_busy_with_few_commands() {
    for (copies_per_beat, most) in [(4, 80), (16, 32), (64, 16)] {
        let (beats, commands) = joined(copies_per_beat);
        assert!(beats <= SHARE.div_ceil(copies_per_beat) + 1, "{beats} beats, with {copies_per_beat} copies in each");
        assert!(commands <= most, "{commands} commands in {beats} beats");
    }
}

/// A mesh with a new drone that is loading as many ranges as it may, and finishes none of them.
fn with_a_slow_joiner(drones: u64) -> TestMesh {
    let mut mesh = joining(drones, 0);
    mesh.run(Duration::from_secs(1));
    assert_eq!(mesh.dictionary.replica_counts(NodeId(JOINER)).loading, 64);
    mesh
}

#[test]
fn a_rebalance_does_not_use_up_the_loading_slots_of_repairs() {
    let mut mesh = with_a_slow_joiner(12);
    mesh.kill(long(3));
    mesh.run(Duration::from_secs(1));
    let dictionary = &mesh.dictionary;
    let loads = |chain: &Chain| chain.holders.last().is_some_and(|replica| replica.node == NodeId(JOINER));
    let repairs =
        dictionary.ranges().filter(|(_, chain)| loads(chain) && dictionary.is_under_replicated(chain)).count();
    assert_eq!(repairs, 16, "of {} that it loads", dictionary.replica_counts(NodeId(JOINER)).loading);
}

#[test]
fn no_round_is_postponed_during_a_drain() {
    let mut mesh = with_a_slow_joiner(3);
    mesh.copies_per_beat = 4;
    mesh.order(long(1), Order::Drain { node: NodeId(long(3)) });
    mesh.run(Duration::from_millis(300));
    let before = mesh.applied;
    mesh.run(Duration::from_secs(3));
    assert!(mesh.applied - before >= 30, "{} commands in 30 beats", mesh.applied - before);
}

/// Set `KEYVAL_DRONES=1000 KEYVAL_RANGES=4096` to test a larger mesh.
#[test]
fn a_lost_drone_of_two_hundred_costs_each_node_two_kilobytes() {
    let asked = |name: &str, usual: u64| std::env::var(name).ok().and_then(|it| it.parse().ok()).unwrap_or(usual);
    let (drones, ranges) = (asked("KEYVAL_DRONES", 200), asked("KEYVAL_RANGES", 1024) as u16);
    let (lost, bytes) = repaired(drones, ranges);
    eprintln!("{drones} drones: {lost} of {ranges} ranges had a copy less; {bytes} bytes");
    assert!(lost as u64 <= 2 * u64::from(ranges) / drones + 1, "{lost} ranges");
    assert!(bytes <= 2048, "{bytes} bytes for {lost} ranges");
}
