//! Each guard of joining, losing and handing over (G15 to G25), told as the run that it prevents.

use super::guards::{forge, not_head};
use super::*;
use keyval_messages::chain::ChainMessage;
use keyval_types::Generation;

#[test]
fn g15_bound_first_and_said_later() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.at_once(A, "SET a 1");
    world.join(B);
    assert_eq!(world.nodes[&A].caught_up.len(), 1);
    assert!(world.see(A).gate);
    world.lease(A);
    // A is the only one that serves, and still answers nothing that B does not have.
    let ticket = world.ask(A, "SET a 2");
    assert_eq!(world.outcome(ticket), None);
    world.deliver();
    assert!(world.ok(ticket));
}

#[test]
fn g15_said_when_the_joiner_has_all_that_was_acknowledged_before_the_vow() {
    let mut world = World::chain_of(&[A], 2, 2);
    world.at_once(A, "SET a 1");
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.lease(A);
    // Written and acknowledged while the last word of the joiner is on its way.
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
    // The commander decides: with B...
    world.mend_link(A, B);
    world.deliver();
    assert!(world.ok(ticket));
    // ... or, in a later epoch, without.
    world.break_link(A, B);
    let ticket = world.ask(A, "SET a 3");
    world.serving(&[A]);
    world.adopt(A);
    world.grant_sole(A);
    assert!(!world.see(A).gate);
    assert!(world.ok(ticket));
}

