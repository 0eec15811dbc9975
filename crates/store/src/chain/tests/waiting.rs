//! Queues, timeouts and timers: what waits and for how long, and that an idle store stays idle. Also moves a range with one replica.

use super::*;
use keyval_messages::chain::IntervalDigest;
use keyval_messages::ownership::Pause;

/// A mesh with one replica and no leases, so that no command gets a reply.
fn without_leases() -> TestMesh {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    mesh.advance(5000);
    mesh
}

#[test]
fn a_batch_is_answered_in_one_effect_when_all_is_ready() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    let requests = vec![request("SET a 1"), request("GET a"), request("DEL a"), request("GET a")];
    let mut effects = Vec::new();
    let now = mesh.now;
    mesh.nodes.get_mut(&A).expect("A").store.step(now, Input::Batch { ticket: 9, from: A, requests }, &mut effects);
    let replies = [Reply::ok(), Reply::text("1"), Reply::Integer(1), Reply::Null];
    let outcomes = replies.into_iter().map(Outcome::Replied).collect();
    assert_eq!(effects, vec![Effect::Outcomes { ticket: 9, from: 0, outcomes }]);
}

#[test]
fn a_step_sends_one_forward_and_one_acknowledgement() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let commands: Vec<String> = (0..100).map(|n| format!("SET k{n} v")).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let ticket = mesh.submit_batch(A, &commands);
    assert_eq!(mesh.links[&(A, B, false)].len(), 1);
    mesh.deliver_one(A, B, false);
    assert_eq!(mesh.links[&(B, A, false)].len(), 1);
    mesh.deliver();
    assert!((0..100).all(|n| mesh.ok(ticket + n)));
}

#[test]
fn commands_are_held_in_order_and_resumed() {
    let mut mesh = without_leases();
    let first = mesh.submit_batch(A, &["SET k 1", "GET k", "SET k 2"]);
    let second = mesh.submit(A, "GET k");
    assert_eq!(mesh.inspect(A).held, 4);
    assert_eq!(mesh.inspect(A).applied.sequence, Sequence(0));
    mesh.advance(1000);
    mesh.lease(A);
    let reply = |mesh: &TestMesh, ticket: u64| match mesh.outcome(ticket) {
        Some(Outcome::Replied(reply)) => reply.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(reply(&mesh, first + 1), Reply::text("1"));
    assert_eq!(reply(&mesh, second), Reply::text("2"));
}

#[test]
fn a_command_that_is_held_for_too_long_is_not_applied() {
    let mut mesh = without_leases();
    let early = mesh.submit(A, "SET k 1");
    mesh.advance(700);
    let late = mesh.submit(A, "SET k 2");
    mesh.advance(800);
    assert_eq!((mesh.outcome(early), mesh.outcome(late)), (Some(&held()), None));
    mesh.lease(A);
    assert!(mesh.ok(late));
    assert_eq!(mesh.read(A, "k").as_deref(), Some("2"));
}

#[test]
fn an_unreplicated_write_times_out_as_uncertain_and_stays_applied() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.break_link(A, B);
    let ticket = mesh.submit(A, "SET k v");
    let read = mesh.submit(A, "GET k");
    let patience = PARK + 2 * mesh.timing().failure_timeout;
    for _ in 0..patience.as_millis() / 100 {
        assert_eq!(mesh.outcome(ticket), None);
        mesh.advance(100);
        mesh.lease(A);
    }
    assert_eq!(mesh.outcome(ticket), Some(&Outcome::Uncertain));
    assert_eq!(mesh.outcome(read), Some(&held()));
    mesh.restore_link(A, B);
    mesh.deliver();
    assert_eq!(mesh.read(A, "k").as_deref(), Some("v"));
    mesh.assert_equal(&[A, B]);
}

