//! Tests that the tail answers a write of its own node, and only where nothing else is to be waited for.

use std::sync::atomic::AtomicBool;

use keyval_engine::commands::{Call, ReplyWriter};

use super::announcements::Nobody;
use super::*;
use crate::direct::{Client, DirectCall, Execution};
use crate::exactly_once::{Attempt, Sender, WriteId};

/// A key in the range under test.
pub(super) const KEY: &str = "3560";

impl TestMesh {
    pub(super) fn sessions_of(&self, id: NodeId) -> Sender {
        Sender::sessions(id, self.nodes[&id].incarnation, 0)
    }

    /// Runs a write on [`KEY`] at `head`, for a session of `from` that would take the reply from its own replica. Returns the ticket.
    pub(super) fn forward_alone(&mut self, from: NodeId, head: NodeId, line: &str) -> u64 {
        let (ticket, sender, version) = (self.tickets, self.sessions_of(from), version_of(self, from));
        self.tickets += 1;
        let id = WriteId { sender, number: ticket, low_water: 0, version, attempt: Attempt::First };
        let (now, args) = (self.now_of(head), line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let store = &mut self.nodes.get_mut(&head).expect("a node").store;
        let way = store.locate(KEY.as_bytes(), true).expect("the range is held");
        let call = DirectCall { call: Call::new(Args(&args)).expect("a data command"), way };
        let (client, mut reply) =
            (Client { replica_reads: false, ticket, place: 0, id: Some(&id) }, ReplyWriter::building());
        if call.execute(store, now, client, &mut reply) == Execution::Waiting {
            store.leave_reply_to_tail(now, R, &id);
        } else if let Some(reply) = reply.take_value() {
            self.outcomes.insert(ticket, Outcome::Replied(reply));
        }
        self.step(head, Input::Timer);
        ticket
    }
}

fn increment(mesh: &mut TestMesh, from: NodeId) -> u64 {
    mesh.forward_alone(from, A, &format!("INCR {KEY}"))
}

fn is_one(mesh: &TestMesh, ticket: u64) -> bool {
    mesh.outcome(ticket) == Some(&Outcome::Replied(Reply::Integer(1)))
}

/// Asserts that the head keeps the reply to a write of `from`, so that the `Forward` to B answers nothing.
#[track_caller]
fn assert_head_keeps_the_reply(mut mesh: TestMesh, from: NodeId) {
    let ticket = increment(&mut mesh, from);
    assert_eq!(mesh.inspect(A).waiting, 1);
    while mesh.deliver_one(A, B, false) {}
    assert_eq!(mesh.outcome(ticket), None);
}

#[test]
fn the_tail_answers_when_the_write_arrives_and_the_head_does_not() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let ticket = increment(&mut mesh, B);
    assert_eq!((mesh.outcome(ticket), mesh.nodes[&A].store.waiting()), (None, 0));
    mesh.deliver_one(A, B, false);
    assert!(is_one(&mesh, ticket));

    let read = mesh.submit(A, &format!("GET {KEY}"));
    assert_eq!(mesh.outcome(read), None, "the key is dirty at the head");
    mesh.deliver();
    assert_eq!(mesh.outcome(read), Some(&Outcome::Replied(Reply::text("1"))));
}

#[test]
fn the_tail_answers_a_write_that_is_resent_over_a_new_link() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let ticket = increment(&mut mesh, B);
    mesh.break_link(A, B);
    mesh.restore_link(A, B);
    mesh.deliver();
    assert!(is_one(&mesh, ticket));
}

#[test]
fn the_tail_does_not_answer_in_a_later_epoch() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 3);
    let ticket = increment(&mut mesh, B);
    mesh.join(C);
    mesh.assert_equal(&[A, B, C]);
    assert_eq!(mesh.outcome(ticket), None);
}

#[test]
fn the_head_keeps_the_reply_unless_the_sender_is_the_second_of_two_members() {
    assert_head_keeps_the_reply(TestMesh::chain_of(&[A, B], 3, 2), C);
    assert_head_keeps_the_reply(TestMesh::chain_of(&[A, B, C], 3, 3), B);
    assert_head_keeps_the_reply(TestMesh::chain_of(&[A, B, C], 3, 3), C);
}

#[test]
fn the_head_keeps_the_reply_if_the_sender_knows_a_later_chain() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 3);
    mesh.commit_join(C);
    mesh.adopt(B);
    assert_head_keeps_the_reply(mesh, B);
}

#[test]
fn the_head_keeps_the_reply_while_a_removed_replica_may_serve_reads() {
    let mut mesh = TestMesh::new(3, 3);
    Arc::make_mut(&mut mesh.dictionary).settings.read_any = Some(Version(0));
    let mut mesh = mesh.chained(&[A, B, C]);
    mesh.serving(&[A, B]);
    mesh.adopt_all();
    mesh.lease(A);
    assert_head_keeps_the_reply(mesh, B);
}

#[test]
fn the_head_keeps_the_reply_of_a_write_that_invalidates_caches() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.nodes.get_mut(&A).expect("a node").store.set_listeners(Arc::new(Nobody), Arc::new(AtomicBool::new(true)));
    assert_head_keeps_the_reply(mesh, B);
}
