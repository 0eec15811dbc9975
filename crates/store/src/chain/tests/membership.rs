//! Tests of the safety rules for joins, failures and handovers (guards G15 to G26 in docs/internals/protocol.md). Each test plays the run
//! that its guard prevents.

use super::guards::{forge, not_head};
use super::*;
use keyval_messages::chain::ChainMessage;
use keyval_types::Generation;

#[test]
fn g15_the_gate_closes_before_the_joiner_is_reported() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 2);
    mesh.execute(A, "SET a 1");
    mesh.join(B);
    assert_eq!(mesh.nodes[&A].caught_up.len(), 1);
    assert!(mesh.inspect(A).gate);
    mesh.lease(A);
    // A is the only serving replica, yet it acknowledges nothing that B lacks.
    let ticket = mesh.submit(A, "SET a 2");
    assert_eq!(mesh.outcome(ticket), None);
    mesh.deliver();
    assert!(mesh.ok(ticket));
}

#[test]
fn g15_a_joiner_is_reported_once_it_has_all_writes_from_before_the_gate() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 2);
    mesh.execute(A, "SET a 1");
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    mesh.lease(A);
    // These writes are acknowledged to clients while the joining replica's last acknowledgement is in flight.
    let mut reported = 0;
    for n in 0..20 {
        let ticket = mesh.submit(A, &format!("SET k{n} v"));
        if !mesh.inspect(A).gate {
            assert!(mesh.ok(ticket));
            reported = mesh.inspect(A).clean.0;
        }
        if !mesh.nodes[&A].caught_up.is_empty() {
            break;
        }
        let _ = mesh.deliver_one(A, B, true) || mesh.deliver_one(A, B, false);
        mesh.deliver_one(B, A, false);
    }
    assert!(
        mesh.inspect(B).applied.sequence.0 >= reported && reported > 1,
        "{reported} acknowledged, {:?}",
        mesh.inspect(B)
    );
    assert!(mesh.inspect(A).gate);
}

#[test]
fn g15_before_the_gate_clients_do_not_wait_for_the_joiner() {
    let limits = Limits { chunk_bytes: 50, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    for n in 0..50 {
        mesh.execute(A, &format!("SET k{n} v"));
    }
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    mesh.lease(A);
    mesh.deliver_one(B, A, false);
    let ticket = mesh.submit(A, "SET k w");
    assert!(mesh.ok(ticket));
    assert!(!mesh.inspect(A).gate);
}

#[test]
fn g16_the_gate_outlives_the_link() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 2);
    mesh.execute(A, "SET a 1");
    mesh.join(B);
    mesh.lease(A);
    mesh.break_link(A, B);
    let ticket = mesh.submit(A, "SET a 2");
    mesh.advance(300);
    mesh.grant_sole(A);
    assert!(mesh.inspect(A).gate);
    assert_eq!(mesh.outcome(ticket), None);
    // The waiting write completes when the link to the joining B is restored.
    mesh.restore_link(A, B);
    mesh.deliver();
    assert!(mesh.ok(ticket));
    // A waiting write also completes when a later epoch removes B.
    mesh.break_link(A, B);
    let ticket = mesh.submit(A, "SET a 3");
    mesh.serving(&[A]);
    mesh.adopt(A);
    mesh.grant_sole(A);
    assert!(!mesh.inspect(A).gate);
    assert!(mesh.ok(ticket));
}

#[test]
fn g17_caught_up_is_reported_again_in_each_epoch_and_each_heartbeat() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 3);
    mesh.join(C);
    let first = mesh.chain().epoch;
    assert_eq!(mesh.nodes[&B].caught_up, vec![(first, C, Incarnation(1))]);
    mesh.advance(250);
    assert_eq!(mesh.nodes[&B].caught_up.len(), 3);
    // A now feeds the joining C itself, and cannot reuse B's report from the previous epoch that C had caught up.
    mesh.commit(&[(A, ReplicaState::Serving), (C, ReplicaState::Loading)], Cause::Dropped(B));
    mesh.adopt(A);
    mesh.lease(A);
    mesh.grant(C, A);
    mesh.advance(200);
    let of_c = |mesh: &TestMesh| {
        mesh.nodes[&A].caught_up.iter().filter(|reported| reported.1 == C).copied().collect::<Vec<_>>()
    };
    assert!(of_c(&mesh).is_empty());
    assert!(!mesh.inspect(A).gate);
    mesh.adopt_all();
    assert_eq!(of_c(&mesh), vec![(first.next(), C, Incarnation(1))]);
}

