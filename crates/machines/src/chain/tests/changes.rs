//! The guards for joins, failures and handovers (G15 to G26). Each test plays the run that its guard prevents.

use super::guards::{forge, not_head};
use super::*;
use keyval_messages::chain::ChainMessage;
use keyval_types::Generation;

#[test]
fn g15_the_gate_closes_before_the_joiner_is_reported() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.at_once(A, "SET a 1");
    world.join(B);
    assert_eq!(world.nodes[&A].caught_up.len(), 1);
    assert!(world.see(A).gate);
    world.lease(A);
    // A is the only serving replica, yet it acknowledges nothing that B lacks.
    let ticket = world.ask(A, "SET a 2");
    assert_eq!(world.outcome(ticket), None);
    world.deliver();
    assert!(world.ok(ticket));
}

#[test]
fn g15_a_joiner_is_reported_once_it_has_all_writes_from_before_the_gate() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.at_once(A, "SET a 1");
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.lease(A);
    // These writes are acknowledged while the joiner's last acknowledgement is in flight.
    let mut said = 0;
    for n in 0..20 {
        let ticket = world.ask(A, &format!("SET k{n} v"));
        if !world.see(A).gate {
            assert!(world.ok(ticket));
            said = world.see(A).clean.0;
        }
        if !world.nodes[&A].caught_up.is_empty() {
            break;
        }
        let _ = world.deliver_one(A, B, true) || world.deliver_one(A, B, false);
        world.deliver_one(B, A, false);
    }
    assert!(world.see(B).applied.sequence.0 >= said && said > 1, "{said} acknowledged, {:?}", world.see(B));
    assert!(world.see(A).gate);
}

#[test]
fn g15_before_the_gate_clients_do_not_wait_for_the_joiner() {
    let limits = Limits { chunk_bytes: 50, ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    for n in 0..50 {
        world.at_once(A, &format!("SET k{n} v"));
    }
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.lease(A);
    world.deliver_one(B, A, false);
    let ticket = world.ask(A, "SET k w");
    assert!(world.ok(ticket));
    assert!(!world.see(A).gate);
}

#[test]
fn g16_the_gate_outlives_the_link() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.at_once(A, "SET a 1");
    world.join(B);
    world.lease(A);
    world.break_link(A, B);
    let ticket = world.ask(A, "SET a 2");
    world.advance(300);
    world.grant_sole(A);
    assert!(world.see(A).gate);
    assert_eq!(world.outcome(ticket), None);
    // The commander decides to go on with B...
    world.mend_link(A, B);
    world.deliver();
    assert!(world.ok(ticket));
    // ... or, in a later epoch, without B.
    world.break_link(A, B);
    let ticket = world.ask(A, "SET a 3");
    world.serving(&[A]);
    world.adopt(A);
    world.grant_sole(A);
    assert!(!world.see(A).gate);
    assert!(world.ok(ticket));
}

#[test]
fn g17_caught_up_is_reported_again_in_each_epoch_and_each_heartbeat() {
    let mut world = World::chain_of(&[A, B], 3, 3);
    world.join(C);
    let first = world.chain().epoch;
    assert_eq!(world.nodes[&B].caught_up, vec![(first, C, Incarnation(1))]);
    world.advance(250);
    assert_eq!(world.nodes[&B].caught_up.len(), 3);
    // A is the source now, and cannot reuse another source's report from the previous epoch.
    world.commit(&[(A, HolderState::Serving), (C, HolderState::Loading)], Cause::Dropped(B));
    world.adopt(A);
    world.lease(A);
    world.grant(C, A);
    world.advance(200);
    let of_c = |world: &World| world.nodes[&A].caught_up.iter().filter(|said| said.1 == C).copied().collect::<Vec<_>>();
    assert!(of_c(&world).is_empty());
    assert!(!world.see(A).gate);
    world.adopt_all();
    assert_eq!(of_c(&world), vec![(first.next(), C, Incarnation(1))]);
}

