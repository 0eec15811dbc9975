//! Data of every type, and transactions that change it in a repeatable way.

use std::ops::Range;
use std::time::Duration;

use keyval_client::Client;
use keyval_messages::client::Reply;

use crate::mesh::{Mesh, Plan, until};

const RANGES: usize = 16;
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Counts the rounds.
pub const ROUND_KEY: &str = "{t}round";

/// A round adds and removes this many elements, which is enough for a tombstone.
const RUN: usize = 1_200;

pub fn plan(nodes: usize) -> Plan {
    Plan::of(nodes, nodes.min(2) as u8).without_learning().with("KEYVAL__MESH__RANGES", &RANGES.to_string())
}

pub fn start(plan: Plan) -> Mesh {
    let nodes = plan.nodes;
    let mesh = Mesh::of(plan);
    mesh.until_well(0, nodes, PATIENCE);
    mesh
}

pub fn connect(mesh: &Mesh) -> Client {
    Client::connect(&mesh.nodes[0].client, None, PATIENCE).expect("a connection")
}

/// Runs commands that `;` separates, and returns the last reply. None may fail.
#[track_caller]
pub fn run(client: &mut Client, script: &str) -> Reply {
    let mut reply = Reply::Null;
    for line in script.split(';') {
        let arguments: Vec<&str> = line.split_whitespace().collect();
        reply = client.call(&arguments).unwrap_or_else(|error| panic!("{line:.80}: {error}"));
    }
    reply
}

/// A pattern once for each number, which takes the place of `#`.
pub fn repeat(pattern: &str, numbers: Range<usize>) -> String {
    numbers.map(|number| format!(" {}", pattern.replace('#', &number.to_string()))).collect()
}

/// Writes keys of all types, small and large.
pub fn fill(client: &mut Client) {
    run(client, &format!("MSET{}", repeat("string:# #", 0..200)));
    run(client, "SET expiring v PXAT 4102444800000;SETBIT bits 900000 1;PFADD counted a b c");
    run(client, "SETRANGE {t}text 50000 end;SETRANGE {t}text 7 start");
    run(client, "RPUSH list a b;SADD set a b;ZADD zset 1 a;HSET hash a 1 b 2");
    run(client, "HPEXPIREAT hash 4102444800000 FIELDS 1 a");
    run(client, &format!("SADD large-set{0};HSET large-hash{0}", repeat("e#", 0..2_000)));
    run(client, "XADD stream 1-0 a 1;XGROUP CREATE stream g 0;XREADGROUP GROUP g c STREAMS stream >");
    // This builds a time index.
    run(client, "XADD stream 2-0 a 2;XREADGROUP GROUP g c CLAIM 3600000 STREAMS stream >");
    run(client, &format!("RPUSH {{t}}list{};ZADD {{t}}zset{}", repeat("#", 0..RUN), repeat("-# first#", 1..RUN + 1)));
    run(client, "SELECT 3;SET pinned v;RPUSH pinned-list a;SELECT 0");
    run(client, "XADD jobs IDMP producer first * a 1;XGROUP CREATE jobs g 0");
    run(client, "XADD jobs 9000000000000-0 a 2;XREADGROUP GROUP g c STREAMS jobs >");
    run(client, "XNACK jobs g FAIL IDS 1 9000000000000-0");
    run(client, r#"JSON.SET document $ {"a":[1,2.5,"x"]};BF.ADD small-filter a"#);
    run(client, &format!(r#"JSON.SET {{t}}document $ {{"a":[{}0]}}"#, repeat("#,", 0..3_000).replace(' ', "")));
    // A mirror takes several pages for this filter.
    run(client, "BF.RESERVE {t}seen 0.001 300000");
    for first in (0..1_000).step_by(100) {
        run(client, &format!("BF.MADD {{t}}seen{}", repeat("item#", first..first + 100)));
    }
}

/// Moves some of the strings into a key group.
pub fn add_group(mesh: &Mesh) {
    let order = ["MESH", "GROUP", "ADD", "some", "PREFIX", "string:1"];
    let text = |command: &[&str]| mesh.ask(0, command).expect("a reply").text();
    until("the order is accepted", PATIENCE, || text(&order).is_some());
    until("the keys have moved", PATIENCE, || {
        text(&["MESH", "GROUP", "LIST"]).is_some_and(|it| it.contains("settled"))
    });
}

/// Runs the transaction of this number, from 1 on.
pub fn play_round(client: &mut Client, round: usize) {
    let mut script = format!("MULTI;SET {ROUND_KEY} {round};SETRANGE {{t}}text {} {round}", round * 997 % 60_000);
    // This clones a large collection, and drops the one of the round before.
    script += ";COPY {t}list {t}copy REPLACE";
    let numbers = round * RUN..(round + 1) * RUN;
    // A member returns while the sweep may still have to delete it.
    let members: String = numbers.clone().map(|number| format!(" {number} m{}", number % (2 * RUN + 7))).collect();
    script += &format!(";RPUSH {{t}}list{};LTRIM {{t}}list {RUN} -1;LPUSH {{t}}list {round}", repeat("#", numbers));
    let expiry = 4_102_444_800_000 + round;
    script += &format!(";HSETEX {{t}}hash PXAT {expiry} FIELDS 1 f{round} {round};HDEL {{t}}hash f{}", round / 2);
    script += &format!(";ZADD {{t}}zset{members};ZREMRANGEBYRANK {{t}}zset 0 {}", RUN - 2);
    script += &format!(";BF.MADD {{t}}seen a{round} b{round};JSON.ARRAPPEND {{t}}document $.a {round}");
    let Reply::Array(replies) = run(client, &format!("{script};EXEC")) else { panic!("round {round} has not run") };
    assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "{replies:?}");
    // This changes no value, but leaves the records of a cross-range transaction in a spread mesh.
    run(client, &format!("MSET{}", repeat("string:# #", 0..20)));
}
