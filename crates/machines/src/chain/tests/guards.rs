//! The guards for membership, writes, replies and leases (G1 to G14). Each test plays the run that its guard prevents. `changes` has the rest.

use super::*;
use keyval_messages::chain::ChainMessage;

fn frame(epoch: Epoch, message: ChainMessage) -> ChainFrame {
    ChainFrame { range: R, epoch, message }
}

/// Injects a message into a node as if a peer had sent it.
pub(super) fn forge(world: &mut World, from: NodeId, to: NodeId, epoch: Epoch, message: ChainMessage) {
    let incarnation = world.nodes[&from].incarnation;
    world.tell(to, Input::Peer { from, incarnation, frame: frame(epoch, message) });
}

pub(super) fn not_head(world: &World, ticket: u64) -> bool {
    matches!(world.outcome(ticket), Some(Outcome::NotApplied(NotApplied::NotHead(_))))
}

#[test]
fn a_chain_of_one_and_a_chain_of_three_serve() {
    let mut world = World::chain_of(&[A], 1, 1);
    assert_eq!(world.read(A, "k"), None);
    assert!(matches!(world.at_once(A, "SET k v"), Some(Outcome::Replied(_))));
    assert_eq!(world.read(A, "k").as_deref(), Some("v"));

    let mut world = World::chain_of(&[A, B, C], 3, 3);
    let ticket = world.ask(A, "SET k v");
    assert_eq!(world.outcome(ticket), None);
    world.deliver();
    assert!(world.ok(ticket));
    assert_eq!(world.read(A, "k").as_deref(), Some("v"));
    world.equal(&[A, B, C]);
    // A replica that is not the head refuses the command, and names its epoch.
    let ticket = world.ask(B, "GET k");
    assert_eq!(world.outcome(ticket), Some(&Outcome::NotApplied(NotApplied::NotHead(world.chain().epoch))));
}

#[test]
fn g1_a_restarted_node_is_no_member() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET k v");
    world.restart(B);
    world.adopt(B);
    world.deliver();
    assert!(world.nodes[&B].store.inspect(R, world.now).is_none());
    let epoch = world.chain().epoch;
    world.tell(B, Input::Vouch { id: 1, ranges: vec![(R, epoch)] });
    assert_eq!(world.nodes[&B].vouched, vec![(1, vec![])]);
    // Leases and messages from the new incarnation are ignored.
    world.advance(600);
    world.lease(A);
    assert!(!world.answers(A));
    let ticket = world.ask(A, "SET k w");
    forge(&mut world, B, A, epoch, ChainMessage::Ack { sequence: Sequence(2), unkept: 0 });
    world.deliver();
    assert_eq!(world.outcome(ticket), None);
}

#[test]
fn g3_g4_frames_of_another_epoch_are_ignored() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET k v");
    let epoch = world.chain().epoch;
    let before = world.see(B);
    for other in [epoch.next(), Epoch(epoch.0 - 1)] {
        let previous = before.applied;
        let writes = a_write(0, "k", "forged");
        forge(&mut world, A, B, other, ChainMessage::Forward { previous, writes });
    }
    assert_eq!(world.see(B), before);
    // Frames from a non-member, or from a member that is not a neighbour, are ignored too.
    let mut world = World::chain_of(&[A, B, C], 4, 3);
    let (epoch, previous) = (world.chain().epoch, world.see(C).applied);
    let writes = a_write(epoch.0 - previous.epoch.0, "k", "forged");
    for from in [A, NodeId(4)] {
        forge(&mut world, from, C, epoch, ChainMessage::Forward { previous, writes: writes.clone() });
    }
    assert_eq!(world.see(C).applied, previous);
}

