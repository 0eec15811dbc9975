//! Tests that a command on the fast path gets the same reply as a queued request, and leaves the same data behind.

use keyval_engine::commands::{Args, Call, DataCommand, ReplyWriter};
use keyval_messages::ownership::Pause;
use keyval_types::FeatureLevel;
use rand::{Rng, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::direct::{Client, DirectCall, Execution};

/// Runs a command on the fast path of node A's store. A reply that has to wait comes under `ticket`.
pub(super) fn call_directly(mesh: &mut TestMesh, command: &str, ticket: u64) -> (Execution, Option<Reply>) {
    let (now, args) = (mesh.now_of(A), command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    let store = &mut mesh.nodes.get_mut(&A).expect("a node").store;
    let call = Call::new(Args(&args)).expect("a data command");
    let way = store.locate(call.routing_key().expect("one slot"), true).expect("its range is held");
    let (client, mut reply) = (Client { replica_reads: false, ticket, place: 0, id: None }, ReplyWriter::building());
    (DirectCall { call, way }.execute(store, now, client, &mut reply), reply.take_value())
}

/// The commands of the random runs. They reuse a few keys, which expire and are sometimes not yet replicated. Some commands fail.
const COMMANDS: &[&str] = &[
    "GET a",
    "GET b",
    "GET c",
    "GET a",
    "SET a 1",
    "SET a 22",
    "SET b 3",
    "set c 4",
    "SET a 1 NX",
    "SET b 5 PX 40",
    "SET c 6 PX 40 GET",
    "SET a 7 KEEPTTL",
    "SET c 8 EX 1",
    "SETEX b 1 9",
    "SETEX b 0 9",
    "PSETEX c 40 10",
    "PSETEX c -1 10",
    "MSET b 11",
    "MSET a 12 c 13",
    "SET b 5 PXAT 1",
    "INCR a",
    "DECR b",
    "INCRBY c 9223372036854775807",
    "INCRBY a -3",
    "SET a x",
    "DEL b",
    "DEL a",
    "UNLINK c",
    "DEL a c",
    "PEXPIRE a 30",
    "PEXPIRE b 0",
    "EXPIRE b 1",
    "EXPIRE c 1 NX",
    "EXPIRE c 9223372036854775807",
    "PTTL a",
    "TTL b",
    "EXISTS a",
    "EXISTS c",
    "EXISTS a b",
    "MGET a b c",
    "MSET a 1 b",
    "GETEX b PX 30",
    "GETDEL c",
    "APPEND a 1",
    "STRLEN a",
    "SETNX c 2",
    "OBJECT ENCODING a",
];

/// Injects an event other than a command.
fn inject_event(mesh: &mut TestMesh, what: u32, random: &mut ChaCha8Rng) {
    match what {
        0..40 => mesh.deliver(),
        40..70 => mesh.advance(random.gen_range(1..60)),
        70..80 => mesh.lease_all(),
        // Long enough for all leases to expire.
        80..84 => mesh.advance(3_000),
        84..88 => mesh.break_link(A, B),
        88..94 => mesh.restore_link(A, B),
        _ => {
            let pause = mesh.dictionary.paused.is_none().then_some(Pause { by: A, since_ms: 0, for_ms: None });
            mesh.apply(&Command::Pause(pause));
            mesh.adopt_all();
        }
    }
}

/// Gives the keys `a`, `b` and `c` a hash tag of the range under test.
fn tagged(command: &str) -> String {
    let tag = (0..).map(|n| format!("{{{n}}}")).find(|tag| RangeId::of_key(tag.as_bytes(), 16) == R).expect("some tag");
    let tag_key = |word: &str| if matches!(word, "a" | "b" | "c") { format!("{tag}{word}") } else { word.into() };
    command.split(' ').map(tag_key).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_direct_call_and_a_request_have_the_same_result() {
    let mut replied = 0;
    for (seed, members) in (0..200).zip([&[A][..], &[A, B]].into_iter().cycle()) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut mesh = TestMesh::chain_of(members, 2, members.len() as u8);
        let mut waited = 0;
        for _ in 0..90 {
            let command = tagged(COMMANDS.choose(&mut random).expect("some"));
            let (mut other, ticket) = (mesh.clone(), mesh.tickets);
            let (execution, reply) = call_directly(&mut mesh, &command, ticket);
            if execution == Execution::Declined {
                assert_eq!((mesh.inspect(A), reply), (other.inspect(A), None), "seed {seed}: {command}");
            } else {
                mesh.tickets += 1;
                mesh.step(A, Input::Timer);
                assert_eq!(other.submit(A, &command), ticket);
                assert_eq!(other.outcome(ticket), reply.map(Outcome::Replied).as_ref(), "seed {seed}: {command}");
                assert!(mesh.outcome(ticket).is_none(), "seed {seed}: {command} was answered before it was replicated");
                assert_eq!(mesh.inspect(A).digest, other.inspect(A).digest, "seed {seed}: {command}");
                replied += usize::from(execution == Execution::Replied);
            }
            if execution == Execution::Waiting {
                waited += 1;
                let mut mesh = mesh.clone();
                mesh.deliver();
                other.deliver();
                assert_eq!(mesh.outcome(ticket), other.outcome(ticket), "seed {seed}: {command}");
            }
            let what = random.gen_range(0..if waited > 0 { 100 } else { 94 });
            inject_event(&mut mesh, what, &mut random);
        }
        assert_eq!(waited > 0, members.len() > 1, "seed {seed}: {waited} waited");
    }
    assert!(replied > 1_000, "only {replied} calls were answered directly");
}

#[test]
fn a_direct_read_of_a_write_that_is_not_replicated_yet_is_declined() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    assert_eq!(call_directly(&mut mesh, &tagged("SET a 1"), 100), (Execution::Waiting, None));
    for read in ["GET a", "STRLEN a", "SETNX a 2", "MGET b a", "INCRBY a 9223372036854775807"] {
        assert_eq!(call_directly(&mut mesh, &tagged(read), 101), (Execution::Declined, None), "{read}");
    }
    assert_eq!(call_directly(&mut mesh, &tagged("GET b"), 101), (Execution::Replied, Some(Reply::Null)));
}

#[test]
fn an_expiry_set_by_a_direct_call_deletes_the_key_in_time() {
    for members in [&[A][..], &[A, B]] {
        for command in ["SET a v PX 40", "PEXPIRE a 40", "GETEX a PX 40"] {
            let mut mesh = TestMesh::chain_of(members, 2, members.len() as u8);
            mesh.submit(A, &tagged("SET a lasting"));
            mesh.deliver();
            assert_ne!(call_directly(&mut mesh, &tagged(command), 100).0, Execution::Declined);
            assert!(mesh.nodes[&A].store.is_unsettled(), "{command}");
            mesh.step(A, Input::Timer);
            mesh.deliver();
            assert_eq!(mesh.nodes[&A].store.keys(R), 1);
            mesh.advance(45);
            assert_eq!(mesh.nodes[&A].store.keys(R), 0);
        }
    }
}

#[test]
fn a_direct_call_that_changes_nothing_leaves_nothing_to_settle() {
    for command in ["PEXPIRE a 40", "DEL a"] {
        let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
        assert_eq!(call_directly(&mut mesh, &tagged(command), 100), (Execution::Replied, Some(Reply::Integer(0))));
        assert!(!mesh.nodes[&A].store.is_unsettled(), "{command}");
    }
}

#[test]
fn a_command_above_the_committed_feature_level_is_refused_without_effect() {
    let (mut mesh, key) = (TestMesh::chain_of(&[A], 1, 1), tagged("a"));
    let (now, committed) = (mesh.now_of(A), mesh.dictionary.feature_level());
    let store = &mut mesh.nodes.get_mut(&A).expect("a node").store;
    let args = [b"INCR", key.as_bytes()];
    let (incr, way) =
        (Call::new(Args(&args)).expect("a data command"), store.locate(args[1], true).expect("it is held"));
    let mut incr_of_level = |level| {
        let command = Box::leak(Box::new(DataCommand { work: incr.command.work.with_level(level), ..*incr.command }));
        let (client, mut reply) =
            (Client { replica_reads: false, ticket: 0, place: 0, id: None }, ReplyWriter::building());
        DirectCall { call: Call { command, ..incr }, way }.execute(store, now, client, &mut reply);
        reply.take_value()
    };
    let refused = incr_of_level(FeatureLevel(committed.0 + 1));
    assert!(
        matches!(&refused, Some(Reply::Error(text)) if text.starts_with("ERR 'incr' needs feature level")),
        "{refused:?}"
    );
    assert_eq!(incr_of_level(committed), Some(Reply::Integer(1)));
}