#[test]
fn g18_a_partial_copy_is_dropped_when_its_source_changes() {
    let limits = Limits { chunk_bytes: 60, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(3, 3, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    for n in 0..100 {
        mesh.execute(A, &format!("SET k{n} v"));
    }
    mesh.join(B);
    mesh.promote(B);
    mesh.commit_join(C);
    mesh.adopt(B);
    mesh.adopt(C);
    mesh.deliver_one(C, B, false);
    for _ in 0..3 {
        mesh.deliver_one(B, C, true);
    }
    assert!(mesh.inspect(C).len > 0 && !mesh.inspect(C).whole);
    mesh.commit(&[(A, ReplicaState::Serving), (C, ReplicaState::Loading)], Cause::Dropped(B));
    mesh.adopt(C);
    assert_eq!((mesh.inspect(C).len, mesh.inspect(C).applied), (0, Stamp::default()));
    mesh.adopt_all();
    mesh.assert_equal(&[A, C]);
    mesh.promote(C);
}

#[test]
fn g19_a_replica_confirms_only_the_exact_epoch_it_serves_in() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 3);
    mesh.join(C);
    let epoch = mesh.chain().epoch;
    let ranges = vec![(R, epoch), (RangeId(1), Epoch(1)), (R, epoch.next()), (R, Epoch(epoch.0 - 1))];
    for node in [A, B, C] {
        mesh.step(node, Input::Vouch { id: 5, ranges: ranges.clone() });
    }
    assert_eq!(mesh.nodes[&A].vouched, vec![(5, vec![R, RangeId(1)])]);
    assert_eq!(mesh.nodes[&B].vouched, vec![(5, vec![R])]);
    // A loading replica does not count as serving, but a leaving one does.
    assert_eq!(mesh.nodes[&C].vouched, vec![(5, vec![])]);
    mesh.promote(C);
    let members = [(A, ReplicaState::Serving), (B, ReplicaState::Serving), (C, ReplicaState::Leaving)];
    mesh.commit(&members, Cause::Placement);
    mesh.adopt_all();
    let epoch = mesh.chain().epoch;
    mesh.step(C, Input::Vouch { id: 6, ranges: vec![(R, epoch)] });
    assert_eq!(mesh.nodes[&C].vouched.last(), Some(&(6, vec![R])));
}

#[test]
fn g20_parked_lasts_until_a_later_epoch() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let epoch = mesh.chain().epoch;
    let before = mesh.submit(A, "SET k 1");
    mesh.step(A, Input::Park { range: R, epoch: Epoch(epoch.0 - 1) });
    assert!(!mesh.inspect(A).parked);
    mesh.step(A, Input::Park { range: R, epoch });
    // The head does not report that it is ready for the handover until all its writes are replicated.
    assert!(mesh.nodes[&A].parked.is_empty());
    mesh.deliver();
    assert!(mesh.ok(before));
    assert_eq!(mesh.nodes[&A].parked, vec![epoch]);
    // A head that is handing over accepts no write, even if the client times out meanwhile.
    let ticket = mesh.submit(A, "SET k 2");
    for _ in 0..20 {
        mesh.advance(100);
        mesh.lease(A);
        mesh.deliver();
    }
    assert_eq!(mesh.inspect(A).applied.sequence, Sequence(1));
    assert_eq!(mesh.outcome(ticket), Some(&held()));
    assert!(mesh.nodes[&A].parked.len() > 10);
    // The handover is cancelled by a new epoch with the same chain.
    let ticket = mesh.submit(A, "SET k 3");
    mesh.commit(&[(A, ReplicaState::Serving), (B, ReplicaState::Serving)], Cause::CalledOff);
    mesh.adopt_all();
    mesh.lease(A);
    mesh.deliver();
    assert!(mesh.ok(ticket));
}

#[test]
fn g20_a_parked_head_that_cannot_release_still_accepts_no_writes() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    let epoch = mesh.chain().epoch;
    mesh.execute(A, "SET k 1");
    mesh.step(A, Input::Park { range: R, epoch });
    assert_eq!(mesh.nodes[&A].parked, vec![epoch]);
    let ticket = mesh.submit(A, "SET k 2");
    assert_eq!((mesh.outcome(ticket), mesh.inspect(A).held), (None, 1));
    // A head that is handing over deletes no expired keys either, because that is a write too.
    assert_eq!(mesh.inspect(A).applied.sequence, Sequence(1));
}

