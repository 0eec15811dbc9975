//! Commands that the client port forwards in batches get the replies that their head would give.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::client::Reply;
use crate::mesh::Mesh;
use crate::pinned::{connect, expect, plan, start};
use crate::statistics::{keys_headed_by, pipeline, settled_mesh};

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

/// Increments counters in pipelines. After `fault`, goes on until a pipeline has no error.
fn count_through(mesh: &Mesh, fault: impl Fn()) {
    let mut client = connect(&mesh.nodes[0].client, 0);
    let keys: Vec<String> = (0..120).map(|number| format!("counter:{}", number % 40)).collect();
    // The lowest and the highest value that each counter may have.
    let (mut bounds, deadline) = (BTreeMap::<&str, (i64, i64)>::new(), Instant::now() + PATIENCE);
    let commands: String = keys.iter().map(|key| format!("*2\r\n$4\r\nINCR\r\n${}\r\n{key}\r\n", key.len())).collect();
    for round in 0.. {
        client.raw(commands.as_bytes()).expect("sent");
        if round % 5 == 4 && round < 30 {
            fault();
        }
        let mut has_errors = false;
        for key in &keys {
            let (lowest, highest) = bounds.entry(key).or_default();
            let reply = client.reply().expect("a reply");
            has_errors |= matches!(reply, Reply::Error(_));
            match reply {
                Reply::Integer(value) if (*lowest..=*highest).contains(&(value - 1)) => {
                    (*lowest, *highest) = (value, value);
                }
                Reply::Error(text) if text.starts_with("UNCERTAIN ") => *highest += 1,
                Reply::Error(text) if text.starts_with("TRYAGAIN ") || text.starts_with("CLUSTERDOWN ") => {}
                other => panic!("{key} was between {lowest} and {highest}, and INCR replied {other:?}"),
            }
        }
        if round >= 30 && !has_errors {
            return;
        }
        assert!(Instant::now() < deadline, "the mesh has not recovered");
    }
}

#[test]
fn no_write_is_lost_or_applied_twice_when_links_break() {
    let mesh = start(plan(3, 2).with_faults(1));
    mesh.until_spread(0, PATIENCE);
    count_through(&mesh, || mesh.proxy.as_ref().expect("it has faults").break_links(0, 1));
}

#[test]
fn no_write_is_lost_or_applied_twice_when_a_head_is_killed() {
    let (mesh, once) = (settled_mesh(), std::sync::Once::new());
    count_through(&mesh, || once.call_once(|| mesh.kill(1)));
}