#[test]
fn remote_commands_beyond_the_read_limit_of_a_step_are_refused_as_busy() {
    let mut mesh = TestMesh::with_limits(2, 2, Limits { read_a_step: 5, ..unthrottled() }).chained(&[A, B]);
    let mut submit = |from, commands: [&str; 5]| {
        let ticket = mesh.tickets;
        mesh.tickets += 5;
        mesh.step(A, Input::Batch { ticket, from, requests: commands.map(request).into() });
        mesh.deliver();
        [0, 1, 2, 3, 4].map(|place| mesh.outcome(ticket + place) == Some(&Outcome::NotApplied(NotApplied::Busy)))
    };
    // Replies that wait for replication count toward the limit on bytes read per step, like those that are sent.
    assert_eq!(submit(B, ["SET k blue", "GET k", "GET k", "GET k", "SET k red"]), [false, false, false, true, true]);
    assert_eq!(submit(B, ["GET k"; 5]), [false, false, true, true, true]);
    assert_eq!(submit(A, ["GET k"; 5]), [false; 5]);
    // A write from a local client is subject to the limit too, because its reply could keep an old value alive. No read overtakes it.
    assert_eq!(submit(A, ["GET k", "GET k", "GET k", "APPEND k !", "GET k"]), [false, false, false, true, true]);
    assert_eq!(mesh.read(A, "k").as_deref(), Some("blue"));
}

#[test]
fn held_commands_beyond_the_read_limit_of_a_step_are_refused_as_busy() {
    let mut mesh = TestMesh::with_limits(1, 1, Limits { read_a_step: 5, ..unthrottled() }).chained(&[A]);
    assert!(mesh.execute(A, "SET k blue").is_some());
    mesh.advance(5_000);
    let ticket = mesh.tickets;
    mesh.step(A, Input::Batch { ticket, from: B, requests: ["GET k"; 3].map(request).into() });
    assert_eq!(mesh.outcome(ticket), None, "without a lease");
    mesh.lease(A);
    assert!(matches!(mesh.outcome(ticket + 1), Some(Outcome::Replied(_))));
    assert_eq!(mesh.outcome(ticket + 2), Some(&Outcome::NotApplied(NotApplied::Busy)));
}

