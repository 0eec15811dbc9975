//! Tests that a numbered command runs at most once. The sender is node C, which holds no replica unless a test says so.

use keyval_engine::commands::cross_range::batch::{Action, Verdict};
use keyval_engine::commands::signal::error_text;
use keyval_engine::commands::{Call, ReplyWriter};
use keyval_messages::cross_range::AttemptId;
use keyval_messages::response::ErrorCode;
use keyval_types::Generation;

use super::commit_requests::{empty_prepare_request, resolve_request};
use super::membership::restart_from_dropped_replica;
use super::*;
use crate::direct::{Client, DirectCall, Execution};
use crate::exactly_once::{Attempt, Sender, WriteId};
use crate::store::direct::MAX_REPLY_LOG_BYTES;

const SENDER: Sender = Sender { node: C, incarnation: Incarnation(1), source: 0 };

fn integer(number: i64) -> Option<Outcome> {
    Some(Outcome::Replied(Reply::Integer(number)))
}

fn has_code(outcome: Option<Outcome>, code: &str) -> bool {
    matches!(outcome, Some(Outcome::Replied(Reply::Error(text))) if text.starts_with(code))
}

fn first(mesh: &TestMesh, number: u64) -> WriteId {
    WriteId { sender: SENDER, number, low_water: 0, version: mesh.dictionary.version, attempt: Attempt::First }
}

fn in_doubt(mesh: &TestMesh, number: u64) -> WriteId {
    WriteId { attempt: Attempt::InDoubt(mesh.chain().generation), ..first(mesh, number) }
}

fn numbered(id: WriteId, line: &str) -> RangeRequest {
    RangeRequest { id: Some(id), ..request(line) }
}

fn start(mesh: &mut TestMesh, at: NodeId, requests: Vec<RangeRequest>) -> u64 {
    let ticket = mesh.tickets;
    mesh.tickets += requests.len() as u64;
    mesh.step(at, Input::Batch { ticket, from: C, requests });
    ticket
}

fn run(mesh: &mut TestMesh, at: NodeId, id: WriteId, line: &str) -> Option<Outcome> {
    let ticket = start(mesh, at, vec![numbered(id, line)]);
    mesh.deliver();
    mesh.outcomes.remove(&ticket)
}

fn send(mesh: &mut TestMesh, at: NodeId, number: u64, line: &str) -> Option<Outcome> {
    let id = first(mesh, number);
    run(mesh, at, id, line)
}

fn resend(mesh: &mut TestMesh, at: NodeId, number: u64, line: &str) -> Option<Outcome> {
    let id = in_doubt(mesh, number);
    run(mesh, at, id, line)
}

/// Has all nodes adopt the dictionary, and waits until the leases of earlier heads have expired.
fn settle(mesh: &mut TestMesh) {
    mesh.adopt_all();
    for _ in 0..20 {
        mesh.advance(100);
        mesh.lease_all();
        mesh.deliver();
    }
}

fn fail_over(mesh: &mut TestMesh, members: &[NodeId]) {
    mesh.serving(members);
    settle(mesh);
}

fn log_bytes(mesh: &TestMesh, at: NodeId) -> usize {
    mesh.nodes[&at].store.reply_log_bytes()
}

#[test]
fn a_new_head_answers_a_replicated_write_from_its_log_and_runs_a_lost_one() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    assert_eq!(send(&mut mesh, A, 1, "INCR n"), integer(1));
    mesh.break_link(A, B);
    assert_eq!(send(&mut mesh, A, 2, "INCR n"), None);
    fail_over(&mut mesh, &[B]);
    assert_eq!(resend(&mut mesh, B, 1, "INCR n"), integer(1));
    assert_eq!(resend(&mut mesh, B, 2, "INCR n"), integer(2));
    assert_eq!(mesh.read(B, "n").as_deref(), Some("2"));
}

#[test]
fn a_new_head_recalls_the_verdict_on_a_replicated_prepare_and_does_not_run_a_lost_one() {
    let attempt = |serial| AttemptId { node: C, incarnation: Incarnation(1), worker: 0, serial };
    let prepare = |id: WriteId| RangeRequest { id: Some(id), ..empty_prepare_request(attempt(id.number)) };
    let ask = |mesh: &mut TestMesh, at, request| {
        let ticket = start(mesh, at, vec![request]);
        mesh.deliver();
        ticket
    };
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let [replicated, lost] = [1, 2].map(|number| prepare(first(&mesh, number)));
    ask(&mut mesh, A, replicated);
    mesh.break_link(A, B);
    ask(&mut mesh, A, lost);
    fail_over(&mut mesh, &[B]);

    let [replicated, lost] = [1, 2].map(|number| prepare(in_doubt(&mesh, number)));
    let ticket = ask(&mut mesh, B, replicated);
    assert_eq!(mesh.verdict(ticket), Verdict::Prepared(Bytes::new()));
    let ticket = ask(&mut mesh, B, lost);
    assert!(has_code(mesh.outcomes.remove(&ticket), "UNCERTAIN"));
    let ticket = ask(&mut mesh, B, resolve_request(Action::Probe, attempt(2)));
    assert_eq!(mesh.verdict(ticket), Verdict::Aborted);
}

