//! The guards of key groups at a head and its replicas. [`R`] is the source of a joining rule, and the destination of a leaving one.

use keyval_engine::commands::cross_range::batch::{Action, Verdict};
use keyval_engine::commands::cross_range::{ParticipantReply, ParticipantRequest, RangeStep};
use keyval_engine::commands::groups::{Group, GroupOrigin, Listing, Pattern, Rule, RuleState, group_range};
use keyval_engine::commands::transaction::{WatchToken, exec_request};
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_messages::request::RangeOperation;
use keyval_messages::response::Rejection;
use keyval_wire::codec;

use super::commit_requests::{prepare_request, resolve_request};
use super::direct::call_directly;
use super::*;
use crate::direct::Execution;
use crate::store::Archiving;

/// Keys whose slots are in [`R`]. The rule has the prefix `q:`.
fn key(prefix: &str, index: usize) -> String {
    let keys = (0..).map(|number: u32| format!("{prefix}{number}"));
    keys.filter(|key| RangeId::of_key(key.as_bytes(), 16) == R).nth(index).expect("a key")
}

/// Commits the next version of the table, which no node has adopted yet.
fn commit_rule(mesh: &mut TestMesh, state: RuleState) {
    let rules = vec![Rule { pattern: Pattern::Prefix("q:".into()), state, since: 0 }];
    let (name, range, origin) = ("q".into(), group_range(16, 0), GroupOrigin::Operator);
    let table = mesh.dictionary.groups().with_groups(vec![Group { name, range, rules, origin, reason: String::new() }]);
    mesh.dictionary = Arc::new(mesh.dictionary.with_unchecked_groups(table));
}

fn adopt_rule(mesh: &mut TestMesh, state: RuleState) {
    commit_rule(mesh, state);
    mesh.adopt_all();
}

fn mesh() -> TestMesh {
    TestMesh::chain_of(&[A, B], 3, 2)
}

/// Sends the head a request in a session of its own.
fn send(mesh: &mut TestMesh, request: RangeRequest) -> u64 {
    mesh.tickets += 1;
    let request = RangeRequest { session: mesh.tickets, ..request };
    mesh.step(A, Input::Batch { ticket: mesh.tickets - 1, from: C, requests: vec![request] });
    mesh.deliver();
    mesh.tickets - 1
}

/// Stands for a rejection among replies, and is none that a head could send.
fn rejected(rejection: Rejection) -> Reply {
    Reply::Verbatim(format!("{rejection:?}"))
}

#[track_caller]
fn reply(mesh: &TestMesh, ticket: u64) -> Reply {
    match mesh.outcome(ticket) {
        Some(Outcome::Replied(reply)) => reply.clone(),
        Some(Outcome::Rejected(rejection)) => rejected(*rejection),
        other => panic!("no reply: {other:?}"),
    }
}

#[track_caller]
fn ask(mesh: &mut TestMesh, request: RangeRequest) -> Reply {
    let ticket = send(mesh, request);
    reply(mesh, ticket)
}

#[track_caller]
fn run(mesh: &mut TestMesh, line: &str) -> Reply {
    ask(mesh, request(line))
}

const ATTEMPT: AttemptId = AttemptId { node: C, incarnation: Incarnation(1), worker: 0, serial: 1 };

fn coordinate(mesh: &mut TestMesh, message: &ParticipantRequest) -> u64 {
    send(mesh, RangeRequest::without_command(R, RangeOperation::Participant(codec::encode(message).into()), false))
}

fn participant_reply(mesh: &TestMesh, ticket: u64) -> ParticipantReply {
    let Reply::Bulk(payload) = reply(mesh, ticket) else { panic!("not a participant's reply") };
    codec::decode(&payload).expect("a reply")
}

fn run_step(mesh: &mut TestMesh, groups: u64, step: RangeStep) -> ParticipantReply {
    let (steps, id) = (vec![step], ATTEMPT);
    let ticket = coordinate(mesh, &ParticipantRequest::Run { id, priority: 1, token: None, steps, plan: None, groups });
    participant_reply(mesh, ticket)
}

