//! Limits count stored bytes, so whatever handles the plain bytes of compressed data needs a bound too.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::values::{job, noise};

const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);
const MIB: u64 = 1 << 20;

/// So many values of 4 kB are three times the `memory.max` of [`plan`], and six times its `client.memory_limit`.
const COUNT: usize = 12_000;

fn plan(nodes: usize) -> Plan {
    let plan = Plan::of(nodes, nodes.min(2) as u8).with("KEYVAL__FAILURE_TIMEOUT", "2s");
    plan.with("KEYVAL__MEMORY__MAX", "16MiB").with("KEYVAL__CLIENT__MEMORY_LIMIT", "8MiB")
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection")
}

fn call(client: &mut Client, line: &str) -> Reply {
    client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply")
}

#[track_caller]
fn write(client: &mut Client, numbers: Range<usize>, line: impl Fn(usize) -> String) {
    for first in numbers.clone().step_by(50) {
        let lines: Vec<String> = (first..numbers.end.min(first + 50)).map(&line).collect();
        client.send_lines(&lines).expect("the node reads");
        for line in &lines {
            let reply = client.reply().expect("a reply");
            assert!(!matches!(reply, Reply::Error(_)), "{line:.20}: {reply:?}");
        }
    }
}

/// The arguments for some numbers, each after a space.
pub fn arguments(numbers: Range<usize>, argument: impl Fn(usize) -> String) -> String {
    numbers.map(|number| format!(" {}", argument(number))).collect()
}

fn stored_bytes(mesh: &Mesh, node: usize) -> u64 {
    mesh.info(node, "memory", "used_memory_dataset")
}

/// Asserts that the peak resident memory of the first node grows by less than a limit while `work` runs.
#[track_caller]
fn assert_grows_less(mesh: &Mesh, what: &str, limit_mib: u64, work: impl FnOnce()) {
    let folder = format!("/proc/{}", mesh.nodes[0].pid);
    let peak_mib = || {
        let status = fs::read_to_string(format!("{folder}/status")).expect("the node runs");
        let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
        kibibytes.and_then(|text| text.parse::<u64>().ok()).expect("a peak") >> 10
    };
    fs::write(format!("{folder}/clear_refs"), "5").expect("the peak can be reset");
    let before = peak_mib();
    work();
    let growth = peak_mib().saturating_sub(before);
    eprintln!("{what}: the node grew by {growth} MiB");
    assert!(growth < limit_mib, "{what}: the node grew by {growth} MiB");
}

#[test]
fn a_command_with_many_fields_does_not_hold_their_leaves() {
    let mesh = Mesh::of(plan(1));
    let client = &mut connect(&mesh, 0);
    write(client, 0..COUNT, |number| format!("HSET hash {number} {}", job(number, 4_000)));
    let absent = arguments(0..COUNT, |number| format!("absent{number}"));
    assert_grows_less(&mesh, "HMGET", 20, || {
        assert_eq!(call(client, &format!("HMGET hash{absent}")), Reply::Array(vec![Reply::Null; COUNT]));
    });
    assert_grows_less(&mesh, "HDEL", 20, || assert_eq!(call(client, &format!("HDEL hash{absent}")), Reply::Integer(0)));
    assert_grows_less(&mesh, "HSET", 20, || {
        let pairs = arguments(0..COUNT, |number| format!("new{number} {number}"));
        assert_eq!(call(client, &format!("HSET hash{pairs}")), Reply::Integer(COUNT as i64));
    });
    let expected = Reply::Array(vec![Reply::Bulk(job(7, 4_000)), Reply::Bulk("7".into())]);
    assert_eq!(call(client, "HMGET hash 7 new7"), expected);
    let all = call(client, &format!("HMGET hash{}", arguments(0..COUNT, |number| number.to_string())));
    assert!(matches!(&all, Reply::Error(why) if why.contains("client.memory_limit")), "{:.100}", format!("{all:?}"));
}

