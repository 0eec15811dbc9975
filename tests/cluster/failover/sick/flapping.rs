//! A link that fails again and again is avoided for good. `KEYVAL_SECONDS` sets how long it flaps.

use std::thread;
use std::time::{Duration, Instant};

use super::{TIMEOUT, Writer, cut, heal, view};
use crate::mesh::{Mesh, Plan};
use crate::number_from_environment;

const NODES: usize = 5;
const MAX_ROUNDS: usize = 4;

/// If packets are dropped for a second, TCP's backoff delays them for this many tenths of a second.
const HELD_TENTHS: u64 = 15;

/// How many ranges each node heads.
fn heads(mesh: &Mesh, at: usize) -> Vec<u64> {
    let nodes = view(mesh, at, "NODES");
    nodes["nodes"].as_array().expect("a list of nodes").iter().filter_map(|node| node["heads"].as_u64()).collect()
}

/// Cuts the link between two replicas for one second in three. The commander is one of them if `cuts_commander`.
fn flap(cuts_commander: bool) {
    let mesh = Mesh::of(Plan::of(NODES, 2).spread().hasty().with_fixed_heads().with_faults(1));
    mesh.until_settled(0, TIMEOUT);
    let (commander, _) = mesh.commander(&[0, 1, 2, 3, 4]);
    let mut chains = (0..1_000).map(|number| mesh.holders(0, &format!("key:{number}")));
    let ends = chains.find(|chain| chain.contains(&commander) == cuts_commander).expect("there is such a chain");
    let observer = (0..NODES).find(|node| !ends.contains(node)).expect("a chain has two nodes");
    let writer = Writer::start(mesh.client(observer));

    // A round is a period of the link in which heads have moved.
    let mut rounds = 0;
    let mut known = heads(&mesh, observer);
    let end = Instant::now() + Duration::from_secs(number_from_environment("KEYVAL_SECONDS", 60));
    while Instant::now() < end {
        let mut has_moved = false;
        cut(&mesh, ends[0], ends[1]);
        cut(&mesh, ends[1], ends[0]);
        for tenth in 1..=30 {
            thread::sleep(Duration::from_millis(100)); // deliberate delay: the rhythm of the fault
            if tenth == HELD_TENTHS {
                heal(&mesh);
            }
            let current = heads(&mesh, observer);
            has_moved |= current != known;
            known = current;
        }
        rounds += usize::from(has_moved);
        assert!(rounds <= MAX_ROUNDS, "heads keep moving: {known:?}");
    }
    eprintln!("{rounds} rounds of moves, to {known:?}");
    writer.until_served();
}

#[test]
#[ignore = "alone: make test-long"]
fn a_flapping_link_between_two_drones_causes_few_moves() {
    flap(false);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_flapping_link_of_the_commander_causes_few_moves() {
    flap(true);
}
