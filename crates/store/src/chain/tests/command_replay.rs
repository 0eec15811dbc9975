//! Replicating commands instead of values: when that happens, which replicas replay them, and what a diverged replica does.

use super::*;
use keyval_messages::chain::{ChainMessage, Change, Value, Write};
use keyval_messages::ownership::ReplicationMode;

/// A chain of these members, in a mesh that replicates commands.
fn chain_of(members: &[NodeId]) -> TestMesh {
    let mut mesh = TestMesh::chain_of(members, 4, 3);
    let mut dictionary = Dictionary::clone(&mesh.dictionary);
    dictionary.settings.mode = ReplicationMode::Command;
    mesh.dictionary = Arc::new(dictionary);
    mesh.adopt_all();
    mesh
}

/// A value just short enough to stay a plain string. A longer one is stored in blocks, and only the changed block is replicated.
fn long() -> String {
    "x".repeat(900)
}

/// The writes in all `Forward` messages that are in flight on a link.
fn under_way(mesh: &TestMesh, from: NodeId, to: NodeId) -> Vec<Write> {
    let frames = mesh.links.get(&(from, to, false)).into_iter().flatten();
    let writes = frames.filter_map(|(_, frame)| match &frame.message {
        ChainMessage::Forward { previous, writes } => {
            Some(writes.iter_after(*previous).map(|(_, write)| write.to_write()))
        }
        _ => None,
    });
    writes.flatten().collect()
}

fn counters(mesh: &TestMesh, node: NodeId) -> (u64, u64) {
    let transfers = mesh.nodes[&node].store.transfers();
    (transfers.recipes_sent, transfers.recipes_refused)
}

#[test]
fn a_command_is_replicated_if_it_is_shorter_than_its_changes() {
    let mut mesh = chain_of(&[A, B, C]);
    mesh.execute(A, &format!("SET k {}", long()));
    mesh.execute(A, "SET n 41");
    mesh.execute(A, "INCR n");
    assert_eq!(counters(&mesh, A), (0, 0), "none of these is shorter");
    let ticket = mesh.submit(A, "APPEND k y");
    for (from, to) in [(A, B), (B, C)] {
        let writes = under_way(&mesh, from, to);
        assert!(writes[0].changes.is_empty() && writes[0].recipe.is_some());
        assert!(keyval_wire::codec::encode(&writes).len() < 100);
        mesh.deliver_one(from, to, false);
    }
    mesh.deliver();
    assert_eq!(mesh.outcome(ticket), Some(&Outcome::Replied(Reply::Integer(901))));
    assert_eq!((counters(&mesh, A), counters(&mesh, B)), ((1, 0), (1, 0)));
    mesh.assert_equal(&[A, B, C]);
}

#[test]
fn a_command_is_replayed_with_the_clock_of_the_head() {
    let mut mesh = chain_of(&[A, B]);
    mesh.execute(A, &format!("SET k {} PX 5000", long()));
    mesh.submit(A, "APPEND k y");
    // By the replica's own clock, the key expires before the command arrives.
    mesh.now.wall_ms += 10_000;
    mesh.deliver_one(A, B, false);
    assert_eq!((mesh.inspect(B).len, counters(&mesh, B)), (1, (0, 0)));
    assert_eq!(mesh.inspect(A).digest, mesh.inspect(B).digest);
}

#[test]
fn joiners_and_lagging_replicas_are_sent_values() {
    let mut mesh = chain_of(&[A, B]);
    mesh.execute(A, &format!("SET k {}", long()));
    mesh.break_link(A, B);
    mesh.submit(A, "APPEND k missed");
    mesh.restore_link(A, B);
    mesh.deliver();
    assert_eq!(counters(&mesh, A), (0, 0));
    mesh.assert_equal(&[A, B]);
    // From here on the serving replica is sent commands again, but a joining replica after it still gets values.
    mesh.lease(A);
    mesh.commit_join(C);
    mesh.adopt_all();
    mesh.lease(A);
    mesh.execute(A, "APPEND k both");
    assert_eq!((counters(&mesh, A), counters(&mesh, B)), ((1, 0), (0, 0)));
    mesh.assert_equal(&[A, B, C]);
}

#[test]
fn a_replica_that_gets_a_different_result_asks_for_values() {
    let mut mesh = chain_of(&[A, B, C]);
    mesh.execute(A, &format!("SET k {}", long()));
    let value = Value { data: Bytes::from_static(b"damaged"), expires_ms: None };
    let damage = Change::Put(Bytes::from_static(b"k"), value);
    mesh.nodes.get_mut(&B).expect("B").store.tamper(R, &damage);
    let ticket = mesh.submit_batch(A, &["APPEND k y", "SET other v"]);
    mesh.deliver();
    assert!(mesh.ok(ticket + 1));
    assert_eq!((counters(&mesh, A), counters(&mesh, B).1), ((1, 0), 1));
    mesh.assert_equal(&[A, B, C]);
    mesh.execute(A, "APPEND k z");
    assert_eq!((counters(&mesh, A), counters(&mesh, B).1), ((2, 0), 1));
}
