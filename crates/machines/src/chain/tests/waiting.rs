//! Queues, timeouts and timers: what waits and for how long, and that an idle store stays idle. Also moves a range with one replica.

use super::*;
use keyval_messages::chain::Contents;
use keyval_messages::ownership::Pause;

/// A mesh with one replica and no leases, so that no command gets a reply.
fn without_leases() -> World {
    let mut world = World::chain_of(&[A], 1, 1);
    world.advance(5000);
    world
}

#[test]
fn a_batch_is_answered_in_one_effect_when_all_is_ready() {
    let mut world = World::chain_of(&[A], 1, 1);
    let requests = vec![request("SET a 1"), request("GET a"), request("DEL a"), request("GET a")];
    let mut effects = Vec::new();
    let now = world.now;
    world.nodes.get_mut(&A).expect("A").store.step(now, Input::Batch { ticket: 9, from: A, requests }, &mut effects);
    let replies = [Reply::ok(), Reply::text("1"), Reply::Integer(1), Reply::Null];
    let outcomes = replies.into_iter().map(Outcome::Replied).collect();
    assert_eq!(effects, vec![Effect::Outcomes { ticket: 9, from: 0, outcomes }]);
}

#[test]
fn a_step_sends_one_forward_and_one_acknowledgement() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let commands: Vec<String> = (0..100).map(|n| format!("SET k{n} v")).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let ticket = world.ask_batch(A, &commands);
    assert_eq!(world.links[&(A, B, false)].len(), 1);
    world.deliver_one(A, B, false);
    assert_eq!(world.links[&(B, A, false)].len(), 1);
    world.deliver();
    assert!((0..100).all(|n| world.ok(ticket + n)));
}

#[test]
fn commands_are_held_in_order_and_resumed() {
    let mut world = without_leases();
    let first = world.ask_batch(A, &["SET k 1", "GET k", "SET k 2"]);
    let second = world.ask(A, "GET k");
    assert_eq!(world.see(A).held, 4);
    assert_eq!(world.see(A).applied.sequence, Sequence(0));
    world.advance(1000);
    world.lease(A);
    let reply = |world: &World, ticket: u64| match world.outcome(ticket) {
        Some(Outcome::Replied(reply)) => reply.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(reply(&world, first + 1), Reply::text("1"));
    assert_eq!(reply(&world, second), Reply::text("2"));
}

#[test]
fn a_command_that_is_held_for_too_long_is_not_applied() {
    let mut world = without_leases();
    let early = world.ask(A, "SET k 1");
    world.advance(700);
    let late = world.ask(A, "SET k 2");
    world.advance(800);
    assert_eq!((world.outcome(early), world.outcome(late)), (Some(&held()), None));
    world.lease(A);
    assert!(world.ok(late));
    assert_eq!(world.read(A, "k").as_deref(), Some("2"));
}

#[test]
fn an_unreplicated_write_times_out_as_uncertain_and_stays_applied() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.break_link(A, B);
    let ticket = world.ask(A, "SET k v");
    let read = world.ask(A, "GET k");
    let patience = PARK + 2 * world.timing().failure_timeout;
    for _ in 0..patience.as_millis() / 100 {
        assert_eq!(world.outcome(ticket), None);
        world.advance(100);
        world.lease(A);
    }
    assert_eq!(world.outcome(ticket), Some(&Outcome::Uncertain));
    assert_eq!(world.outcome(read), Some(&held()));
    world.mend_link(A, B);
    world.deliver();
    assert_eq!(world.read(A, "k").as_deref(), Some("v"));
    world.equal(&[A, B]);
}

#[test]
fn remote_commands_beyond_the_read_limit_of_a_step_are_refused_as_busy() {
    let mut world = World::with_limits(2, 2, Limits { read_a_step: 5, ..unhurried() }).chained(&[A, B]);
    let mut ask = |from, commands: [&str; 5]| {
        let ticket = world.tickets;
        world.tickets += 5;
        world.tell(A, Input::Batch { ticket, from, requests: commands.map(request).into() });
        world.deliver();
        [0, 1, 2, 3, 4].map(|place| world.outcome(ticket + place) == Some(&Outcome::NotApplied(NotApplied::Busy)))
    };
    // Replies that wait for replication count toward the limit like those that are sent.
    assert_eq!(ask(B, ["SET k blue", "GET k", "GET k", "GET k", "SET k red"]), [false, false, false, true, true]);
    assert_eq!(ask(B, ["GET k"; 5]), [false, false, true, true, true]);
    assert_eq!(ask(A, ["GET k"; 5]), [false; 5]);
    // A local command counts too if it writes, because the old value would be kept only for its reply. No read overtakes that write.
    assert_eq!(ask(A, ["GET k", "GET k", "GET k", "APPEND k !", "GET k"]), [false, false, false, true, true]);
    assert_eq!(world.read(A, "k").as_deref(), Some("blue"));
}

