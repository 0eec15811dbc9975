//! A script may fail with the words of any error on which the mesh acts. It runs once, its client gets the error unchanged, and the
//! commands behind it run.

use keyval_engine::commands::errors;
use keyval_engine::commands::signal::error_text;
use keyval_messages::response::Rejection;

use crate::client::{Client, Reply};
use crate::commands::cross_range::{connect, plan, start};

/// Increments all its keys, and fails with its argument.
const BODY: &str = "for _, key in ipairs(KEYS) do redis.call('incr', key) end return {err = ARGV[1]}";

/// Enough keys that some are on each node, and on each of its workers.
const KEYS: usize = 12;

/// The errors on which the mesh acts.
fn signals() -> Vec<String> {
    let replies = [
        Rejection::Relocated.error(),
        Rejection::Stale.error(),
        Rejection::Oversized.error(),
        Rejection::Escaped.error(),
        errors::try_again(),
        errors::behind_refused(),
        errors::database_moved(),
        errors::joining(),
        errors::uncertain(),
        errors::cross_slot(),
    ];
    let mut texts: Vec<String> = replies.iter().filter_map(error_text).map(String::from).collect();
    texts.extend(["MOVED 1 localhost:1".into(), "NOSCRIPT No matching script.".into()]);
    texts
}

/// Sends the commands in one write.
fn pipeline(client: &mut Client, commands: &[&[&str]]) -> Vec<Reply> {
    let bulks = |command: &[&str]| command.iter().map(|it| format!("${}\r\n{it}\r\n", it.len())).collect::<String>();
    let bytes: String = commands.iter().map(|command| format!("*{}\r\n{}", command.len(), bulks(command))).collect();
    client.raw(bytes.as_bytes()).expect("the node runs");
    commands.iter().map(|_| client.reply().expect("a reply")).collect()
}

/// Runs a command that increments `key` and fails with `text`, alone and then in the middle of a pipeline.
#[track_caller]
fn assert_fails_once(client: &mut Client, command: &[&str], key: &str, text: &str) {
    let error = || Reply::Error(text.into());
    client.ask(&["SET", key, "0"]).expect("a reply");
    assert_eq!(client.ask(command).expect("a reply"), error(), "{command:?}");
    let replies = pipeline(client, &[&["INCR", key], command, &["INCR", key], &["INCR", key]]);
    assert_eq!(replies, [Reply::Integer(2), error(), Reply::Integer(4), Reply::Integer(5)], "{command:?}");
    assert_eq!(client.ask(&["INCR", key]).expect("a reply"), Reply::Integer(6), "{command:?}");
}

#[test]
fn no_error_of_a_script_steers_a_command_on_any_route() {
    let mesh = start(plan(3, 2).spread());
    let client = &mut connect(&mesh, 0);
    let sha = client.ask(&["SCRIPT", "LOAD", BODY]).expect("a reply").text().expect("a SHA-1");
    let library = format!("#!lua name=failing\nredis.register_function('fail', function(KEYS, ARGV) {BODY} end)");
    assert_eq!(client.ask(&["FUNCTION", "LOAD", &library]).expect("a reply").text().as_deref(), Some("failing"));
    let escaping = format!("for key = 1, 20 do redis.call('get', key) end {BODY}");
    // The memory exceeds a worker's limit, so the script gets a thread.
    let long = format!("local large = ('x'):rep(2e7) {BODY}");

    for text in &signals() {
        for number in 0..KEYS {
            // A script that has succeeded on a key with a hash tag bypasses the router from then on.
            let key = &format!("{{{number}}}");
            for name in [["EVALSHA", &sha], ["FCALL", "fail"]] {
                pipeline(client, &[&[name[0], name[1], "1", key]]);
                assert_fails_once(client, &[name[0], name[1], "1", key, text], key, text);
            }
        }
        assert_fails_once(client, &["EVAL", BODY, "1", "routed", text], "routed", text);
        assert_fails_once(client, &["EVAL", BODY, "3", "a", "b", "c", text], "a", text);
        assert_fails_once(client, &["EVAL", &escaping, "1", "a", text], "a", text);
        assert_fails_once(client, &["EVAL", &long, "1", "a", text], "a", text);

        for other in ["a", "b"] {
            let script = ["EVALSHA", &sha, "1", "a", text];
            let commands: [&[&str]; 6] =
                [&["SET", "a", "0"], &["MULTI"], &script, &["SET", other, "1"], &["EXEC"], &["INCR", "a"]];
            let results = Reply::Array(vec![Reply::Error(text.clone()), Reply::Simple("OK".into())]);
            assert_eq!(pipeline(client, &commands)[4..], [results, Reply::Integer(2)], "{text}");
        }
    }
}

#[test]
fn an_error_that_resembles_a_signal_is_counted_as_an_error() {
    let mesh = start(plan(2, 2));
    let client = &mut connect(&mesh, 0);
    let sha = client.ask(&["SCRIPT", "LOAD", BODY]).expect("a reply").text().expect("a SHA-1");
    for number in 0..KEYS {
        let key = &format!("{{{number}}}");
        let failing = ["EVALSHA", &sha, "1", key, "MOVED nowhere"];
        pipeline(client, &[&["EVALSHA", &sha, "1", key]]);
        pipeline(client, &[&failing]);
        pipeline(client, &[&["MULTI"], &failing, &["EXEC"]]);
    }
    let info = client.ask(&["INFO", "errorstats", "commandstats"]).expect("a reply").text().expect("a text");
    assert!(info.contains(&format!("errorstat_MOVED:count={}\r", 2 * KEYS)), "{info}");
    let calls = info.lines().find(|line| line.starts_with("cmdstat_evalsha:")).expect("the command has run");
    assert!(calls.contains(&format!("rejected_calls=0,failed_calls={}", 2 * KEYS)), "{calls}");
}