fn command_step(line: &str) -> RangeStep {
    RangeStep::Command {
        arguments: request(line).words.iter().cloned().collect(),
        needs_memory: false,
        is_scripted: false,
    }
}

fn lock(mesh: &mut TestMesh, groups: u64, line: &str) -> LockToken {
    match run_step(mesh, groups, command_step(line)) {
        ParticipantReply::Ran { token, .. } => token,
        other => panic!("no locks: {other:?}"),
    }
}

fn prepare(mesh: &mut TestMesh, token: LockToken) -> u64 {
    send(mesh, prepare_request(ATTEMPT, token))
}

#[test]
fn a_source_relocates_every_kind_of_request_for_a_moving_key() {
    let (mut mesh, moving, other) = (mesh(), key("q:", 0), key("other", 0));
    run(&mut mesh, &format!("SET {moving} 1"));
    adopt_rule(&mut mesh, RuleState::Joining);
    let before = mesh.inspect(A).digest;
    for line in ["GET KEY", "SET KEY 2", "WATCH KEY", "EVAL return 1 KEY"] {
        assert_eq!(run(&mut mesh, &line.replace("KEY", &moving)), rejected(Rejection::Relocated), "{line}");
    }
    let queued = [&other, &moving].map(|key| request(&format!("SET {key} 2")).words.iter().cloned().collect());
    assert_eq!(
        ask(
            &mut mesh,
            RangeRequest::command(R, exec_request(other.clone().into(), Vec::new(), Vec::from(queued)), true)
        ),
        rejected(Rejection::Relocated)
    );
    assert_eq!(mesh.inspect(A).digest, before);
    assert_eq!(run(&mut mesh, &format!("SET {other} 1")), Reply::ok());
}

#[test]
fn a_script_is_relocated_for_a_moving_key_and_escapes_for_a_foreign_one() {
    let (mut mesh, own) = (mesh(), key("other", 0));
    adopt_rule(&mut mesh, RuleState::Joining);
    let mut eval = |undeclared: &str| {
        let script = "redis.call('set', KEYS[1], 1) return redis.call('get', ARGV[1])";
        let words = ["EVAL", script, "1", &own, undeclared].map(|word| Bytes::from(word.to_owned()));
        ask(&mut mesh, RangeRequest::command(R, words.into_iter().collect(), true))
    };
    assert_eq!(eval(&key("q:", 0)), rejected(Rejection::Relocated));
    let foreign = (0..).map(|number: u32| number.to_string()).find(|key| RangeId::of_key(key.as_bytes(), 16) != R);
    assert_eq!(eval(&foreign.expect("a key")), rejected(Rejection::Escaped));
    assert_eq!(mesh.inspect(A).len, 0);
}

#[test]
fn a_destination_serves_a_moving_key_only_if_it_has_a_record_or_is_cleared() {
    let (mut mesh, here, absent) = (mesh(), key("q:", 0), key("q:", 1));
    run(&mut mesh, &format!("SET {here} 1"));
    adopt_rule(&mut mesh, RuleState::Leaving);
    let get = format!("GET {absent}");
    assert_eq!(run(&mut mesh, &get), rejected(Rejection::Relocated));
    assert_eq!(call_directly(&mut mesh, &get, 1_000).0, Execution::Declined);
    run_step(&mut mesh, 1, RangeStep::Cleared(vec![absent.into()]));
    assert_eq!(run(&mut mesh, &get), Reply::Null);
    assert_eq!(run(&mut mesh, &format!("DEL {here}")), Reply::Integer(1));
    assert_eq!(run(&mut mesh, &format!("GET {here}")), Reply::Null, "a deleted key stays cleared");
    adopt_rule(&mut mesh, RuleState::Joining);
    adopt_rule(&mut mesh, RuleState::Leaving);
    assert_eq!(run(&mut mesh, &get), rejected(Rejection::Relocated));
}

