//! Tests that a resent transaction is applied at most once. The key `3560` is in slot 0, and so in the range under test.

use keyval_engine::commands::transaction::exec_request;
use keyval_messages::request::TransactionId;

use super::*;

fn first(client: u64, number: u64) -> TransactionId {
    TransactionId { incarnation: Incarnation(1), client, number, is_resent: false }
}

fn resent(client: u64, number: u64) -> TransactionId {
    TransactionId { is_resent: true, ..first(client, number) }
}

fn counted(count: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(count)])
}

fn is_uncertain(reply: Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("UNCERTAIN "))
}

impl TestMesh {
    fn start_once(&mut self, at: NodeId, id: TransactionId, line: &str) -> u64 {
        let command = request(line).words.iter().cloned().collect();
        self.send(
            at,
            RangeRequest::new(R, RangeOperation::Once(id), exec_request("n".into(), Vec::new(), vec![command]), true),
        )
    }

    fn once(&mut self, at: NodeId, id: TransactionId, line: &str) -> Reply {
        let ticket = self.start_once(at, id, line);
        self.deliver();
        let Some(Outcome::Replied(reply)) = self.outcome(ticket) else { panic!("no reply to {id:?}") };
        reply.clone()
    }
}

#[test]
fn a_resent_transaction_is_applied_once_whether_or_not_it_was_replicated() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    assert_eq!(mesh.once(A, first(1, 5), "INCR 3560"), counted(1));
    mesh.break_link(A, B);
    mesh.start_once(A, first(2, 6), "INCR 3560");
    mesh.hand_over(&[B]);
    assert_eq!(mesh.once(B, resent(1, 5), "INCR 3560"), counted(1));
    assert_eq!(mesh.once(B, resent(2, 6), "INCR 3560"), counted(2));
    assert_eq!(mesh.once(B, first(2, 6), "INCR 3560"), counted(2), "the first request arrives late");
    assert_eq!(mesh.once(B, resent(2, 7), "INCR 3560"), counted(3));
    assert!(is_uncertain(mesh.once(B, first(2, 6), "INCR 3560")));
    assert_eq!(mesh.once(B, first(1, 8), "INCR 3560"), counted(4));
}

#[test]
fn a_transaction_whose_reply_was_not_kept_does_not_run_again() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    mesh.execute(A, &format!("RPUSH {{3560}}list {} a", "v".repeat(1 << 20)));
    mesh.once(A, first(0, 0), "LPOP {3560}list");
    assert!(is_uncertain(mesh.once(A, resent(0, 0), "LPOP {3560}list")));
    assert_eq!(mesh.once(A, first(0, 1), "LLEN {3560}list"), counted(1));

    let limit = MAX_RECEIPTS as u64 / 2;
    (1..=limit).for_each(|client| _ = mesh.start_once(A, first(client, 0), "INCR 3560"));
    assert_eq!(mesh.receipts(A), MAX_RECEIPTS / 2 + 1);
    assert!(is_uncertain(mesh.once(A, resent(limit, 0), "INCR 3560")));
    assert_eq!(mesh.once(A, resent(1, 0), "INCR 3560"), counted(1));
    assert_eq!(mesh.once(A, first(1, 1), "INCR 3560"), counted(limit as i64 + 1));
}

#[test]
fn the_receipt_of_a_transaction_keeps_its_stored_form() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    mesh.once(A, first(7, 4), "INCR 3560");
    let name = [[ORIGIN.0, 1, 7].map(u64::to_be_bytes).as_flattened(), b"t"].concat();
    let value = [[1, 4].map(u64::to_be_bytes).as_flattened(), b"\xa1\x65Array\x81\xa1\x67Integer\x01"].concat();
    assert_eq!(mesh.nodes[&A].store.keyspace(R).expect("a replica").receipt(&name), Some(&value[..]));
}