#[test]
fn g4_an_acknowledgement_from_an_earlier_incarnation_is_ignored() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    for n in 0..7 {
        world.at_once(A, &format!("SET k{n} v"));
    }
    let late = world.nodes[&B].incarnation;
    world.restart(B);
    world.apply(&Command::Admit(candidate(B, Incarnation(2))));
    world.serving(&[A]);
    world.adopt_all();
    world.commit_join(B);
    world.adopt(A);
    let ack = frame(world.chain().epoch, ChainMessage::Ack { sequence: Sequence(7), unkept: 0 });
    world.tell(A, Input::Peer { from: B, incarnation: late, frame: ack });
    world.advance(1000);
    assert!(world.nodes[&A].caught_up.iter().all(|(epoch, ..)| *epoch != world.chain().epoch));
}

/// Whether the source accepts a joiner's acknowledgement of everything, sent before the joiner saw the first part of a full copy.
fn acknowledged_before_the_first_part(then: impl FnOnce(&mut World, Epoch)) -> bool {
    let mut world = World::chain_of(&[A], 2, 1);
    world.at_once(A, "SET k v");
    world.commit_join(B);
    world.adopt(A);
    let epoch = world.chain().epoch;
    let unknown = stamp(epoch.0, 99);
    forge(&mut world, B, A, epoch, ChainMessage::Hello { applied: unknown, refused: 0 });
    assert_eq!(world.nodes[&A].store.transfers().streamings, 1);
    then(&mut world, epoch);
    let sequence = world.see(A).applied.sequence;
    forge(&mut world, B, A, epoch, ChainMessage::Ack { sequence, unkept: 0 });
    world.nodes[&A].caught_up.iter().any(|(of, ..)| *of == epoch)
}

#[test]
fn g7_a_joiners_acknowledgement_counts_only_once_it_has_seen_the_newest_transfer() {
    assert!(!acknowledged_before_the_first_part(|_, _| {}));
    // A Hello that was in flight when the transfer started describes the copy that the joiner is about to drop.
    let hello = |refused| {
        move |world: &mut World, epoch| {
            let applied = world.see(A).applied;
            forge(world, B, A, epoch, ChainMessage::Hello { applied, refused });
        }
    };
    assert!(!acknowledged_before_the_first_part(hello(0)));
    // A broken link ends the transfer, but its first part may still arrive on the bulk lane.
    assert!(!acknowledged_before_the_first_part(|world, _| {
        world.tell(A, Input::LinkUp(B));
    }));
    // Once the joiner has seen the transfer, its acknowledgements count.
    assert!(acknowledged_before_the_first_part(hello(1)));
}

/// A joiner has acknowledged everything. Another transfer starts and fails, and the joiner is resent all writes from the first. It must
/// then acknowledge only what it has now, which `acknowledge` asserts.
#[test]
fn g7_a_joiner_that_drops_its_copy_acknowledges_from_the_start() {
    let mut world = World::chain_of(&[A], 2, 1);
    for n in 0..9 {
        world.at_once(A, &format!("SET k{n} v"));
    }
    let first = world.see(A).applied.epoch;
    world.commit_join(B);
    world.adopt_all();
    world.advance(50);
    assert_eq!(world.see(B).applied, world.see(A).applied);
    let epoch = world.chain().epoch;
    world.break_link(A, B);
    forge(&mut world, A, B, epoch, ChainMessage::Chunk { streaming: 9, part: 0, entries: vec![], complete: None });
    assert_eq!(world.see(B).applied, Stamp::default());
    world.tell(B, Input::LinkUp(A));
    let writes = a_write(first.0, "k0", "v");
    forge(&mut world, A, B, epoch, ChainMessage::Forward { previous: Stamp::default(), writes });
    assert_eq!(world.see(B).applied, stamp(first.0, 1));
}