#[test]
fn a_new_head_answers_no_recall_before_the_leases_of_the_old_one_have_expired() {
    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 3);
    mesh.serving(&[B, C]);
    mesh.adopt_all();
    mesh.lease_all();
    mesh.deliver();
    let attempt = AttemptId { node: C, incarnation: Incarnation(1), worker: 0, serial: 1 };
    let recall = RangeRequest { id: Some(in_doubt(&mesh, 1)), ..empty_prepare_request(attempt) };
    let ticket = start(&mut mesh, B, vec![recall]);
    mesh.deliver();
    assert_eq!(mesh.outcome(ticket), None);
    settle(&mut mesh);
    assert!(has_code(mesh.outcomes.remove(&ticket), "UNCERTAIN"));
}

#[test]
fn the_error_of_a_script_is_no_signal_when_it_comes_from_the_log() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let is_in_range = |key: &String| RangeId::of_key(key.as_bytes(), mesh.dictionary.sharded_ranges()) == R;
    let key = (0..1_000).map(|number| format!("n{number}")).find(is_in_range).expect("a key");
    let line = &format!(r"EVAL redis.call('incr',KEYS[1]);return{{err='UNCERTAIN\32words'}} 1 {key}");
    send(&mut mesh, A, 1, line);
    fail_over(&mut mesh, &[B]);
    let Some(Outcome::Replied(reply)) = resend(&mut mesh, B, 1, line) else { panic!("the log has no reply") };
    assert_eq!((ErrorCode::of(&reply), error_text(&reply)), (None, Some("UNCERTAIN words")));
    assert_eq!(mesh.read(B, &key).as_deref(), Some("1"));
}

#[test]
fn every_form_of_reply_reaches_the_tail() {
    let lines = ["SET k v", "GETDEL k", "GETDEL k", "DECR n", "RPUSH l a b", "INCR l", "LPOP l 2"];
    let mut mesh = TestMesh::chain_of(&[A, B, C], 3, 3);
    let replies: Vec<_> = (0..).zip(lines).map(|(number, line)| send(&mut mesh, A, number, line)).collect();
    assert!(replies.iter().all(Option::is_some));
    fail_over(&mut mesh, &[B, C]);
    fail_over(&mut mesh, &[C]);
    let applied = mesh.inspect(C).applied;
    let repeated: Vec<_> = (0..).zip(lines).map(|(number, line)| resend(&mut mesh, C, number, line)).collect();
    assert_eq!((repeated, mesh.inspect(C).applied), (replies, applied));
}

#[test]
fn a_joiner_receives_the_replies_of_earlier_writes() {
    // The larger log travels apart from the writes.
    for count in [3, 6_000] {
        let mut mesh = TestMesh::chain_of(&[A], 3, 2);
        (1..=count).for_each(|number| assert_eq!(send(&mut mesh, A, number, "INCR n"), integer(number as i64)));
        mesh.join(B);
        mesh.promote(B);
        fail_over(&mut mesh, &[B]);
        (1..=count).for_each(|number| assert_eq!(resend(&mut mesh, B, number, "INCR n"), integer(number as i64)));
        assert_eq!(mesh.read(B, "n"), Some(count.to_string()));
    }
}

#[test]
fn a_duplicate_at_the_same_head_waits_for_the_replication_of_the_original() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let requests = vec![numbered(first(&mesh, 1), "INCR n"), numbered(in_doubt(&mesh, 1), "INCR n")];
    let ticket = start(&mut mesh, A, requests);
    assert_eq!((mesh.outcome(ticket), mesh.outcome(ticket + 1)), (None, None));
    mesh.deliver();
    assert_eq!((mesh.outcome(ticket).cloned(), mesh.outcome(ticket + 1).cloned()), (integer(1), integer(1)));
}

