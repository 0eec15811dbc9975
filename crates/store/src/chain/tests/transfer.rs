//! Tests of full copies to a joining replica: their bandwidth, how many messages are in flight, and which writes wait for them.

use super::*;
use keyval_messages::chain::{ChainMessage, Value};

#[test]
fn a_large_range_is_copied_with_a_bounded_number_of_parts_in_flight() {
    let limits = Limits { chunk_bytes: 1000, parts_a_range: 3, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    let data = "x".repeat(400);
    for n in 0..200 {
        mesh.execute(A, &format!("SET k{n} {data}"));
    }
    let large = "y".repeat(50_000);
    mesh.execute(A, &format!("SET large {large}"));
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    let mut most = 0;
    while mesh.inspect(B).len < 201 {
        assert!(mesh.deliver_one(B, A, false) | mesh.deliver_one(A, B, false) | mesh.deliver_one(A, B, true));
        let open = mesh.links.get(&(A, B, true)).map_or(0, VecDeque::len);
        most = most.max(open);
    }
    assert!(most <= 3, "{most} parts were in flight");
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.nodes[&A].store.transfers().entries_streamed, 201);
}

#[test]
fn a_burst_of_held_writes_does_not_exceed_the_buffer_limit_for_a_joiner() {
    let limits =
        Limits { backlog_bytes: 200, streaming_bytes: 2000, chunk_bytes: 500, parts_a_range: 1, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    let data = "x".repeat(400);
    for n in 0..20 {
        mesh.execute(A, &format!("SET k{n} {data}"));
    }
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    mesh.deliver_one(B, A, false);
    assert!(mesh.links.get(&(A, B, true)).is_some_and(|parts| !parts.is_empty()), "a part is in flight");
    // Commands wait for a lease, and all run when it arrives.
    mesh.advance(600);
    let held: Vec<u64> = (0..12).map(|n| mesh.submit(A, &format!("SET held-{n} {data}"))).collect();
    assert!(held.iter().all(|ticket| mesh.outcome(*ticket).is_none()));
    mesh.lease(A);
    assert!(held.iter().all(|ticket| mesh.ok(*ticket)));
    let kept = mesh.nodes[&A].store.progress(R).expect("it serves").backlog;
    assert!(kept <= 2700, "{kept} bytes are kept");
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
}

#[test]
fn a_move_stays_within_the_budget_and_a_repair_is_faster() {
    // A hundred values of a hundred bytes, each charged with its memory overhead.
    let took = |factor: u8| {
        let limits = Limits { chunk_bytes: 500, moving: Some(10_000), ..Limits::default() };
        let mut mesh = TestMesh::with_limits(2, factor, limits);
        mesh.adopt_all();
        mesh.advance(600);
        mesh.lease(A);
        let data = "x".repeat(100);
        (0..100).for_each(|n| drop(mesh.execute(A, &format!("SET k{n} {data}"))));
        mesh.commit_join(B);
        mesh.adopt_all();
        let begun = mesh.now.instant;
        while mesh.nodes[&A].caught_up.is_empty() {
            mesh.advance(10);
            mesh.deliver();
        }
        mesh.assert_equal(&[A, B]);
        mesh.now.instant.since(begun).as_millis()
    };
    let (moves, lacks) = (took(1), took(2));
    assert!((2_000..3_000).contains(&moves) && (200..1_000).contains(&lacks), "{moves} ms and {lacks} ms");
}

#[test]
fn the_smaller_the_budget_the_smaller_the_parts() {
    let keys_in_first_part = |budget| {
        let mut mesh = TestMesh::with_limits(2, 1, Limits { moving: Some(budget), ..Limits::default() });
        mesh.adopt_all();
        mesh.advance(600);
        mesh.lease(A);
        // A key and its value take 1 KiB. Each is written twice, so a full copy is smaller than the writes.
        (100..200).chain(100..200).for_each(|n| drop(mesh.execute(A, &format!("SET k{n} {}", "x".repeat(1_020)))));
        mesh.commit_join(B);
        mesh.adopt_all();
        mesh.nodes[&A].store.transfers().entries_streamed
    };
    assert_eq!([1 << 20, 8 << 20, 16 << 20, 1 << 30].map(keys_in_first_part), [16, 16, 32, 64]);
}

/// A chain of two replicas with a hundred keys of a hundred bytes, and a small bandwidth budget.
fn two_with_a_hundred_keys() -> TestMesh {
    let limits = Limits { chunk_bytes: 500, dirty_bytes: 20_000, moving: Some(10_000), ..Limits::default() };
    let mut mesh = TestMesh::with_limits(3, 2, limits);
    mesh.adopt_all();
    mesh.join(B);
    mesh.promote(B);
    mesh.advance(600);
    mesh.lease_all();
    (0..100).for_each(|n| drop(mesh.execute(A, &format!("SET k{n} {}", "x".repeat(100)))));
    mesh
}

/// How many milliseconds a joining replica takes to catch up, and how many keys and writes it is sent.
fn catch_up(mesh: &mut TestMesh, joiner: NodeId, source: NodeId) -> (u128, u64, u64) {
    let node = mesh.nodes.get_mut(&source).expect("the source");
    node.caught_up.clear();
    let before = node.store.transfers();
    mesh.commit_join(joiner);
    mesh.adopt_all();
    let begun = mesh.now.instant;
    while mesh.nodes[&source].caught_up.is_empty() {
        mesh.advance(10);
        mesh.deliver();
    }
    mesh.assert_equal(&[source, joiner]);
    let after = mesh.nodes[&source].store.transfers();
    let keys = after.entries_streamed - before.entries_streamed;
    (mesh.now.instant.since(begun).as_millis(), keys, after.writes_repaired - before.writes_repaired)
}

#[test]
fn an_empty_joiner_gets_a_throttled_copy_even_if_the_backlog_has_all_writes() {
    let mut mesh = two_with_a_hundred_keys();
    let (took, keys, writes) = catch_up(&mut mesh, C, B);
    assert_eq!((keys, writes), (100, 0));
    assert!((2_000..3_000).contains(&took), "{took} ms");
}

#[test]
fn missed_writes_are_throttled_too_or_replaced_by_a_smaller_full_copy() {
    let away = |writes: u64, keys: u64| {
        let mut mesh = two_with_a_hundred_keys();
        mesh.break_link(A, B);
        mesh.serving(&[A]);
        mesh.adopt_all();
        mesh.advance(600);
        for n in 0..writes {
            mesh.lease(A);
            mesh.execute(A, &format!("SET k{} {}", n % keys, "y".repeat(100)));
        }
        mesh.restore_link(A, B);
        catch_up(&mut mesh, B, A)
    };
    let (took, keys, writes) = away(30, 30);
    assert_eq!((keys, writes), (0, 30));
    // The range is under-replicated, so it gets twice the budget.
    assert!((100..300).contains(&took), "{took} ms");
    let (_, keys, writes) = away(300, 3);
    assert_eq!((keys, writes), (100, 0));
    // Two missed writes fit into one message, so they are sent without waiting for the bandwidth limit.
    let (took, keys, writes) = away(2, 2);
    assert_eq!((keys, writes), (0, 2));
    assert!(took <= 10, "{took} ms");
}

/// Lets a joining replica catch up while a client writes every 10 ms. Returns the number of full copies, and how many writes it
/// lacks in the end.
fn catch_up_under_load(mesh: &mut TestMesh, joiner: NodeId, source: NodeId, write: &str) -> (u64, u64) {
    mesh.nodes.get_mut(&source).expect("the source").caught_up.clear();
    let before = mesh.nodes[&source].store.transfers().streamings;
    mesh.commit_join(joiner);
    mesh.adopt_all();
    for _ in 0..2_000 {
        if !mesh.nodes[&source].caught_up.is_empty() {
            let lacks = mesh.inspect(source).applied.sequence.0 - mesh.inspect(joiner).applied.sequence.0;
            return (mesh.nodes[&source].store.transfers().streamings - before, lacks);
        }
        mesh.lease_all();
        mesh.submit(A, write);
        mesh.advance(10);
        mesh.deliver();
    }
    panic!(
        "not within twenty seconds: {:?} {:?} {:?} {write:.20}",
        mesh.inspect(joiner),
        mesh.inspect(source),
        mesh.nodes[&source].store.transfers()
    );
}

#[test]
fn writes_during_a_transfer_are_not_throttled() {
    // Each of these writes is larger than a chunk, and large compared with all keys together.
    let mut mesh = two_with_a_hundred_keys();
    let write = format!("SET k1 {}", "z".repeat(2_000));
    let (streamings, lacks) = catch_up_under_load(&mut mesh, C, B, &write);
    assert!(streamings == 1 && lacks <= 2, "streamed {streamings} times, {lacks} writes are missing");
}

#[test]
fn the_gate_closes_when_the_joiner_is_nearly_caught_up_at_any_write_rate() {
    for size in [10, 100, 1_000] {
        let mut mesh = two_with_a_hundred_keys();
        mesh.break_link(A, B);
        mesh.serving(&[A]);
        mesh.adopt_all();
        mesh.advance(600);
        for n in 0..30 {
            mesh.lease(A);
            mesh.execute(A, &format!("SET k{n} {}", "y".repeat(100)));
        }
        mesh.restore_link(A, B);
        let write = format!("SET k1 {}", "z".repeat(size));
        let (_, lacks) = catch_up_under_load(&mut mesh, B, A, &write);
        assert!(lacks <= 3, "{lacks} writes of {size} bytes are missing");
    }
}

#[test]
fn clients_do_not_wait_for_a_throttled_transfer() {
    let limits = Limits { chunk_bytes: 500, moving: Some(10), ..Limits::default() };
    let mut mesh = TestMesh::with_limits(2, 1, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    (0..100).for_each(|n| drop(mesh.execute(A, &format!("SET k{n} {}", "x".repeat(100)))));
    mesh.commit_join(B);
    mesh.adopt_all();
    for n in 0..100 {
        mesh.lease(A);
        let ticket = mesh.submit(A, &format!("SET k{n} y"));
        mesh.deliver();
        assert!(mesh.outcome(ticket).is_some(), "{n}");
    }
}

#[test]
fn a_joiner_that_drops_a_partial_copy_sends_hello_before_it_accepts_writes() {
    let mut mesh = TestMesh::new(2, 2);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    mesh.execute(A, "SET key value");
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    let epoch = mesh.nodes[&B].store.chain(R).expect("it joins").epoch;
    let inject = |mesh: &mut TestMesh, message| {
        let frame = ChainFrame { range: R, epoch, message };
        mesh.step(B, Input::Peer { from: A, incarnation: Incarnation(1), frame });
    };
    let take_sent = |mesh: &mut TestMesh| -> Vec<ChainMessage> {
        let queue = mesh.links.get_mut(&(B, A, false)).map(std::mem::take).unwrap_or_default();
        queue.into_iter().map(|(_, frame)| frame.message).collect()
    };
    let entries = vec![("other".into(), Value { data: "value".into(), expires_ms: None })];
    inject(&mut mesh, ChainMessage::Chunk { streaming: 1, part: 0, entries, complete: None });
    mesh.step(B, Input::LinkDown(A));
    take_sent(&mut mesh);
    // A `Forward` from before the full copy. If B applied it, B would count as complete while A still waits to finish the copy.
    let writes = encoded_write(1, "key", "value");
    inject(&mut mesh, ChainMessage::Forward { previous: Stamp::default(), writes });
    assert_eq!(take_sent(&mut mesh), []);
    mesh.advance(200);
    let hello = ChainMessage::Hello { applied: Stamp::default(), refused: 1 };
    assert_eq!(take_sent(&mut mesh).first(), Some(&hello));
}

#[test]
fn the_backlog_is_no_larger_than_a_full_copy() {
    // The lower bounds allow for trimming, which removes an eighth of the backlog at a time and up to one more write.
    for (keys, kept) in [(1, 13 << 10..=16 << 10), (100, 97_000..=114_000)] {
        let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
        mesh.overwrite(keys, 400);
        for member in [A, B] {
            let bytes = mesh.nodes[&member].store.progress(R).expect("it serves").backlog;
            assert!(kept.contains(&bytes), "{bytes} bytes for {keys} keys");
        }
    }
}

#[test]
fn a_joiner_that_gets_the_writes_after_its_copy_late_needs_no_second_copy() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 2);
    mesh.overwrite(1, 100);
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    mesh.lease_all();
    // The copy arrives and is confirmed to A, but the writes after it are not delivered.
    while !mesh.inspect(B).whole || mesh.links.get(&(B, A, false)).is_some_and(|link| !link.is_empty()) {
        assert!(mesh.deliver_one(B, A, false) || mesh.deliver_one(A, B, true) || mesh.deliver_one(A, B, false));
    }
    for _ in 0..100 {
        mesh.submit(A, &format!("SET k0 {}", "w".repeat(1_000)));
    }
    mesh.advance(mesh.timing().heartbeat_interval().as_millis() as u64 + 1);
    assert!(mesh.deliver_one(B, A, false), "the joiner repeats its Hello");
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.nodes[&A].store.transfers().streamings, 1);
}