#[test]
fn no_later_command_of_a_session_overtakes_a_relocated_one() {
    let (mut mesh, moving, other) = (mesh(), key("q:", 0), key("other", 0));
    adopt_rule(&mut mesh, RuleState::Joining);
    let (set, size) = (format!("SET {other} 1"), "DBSIZE");
    let first = mesh.submit_batch(A, &[&set, &format!("SET {moving} 1"), &format!("DEL {other}"), size]);
    mesh.deliver();
    let replies = [0, 1, 2, 3].map(|place| reply(&mesh, first + place));
    assert_eq!(
        replies,
        [Reply::ok(), rejected(Rejection::Relocated), rejected(Rejection::Relocated), rejected(Rejection::Stale)]
    );
    assert_eq!(mesh.read(A, &other).as_deref(), Some("1"), "the cascade ends with the requests that had arrived");
}

#[test]
fn the_cascade_covers_the_requests_behind_a_lock_waiter() {
    let (mut mesh, moving, other) = (mesh(), key("q:", 0), key("other", 0));
    lock(&mut mesh, 0, &format!("SET {moving} 1"));
    let first = mesh.submit(A, &format!("SET {moving} 2"));
    let second = mesh.submit(A, &format!("SET {other} 2"));
    assert_eq!((mesh.outcome(first), mesh.outcome(second)), (None, None));
    adopt_rule(&mut mesh, RuleState::Joining);
    assert_eq!(
        [reply(&mesh, first), reply(&mesh, second)],
        [rejected(Rejection::Relocated), rejected(Rejection::Relocated)]
    );
}

#[test]
fn a_head_works_only_under_the_senders_version_of_the_table() {
    let (mut mesh, set) = (mesh(), format!("SET {} 1", key("other", 0)));
    let token = lock(&mut mesh, 0, &set);
    adopt_rule(&mut mesh, RuleState::Settled);
    let prepared = prepare(&mut mesh, token);
    assert_eq!(mesh.verdict(prepared), Verdict::Declined);
    for version in [0, 2] {
        assert_eq!(run_step(&mut mesh, version, command_step(&set)), ParticipantReply::Stale);
        assert_eq!(ask(&mut mesh, request("DBSIZE").planned_by(version)), rejected(Rejection::Stale));
    }
    assert_eq!(ask(&mut mesh, request("DBSIZE").planned_by(1)), Reply::Integer(0));
}

#[test]
fn a_change_of_the_table_fails_only_the_watches_of_keys_that_change_their_range() {
    let (mut mesh, moving) = (mesh(), key("q:", 0));
    run(&mut mesh, &format!("SET {moving} 1"));
    let watches = [key("other", 0), key("other", 1), moving].map(|key| {
        let Reply::Bulk(token) = run(&mut mesh, &format!("WATCH {key}")) else { panic!("no token") };
        (Bytes::from(key), WatchToken::parse(&token).expect("a token"))
    });
    adopt_rule(&mut mesh, RuleState::Joining);
    run(&mut mesh, &format!("SET {} 1", key("other", 1)));
    // The key belongs here again, but another range may have written it meanwhile.
    adopt_rule(&mut mesh, RuleState::Leaving);
    let replies = watches.map(|watch| {
        ask(&mut mesh, RangeRequest::command(R, exec_request(watch.0.clone(), vec![watch], Vec::new()), true))
    });
    assert_eq!(replies, [Reply::Array(Vec::new()), Reply::NullArray, Reply::NullArray]);
}

#[test]
fn a_listing_waits_for_an_intent_that_creates_a_key_and_deletes_expired_keys() {
    let (mut mesh, created, expired) = (mesh(), key("q:", 0), key("q:", 1));
    run(&mut mesh, &format!("SET {} 1", key("other", 0)));
    run(&mut mesh, &format!("SET {expired} 1 EX 100"));
    let token = lock(&mut mesh, 0, &format!("SET {created} 1"));
    prepare(&mut mesh, token);
    adopt_rule(&mut mesh, RuleState::Joining);
    assert_eq!(ask(&mut mesh, Listing::request(R, 2, 0, 100)), rejected(Rejection::Stale));
    let listed = send(&mut mesh, Listing::request(R, 1, 0, 100));
    assert_eq!(mesh.outcome(listed), None);
    mesh.now.wall_ms += 200_000;
    send(&mut mesh, resolve_request(Action::Apply, ATTEMPT));
    assert_eq!(Listing::from_reply(reply(&mesh, listed)), Ok(Listing { cursor: 0, keys: vec![created.into()] }));
    assert_eq!(mesh.inspect(B).len, 2);
}