#[test]
fn g6_stamps_are_compared_by_epoch_too() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET k old");
    // A applies a write that B never gets.
    world.break_link(A, B);
    let lost = world.ask(A, "SET k lost");
    world.serving(&[B]);
    world.adopt(B);
    world.advance(600);
    world.lease(B);
    assert!(matches!(world.at_once(B, "SET k new"), Some(Outcome::Replied(_))));
    assert_eq!(world.see(A).applied.sequence, world.see(B).applied.sequence);
    // A returns with a different write under the same sequence number.
    world.mend_link(A, B);
    world.commit_join(A);
    world.adopt_all();
    assert_eq!(world.outcome(lost), Some(&Outcome::Uncertain));
    world.equal(&[A, B]);
    assert_eq!(world.nodes[&B].store.transfers().streamings, 1);
    world.promote(A);
    world.equal(&[A, B]);
}

#[test]
fn g6_a_replica_that_was_away_briefly_gets_only_the_writes_it_missed() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    for n in 0..100 {
        world.at_once(A, &format!("SET k{n} v"));
    }
    let streamed = world.nodes[&A].store.transfers().entries_streamed;
    world.break_link(A, B);
    world.serving(&[A]);
    world.adopt_all();
    world.lease(A);
    for n in 0..5 {
        world.at_once(A, &format!("SET k{n} w"));
    }
    // The removed replica keeps its copy, but serves nothing.
    assert_eq!(world.see(B).state, None);
    assert_eq!(world.nodes[&B].store.keys(R), 100);
    let ticket = world.ask(B, "GET k1");
    assert!(not_head(&world, ticket));
    world.mend_link(A, B);
    world.join(B);
    world.promote(B);
    world.equal(&[A, B]);
    let transfers = world.nodes[&A].store.transfers();
    assert_eq!((transfers.entries_streamed, transfers.writes_repaired), (streamed, 5));
}

#[test]
fn g6_a_gap_is_never_applied() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET a 1");
    world.ask(A, "SET b 2");
    // The frame is lost, and neither side notices.
    world.links.clear();
    world.ask(A, "SET c 3");
    world.deliver();
    world.equal(&[A, B]);
    assert_eq!(world.read(A, "b").as_deref(), Some("2"));
}

#[test]
#[should_panic(expected = "which its predecessor")]
fn g6_a_serving_replica_ahead_of_its_predecessor_causes_a_panic() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let epoch = world.chain().epoch;
    forge(&mut world, B, A, epoch, ChainMessage::Hello { applied: stamp(epoch.0, 9), refused: 0 });
}

#[test]
fn g7_a_joiner_is_not_reported_before_stamps_were_compared() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET k old");
    world.break_link(A, B);
    world.ask(A, "SET k lost");
    world.serving(&[B]);
    world.adopt(B);
    world.commit_join(A);
    // B has adopted the epoch. A has not, and its old copy still holds the lost write.
    world.adopt(B);
    world.advance(2000);
    assert!(world.nodes[&B].caught_up.is_empty());
    assert!(!world.see(B).gate);
    world.mend_link(A, B);
    world.adopt_all();
    assert_eq!(world.nodes[&B].caught_up, vec![(world.chain().epoch, A, Incarnation(1))]);
    world.equal(&[A, B]);
}