#[test]
fn a_renamed_list_is_compressed_as_it_arrives() {
    let mesh = Mesh::of(plan(1));
    let client = &mut connect(&mesh, 0);
    write(client, 0..2 * COUNT, |number| format!("RPUSH queue {}", job(number, 4_000)));
    assert_grows_less(&mesh, "RENAME", 28, || {
        assert_eq!(call(client, "RENAME queue other"), Reply::Simple("OK".into()))
    });
    assert_eq!(call(client, "LLEN other"), Reply::Integer(2 * COUNT as i64));
    assert_eq!(call(client, "LINDEX other 9000"), Reply::Bulk(job(9_000, 4_000)));
}

#[test]
fn a_transaction_that_rewrites_far_more_than_it_sends_is_refused_whole() {
    let mesh = Mesh::of(plan(1));
    let client = &mut connect(&mesh, 0);
    let mut append = |count| {
        call(client, "MULTI");
        write(client, 0..count, |_| "APPEND log x".into());
        call(client, "EXEC")
    };
    assert!(matches!(append(1_000), Reply::Array(replies) if replies.len() == 1_000));
    assert_grows_less(&mesh, "EXEC", 45, || {
        let reply = append(20_000);
        assert!(
            matches!(&reply, Reply::Error(why) if why.contains("client.memory_limit")),
            "{:.100}",
            format!("{reply:?}")
        );
    });
    assert_eq!(call(client, "STRLEN log"), Reply::Integer(1_000));
}

#[test]
fn a_command_with_a_small_reply_reads_any_amount_of_compressed_data() {
    const MEMBERS: usize = 3_000;
    let mesh = Mesh::of(plan(1));
    let client = &mut connect(&mesh, 0);
    for command in ["SADD {t}all", "SADD {t}most", "ZADD {t}sorted #", "HSET hash #"] {
        let first = usize::from(command.ends_with("most"));
        write(client, first..MEMBERS, |number| {
            format!("{} {}", command.replace('#', &number.to_string()), job(number, 4_000))
        });
    }
    let only = |number| Reply::Array(vec![Reply::Bulk(job(number, 4_000))]);
    for (line, expected) in [
        ("SINTERCARD 2 {t}all {t}most", Reply::Integer(MEMBERS as i64 - 1)),
        ("ZINTERCARD 3 {t}sorted {t}all {t}most", Reply::Integer(MEMBERS as i64 - 1)),
        ("SDIFF {t}all {t}most", only(0)),
        ("ZDIFF 2 {t}sorted {t}most", only(0)),
        ("SDIFF {t}most {t}all", Reply::Array(Vec::new())),
        ("SORT {t}all ALPHA LIMIT 0 1", only(0)),
        ("SORT {t}sorted ALPHA DESC LIMIT 1 1", only(998)),
    ] {
        let reply = call(client, line);
        assert!(reply == expected, "{line}: {:.150}", format!("{reply:?}"));
    }
    assert!(matches!(call(client, "HKEYS hash"), Reply::Array(fields) if fields.len() == MEMBERS));
    assert!(matches!(call(client, "SORT {t}all ALPHA"), Reply::Error(why) if why.contains("client.memory_limit")));
}

/// Has many clients send one command each, and then read their replies at the same time.
fn read_at_once(
    mesh: &Mesh,
    node: usize,
    clients: usize,
    line: impl Fn(usize) -> String,
    check: impl Fn(usize, Reply) + Sync,
) {
    let mut clients: Vec<Client> = (0..clients).map(|_| connect(mesh, node)).collect();
    let lines: Vec<String> = (0..clients.len()).map(line).collect();
    // The commands wait in their sockets, as they do for a busy node.
    for (client, line) in clients.iter_mut().zip(lines) {
        client.send_lines(&[line]).expect("the node reads");
    }
    std::thread::scope(|scope| {
        for (number, mut client) in clients.into_iter().enumerate() {
            let check = &check;
            scope.spawn(move || check(number, client.reply().expect("a reply")));
        }
    });
}

#[test]
fn many_readers_of_compressed_values_wait_for_each_other() {
    assert_many_readers_wait(plan(1));
}

#[test]
fn many_readers_across_shards_wait_for_each_other() {
    assert_many_readers_wait(plan(3).spread().hasty());
}

