//! The command path: transactions, both forms of a reply, and the table. tests/commands compares each command with Redis.

use bytes::{Bytes, BytesMut};
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_types::Now;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::keyspace::Keyspace;
use keyval_resp::{self as resp, Protocol};

fn arguments(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|argument| Bytes::from(argument.to_owned())).collect()
}

fn at(wall_ms: u64) -> Now {
    Now { wall_ms, ..Now::default() }
}

/// Executes a command and commits it.
fn run(keyspace: &mut Keyspace, now: Now, line: &str) -> Reply {
    let executed = execute(keyspace, now, &arguments(line));
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    executed.reply
}

/// Executes a command inside the open transaction of `log`.
fn run_in(keyspace: &mut Keyspace, log: &mut ChangeLog, now: Now, line: &str, reply: &mut ReplyWriter<'_>) {
    let arguments = arguments(line);
    let list = arg_list(&arguments);
    let call = Call::new(Args(&list)).expect("a data command");
    if let Err(error) = call.run(&mut Txn::new(keyspace, log, now), reply) {
        reply.replace(error.into());
    }
}

fn any_command() -> impl Strategy<Value = String> {
    let templates = prop::sample::select(vec![
        "GET K",
        "SET K V",
        "SET K V NX PX 5",
        "SET K V XX GET KEEPTTL",
        "SET K V PXAT 1",
        "SETNX K V",
        "PSETEX K 7 V",
        "GETSET K V",
        "GETDEL K",
        "SET K V IFNE V",
        "DELEX K IFNE V",
        "DIGEST K",
        "INCREX K BYINT 7 UBOUND 50 SATURATE PX 4 ENX",
        "INCREX K BYFLOAT 0.5 PERSIST",
        "GETEX K PX 3",
        "GETEX K PERSIST",
        "APPEND K V",
        "BF.MADD K V a",
        "BF.INSERT K CAPACITY 2 ERROR 1e-300 ITEMS V a b",
        "BF.INFO K ITEMS",
        "STRLEN K",
        "BLPOP K a 0",
        "BZPOPMIN K a 0",
        "INCRBY K -7",
        "MGET K a b",
        "MSET K V a V",
        "DEL K a K",
        "EXISTS K b K",
        "PEXPIRE K 4",
        "PEXPIRE K -1",
        "PERSIST K",
        "PTTL K",
        "TYPE K",
        r#"JSON.SET K $ {"n":1,"a":[]}"#,
        r#"JSON.MERGE K $ {"a":[1,2]}"#,
        "JSON.DEL K $.a[0]",
        "JSON.TYPE K $.*",
        "JSON.MGET K a $",
        "OBJECT ENCODING K",
        "SCAN 0",
        "DBSIZE",
        "FLUSHALL",
    ]);
    let values =
        prop_oneof![4 => "[1-9][0-9]?", 2 => "[x-z]{1,50}", 1 => Just("v".repeat(1_000)), 1 => Just("w".repeat(5_000))];
    (templates, "[a-c]", values).prop_map(|(template, key, value)| {
        let fill = |word| match word {
            "K" => key.as_str(),
            "V" => value.as_str(),
            word => word,
        };
        template.split(' ').map(fill).collect::<Vec<_>>().join(" ")
    })
}

/// A keyspace after these commands at time 10. Some of its keys have expired at time 15.
fn prepared(commands: &[String]) -> Keyspace {
    let mut keyspace = Keyspace::new();
    commands.iter().for_each(|line| drop(run(&mut keyspace, at(10), line)));
    keyspace
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn one_transaction_equals_its_commands_one_by_one(setup in vec(any_command(), 0..8), commands in vec(any_command(), 1..12)) {
        let before = prepared(&setup);
        let (mut separate, mut together, mut log) = (before.clone(), before.clone(), ChangeLog::default());
        for line in &commands {
            let mut reply = ReplyWriter::building();
            run_in(&mut together, &mut log, at(15), line, &mut reply);
            prop_assert_eq!(reply.take_value(), Some(run(&mut separate, at(15), line)), "{}", line);
        }

        let (mut rolled_back, mut replica) = (together.clone(), before.clone());
        log.clone().roll_back(&mut rolled_back);
        prop_assert_eq!((rolled_back.digest(), rolled_back.len()), (before.digest(), before.len()));

        log.sort_by_range();
        let packed = log.by_range().next().and_then(|part| part.as_write(&mut Vec::new()).map(|write| write.to_write()));
        let changes: Vec<Change> = packed.map_or_else(|| log.to_changes(), |write| write.changes);
        changes.iter().for_each(|change| replica.apply(change));
        log.apply(&mut together, drop);
        log.finish(drop);
        prop_assert!(log.is_empty());
        prop_assert_eq!((together.digest(), replica.digest()), (separate.digest(), separate.digest()));
    }

    #[test]
    fn a_reply_encoded_in_place_equals_the_encoded_value(setup in vec(any_command(), 0..8), line in any_command(), resp3: bool) {
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let mut keyspace = prepared(&setup);
        let mut expected = BytesMut::from("earlier");
        resp::encode(&execute(&mut keyspace, at(15), &arguments(&line)).reply, protocol, &mut expected);

        let mut output = BytesMut::from("earlier");
        let mut reply = ReplyWriter::encoding(&mut output, protocol, 2_000);
        run_in(&mut keyspace, &mut ChangeLog::default(), at(15), &line, &mut reply);
        if let Some(value) = reply.take_value() {
            prop_assert!(matches!(value, Reply::Error(_)) || value.bulk_bytes() > 2_000, "{:?}", value);
            resp::encode(&value, protocol, &mut output);
        }
        prop_assert_eq!(output, expected);
    }
}