#[test]
fn queues_are_bounded() {
    let limits = Limits { waiting: 10, waiting_bytes: 500, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(1, 1, limits);
    mesh.adopt_all();
    let tickets: Vec<u64> = (0..20).map(|n| mesh.submit(A, &format!("SET k{n} v"))).collect();
    let busy = Outcome::NotApplied(NotApplied::Busy);
    let refused = tickets.iter().filter(|ticket| mesh.outcome(**ticket) == Some(&busy)).count();
    let waiting = mesh.nodes[&A].store.waiting();
    assert!(waiting <= 10 && refused == 20 - waiting, "{refused} refused, {waiting} wait");
    mesh.advance(600);
    mesh.lease(A);
    assert_eq!(mesh.nodes[&A].store.waiting(), 0);
    assert!(mesh.ok(tickets[0]));
}

#[test]
fn a_small_command_does_not_overtake_a_large_one_that_had_no_room() {
    let mut mesh = TestMesh::with_limits(1, 1, Limits { waiting_bytes: 500, ..unthrottled() });
    mesh.adopt_all();
    let first = mesh.submit_batch(A, &[&format!("SET k {}", "v".repeat(500)), "GET k"]);
    let busy = Some(&Outcome::NotApplied(NotApplied::Busy));
    assert_eq!([first, first + 1].map(|ticket| mesh.outcome(ticket)), [busy; 2]);
    let later = mesh.submit(A, "GET k");
    assert_eq!(mesh.outcome(later), None, "it is held");
}

#[test]
fn a_head_limits_its_unreplicated_writes() {
    let limits = Limits { dirty_bytes: 200, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.join(B);
    mesh.promote(B);
    mesh.advance(600);
    mesh.lease_all();
    let tickets: Vec<u64> = (0..100).map(|n| mesh.submit(A, &format!("SET k{n} v"))).collect();
    assert!(mesh.inspect(A).applied.sequence.0 < 20 && mesh.inspect(A).held > 80);
    mesh.deliver();
    assert!(tickets.iter().all(|ticket| mesh.ok(*ticket)));
    mesh.assert_equal(&[A, B]);
}

#[test]
fn writes_wait_for_the_minimum_number_of_replicas() {
    let mut mesh = TestMesh::new(2, 2);
    let mut dictionary = Dictionary::clone(&mesh.dictionary);
    dictionary.settings.min_copies = 2;
    mesh.dictionary = Arc::new(dictionary);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    assert_eq!(mesh.read(A, "k"), None);
    let ticket = mesh.submit(A, "SET k v");
    assert_eq!((mesh.outcome(ticket), mesh.inspect(A).held), (None, 1));
    mesh.join(B);
    mesh.promote(B);
    mesh.lease(A);
    mesh.deliver();
    assert!(mesh.ok(ticket));
}

#[test]
fn an_idle_store_has_no_deadline() {
    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 3);
    mesh.execute(A, "SET k v");
    mesh.advance(10_000);
    for node in mesh.nodes.values() {
        assert_eq!(node.store.deadline(), None);
    }
    // A key with a TTL wakes the head when it expires.
    mesh.lease(A);
    mesh.execute(A, "SET k v PX 60000");
    mesh.advance(5000);
    let left = mesh.nodes[&A].store.deadline().expect("a key has a TTL").since(mesh.now.instant);
    assert!(left > Duration::from_secs(54) && left <= Duration::from_secs(55), "{left:?}");
    assert_eq!(mesh.nodes[&B].store.deadline(), None);
}

#[test]
fn a_parked_head_with_a_read_that_waits_does_not_spin() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.serving(&[B, A]);
    mesh.adopt_all();
    mesh.deliver();
    let epoch = mesh.chain().epoch;
    // B still waits for the old head's leases to expire, so it stops accepting writes without sending `Released`, and reads wait.
    mesh.step(B, Input::Park { range: R, epoch });
    assert_eq!(mesh.nodes[&B].parked, vec![epoch]);
    let ticket = mesh.submit(B, "GET k");
    assert_eq!(mesh.outcome(ticket), None);
    // Run past the read's timeout, after which no reply is waiting at the head.
    for _ in 0..40 {
        mesh.pass_to(mesh.now.instant + Duration::from_millis(60));
        mesh.step(B, Input::Timer);
        let deadline = mesh.nodes[&B].store.deadline();
        assert!(deadline.is_none_or(|deadline| deadline > mesh.now_of(B).instant), "{deadline:?}");
    }
    assert!(mesh.outcome(ticket).is_some());
}