#[test]
fn g18_a_partial_copy_is_dropped_when_its_source_changes() {
    let limits = Limits { chunk_bytes: 60, ..unhurried() };
    let mut world = World::with_limits(3, 3, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    for n in 0..100 {
        world.at_once(A, &format!("SET k{n} v"));
    }
    world.join(B);
    world.promote(B);
    world.commit_join(C);
    world.adopt(B);
    world.adopt(C);
    world.deliver_one(C, B, false);
    for _ in 0..3 {
        world.deliver_one(B, C, true);
    }
    assert!(world.see(C).len > 0 && !world.see(C).whole);
    world.commit(&[(A, HolderState::Serving), (C, HolderState::Loading)], Cause::Dropped(B));
    world.adopt(C);
    assert_eq!((world.see(C).len, world.see(C).applied), (0, Stamp::default()));
    world.adopt_all();
    world.equal(&[A, C]);
    world.promote(C);
}

#[test]
fn g19_a_replica_confirms_only_the_exact_epoch_it_serves_in() {
    let mut world = World::chain_of(&[A, B], 3, 3);
    world.join(C);
    let epoch = world.chain().epoch;
    let ranges = vec![(R, epoch), (RangeId(1), Epoch(1)), (R, epoch.next()), (R, Epoch(epoch.0 - 1))];
    for node in [A, B, C] {
        world.tell(node, Input::Vouch { id: 5, ranges: ranges.clone() });
    }
    assert_eq!(world.nodes[&A].vouched, vec![(5, vec![R, RangeId(1)])]);
    assert_eq!(world.nodes[&B].vouched, vec![(5, vec![R])]);
    // A loading replica does not count as serving, but a leaving one does.
    assert_eq!(world.nodes[&C].vouched, vec![(5, vec![])]);
    world.promote(C);
    let members = [(A, HolderState::Serving), (B, HolderState::Serving), (C, HolderState::Leaving)];
    world.commit(&members, Cause::Placement);
    world.adopt_all();
    let epoch = world.chain().epoch;
    world.tell(C, Input::Vouch { id: 6, ranges: vec![(R, epoch)] });
    assert_eq!(world.nodes[&C].vouched.last(), Some(&(6, vec![R])));
}

#[test]
fn g20_parked_lasts_until_a_later_epoch() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let epoch = world.chain().epoch;
    let before = world.ask(A, "SET k 1");
    world.tell(A, Input::Park { range: R, epoch: Epoch(epoch.0 - 1) });
    assert!(!world.see(A).parked);
    world.tell(A, Input::Park { range: R, epoch });
    // The head does not report that it is parked until all writes are clean.
    assert!(world.nodes[&A].parked.is_empty());
    world.deliver();
    assert!(world.ok(before));
    assert_eq!(world.nodes[&A].parked, vec![epoch]);
    // A parked head accepts no write, even if the client times out meanwhile.
    let ticket = world.ask(A, "SET k 2");
    for _ in 0..20 {
        world.advance(100);
        world.lease(A);
        world.deliver();
    }
    assert_eq!(world.see(A).applied.sequence, Sequence(1));
    assert_eq!(world.outcome(ticket), Some(&held()));
    assert!(world.nodes[&A].parked.len() > 10);
    // The handover is cancelled by a new epoch with the same chain.
    let ticket = world.ask(A, "SET k 3");
    world.commit(&[(A, HolderState::Serving), (B, HolderState::Serving)], Cause::CalledOff);
    world.adopt_all();
    world.lease(A);
    world.deliver();
    assert!(world.ok(ticket));
}

#[test]
fn g20_a_parked_head_that_cannot_release_still_accepts_no_writes() {
    let mut world = World::chain_of(&[A], 1, 1);
    let epoch = world.chain().epoch;
    world.at_once(A, "SET k 1");
    world.tell(A, Input::Park { range: R, epoch });
    assert_eq!(world.nodes[&A].parked, vec![epoch]);
    let ticket = world.ask(A, "SET k 2");
    assert_eq!((world.outcome(ticket), world.see(A).held), (None, 1));
    // A parked head deletes no expired keys either, because that is a write too.
    assert_eq!(world.see(A).applied.sequence, Sequence(1));
}