#[test]
fn readers_that_wait_for_each_other_do_not_each_wait_for_a_lost_head() {
    let plan = Plan::of(3, 1).spread().hasty().with("KEYVAL__CLIENT__MEMORY_LIMIT", "8MiB");
    let mesh = Mesh::of(plan.with("KEYVAL__CLIENT__PARK", "4s").with("KEYVAL__REPLICATION__GIVE_UP", "never"));
    mesh.until_settled(0, PATIENCE);
    write(&mut connect(&mesh, 0), 0..200, |number| format!("SET {number} {}", job(number, 4_000)));
    let line = format!("MGET{}", arguments(0..200, |key| key.to_string()));
    assert!(matches!(call(&mut connect(&mesh, 0), &line), Reply::Array(_)));
    mesh.pause(2);
    // Only a few of these reads fit into the window, so in turns they would outlast the clients' patience.
    read_at_once(&mesh, 0, 400, |_| line.clone(), |_, reply| assert!(matches!(reply, Reply::Error(_))));
    mesh.resume(2);
}

fn assert_many_readers_wait(plan: Plan) {
    let mesh = Mesh::of(plan.with("KEYVAL__CLIENT__MEMORY_LIMIT", "32MiB").with("KEYVAL__CLIENT__PARK", "60s"));
    mesh.until_settled(0, PATIENCE);
    write(&mut connect(&mesh, 0), 0..COUNT, |number| format!("SET {number} {}", job(number, 4_000)));
    let keys = |client: usize| client * 200 % COUNT..client * 200 % COUNT + 200;
    assert_grows_less(&mesh, "MGET", 64, || {
        let line = |client| format!("MGET{}", arguments(keys(client), |key| key.to_string()));
        read_at_once(&mesh, 0, 400, line, |client, reply| {
            let Reply::Array(values) = reply else { panic!("{reply:?}") };
            assert_eq!((values.len(), &values[0]), (200, &Reply::Bulk(job(keys(client).start, 4_000))));
        });
    });
}

#[test]
fn a_stuck_monitor_takes_no_more_than_its_limit() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__CLIENT__OUTPUT_LIMIT", "16MiB"));
    let mut monitor = connect(&mesh, 0);
    assert_eq!(call(&mut monitor, "MONITOR"), Reply::Simple("OK".into()));
    let client = &mut connect(&mesh, 0);
    // A line that grows by doubling has a buffer of twice this length.
    let line = format!("EXISTS {}", "k".repeat(700));
    assert_grows_less(&mesh, "MONITOR", 20, || {
        until("the monitor is disconnected", PATIENCE, || {
            write(client, 0..2_000, |_| line.clone());
            !call(client, "CLIENT LIST").text().expect("a list").contains("cmd=monitor")
        });
    });
}

