//! Commands that use several ranges of a shard. In a command, `@3` stands for a key of range 3.

use keyval_engine::commands::ReplyWriter;
use keyval_engine::commands::cross_range::{ParticipantReply, ParticipantRequest, RangeStep, exec_request};
use keyval_engine::commands::transaction::{WatchToken, watch_request};
use keyval_messages::config::ConfigChange;
use keyval_messages::cross_range::AttemptId;
use keyval_messages::request::RangeOperation;
use keyval_messages::response::Rejection;
use keyval_types::{Database, KeyspaceEvents, RangeId};
use keyval_wire::codec;

use super::*;
use crate::direct::{Client, ClientOptions, Execution, Lookahead};

pub(in crate::chain::tests) fn key_in(range: u16) -> String {
    (0..).map(|key: u32| format!("k{key}")).find(|key| RangeId::of_key(key.as_bytes(), 16).0 == range).unwrap()
}

fn expand(line: &str) -> String {
    (0..10).fold(line.to_owned(), |line, range| line.replace(&format!("@{range}"), &key_in(range)))
}

/// A request for the shard of [`R`]. A tilde stands for a space within an argument.
pub(in crate::chain::tests) fn for_shard(line: &str) -> RangeRequest {
    let request = request(&expand(line));
    let words = request.words.iter().map(|word| Bytes::from(String::from_utf8_lossy(word).replace('~', " "))).collect();
    RangeRequest { words, spans_shard: true, ..request }
}

/// `RANGES` are one shard, with the chain A, B.
pub(in crate::chain::tests) fn shard_mesh() -> TestMesh {
    merged_pair(Archiving::Off)
}

fn texts(values: &[&str]) -> Reply {
    Reply::Array(
        values.iter().map(|it| if it.is_empty() { Reply::Null } else { Reply::text(it.to_string()) }).collect(),
    )
}

const ESCAPED: Option<&Outcome> = Some(&Outcome::Rejected(Rejection::Escaped));

impl TestMesh {
    fn run_on_shard(&mut self, line: &str) -> Reply {
        self.run_request(for_shard(line))
    }

    /// Runs a command on the fast path of A, for a client of the client port. Returns its ticket too.
    fn call_on_shard(&mut self, line: &str) -> (Option<Execution>, u64) {
        let ticket = self.tickets;
        self.tickets += 1;
        let mut input = bytes::BytesMut::new();
        let arguments = for_shard(line).words.iter().cloned().map(Reply::Bulk).collect();
        keyval_resp::encode(&Reply::Array(arguments), keyval_resp::Protocol::Resp2, &mut input);
        let now = self.now_of(A);
        let store = &mut self.nodes.get_mut(&A).unwrap().store;
        let mut lookahead = Lookahead::default();
        let protocol = keyval_resp::Protocol::Resp2;
        let options =
            ClientOptions { protocol, database: Database::ZERO, is_on_client_port: true, replica_reads: false };
        lookahead.push(&input, store, options);
        let client = Client { replica_reads: false, ticket, place: 0, id: None };
        let execution = lookahead
            .commands()
            .find_map(|command| command.direct())
            .map(|call| call.execute(store, now, client, &mut ReplyWriter::building()));
        self.step(A, Input::Timer);
        (execution, ticket)
    }

    fn turn_notifications_on(&mut self) {
        let dictionary = Arc::make_mut(&mut self.dictionary);
        dictionary.config =
            dictionary.config.with(&[ConfigChange::KeyspaceEvents(KeyspaceEvents::parse(b"KA").unwrap())]);
        self.adopt_all();
    }

    /// Runs the next long script, and returns whether there was one.
    fn run_job(&mut self) -> bool {
        let Some(mut job) = self.nodes.get_mut(&A).unwrap().store.take_script_job() else { return false };
        job.run();
        self.step(A, Input::ScriptFinished(Box::new(job)));
        self.deliver();
        true
    }
}

