//! Tests of the safety rules for membership, writes, replies and leases (guards G1 to G14 in docs/internals/protocol.md). Each test plays the
//! run that its guard prevents. `membership` has the rest.

use super::*;
use keyval_messages::chain::ChainMessage;

fn frame(epoch: Epoch, message: ChainMessage) -> ChainFrame {
    ChainFrame { range: R, epoch, message }
}

/// Injects a message into a node as if a peer had sent it.
pub(super) fn forge(mesh: &mut TestMesh, from: NodeId, to: NodeId, epoch: Epoch, message: ChainMessage) {
    let incarnation = mesh.nodes[&from].incarnation;
    mesh.step(to, Input::Peer { from, incarnation, frame: frame(epoch, message) });
}

pub(super) fn not_head(mesh: &TestMesh, ticket: u64) -> bool {
    matches!(mesh.outcome(ticket), Some(Outcome::NotApplied(NotApplied::NotHead(_))))
}

#[test]
fn a_chain_of_one_and_a_chain_of_three_serve() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    assert_eq!(mesh.read(A, "k"), None);
    assert!(matches!(mesh.execute(A, "SET k v"), Some(Outcome::Replied(_))));
    assert_eq!(mesh.read(A, "k").as_deref(), Some("v"));

    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 3);
    let ticket = mesh.submit(A, "SET k v");
    assert_eq!(mesh.outcome(ticket), None);
    mesh.deliver();
    assert!(mesh.ok(ticket));
    assert_eq!(mesh.read(A, "k").as_deref(), Some("v"));
    mesh.assert_equal(&[A, B, C]);
    // A replica that is not the head refuses the command, and names its epoch.
    let ticket = mesh.submit(B, "GET k");
    assert_eq!(mesh.outcome(ticket), Some(&Outcome::NotApplied(NotApplied::NotHead(mesh.chain().epoch))));
}

#[test]
fn g1_a_restarted_node_is_no_member() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k v");
    mesh.restart(B);
    mesh.adopt(B);
    mesh.deliver();
    assert!(mesh.nodes[&B].store.inspect(R, mesh.now).is_none());
    let epoch = mesh.chain().epoch;
    mesh.step(B, Input::Vouch { id: 1, ranges: vec![(R, epoch)] });
    assert_eq!(mesh.nodes[&B].vouched, vec![(1, vec![])]);
    // Leases and messages from the restarted B are ignored, because the chain lists its old incarnation.
    mesh.advance(600);
    mesh.lease(A);
    assert!(!mesh.answers(A));
    let ticket = mesh.submit(A, "SET k w");
    forge(&mut mesh, B, A, epoch, ChainMessage::Ack { sequence: Sequence(2), unkept: 0 });
    mesh.deliver();
    assert_eq!(mesh.outcome(ticket), None);
}

#[test]
fn g3_g4_frames_of_another_epoch_are_ignored() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k v");
    let epoch = mesh.chain().epoch;
    let before = mesh.inspect(B);
    for other in [epoch.next(), Epoch(epoch.0 - 1)] {
        let previous = before.applied;
        let writes = encoded_write(0, "k", "forged");
        forge(&mut mesh, A, B, other, ChainMessage::Forward { previous, writes });
    }
    assert_eq!(mesh.inspect(B), before);
    // Frames from a non-member, or from a member that is not a neighbour, are ignored too.
    let mut mesh = TestMesh::chain_of(&[A, B, C], 4, 3);
    let (epoch, previous) = (mesh.chain().epoch, mesh.inspect(C).applied);
    let writes = encoded_write(epoch.0 - previous.epoch.0, "k", "forged");
    for from in [A, NodeId(4)] {
        forge(&mut mesh, from, C, epoch, ChainMessage::Forward { previous, writes: writes.clone() });
    }
    assert_eq!(mesh.inspect(C).applied, previous);
}