#[test]
fn held_commands_beyond_the_read_limit_of_a_step_are_refused_as_busy() {
    let mut world = World::with_limits(1, 1, Limits { read_a_step: 5, ..unhurried() }).chained(&[A]);
    assert!(world.at_once(A, "SET k blue").is_some());
    world.advance(5_000);
    let ticket = world.tickets;
    world.tell(A, Input::Batch { ticket, from: B, requests: ["GET k"; 3].map(request).into() });
    assert_eq!(world.outcome(ticket), None, "without a lease");
    world.lease(A);
    assert!(matches!(world.outcome(ticket + 1), Some(Outcome::Replied(_))));
    assert_eq!(world.outcome(ticket + 2), Some(&Outcome::NotApplied(NotApplied::Busy)));
}

#[test]
fn queues_are_bounded() {
    let limits = Limits { waiting: 10, waiting_bytes: 500, ..unhurried() };
    let mut world = World::with_limits(1, 1, limits);
    world.adopt_all();
    let tickets: Vec<u64> = (0..20).map(|n| world.ask(A, &format!("SET k{n} v"))).collect();
    let busy = Outcome::NotApplied(NotApplied::Busy);
    let refused = tickets.iter().filter(|ticket| world.outcome(**ticket) == Some(&busy)).count();
    let waiting = world.nodes[&A].store.waiting();
    assert!(waiting <= 10 && refused == 20 - waiting, "{refused} refused, {waiting} wait");
    world.advance(600);
    world.lease(A);
    assert_eq!(world.nodes[&A].store.waiting(), 0);
    assert!(world.ok(tickets[0]));
}

#[test]
fn a_small_command_does_not_overtake_a_large_one_that_had_no_room() {
    let mut world = World::with_limits(1, 1, Limits { waiting_bytes: 500, ..unhurried() });
    world.adopt_all();
    let first = world.ask_batch(A, &[&format!("SET k {}", "v".repeat(500)), "GET k"]);
    let busy = Some(&Outcome::NotApplied(NotApplied::Busy));
    assert_eq!([first, first + 1].map(|ticket| world.outcome(ticket)), [busy; 2]);
    let later = world.ask(A, "GET k");
    assert_eq!(world.outcome(later), None, "it is held");
}

#[test]
fn a_head_limits_its_unreplicated_writes() {
    let limits = Limits { dirty_bytes: 200, ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.join(B);
    world.promote(B);
    world.advance(600);
    world.lease_all();
    let tickets: Vec<u64> = (0..100).map(|n| world.ask(A, &format!("SET k{n} v"))).collect();
    assert!(world.see(A).applied.sequence.0 < 20 && world.see(A).held > 80);
    world.deliver();
    assert!(tickets.iter().all(|ticket| world.ok(*ticket)));
    world.equal(&[A, B]);
}

#[test]
fn writes_wait_for_the_minimum_number_of_replicas() {
    let mut world = World::new(2, 2);
    let mut dictionary = Dictionary::clone(&world.dictionary);
    dictionary.settings.min_copies = 2;
    world.dictionary = Arc::new(dictionary);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    assert_eq!(world.read(A, "k"), None);
    let ticket = world.ask(A, "SET k v");
    assert_eq!((world.outcome(ticket), world.see(A).held), (None, 1));
    world.join(B);
    world.promote(B);
    world.lease(A);
    world.deliver();
    assert!(world.ok(ticket));
}

#[test]
fn an_idle_store_has_no_deadline() {
    let mut world = World::chain_of(&[A, B, C], 3, 3);
    world.at_once(A, "SET k v");
    world.advance(10_000);
    for node in world.nodes.values() {
        assert_eq!(node.store.deadline(), None);
    }
    // A key with a TTL wakes the head when it expires.
    world.lease(A);
    world.at_once(A, "SET k v PX 60000");
    world.advance(5000);
    let left = world.nodes[&A].store.deadline().expect("a key has a TTL").since(world.now.instant);
    assert!(left > Duration::from_secs(54) && left <= Duration::from_secs(55), "{left:?}");
    assert_eq!(world.nodes[&B].store.deadline(), None);
}

#[test]
fn a_parked_head_with_a_read_that_waits_does_not_spin() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.serving(&[B, A]);
    world.adopt_all();
    world.deliver();
    let epoch = world.chain().epoch;
    // B is in its lease wait, so it parks without releasing the range, and reads wait.
    world.tell(B, Input::Park { range: R, epoch });
    assert_eq!(world.nodes[&B].parked, vec![epoch]);
    let ticket = world.ask(B, "GET k");
    assert_eq!(world.outcome(ticket), None);
    // Run past the read's timeout, which drains the head.
    for _ in 0..40 {
        world.pass_to(world.now.instant + Duration::from_millis(60));
        world.tell(B, Input::Timer);
        let deadline = world.nodes[&B].store.deadline();
        assert!(deadline.is_none_or(|deadline| deadline > world.now_of(B).instant), "{deadline:?}");
    }
    assert!(world.outcome(ticket).is_some());
}