#[test]
fn keys_that_expire_together_are_deleted_in_small_steps() {
    let limits = Limits { keys_a_step: 10, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(1, 1, limits).chained(&[A]);
    for n in 0..95 {
        mesh.execute(A, &format!("SET k{n} v PX 100"));
    }
    mesh.advance(100);
    let left = mesh.inspect(A).len;
    assert!((50..95).contains(&left), "{left} are left");
    mesh.advance(20);
    assert_eq!(mesh.inspect(A).len, 0);
}

#[test]
fn expired_keys_are_deleted_as_fast_as_new_ones_are_written() {
    let limits = Limits { keys_a_step: 10, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(1, 1, limits).chained(&[A]);
    for round in 0..100 {
        for n in 0..100 {
            mesh.execute(A, &format!("SET k{round}:{n} v PX 2"));
        }
        mesh.advance(1);
        assert!(mesh.inspect(A).len < 500, "{} are there in round {round}", mesh.inspect(A).len);
    }
}

#[test]
fn expired_keys_that_a_command_finds_are_counted() {
    let limits = Limits { keys_a_step: 1, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(1, 1, limits).chained(&[A]);
    (0..50).for_each(|n| drop(mesh.execute(A, &format!("SET k{n} v PX 100"))));
    mesh.advance(100);
    (0..50).for_each(|n| assert_eq!(mesh.read(A, &format!("k{n}")), None));
    assert_eq!((mesh.inspect(A).len, mesh.nodes[&A].store.removed_keys().expired), (0, 50));
}

#[test]
fn fewer_keys_expire_in_a_step_if_they_are_large() {
    let mut mesh = TestMesh::with_limits(1, 1, unthrottled()).chained(&[A]);
    let value = "v".repeat(200 << 10);
    for n in 0..60 {
        mesh.execute(A, &format!("SET k{n} {value} PX 100"));
    }
    let mut before = mesh.inspect(A).len;
    mesh.advance(99);
    while before > 0 {
        let deadline = mesh.nodes[&A].store.deadline().expect("keys are left");
        mesh.pass_to(deadline.max(mesh.now.instant));
        mesh.step(A, Input::Timer);
        let now = mesh.inspect(A).len;
        assert!(before - now <= 6, "{} were deleted in one step", before - now);
        before = now;
    }
}

#[test]
fn ranges_take_turns_to_delete_expired_keys() {
    let limits = Limits { keys_a_step: 10, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(1, 1, limits).chained(&[A]);
    let ranges = || (0..16).map(RangeId);
    for range in ranges() {
        let requests =
            (0..15).map(|n| RangeRequest { to: range.into(), ..request(&format!("SET k{n} v PX 100")) }).collect();
        mesh.step(A, Input::Batch { ticket: 1000 + 100 * u64::from(range.0), from: A, requests });
    }
    let left = |mesh: &TestMesh| ranges().map(|range| mesh.nodes[&A].store.keys(range)).sum::<usize>();
    let (begun, mut before) = (mesh.now.instant, left(&mesh));
    assert_eq!(before, 16 * 15);
    while before > 0 {
        let deadline = mesh.nodes[&A].store.deadline().expect("keys are left");
        mesh.pass_to(deadline.max(mesh.now.instant));
        mesh.step(A, Input::Timer);
        let now = left(&mesh);
        assert!(before - now <= 40, "{} were deleted in one step", before - now);
        before = now;
    }
    // Each of the 16 ranges needs two batches to delete its expired keys, and batches are 1 ms apart.
    let took = mesh.now.instant.since(begun);
    assert!(took <= Duration::from_millis(100 + 2 * 16 + 1), "{took:?}");
}

#[test]
fn a_range_with_one_replica_moves_to_another_node() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 1);
    for n in 0..1000 {
        mesh.execute(A, &format!("SET k{n} v{n}"));
    }
    // [A] -> [A B(Loading)] -> [A B] -> [B A(Leaving)] -> [B], while clients keep writing.
    mesh.join(B);
    mesh.lease(A);
    assert!(matches!(mesh.execute(A, "SET k1 moved"), Some(Outcome::Replied(_))));
    mesh.promote(B);
    mesh.lease(A);
    assert!(matches!(mesh.execute(A, "SET k2 moved"), Some(Outcome::Replied(_))));
    mesh.advance(100);
    mesh.lease(A);
    let epoch = mesh.chain().epoch;
    mesh.step(A, Input::Park { range: R, epoch });
    mesh.deliver();
    assert_eq!(mesh.nodes[&A].parked, vec![epoch]);
    mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Leaving)], Cause::HandedOver { from: A, to: B });
    mesh.adopt_all();
    mesh.lease(B);
    // The previous head has promised to send no more replies (`Released`), so the new one replies at once.
    assert!(matches!(mesh.execute(B, "SET k3 moved"), Some(Outcome::Replied(_))));
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.lease(B);
    for n in 0..1000 {
        let expected = if (1..=3).contains(&n) { "moved".into() } else { format!("v{n}") };
        assert_eq!(mesh.read(B, &format!("k{n}")), Some(expected));
    }
    // The old replica has freed its copy incrementally.
    assert!(mesh.nodes[&A].store.inspect(R, mesh.now).is_none());
    mesh.advance(100);
    assert_eq!(mesh.nodes[&A].store.memory(), 0);
    let ticket = mesh.submit(A, "GET k1");
    let epoch = mesh.chain().epoch;
    assert_eq!(mesh.outcome(ticket), Some(&Outcome::NotApplied(NotApplied::NotHead(epoch))));
}