#[test]
fn g4_an_acknowledgement_from_an_earlier_incarnation_is_ignored() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    for n in 0..7 {
        mesh.execute(A, &format!("SET k{n} v"));
    }
    let late = mesh.nodes[&B].incarnation;
    mesh.restart(B);
    mesh.apply(&Command::Admit(candidate(B, Incarnation(2))));
    mesh.serving(&[A]);
    mesh.adopt_all();
    mesh.commit_join(B);
    mesh.adopt(A);
    let ack = frame(mesh.chain().epoch, ChainMessage::Ack { sequence: Sequence(7), unkept: 0 });
    mesh.step(A, Input::Peer { from: B, incarnation: late, frame: ack });
    mesh.advance(1000);
    assert!(mesh.nodes[&A].caught_up.iter().all(|(epoch, ..)| *epoch != mesh.chain().epoch));
}

/// Whether A accepts an acknowledgement of all writes that the joining B sent before it saw the first message of a full copy.
fn acknowledged_before_the_first_part(then: impl FnOnce(&mut TestMesh, Epoch)) -> bool {
    let mut mesh = TestMesh::chain_of(&[A], 2, 1);
    mesh.execute(A, "SET k v");
    mesh.commit_join(B);
    mesh.adopt(A);
    let epoch = mesh.chain().epoch;
    let unknown = stamp(epoch.0, 0);
    forge(&mut mesh, B, A, epoch, ChainMessage::Hello { applied: unknown, refused: 0 });
    assert_eq!(mesh.nodes[&A].store.transfers().streamings, 1);
    then(&mut mesh, epoch);
    let sequence = mesh.inspect(A).applied.sequence;
    forge(&mut mesh, B, A, epoch, ChainMessage::Ack { sequence, unkept: 0 });
    mesh.nodes[&A].caught_up.iter().any(|(of, ..)| *of == epoch)
}

#[test]
fn g7_a_joiners_acknowledgement_counts_only_once_it_has_seen_the_newest_transfer() {
    assert!(!acknowledged_before_the_first_part(|_, _| {}));
    // A `Hello` that was in flight when the full copy started describes the data that the joining replica is about to drop.
    let hello = |refused| {
        move |mesh: &mut TestMesh, epoch| {
            let applied = mesh.inspect(A).applied;
            forge(mesh, B, A, epoch, ChainMessage::Hello { applied, refused });
        }
    };
    assert!(!acknowledged_before_the_first_part(hello(0)));
    // A broken link ends the full copy, but its first message may still arrive on the bulk connection.
    assert!(!acknowledged_before_the_first_part(|mesh, _| {
        mesh.step(A, Input::LinkUp(B));
    }));
    // Once the joining replica has seen the start of the full copy, its acknowledgements count.
    assert!(acknowledged_before_the_first_part(hello(1)));
}

#[test]
fn g6_stamps_are_compared_by_epoch_too() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k old");
    // A applies a write that B never gets.
    mesh.break_link(A, B);
    let lost = mesh.submit(A, "SET k lost");
    mesh.serving(&[B]);
    mesh.adopt(B);
    mesh.advance(600);
    mesh.lease(B);
    assert!(matches!(mesh.execute(B, "SET k new"), Some(Outcome::Replied(_))));
    assert_eq!(mesh.inspect(A).applied.sequence, mesh.inspect(B).applied.sequence);
    // A returns with a different write under the same sequence number.
    mesh.restore_link(A, B);
    mesh.commit_join(A);
    mesh.adopt_all();
    assert_eq!(mesh.outcome(lost), Some(&Outcome::Uncertain));
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.nodes[&B].store.transfers().entries_streamed, 1);
    mesh.promote(A);
    mesh.assert_equal(&[A, B]);
}

