//! Commands that the client port forwards in batches get the replies that their head would give.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::client::Reply;
use crate::mesh::Mesh;
use crate::observing::statistics::{keys_headed_by, pipeline, settled_mesh};
use crate::placement::pinned::{connect, expect, plan, start};

const PATIENCE: Duration = Duration::from_secs(60);

/// The bytes of the replies to a pipeline, on a connection with this protocol version.
fn raw_replies(address: &str, protocol: u8, lines: &[String]) -> String {
    let encode = |line: &str| {
        let arguments: Vec<String> = line.split(' ').map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
        format!("*{}\r\n{}", arguments.len(), arguments.concat())
    };
    let commands: Vec<String> = lines.iter().map(|line| encode(line)).collect();
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    let input = format!("HELLO {protocol}\r\nECHO start\r\n{}QUIT\r\n", commands.concat());
    stream.write_all(input.as_bytes()).expect("sent");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("replies");
    replies.split_once("start\r\n").expect("the echo").1.to_owned()
}

#[test]
fn replies_have_the_bytes_that_the_head_sends_in_both_protocols() {
    let mesh = settled_mesh();
    let script = [
        "HSET # field 1",
        "HINCRBYFLOAT # field 0.5",
        "INCR #",
        "HGETALL #",
        "DEL #",
        "GET {#}missing",
        "ZADD # 1.5 a 2 b",
        "ZPOPMIN # 2",
        "SADD # a",
        "SPOP # 1",
        "LPOP {#}missing 2",
        "EVAL return{1,KEYS[1]} 1 #",
    ];
    let keys = keys_headed_by(&mesh, 1);
    let lines: Vec<String> = script.iter().flat_map(|line| keys.iter().map(|key| line.replace('#', key))).collect();
    let [resp2, resp3] = [2, 3].map(|protocol| {
        let forwarded = raw_replies(&mesh.nodes[0].client, protocol, &lines);
        assert_eq!(forwarded, raw_replies(&mesh.nodes[1].client, protocol, &lines), "RESP{protocol}");
        forwarded
    });
    assert!(resp2.contains("$-1\r\n") && resp2.contains("-WRONGTYPE "), "{resp2}");
    assert!(resp3.contains("%1\r\n") && resp3.contains("~1\r\n") && resp3.contains(",1.5\r\n"), "{resp3}");
}

#[test]
fn replies_beyond_the_limit_of_a_batch_all_arrive() {
    let mesh = settled_mesh();
    let (keys, mut client) = (keys_headed_by(&mesh, 1), connect(&mesh.nodes[0].client, 0));
    let value = |key: &str| key.repeat(200_000 / key.len());
    pipeline(&mut client, keys.iter().map(|key| format!("SET {key} {}", value(key))));
    let expected: Vec<Reply> = keys.iter().map(|key| Reply::Bulk(value(key))).collect();
    for command in ["GET", "GETDEL"] {
        assert!(pipeline(&mut client, keys.iter().map(|key| format!("{command} {key}"))) == expected, "{command}");
    }
    assert!(pipeline(&mut client, keys.iter().map(|key| format!("GET {key}"))).iter().all(|it| *it == Reply::Null));
}

#[test]
fn a_forbidden_command_in_a_pipeline_is_not_forwarded() {
    let mesh = settled_mesh();
    let (keys, mut client) = (keys_headed_by(&mesh, 1), connect(&mesh.nodes[0].client, 0));
    expect(&mut client, &[("ACL SETUSER reader on >secret ~* +get", "OK"), ("AUTH reader secret", "OK")]);
    let reads = || keys.iter().map(|key| format!("GET {key}"));
    let mut replies = pipeline(&mut client, reads().chain([format!("SET {} 1", keys[0])]).chain(reads()));
    assert!(matches!(replies.remove(keys.len()), Reply::Error(text) if text.starts_with("NOPERM ")));
    assert!(replies.iter().all(|reply| *reply == Reply::Null), "{replies:?}");
}

/// Increments counters in pipelines, with `fault` while some of them are in flight. Every increment gets its reply.
fn count_through(mesh: &Mesh, fault: impl Fn()) {
    const KEYS: i64 = 40;
    const REPEATS: i64 = 3;
    let mut client = connect(&mesh.nodes[0].client, 0);
    let lines: Vec<String> = (0..KEYS * REPEATS).map(|number| format!("INCR counter:{}", number % KEYS)).collect();
    for round in 0..32 {
        client.send_lines(&lines).expect("sent");
        if round % 5 == 4 {
            fault();
        }
        for (number, line) in (0..).zip(&lines) {
            let expected = Reply::Integer(round * REPEATS + number / KEYS + 1);
            assert_eq!(client.reply().expect("a reply"), expected, "round {round}: {line}");
        }
    }
}

#[test]
fn no_write_is_lost_or_applied_twice_when_links_break() {
    let mesh = start(plan(3, 2).spread().with_faults(1));
    mesh.until_settled(0, PATIENCE);
    count_through(&mesh, || mesh.proxy.as_ref().expect("it has faults").break_links(0, 1));
}

#[test]
fn no_write_is_lost_or_applied_twice_when_a_head_is_killed() {
    let (mesh, once) = (settled_mesh(), std::sync::Once::new());
    count_through(&mesh, || once.call_once(|| mesh.kill(1)));
}