#[test]
fn keys_that_expire_together_are_deleted_in_small_steps() {
    let limits = Limits { keys_a_step: 10, ..unhurried() };
    let mut world = World::with_limits(1, 1, limits).chained(&[A]);
    for n in 0..95 {
        world.at_once(A, &format!("SET k{n} v PX 100"));
    }
    world.advance(100);
    let left = world.see(A).len;
    assert!((50..95).contains(&left), "{left} are left");
    world.advance(20);
    assert_eq!(world.see(A).len, 0);
}

#[test]
fn expired_keys_are_deleted_as_fast_as_new_ones_are_written() {
    let limits = Limits { keys_a_step: 10, ..unhurried() };
    let mut world = World::with_limits(1, 1, limits).chained(&[A]);
    for round in 0..100 {
        for n in 0..100 {
            world.at_once(A, &format!("SET k{round}:{n} v PX 2"));
        }
        world.advance(1);
        assert!(world.see(A).len < 500, "{} are there in round {round}", world.see(A).len);
    }
}

#[test]
fn expired_keys_that_a_command_finds_are_counted() {
    let limits = Limits { keys_a_step: 1, ..unhurried() };
    let mut world = World::with_limits(1, 1, limits).chained(&[A]);
    (0..50).for_each(|n| drop(world.at_once(A, &format!("SET k{n} v PX 100"))));
    world.advance(100);
    (0..50).for_each(|n| assert_eq!(world.read(A, &format!("k{n}")), None));
    assert_eq!((world.see(A).len, world.nodes[&A].store.gone().expired), (0, 50));
}

#[test]
fn fewer_keys_expire_in_a_step_if_they_are_large() {
    let mut world = World::with_limits(1, 1, unhurried()).chained(&[A]);
    let value = "v".repeat(200 << 10);
    for n in 0..60 {
        world.at_once(A, &format!("SET k{n} {value} PX 100"));
    }
    let mut before = world.see(A).len;
    world.advance(99);
    while before > 0 {
        let deadline = world.nodes[&A].store.deadline().expect("keys are left");
        world.pass_to(deadline.max(world.now.instant));
        world.tell(A, Input::Timer);
        let now = world.see(A).len;
        assert!(before - now <= 6, "{} were deleted in one step", before - now);
        before = now;
    }
}

#[test]
fn ranges_take_turns_to_delete_expired_keys() {
    let limits = Limits { keys_a_step: 10, ..unhurried() };
    let mut world = World::with_limits(1, 1, limits).chained(&[A]);
    let ranges = || (0..16).map(RangeId);
    for range in ranges() {
        let requests = (0..15).map(|n| Request { range, ..request(&format!("SET k{n} v PX 100")) }).collect();
        world.tell(A, Input::Batch { ticket: 1000 + 100 * u64::from(range.0), from: A, requests });
    }
    let left = |world: &World| ranges().map(|range| world.nodes[&A].store.keys(range)).sum::<usize>();
    let (begun, mut before) = (world.now.instant, left(&world));
    assert_eq!(before, 16 * 15);
    while before > 0 {
        let deadline = world.nodes[&A].store.deadline().expect("keys are left");
        world.pass_to(deadline.max(world.now.instant));
        world.tell(A, Input::Timer);
        let now = left(&world);
        assert!(before - now <= 40, "{} were deleted in one step", before - now);
        before = now;
    }
    // Each range has two turns.
    let took = world.now.instant.since(begun);
    assert!(took <= Duration::from_millis(100 + 2 * 16 + 1), "{took:?}");
}