#[test]
fn g17_caught_up_is_said_again_in_each_epoch_and_each_beat() {
    let mut world = World::chain_of(&[A, B], 3, 3);
    world.join(C);
    let first = world.chain().epoch;
    assert_eq!(world.nodes[&B].caught_up, vec![(first, C, Incarnation(1))]);
    world.advance(250);
    assert_eq!(world.nodes[&B].caught_up.len(), 3);
    // A is the source now. The word of the last epoch is not its own.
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
fn g18_a_half_streamed_copy_is_dropped_with_its_source() {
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
fn g19_a_member_vouches_for_exactly_the_epoch_it_serves_in() {
    let mut world = World::chain_of(&[A, B], 3, 3);
    world.join(C);
    let epoch = world.chain().epoch;
    let ranges = vec![(R, epoch), (RangeId(1), Epoch(1)), (R, epoch.next()), (R, Epoch(epoch.0 - 1))];
    for node in [A, B, C] {
        world.tell(node, Input::Vouch { id: 5, ranges: ranges.clone() });
    }
    assert_eq!(world.nodes[&A].vouched, vec![(5, vec![R, RangeId(1)])]);
    assert_eq!(world.nodes[&B].vouched, vec![(5, vec![R])]);
    // Loading is not Serving; Leaving is.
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
    // Not said before all is clean.
    assert!(world.nodes[&A].parked.is_empty());
    world.deliver();
    assert!(world.ok(before));
    assert_eq!(world.nodes[&A].parked, vec![epoch]);
    // Nothing is numbered, for however long; the client's patience is another matter.
    let ticket = world.ask(A, "SET k 2");
    for _ in 0..20 {
        world.advance(100);
        world.lease(A);
        world.deliver();
    }
    assert_eq!(world.see(A).applied.sequence, Sequence(1));
    assert_eq!(world.outcome(ticket), Some(&held()));
    assert!(world.nodes[&A].parked.len() > 10);
    // Called off: a new epoch of the old chain.
    let ticket = world.ask(A, "SET k 3");
    world.commit(&[(A, HolderState::Serving), (B, HolderState::Serving)], Cause::CalledOff);
    world.adopt_all();
    world.lease(A);
    world.deliver();
    assert!(world.ok(ticket));
}

#[test]
fn g20_who_is_parked_and_cannot_release_still_numbers_nothing() {
    let mut world = World::chain_of(&[A], 1, 1);
    let epoch = world.chain().epoch;
    world.at_once(A, "SET k 1");
    world.tell(A, Input::Park { range: R, epoch });
    assert_eq!(world.nodes[&A].parked, vec![epoch]);
    let ticket = world.ask(A, "SET k 2");
    assert_eq!((world.outcome(ticket), world.see(A).held), (None, 1));
    // Nor does it let keys expire, for that is a write too.
    assert_eq!(world.see(A).applied.sequence, Sequence(1));
}

#[test]
fn g20_what_was_held_goes_to_the_next_head() {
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
fn g21_who_has_released_never_answers_again_in_that_epoch() {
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
    // A head in its quiet time has nothing to release yet: others may still answer.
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
    // Called off, then handed over after all, all unseen by B until it is done.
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
    // B still takes itself for a joiner. Should it lead now, it would be quiet for the time of a lease, and clients would wait.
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
            // Nor does it count once another epoch has come: who headed in between may still answer.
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
    // e1 [A B C], e2 [B C], e3 [C]; C restarts; e4 begins anew. A knows only e1.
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
fn g22_g23_the_one_whose_copy_is_revived_keeps_it_whatever_it_slept_through() {
    let mut world = World::chain_of(&[A, B], 3, 2);
    world.at_once(A, "SET k v");
    world.break_link(A, B);
    // B is dropped, then A, the last holder, is lost; B still has the newest copy.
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
fn g24_past_its_silence_nothing_is_answered() {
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
fn g25_what_was_numbered_is_uncertain_and_what_was_not_is_not_applied() {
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
fn g26_what_a_former_member_lacks_waits_until_that_one_is_read_no_more() {
    let mut world = read_anywhere(World::new(2, 2));
    let written = world.ask(A, "SET k 1");
    world.deliver();
    assert!(world.ok(written));
    let until = world.nodes[&B].leases.members[&A].last().expect("a lease").until;
    // B does not hear that its chain goes on without it.
    world.serving(&[A]);
    world.adopt(A);
    world.lease(A);
    let written = world.ask(A, "SET k 2");
    assert_eq!(world.read(B, "k").as_deref(), Some("1"));
    while !world.ok(written) {
        assert!(world.now.instant < until + Duration::from_secs(1), "nobody is read any more");
        world.advance(1);
    }
    assert!(world.now.instant > until, "acknowledged while B was still read");
    assert!(!matches!(world.at_once(B, "GET k"), Some(Outcome::Replied(_))));
}

#[test]
fn g26_what_is_called_clean_late_is_not_kept_until_then() {
    let limits = Limits { backlog_bytes: 200, dirty_bytes: 1000, ..unhurried() };
    let mut world = read_anywhere(World::with_limits(3, 2, limits));
    // B hears of an epoch no more before the next: so it owes a whole lease to whoever may have been read meanwhile.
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
fn g17_a_late_word_of_one_that_has_caught_up_takes_no_copy_from_it() {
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
    // Its first word, which was on its way on an older connection all the while.
    let epoch = world.chain().epoch;
    forge(&mut world, B, A, epoch, ChainMessage::Hello { applied: Stamp::default(), refused: 0 });
    assert!(!world.deliver_one(A, B, true), "it would drop what it has");
    world.promote(B);
    world.deliver();
    world.equal(&[A, B]);
}

#[test]
fn g26_nobody_waits_for_a_head_that_has_released_the_range() {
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
fn g26_who_joins_when_reading_anywhere_was_just_switched_off_waits_for_those_who_do_not_know() {
    let mut world = read_anywhere(World::new(3, 2));
    let written = world.ask(A, "SET k 1");
    world.deliver();
    assert!(world.ok(written));
    world.apply(&Command::Configure { key: "replication.read_any".into(), value: "false".into() });
    world.adopt(C);
    world.advance(600);
    // B hears nothing more, and has a lease of A, who has not heard either.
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
    assert!(!world.ok(written), "acknowledged while B is still read");
}