#[test]
fn g6_a_replica_that_was_away_briefly_gets_only_the_writes_it_missed() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    for n in 0..100 {
        mesh.execute(A, &format!("SET k{n} v"));
    }
    let streamed = mesh.nodes[&A].store.transfers().entries_streamed;
    mesh.break_link(A, B);
    mesh.serving(&[A]);
    mesh.adopt_all();
    mesh.lease(A);
    for n in 0..5 {
        mesh.execute(A, &format!("SET k{n} w"));
    }
    // The removed replica keeps its copy, but serves nothing.
    assert_eq!(mesh.inspect(B).state, None);
    assert_eq!(mesh.nodes[&B].store.keys(R), 100);
    let ticket = mesh.submit(B, "GET k1");
    assert!(not_head(&mesh, ticket));
    mesh.restore_link(A, B);
    mesh.join(B);
    mesh.promote(B);
    mesh.assert_equal(&[A, B]);
    let transfers = mesh.nodes[&A].store.transfers();
    assert_eq!((transfers.entries_streamed, transfers.writes_repaired), (streamed, 5));
}

#[test]
fn g6_a_gap_is_never_applied() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET a 1");
    mesh.submit(A, "SET b 2");
    // The frame is lost, and neither side notices.
    mesh.links.clear();
    mesh.submit(A, "SET c 3");
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.read(A, "b").as_deref(), Some("2"));
}

#[test]
#[should_panic(expected = "which its predecessor")]
fn g6_a_serving_replica_ahead_of_its_predecessor_causes_a_panic() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let epoch = mesh.chain().epoch;
    forge(&mut mesh, B, A, epoch, ChainMessage::Hello { applied: stamp(epoch.0, 9), refused: 0 });
}

#[test]
fn g7_a_joiner_is_not_reported_before_stamps_were_compared() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k old");
    mesh.break_link(A, B);
    mesh.submit(A, "SET k lost");
    mesh.serving(&[B]);
    mesh.adopt(B);
    mesh.commit_join(A);
    // B has adopted the epoch. A has not, and its old copy still holds the lost write.
    mesh.adopt(B);
    mesh.advance(2000);
    assert!(mesh.nodes[&B].caught_up.is_empty());
    assert!(!mesh.inspect(B).gate);
    mesh.restore_link(A, B);
    mesh.adopt_all();
    assert_eq!(mesh.nodes[&B].caught_up, vec![(mesh.chain().epoch, A, Incarnation(1))]);
    mesh.assert_equal(&[A, B]);
}

#[test]
fn g8_the_bulk_lane_and_the_data_lane_never_overtake_each_other() {
    let limits = Limits { chunk_bytes: 200, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    for n in 0..200 {
        mesh.execute(A, &format!("SET k{n} old"));
    }
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    mesh.lease(A);
    let mut written = 0;
    while !mesh.inspect(B).whole {
        // Clients keep writing, both to keys that were copied and to others. The data connection is always delivered before the bulk one.
        mesh.submit(A, &format!("SET k{} new{written}", written * 7 % 200));
        written += 1;
        while mesh.deliver_one(A, B, false) || mesh.deliver_one(B, A, false) {}
        if written % 3 == 0 {
            mesh.deliver_one(A, B, true);
        }
    }
    assert!(written > 30);
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.nodes[&A].store.transfers().streamings, 1);
    mesh.promote(B);
    mesh.assert_equal(&[A, B]);
}

#[test]
fn g8_a_failed_transfer_is_restarted() {
    let limits = Limits { chunk_bytes: 100, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    for n in 0..200 {
        mesh.execute(A, &format!("SET k{n} v"));
    }
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    while !mesh.deliver_one(A, B, true) {
        assert!(mesh.deliver_one(B, A, false) || mesh.deliver_one(A, B, false));
    }
    assert!(!mesh.inspect(B).whole);
    // Some messages of the full copy are lost with the link, and some arrive late.
    let late: Vec<_> = mesh.links.values().flatten().cloned().collect();
    mesh.break_link(A, B);
    assert_eq!(mesh.inspect(B).len, 0);
    mesh.restore_link(A, B);
    for (incarnation, frame) in late {
        mesh.step(B, Input::Peer { from: A, incarnation, frame });
    }
    mesh.deliver();
    mesh.assert_equal(&[A, B]);
    assert_eq!(mesh.nodes[&A].store.transfers().streamings, 2);
    mesh.promote(B);
}

#[test]
fn g9_only_the_head_lets_keys_expire() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k v PX 100");
    mesh.advance(50);
    // No frames are delivered, so the deletion of the expired key does not reach B, and the read must wait.
    mesh.lease(A);
    mesh.now.wall_ms += 200;
    let ticket = mesh.submit(A, "GET k");
    assert_eq!(mesh.outcome(ticket), None);
    assert_eq!(mesh.inspect(B).len, 1);
    mesh.deliver();
    assert_eq!(mesh.outcome(ticket), Some(&Outcome::Replied(Reply::Null)));
    assert_eq!(mesh.inspect(B).len, 0);
    // An expired key that no client reads is deleted by the head, and so on all replicas.
    mesh.execute(A, "SET k v PX 100");
    mesh.advance(50);
    mesh.lease(A);
    mesh.advance(60);
    mesh.deliver();
    assert_eq!((mesh.inspect(A).len, mesh.inspect(B).len), (0, 0));
    mesh.assert_equal(&[A, B]);
}