#[test]
fn a_new_sole_head_marks_its_copy_clean_once_its_leases_allow() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 1);
    mesh.execute(A, "SET k v");
    mesh.join(B);
    // B is promoted and becomes the head before it has received any message as a serving replica.
    mesh.commit_promotion(B);
    mesh.adopt(B);
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.deliver();
    // B does not know the commit point yet, and has no successor to acknowledge and no client request to trigger it.
    assert!(mesh.inspect(B).clean < mesh.inspect(B).applied.sequence);
    mesh.lease(B);
    assert!(mesh.inspect(B).clean < mesh.inspect(B).applied.sequence, "B is still in its lease wait");
    mesh.advance(600);
    assert_eq!(mesh.inspect(B).clean, mesh.inspect(B).applied.sequence);
    assert_eq!(mesh.nodes[&B].store.deadline(), None);
}

#[test]
fn a_removed_replica_keeps_its_copy_until_the_range_is_fully_replicated() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    mesh.execute(A, "SET k v");
    mesh.serving(&[A]);
    mesh.adopt_all();
    assert_eq!(mesh.nodes[&B].store.keys(R), 1);
    mesh.join(C);
    assert_eq!(mesh.nodes[&B].store.keys(R), 1);
    mesh.promote(C);
    assert!(mesh.nodes[&B].store.inspect(R, mesh.now).is_none());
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
    let mut mesh = TestMesh::chain_of(&[A, B, C], 4, 4);
    mesh.execute(A, "SET first v");
    let epoch = mesh.chain().epoch;
    let count = |id| Input::Count { asker: A, id, range: R, epoch, from: 0 };
    // Writes from before and after the comparison request are in flight, yet all replicas digest the same state.
    mesh.submit(A, "SET second v");
    mesh.step(A, count(1));
    mesh.submit(A, "SET third v");
    mesh.deliver();
    let counted = |mesh: &TestMesh, id| mesh.nodes[&id].counted.clone();
    let head = counted(&mesh, A)[0];
    assert_eq!((head.applied.sequence, head.contents.keys, head.to), (Sequence(2), 2, None));
    assert_eq!((counted(&mesh, B), counted(&mesh, C)), (vec![head], vec![head]));
    // A joining replica is not asked for a digest, and a node that is not the head of that epoch ignores the request.
    mesh.join(NodeId(4));
    mesh.step(A, count(2));
    mesh.step(B, Input::Count { asker: A, id: 3, range: R, epoch: mesh.chain().epoch, from: 0 });
    mesh.deliver();
    assert_eq!((counted(&mesh, A).len(), counted(&mesh, B).len(), counted(&mesh, NodeId(4)).len()), (1, 1, 0));
    mesh.step(A, Input::Count { asker: A, id: 4, range: R, epoch: mesh.chain().epoch, from: 0 });
    mesh.deliver();
    assert_eq!((counted(&mesh, C).len(), counted(&mesh, NodeId(4)).len()), (2, 0));
}

