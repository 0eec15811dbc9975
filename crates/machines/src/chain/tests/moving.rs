//! Full copies: their bandwidth, how many parts are in flight, and who waits for them.

use super::*;
use keyval_messages::chain::{ChainMessage, Value};

#[test]
fn a_large_range_is_copied_with_a_bounded_number_of_parts_in_flight() {
    let limits = Limits { chunk_bytes: 1000, parts_a_range: 3, ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    let data = "x".repeat(400);
    for n in 0..200 {
        world.at_once(A, &format!("SET k{n} {data}"));
    }
    let large = "y".repeat(50_000);
    world.at_once(A, &format!("SET large {large}"));
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    let mut most = 0;
    while world.see(B).len < 201 {
        assert!(world.deliver_one(B, A, false) | world.deliver_one(A, B, false) | world.deliver_one(A, B, true));
        let open = world.links.get(&(A, B, true)).map_or(0, VecDeque::len);
        most = most.max(open);
    }
    assert!(most <= 3, "{most} parts were in flight");
    world.deliver();
    world.equal(&[A, B]);
    assert_eq!(world.nodes[&A].store.transfers().entries_streamed, 201);
}

#[test]
fn a_burst_of_held_writes_does_not_exceed_the_buffer_limit_for_a_joiner() {
    let limits =
        Limits { backlog_bytes: 200, streaming_bytes: 2000, chunk_bytes: 500, parts_a_range: 1, ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    let data = "x".repeat(400);
    for n in 0..20 {
        world.at_once(A, &format!("SET k{n} {data}"));
    }
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.deliver_one(B, A, false);
    assert!(world.links.get(&(A, B, true)).is_some_and(|parts| !parts.is_empty()), "a part is in flight");
    // Commands wait for a lease, and all run when it arrives.
    world.advance(600);
    let held: Vec<u64> = (0..12).map(|n| world.ask(A, &format!("SET held-{n} {data}"))).collect();
    assert!(held.iter().all(|ticket| world.outcome(*ticket).is_none()));
    world.lease(A);
    assert!(held.iter().all(|ticket| world.ok(*ticket)));
    let kept = world.nodes[&A].store.progress(R).expect("it serves").backlog;
    assert!(kept <= 2700, "{kept} bytes are kept");
    world.deliver();
    world.equal(&[A, B]);
}

#[test]
fn a_move_stays_within_the_budget_and_a_repair_is_faster() {
    // A hundred values of a hundred bytes, each charged with its memory overhead.
    let took = |factor: u8| {
        let limits = Limits { chunk_bytes: 500, moving: Some(10_000), ..Limits::default() };
        let mut world = World::with_limits(2, factor, limits);
        world.adopt_all();
        world.advance(600);
        world.lease(A);
        let data = "x".repeat(100);
        (0..100).for_each(|n| drop(world.at_once(A, &format!("SET k{n} {data}"))));
        world.commit_join(B);
        world.adopt_all();
        let begun = world.now.instant;
        while world.nodes[&A].caught_up.is_empty() {
            world.advance(10);
            world.deliver();
        }
        world.equal(&[A, B]);
        world.now.instant.since(begun).as_millis()
    };
    let (moves, lacks) = (took(1), took(2));
    assert!((2_000..3_000).contains(&moves) && (1_000..1_500).contains(&lacks), "{moves} ms and {lacks} ms");
}

#[test]
fn the_smaller_the_budget_the_smaller_the_parts() {
    let keys_in_first_part = |budget| {
        let mut world = World::with_limits(2, 1, Limits { moving: Some(budget), ..Limits::default() });
        world.adopt_all();
        world.advance(600);
        world.lease(A);
        // A key and its value take 1 KiB. Each is written twice, so a full copy is smaller than the writes.
        (100..200).chain(100..200).for_each(|n| drop(world.at_once(A, &format!("SET k{n} {}", "x".repeat(1_020)))));
        world.commit_join(B);
        world.adopt_all();
        world.nodes[&A].store.transfers().entries_streamed
    };
    assert_eq!([1 << 20, 8 << 20, 16 << 20, 1 << 30].map(keys_in_first_part), [16, 16, 32, 64]);
}

/// A chain of two replicas with a hundred keys of a hundred bytes, and a small bandwidth budget.
fn two_with_a_hundred_keys() -> World {
    let limits = Limits { chunk_bytes: 500, dirty_bytes: 20_000, moving: Some(10_000), ..Limits::default() };
    let mut world = World::with_limits(3, 2, limits);
    world.adopt_all();
    world.join(B);
    world.promote(B);
    world.advance(600);
    world.lease_all();
    (0..100).for_each(|n| drop(world.at_once(A, &format!("SET k{n} {}", "x".repeat(100)))));
    world
}

/// How many milliseconds a joiner takes to catch up, and how many keys and writes it is sent.
fn catch_up(world: &mut World, joiner: NodeId, source: NodeId) -> (u128, u64, u64) {
    let node = world.nodes.get_mut(&source).expect("the source");
    node.caught_up.clear();
    let before = node.store.transfers();
    world.commit_join(joiner);
    world.adopt_all();
    let begun = world.now.instant;
    while world.nodes[&source].caught_up.is_empty() {
        world.advance(10);
        world.deliver();
    }
    world.equal(&[source, joiner]);
    let after = world.nodes[&source].store.transfers();
    let keys = after.entries_streamed - before.entries_streamed;
    (world.now.instant.since(begun).as_millis(), keys, after.writes_repaired - before.writes_repaired)
}

#[test]
fn an_empty_joiner_gets_a_throttled_copy_even_if_the_backlog_has_all_writes() {
    let mut world = two_with_a_hundred_keys();
    let (took, keys, writes) = catch_up(&mut world, C, B);
    assert_eq!((keys, writes), (100, 0));
    assert!((2_000..3_000).contains(&took), "{took} ms");
}

#[test]
fn missed_writes_are_throttled_too_or_replaced_by_a_smaller_full_copy() {
    let away = |writes: u64, keys: u64| {
        let mut world = two_with_a_hundred_keys();
        world.break_link(A, B);
        world.serving(&[A]);
        world.adopt_all();
        world.advance(600);
        for n in 0..writes {
            world.lease(A);
            world.at_once(A, &format!("SET k{} {}", n % keys, "y".repeat(100)));
        }
        world.mend_link(A, B);
        catch_up(&mut world, B, A)
    };
    let (took, keys, writes) = away(30, 30);
    assert_eq!((keys, writes), (0, 30));
    // The range is under-replicated, so it gets twice the budget.
    assert!((100..300).contains(&took), "{took} ms");
    let (_, keys, writes) = away(300, 3);
    assert_eq!((keys, writes), (100, 0));
    // So few writes are sent without waiting for the budget.
    let (took, keys, writes) = away(2, 2);
    assert_eq!((keys, writes), (0, 2));
    assert!(took <= 10, "{took} ms");
}

/// Lets a joiner catch up while a client writes every 10 ms. Returns the number of full copies, and how many writes it lacks in the end.
fn catch_up_under_load(world: &mut World, joiner: NodeId, source: NodeId, write: &str) -> (u64, u64) {
    world.nodes.get_mut(&source).expect("the source").caught_up.clear();
    let before = world.nodes[&source].store.transfers().streamings;
    world.commit_join(joiner);
    world.adopt_all();
    for _ in 0..2_000 {
        if !world.nodes[&source].caught_up.is_empty() {
            let lacks = world.see(source).applied.sequence.0 - world.see(joiner).applied.sequence.0;
            return (world.nodes[&source].store.transfers().streamings - before, lacks);
        }
        world.lease_all();
        world.ask(A, write);
        world.advance(10);
        world.deliver();
    }
    panic!(
        "not within twenty seconds: {:?} {:?} {:?} {write:.20}",
        world.see(joiner),
        world.see(source),
        world.nodes[&source].store.transfers()
    );
}

#[test]
fn writes_during_a_transfer_are_not_throttled() {
    // One such write is larger than a batch, and almost as large as all keys together.
    let mut world = two_with_a_hundred_keys();
    let write = format!("SET k1 {}", "z".repeat(2_000));
    let (streamings, lacks) = catch_up_under_load(&mut world, C, B, &write);
    assert!(streamings == 1 && lacks <= 2, "streamed {streamings} times, {lacks} writes are missing");
}

#[test]
fn the_gate_closes_when_the_joiner_is_nearly_caught_up_at_any_write_rate() {
    for size in [10, 100, 1_000] {
        let mut world = two_with_a_hundred_keys();
        world.break_link(A, B);
        world.serving(&[A]);
        world.adopt_all();
        world.advance(600);
        for n in 0..30 {
            world.lease(A);
            world.at_once(A, &format!("SET k{n} {}", "y".repeat(100)));
        }
        world.mend_link(A, B);
        let write = format!("SET k1 {}", "z".repeat(size));
        let (_, lacks) = catch_up_under_load(&mut world, B, A, &write);
        assert!(lacks <= 3, "{lacks} writes of {size} bytes are missing");
    }
}

#[test]
fn clients_do_not_wait_for_a_throttled_transfer() {
    let limits = Limits { chunk_bytes: 500, moving: Some(10), ..Limits::default() };
    let mut world = World::with_limits(2, 1, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    (0..100).for_each(|n| drop(world.at_once(A, &format!("SET k{n} {}", "x".repeat(100)))));
    world.commit_join(B);
    world.adopt_all();
    for n in 0..100 {
        world.lease(A);
        let ticket = world.ask(A, &format!("SET k{n} y"));
        world.deliver();
        assert!(world.outcome(ticket).is_some(), "{n}");
    }
}

#[test]
fn a_joiner_that_drops_a_partial_copy_sends_hello_before_it_accepts_writes() {
    let mut world = World::new(2, 2);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    world.at_once(A, "SET key value");
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    let epoch = world.nodes[&B].store.chain(R).expect("it joins").epoch;
    let say = |world: &mut World, message| {
        let frame = ChainFrame { range: R, epoch, message };
        world.tell(B, Input::Peer { from: A, incarnation: Incarnation(1), frame });
    };
    let said = |world: &mut World| -> Vec<ChainMessage> {
        let queue = world.links.get_mut(&(B, A, false)).map(std::mem::take).unwrap_or_default();
        queue.into_iter().map(|(_, frame)| frame.message).collect()
    };
    let entries = vec![("other".into(), Value { data: "value".into(), expires_ms: None })];
    say(&mut world, ChainMessage::Chunk { streaming: 1, part: 0, entries, complete: None });
    world.tell(B, Input::LinkDown(A));
    said(&mut world);
    // A Forward from before the transfer. If the joiner applied it, it would count as complete while its source still waits for it.
    let writes = a_write(1, "key", "value");
    say(&mut world, ChainMessage::Forward { previous: Stamp::default(), writes });
    assert_eq!(said(&mut world), []);
    world.advance(200);
    let hello = ChainMessage::Hello { applied: Stamp::default(), refused: 1 };
    assert_eq!(said(&mut world).first(), Some(&hello));
}

#[test]
fn the_backlog_is_no_larger_than_a_full_copy() {
    // An eighth of the backlog is trimmed at a time, and up to one more write.
    for (keys, kept) in [(1, 13 << 10..=16 << 10), (100, 97_000..=114_000)] {
        let mut world = World::chain_of(&[A, B], 2, 2);
        world.overwrite(keys, 400);
        for member in [A, B] {
            let bytes = world.nodes[&member].store.progress(R).expect("it serves").backlog;
            assert!(kept.contains(&bytes), "{bytes} bytes for {keys} keys");
        }
    }
}

#[test]
fn a_joiner_that_gets_the_writes_after_its_copy_late_needs_no_second_copy() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.overwrite(1, 100);
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.lease_all();
    // The copy arrives and is confirmed to the source, but the writes after it are not delivered.
    while !world.see(B).whole || world.links.get(&(B, A, false)).is_some_and(|link| !link.is_empty()) {
        assert!(world.deliver_one(B, A, false) || world.deliver_one(A, B, true) || world.deliver_one(A, B, false));
    }
    for _ in 0..100 {
        world.ask(A, &format!("SET k0 {}", "w".repeat(1_000)));
    }
    world.advance(world.timing().beat().as_millis() as u64 + 1);
    assert!(world.deliver_one(B, A, false), "the joiner repeats its Hello");
    world.deliver();
    world.equal(&[A, B]);
    assert_eq!(world.nodes[&A].store.transfers().streamings, 1);
}
