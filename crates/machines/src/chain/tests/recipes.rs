//! Replicating commands instead of values: when that happens, which replicas replay them, and what a diverged replica does.

use super::*;
use keyval_messages::chain::{ChainMessage, Change, Value, Write};
use keyval_messages::ownership::ReplicationMode;

/// A chain of these members, in a mesh that replicates commands.
fn chain_of(members: &[NodeId]) -> World {
    let mut world = World::chain_of(members, 4, 3);
    let mut dictionary = Dictionary::clone(&world.dictionary);
    dictionary.settings.mode = ReplicationMode::Command;
    world.dictionary = Arc::new(dictionary);
    world.adopt_all();
    world
}

/// Short enough to stay a plain string. A longer one is stored in blocks, and only the changed block is replicated.
fn long() -> String {
    "x".repeat(900)
}

/// The writes in all `Forward` messages that are in flight on a link.
fn under_way(world: &World, from: NodeId, to: NodeId) -> Vec<Write> {
    let frames = world.links.get(&(from, to, false)).into_iter().flatten();
    let writes = frames.filter_map(|(_, frame)| match &frame.message {
        ChainMessage::Forward { previous, writes } => Some(writes.behind(*previous).map(|(_, write)| write.to_write())),
        _ => None,
    });
    writes.flatten().collect()
}

fn counters(world: &World, node: NodeId) -> (u64, u64) {
    let transfers = world.nodes[&node].store.transfers();
    (transfers.recipes_sent, transfers.recipes_refused)
}

#[test]
fn a_command_is_replicated_if_it_is_shorter_than_its_changes() {
    let mut world = chain_of(&[A, B, C]);
    world.at_once(A, &format!("SET k {}", long()));
    world.at_once(A, "SET n 41");
    world.at_once(A, "INCR n");
    assert_eq!(counters(&world, A), (0, 0), "none of these is shorter");
    let ticket = world.ask(A, "APPEND k y");
    for (from, to) in [(A, B), (B, C)] {
        let writes = under_way(&world, from, to);
        assert!(writes[0].changes.is_empty() && writes[0].recipe.is_some());
        assert!(keyval_wire::codec::encode(&writes).len() < 100);
        world.deliver_one(from, to, false);
    }
    world.deliver();
    assert_eq!(world.outcome(ticket), Some(&Outcome::Replied(Reply::Integer(901))));
    assert_eq!((counters(&world, A), counters(&world, B)), ((1, 0), (1, 0)));
    world.equal(&[A, B, C]);
}

#[test]
fn a_command_is_replayed_with_the_clock_of_the_head() {
    let mut world = chain_of(&[A, B]);
    world.at_once(A, &format!("SET k {} PX 5000", long()));
    world.ask(A, "APPEND k y");
    // By the replica's own clock, the key expires before the command arrives.
    world.now.wall_ms += 10_000;
    world.deliver_one(A, B, false);
    assert_eq!((world.see(B).len, counters(&world, B)), (1, (0, 0)));
    assert_eq!(world.see(A).digest, world.see(B).digest);
}

#[test]
fn joiners_and_lagging_replicas_are_sent_values() {
    let mut world = chain_of(&[A, B]);
    world.at_once(A, &format!("SET k {}", long()));
    world.break_link(A, B);
    world.ask(A, "APPEND k missed");
    world.mend_link(A, B);
    world.deliver();
    assert_eq!(counters(&world, A), (0, 0));
    world.equal(&[A, B]);
    // From here on the replica is sent commands again, but a joiner after it is not.
    world.lease(A);
    world.commit_join(C);
    world.adopt_all();
    world.lease(A);
    world.at_once(A, "APPEND k both");
    assert_eq!((counters(&world, A), counters(&world, B)), ((1, 0), (0, 0)));
    world.equal(&[A, B, C]);
}

#[test]
fn a_replica_that_gets_a_different_result_asks_for_values() {
    let mut world = chain_of(&[A, B, C]);
    world.at_once(A, &format!("SET k {}", long()));
    let value = Value { data: Bytes::from_static(b"damaged"), expires_ms: None };
    let damage = Change::Put(Bytes::from_static(b"k"), value);
    world.nodes.get_mut(&B).expect("B").store.tamper(R, &damage);
    let ticket = world.ask_batch(A, &["APPEND k y", "SET other v"]);
    world.deliver();
    assert!(world.ok(ticket + 1));
    assert_eq!((counters(&world, A), counters(&world, B).1), ((1, 0), 1));
    world.equal(&[A, B, C]);
    world.at_once(A, "APPEND k z");
    assert_eq!((counters(&world, A), counters(&world, B).1), ((2, 0), 1));
}