#[test]
fn a_replica_serves_no_reads_while_its_table_is_older_than_the_heads() {
    let (mut mesh, other) = (with_replica_reads(TestMesh::new(3, 2)), key("other", 0));
    let is_refused = |mesh: &mut TestMesh, key: &str| {
        matches!(mesh.execute(B, &format!("GET {key}")), Some(Outcome::NotApplied(NotApplied::NotHead(_))))
    };
    commit_rule(&mut mesh, RuleState::Joining);
    mesh.adopt(A);
    assert!(!is_refused(&mut mesh, &other));
    ask(&mut mesh, Listing::request(R, 1, 0, 100));
    assert!(is_refused(&mut mesh, &other), "even an empty listing tells the replica of the table");
    mesh.adopt(B);
    assert!(!is_refused(&mut mesh, &other) && is_refused(&mut mesh, &key("q:", 0)));
}

#[test]
fn a_prepare_is_answered_at_once_and_a_probe_or_an_apply_only_once_it_is_durable() {
    let limits = Limits { archiving: Archiving::Behind(Duration::from_secs(60)), ..unthrottled() };
    let mut mesh = TestMesh::with_limits(3, 1, limits).chained(&[A]);
    let token = lock(&mut mesh, 0, &format!("SET {} 1", key("other", 0)));
    let prepared = prepare(&mut mesh, token);
    assert!(matches!(mesh.verdict(prepared), Verdict::Prepared(_)));
    for action in [Action::Probe, Action::Apply] {
        let resolved = send(&mut mesh, resolve_request(action, ATTEMPT));
        assert_eq!(mesh.outcome(resolved), None);
        assert_eq!(run(&mut mesh, &format!("SET {} 1", key("other", 1))), Reply::ok(), "other writes do not wait");
        mesh.sync_archives(&[A]);
        assert!(matches!(mesh.verdict(resolved), Verdict::Prepared(_) | Verdict::Committed));
    }
}

#[test]
fn an_expired_record_does_not_show_that_a_key_has_moved() {
    let (mut mesh, here) = (mesh(), key("q:", 0));
    run(&mut mesh, &format!("SET {here} 1 EX 100"));
    adopt_rule(&mut mesh, RuleState::Leaving);
    assert_eq!(run(&mut mesh, &format!("EXISTS {here}")), Reply::Integer(1));
    mesh.now.wall_ms += 200_000;
    assert_eq!(run(&mut mesh, &format!("EXISTS {here}")), rejected(Rejection::Relocated));
}

#[test]
fn a_listing_ends_only_once_the_earlier_deletions_are_durable() {
    let limits = Limits { archiving: Archiving::Behind(Duration::from_secs(60)), ..unthrottled() };
    let (mut mesh, deleted) = (TestMesh::with_limits(3, 1, limits).chained(&[A]), key("q:", 0));
    run(&mut mesh, &format!("SET {deleted} 1"));
    run(&mut mesh, &format!("DEL {deleted}"));
    adopt_rule(&mut mesh, RuleState::Joining);
    let listed = send(&mut mesh, Listing::request(R, 1, 0, 100));
    assert_eq!(mesh.outcome(listed), None);
    let last = mesh.nodes[&A].unsynced.last().map_or(0, |(number, _)| *number);
    mesh.step(A, Input::Archived(last));
    let end = Listing { cursor: 0, keys: Vec::new() }.into_reply();
    assert_eq!(reply(&mesh, listed), end);
    assert_eq!(ask(&mut mesh, Listing::request(R, 1, 0, 100)), end, "an archived range answers at once");
}