/// About 500 bytes that shrink only with a dictionary of their own.
fn session(number: usize) -> String {
    let name = |field: usize| noise(((number % 31) * 12 + field) as u64, 28);
    let fields = (0..12).map(|field| format!(r#""{}":"{}""#, name(field), noise((number * 12 + field) as u64, 6)));
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

fn start_archived(plan: Plan, nodes: usize) -> Mesh {
    let plan = plan.with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__MEMORY__POLICY", "allkeys-lru");
    let mut mesh = Mesh::without_nodes(plan);
    for node in 0..nodes {
        mesh.add(0);
        until("the node has joined", PATIENCE, || mesh.roster_size(0) == Some(node + 1));
    }
    mesh.until_well(0, nodes, PATIENCE);
    mesh
}

fn stop(mesh: &mut Mesh, node: usize) {
    mesh.terminate(node);
    until("the node has stopped", PATIENCE, || mesh.is_gone(node));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_rolling_restart_of_a_nearly_full_mesh_loses_no_key_and_keeps_its_size() {
    assert_rolling_restart_keeps_keys_and_size(plan(3));
}

/// With the defaults, the mesh may spread while it fills.
#[test]
#[ignore = "slow: make test-long"]
fn a_rolling_restart_of_a_nearly_full_packed_mesh_loses_no_key_and_keeps_its_size() {
    assert_rolling_restart_keeps_keys_and_size(plan(3).with_spread("never"));
}

fn assert_rolling_restart_keeps_keys_and_size(plan: Plan) {
    const LIMIT: u64 = 16 * MIB;
    let mut mesh = start_archived(plan, 3);
    let client = &mut connect(&mesh, 0);
    let fullest = |mesh: &Mesh| (0..3).map(|node| stored_bytes(mesh, node)).max().expect("three nodes");
    let settled_bytes = |mesh: &Mesh| {
        let mut last = u64::MAX;
        until_every(Duration::from_secs(4), "the data stops shrinking", PATIENCE, || {
            mesh.until_settled(0, PATIENCE);
            let before = std::mem::replace(&mut last, (0..3).map(|node| stored_bytes(mesh, node)).sum());
            last >= before - before / 200
        });
        last
    };
    // This tag is in the range that a node loads first.
    write(client, 0..4_000, |number| format!("RPUSH {{06S}}queue {}", job(number, 1_000)));
    write(client, 0..4_000, |number| format!("HSET jobs {number} {}", job(number, 1_000)));
    write(client, 0..1_000, |number| format!("SET token:{number} {}", noise(number as u64, 1_000)));
    call(client, "SELECT 1");
    write(client, 0..4_000, |number| format!("SET job:{number} {}", job(number, 1_000)));
    call(client, "SELECT 0");
    let mut sessions = 0;
    let before = loop {
        let (total, bytes) = (settled_bytes(&mesh), fullest(&mesh));
        if bytes >= LIMIT * 88 / 100 {
            break total;
        }
        let more = (LIMIT * 90 / 100 - bytes) as usize / 230;
        write(client, sessions..sessions + more, |number| format!("SET session:{number} {}", session(number)));
        sessions += more;
    };
    let is_packed = |mesh: &Mesh| mesh.ctl(0, &["status"]).expect("a status")["shards"]["packed"].clone();
    let was_packed = is_packed(&mesh);
    for node in 0..3 {
        until("the next node may restart", PATIENCE, || mesh.may_go_on(node));
        stop(&mut mesh, node);
        mesh.restart(node);
        mesh.until_well((node + 1) % 3, 3, PATIENCE);
    }
    let after = settled_bytes(&mesh);
    eprintln!("{sessions} sessions; {before} bytes were stored before the restarts, and {after} after them");
    let client = &mut connect(&mesh, 0);
    assert_eq!(call(client, "DBSIZE"), Reply::Integer(sessions as i64 + 1_002));
    assert_eq!(call(client, "GET session:77"), Reply::Bulk(session(77)));
    call(client, "SELECT 1");
    assert_eq!(call(client, "DBSIZE"), Reply::Integer(4_000));
    assert!(after.abs_diff(before) <= before / 10);
    assert_eq!(is_packed(&mesh), was_packed);
}

#[test]
fn a_node_does_not_start_without_compression_if_its_data_needs_it() {
    const KEYS: usize = 6_000;
    let mut mesh = start_archived(plan(1), 1);
    write(&mut connect(&mesh, 0), 0..KEYS, |number| format!("SET {number} {}", job(number, 4_000)));
    until("the size is recorded", Duration::from_secs(30), || mesh.nodes[0].data_dir.join("plain-size").exists());
    stop(&mut mesh, 0);
    mesh.nodes[0].settings.insert("KEYVAL__MEMORY__COMPRESS".into(), "off".into());
    mesh.restart(0);
    assert_eq!(mesh.ended(0), Some(1));
    let log = fs::read_to_string(&mesh.nodes[0].log).expect("a log");
    assert!(log.contains("with memory.compress off, this node's data needs about"), "{log}");

    mesh.nodes[0].settings.insert("KEYVAL__MEMORY__MAX".into(), "64MiB".into());
    mesh.restart(0);
    until_every(POLL, "all keys are back", PATIENCE, || {
        mesh.ask(0, &["DBSIZE"]).is_ok_and(|reply| reply == Reply::Integer(KEYS as i64))
    });
}