#[test]
fn g8_the_bulk_lane_and_the_data_lane_never_overtake_each_other() {
    let limits = Limits { chunk_bytes: 200, ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    for n in 0..200 {
        world.at_once(A, &format!("SET k{n} old"));
    }
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.lease(A);
    let mut written = 0;
    while !world.see(B).whole {
        // Clients keep writing, both to keys that were copied and to others. The data lane is always delivered before the bulk lane.
        world.ask(A, &format!("SET k{} new{written}", written * 7 % 200));
        written += 1;
        while world.deliver_one(A, B, false) || world.deliver_one(B, A, false) {}
        if written % 3 == 0 {
            world.deliver_one(A, B, true);
        }
    }
    assert!(written > 30);
    world.deliver();
    world.equal(&[A, B]);
    assert_eq!(world.nodes[&A].store.transfers().streamings, 1);
    world.promote(B);
    world.equal(&[A, B]);
}

#[test]
fn g8_a_failed_transfer_is_restarted() {
    let limits = Limits { chunk_bytes: 100, ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    for n in 0..200 {
        world.at_once(A, &format!("SET k{n} v"));
    }
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    while !world.deliver_one(A, B, true) {
        assert!(world.deliver_one(B, A, false) || world.deliver_one(A, B, false));
    }
    assert!(!world.see(B).whole);
    // Some parts are lost with the link, and some arrive late.
    let late: Vec<_> = world.links.values().flatten().cloned().collect();
    world.break_link(A, B);
    assert_eq!(world.see(B).len, 0);
    world.mend_link(A, B);
    for (incarnation, frame) in late {
        world.tell(B, Input::Peer { from: A, incarnation, frame });
    }
    world.deliver();
    world.equal(&[A, B]);
    assert_eq!(world.nodes[&A].store.transfers().streamings, 2);
    world.promote(B);
}

#[test]
fn g9_only_the_head_lets_keys_expire() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET k v PX 100");
    world.advance(50);
    // No frames are delivered, so the deletion is not clean yet.
    world.lease(A);
    world.now.wall_ms += 200;
    let ticket = world.ask(A, "GET k");
    assert_eq!(world.outcome(ticket), None);
    assert_eq!(world.see(B).len, 1);
    world.deliver();
    assert_eq!(world.outcome(ticket), Some(&Outcome::Replied(Reply::Null)));
    assert_eq!(world.see(B).len, 0);
    // An expired key that no client reads is deleted by the head, and so on all replicas.
    world.at_once(A, "SET k v PX 100");
    world.advance(50);
    world.lease(A);
    world.advance(60);
    world.deliver();
    assert_eq!((world.see(A).len, world.see(B).len), (0, 0));
    world.equal(&[A, B]);
}

#[test]
fn g10_becoming_head_makes_nothing_clean() {
    let mut world = World::chain_of(&[A, B, C], 3, 3);
    world.at_once(A, "SET k old");
    world.ask(A, "SET k new");
    // A forwards to B, B to C, but C never sees it.
    world.deliver_one(A, B, false);
    world.break_link(B, C);
    world.break_link(A, B);
    world.serving(&[B, C]);
    world.adopt_all();
    world.advance(600);
    world.lease_all();
    // B has the write and is the head, but does not return a value that it does not know to be clean.
    assert!(world.answers(B));
    let ticket = world.ask(B, "GET k");
    assert_eq!(world.outcome(ticket), None);
    world.mend_link(B, C);
    world.deliver();
    assert_eq!(world.outcome(ticket), Some(&Outcome::Replied(Reply::text("new"))));
    world.equal(&[B, C]);
}

#[test]
fn g11_a_write_is_acknowledged_only_under_valid_leases() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let ticket = world.ask(A, "SET k v");
    world.deliver_one(A, B, false);
    world.pass_to(world.now.instant + Duration::from_millis(600));
    world.deliver();
    // The write is clean, but the lease has expired.
    assert_eq!(world.see(A).clean, world.see(A).applied.sequence);
    assert_eq!(world.outcome(ticket), None);
    world.serving(&[B]);
    world.adopt(A);
    assert_eq!(world.outcome(ticket), Some(&Outcome::Uncertain));
}

#[test]
fn g11_a_dirty_key_is_not_read_and_a_clean_one_is() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET a 1");
    world.at_once(A, "SET b 1");
    let tickets = [world.ask(A, "SET a 2"), world.ask(A, "GET a"), world.ask(A, "GET b"), world.ask(A, "DBSIZE")];
    assert_eq!(world.outcome(tickets[1]), None);
    assert_eq!(world.outcome(tickets[2]), Some(&Outcome::Replied(Reply::text("1"))));
    assert_eq!(world.outcome(tickets[3]), None);
    world.deliver();
    assert_eq!(world.outcome(tickets[1]), Some(&Outcome::Replied(Reply::text("2"))));
    assert_eq!(world.outcome(tickets[3]), Some(&Outcome::Replied(Reply::Integer(2))));
}