#[test]
fn a_range_with_one_replica_moves_to_another_node() {
    let mut world = World::chain_of(&[A], 2, 1);
    for n in 0..1000 {
        world.at_once(A, &format!("SET k{n} v{n}"));
    }
    // [A] -> [A B(Loading)] -> [A B] -> [B A(Leaving)] -> [B], while clients keep writing.
    world.join(B);
    world.lease(A);
    assert!(matches!(world.at_once(A, "SET k1 moved"), Some(Outcome::Replied(_))));
    world.promote(B);
    world.lease(A);
    assert!(matches!(world.at_once(A, "SET k2 moved"), Some(Outcome::Replied(_))));
    world.advance(100);
    world.lease(A);
    let epoch = world.chain().epoch;
    world.tell(A, Input::Park { range: R, epoch });
    world.deliver();
    assert_eq!(world.nodes[&A].parked, vec![epoch]);
    world.commit(&[(B, HolderState::Serving), (A, HolderState::Leaving)], Cause::HandedOver { from: A, to: B });
    world.adopt_all();
    world.lease(B);
    // The previous head has released the range, so the new one replies at once.
    assert!(matches!(world.at_once(B, "SET k3 moved"), Some(Outcome::Replied(_))));
    world.serving(&[B]);
    world.adopt_all();
    world.lease(B);
    for n in 0..1000 {
        let expected = if (1..=3).contains(&n) { "moved".into() } else { format!("v{n}") };
        assert_eq!(world.read(B, &format!("k{n}")), Some(expected));
    }
    // The old replica has freed its copy incrementally.
    assert!(world.nodes[&A].store.inspect(R, world.now).is_none());
    world.advance(100);
    assert_eq!(world.nodes[&A].store.memory(), 0);
    let ticket = world.ask(A, "GET k1");
    let epoch = world.chain().epoch;
    assert_eq!(world.outcome(ticket), Some(&Outcome::NotApplied(NotApplied::NotHead(epoch))));
}

#[test]
fn a_new_sole_head_marks_its_copy_clean_once_its_leases_allow() {
    let mut world = World::chain_of(&[A], 2, 1);
    world.at_once(A, "SET k v");
    world.join(B);
    // B is promoted and becomes the head before it has received any message as a serving replica.
    world.commit_promotion(B);
    world.adopt(B);
    world.serving(&[B]);
    world.adopt_all();
    world.deliver();
    // B does not know the commit point yet, and has no successor to acknowledge and no client request to trigger it.
    assert!(world.see(B).clean < world.see(B).applied.sequence);
    world.lease(B);
    assert!(world.see(B).clean < world.see(B).applied.sequence, "B is still in its lease wait");
    world.advance(600);
    assert_eq!(world.see(B).clean, world.see(B).applied.sequence);
    assert_eq!(world.nodes[&B].store.deadline(), None);
}

#[test]
fn a_removed_replica_keeps_its_copy_until_the_range_is_fully_replicated() {
    let mut world = World::chain_of(&[A, B], 3, 2);
    world.at_once(A, "SET k v");
    world.serving(&[A]);
    world.adopt_all();
    assert_eq!(world.nodes[&B].store.keys(R), 1);
    world.join(C);
    assert_eq!(world.nodes[&B].store.keys(R), 1);
    world.promote(C);
    assert!(world.nodes[&B].store.inspect(R, world.now).is_none());
}

#[test]
fn a_range_of_another_worker_is_refused() {
    let config = Config { me: A, incarnation: Incarnation(1), worker: 1, workers: 2, park: PARK };
    let mut store = Store::new(config);
    let mut effects = Vec::new();
    store.step(Now::default(), Input::Batch { ticket: 1, from: A, requests: vec![request("GET k")] }, &mut effects);
    let outcomes = vec![Outcome::NotApplied(NotApplied::NotHead(Epoch(0)))];
    assert_eq!(effects, vec![Effect::Outcomes { ticket: 1, from: 0, outcomes: outcomes.into() }]);
}

