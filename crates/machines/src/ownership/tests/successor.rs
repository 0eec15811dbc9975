//! A node returns with an empty disk, under its old name and address.

use std::time::Duration;

use keyval_messages::ownership::{Candidate, GiveUp, MeshSettings};
use keyval_types::{MeshId, NodeId};

use super::world::{RANGES, World, candidate};
use crate::dictionary::Dictionary;

const OLD: u64 = 3;
const NEW: u64 = 33;

fn start_successor(world: &mut World) {
    let successor = Candidate { id: NodeId(NEW), ..candidate(OLD, 1) };
    world.start_as(successor.clone());
    world.ask_to_join(1, NEW, successor);
}

fn is_listed(world: &World, id: u64) -> bool {
    world.dictionary.member(NodeId(id)).is_some()
}

#[test]
fn a_successor_replaces_its_predecessor_after_the_repair() {
    let mut world = World::grown(3, 2);
    world.kill(OLD);
    world.copies_a_beat = 0;
    start_successor(&mut world);
    world.run(Duration::from_secs(10));
    assert!(is_listed(&world, OLD), "ranges still lack a replica");
    world.copies_a_beat = usize::MAX;
    world.settle();
    assert!(!is_listed(&world, OLD));
    assert_eq!((world.dictionary.name_of(NodeId(NEW)), world.lost()), ("n3".to_owned(), 0));
    world.assert_balanced(&[1, 2, NEW]);
}

#[test]
fn a_predecessor_with_the_only_replica_of_a_range_stays() {
    let settings = MeshSettings { ranges: RANGES, factor: 1, give_up: GiveUp::Never, ..MeshSettings::default() };
    let mut world = World::of(Dictionary::found(MeshId(7), settings, candidate(1, 1)));
    (2..=OLD).for_each(|id| world.join(id));
    world.settle();
    world.kill(OLD);
    start_successor(&mut world);
    world.run(Duration::from_secs(30));
    assert!(is_listed(&world, OLD) && is_listed(&world, NEW));
    assert_eq!(world.lost(), 0);
}

#[test]
fn a_live_node_is_not_replaced_by_a_namesake() {
    let mut world = World::grown(3, 2);
    start_successor(&mut world);
    world.settle();
    world.assert_balanced(&[1, 2, OLD, NEW]);
}