#[test]
fn g20_held_commands_are_redirected_to_the_next_head() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let epoch = world.chain().epoch;
    world.at_once(A, "SET k 1");
    world.tell(A, Input::Park { range: R, epoch });
    let held = world.ask(A, "SET k 2");
    world.deliver();
    world.commit(&[(B, HolderState::Serving), (A, HolderState::Leaving)], Cause::HandedOver { from: A, to: B });
    world.adopt_all();
    assert!(not_head(&world, held));
    world.lease(B);
    // G21: A had released the range, so B does not wait.
    assert!(world.answers(B));
    assert!(matches!(world.at_once(B, "SET k 3"), Some(Outcome::Replied(_))));
    world.equal(&[A, B]);
}

#[test]
fn g21_a_head_that_has_released_never_replies_again_in_that_epoch() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let epoch = world.chain().epoch;
    world.tell(A, Input::Park { range: R, epoch });
    world.deliver();
    assert!(world.see(A).released);
    world.lease(A);
    assert!(!world.answers(A));
    let ticket = world.ask(A, "GET k");
    world.advance(1400);
    world.lease(A);
    assert_eq!(world.outcome(ticket), None);
    // A head in its lease wait cannot release the range yet, because an earlier head may still reply.
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.lease(A);
    world.commit(&[(B, HolderState::Serving), (A, HolderState::Serving)], Cause::HandedOver { from: A, to: B });
    world.adopt_all();
    let epoch = world.chain().epoch;
    world.tell(B, Input::Park { range: R, epoch });
    world.deliver();
    assert!(world.see(B).parked && !world.see(B).released);
    world.advance(700);
    assert!(world.see(B).released);
}

#[test]
fn g21_a_release_counts_for_the_epoch_right_after_it() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let epoch = world.chain().epoch;
    world.lease(A);
    world.tell(A, Input::Park { range: R, epoch });
    world.deliver();
    // The handover is cancelled and then done after all. B sees only the final epoch.
    world.commit(&[(A, HolderState::Serving), (B, HolderState::Serving)], Cause::CalledOff);
    world.commit(&[(B, HolderState::Serving), (A, HolderState::Serving)], Cause::HandedOver { from: A, to: B });
    world.adopt(B);
    assert!(world.see(B).quiet_until > world.now.instant);
}

#[test]
fn g21_a_head_parks_once_the_next_has_been_in_its_epoch() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.at_once(A, "SET k 1");
    world.join(B);
    world.commit_promotion(B);
    world.adopt(A);
    let epoch = world.chain().epoch;
    world.tell(A, Input::Park { range: R, epoch });
    world.deliver();
    // B still believes that it is a joiner. If it became the head now, clients would wait for a whole lease.
    assert!(!world.see(A).parked);
    world.adopt(B);
    world.deliver();
    assert!(world.see(A).released);
    world.commit(&[(B, HolderState::Serving), (A, HolderState::Serving)], Cause::HandedOver { from: A, to: B });
    world.adopt_all();
    world.lease(B);
    assert!(world.answers(B));
}

#[test]
fn g21_a_release_may_come_later_than_the_dictionary() {
    for hears in [true, false] {
        let mut world = World::chain_of(&[A, B], 2, 2);
        let epoch = world.chain().epoch;
        world.lease(A);
        world.tell(A, Input::Park { range: R, epoch });
        assert!(world.see(A).released);
        world.commit(&[(B, HolderState::Serving), (A, HolderState::Serving)], Cause::HandedOver { from: A, to: B });
        world.adopt(B);
        assert!(world.see(B).quiet_until > world.now.instant);
        if !hears {
            // A release is void once a further epoch has begun, because the head in between may still reply.
            world.commit(&[(B, HolderState::Serving), (A, HolderState::Serving)], Cause::CalledOff);
            world.adopt(B);
        }
        world.deliver();
        assert_eq!(world.see(B).quiet_until <= world.now.instant, hears);
        world.adopt_all();
        world.lease(B);
        assert_eq!(world.answers(B), hears);
        assert!(!world.answers(A));
    }
}