#[test]
fn g20_held_commands_are_redirected_to_the_next_head() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let epoch = mesh.chain().epoch;
    mesh.execute(A, "SET k 1");
    mesh.step(A, Input::Park { range: R, epoch });
    let held = mesh.submit(A, "SET k 2");
    mesh.deliver();
    mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Leaving)], Cause::HandedOver { from: A, to: B });
    mesh.adopt_all();
    assert!(not_head(&mesh, held));
    mesh.lease(B);
    // A had promised to send no more replies (`Released`), so B does not wait for A's leases to expire (guard G21).
    assert!(mesh.answers(B));
    assert!(matches!(mesh.execute(B, "SET k 3"), Some(Outcome::Replied(_))));
    mesh.assert_equal(&[A, B]);
}

#[test]
fn g21_a_head_that_has_released_never_replies_again_in_that_epoch() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let epoch = mesh.chain().epoch;
    mesh.step(A, Input::Park { range: R, epoch });
    mesh.deliver();
    assert!(mesh.inspect(A).released);
    mesh.lease(A);
    assert!(!mesh.answers(A));
    let ticket = mesh.submit(A, "GET k");
    mesh.advance(1400);
    mesh.lease(A);
    assert_eq!(mesh.outcome(ticket), None);
    // A head that still waits for an earlier head's leases to expire cannot send `Released`, because that head may still reply.
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.lease(A);
    mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Serving)], Cause::HandedOver { from: A, to: B });
    mesh.adopt_all();
    let epoch = mesh.chain().epoch;
    mesh.step(B, Input::Park { range: R, epoch });
    mesh.deliver();
    assert!(mesh.inspect(B).parked && !mesh.inspect(B).released);
    mesh.advance(700);
    assert!(mesh.inspect(B).released);
}

#[test]
fn g21_a_release_counts_for_the_epoch_right_after_it() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let epoch = mesh.chain().epoch;
    mesh.lease(A);
    mesh.step(A, Input::Park { range: R, epoch });
    mesh.deliver();
    // The handover is cancelled and then done after all. B sees only the final epoch.
    mesh.commit(&[(A, ReplicaState::Serving), (B, ReplicaState::Serving)], Cause::CalledOff);
    mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Serving)], Cause::HandedOver { from: A, to: B });
    mesh.adopt(B);
    assert!(mesh.inspect(B).quiet_until > mesh.now.instant);
}

#[test]
fn g21_a_head_parks_once_the_next_has_been_in_its_epoch() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 2);
    mesh.execute(A, "SET k 1");
    mesh.join(B);
    mesh.commit_promotion(B);
    mesh.adopt(A);
    let epoch = mesh.chain().epoch;
    mesh.step(A, Input::Park { range: R, epoch });
    mesh.deliver();
    // B still believes that it is joining, so the handover waits. If B became the head now, clients would wait for a whole lease.
    assert!(!mesh.inspect(A).parked);
    mesh.adopt(B);
    mesh.deliver();
    assert!(mesh.inspect(A).released);
    mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Serving)], Cause::HandedOver { from: A, to: B });
    mesh.adopt_all();
    mesh.lease(B);
    assert!(mesh.answers(B));
}

#[test]
fn g21_a_release_may_come_later_than_the_dictionary() {
    for hears in [true, false] {
        let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
        let epoch = mesh.chain().epoch;
        mesh.lease(A);
        mesh.step(A, Input::Park { range: R, epoch });
        assert!(mesh.inspect(A).released);
        mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Serving)], Cause::HandedOver { from: A, to: B });
        mesh.adopt(B);
        assert!(mesh.inspect(B).quiet_until > mesh.now.instant);
        if !hears {
            // A's `Released` is void once a further epoch has begun, because the head in between may still reply.
            mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Serving)], Cause::CalledOff);
            mesh.adopt(B);
        }
        mesh.deliver();
        assert_eq!(mesh.inspect(B).quiet_until <= mesh.now.instant, hears);
        mesh.adopt_all();
        mesh.lease(B);
        assert_eq!(mesh.answers(B), hears);
        assert!(!mesh.answers(A));
    }
}

