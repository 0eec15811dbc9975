//! `EXEC` and `WATCH` at the head.

use keyval_engine::commands::transaction::{WatchToken, exec_request, unwatch_request};
use keyval_messages::client::CommandArgs;

use super::*;
use crate::chain::execution::watch::{MAX_AGE, MAX_ENTRIES};

const ABORTED: Reply = Reply::NullArray;

impl TestMesh {
    fn submit_request(&mut self, at: NodeId, words: CommandArgs, write: bool) -> u64 {
        self.tickets += 1;
        let (ticket, requests) = (self.tickets - 1, vec![RangeRequest::command(R, words, write)]);
        self.step(at, Input::Batch { ticket, from: at, requests });
        ticket
    }

    fn start_exec(&mut self, at: NodeId, watched: &[(Bytes, WatchToken)], lines: &[&str]) -> u64 {
        let commands = lines.iter().map(|line| request(line).words.iter().cloned().collect()).collect();
        self.submit_request(at, exec_request(Bytes::new(), watched.to_vec(), commands), true)
    }

    fn reply_to(&mut self, ticket: u64) -> Reply {
        self.deliver();
        match self.outcome(ticket) {
            Some(Outcome::Replied(reply)) => reply.clone(),
            other => panic!("no reply: {other:?}"),
        }
    }

    fn watch(&mut self, at: NodeId, key: &str) -> [(Bytes, WatchToken); 1] {
        let ticket = self.submit(at, &format!("WATCH {key}"));
        let Reply::Bulk(token) = self.reply_to(ticket) else { panic!("no token") };
        [(Bytes::from(key.to_owned()), WatchToken::parse(&token).expect("a token"))]
    }

    /// Whether an empty transaction that watches these keys runs, rather than being aborted.
    fn commits(&mut self, at: NodeId, watched: &[(Bytes, WatchToken)]) -> bool {
        let ticket = self.start_exec(at, watched, &[]);
        let reply = self.reply_to(ticket);
        assert!(reply == ABORTED || reply == Reply::Array(Vec::new()), "{reply:?}");
        reply != ABORTED
    }

    fn has_watches(&self, at: NodeId) -> bool {
        !self.nodes[&at].store.internals(R).0.watches.is_empty()
    }

    fn change_chain(&mut self, members: &[NodeId]) {
        self.serving(members);
        self.adopt_all();
        self.advance(2_000);
        self.lease_all();
        self.deliver();
    }
}

/// Two keys of range [`R`].
fn keys() -> [String; 2] {
    let tag =
        (0..).map(|tag: u32| tag.to_string()).find(|tag| RangeId::of_key(tag.as_bytes(), 16) == R).expect("a tag");
    [format!("{{{tag}}}a"), format!("{{{tag}}}b")]
}

#[test]
fn a_transaction_is_one_write_and_its_reply_waits_for_the_chain() {
    let (mut mesh, [a, b]) = (TestMesh::chain_of(&[A, B], 2, 2), keys());
    let before = mesh.inspect(A).applied.sequence;
    let ticket = mesh.start_exec(A, &[], &[&format!("SET {a} 1"), &format!("RPUSH {b} x y"), &format!("INCR {a}")]);
    assert_eq!(mesh.outcome(ticket), None);
    assert_eq!(mesh.reply_to(ticket), Reply::Array(vec![Reply::ok(), Reply::Integer(2), Reply::Integer(2)]));
    assert_eq!(mesh.inspect(A).applied.sequence, before.next());
    mesh.assert_equal(&[A, B]);
}

#[test]
fn a_transaction_with_a_key_of_another_range_changes_nothing() {
    let (mut mesh, [a, _]) = (TestMesh::chain_of(&[A, B], 2, 2), keys());
    let ticket = mesh.start_exec(A, &[], &[&format!("SET {a} 1"), "SET a 1"]);
    assert!(matches!(mesh.reply_to(ticket), Reply::Error(text) if text.starts_with("EXECABORT")));
    assert_eq!(mesh.inspect(A).len, 0);
}

#[test]
fn only_a_change_of_the_watched_key_aborts() {
    let cases = [
        ("SET k 1", false),
        ("DEL k", false),
        ("PEXPIRE k 90000", false),
        ("FLUSHALL", false),
        ("GET k", true),
        ("SET other 1", true),
        ("SETNX k 2", true),
    ];
    for (command, commits) in cases {
        let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
        mesh.execute(A, "SET k 1");
        let watched = mesh.watch(A, "k");
        mesh.execute(A, command);
        assert_eq!(mesh.commits(A, &watched), commits, "{command}");
        assert!(!mesh.has_watches(A));
    }
}

#[test]
fn a_flush_does_not_change_a_missing_key() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET other 1");
    let watched = mesh.watch(A, "k");
    mesh.execute(A, "FLUSHALL");
    assert!(mesh.commits(A, &watched));
}

#[test]
fn a_later_watch_does_not_revive_an_earlier_one() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let first = mesh.watch(A, "k");
    mesh.execute(A, "SET k 1");
    let (second, third) = (mesh.watch(A, "k"), mesh.watch(A, "k"));
    assert_eq!([first, second, third].map(|watched| mesh.commits(A, &watched)), [false, true, true]);
}

#[test]
fn a_key_that_expires_aborts_unless_it_had_expired_before_the_watch() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.execute(A, "SET k 1 PX 10");
    let watched = mesh.watch(A, "k");
    mesh.now.wall_ms += 20;
    assert!(!mesh.commits(A, &watched));

    mesh.execute(A, "SET k 1 PX 10");
    mesh.now.wall_ms += 20;
    let watched = mesh.watch(A, "k");
    assert!(mesh.commits(A, &watched));
}

