//! A repair uses the replica that is nearly complete, and does not wait for a sick one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::{TIMEOUT, Writer, is_replaced, view};
use crate::failover::repair::fill;
use crate::mesh::{Mesh, Plan, until};

const KEY: &str = "key:0";

/// A packed mesh with this many keys of a kilobyte. Also returns its head, its tail and its empty node.
fn filled(plan: Plan, keys: usize) -> (Mesh, [usize; 3]) {
    let mesh = Mesh::of(plan.with_spread("never").with_fixed_heads());
    mesh.until_settled(0, TIMEOUT);
    fill(&mesh, 0, keys, |number| format!("key:{number}"), &"v".repeat(1_000));
    let [head, tail] = mesh.holders(0, KEY)[..] else { panic!("the key has two replicas") };
    // A new commander would count the failures afresh.
    until("the head commands", TIMEOUT, || {
        let _ = mesh.ask(head, &["MESH", "STEPDOWN", &mesh.nodes[head].name]);
        mesh.commander_seen_by(head).is_some_and(|(commander, _)| commander == head)
    });
    (mesh, [head, tail, 3 - head - tail])
}

fn serving(mesh: &Mesh, at: usize) -> Vec<usize> {
    mesh.holder_states(at, KEY).into_iter().filter(|(_, state)| state != "loading").map(|(node, _)| node).collect()
}

#[test]
fn a_replica_that_keeps_stalling_is_caught_up_before_it_is_replaced() {
    // A full copy takes far longer than a stall.
    let (mesh, [head, tail, empty]) = filled(Plan::of(3, 2).with("KEYVAL__PLACEMENT__BUDGET", "2MiB"), 3_000);
    for stall in 1..=3 {
        mesh.pause(tail);
        until("the replica is dropped", TIMEOUT, || serving(&mesh, head) == [head]);
        mesh.resume(tail);
        until("the shard has two copies", TIMEOUT, || serving(&mesh, head).len() == 2);
        assert_eq!(serving(&mesh, head), [head, tail], "after stall {stall}");
        if stall == 2 {
            until("the move begins", TIMEOUT, || mesh.holders(head, KEY).contains(&empty));
        }
    }
    until("the replica is replaced", TIMEOUT, || {
        let serving = serving(&mesh, head);
        assert!(serving.len() >= 2, "the move has cost a copy");
        serving == [head, empty]
    });
}

#[test]
#[ignore = "alone: make test-long"]
fn a_tail_that_is_short_of_cpu_is_replaced_from_the_head() {
    let (mesh, [head, tail, _]) = filled(Plan::of(3, 2), 10_000);
    let writer = Writer::start(mesh.client(head));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            // The count ends the fault if the test fails.
            for _ in (0..400).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                mesh.pause(tail);
                thread::sleep(Duration::from_millis(250)); // deliberate delay: the node has no CPU
                mesh.resume(tail);
                thread::sleep(Duration::from_millis(20)); // deliberate delay: the node runs
            }
        });
        until("a copy begins", TIMEOUT * 2, || mesh.holders(head, KEY).len() == 3);
        let took = until("the tail is replaced", TIMEOUT / 2, || {
            assert!(serving(&mesh, head).len() >= 2, "the move has cost a copy");
            is_replaced(&view(&mesh, head, "NODES"), &mesh.nodes[tail].name)
        });
        eprintln!("the tail was replaced in {took:?}");
        is_over.store(true, Ordering::Relaxed);
    });
    assert_eq!(writer.errors(), [""; 0]);
}