#[test]
fn g23_a_higher_generation_drops_the_copy_and_waits() {
    // Epoch 1 is [A B C], 2 is [B C], 3 is [C]. C restarts, and epoch 4 restarts the range. A knows only epoch 1.
    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 1);
    mesh.execute(A, "SET k v");
    mesh.break_link(A, B);
    mesh.serving(&[B, C]);
    mesh.adopt(B);
    mesh.adopt(C);
    mesh.deliver();
    mesh.serving(&[C]);
    mesh.adopt(C);
    mesh.restart(C);
    mesh.apply(&Command::Admit(candidate(C, Incarnation(2))));
    mesh.commit(&[(A, ReplicaState::Serving)], Cause::BegunAnew { from: None, lost: vec![C], damaged: Vec::new() });
    mesh.adopt(A);
    mesh.lease(A);
    assert!(!mesh.answers(A));
    assert_eq!((mesh.inspect(A).len, mesh.inspect(A).applied), (0, Stamp::default()));
    mesh.advance(600);
    mesh.lease(A);
    assert_eq!(mesh.read(A, "k"), None);
}

/// In a chain of A and B, B is dropped, and then A, the last replica, is lost. The range restarts from B, which has the newest surviving copy.
pub(super) fn restart_from_dropped_replica(mesh: &mut TestMesh) {
    mesh.break_link(A, B);
    mesh.serving(&[A]);
    mesh.adopt(A);
    mesh.restart(A);
    mesh.apply(&Command::Admit(candidate(A, Incarnation(2))));
    mesh.commit(&[(B, ReplicaState::Serving)], Cause::BegunAnew { from: Some(B), lost: vec![A], damaged: Vec::new() });
}

#[test]
fn g22_g23_the_copy_that_a_range_restarts_from_is_kept_across_skipped_epochs() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    mesh.execute(A, "SET k v");
    restart_from_dropped_replica(&mut mesh);
    mesh.commit_join(C);
    mesh.adopt_all();
    assert_eq!((mesh.inspect(B).len, mesh.inspect(B).generation), (1, Generation(2)));
    mesh.promote(C);
    mesh.advance(600);
    mesh.lease(B);
    assert_eq!(mesh.read(B, "k").as_deref(), Some("v"));
    mesh.assert_equal(&[B, C]);
}

#[test]
fn g24_a_node_out_of_touch_with_the_commander_stops_replying() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    mesh.execute(A, "SET k v");
    let mut leases = mesh.nodes[&A].leases.clone();
    leases.silent_after = Some(mesh.now.instant + Duration::from_millis(50));
    mesh.step(A, Input::Leases(Arc::new(leases)));
    assert!(mesh.answers(A));
    mesh.advance(50);
    assert!(!mesh.answers(A));
    let ticket = mesh.submit(A, "GET k");
    mesh.advance(PARK.as_millis() as u64);
    assert_eq!(mesh.outcome(ticket), Some(&held()));
}

#[test]
fn g25_executed_writes_are_uncertain_and_held_commands_are_not_applied() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k 1");
    mesh.break_link(A, B);
    let numbered = mesh.submit(A, "SET k 2");
    let read = mesh.submit(A, "GET k");
    mesh.pass_to(mesh.now.instant + Duration::from_millis(600));
    let held = mesh.submit(A, "SET k 3");
    mesh.serving(&[B]);
    mesh.adopt(A);
    assert_eq!(mesh.outcome(numbered), Some(&Outcome::Uncertain));
    assert!(not_head(&mesh, read) && not_head(&mesh, held));
}

#[test]
fn g26_a_write_waits_until_a_removed_replica_has_stopped_serving_reads() {
    let mut mesh = with_replica_reads(TestMesh::new(2, 2));
    let written = mesh.submit(A, "SET k 1");
    mesh.deliver();
    assert!(mesh.ok(written));
    let until = mesh.nodes[&B].leases.members[&A].last().expect("a lease").until;
    // B does not learn that it was removed from the chain.
    mesh.serving(&[A]);
    mesh.adopt(A);
    mesh.lease(A);
    let written = mesh.submit(A, "SET k 2");
    assert_eq!(mesh.read(B, "k").as_deref(), Some("1"));
    while !mesh.ok(written) {
        assert!(mesh.now.instant < until + Duration::from_secs(1), "the removed replica's lease has expired");
        mesh.advance(1);
    }
    assert!(mesh.now.instant > until, "acknowledged while B still served reads");
    assert!(!matches!(mesh.execute(B, "GET k"), Some(Outcome::Replied(_))));
}