#[test]
fn every_replica_digests_at_the_stamp_of_the_head() {
    let mut world = World::chain_of(&[A, B, C], 4, 4);
    world.at_once(A, "SET first v");
    let epoch = world.chain().epoch;
    let count = |id| Input::Count { asker: A, id, range: R, epoch, from: 0 };
    // Writes from before and after the request are in flight when the mark arrives.
    world.ask(A, "SET second v");
    world.tell(A, count(1));
    world.ask(A, "SET third v");
    world.deliver();
    let counted = |world: &World, id| world.nodes[&id].counted.clone();
    let head = counted(&world, A)[0];
    assert_eq!((head.applied.sequence, head.contents.keys, head.to), (Sequence(2), 2, None));
    assert_eq!((counted(&world, B), counted(&world, C)), (vec![head], vec![head]));
    // A joiner gets no mark, and a node that is not the head of that epoch ignores the request.
    world.join(NodeId(4));
    world.tell(A, count(2));
    world.tell(B, Input::Count { asker: A, id: 3, range: R, epoch: world.chain().epoch, from: 0 });
    world.deliver();
    assert_eq!((counted(&world, A).len(), counted(&world, B).len(), counted(&world, NodeId(4)).len()), (1, 1, 0));
    world.tell(A, Input::Count { asker: A, id: 4, range: R, epoch: world.chain().epoch, from: 0 });
    world.deliver();
    assert_eq!((counted(&world, C).len(), counted(&world, NodeId(4)).len()), (2, 0));
}

#[test]
fn a_large_range_is_digested_in_intervals() {
    let limits = Limits { counted_a_step: (10, 1 << 20), ..unhurried() };
    let mut world = World::with_limits(1, 1, limits).chained(&[A]);
    for n in 0..95 {
        world.at_once(A, &format!("SET k{n} v"));
    }
    let (mut from, mut all) = (0, Contents::default());
    loop {
        let epoch = world.chain().epoch;
        world.tell(A, Input::Count { asker: A, id: 1, range: R, epoch, from });
        let counted = *world.nodes[&A].counted.last().expect("the head answers");
        assert!(counted.contents.keys <= 10);
        all.add(counted.contents);
        let Some(to) = counted.to else { break };
        from = to;
    }
    assert_eq!(all, Contents { keys: 95, digest: world.see(A).digest });
}

/// Submits a command in the given session.
fn ask_as(world: &mut World, session: u64, words: &str) -> u64 {
    let ticket = world.tickets;
    world.tickets += 1;
    let requests = vec![Request { session, ..request(words) }];
    world.tell(A, Input::Batch { ticket, from: B, requests });
    ticket
}

fn replied(world: &World, ticket: u64) -> Option<Reply> {
    match world.outcome(ticket) {
        Some(Outcome::Replied(reply)) => Some(reply.clone()),
        _ => None,
    }
}

#[test]
fn while_writes_are_paused_reads_are_answered_and_each_session_keeps_its_order() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET k old");
    world.at_once(A, "SET ends v PX 300");
    world.apply(&Command::Pause(Some(Pause { by: A, since_ms: 0, for_ms: None })));
    world.adopt_all();
    let write = ask_as(&mut world, 1, "SET k new");
    let own = ask_as(&mut world, 1, "GET k");
    let other = ask_as(&mut world, 2, "GET k");
    assert_eq!((world.outcome(write), world.outcome(own)), (None, None));
    assert_eq!(replied(&world, other), Some(Reply::text("old")));
    // The same session id at another node's router is a different session.
    assert_eq!(world.read(A, "k").as_deref(), Some("old"));
    // Expiry is not a client's write, so it continues.
    world.advance(400);
    world.lease(A);
    world.deliver();
    assert_eq!(world.see(B).len, 1);
    world.apply(&Command::Pause(None));
    world.adopt_all();
    assert_eq!((replied(&world, write), replied(&world, own)), (Some(Reply::ok()), Some(Reply::text("new"))));
}

