//! Blocking commands with a second connection. The templates cover those that find data, time out or fail.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use crate::mesh::Mesh;
use crate::resp::{Connection, Value, command};
use crate::valkey::Valkey;
use crate::{ALL_RANGES, NODES, ONE_RANGE};

const GROUP: &str = "XADD {t}s 1 f v;XGROUP CREATE {t}s g $";
const READ_GROUP: &str = "XREADGROUP GROUP g c BLOCK 0 STREAMS {t}s >";

/// What the second connection sends first, the command that blocks, and what the second connection sends then. `ID` is the client id.
const CASES: &[[&str; 3]] = &[
    ["PING", "BLPOP {t}a {t}b 0", "RPUSH {t}b x y"],
    ["PING", "BRPOP {t}a {t}b 0", "MULTI;RPUSH {t}b x;RPUSH {t}a y z;EXEC"],
    ["PING", "BLPOP {t}a 0", "MULTI;RPUSH {t}a x;DEL {t}a;EXEC;CLIENT UNBLOCK ID"],
    ["PING", "BLPOP {t}a 0", "SET {t}a text;DEL {t}a;ZADD {t}a 1 x;CLIENT UNBLOCK ID ERROR"],
    ["PING", "BLPOP {t}a {t}b 0", "SET {t}a text;RPUSH {t}b x"],
    ["RPUSH {t}b x y", "BLMPOP 0 1 {t}a RIGHT COUNT 5", "RENAME {t}b {t}a"],
    ["RPUSH {t}b y x", "BLPOP {t}a 0", "SORT {t}b ALPHA STORE {t}a"],
    ["PING", "BLMOVE {t}a {t}b LEFT RIGHT 0", "EVAL return(redis.call('RPUSH',KEYS[1],'x','y')) 1 {t}a"],
    ["PING", "BLMOVE {t}a {t}b LEFT RIGHT 0", "CLIENT UNBLOCK ID TIMEOUT"],
    ["SET {t}b text", "BRPOPLPUSH {t}a {t}b 0", "RPUSH {t}a x"],
    ["PING", "BZPOPMIN {t}a {t}b 0", "ZADD {t}b 2 x 1.5 y"],
    ["ZADD {t}b 2 x 1 y", "BZPOPMAX {t}a 0", "COPY {t}b {t}a"],
    ["PING", "BZMPOP 0 2 {t}a {t}b MAX COUNT 2", "ZADD {t}a 1 x 2 y 3 z"],
    ["XADD {t}s 5 f v", "XREAD BLOCK 0 STREAMS {t}a {t}s $ $", "MULTI;XADD {t}s 6 f v;XADD {t}s 7 f v;EXEC"],
    ["XADD {t}s 5 f v", "XREAD BLOCK 0 STREAMS {t}s $", "DEL {t}s;XADD {t}s 5 f v;XADD {t}s 6 f v"],
    ["PING", "XREAD BLOCK 0 STREAMS {t}s +", "XADD {t}s 1 f v"],
    [GROUP, READ_GROUP, "XADD {t}s 2 f v"],
    [GROUP, READ_GROUP, "XGROUP DESTROY {t}s g"],
    [GROUP, READ_GROUP, "SET {t}s text"],
    [GROUP, READ_GROUP, "PEXPIRE {t}s 1"],
    [GROUP, READ_GROUP, "FLUSHALL"],
];

/// Commands that need no second connection.
const ALONE: &[&str] = &[
    "BLMOVE {t}a {t}b LEFT LEFT 0.01;BRPOPLPUSH {t}a {t}b 1e-3;BRPOPLPUSH {t}a {t}b x;BLPOP {t}a 0x0.01",
    "MULTI;BLPOP {t}a 0;BLMOVE {t}a {t}b LEFT LEFT 0;BZMPOP 0 1 {t}a MIN;XREAD BLOCK 0 STREAMS {t}a $;EXEC",
    "MULTI;RPUSH {t}a x y;BRPOP {t}a 0;BRPOPLPUSH {t}a {t}b 0;BLPOP {t}b -1;EXEC",
    "EVAL return(redis.call('BLPOP',KEYS[1],0)) 1 {t}b;EVAL return(redis.call('BLPOP',KEYS[1],0)) 1 {t}b",
    "EVAL return(redis.call('XREAD','BLOCK',0,'STREAMS',KEYS[1],'$')) 1 {t}s",
    "CLIENT UNBLOCK;CLIENT UNBLOCK x;CLIENT UNBLOCK x y;CLIENT UNBLOCK -1;CLIENT UNBLOCK 0 error;CLIENT UNBLOCK 0 x y",
];

fn call_all<S: Read + Write>(connection: &mut Connection<S>, lines: &str) -> Vec<Value> {
    lines.split(';').map(|line| connection.call(line)).collect()
}

/// Every reply of every case, with keys that start with `prefix`.
fn play<S: Read + Write>(
    [waiter, other]: [&mut Connection<S>; 2],
    prefix: &str,
    resp3: bool,
) -> Vec<(String, Vec<Value>)> {
    let with_prefix = |lines: &str| lines.replace(ONE_RANGE, prefix);
    let (id, mut results) = (String::from_utf8_lossy(waiter.call("CLIENT ID").bytes()).into_owned(), Vec::new());
    for case in CASES {
        let [before, blocking, after] = &case.map(with_prefix);
        waiter.reset(resp3);
        let mut replies = call_all(other, before);
        waiter.send(&[command(blocking)]);
        let start = Instant::now();
        while !String::from_utf8_lossy(other.call("INFO clients").bytes()).contains("blocked_clients:1") {
            assert!(start.elapsed() < Duration::from_secs(30), "{blocking} does not block");
        }
        replies.extend(call_all(other, &after.replace("ID", &id)));
        replies.push(waiter.receive(&command(blocking)));
        replies.extend(call_all(other, &with_prefix("LRANGE {t}a 0 -1;LRANGE {t}b 0 -1;XPENDING {t}s g")));
        results.push((format!("{blocking}; {after}"), replies));
    }
    results.extend(ALONE.iter().map(|lines| (lines.to_string(), call_all(waiter, &with_prefix(lines)))));
    results
}

#[test]
fn blocked_clients_get_the_replies_of_valkey() {
    compare(ONE_RANGE);
}

#[test]
fn clients_blocked_on_several_ranges_get_the_replies_of_valkey() {
    compare(ALL_RANGES);
}

fn compare(prefix: &str) {
    let Some(mut valkey) = Valkey::start() else { return };
    let (mesh, mut other) = (Mesh::start(NODES), valkey.connect());
    for (node, resp3) in (0..NODES).flat_map(|node| [(node, false), (node, true)]) {
        let theirs = play([&mut valkey.connection, &mut other], prefix, resp3);
        let ours = play([&mut mesh.connect(node), &mut mesh.connect(node)], prefix, resp3);
        ours.into_iter().zip(theirs).for_each(|(ours, theirs)| assert_eq!(ours, theirs, "node {node}, RESP3 {resp3}"));
    }
    mesh.verify();
}