#[test]
fn g23_a_higher_generation_drops_the_copy_and_waits() {
    // Epoch 1 is [A B C], 2 is [B C], 3 is [C]. C restarts, and epoch 4 restarts the range. A knows only epoch 1.
    let mut world = World::chain_of(&[A, B, C], 3, 1);
    world.at_once(A, "SET k v");
    world.break_link(A, B);
    world.serving(&[B, C]);
    world.adopt(B);
    world.adopt(C);
    world.deliver();
    world.serving(&[C]);
    world.adopt(C);
    world.restart(C);
    world.apply(&Command::Admit(candidate(C, Incarnation(2))));
    world.commit(&[(A, HolderState::Serving)], Cause::BegunAnew { from: None, lost: vec![C] });
    world.adopt(A);
    world.lease(A);
    assert!(!world.answers(A));
    assert_eq!((world.see(A).len, world.see(A).applied), (0, Stamp::default()));
    world.advance(600);
    world.lease(A);
    assert_eq!(world.read(A, "k"), None);
}

#[test]
fn g22_g23_the_copy_that_a_range_restarts_from_is_kept_across_skipped_epochs() {
    let mut world = World::chain_of(&[A, B], 3, 2);
    world.at_once(A, "SET k v");
    world.break_link(A, B);
    // B is dropped, and then A, the last replica, is lost. B has the newest surviving copy.
    world.serving(&[A]);
    world.adopt(A);
    world.restart(A);
    world.apply(&Command::Admit(candidate(A, Incarnation(2))));
    world.commit(&[(B, HolderState::Serving)], Cause::BegunAnew { from: Some(B), lost: vec![A] });
    world.commit_join(C);
    world.adopt_all();
    assert_eq!((world.see(B).len, world.see(B).generation), (1, Generation(2)));
    world.promote(C);
    world.advance(600);
    world.lease(B);
    assert_eq!(world.read(B, "k").as_deref(), Some("v"));
    world.equal(&[B, C]);
}

#[test]
fn g24_a_node_out_of_touch_with_the_commander_stops_replying() {
    let mut world = World::chain_of(&[A], 1, 1);
    world.at_once(A, "SET k v");
    let mut leases = world.nodes[&A].leases.clone();
    leases.silent_after = Some(world.now.instant + Duration::from_millis(50));
    world.tell(A, Input::Leases(Arc::new(leases)));
    assert!(world.answers(A));
    world.advance(50);
    assert!(!world.answers(A));
    let ticket = world.ask(A, "GET k");
    world.advance(PARK.as_millis() as u64);
    assert_eq!(world.outcome(ticket), Some(&held()));
}

#[test]
fn g25_executed_writes_are_uncertain_and_held_commands_are_not_applied() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET k 1");
    world.break_link(A, B);
    let numbered = world.ask(A, "SET k 2");
    let read = world.ask(A, "GET k");
    world.pass_to(world.now.instant + Duration::from_millis(600));
    let held = world.ask(A, "SET k 3");
    world.serving(&[B]);
    world.adopt(A);
    assert_eq!(world.outcome(numbered), Some(&Outcome::Uncertain));
    assert!(not_head(&world, read) && not_head(&world, held));
}

#[test]
fn g26_a_write_waits_until_a_removed_replica_has_stopped_serving_reads() {
    let mut world = read_anywhere(World::new(2, 2));
    let written = world.ask(A, "SET k 1");
    world.deliver();
    assert!(world.ok(written));
    let until = world.nodes[&B].leases.members[&A].last().expect("a lease").until;
    // B does not learn that it was removed from the chain.
    world.serving(&[A]);
    world.adopt(A);
    world.lease(A);
    let written = world.ask(A, "SET k 2");
    assert_eq!(world.read(B, "k").as_deref(), Some("1"));
    while !world.ok(written) {
        assert!(world.now.instant < until + Duration::from_secs(1), "the removed replica's lease has expired");
        world.advance(1);
    }
    assert!(world.now.instant > until, "acknowledged while B still served reads");
    assert!(!matches!(world.at_once(B, "GET k"), Some(Outcome::Replied(_))));
}