#[test]
fn g10_becoming_head_makes_nothing_clean() {
    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 3);
    mesh.execute(A, "SET k old");
    mesh.submit(A, "SET k new");
    // A forwards to B, B to C, but C never sees it.
    mesh.deliver_one(A, B, false);
    mesh.break_link(B, C);
    mesh.break_link(A, B);
    mesh.serving(&[B, C]);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease_all();
    // B has the write and is the head, but does not return the value until it knows that C has it too.
    assert!(mesh.answers(B));
    let ticket = mesh.submit(B, "GET k");
    assert_eq!(mesh.outcome(ticket), None);
    mesh.restore_link(B, C);
    mesh.deliver();
    assert_eq!(mesh.outcome(ticket), Some(&Outcome::Replied(Reply::text("new"))));
    mesh.assert_equal(&[B, C]);
}

#[test]
fn g11_a_write_is_acknowledged_only_under_valid_leases() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let ticket = mesh.submit(A, "SET k v");
    mesh.deliver_one(A, B, false);
    mesh.pass_to(mesh.now.instant + Duration::from_millis(600));
    mesh.deliver();
    // The write is on all replicas, but the head's lease has expired, so the client gets no reply.
    assert_eq!(mesh.inspect(A).clean, mesh.inspect(A).applied.sequence);
    assert_eq!(mesh.outcome(ticket), None);
    mesh.serving(&[B]);
    mesh.adopt(A);
    assert_eq!(mesh.outcome(ticket), Some(&Outcome::Uncertain));
}

#[test]
fn g11_a_dirty_key_is_not_read_and_a_clean_one_is() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET a 1");
    mesh.execute(A, "SET b 1");
    let tickets =
        [mesh.submit(A, "SET a 2"), mesh.submit(A, "GET a"), mesh.submit(A, "GET b"), mesh.submit(A, "DBSIZE")];
    assert_eq!(mesh.outcome(tickets[1]), None);
    assert_eq!(mesh.outcome(tickets[2]), Some(&Outcome::Replied(Reply::text("1"))));
    assert_eq!(mesh.outcome(tickets[3]), None);
    mesh.deliver();
    assert_eq!(mesh.outcome(tickets[1]), Some(&Outcome::Replied(Reply::text("2"))));
    assert_eq!(mesh.outcome(tickets[3]), Some(&Outcome::Replied(Reply::Integer(2))));
}

#[test]
fn g12_all_other_members_are_grantors() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 3);
    mesh.join(C);
    // C is only loading, but A needs a lease from it too: those from B and the commander are not enough.
    mesh.nodes.get_mut(&A).expect("A").leases = Leases::default();
    mesh.grant_sole(A);
    mesh.grant(B, A);
    assert!(!mesh.answers(A));
    mesh.grant(C, A);
    assert!(mesh.answers(A));
    // The only serving replica needs a lease from the commander, besides the one from the joining replica.
    let mut mesh = TestMesh::chain_of(&[A], 2, 2);
    mesh.join(B);
    mesh.grant(B, A);
    assert!(!mesh.answers(A));
    mesh.grant_sole(A);
    assert!(mesh.answers(A));
}

