//! What libraries expect of scripts and transactions: a precise `TIME`, a dependable script cache, and server commands inside both.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::Client;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, expect, plan, show, start};

const PATIENCE: Duration = Duration::from_secs(60);

/// A database, and two keys that lie in one range, in two ranges, and in a pinned database.
const PLACES: [(usize, &str); 3] = [(0, "{t}a {t}b"), (0, "a b"), (1, "a b")];

/// The SHA-1 of `return(1)`.
const SHA: &str = "930269f31393d0be681588b6ab08dccee7d6bb67";

fn client(mesh: &Mesh, node: usize, database: usize) -> Client {
    connect(&mesh.nodes[node].client, database)
}

/// Sends the commands in one write, and returns their replies.
fn pipeline(client: &mut Client, lines: &[String]) -> Vec<String> {
    client.send_lines(lines).expect("the node reads");
    lines.iter().map(|_| show(client.reply().expect("a reply"))).collect()
}

/// Sends the commands, which `;` separates, as a transaction in one write. Returns the reply to `EXEC`.
fn exec(client: &mut Client, commands: &str) -> String {
    let lines: Vec<String> = format!("MULTI;{commands};EXEC").split(';').map(String::from).collect();
    pipeline(client, &lines).pop().expect("a reply")
}

#[test]
fn a_sliding_window_limiter_admits_exactly_its_limit() {
    const LIMITER: &str = "redis.call('get',KEYS[2]);if(redis.call('zcard',KEYS[1])>=100)then\treturn(0)end;\
                           redis.call('zadd',KEYS[1],0,table.concat(redis.call('time'),':'));return(1)";
    let mesh = start(plan(2, 2));
    for (database, keys) in PLACES {
        let replies = pipeline(&mut client(&mesh, 0, database), &vec![format!("EVAL {LIMITER} 2 {keys}"); 200]);
        assert_eq!(replies.iter().filter(|reply| *reply == "1").count(), 100, "{database} {keys}: {replies:?}");
    }
    let client = &mut client(&mesh, 0, 0);
    expect(client, &[("EVAL return(redis.call('time')[2]==redis.call('time')[2]) 0", "1")]);
    assert!((0..20).any(|_| !ask(client, "TIME").ends_with("000]")));
}

#[test]
fn loading_a_known_script_needs_no_commander() {
    let mesh = start(plan(3, 2));
    let survivor = &mut client(&mesh, 0, 0);
    expect(survivor, &[("SCRIPT LOAD return(1)", SHA)]);
    mesh.kill(1);
    mesh.kill(2);
    let replies = pipeline(survivor, &vec!["SCRIPT LOAD return(1)".to_owned(); 500]);
    assert_eq!(replies.into_iter().collect::<BTreeSet<_>>(), BTreeSet::from([SHA.to_owned()]));
}

#[test]
fn a_script_in_use_outlasts_the_generated_scripts_of_another_program() {
    let mesh = start(plan(2, 2));
    let [mut steady, mut generator] = [0, 1].map(|node| client(&mesh, node, 0));
    let (evalsha, exists) = (format!("EVALSHA {SHA} 1 k"), format!("SCRIPT EXISTS {SHA}"));
    expect(&mut steady, &[("EVAL return(1) 1 k", "1")]);
    until("the script is committed", PATIENCE, || ask(&mut generator, &exists) == "[1]");
    for round in 0..12 {
        expect(&mut steady, &[(&evalsha, "1")]);
        let generated: Vec<String> = (0..50).map(|number| format!("EVAL return({round}.{number:02}) 1 k")).collect();
        pipeline(&mut generator, &generated);
        let last = ask(&mut generator, &format!("EVAL return(redis.sha1hex(ARGV[1])) 0 return({round}.49)"));
        until("they are committed", PATIENCE, || ask(&mut steady, &format!("SCRIPT EXISTS {last}")) == "[1]");
    }
    expect(&mut steady, &[(&evalsha, "1")]);
    // Together these exceed the quota of `SCRIPT LOAD`.
    for number in 0..6 {
        let reply = ask(&mut generator, &format!("SCRIPT LOAD return({number})--{}", "x".repeat(800_000)));
        assert!(!reply.starts_with('-'), "{reply}");
    }
    expect(&mut steady, &[(&evalsha, "1")]);
}

#[test]
fn a_transaction_loads_scripts_sets_parameters_and_flushes() {
    let mesh = start(plan(2, 2));
    for (hz, (database, keys)) in (20..).zip(PLACES) {
        let (client, other) = (&mut client(&mesh, 0, database), &mut client(&mesh, 1, 2));
        let commands = format!("SCRIPT LOAD return(1);EVALSHA {SHA} 2 {keys};SCRIPT EXISTS {SHA};SCRIPT FLUSH");
        assert_eq!(exec(client, &commands), format!("[{SHA} 1 [1] OK]"));
        assert_eq!(exec(client, &format!("CONFIG SET hz {hz};DEL {keys};CONFIG GET hz")), format!("[OK 0 [hz {hz}]]"));
        assert_eq!(exec(client, &format!("SCRIPT EXISTS {SHA};PING")), "[[0] PONG]");
        expect(client, &[("WATCH w", "OK"), ("SET w 1", "OK")]);
        assert_eq!(exec(client, "CONFIG SET hz 99;SCRIPT LOAD return(1)"), "nil");
        expect(other, &[("CONFIG GET hz", &format!("[hz {hz}]")), (&format!("SCRIPT EXISTS {SHA}"), "[0]")]);
        expect(other, &[("SET gone 1", "OK")]);
        assert_eq!(exec(client, "SET before 1;FLUSHALL;SET after 1"), "[OK OK OK]");
        expect(client, &[("KEYS *", "[after]")]);
        expect(other, &[("DBSIZE", "0")]);
    }
}

#[test]
fn a_transaction_subscribes_with_the_replies_of_valkey() {
    let mesh = start(plan(2, 2));
    let publisher = &mut client(&mesh, 1, 0);
    for (number, (database, keys)) in PLACES.into_iter().enumerate() {
        let subscriber = &mut client(&mesh, 0, database);
        let reply = exec(subscriber, &format!("EXISTS {keys};SUBSCRIBE first news{number}"));
        assert_eq!(reply, "[0 [subscribe first 1]]");
        expect(publisher, &[(&format!("PUBLISH news{number} hello"), "1")]);
        let pushes = [(); 2].map(|()| show(subscriber.reply().expect("a push")));
        assert_eq!(pushes, [format!("[subscribe news{number} 2]"), format!("[message news{number} hello]")]);
    }
    assert_eq!(exec(publisher, "PSUBSCRIBE p*;PUNSUBSCRIBE"), "[[psubscribe p* 1] [punsubscribe p* 0]]");
    expect(publisher, &[("PING", "PONG")]);
}

#[test]
fn a_script_calls_pubsub_info_and_wait() {
    let mesh = start(plan(2, 2));
    let subscriber = &mut client(&mesh, 1, 0);
    expect(subscriber, &[("SUBSCRIBE news", "[subscribe news 1]")]);
    for (database, keys) in PLACES {
        let client = &mut client(&mesh, 0, database);
        let mut call =
            |command: &str| ask(client, &format!("EVAL return(redis.pcall(unpack(ARGV))) 2 {keys} {command}"));
        assert_eq!(call("PUBSUB NUMSUB news"), "[news 1]");
        assert!(call("INFO server").contains("redis_version:"));
        until("every range has two replicas", PATIENCE, || call("WAIT 1 0") == "1");
        assert!(call("CONFIG GET hz").contains("not allowed from script"));
    }
}
