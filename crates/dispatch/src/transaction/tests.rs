//! The connection's side of a transaction, with the head's replies given by hand.

use super::*;
use crate::{KeyMap, resolve};
use keyval_messages::response::Rejection;
use keyval_types::{Address, RangeId};

const LAYOUT: Layout = Layout { map: KeyMap::Sharded(16), sharded: 16, total: 17, database: Database::ZERO };
/// The cluster port, which has no coordinator.
const SHARDED: Routing<'_> = Routing { layout: LAYOUT, dictionary: None, is_from_client_port: false };
const PINNED: Routing<'_> = Routing { layout: Layout { map: KeyMap::Pinned(RangeId(16)), ..LAYOUT }, ..SHARDED };
const COORDINATED: Routing<'_> = Routing { is_from_client_port: true, ..SHARDED };

/// Sends the commands, which `;` separates, and returns the step for the last.
fn send(transaction: &mut Transaction, routing: &Routing<'_>, lines: &str) -> Step {
    let step = |line: &str| {
        let arguments: CommandArgsVec = line.split_whitespace().map(|word| Bytes::from(word.to_owned())).collect();
        match resolve(&arguments) {
            Ok(spec) => transaction.step(spec, arguments, routing),
            Err(error) => Step::Reply(transaction.refuse(&arguments, error)),
        }
    };
    lines.split(';').map(step).collect::<Vec<_>>().pop().expect("a command")
}

fn watch(transaction: &mut Transaction, routing: &Routing<'_>, keys: &str, from_head: Reply) -> Reply {
    let Step::Await(_, continuation) = send(transaction, routing, &format!("WATCH {keys}")) else { panic!("not sent") };
    transaction.resume(continuation, from_head, |_, _| unreachable!("WATCH runs no command"))
}