#[test]
fn a_lease_counts_from_the_version_of_the_chain_to_the_version_adopted() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let lease = |mesh: &TestMesh, version: Version| {
        let until = mesh.now.instant + Duration::from_millis(400);
        Lease { giver: Incarnation(1), version, until }
    };
    let adopted = version_of(&mesh, A);
    let changed = mesh.chain().changed;
    for (version, counts) in
        [(Version(changed.0 - 1), false), (changed, true), (adopted, true), (adopted.next(), false)]
    {
        mesh.nodes.get_mut(&A).expect("A").leases = Leases::default();
        let lease = lease(&mesh, version);
        mesh.give(A, B, lease);
        assert_eq!(mesh.answers(A), counts, "{version} of {changed}..={adopted}");
    }
}

#[test]
fn g13_the_next_head_waits_out_the_lease_it_granted_to_the_previous_one() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.lease(A);
    let until = mesh.nodes[&A].leases.members[&B].last().expect("a lease").until;
    mesh.advance(100);
    mesh.serving(&[B]);
    mesh.adopt(B);
    mesh.lease(B);
    assert!(!mesh.answers(B));
    // The new head sends no reply until the old head's lease has expired, although the commander has granted it a lease.
    let ticket = mesh.submit(B, "GET k");
    while !mesh.answers(B) {
        assert!(mesh.outcome(ticket).is_none());
        mesh.advance(1);
    }
    assert!(mesh.now.instant > until, "the grantor's wait ended before the lease");
    assert!(mesh.outcome(ticket).is_some());
}

#[test]
fn g14_a_promoted_replica_waits_as_if_it_had_granted_a_lease() {
    // B grants A a lease in epoch 1. All later changes happen within that lease, and make C the head.
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    mesh.lease(A);
    mesh.break_link(A, B);
    mesh.serving(&[B]);
    mesh.adopt(B);
    mesh.join(C);
    mesh.promote(C);
    mesh.serving(&[C]);
    mesh.adopt(C);
    mesh.lease(C);
    assert!(!mesh.answers(C));
    let promised = mesh.inspect(C).quiet_until;
    assert!(promised >= mesh.now.instant + mesh.timing().lease());
}

#[test]
fn g14_a_replica_that_skipped_epochs_waits_for_a_whole_lease() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let before = mesh.inspect(A).quiet_until;
    assert!(before < mesh.now.instant);
    // A adopts two epochs at once. It cannot tell these from a sequence like [A B] -> [B] -> [B A(Loading)].
    mesh.commit(&[(A, ReplicaState::Serving), (B, ReplicaState::Leaving)], Cause::Placement);
    mesh.commit(&[(A, ReplicaState::Serving), (B, ReplicaState::Serving)], Cause::Placement);
    mesh.adopt(A);
    assert!(mesh.inspect(A).quiet_until > mesh.now.instant);
    // Without a skipped epoch, the head keeps replying.
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.commit(&[(A, ReplicaState::Serving), (B, ReplicaState::Leaving)], Cause::Placement);
    mesh.adopt(A);
    assert_eq!(mesh.inspect(A).quiet_until, before);
}

#[test]
fn a_write_on_its_way_outlasts_consecutive_epochs_and_is_not_sent_again() {
    for skips_an_epoch in [false, true] {
        let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
        let repaired = mesh.nodes[&A].store.transfers().writes_repaired;
        let ticket = mesh.submit(A, "SET k large");
        for is_adopted in [!skips_an_epoch, true] {
            mesh.serving(&[A, B]);
            mesh.adopt(A);
            if is_adopted {
                mesh.adopt(B);
            }
        }
        // The way back is fast.
        while mesh.deliver_one(B, A, false) {}
        mesh.lease_all();
        mesh.deliver();
        assert!(mesh.ok(ticket));
        assert_eq!(mesh.nodes[&A].store.transfers().writes_repaired - repaired, u64::from(skips_an_epoch));
        mesh.assert_equal(&[A, B]);
    }
}