#[test]
fn a_large_range_is_digested_in_intervals() {
    let limits = Limits { counted_a_step: (10, 1 << 20), ..unthrottled() };
    let mut mesh = TestMesh::with_limits(1, 1, limits).chained(&[A]);
    for n in 0..95 {
        mesh.execute(A, &format!("SET k{n} v"));
    }
    let (mut from, mut all) = (0, IntervalDigest::default());
    loop {
        let epoch = mesh.chain().epoch;
        mesh.step(A, Input::Count { asker: A, id: 1, range: R, epoch, from });
        let counted = *mesh.nodes[&A].counted.last().expect("the head answers");
        assert!(counted.contents.keys <= 10);
        all.add(counted.contents);
        let Some(to) = counted.to else { break };
        from = to;
    }
    assert_eq!(all, IntervalDigest { keys: 95, digest: mesh.inspect(A).digest });
}

/// Submits a command in the given session.
fn submit_as(mesh: &mut TestMesh, session: u64, words: &str) -> u64 {
    let ticket = mesh.tickets;
    mesh.tickets += 1;
    let requests = vec![RangeRequest { session, ..request(words) }];
    mesh.step(A, Input::Batch { ticket, from: B, requests });
    ticket
}

fn replied(mesh: &TestMesh, ticket: u64) -> Option<Reply> {
    match mesh.outcome(ticket) {
        Some(Outcome::Replied(reply)) => Some(reply.clone()),
        _ => None,
    }
}

#[test]
fn while_writes_are_paused_reads_are_answered_and_each_session_keeps_its_order() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k old");
    mesh.execute(A, "SET ends v PX 300");
    mesh.apply(&Command::Pause(Some(Pause { by: A, since_ms: 0, for_ms: None })));
    mesh.adopt_all();
    let write = submit_as(&mut mesh, 1, "SET k new");
    let own = submit_as(&mut mesh, 1, "GET k");
    let other = submit_as(&mut mesh, 2, "GET k");
    assert_eq!((mesh.outcome(write), mesh.outcome(own)), (None, None));
    assert_eq!(replied(&mesh, other), Some(Reply::text("old")));
    // The same session id at another node's router is a different session.
    assert_eq!(mesh.read(A, "k").as_deref(), Some("old"));
    // Expiry is not a client's write, so it continues.
    mesh.advance(400);
    mesh.lease(A);
    mesh.deliver();
    assert_eq!(mesh.inspect(B).len, 1);
    mesh.apply(&Command::Pause(None));
    mesh.adopt_all();
    assert_eq!((replied(&mesh, write), replied(&mesh, own)), (Some(Reply::ok()), Some(Reply::text("new"))));
}

#[test]
fn a_paused_write_times_out_as_not_applied() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    mesh.apply(&Command::Pause(Some(Pause { by: A, since_ms: 0, for_ms: None })));
    mesh.adopt_all();
    mesh.lease(A);
    let write = mesh.submit(A, "SET k v");
    mesh.advance(PARK.as_millis() as u64 - 1);
    assert_eq!(mesh.outcome(write), None);
    mesh.advance(1);
    assert_eq!(mesh.outcome(write), Some(&held()));
    mesh.lease(A);
    assert_eq!(mesh.read(A, "k"), None);
}

#[test]
fn reads_pass_writes_that_wait_for_copies() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let mut dictionary = Dictionary::clone(&mesh.dictionary);
    dictionary.settings.min_copies = 2;
    mesh.dictionary = Arc::new(dictionary);
    mesh.adopt_all();
    mesh.break_link(A, B);
    let numbered = submit_as(&mut mesh, 1, "SET k v");
    let dirty = submit_as(&mut mesh, 2, "GET k");
    mesh.serving(&[A]);
    mesh.adopt_all();
    mesh.lease(A);
    // The head is now the only replica, so the write is committed but has too few copies to be acknowledged.
    let held = submit_as(&mut mesh, 3, "SET k w");
    assert_eq!((mesh.outcome(numbered), mesh.outcome(held)), (None, None));
    assert_eq!(replied(&mesh, dirty), Some(Reply::text("v")));
    let late = submit_as(&mut mesh, 2, "GET k");
    assert_eq!(replied(&mesh, late), Some(Reply::text("v")));
}