#[test]
fn an_array_that_outgrows_the_buffer_is_not_copied() {
    let (mut keyspace, mut output) = (Keyspace::new(), BytesMut::new());
    run(&mut keyspace, at(0), &format!("SET k {}", "v".repeat(300 << 10)));
    let mut reply = ReplyWriter::encoding(&mut output, Protocol::Resp2, 100);
    run_in(&mut keyspace, &mut ChangeLog::default(), at(0), "MGET k k k k", &mut reply);
    assert!(reply.overflowed());
    assert!(output.len() < 512 << 10);
}

#[test]
fn a_failed_command_has_no_changes() {
    let mut keyspace = Keyspace::new();
    run(&mut keyspace, at(0), "SET k v");
    let executed = execute(&mut keyspace, at(0), &arguments("GETEX k EX 0"));
    assert_eq!(executed, Executed { reply: errors::invalid_expire("getex"), changes: Vec::new() });
}

#[test]
fn integers_keep_their_extremes() {
    let mut keyspace = Keyspace::new();
    for number in [i64::MIN, i64::MAX] {
        assert_eq!(run(&mut keyspace, at(0), &format!("INCRBY {number} {number}")), Reply::Integer(number));
        assert_eq!(run(&mut keyspace, at(0), &format!("GET {number}")), Reply::text(number.to_string()));
    }
}

#[test]
fn every_command_is_found_by_its_name_and_has_a_handler() {
    for command in COMMANDS.into_iter().chain(SUBCOMMANDS) {
        let mut arguments = arguments(&command.name.to_uppercase().replace('|', " "));
        let keywords: &[&'static str] = match command.name {
            "bf.reserve" => &["a", "0.1"],
            "bf.insert" => &["a", "ITEMS"],
            "bitop" => &["OR"],
            "blmove" => &["a", "b", "LEFT", "LEFT"],
            "blmpop" => &["0", "1", "a", "LEFT"],
            "bzmpop" => &["0", "1", "a", "MIN"],
            "eval" | "eval_ro" => &["return 1", "0"],
            _ => &[],
        };
        arguments.extend(keywords.iter().copied().map(Bytes::from));
        arguments.resize(command.arity.unsigned_abs() as usize, "1".into());
        assert_eq!(resolve(Args(&arg_list(&arguments))).map(|found| found.name), Some(command.name));
        let reply = execute(&mut Keyspace::new(), at(0), &arguments).reply;
        // Many commands of the data types need a keyword or an existing key. A missing handler panics either way.
        let may_refuse = !command.work.is_replayable || command.work.reaches_further || command.group == "stream";
        assert!(may_refuse || !matches!(reply, Reply::Error(_)), "{}: {reply:?}", command.name);
    }
}

#[test]
fn only_calls_within_one_slot_and_their_limit_have_a_routing_key() {
    let routing_key = |line: &str| {
        let arguments = arguments(line);
        Call::new(Args(&arg_list(&arguments)))?.routing_key().map(|key| String::from_utf8_lossy(key).into_owned())
    };
    assert_eq!(routing_key("MSET {t}a 1 {t}b 2").as_deref(), Some("{t}a"));
    assert_eq!(routing_key("object freq k").as_deref(), Some("k"));
    for line in ["MSET a 1 b 2", "DBSIZE", "SCAN 0", "GET", "PING", &format!("SET k v{}", " NX".repeat(62))] {
        assert_eq!(routing_key(line), None, "{line}");
    }
}
