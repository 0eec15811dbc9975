//! Commands on collections take every route through a node, also when they are very large.

use std::time::{Duration, Instant};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::observing::events::history;

const PATIENCE: Duration = Duration::from_secs(300);

/// The most arguments that a command may have after its name and key.
const MAX_ELEMENTS: usize = 199_999;

fn settled(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan.spread().hasty().with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "2"));
    mesh.until_well(0, mesh.nodes.len(), PATIENCE);
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn connect(address: &str) -> Client {
    Client::connect(address, PATIENCE).expect("the node runs")
}

fn call(client: &mut Client, line: &str) -> Reply {
    client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply")
}

/// The scalars of a reply, separated by spaces.
fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(elements) => elements.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::Error(text) => text.clone(),
        other => other.text().unwrap_or_else(|| "nil".into()),
    }
}

fn length(reply: Reply) -> usize {
    if let Reply::Array(elements) = reply { elements.len() } else { panic!("{reply:?}") }
}

/// A hash tag whose replicas, head first, meet a condition.
fn tag_where(mesh: &Mesh, condition: impl Fn(&[usize]) -> bool) -> String {
    (0..).map(|number| format!("{{{number}}}")).find(|tag| condition(&mesh.holders(0, tag))).expect("there is one")
}

/// The events in which a node was suspected or a chain changed.
fn disruptions(mesh: &Mesh) -> Vec<serde_json::Value> {
    let mut events = history(mesh, 0);
    events.retain(|event| ["NodeSuspect", "NodeLost", "ChainsChanged"].iter().any(|kind| event["kind"] == *kind));
    assert!(!events.is_empty(), "the chains changed while the mesh formed");
    events
}

/// `@` stands for a hash tag.
const SCRIPT: &[(&str, &str)] = &[
    ("ZADD @a 1 x 2.5 y", "2"),
    ("ZUNIONSTORE @b 2 @a @a", "2"),
    ("ZUNION 2 @a @b WITHSCORES", "x 3 y 7.5"),
    ("ZMPOP 2 @none @b MIN", "@b x 2"),
    ("LMPOP 1 @none LEFT", "nil"),
    ("XGROUP CREATE @s g 0 MKSTREAM", "OK"),
    ("XADD @s 1-1 f v", "1-1"),
    ("XREAD STREAMS @none @s 0 0", "@s 1-1 f v"),
    ("GEOADD @g 0 0 p 1 0 q", "2"),
    ("GEODIST @g p q km", "111.2260"),
    ("SORT @a ALPHA DESC STORE @l", "2"),
    ("LRANGE @l 0 -1", "y x"),
    ("ZUNION 0 @a", "ERR at least 1 input key is needed for 'zunion' command"),
    ("DEL @a @b @s @g @l", "5"),
];

fn assert_script(client: &mut Client, tag: &str) {
    SCRIPT
        .iter()
        .for_each(|(line, _)| client.send(&line.replace('@', tag).split(' ').collect::<Vec<_>>()).expect("sent"));
    for (line, expected) in SCRIPT {
        let reply = flat(&client.reply().expect("a reply"));
        assert_eq!(reply, expected.replace('@', tag), "{line} for {tag}");
    }
}

#[test]
fn commands_with_movable_keys_run_on_every_worker_and_are_forwarded_or_redirected() {
    let mesh = settled(Plan::of(3, 2));
    mesh.until_redirecting();
    let mut client = connect(&mesh.nodes[0].client);
    for tag in (0..24).map(|number| format!("{{{number}}}")) {
        assert_script(&mut client, &tag);
        let head = mesh.holders(0, &tag)[0];
        assert_script(&mut connect(&mesh.nodes[head].cluster), &tag);
        let mut elsewhere = connect(&mesh.nodes[(head + 1) % 3].cluster);
        let slot = flat(&call(&mut elsewhere, &format!("CLUSTER KEYSLOT {tag}")));
        let reply = flat(&call(&mut elsewhere, &format!("XREAD COUNT 1 STREAMS {tag} 0")));
        assert_eq!(reply, format!("MOVED {slot} {}", mesh.nodes[head].cluster));
    }
}

