//! Tests of values larger than a chunk: how they reach a joining replica, even if they change during the transfer.

use super::*;
use keyval_messages::chain::ChainMessage;
use keyval_wire::codec;

const CHUNK: usize = 1000;

/// A heads a range with a large value between small ones; B begins to load it.
fn mesh() -> TestMesh {
    let limits = Limits { chunk_bytes: CHUNK, parts_a_range: 3, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    for n in 0..20 {
        mesh.execute(A, &format!("SET k{n} small"));
    }
    mesh.execute(A, &format!("SET large {}", "y".repeat(20_000)));
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    mesh
}

/// Delivers one frame on each connection (data and bulk) between A and B. Returns whether there was any.
fn exchange(mesh: &mut TestMesh) -> bool {
    mesh.deliver_one(B, A, false) | mesh.deliver_one(A, B, true) | mesh.deliver_one(A, B, false)
}

#[test]
fn no_frame_to_a_joiner_is_much_larger_than_a_chunk() {
    let mut mesh = mesh();
    let mut largest = 0;
    while exchange(&mut mesh) {
        let waiting = mesh.links.get(&(A, B, true)).into_iter().flatten();
        largest = waiting.map(|(_, frame)| codec::encode(frame).len()).fold(largest, usize::max);
    }
    assert!((CHUNK..CHUNK + 300).contains(&largest), "{largest} bytes");
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.nodes[&A].store.transfers().entries_streamed, 21);
}

#[test]
fn a_long_key_is_sent_once() {
    let mut mesh = mesh();
    let (key, mut sent) = ("k".repeat(20_000), 0);
    mesh.execute(A, &format!("SET {key} {}", "z".repeat(20_000)));
    while exchange(&mut mesh) {
        let waiting = mesh.links.get(&(A, B, true)).into_iter().flatten();
        sent += waiting.map(|(_, frame)| codec::encode(frame).len()).sum::<usize>();
    }
    mesh.assert_equal(&[A, B]);
    // Up to three messages are in flight at once, so the loop above counts each up to three times.
    assert!(sent < 4 * 60_000, "{sent} bytes");
}

#[test]
fn the_joiner_matches_the_source_whatever_is_written_during_the_transfer() {
    let other = "z".repeat(5_000);
    let writes = [
        "SET large small",
        &format!("SET large {other}"),
        "DEL large",
        "PEXPIRE large 100000",
        "FLUSHALL",
        "SET k3 changed",
    ];
    for write in writes {
        for second in ["", "PEXPIRE large 200000", "PERSIST large", &format!("SET large {other}"), "DEL large"] {
            for after in (0..40).step_by(3) {
                let mut mesh = mesh();
                for _ in 0..after {
                    exchange(&mut mesh);
                }
                mesh.submit(A, write);
                exchange(&mut mesh);
                if !second.is_empty() {
                    mesh.submit(A, second);
                }
                mesh.deliver();
                assert!(mesh.inspect(B).whole, "{write}, then {second}, after {after} exchanges");
                mesh.assert_equal(&[A, B]);
            }
        }
    }
}

#[test]
fn a_transfer_that_breaks_in_the_middle_of_a_value_restarts() {
    let mut mesh = mesh();
    for _ in 0..12 {
        exchange(&mut mesh);
    }
    mesh.break_link(A, B);
    mesh.restore_link(A, B);
    mesh.deliver();
    assert!(mesh.inspect(B).whole);
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.nodes[&A].store.transfers().streamings, 2);
}

#[test]
fn a_large_write_on_a_slow_link_is_not_resent_for_each_hello() {
    const BYTES: usize = 4 << 20;
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.submit(A, &format!("SET large {}", "y".repeat(BYTES)));
    let epoch = mesh.chain().epoch;
    let applied = mesh.inspect(B).applied;
    for _ in 0..100 {
        guards::forge(&mut mesh, B, A, epoch, ChainMessage::Hello { applied, refused: 0 });
        mesh.pass_to(mesh.now_of(A).instant + mesh.timing().heartbeat_interval());
    }
    let waiting = mesh.links.get(&(A, B, false)).into_iter().flatten();
    let copies = waiting.filter(|(_, frame)| codec::encode(frame).len() > BYTES).count();
    assert!((3..=7).contains(&copies), "the write was sent {copies} times");
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
}