#[test]
fn g12_all_other_members_are_grantors() {
    let mut world = World::chain_of(&[A, B], 3, 3);
    world.join(C);
    // In the epoch with C as Loading, the leases of B and the commander are not enough.
    world.nodes.get_mut(&A).expect("A").leases = Leases::default();
    world.grant_sole(A);
    world.grant(B, A);
    assert!(!world.answers(A));
    world.grant(C, A);
    assert!(world.answers(A));
    // The commander's lease is needed by a head without Serving peers, beside the joiner's.
    let mut world = World::chain_of(&[A], 2, 2);
    world.join(B);
    world.grant(B, A);
    assert!(!world.answers(A));
    world.grant_sole(A);
    assert!(world.answers(A));
}

#[test]
fn a_lease_counts_from_the_version_of_the_chain_to_the_version_adopted() {
    let mut world = World::chain_of(&[A, B], 3, 2);
    let lease = |world: &World, version: Version| {
        let until = world.now.instant + Duration::from_millis(400);
        Lease { giver: Incarnation(1), version, until }
    };
    let adopted = version_of(&world, A);
    let changed = world.chain().changed;
    for (version, counts) in
        [(Version(changed.0 - 1), false), (changed, true), (adopted, true), (adopted.next(), false)]
    {
        world.nodes.get_mut(&A).expect("A").leases = Leases::default();
        let lease = lease(&world, version);
        world.give(A, B, lease);
        assert_eq!(world.answers(A), counts, "{version} of {changed}..={adopted}");
    }
}

#[test]
fn g13_the_next_head_waits_out_the_lease_it_granted_to_the_previous_one() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.lease(A);
    let until = world.nodes[&A].leases.members[&B].last().expect("a lease").until;
    world.advance(100);
    world.serving(&[B]);
    world.adopt(B);
    world.lease(B);
    assert!(!world.answers(B));
    // The head sends no reply during its lease wait, although it has the commander's lease.
    let ticket = world.ask(B, "GET k");
    while !world.answers(B) {
        assert!(world.outcome(ticket).is_none());
        world.advance(1);
    }
    assert!(world.now.instant > until, "the grantor's wait ended before the lease");
    assert!(world.outcome(ticket).is_some());
}

#[test]
fn g14_a_promoted_replica_waits_as_if_it_had_granted_a_lease() {
    // B grants A a lease in epoch 1. All later changes happen within that lease, and make C the head.
    let mut world = World::chain_of(&[A, B], 3, 2);
    world.lease(A);
    world.break_link(A, B);
    world.serving(&[B]);
    world.adopt(B);
    world.join(C);
    world.promote(C);
    world.serving(&[C]);
    world.adopt(C);
    world.lease(C);
    assert!(!world.answers(C));
    let promised = world.see(C).quiet_until;
    assert!(promised >= world.now.instant + world.timing().lease());
}

#[test]
fn g14_a_replica_that_skipped_epochs_waits_for_a_whole_lease() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let before = world.see(A).quiet_until;
    assert!(before < world.now.instant);
    // A adopts two epochs at once. It cannot tell these from a sequence like [A B] -> [B] -> [B A(Loading)].
    world.commit(&[(A, HolderState::Serving), (B, HolderState::Leaving)], Cause::Placement);
    world.commit(&[(A, HolderState::Serving), (B, HolderState::Serving)], Cause::Placement);
    world.adopt(A);
    assert!(world.see(A).quiet_until > world.now.instant);
    // Without a skipped epoch, the head keeps replying.
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.commit(&[(A, HolderState::Serving), (B, HolderState::Leaving)], Cause::Placement);
    world.adopt(A);
    assert_eq!(world.see(A).quiet_until, before);
}