#[test]
fn a_replica_serves_typed_reads_with_read_any() {
    let mesh = settled(Plan::of(3, 2).with("KEYVAL__REPLICATION__READ_ANY", "true"));
    mesh.until_redirecting();
    let tag = tag_where(&mesh, |replicas| replicas[1] == 0);
    assert_script(&mut connect(&mesh.nodes[0].client), &tag);
    let members: String = (0..500).map(|number| format!(" {number} member{number}")).collect();
    assert_eq!(call(&mut connect(&mesh.nodes[0].client), &format!("ZADD {tag}{members}")), Reply::Integer(500));
    // A replica that is not the head reads its own copy for the client port.
    let mut reader = connect(&mesh.nodes[0].client);
    for (read, expected) in [("ZRANGE @ 7 7 WITHSCORES", "member7 7"), ("ZINTERCARD 2 @ @", "500")] {
        until(read, Duration::from_secs(20), || flat(&call(&mut reader, &read.replace('@', &tag))) == expected);
    }
    let mut writer = connect(&mesh.nodes[0].cluster);
    call(&mut writer, "READONLY");
    assert!(flat(&call(&mut writer, &format!("ZPOPMIN {tag}"))).starts_with("MOVED "));
}

#[test]
fn short_commands_that_run_for_long_do_not_time_out() {
    let mesh = settled(Plan::of(2, 1));
    let (key, mut client) = (tag_where(&mesh, |replicas| replicas[0] == 1), connect(&mesh.nodes[0].client));
    add_members(&mut client, &key, 0, 1);
    let intersection = format!("ZINTERCARD 8{}\r\n", format!(" {key}").repeat(8));
    // The head runs a pipeline in one step. It grows until that step outlasts the 2.5 s of a forwarded command.
    for commands in (0..=12).map(|power| 1 << power) {
        let start = Instant::now();
        client.raw(intersection.repeat(commands).as_bytes()).expect("sent");
        (0..commands).for_each(|_| assert_eq!(client.reply().expect("a reply"), Reply::Integer(MAX_ELEMENTS as i64)));
        if start.elapsed() > Duration::from_secs(4) {
            return;
        }
    }
    panic!("no step was long enough to test");
}

/// Sends one `SADD` with the most members allowed. They are numbered from `first` and padded to `width`.
fn add_members(client: &mut Client, key: &str, first: usize, width: usize) {
    let members: String = (first..first + MAX_ELEMENTS).map(|number| format!(" m{number:0width$}")).collect();
    assert_eq!(call(client, &format!("SADD {key}{members}")), Reply::Integer(MAX_ELEMENTS as i64));
}

#[test]
#[ignore = "alone: make test-long"]
fn a_million_members_are_forwarded_copied_and_read_without_a_failover() {
    let mesh = settled(Plan::of(3, 2).with("KEYVAL__ARCHIVE__MODE", "behind"));
    let tag = tag_where(&mesh, |replicas| !replicas.contains(&0));
    let before = disruptions(&mesh);
    let mut client = connect(&mesh.nodes[0].client);
    (0..5).for_each(|part| add_members(&mut client, &tag, part * MAX_ELEMENTS, 100));
    assert_eq!(call(&mut client, &format!("SUNIONSTORE {tag}copy {tag}")), Reply::Integer(5 * MAX_ELEMENTS as i64));
    assert_eq!(length(call(&mut client, &format!("SMEMBERS {tag}copy"))), 5 * MAX_ELEMENTS);
    assert_eq!(disruptions(&mesh), before);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_write_or_a_reply_that_exceeds_a_peer_frame_is_refused_without_a_failover() {
    let mesh = settled(Plan::of(3, 2));
    let tag = tag_where(&mesh, |replicas| !replicas.contains(&0));
    let before = disruptions(&mesh);
    let (mut client, element) = (connect(&mesh.nodes[0].client), "v".repeat(54 << 20));
    for count in 1..=10 {
        assert_eq!(client.ask(&["RPUSH", &tag, &element]).expect("a reply"), Reply::Integer(count));
    }
    for (line, start) in [
        ("COPY @ @copy", "1"),
        ("LPOP @ 10", "ERR the write is too large"),
        ("LRANGE @ 0 -1", "ERR the reply is too long to forward"),
        ("LLEN @copy", "10"),
        ("LLEN @", "10"),
    ] {
        let reply = flat(&call(&mut client, &line.replace('@', &tag)));
        assert!(reply.starts_with(start), "{line}: {reply:.200}");
    }
    assert_eq!(disruptions(&mesh), before);
}