#[test]
fn a_late_original_does_not_run_after_its_resend() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    assert_eq!(resend(&mut mesh, A, 1, "INCR n"), integer(1));
    assert_eq!(send(&mut mesh, A, 1, "INCR n"), integer(1));
    let next = WriteId { low_water: 2, ..first(&mesh, 2) };
    assert_eq!(run(&mut mesh, A, next, "INCR n"), integer(2));
    assert!(has_code(send(&mut mesh, A, 1, "INCR n"), "UNCERTAIN "), "it is below the mark");
    assert_eq!(mesh.read(A, "n").as_deref(), Some("2"));
}

#[test]
fn a_command_of_a_dead_sender_does_not_run_and_that_of_an_unknown_node_does() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    mesh.apply(&Command::Admit(candidate(C, Incarnation(2))));
    settle(&mut mesh);
    assert!(has_code(send(&mut mesh, A, 1, "INCR n"), "TRYAGAIN "));
    assert!(has_code(resend(&mut mesh, A, 2, "INCR n"), "UNCERTAIN "), "an earlier attempt may have run");
    let newcomer = WriteId { sender: Sender { node: NodeId(9), ..SENDER }, ..first(&mesh, 1) };
    assert_eq!(run(&mut mesh, A, newcomer, "INCR n"), integer(1));
}

#[test]
fn a_head_refuses_a_command_from_before_its_tenure_and_the_rest_of_its_session() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let old = first(&mesh, 1);
    fail_over(&mut mesh, &[B]);
    let ticket = start(&mut mesh, B, vec![numbered(old, "INCR n"), request("GET n")]);
    let refused = Outcome::NotApplied(NotApplied::NotHead(mesh.chain().epoch));
    assert_eq!((mesh.outcome(ticket), mesh.outcome(ticket + 1)), (Some(&refused), Some(&refused)));
}

#[test]
fn a_change_of_other_members_does_not_end_a_tenure() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let old = first(&mesh, 1);
    fail_over(&mut mesh, &[A]);
    assert_eq!(run(&mut mesh, A, old, "INCR n"), integer(1));
}

#[test]
fn a_repeated_read_does_not_see_the_write_behind_it() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let null = Some(Outcome::Replied(Reply::Null));
    assert_eq!(send(&mut mesh, A, 1, "GET n"), null);
    assert_eq!(send(&mut mesh, A, 2, "INCR n"), integer(1));
    fail_over(&mut mesh, &[B]);
    assert_eq!(resend(&mut mesh, B, 1, "GET n"), null);
}

#[test]
fn a_command_in_doubt_does_not_run_in_a_new_generation() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    assert_eq!(send(&mut mesh, A, 1, "INCR n"), integer(1));
    let generation = mesh.chain().generation;
    restart_from_dropped_replica(&mut mesh);
    settle(&mut mesh);
    assert_eq!((mesh.chain().generation, log_bytes(&mesh, B)), (Generation(generation.0 + 1), 0));
    let lost = WriteId { attempt: Attempt::InDoubt(generation), ..first(&mesh, 1) };
    assert!(has_code(run(&mut mesh, B, lost, "INCR n"), "UNCERTAIN "));
    let refused = WriteId { attempt: Attempt::Repeat, ..first(&mesh, 2) };
    assert_eq!(run(&mut mesh, B, refused, "INCR n"), integer(2));
}

#[test]
fn the_log_stays_small_while_the_mark_advances_even_without_writes() {
    for line in ["INCR n", "DEL missing"] {
        let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
        for number in 0..1_000 {
            let id = WriteId { low_water: number, ..first(&mesh, number) };
            assert!(run(&mut mesh, A, id, line).is_some());
        }
        assert!(log_bytes(&mesh, A) < 1_024 && log_bytes(&mesh, B) < 1_024, "{line}");
    }
}

#[test]
fn the_bound_evicts_the_oldest_entries_and_their_commands_do_not_run_again() {
    let mut mesh = TestMesh::chain_of(&[A], 3, 2);
    mesh.execute(A, &format!("SET large {}", "v".repeat(1_000_000)));
    assert_eq!(send(&mut mesh, A, 0, "INCR n"), integer(1));
    for number in 1..=70 {
        assert!(send(&mut mesh, A, number, "GET large").is_some());
        assert!(log_bytes(&mesh, A) <= MAX_REPLY_LOG_BYTES);
    }
    assert_eq!(send(&mut mesh, A, 71, "INCR n"), integer(2));
    mesh.join(B);
    mesh.promote(B);
    fail_over(&mut mesh, &[B]);
    assert!(has_code(resend(&mut mesh, B, 0, "INCR n"), "UNCERTAIN "));
    assert!(has_code(send(&mut mesh, B, 0, "INCR n"), "UNCERTAIN "));
    assert!(has_code(resend(&mut mesh, B, 1, "GET large"), "TRYAGAIN "));
    assert_eq!(resend(&mut mesh, B, 71, "INCR n"), integer(2));
    assert_eq!(resend(&mut mesh, B, 72, "INCR n"), integer(3));
}

