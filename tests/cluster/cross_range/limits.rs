//! The limits of a cross-range transaction. Each is reported, and leaves no change and no lock.

use super::*;

/// Succeeds only if `a` and `b` are absent and unlocked.
const UNTOUCHED: (&str, &str) = ("MSETNX a 1 b 1;DEL a b", "1 2");

#[test]
fn too_many_keys_and_too_many_bytes_are_refused() {
    let mesh = start(plan(1, 1));
    let client = &mut connect(&mesh, 0);
    let keys: Vec<String> = (0..100_001).map(|number| format!("{{a}}{number}")).collect();
    expect(client, &[("MULTI;SET b 1", "")]);
    let exists: Vec<&str> = ["EXISTS"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    client.ask(&exists).expect("a reply");
    expect_error(client, "EXEC", "at most 100000 keys");
    expect(client, &[UNTOUCHED]);

    let value = "v".repeat(15 << 20);
    client.ask(&["SET", "{a}large", &value]).expect("a reply");
    let copies: String = (0..9).map(|number| format!("COPY {{a}}large {{a}}{number};")).collect();
    expect_error(client, &format!("MULTI;SET b 1;{copies}EXEC"), "at most 128 MiB");
    expect(client, &[UNTOUCHED, ("DBSIZE", "1")]);
}

#[test]
fn the_replies_of_all_ranges_count_toward_one_limit() {
    let mesh = start(plan(1, 1));
    let (client, value) = (&mut connect(&mesh, 0), "v".repeat(15 << 20));
    let keys = ["{a}large", "{b}large", "{c}large"];
    for key in keys {
        client.ask(&["SET", key, &value]).expect("a reply");
    }
    let reads = keys.map(|key| format!("GET {key};").repeat(6)).concat();
    expect_error(client, &format!("MULTI;SET a 1;{reads}EXEC"), "reads at most 256 MiB");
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
    let (client, value) = (&mut connect(&mesh, 0), "v".repeat(100_000));
    expect(client, &[("MSET c 1 d 1", "OK")]);
    let is_refused = |number: &u32| matches!(client.ask(&["SET", &format!("k{number}"), &value]), Ok(Reply::Error(_)));
    (0..1_000).find(is_refused).expect("the memory fills");
    for lines in ["MULTI;DEL c;SET a 1;SET b 1;EXEC", "MSETNX a 1 b 1", "COPY c a", "COPY c a DB 1"] {
        expect_error(client, lines, "OOM");
    }
    expect_error(client, "EVAL \"return(redis.call('MSET','a',1,'b',1))\" 0", "OOM");
    expect(client, &[("MULTI;MGET a b c;EXEC", "[[nil nil 1]]"), ("MULTI;DEL c;DEL d;EXEC", "[1 1]")]);
    expect(client, &[("FLUSHALL", "OK")]);
    crate::mesh::until("there is memory again", PATIENCE, || pipeline(client, UNTOUCHED.0) == UNTOUCHED.1);
}