#[test]
fn a_paused_write_times_out_as_not_applied() {
    let mut world = World::chain_of(&[A], 1, 1);
    world.apply(&Command::Pause(Some(Pause { by: A, since_ms: 0, for_ms: None })));
    world.adopt_all();
    world.lease(A);
    let write = world.ask(A, "SET k v");
    world.advance(PARK.as_millis() as u64 - 1);
    assert_eq!(world.outcome(write), None);
    world.advance(1);
    assert_eq!(world.outcome(write), Some(&held()));
    world.lease(A);
    assert_eq!(world.read(A, "k"), None);
}

#[test]
fn reads_pass_writes_that_wait_for_copies() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let mut dictionary = Dictionary::clone(&world.dictionary);
    dictionary.settings.min_copies = 2;
    world.dictionary = Arc::new(dictionary);
    world.adopt_all();
    world.break_link(A, B);
    let numbered = ask_as(&mut world, 1, "SET k v");
    let dirty = ask_as(&mut world, 2, "GET k");
    world.serving(&[A]);
    world.adopt_all();
    world.lease(A);
    // The head is now the only replica, so the write is clean but has too few copies to be acknowledged.
    let held = ask_as(&mut world, 3, "SET k w");
    assert_eq!((world.outcome(numbered), world.outcome(held)), (None, None));
    assert_eq!(replied(&world, dirty), Some(Reply::text("v")));
    let late = ask_as(&mut world, 2, "GET k");
    assert_eq!(replied(&world, late), Some(Reply::text("v")));
}

#[test]
fn a_member_answers_a_read_of_several_keys_unless_one_of_them_is_dirty() {
    let mut world = read_anywhere(World::new(2, 2));
    world.at_once(A, "SET a 1");
    world.deliver();
    assert_eq!(world.at_once(B, "EXISTS a b"), Some(Outcome::Replied(Reply::Integer(1))));
    // The head has the write, but its successor does not yet.
    let write = world.ask(A, "SET b 2");
    let (clean, dirty) = (world.ask(A, "EXISTS a c"), world.ask(A, "EXISTS a b"));
    assert_eq!(world.outcome(clean), Some(&Outcome::Replied(Reply::Integer(1))));
    assert_eq!((world.outcome(write), world.outcome(dirty)), (None, None));
    world.deliver();
    assert_eq!(world.outcome(dirty), Some(&Outcome::Replied(Reply::Integer(2))));
}

#[test]
fn a_sort_waits_for_a_dirty_key_that_only_its_pattern_names() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.ask(A, "RPUSH {t}list 1");
    world.deliver();
    world.ask(A, "SET {t}1 dirty");
    let sort = world.ask(A, "SORT_RO {t}list GET {t}*");
    assert_eq!(world.outcome(sort), None);
    world.deliver();
    assert_eq!(world.outcome(sort), Some(&Outcome::Replied(Reply::Array(vec![Reply::text("dirty")]))));
}

#[test]
fn a_step_builds_a_bounded_amount_of_aggregate_replies_even_for_its_own_node() {
    let mut world = World::with_limits(1, 1, Limits { read_a_step: 200, ..unhurried() }).chained(&[A]);
    world.ask(A, "RPUSH k a b c d e f g h");
    let ticket = world.tickets;
    world.tell(A, Input::Batch { ticket, from: A, requests: ["LRANGE k 0 -1"; 2].map(request).into() });
    assert!(matches!(world.outcome(ticket), Some(Outcome::Replied(Reply::Array(_)))));
    assert_eq!(world.outcome(ticket + 1), Some(&Outcome::NotApplied(NotApplied::Busy)));
}

#[test]
fn a_step_assembles_a_bounded_amount_of_block_strings_and_shares_plain_ones() {
    let mut world = World::with_limits(1, 1, Limits { read_a_step: 200, ..unhurried() }).chained(&[A]);
    for (write, is_shared) in [(format!("SET k {}", "v".repeat(50_000)), true), ("APPEND k v".into(), false)] {
        world.ask(A, &write);
        let ticket = world.ask_batch(A, &["GET k"; 2]);
        assert!(matches!(world.outcome(ticket), Some(Outcome::Replied(Reply::Bulk(_)))));
        assert_eq!(world.outcome(ticket + 1) != Some(&Outcome::NotApplied(NotApplied::Busy)), is_shared);
    }
}