#[test]
fn a_command_whose_reply_is_too_large_to_keep_does_not_run_again() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    mesh.execute(A, &format!("SET large {}", "v".repeat((1 << 20) + 1)));
    for (number, line, code) in [(1, "GET large", "TRYAGAIN "), (2, "GETDEL large", "UNCERTAIN ")] {
        assert!(matches!(send(&mut mesh, A, number, line), Some(Outcome::Replied(Reply::Bulk(_)))));
        assert!(has_code(resend(&mut mesh, A, number, line), code));
    }
    assert!(log_bytes(&mesh, A) < 1_024);
}

#[test]
fn a_replica_serves_only_the_first_attempt_of_a_numbered_read() {
    let mut mesh = with_replica_reads(TestMesh::new(3, 2));
    assert_eq!(send(&mut mesh, B, 1, "GET n"), Some(Outcome::Replied(Reply::Null)));
    assert!(matches!(resend(&mut mesh, B, 1, "GET n"), Some(Outcome::NotApplied(NotApplied::NotHead(_)))));
    assert_eq!(log_bytes(&mesh, B), 0);
}

/// Runs a numbered command directly at A. Its ticket is 1,000 more than its number.
fn call(mesh: &mut TestMesh, id: WriteId, line: &str) -> Execution {
    let (now, args) = (mesh.now_of(A), line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    let store = &mut mesh.nodes.get_mut(&A).expect("a node").store;
    let way = store.locate(b"3560", true).expect("the key is in the range under test");
    let call = DirectCall { call: Call::new(Args(&args)).expect("a data command"), way };
    let client = Client { replica_reads: false, ticket: 1_000 + id.number, place: 0, id: Some(&id) };
    call.execute(store, now, client, &mut ReplyWriter::building())
}

#[test]
fn a_direct_call_is_recorded_unless_its_reply_cannot_be_lost() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let remote = first(&mesh, 1);
    let own = WriteId { sender: Sender::sessions(A, Incarnation(1), 0), ..remote };
    assert_eq!((call(&mut mesh, own, "DEL 3560"), log_bytes(&mesh, A)), (Execution::Replied, 0));
    assert_eq!(call(&mut mesh, remote, "INCR 3560"), Execution::Waiting);
    let (recorded, read) = (log_bytes(&mesh, A), first(&mesh, 2));
    assert!(!mesh.nodes[&A].store.is_clean(R));
    assert_eq!((call(&mut mesh, read, "GET 3560"), log_bytes(&mesh, A)), (Execution::Declined, recorded));
    mesh.step(A, Input::Timer);
    mesh.deliver();
    assert!(mesh.nodes[&A].store.is_clean(R));
    assert_eq!(resend(&mut mesh, A, 1, "INCR 3560"), integer(1));
    assert_eq!(call(&mut mesh, remote, "INCR 3560"), Execution::Declined);
}

#[test]
fn a_direct_write_without_effect_waits_for_its_key_and_does_not_run_again() {
    let mut mesh = TestMesh::chain_of(&[A, B], 3, 2);
    let sender = Sender::sessions(A, Incarnation(1), 0);
    let ids = [1, 2, 3].map(|number| WriteId { sender, ..first(&mesh, number) });
    for (id, line) in ids.into_iter().zip(["SADD 3560 m", "SADD 3560 m", "SREM 3560 m"]) {
        assert_eq!(call(&mut mesh, id, line), Execution::Waiting, "{line}");
    }
    mesh.step(A, Input::Timer);
    assert_eq!(mesh.outcome(1_002), None);
    mesh.deliver();
    assert_eq!(mesh.outcome(1_002).cloned(), integer(0));

    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.advance(2_000);
    mesh.lease_all();
    let requests = vec![numbered(WriteId { sender, ..in_doubt(&mesh, 2) }, "SADD 3560 m")];
    mesh.step(B, Input::Batch { ticket: 2_000, from: A, requests });
    assert_eq!(mesh.outcome(2_000).cloned(), integer(0));
    assert_eq!(mesh.execute(B, "SCARD 3560"), integer(0));
}