#[test]
fn a_write_to_three_ranges_is_one_message_and_hidden_until_it_is_replicated() {
    let mut mesh = shard_mesh();
    let write = mesh.submit_in(A, for_shard("MSET @0 a @3 b @4 c"));
    let read = mesh.submit_in(A, for_shard("MGET @0 @4"));
    let script = mesh.submit_in(A, for_shard("EVAL return~redis.call('get','@3') 0"));
    assert_eq!(mesh.links[&(A, B, false)].len(), 1);
    assert_eq!([write, read, script].map(|ticket| mesh.outcome(ticket)), [None; 3]);
    mesh.deliver();
    assert!(mesh.ok(write));
    assert_eq!(mesh.outcome(script), Some(&Outcome::Replied(Reply::text("b"))));
    assert_eq!(mesh.run_in(RangeId(4), &expand("GET @4")), Reply::text("c"));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_script_that_reads_only_clean_keys_replies_at_once() {
    let mut mesh = shard_mesh();
    mesh.submit_in(A, for_shard("MSET @0 a @3 b"));
    let script = mesh.submit_in(A, for_shard("EVAL return~redis.call('exists','@4') 0"));
    assert_eq!(mesh.outcome(script), Some(&Outcome::Replied(Reply::Integer(0))));
}

#[test]
fn a_large_collection_moves_between_ranges_and_leaves_no_elements_behind() {
    let mut mesh = shard_mesh();
    mesh.run_on_shard(&format!("RPUSH @3{}", " 0123456789".repeat(500)));
    assert_eq!(mesh.run_on_shard("RENAME @3 @4"), Reply::ok());
    assert_eq!(mesh.run_on_shard("LMOVE @4 @0 LEFT LEFT"), Reply::text("0123456789"));
    for _ in 0..10 {
        mesh.advance(100);
        mesh.lease_all();
        mesh.deliver();
    }
    assert_eq!(mesh.run_on_shard("LLEN @4"), Reply::Integer(499));
    assert_eq!(mesh.digests(B), mesh.digests(A));
    assert_eq!(mesh.nodes[&B].store.keyspace(RangeId(3)).unwrap().orphan_count(), 0);
}

#[test]
fn a_key_of_another_shard_makes_a_command_escape_without_an_effect() {
    let mut mesh = shard_mesh();
    let before = (mesh.digests(A), mesh.inspect(A).applied);
    for line in ["MSET @0 a @3 b @5 c", "EVAL redis.call('set','@3',1)~redis.pcall('get','@5') 0", "COPY @0 @3 DB 1"] {
        let ticket = mesh.submit_in(A, for_shard(line));
        assert_eq!(mesh.outcome(ticket), ESCAPED, "{line}");
    }
    assert_eq!(mesh.call_on_shard("MSET @0 a @5 c").0, None, "the fast path does not take it");
    assert_eq!((mesh.digests(A), mesh.inspect(A).applied), before);
}

#[test]
fn a_request_for_one_range_keeps_its_script_there() {
    let mut mesh = shard_mesh();
    let request = RangeRequest { spans_shard: false, ..for_shard("EVAL redis.call('set','@3',1) 1 @0") };
    let ticket = mesh.submit_in(A, request);
    assert_eq!(mesh.outcome(ticket), ESCAPED);
}

#[test]
fn a_resent_command_that_a_split_has_cut_in_two_is_answered_from_the_log() {
    let mut mesh = shard_mesh();
    mesh.run_on_shard("MSET @0 a @4 b");
    let sender = Sender { node: C, incarnation: Incarnation(1), source: 0 };
    let numbered = |mesh: &TestMesh, number, attempt| {
        let id = WriteId { sender, number, low_water: 0, version: mesh.dictionary.version, attempt };
        RangeRequest { id: Some(id), ..for_shard("DEL @0 @4") }
    };
    assert_eq!(mesh.run_request(numbered(&mesh, 1, Attempt::First)), Reply::Integer(2));
    mesh.regroup(&[R], &[&RANGES[..1], &RANGES[1..]]);
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease_all();
    let in_doubt = Attempt::InDoubt(mesh.chain().generation);
    assert_eq!(mesh.run_request(numbered(&mesh, 1, in_doubt)), Reply::Integer(2));
    let never_ran = mesh.submit_in(B, numbered(&mesh, 2, in_doubt));
    assert_eq!(mesh.outcome(never_ran), ESCAPED);
}

#[test]
fn a_key_expires_and_a_watch_fails_in_a_range_that_a_command_was_not_sent_to() {
    let mut mesh = shard_mesh();
    let watch = |mesh: &mut TestMesh| {
        let request = RangeRequest::command(RangeId(3), watch_request([key_in(3).into()]), false);
        let Reply::Bulk(token) = mesh.run_request(request) else { panic!("no token") };
        let watched = vec![(RangeId(3), key_in(3).into(), WatchToken::parse(&token).unwrap())];
        let words = exec_request(watched, vec![for_shard("INCR @4").words.iter().cloned().collect()]);
        RangeRequest { words, ..for_shard("DEL @0") }
    };
    let exec = watch(&mut mesh);
    assert_eq!(mesh.run_request(exec), Reply::Array(vec![Reply::Integer(1)]));
    let exec = watch(&mut mesh);
    mesh.run_on_shard("EVAL redis.call('set','@3',1,'px',20) 0");
    assert_eq!(mesh.run_request(exec), Reply::NullArray);
    let keys = mesh.nodes[&B].store.keys(RangeId(3));
    mesh.advance(50);
    mesh.deliver();
    assert_eq!(mesh.nodes[&B].store.keys(RangeId(3)), keys - 1);
}

#[test]
fn the_notifications_for_a_key_keep_their_order_whichever_range_holds_them() {
    let mut mesh = shard_mesh();
    mesh.turn_notifications_on();
    let plain = |line| RangeRequest { to: RangeId(3).into(), spans_shard: false, ..for_shard(line) };
    for request in [plain("SET @3 a"), for_shard("DEL @0 @3"), plain("INCR @3"), for_shard("EXPIRE @3 9")] {
        mesh.submit_in(A, request);
    }
    mesh.deliver();
    assert_eq!(announcements::take_announced(&mut mesh), ["set", "del", "incrby", "expire"]);
}

#[test]
fn a_long_script_borrows_the_ranges_that_it_uses_and_then_all() {
    let mut mesh = shard_mesh();
    mesh.nodes.get_mut(&A).unwrap().store.allow_script_jobs(|| Duration::ZERO);
    let long = "redis.call('incr','@3')~string.rep('x',2e7)~for~i=1,1e3~do~end~return~redis.call('incr','@4')";
    let script = mesh.submit_in(A, for_shard(&format!("EVAL {long} 0")));
    let increment = |range| RangeRequest {
        to: RangeId(range).into(),
        session: range.into(),
        ..request(&format!("INCR {}", key_in(range)))
    };
    let [borrowed, free] = [3, 4].map(|range| mesh.submit_in(A, increment(range)));
    mesh.deliver();
    assert_eq!((mesh.outcome(borrowed), mesh.outcome(free)), (None, Some(&Outcome::Replied(Reply::Integer(1)))));
    assert!(mesh.run_job() && mesh.outcome(script).is_none(), "it lacks a range");
    assert!(mesh.run_job() && !mesh.run_job());
    assert_eq!(mesh.outcome(script), Some(&Outcome::Replied(Reply::Integer(2))));
    assert_eq!(mesh.run_on_shard("MGET @0 @3 @4"), texts(&["", "2", "2"]));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_command_that_waits_for_a_long_script_does_not_hold_up_the_range_that_it_was_sent_to() {
    let mut mesh = shard_mesh();
    mesh.nodes.get_mut(&A).unwrap().store.allow_script_jobs(|| Duration::ZERO);
    let send = |mesh: &mut TestMesh, range: u16, session: u64, line: &str| {
        let ticket = mesh.submit_in(A, RangeRequest { to: RangeId(range).into(), session, ..for_shard(line) });
        mesh.deliver();
        ticket
    };
    send(&mut mesh, 3, 1, "EVAL redis.call('incr','@3')~string.rep('x',2e7)~for~i=1,1e3~do~end 0");
    let waiting = send(&mut mesh, 0, 2, "MSET @0 a @3 b");
    let other = send(&mut mesh, 0, 3, "SET @0 c");
    assert!(mesh.ok(other) && mesh.outcome(waiting).is_none());
    assert_eq!(mesh.call_on_shard("GET @0").0, Some(Execution::Replied));
    assert!(mesh.run_job() && mesh.ok(waiting));
}

#[test]
fn one_renewal_keeps_the_locks_of_an_attempt_in_all_ranges_of_the_shard() {
    let mut mesh = shard_mesh();
    let id = AttemptId { node: C, incarnation: Incarnation(1), worker: 0, serial: 1 };
    let send = |mesh: &mut TestMesh, range: RangeId, message: ParticipantRequest| -> ParticipantReply {
        let operation = RangeOperation::Participant(codec::encode(&message).into());
        let reply = mesh.run_request(RangeRequest::without_command(range, operation, false));
        let Reply::Bulk(payload) = reply else { panic!("{reply:?}") };
        codec::decode(&payload).unwrap()
    };
    let [first, second] = [RANGES[0], RANGES[1]].map(|range| {
        let steps = vec![RangeStep::Inspect(key_in(range.0).into())];
        let run = ParticipantRequest::Run { id, priority: 1, token: None, steps, plan: None, groups: 0 };
        let ParticipantReply::Ran { token, .. } = send(&mut mesh, range, run) else { panic!("no locks") };
        (range, token)
    });
    let timeout_ms = mesh.dictionary.settings.timing.failure_timeout.as_millis() as u64;
    for _ in 0..12 {
        mesh.advance(timeout_ms / 2);
        mesh.lease_all();
        assert_eq!(send(&mut mesh, first.0, ParticipantRequest::Renew(id)), ParticipantReply::Done);
    }
    assert_eq!(send(&mut mesh, second.0, ParticipantRequest::Validate(id, second.1)), ParticipantReply::Done);
}

/// The key `@0` has a set of 10,000 members, which only a clone can copy at the head.
fn mesh_with_large_set() -> TestMesh {
    let mut mesh = shard_mesh();
    let members: String = (0..10_000).map(|number| format!(" m{number}")).collect();
    mesh.run_on_shard(&format!("SADD @0{members}"));
    mesh
}

#[test]
fn a_script_that_raises_an_error_keeps_its_clone() {
    let mut mesh = mesh_with_large_set();
    let reply = mesh.run_on_shard("EVAL redis.call('copy','@0','@3')~error('late') 0");
    assert!(matches!(&reply, Reply::Error(text) if text.contains("late")), "{reply:?}");
    assert_eq!(mesh.nodes[&A].store.transfers().recipes_sent, 1);
    assert_eq!(mesh.run_on_shard("SCARD @3"), Reply::Integer(10_000));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_rename_after_other_changes_is_a_clone_that_replicas_repeat_if_its_original_is_unchanged() {
    let cases = [("EXPIRE @0 9999", 1, 10_000), ("HSET @4 field value", 1, 10_000), ("SADD @0 new", 0, 10_001)];
    for (earlier, repeated, members) in cases {
        for is_script in [false, true] {
            let mut mesh = mesh_with_large_set();
            let lines = [earlier, "RENAME @0 @3"];
            let reply = if is_script {
                let calls = lines.map(|line| format!("redis.call('{}')", line.replace(' ', "','")));
                mesh.run_on_shard(&format!("EVAL {} 0", calls.join("~")))
            } else {
                let commands = lines.map(|line| for_shard(line).words.iter().cloned().collect());
                let words = exec_request(Vec::new(), commands.into());
                mesh.run_request(RangeRequest { words, ..for_shard("DEL @0") })
            };
            assert!(!matches!(reply, Reply::Error(_)), "{earlier}: {reply:?}");
            assert_eq!(mesh.nodes[&A].store.transfers().recipes_sent, repeated, "{earlier}");
            assert_eq!(mesh.run_on_shard("SCARD @3"), Reply::Integer(members));
            assert_eq!(mesh.run_on_shard("EXISTS @0"), Reply::Integer(0));
            assert_eq!(mesh.run_on_shard("TTL @3") == Reply::Integer(-1), !earlier.starts_with("EXPIRE"));
            assert_eq!(mesh.digests(B), mesh.digests(A), "{earlier}");
        }
    }
}

#[test]
fn a_run_that_was_planned_for_other_ranges_is_refused() {
    let mut mesh = shard_mesh();
    let count = |ranges: [u16; 3]| {
        let run_digest = keyval_messages::request::run_digest(ranges.into_iter().map(RangeId));
        RangeRequest { following: 2, run_digest, ..request("DBSIZE") }
    };
    assert_eq!(mesh.run_request(count([0, 3, 4])), Reply::Integer(3));
    for other in [[0, 1, 2], [0, 2, 4]] {
        let ticket = mesh.submit_in(A, count(other));
        mesh.deliver();
        assert_eq!(mesh.outcome(ticket), Some(&Outcome::Rejected(Rejection::Stale)));
    }
}

#[test]
fn a_script_that_leaves_the_shard_takes_its_clone_back() {
    let mut mesh = mesh_with_large_set();
    let before = mesh.digests(A);
    let ticket = mesh.submit_in(A, for_shard("EVAL redis.call('copy','@0','@3')~redis.call('get','@5') 0"));
    mesh.deliver();
    assert_eq!(mesh.outcome(ticket), ESCAPED);
    assert_eq!(mesh.nodes[&A].store.keyspace(RangeId(3)).unwrap().element_count(), 0);
    assert_eq!([mesh.digests(A), mesh.digests(B)], [before; 2]);
}

#[test]
fn the_replies_to_a_clone_and_to_a_direct_pop_wait_for_the_replica() {
    let mut mesh = mesh_with_large_set();
    mesh.run_on_shard("RPUSH @4 job");
    let popped = texts(&[&key_in(4), "job"]);
    for (line, reply) in [("COPY @0 @3", Reply::Integer(1)), ("RENAME @3 @0", Reply::ok()), ("BRPOP @4 0", popped)] {
        let (execution, ticket) = mesh.call_on_shard(line);
        assert_eq!(execution, Some(Execution::Waiting), "{line}");
        mesh.advance(10);
        // The acknowledgement of a clone's records is not enough, because its key is another write.
        while mesh.digests(B) != mesh.digests(A) {
            while mesh.deliver_one(B, A, false) {}
            assert_eq!(mesh.outcome(ticket), None, "{line}");
            assert!(mesh.deliver_one(A, B, false), "{line}");
        }
        assert_eq!(mesh.outcome(ticket), None, "{line}");
        mesh.deliver();
        assert_eq!(mesh.outcome(ticket), Some(&Outcome::Replied(reply)), "{line}");
    }
    assert_eq!(mesh.nodes[&A].store.transfers().recipes_sent, 2);
}

#[test]
fn a_count_or_a_short_scan_runs_directly_only_on_a_whole_and_clean_database() {
    assert_eq!(shard_mesh().call_on_shard("DBSIZE").0, None);
    let mut mesh = founder(Archiving::Off);
    let all: Vec<RangeId> = (0..16).map(RangeId).collect();
    mesh.regroup(&all, &[&all]);
    mesh.add_replica(B);
    for line in ["DBSIZE", "SCAN 0"] {
        assert_eq!(mesh.call_on_shard(line).0, Some(Execution::Replied), "{line}");
    }
    for line in ["FLUSHDB", "SCAN 0 COUNT 5000", "SCAN 9000000000000000"] {
        assert_eq!(mesh.call_on_shard(line).0, None, "{line}");
    }
    mesh.submit_in(A, for_shard("SET @9 v"));
    assert_eq!(mesh.call_on_shard("DBSIZE").0, None);
    assert_eq!(mesh.run_request(RangeRequest { following: 15, ..request("DBSIZE") }), Reply::Integer(4));
}