#[test]
fn g26_the_backlog_stays_bounded_while_the_commit_point_is_frozen() {
    let limits = Limits { backlog_bytes: 200, dirty_bytes: 1000, ..unhurried() };
    let mut world = read_anywhere(World::with_limits(3, 2, limits));
    // B skips an epoch, so it must wait a whole lease for any replica that may have served reads meanwhile.
    world.commit_join(C);
    world.adopt(A);
    world.serving(&[A, B]);
    world.adopt_all();
    world.lease_all();
    world.deliver();
    for number in 0..50 {
        let written = world.ask(A, &format!("SET k{number} {number}"));
        world.deliver();
        assert!(world.ok(written), "{number}");
        let kept = world.nodes[&B].store.progress(R).expect("it serves").backlog;
        assert!(kept <= 1400, "{kept} bytes after {number}");
    }
    assert!(!matches!(world.at_once(B, "GET k7"), Some(Outcome::Replied(_))), "not clean yet");
    world.advance(1000);
    world.lease_all();
    let written = world.ask(A, "SET last 1");
    world.deliver();
    assert!(world.ok(written));
    assert_eq!(world.read(B, "k7").as_deref(), Some("7"));
}

#[test]
fn g17_a_stale_hello_from_a_caught_up_joiner_starts_no_new_copy() {
    let world =
        World::with_limits(2, 2, Limits { backlog_bytes: 0, backlog_writes: 0, chunk_bytes: 10, ..unhurried() });
    let mut world = world.chained(&[A]);
    for number in 0..9 {
        world.at_once(A, &format!("SET k{number} {number}"));
    }
    world.join(B);
    world.deliver();
    let said = world.nodes[&A].caught_up.len();
    assert!(said > 0);
    // The joiner's first Hello arrives, after being delayed on an older connection.
    let epoch = world.chain().epoch;
    forge(&mut world, B, A, epoch, ChainMessage::Hello { applied: Stamp::default(), refused: 0 });
    assert!(!world.deliver_one(A, B, true), "the joiner would drop its copy");
    world.promote(B);
    world.deliver();
    world.equal(&[A, B]);
}

#[test]
fn g26_no_write_waits_for_a_head_that_has_released_the_range() {
    let mut world = read_anywhere(World::new(2, 2));
    let epoch = world.chain().epoch;
    world.tell(A, Input::Park { range: R, epoch });
    world.deliver();
    assert!(world.see(A).released);
    world.commit(&[(B, HolderState::Serving)], Cause::HandedOver { from: A, to: B });
    world.adopt(B);
    world.lease(B);
    let written = world.ask(B, "SET k 1");
    world.deliver();
    assert!(world.ok(written));
}

#[test]
fn g26_a_new_replica_waits_for_nodes_that_do_not_know_that_replica_reads_are_off() {
    let mut world = read_anywhere(World::new(3, 2));
    let written = world.ask(A, "SET k 1");
    world.deliver();
    assert!(world.ok(written));
    world.apply(&Command::Configure { key: "replication.read_any".into(), value: "false".into() });
    world.adopt(C);
    world.advance(600);
    // B learns nothing more, and holds a lease from A, which does not know of the change either.
    world.lease(B);
    world.serving(&[A]);
    world.adopt(A);
    world.commit_join(C);
    world.adopt(A);
    world.adopt(C);
    world.deliver();
    world.commit_promotion(C);
    world.adopt(A);
    world.adopt(C);
    world.deliver();
    let epoch = world.chain().epoch;
    world.tell(A, Input::Park { range: R, epoch });
    world.deliver();
    world.commit(&[(C, HolderState::Serving)], Cause::HandedOver { from: A, to: C });
    world.adopt(C);
    world.lease(C);
    let written = world.ask(C, "SET k 2");
    world.deliver();
    assert_eq!(world.read(B, "k").as_deref(), Some("1"));
    assert!(!world.ok(written), "acknowledged while B still serves reads");
}