fn text(request: &RangeRequest) -> String {
    request.words.iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_error(step: Step, prefix: &str) {
    assert!(matches!(&step, Step::Reply(Reply::Error(text)) if text.starts_with(prefix)), "{step:?}");
}

#[test]
fn exec_is_one_request_that_is_a_write_only_if_a_command_is() {
    for (commands, words, write) in [("GET a", "2 GET a", false), ("GET a; DEL {a}b", "2 GET a 2 DEL {a}b", true)] {
        let step = send(&mut Transaction::default(), &SHARDED, &format!("MULTI; {commands}; EXEC"));
        let Step::Forward(request) = step else { panic!("{step:?}") };
        assert_eq!((text(&request), request.write), (format!("EXEC a 0 {words}"), write));
        assert_eq!(request.to.id(), SHARDED.layout.map.range_of(b"a"));
    }
}

#[test]
fn a_refused_command_aborts_the_transaction() {
    for refused in ["NOSUCH", "GET", "MULTI", "WATCH a", "MSET a 1 b 2", "SELECT 1", "MESH STATUS"] {
        let mut transaction = Transaction::default();
        assert!(matches!(send(&mut transaction, &SHARDED, &format!("MULTI; {refused}")), Step::Reply(Reply::Error(_))));
        assert_error(send(&mut transaction, &SHARDED, "SET a 1; EXEC"), "EXECABORT");
        assert!(!transaction.is_open());
    }
}

#[test]
fn only_a_transaction_that_spans_ranges_or_databases_goes_to_the_coordinator() {
    let range =
        |commands: &str| match send(&mut Transaction::default(), &COORDINATED, &format!("MULTI; {commands}; EXEC")) {
            Step::Forward(request) | Step::Await(request, _) => request.to.id(),
            step => panic!("{step:?}"),
        };
    for commands in
        ["SET a 1; SET b 2", "MSET a 1 b 2", "DBSIZE", "KEYS *", "SELECT 1; GET a", "MOVE a 1", "SORT a BY w*"]
    {
        assert_eq!(range(commands), Address::Coordinator(Database::ZERO).id(), "{commands}");
    }
    for commands in ["SET a 1; SET {a}b 2", "SELECT 0; GET a", "PUBLISH b m; GET a", "SORT a BY {a}*"] {
        assert_eq!(range(commands), LAYOUT.map.range_of(b"a"), "{commands}");
    }
}

#[test]
fn watched_keys_are_released_only_after_the_coordinator_has_checked_them() {
    let mut transaction = Transaction::default();
    let Step::AwaitAll(requests, continuation) = send(&mut transaction, &COORDINATED, "WATCH a b") else {
        panic!("not split")
    };
    let tokens = Reply::Array(vec![Reply::text("1-1"); requests.len()]);
    assert_eq!(transaction.resume(continuation, tokens, |_, _| unreachable!()), Reply::ok());
    let Step::Await(_, continuation) = send(&mut transaction, &COORDINATED, "MULTI; GET a; EXEC") else {
        panic!("not sent")
    };
    assert!(transaction.take_releases().is_empty());
    assert_eq!(transaction.resume(continuation, Reply::NullArray, |_, _| unreachable!()), Reply::NullArray);
    assert_eq!(transaction.take_releases().len(), 2);
}

#[test]
fn keys_of_several_slots_need_a_pinned_database_without_a_coordinator() {
    let lines = "MULTI; SET a 1; SET b 2; EXEC";
    assert_error(send(&mut Transaction::default(), &SHARDED, lines), "CROSSSLOT");
    assert!(matches!(send(&mut Transaction::default(), &PINNED, lines), Step::Forward(_)));
    assert!(matches!(send(&mut Transaction::default(), &PINNED, "MULTI; KEYS *; FLUSHDB; EXEC"), Step::Forward(_)));
}

#[test]
fn connection_commands_run_only_after_the_head_has_run_the_rest() {
    let run = |spec: &'static Spec, _: &[Bytes]| Reply::text(spec.name);
    let joined = Reply::Array(vec![Reply::text("ping"), Reply::Integer(1), Reply::ok(), Reply::Integer(2)]);
    let from_head = Reply::Array(vec![Reply::Integer(1), Reply::Integer(2)]);
    for (from_head, expected) in [(from_head, joined), (errors::uncertain(), errors::uncertain())] {
        let mut transaction = Transaction::default();
        let step = send(&mut transaction, &SHARDED, "MULTI; PING; INCR a; UNWATCH; INCR a; EXEC");
        let Step::Await(_, continuation) = step else { panic!("{step:?}") };
        assert_eq!(transaction.resume(continuation, from_head, run), expected);
    }
}

#[test]
fn exec_carries_the_first_token_of_each_watched_key() {
    let mut transaction = Transaction::default();
    assert_eq!(watch(&mut transaction, &PINNED, "a a", Reply::text("1-5")), Reply::ok());
    watch(&mut transaction, &PINNED, "a b", Reply::text("1-9"));
    let Step::Forward(request) = send(&mut transaction, &PINNED, "MULTI; EXEC") else { panic!("not sent") };
    assert_eq!(text(&request), "EXEC a 2 a 1-5 b 1-9");
    assert_eq!((transaction.memory(), transaction.take_releases()), (0, Vec::new()));
}

#[test]
fn keys_are_released_when_no_exec_carries_them() {
    for lines in ["UNWATCH", "MULTI; DISCARD", "MULTI; NOSUCH; EXEC", "MULTI; GET b; EXEC", "MULTI; EXEC now"] {
        let mut transaction = Transaction::default();
        watch(&mut transaction, &SHARDED, "a", Reply::text("1-5"));
        assert!(matches!(send(&mut transaction, &SHARDED, lines), Step::Reply(_)));
        assert_eq!(transaction.take_releases().iter().map(text).collect::<Vec<_>>(), ["UNWATCH a 1-5"], "{lines}");
    }
}

#[test]
fn a_watch_that_timed_out_aborts_unless_it_is_repeated() {
    let mut transaction = Transaction::default();
    assert_eq!(watch(&mut transaction, &SHARDED, "a", errors::try_again()), errors::try_again());
    assert!(matches!(send(&mut transaction, &SHARDED, "MULTI; SET a 1; EXEC"), Step::Reply(Reply::NullArray)));
    watch(&mut transaction, &SHARDED, "a", errors::try_again());
    watch(&mut transaction, &SHARDED, "a", Reply::text("1-5"));
    assert!(matches!(send(&mut transaction, &SHARDED, "MULTI; SET a 1; EXEC"), Step::Forward(_)));
}

#[test]
fn a_key_watched_in_another_database_aborts() {
    let mut transaction = Transaction::default();
    watch(&mut transaction, &SHARDED, "a", Reply::text("1-5"));
    assert_error(send(&mut transaction, &PINNED, "MULTI; SET a 1; EXEC"), "EXECABORT");
}

#[test]
fn the_queue_and_the_watched_keys_are_bounded() {
    let mut transaction = Transaction::default();
    let keys: Vec<String> = (0..100_000).map(|key| key.to_string()).collect();
    assert_error(send(&mut transaction, &PINNED, &format!("WATCH {}", keys.join(" "))), "ERR too many watched keys");
    assert_eq!(watch(&mut transaction, &PINNED, &keys[..20_000].join(" "), Reply::text("1-5")), Reply::ok());
    send(&mut transaction, &PINNED, "UNWATCH;MULTI");
    let push: CommandArgsVec = ["RPUSH", "k"].into_iter().chain(["v"; 1_022]).map(Bytes::from).collect();
    let spec = resolve(&push).expect("a command");
    let is_queued = |step: &Step| matches!(step, Step::Reply(Reply::Simple(_)));
    let mut steps = (0..5_000).map(|index| (index, transaction.step(spec, push.clone(), &PINNED)));
    let (queued, refusal) = steps.find(|(_, step)| !is_queued(step)).expect("a refusal");
    assert_eq!(queued, queue::MAX_RUNNING_BYTES / (1_024 * 129 + 4));
    assert_error(refusal, "ERR the transaction is too large");
    assert_eq!(transaction.memory(), 0);
    assert_error(send(&mut transaction, &PINNED, "EXEC"), "EXECABORT");
}

#[test]
fn the_number_of_queued_commands_is_not_limited() {
    let mut transaction = Transaction::default();
    send(&mut transaction, &PINNED, &format!("MULTI{}", ";PING".repeat(150_000)));
    assert_eq!(transaction.queued(), Some(150_000));
}

#[test]
fn a_relocated_watch_fails_its_exec_and_fetches_the_keys() {
    let mut transaction = Transaction::default();
    let Step::Await(_, mut continuation) = send(&mut transaction, &COORDINATED, "WATCH a") else { panic!("not sent") };
    note_relocated(&mut continuation, 0);
    assert_eq!(transaction.resume(continuation, Rejection::Relocated.error(), |_, _| unreachable!()), Reply::ok());
    let [fetch] = &transaction.take_releases()[..] else { panic!("not one request") };
    assert_eq!(
        (fetch.to.id(), text(fetch).as_str()),
        (Address::Coordinator(Database::ZERO).id(), "EXEC  0 2 EXISTS a")
    );
    assert!(fetch.write);
    assert!(matches!(send(&mut transaction, &COORDINATED, "MULTI; SET a 1; EXEC"), Step::Reply(Reply::NullArray)));
}

#[test]
fn repeating_a_relocated_watch_does_not_hide_the_changes_in_between() {
    let mut transaction = Transaction::default();
    let Step::Await(_, mut continuation) = send(&mut transaction, &COORDINATED, "WATCH a") else { panic!("not sent") };
    note_relocated(&mut continuation, 0);
    assert_eq!(transaction.resume(continuation, Rejection::Relocated.error(), |_, _| unreachable!()), Reply::ok());
    assert_eq!(watch(&mut transaction, &COORDINATED, "a", Reply::text("1-5")), Reply::ok());
    assert!(matches!(send(&mut transaction, &COORDINATED, "MULTI; SET a 1; EXEC"), Step::Reply(Reply::NullArray)));

    watch(&mut transaction, &COORDINATED, "a", Reply::text("1-6"));
    assert!(matches!(send(&mut transaction, &COORDINATED, "MULTI; SET a 1; EXEC"), Step::Forward(_)));
}

#[test]
fn flushall_goes_to_the_coordinator_from_every_database() {
    let pinned = Routing { is_from_client_port: true, ..PINNED };
    for routing in [COORDINATED, pinned, PINNED] {
        let step = send(&mut Transaction::default(), &routing, "MULTI; FLUSHALL; EXEC");
        assert!(matches!(&step, Step::Await(request, _) if request.to.range().is_none()), "{step:?}");
    }
}
