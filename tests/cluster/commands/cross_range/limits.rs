//! The limits of a cross-range transaction. Each is reported, and leaves no change and no lock.

use super::*;
use crate::values::Noise;

/// Succeeds only if `a` and `b` are absent and unlocked.
const UNTOUCHED: (&str, &str) = ("MSETNX a 1 b 1;DEL a b", "1 2");

#[test]
#[ignore = "alone: make test-long"]
fn too_many_keys_are_refused() {
    let mesh = start_apart(plan(1, 1));
    let client = &mut connect(&mesh, 0);
    let keys: Vec<String> = (0..=1 << 20).map(|number| format!("{{a}}{number}")).collect();
    expect(client, &[("MULTI;SET b 1", "")]);
    let exists: Vec<&str> = ["EXISTS"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    client.ask(&exists).expect("a reply");
    expect_error(client, "EXEC", "at most 1048576 keys");
    expect(client, &[UNTOUCHED]);
}

#[test]
fn too_many_bytes_are_refused() {
    let mesh = start_apart(plan(1, 1).with("KEYVAL__CLIENT__MEMORY_LIMIT", "128MiB"));
    let client = &mut connect(&mesh, 0);
    // A longer value would be staged, and then counts toward the memory of its range instead.
    let value = "v".repeat(3 << 20);
    client.ask(&["SET", "{a}large", &value]).expect("a reply");
    let copies: String = (0..90).map(|number| format!("COPY {{a}}large copy{number};")).collect();
    expect_error(client, &format!("MULTI;SET b 1;{copies}EXEC"), "client.memory_limit");
    expect(client, &[UNTOUCHED, ("DBSIZE", "1")]);
}

#[test]
fn the_replies_of_all_ranges_count_toward_one_limit() {
    let mesh = start_apart(plan(1, 1).with("KEYVAL__CLIENT__MEMORY_LIMIT", "128MiB"));
    let (client, value) = (&mut connect(&mesh, 0), "v".repeat(15 << 20));
    let keys = ["{a}large", "{b}large", "{c}large"];
    for key in keys {
        client.ask(&["SET", key, &value]).expect("a reply");
    }
    let reads = keys.map(|key| format!("GET {key};").repeat(6)).concat();
    expect_error(client, &format!("MULTI;SET a 1;{reads}EXEC"), "client.memory_limit");
    expect(client, &[UNTOUCHED]);
}

#[test]
fn an_endless_script_is_stopped_while_other_keys_are_served() {
    let mesh = start(plan(1, 1).with("KEYVAL__NODE__WORKERS", "1"));
    let (client, other) = (&mut connect(&mesh, 0), &mut connect(&mesh, 0));
    send(client, "EVAL \"redis.call('MSET','a',1,'b',1) while true do end\" 2 a b").expect("the node reads");
    expect(other, &[("MSETNX c 1 d 1;MGET a b", "1 [nil nil]")]);
    let reply = client.reply().expect("a reply");
    assert!(matches!(&reply, Reply::Error(text) if text.contains("rolled back")), "{reply:?}");
    expect(client, &[UNTOUCHED]);
}

#[test]
fn full_memory_refuses_a_growing_transaction_whole_and_allows_one_that_frees() {
    let mesh = start(plan(1, 1).with("KEYVAL__MEMORY__MAX", "8MiB").with("KEYVAL__NODE__WORKERS", "1"));
    let client = &mut connect(&mesh, 0);
    let value = Noise(100_000);
    expect(client, &[("MSET c 1 d 1", "OK")]);
    let is_refused =
        |number: &u32| matches!(client.ask(&["SET", &format!("k{number}"), &value.to_string()]), Ok(Reply::Error(_)));
    (0..1_000).find(is_refused).expect("the memory fills");
    for lines in ["MULTI;DEL c;SET a 1;SET b 1;EXEC", "MSETNX a 1 b 1", "COPY c a", "COPY c a DB 1"] {
        expect_error(client, lines, "OOM");
    }
    expect_error(client, "EVAL \"return(redis.call('MSET','a',1,'b',1))\" 0", "OOM");
    expect(client, &[("MULTI;MGET a b c;EXEC", "[[nil nil 1]]"), ("MULTI;DEL c;DEL d;EXEC", "[1 1]")]);
    expect(client, &[("FLUSHALL", "OK")]);
    crate::mesh::until("there is memory again", PATIENCE, || pipeline(client, UNTOUCHED.0) == UNTOUCHED.1);
}

/// The keys of a script that runs at a head, and of one that runs on a coordinator.
const PLACES: [&str; 2] = ["1 a", "2 a b"];

#[test]
fn the_settings_and_config_set_limit_scripts_at_heads_and_on_coordinators() {
    let mesh = start_apart(
        plan(2, 1).with("KEYVAL__SCRIPTS__TIME_LIMIT", "300ms").with("KEYVAL__SCRIPTS__MEMORY_LIMIT", "32MiB"),
    );
    let (client, admin) = (&mut connect(&mesh, 0), &mut connect(&mesh, 1));
    let endless = |keys| format!("EVAL \"redis.call('SET','a',1) while true do end\" {keys}");
    let large = |keys| format!("EVAL \"return #('x'):rep(7e7)\" {keys}");
    for keys in PLACES {
        expect_error(client, &endless(keys), "time limit");
        expect_error(client, &large(keys), "32 MiB");
    }
    expect_error(client, &endless(PLACES[0]), "time limit of 300ms");
    expect(admin, &[("CONFIG GET lua-time-limit;CONFIG SET lua-time-limit 400", "[lua-time-limit 300] OK")]);
    expect(client, &[("CONFIG GET busy-* scripts.time*", "[busy-reply-threshold 400 scripts.time_limit 400ms]")]);
    PLACES.into_iter().for_each(|keys| expect_error(client, &endless(keys), "time limit of 400ms"));
    expect(admin, &[("CONFIG SET busy-reply-threshold 0 lua-memory-limit 1gb", "OK")]);
    PLACES.into_iter().for_each(|keys| expect(client, &[(&large(keys), "70000000")]));
    expect(admin, &[("CONFIG SET lua-memory-limit 1mb;CONFIG SET lua-time-limit default", "ERR OK")]);
    expect(client, &[("CONFIG GET lua-time-limit", "[lua-time-limit 300]"), UNTOUCHED]);
}

#[test]
fn script_kill_on_any_node_stops_a_cross_range_script_without_a_time_limit() {
    let mesh = start_apart(plan(2, 1).with("KEYVAL__SCRIPTS__TIME_LIMIT", "0"));
    let client = &mut connect(&mesh, 0);
    let bodies = [
        "while true do end",
        "while true do redis.call('INCR','b') end",
        "string.find(('a'):rep(99), ('.-'):rep(20) .. 'b')",
    ];
    for (number, body) in bodies.into_iter().enumerate() {
        send(client, &format!("EVAL \"redis.call('MSET','a',1,'b',1) do {body} end\" 2 a b")).expect("the node reads");
        let killer = &mut connect(&mesh, number % 2);
        crate::mesh::until("the script counts as long", PATIENCE, || pipeline(killer, "SCRIPT KILL") == "OK");
        let reply = client.reply().expect("a reply");
        assert!(matches!(&reply, Reply::Error(text) if text.contains("killed")), "{reply:?}");
        expect(client, &[UNTOUCHED]);
    }
}

#[test]
fn long_scripts_wait_for_a_thread() {
    let mesh = start(plan(1, 1).with("KEYVAL__NODE__WORKERS", "1").with("KEYVAL__SCRIPTS__TIME_LIMIT", "300ms"));
    let mut clients: Vec<Client> = (0..12).map(|_| connect(&mesh, 0)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        send(client, &format!("EVAL \"while true do end\" 1 key{number}")).expect("the node reads");
    }
    clients.iter_mut().for_each(|client| assert_eq!(receive(client), "ERR"));
}
