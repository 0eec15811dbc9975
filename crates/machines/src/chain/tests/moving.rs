//! How fast copies move, how much of them is on its way, and who waits meanwhile.

use super::*;
use keyval_messages::chain::{ChainMessage, Value};

#[test]
fn a_large_range_is_streamed_with_a_bounded_number_of_parts_under_way() {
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
    assert!(most <= 3, "{most} parts were under way");
    world.deliver();
    world.equal(&[A, B]);
    assert_eq!(world.nodes[&A].store.transfers().entries_streamed, 201);
}

#[test]
fn what_was_held_and_comes_at_once_is_kept_for_no_joiner_beyond_the_bound() {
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
    assert!(world.links.get(&(A, B, true)).is_some_and(|parts| !parts.is_empty()), "a part is under way");
    // Commands wait for a lease, and are all carried out when it comes.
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
fn what_moves_is_streamed_within_its_budget_and_what_is_lacking_sooner() {
    // A hundred values of a hundred bytes, each counted with what it takes in memory.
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
        // A key and its value are 1 KiB. Written twice, a copy is shorter than the writes that made it.
        (100..200).chain(100..200).for_each(|n| drop(world.at_once(A, &format!("SET k{n} {}", "x".repeat(1_020)))));
        world.commit_join(B);
        world.adopt_all();
        world.nodes[&A].store.transfers().entries_streamed
    };
    assert_eq!([1 << 20, 8 << 20, 16 << 20, 1 << 30].map(keys_in_first_part), [16, 16, 32, 64]);
}

/// A chain of two, each with a hundred keys of a hundred bytes, of a store that sends little at a time.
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

/// How many milliseconds it takes a joiner to catch up, and how many keys and writes it was sent for that.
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
fn a_joiner_with_nothing_is_streamed_within_the_budget_though_all_writes_are_still_known() {
    let mut world = two_with_a_hundred_keys();
    let (took, keys, writes) = catch_up(&mut world, C, B);
    assert_eq!((keys, writes), (100, 0));
    assert!((2_000..3_000).contains(&took), "{took} ms");
}

#[test]
fn what_a_member_missed_is_sent_within_the_budget_too_or_a_whole_copy_if_that_is_less() {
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
    // A copy is lacking, so it is twice the budget.
    assert!((100..300).contains(&took), "{took} ms");
    let (_, keys, writes) = away(300, 3);
    assert_eq!((keys, writes), (100, 0));
    // So little goes at once.
    let (took, keys, writes) = away(2, 2);
    assert_eq!((keys, writes), (0, 2));
    assert!(took <= 10, "{took} ms");
}

/// The same while clients write, every ten milliseconds. How often a copy was streamed, and how much the joiner lacked in the end.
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
fn what_is_written_while_a_copy_is_streamed_does_not_wait_for_a_turn_behind_it() {
    // One such write is more than a batch, and all keys together are hardly more.
    let mut world = two_with_a_hundred_keys();
    let write = format!("SET k1 {}", "z".repeat(2_000));
    let (streamings, lacks) = catch_up_under_load(&mut world, C, B, &write);
    assert!(streamings == 1 && lacks <= 2, "streamed {streamings} times, {lacks} writes are missing");
}

#[test]
fn the_source_is_bound_when_little_is_missing_however_much_is_written_meanwhile() {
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
fn clients_of_a_range_that_waits_for_its_turn_do_not_wait_with_it() {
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
fn who_gives_up_half_a_copy_says_so_before_it_hears_a_forward() {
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
    // From before the streaming. Who heard it would have all, and its source, which waits for the next part, would never know.
    let writes = a_write(1, "key", "value");
    say(&mut world, ChainMessage::Forward { previous: Stamp::default(), writes });
    assert_eq!(said(&mut world), []);
    world.advance(200);
    let hello = ChainMessage::Hello { applied: Stamp::default(), refused: 1 };
    assert_eq!(said(&mut world).first(), Some(&hello));
}

#[test]
fn no_more_recent_writes_are_kept_than_the_copy_is_worth() {
    // An eighth goes at a time, and up to one write more.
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
fn a_joiner_that_hears_late_what_followed_its_copy_is_not_given_another() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.overwrite(1, 100);
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.lease_all();
    // The copy arrives, and its source hears that; nothing that follows it does.
    while !world.see(B).whole || world.links.get(&(B, A, false)).is_some_and(|link| !link.is_empty()) {
        assert!(world.deliver_one(B, A, false) || world.deliver_one(A, B, true) || world.deliver_one(A, B, false));
    }
    for _ in 0..100 {
        world.ask(A, &format!("SET k0 {}", "w".repeat(1_000)));
    }
    world.advance(world.timing().beat().as_millis() as u64 + 1);
    assert!(world.deliver_one(B, A, false), "it says again what it has");
    world.deliver();
    world.equal(&[A, B]);
    assert_eq!(world.nodes[&A].store.transfers().streamings, 1);
}