#[test]
fn the_reply_to_watch_waits_for_earlier_writes() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let ticket = mesh.submit_batch(A, &["SET k 1", "WATCH k"]) + 1;
    assert_eq!(mesh.outcome(ticket), None);
    assert!(matches!(mesh.reply_to(ticket), Reply::Bulk(_)));
}

#[test]
fn a_new_head_aborts_even_if_the_key_is_watched_there() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let old = mesh.watch(A, "k");
    mesh.change_chain(&[B]);
    assert!(!mesh.has_watches(A));
    let new = mesh.watch(B, "k");
    assert!(!mesh.commits(B, &old));
    assert!(mesh.commits(B, &new));
}

#[test]
fn watches_survive_a_handover_unless_the_next_head_writes_before_it_has_them() {
    for (is_late, write, commits) in
        [(false, None, true), (false, Some("SET k 1"), false), (true, None, true), (true, Some("SET k 1"), false)]
    {
        let mut mesh = TestMesh::at_level(FeatureLevel::OLDEST_LIVE, (2, 2), unthrottled(), 1).chained(&[A, B]);
        mesh.watch(A, "other");
        let watched = mesh.watch(A, "k");
        mesh.step(A, Input::Park { range: R, epoch: mesh.chain().epoch });
        let (to, watches) = mesh.sent_watches.pop().unwrap();
        if !is_late {
            mesh.step(to, watches.clone());
        }
        mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Serving)], Cause::HandedOver { from: A, to: B });
        // The old head's `Released` is lost, as its connection is slow.
        mesh.links.clear();
        mesh.adopt_all();
        mesh.advance(2_000);
        mesh.lease_all();
        mesh.deliver();
        if let Some(write) = write {
            mesh.execute(B, write);
        }
        if is_late {
            mesh.step(to, watches);
        }
        let again = mesh.watch(B, "k");
        assert_eq!(mesh.commits(B, &watched), commits, "late: {is_late}, {write:?}");
        assert!(mesh.commits(B, &again));
    }
}

#[test]
fn after_a_handover_no_write_runs_ahead_of_the_watches() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let watched = mesh.watch(A, "k");
    mesh.step(A, Input::Park { range: R, epoch: mesh.chain().epoch });
    let (to, watches) = mesh.sent_watches.pop().unwrap();
    mesh.commit(&[(B, ReplicaState::Serving), (A, ReplicaState::Serving)], Cause::HandedOver { from: A, to: B });
    // The new chain and a client's write overtake what the old head has sent.
    mesh.adopt(B);
    let write = mesh.submit(B, "SET other 1");
    mesh.step(to, watches);
    mesh.adopt_all();
    mesh.lease_all();
    mesh.deliver();
    assert!(mesh.ok(write) && mesh.commits(B, &watched));
}

#[test]
fn the_watches_of_a_cancelled_handover_do_not_count_after_a_failover() {
    let mut mesh = TestMesh::at_level(FeatureLevel::OLDEST_LIVE, (2, 2), unthrottled(), 1).chained(&[A, B]);
    let watched = mesh.watch(A, "k");
    mesh.step(A, Input::Park { range: R, epoch: mesh.chain().epoch });
    let (to, watches) = mesh.sent_watches.pop().unwrap();
    mesh.step(to, watches.clone());
    mesh.change_chain(&[A, B]);
    mesh.execute(A, "SET k 1");
    mesh.step(to, watches.clone());
    mesh.change_chain(&[B]);
    mesh.step(to, watches);
    assert!(!mesh.commits(B, &watched));
}

#[test]
fn watches_survive_skipped_epochs_at_the_head_and_at_its_successor() {
    for (next, other) in [(A, B), (B, A)] {
        let mut mesh = TestMesh::at_level(FeatureLevel::OLDEST_LIVE, (2, 2), unthrottled(), 1).chained(&[A, B]);
        let kept = mesh.watch(A, "k");
        let changed = mesh.watch(A, "l");
        mesh.step(A, Input::Park { range: R, epoch: mesh.chain().epoch });
        let (to, watches) = mesh.sent_watches.pop().unwrap();
        mesh.step(to, watches);
        mesh.serving(&[next, other]);
        mesh.change_chain(&[next, other]);
        mesh.execute(next, "SET l 1");
        assert!(mesh.commits(next, &kept) && !mesh.commits(next, &changed));
    }
}

#[test]
fn a_watch_survives_the_loss_of_another_replica() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let watched = mesh.watch(A, "k");
    mesh.change_chain(&[A]);
    assert!(mesh.commits(A, &watched));
}

#[test]
fn entries_are_released_by_unwatch_and_by_age() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    let watched = mesh.watch(A, "k");
    mesh.submit_request(A, unwatch_request(watched.to_vec()), false);
    assert!(!mesh.has_watches(A));
    mesh.watch(A, "k");
    mesh.advance(MAX_AGE.as_millis() as u64 - 1);
    assert!(mesh.has_watches(A));
    mesh.advance(1);
    assert!(!mesh.has_watches(A));
}

#[test]
fn an_overflow_aborts_the_oldest_watch() {
    let mut mesh = TestMesh::chain_of(&[A], 1, 1);
    let oldest = mesh.watch(A, "k");
    mesh.advance(1);
    let newer = mesh.watch(A, "l");
    let many: Vec<String> = (1..MAX_ENTRIES).map(|number| number.to_string()).collect();
    mesh.watch(A, &many.join(" "));
    assert!(!mesh.commits(A, &oldest));
    assert!(mesh.commits(A, &newer));
}
