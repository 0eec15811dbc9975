//! Repairs and rebalances in large meshes: their pacing, and the size of the log entries that every node receives.

use std::sync::Arc;
use std::time::Duration;

use crate::dictionary::Dictionary;
use crate::placement::{self, Drone, PlacementInput, Present};
use keyval_messages::events::EventKind;
use keyval_messages::ownership::{
    Addresses, Applied, Candidate, Cause, Chain, Command, Holder, HolderState, MeshSettings, Order, SetChain,
};
use keyval_types::{Incarnation, MeshId, NodeId, RangeId};

use super::world::{World, candidate};

/// A node id that encodes to as many bytes as a real one.
fn long(place: u64) -> u64 {
    place << 50 | place
}

fn drone(place: u64) -> Candidate {
    let peer = format!("10.0.{}.{}:16234", place / 256, place % 256);
    Candidate { addresses: Addresses { peer, ..Addresses::default() }, ..candidate(long(place), 1 << 40) }
}

fn apply(dictionary: &mut Dictionary, command: &Command) {
    assert!(matches!(dictionary.apply(command).0, Applied::Changed(_)), "{command:?}");
}

/// The dictionary of a balanced mesh.
fn spread(drones: u64, ranges: u16) -> Dictionary {
    let settings = MeshSettings { ranges, ..MeshSettings::default() };
    let factor = usize::from(settings.factor);
    let mut dictionary = Dictionary::found(MeshId(u128::MAX), settings, drone(1));
    (2..=drones).for_each(|place| apply(&mut dictionary, &Command::Admit(drone(place))));
    let offered = |place| Drone { node: NodeId(long(place)), weight: 100, zone: String::new() };
    let present = vec![Present::default(); usize::from(ranges)];
    let plan = placement::plan(&PlacementInput { drones: (1..=drones).map(offered).collect(), factor, present });
    // A chain changes one step at a time: each planned replica joins and is promoted, then the founder leaves.
    for place in 0..factor + 1 {
        for state in [HolderState::Loading, HolderState::Serving] {
            let step = |range: u16| {
                let chain = dictionary.chain(RangeId(range));
                let wanted = &plan[usize::from(range)];
                let mut holders = chain.holders.clone();
                match (wanted.get(place), state) {
                    (Some(node), HolderState::Loading) if holders.iter().all(|holder| holder.node != *node) => {
                        holders.push(Holder { node: *node, incarnation: Incarnation(1 << 40), state });
                    }
                    (Some(_), HolderState::Serving) => holders.last_mut()?.state = state,
                    (None, HolderState::Loading) => holders.retain(|holder| wanted.contains(&holder.node)),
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
    let mut world = World::of(spread(drones, ranges));
    world.settle();
    let (lost, before) = (world.held(long(drones / 2)), world.bytes);
    world.kill(long(drones / 2));
    world.settle();
    assert_eq!(world.dictionary.short_of_copies(), 0);
    assert_eq!(world.held(long(drones / 2)), 0);
    (lost, world.bytes - before)
}

/// The failure affects more ranges than fit into one command, while other ranges get new heads.
#[test]
fn a_loss_waits_for_nothing_and_a_head_that_has_parked_waits_for_no_loss() {
    let mut world = World::of(spread(5, 1024));
    world.settle();
    let (events, passed_over) = (world.events.len(), world.passed_over);
    world.kill(long(4));
    world.settle();
    let first = &world.events[events..].iter().find(|event| event.kind == EventKind::ChainsChanged).expect("some").text;
    assert!(first.contains("was lost"), "something else was done before: {first}");
    let handed_over = world.events[events..].iter().filter(|event| event.text.contains("handed over")).count();
    assert!(handed_over > 0, "heads are evened out");
    assert_eq!(world.passed_over - passed_over, 0, "of {handed_over} times that heads were parked");
}

/// Two nodes drain at once, so any range that only they hold must be copied before they exit.
#[test]
fn what_leavers_alone_hold_is_not_held_back() {
    let mut world = World::of(spread(5, 1024));
    world.settle();
    world.set_budget(long(1), Some(1));
    world.elect(long(1));
    world.run(Duration::from_millis(300));
    let leavers = [NodeId(long(4)), NodeId(long(5))];
    leavers.iter().for_each(|node| _ = world.order(long(1), Order::Drain { node: *node }));
    let theirs = |world: &World| {
        let stays = |chain: &Chain| chain.serving().any(|holder| !leavers.contains(&holder.node));
        world.dictionary.ranges().filter(|(_, chain)| !stays(chain)).count()
    };
    let before = theirs(&world);
    assert!(before > 64, "{before} ranges are held by the two alone");
    world.run(Duration::from_millis(1_500));
    assert_eq!(theirs(&world), 0);
    let left: usize = leavers.iter().map(|node| world.held(node.0)).sum();
    assert!(left > 512, "the others are held back: {left} copies are left");
}

#[test]
fn an_empty_mesh_is_even_within_three_seconds() {
    for (drones, factor) in [(3, 1), (3, 2), (3, 3), (5, 2)] {
        let settings = MeshSettings { factor, ..MeshSettings::default() };
        let mut world = World::of(Dictionary::found(MeshId(7), settings, candidate(1, 1)));
        world.range_bytes = 0;
        (2..=drones).for_each(|id| world.join(id));
        world.run(Duration::from_secs(3));
        let heads: Vec<usize> = (1..=drones).map(|id| world.headed(id)).collect();
        assert!(heads.iter().all(|heads| heads.abs_diff(1024 / drones as usize) <= 1), "{factor} replicas: {heads:?}");
        assert!(world.dictionary.chains.iter().all(|chain| chain.holders.len() == usize::from(factor)));
        assert_eq!(world.dictionary.short_of_copies(), 0);
    }
}

/// The minimum share of each of three drones, with 1,024 ranges and two replicas.
const SHARE: usize = 682;

const JOINER: u64 = 99;

/// An unpaced mesh of `drones` drones that one more has just joined. At most `copies_a_beat` ranges are copied per heartbeat.
fn joining(drones: u64, copies_a_beat: usize) -> World {
    let mut world = World::of(spread(drones, 1024));
    world.set_budget(long(1), None);
    world.elect(long(1));
    world.settle();
    world.copies_a_beat = copies_a_beat;
    world.join(JOINER);
    world
}

/// The number of heartbeats and commands until a third drone serves its share.
fn joined(copies_a_beat: usize) -> (usize, usize) {
    let mut world = joining(2, copies_a_beat);
    let (before, mut beats) = (world.applied, 0);
    let serves = |(_, chain): &(RangeId, &Arc<Chain>)| chain.serving().any(|holder| holder.node == NodeId(JOINER));
    while world.dictionary.ranges().filter(serves).count() < SHARE {
        world.beat();
        beats += 1;
        assert!(beats < 1_000 && world.dictionary.tally(NodeId(JOINER)).loading <= 64);
    }
    (beats, world.applied - before)
}

#[test]
fn without_a_budget_a_joiner_is_never_idle_and_rounds_are_no_more_than_that_takes() {
    for (copies_a_beat, most) in [(4, 80), (16, 32), (64, 16)] {
        let (beats, commands) = joined(copies_a_beat);
        assert!(beats <= SHARE.div_ceil(copies_a_beat) + 1, "{beats} beats, with {copies_a_beat} copies in each");
        assert!(commands <= most, "{commands} commands in {beats} beats");
    }
}

/// A mesh with a joiner that is at its loading limit and makes no progress.
fn with_a_slow_joiner(drones: u64) -> World {
    let mut world = joining(drones, 0);
    world.run(Duration::from_secs(1));
    assert_eq!(world.dictionary.tally(NodeId(JOINER)).loading, 64);
    world
}

#[test]
fn what_merely_moves_takes_no_room_from_ranges_that_lack_a_copy() {
    let mut world = with_a_slow_joiner(12);
    world.kill(long(3));
    world.run(Duration::from_secs(1));
    let dictionary = &world.dictionary;
    let loads = |chain: &Chain| chain.holders.last().is_some_and(|holder| holder.node == NodeId(JOINER));
    let repairs = dictionary.ranges().filter(|(_, chain)| loads(chain) && dictionary.is_short(chain)).count();
    assert_eq!(repairs, 16, "of {} that it loads", dictionary.tally(NodeId(JOINER)).loading);
}

#[test]
fn no_round_is_put_off_while_a_node_is_to_leave() {
    let mut world = with_a_slow_joiner(3);
    world.copies_a_beat = 4;
    world.order(long(1), Order::Drain { node: NodeId(long(3)) });
    world.run(Duration::from_millis(300));
    let before = world.applied;
    world.run(Duration::from_secs(3));
    assert!(world.applied - before >= 30, "{} commands in 30 beats", world.applied - before);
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