#[test]
fn a_member_answers_a_read_of_several_keys_unless_one_of_them_is_dirty() {
    let mut mesh = with_replica_reads(TestMesh::new(2, 2));
    mesh.execute(A, "SET a 1");
    mesh.deliver();
    assert_eq!(mesh.execute(B, "EXISTS a b"), Some(Outcome::Replied(Reply::Integer(1))));
    // The head has the write, but its successor does not yet.
    let write = mesh.submit(A, "SET b 2");
    let (clean, dirty) = (mesh.submit(A, "EXISTS a c"), mesh.submit(A, "EXISTS a b"));
    assert_eq!(mesh.outcome(clean), Some(&Outcome::Replied(Reply::Integer(1))));
    assert_eq!((mesh.outcome(write), mesh.outcome(dirty)), (None, None));
    mesh.deliver();
    assert_eq!(mesh.outcome(dirty), Some(&Outcome::Replied(Reply::Integer(2))));
}

#[test]
fn a_sort_waits_for_a_dirty_key_that_only_its_pattern_names() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.submit(A, "RPUSH {t}list 1");
    mesh.deliver();
    mesh.submit(A, "SET {t}1 dirty");
    let sort = mesh.submit(A, "SORT_RO {t}list GET {t}*");
    assert_eq!(mesh.outcome(sort), None);
    mesh.deliver();
    assert_eq!(mesh.outcome(sort), Some(&Outcome::Replied(Reply::Array(vec![Reply::text("dirty")]))));
}

#[test]
fn a_step_builds_a_bounded_amount_of_aggregate_replies_even_for_its_own_node() {
    let mut mesh = TestMesh::with_limits(1, 1, Limits { read_a_step: 200, ..unthrottled() }).chained(&[A]);
    mesh.submit(A, "RPUSH k a b c d e f g h");
    let ticket = mesh.tickets;
    mesh.step(A, Input::Batch { ticket, from: A, requests: ["LRANGE k 0 -1"; 2].map(request).into() });
    assert!(matches!(mesh.outcome(ticket), Some(Outcome::Replied(Reply::Array(_)))));
    assert_eq!(mesh.outcome(ticket + 1), Some(&Outcome::NotApplied(NotApplied::Busy)));
}

#[test]
fn the_replies_of_a_step_follow_the_memory_for_clients() {
    let mut mesh = TestMesh::with_limits(2, 2, unthrottled()).chained(&[A, B]);
    mesh.submit(A, &format!("SET k {}", "v".repeat(600_000)));
    mesh.deliver();
    for (client_mib, expected) in [(32, 4), (2_048, 28), (1, 2)] {
        let store = &mut mesh.nodes.get_mut(&A).unwrap().store;
        crate::store::compression::configure(store, keyval_types::CompressionMode::Off, client_mib << 20);
        let ticket = mesh.tickets;
        mesh.tickets += 40;
        mesh.step(A, Input::Batch { ticket, from: B, requests: ["GET k"; 40].map(request).into() });
        let served = (0..40).filter(|place| matches!(mesh.outcome(ticket + place), Some(Outcome::Replied(_))));
        assert_eq!(served.count(), expected, "{client_mib} MiB");
    }
}

#[test]
fn a_step_assembles_a_bounded_amount_of_block_strings_and_shares_plain_ones() {
    let mut mesh = TestMesh::with_limits(1, 1, Limits { read_a_step: 200, ..unthrottled() }).chained(&[A]);
    for (write, is_shared) in [(format!("SET k {}", "v".repeat(50_000)), true), ("APPEND k v".into(), false)] {
        mesh.submit(A, &write);
        let ticket = mesh.submit_batch(A, &["GET k"; 2]);
        assert!(matches!(mesh.outcome(ticket), Some(Outcome::Replied(Reply::Bulk(_)))));
        assert_eq!(mesh.outcome(ticket + 1) != Some(&Outcome::NotApplied(NotApplied::Busy)), is_shared);
    }
}