#[test]
fn g26_the_backlog_stays_bounded_while_the_commit_point_is_frozen() {
    let limits = Limits { backlog_bytes: 200, dirty_bytes: 1000, ..unthrottled() };
    let mut mesh = with_replica_reads(TestMesh::with_limits(3, 2, limits));
    // B skips an epoch, so it must wait a whole lease for any replica that may have served reads meanwhile.
    mesh.commit_join(C);
    mesh.adopt(A);
    mesh.serving(&[A, B]);
    mesh.adopt_all();
    mesh.lease_all();
    mesh.deliver();
    for number in 0..50 {
        let written = mesh.submit(A, &format!("SET k{number} {number}"));
        mesh.deliver();
        assert!(mesh.ok(written), "{number}");
        let kept = mesh.nodes[&B].store.progress(R).expect("it serves").backlog;
        assert!(kept <= 1400, "{kept} bytes after {number}");
    }
    assert!(!matches!(mesh.execute(B, "GET k7"), Some(Outcome::Replied(_))), "not clean yet");
    mesh.advance(1000);
    mesh.lease_all();
    let written = mesh.submit(A, "SET last 1");
    mesh.deliver();
    assert!(mesh.ok(written));
    assert_eq!(mesh.read(B, "k7").as_deref(), Some("7"));
}

#[test]
fn g17_a_stale_hello_from_a_caught_up_joiner_starts_no_new_copy() {
    let mesh =
        TestMesh::with_limits(2, 2, Limits { backlog_bytes: 0, backlog_writes: 0, chunk_bytes: 10, ..unthrottled() });
    let mut mesh = mesh.chained(&[A]);
    for number in 0..9 {
        mesh.execute(A, &format!("SET k{number} {number}"));
    }
    mesh.join(B);
    mesh.deliver();
    let reported = mesh.nodes[&A].caught_up.len();
    assert!(reported > 0);
    // The joining replica's first `Hello`, which reports no data, arrives after being delayed on an older connection.
    let epoch = mesh.chain().epoch;
    forge(&mut mesh, B, A, epoch, ChainMessage::Hello { applied: Stamp::default(), refused: 0 });
    assert!(!mesh.deliver_one(A, B, true), "the joiner would drop its copy");
    mesh.promote(B);
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
}

#[test]
fn g26_no_write_waits_for_a_head_that_has_released_the_range() {
    let mut mesh = with_replica_reads(TestMesh::new(2, 2));
    let epoch = mesh.chain().epoch;
    mesh.step(A, Input::Park { range: R, epoch });
    mesh.deliver();
    assert!(mesh.inspect(A).released);
    mesh.commit(&[(B, ReplicaState::Serving)], Cause::HandedOver { from: A, to: B });
    mesh.adopt(B);
    mesh.lease(B);
    let written = mesh.submit(B, "SET k 1");
    mesh.deliver();
    assert!(mesh.ok(written));
}

#[test]
fn g26_a_new_replica_waits_for_nodes_that_do_not_know_that_replica_reads_are_off() {
    let mut mesh = with_replica_reads(TestMesh::new(3, 2));
    let written = mesh.submit(A, "SET k 1");
    mesh.deliver();
    assert!(mesh.ok(written));
    mesh.apply(&Command::Configure { key: "replication.read_any".into(), value: "false".into() });
    mesh.adopt(C);
    mesh.advance(600);
    // B learns nothing more, and holds a lease from A, which does not know of the change either.
    mesh.lease(B);
    mesh.serving(&[A]);
    mesh.adopt(A);
    mesh.commit_join(C);
    mesh.adopt(A);
    mesh.adopt(C);
    mesh.deliver();
    mesh.commit_promotion(C);
    mesh.adopt(A);
    mesh.adopt(C);
    mesh.deliver();
    let epoch = mesh.chain().epoch;
    mesh.step(A, Input::Park { range: R, epoch });
    mesh.deliver();
    mesh.commit(&[(C, ReplicaState::Serving)], Cause::HandedOver { from: A, to: C });
    mesh.adopt(C);
    mesh.lease(C);
    let written = mesh.submit(C, "SET k 2");
    mesh.deliver();
    assert_eq!(mesh.read(B, "k").as_deref(), Some("1"));
    assert!(!mesh.ok(written), "acknowledged while B still serves reads");
}
