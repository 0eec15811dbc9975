//! `keyval ctl config` changes the replication settings and the failure timeout of a mesh that serves clients.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, binary, until, until_every};
use crate::values::Noise;

const PATIENCE: Duration = Duration::from_secs(300);

/// The pause between two looks at the whole mesh.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether `keyval ctl config` succeeds, and what it prints.
fn config(mesh: &Mesh, line: &str) -> (bool, String) {
    let at = ["ctl", "--at", &mesh.nodes[0].client, "config"];
    let output = Command::new(binary()).args(at).args(line.split(' ')).output().expect("ctl starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn value_at(mesh: &Mesh, node: usize, key: &str) -> Option<String> {
    mesh.ask(node, &["CONFIG", "GET", key]).ok()?.field(key)?.text()
}

#[track_caller]
fn set(mesh: &Mesh, key: &str, value: &str) {
    let (is_ok, text) = config(mesh, &format!("set {key} {value}"));
    assert!(is_ok, "{key} {value}: {text}");
    assert_eq!(value_at(mesh, 0, key).as_deref(), Some(value), "{text}");
}

#[track_caller]
fn assert_refused(mesh: &Mesh, key: &str, value: &str, reason: &str) {
    let before = value_at(mesh, 0, key);
    let (is_ok, text) = config(mesh, &format!("set {key} {value}"));
    assert!(!is_ok && text.contains(reason), "{key} {value}: {text}");
    assert_eq!(value_at(mesh, 0, key), before);
}

/// Waits until every range has this many replicas, all serving.
fn until_replicas(mesh: &Mesh, factor: u64) {
    let count = || {
        let (status, nodes) = (mesh.ctl(0, &["status"])?, mesh.ctl(0, &["nodes"])?);
        let held: Option<u64> = nodes["nodes"].as_array()?.iter().map(|node| node["holds"].as_u64()).sum();
        let is_still = status["ranges"]["loading"] == 0 && status["ranges"]["leaving"] == 0;
        Some(is_still && held? == status["ranges"]["total"].as_u64()? * factor)
    };
    until_every(POLL_INTERVAL, &format!("{factor} replicas of each range"), PATIENCE, || count() == Some(true));
}

fn until_event(mesh: &Mesh, text: &str) {
    let mut after = "0".to_owned();
    until_every(POLL_INTERVAL, text, PATIENCE, || {
        let Ok(Reply::Bulk(events)) = mesh.ask(0, &["MESH", "WATCH", &after]) else { return false };
        after = serde_json::from_str::<serde_json::Value>(&events).expect("JSON")["last"].to_string();
        events.contains(text)
    });
}

fn connect(address: &str) -> Client {
    Client::connect(address, PATIENCE).expect("the node takes connections")
}

fn fill(mesh: &Mesh, keys: usize, value: impl std::fmt::Display) {
    let mut client = connect(&mesh.nodes[0].client);
    for first in (0..keys).step_by(100) {
        let lines: Vec<String> = (first..keys.min(first + 100)).map(|key| format!("SET key:{key} {value}")).collect();
        client.send_lines(&lines).expect("the commands are sent");
        for _ in &lines {
            assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into()));
        }
    }
}

/// What the clients share.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    rounds: AtomicU64,
}

impl Load {
    /// Counts on a key of its own and on the hot key, and reads its count back. Any error, and any lost or repeated write, fails.
    fn run(&self, mut client: Client, index: usize, pause: Duration) {
        let key = format!("counter:{index}");
        for count in (1..).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            assert_eq!(client.ask(&["INCR", &key]).expect("a reply"), Reply::Integer(count), "{key}");
            assert_eq!(client.ask(&["GET", &key]).expect("a reply"), Reply::Bulk(count.to_string()), "{key}");
            let hot = client.ask(&["INCR", "hot"]).expect("a reply");
            assert!(matches!(hot, Reply::Integer(_)), "{hot:?}");
            self.rounds.fetch_add(1, Ordering::Relaxed);
            thread::sleep(pause); // deliberate delay: the client's think time
        }
    }

    fn await_progress(&self) {
        let before = self.rounds.load(Ordering::Relaxed);
        until("the clients make progress", PATIENCE, || self.rounds.load(Ordering::Relaxed) > before + 10);
    }
}

/// Stops the clients, also when the test fails.
struct Stop<'a>(&'a Load);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

fn change_settings_under_load(plan: Plan, clients: usize, keys: usize, pause: Duration) {
    let mesh = Mesh::of(plan.hasty().without_learning());
    until_replicas(&mesh, 2);
    fill(&mesh, keys, "a-value-of-some-thirty-two-bytes");
    let load = &Load::default();
    thread::scope(|scope| {
        let _stop = Stop(load);
        for index in 0..clients {
            let client = connect(&mesh.nodes[index % mesh.nodes.len()].client);
            scope.spawn(move || load.run(client, index, pause));
        }
        for (key, value, replicas) in [
            ("replication.factor", "3", 3),
            ("replication.min_copies", "2", 3),
            ("replication.read_any", "true", 3),
            ("failure_timeout", "700ms", 3),
            ("replication.factor", "2", 2),
            ("replication.read_any", "false", 2),
            ("replication.min_copies", "1", 2),
        ] {
            load.await_progress();
            set(&mesh, key, value);
            until_replicas(&mesh, replicas);
            if key == "failure_timeout" {
                until_event(&mesh, "is complete: failure_timeout is 700ms");
            }
        }
        set(&mesh, "failure_timeout", "500ms");
        load.await_progress();
    });
    let mut client = connect(&mesh.nodes[1].client);
    let rounds = load.rounds.load(Ordering::Relaxed);
    assert_eq!(client.ask(&["GET", "hot"]).expect("a reply"), Reply::Bulk(rounds.to_string()));
    assert_eq!(client.ask(&["DBSIZE"]).expect("a reply"), Reply::Integer((keys + clients + 1) as i64));
    assert_eq!(mesh.ctl(0, &["verify"]).expect("a verification")["well"], true);
}

fn small(nodes: usize) -> Plan {
    Plan::of(nodes, 2).with("KEYVAL__MESH__RANGES", "16")
}

#[test]
fn settings_change_up_and_down_under_load_without_a_client_error() {
    change_settings_under_load(small(3), 6, 1_000, Duration::from_millis(5));
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn settings_change_up_and_down_under_a_thousand_clients_and_a_million_keys() {
    keyval_os::limits::raise_open_file_limit();
    change_settings_under_load(Plan::of(4, 2).spread(), 1_000, 1_000_000, Duration::from_millis(200));
}

#[test]
fn nodes_with_the_old_value_restart_and_join_with_a_warning() {
    let mut mesh = Mesh::of(small(3));
    set(&mesh, "replication.factor", "3");
    set(&mesh, "failure_timeout", "600ms");
    until_replicas(&mesh, 3);
    mesh.kill(2);
    mesh.restart(2);
    let added = mesh.add_with(0, &[("KEYVAL__FAILURE_TIMEOUT", "500ms")]);
    mesh.until_well(0, 4, PATIENCE);
    for (node, warning) in [
        (2, "replication.factor = 2 has no effect: the mesh uses 3"),
        (added, "replication.factor = 2 has no effect: the mesh uses 3"),
        (added, "failure_timeout = 500ms has no effect: the mesh uses 600ms"),
    ] {
        until(warning, PATIENCE, || fs::read_to_string(&mesh.nodes[node].log).is_ok_and(|log| log.contains(warning)));
    }
    let shown = mesh.ctl(added, &["config", "get"]).expect("the settings");
    assert_eq!([&shown["replication.factor"], &shown["failure_timeout"]], ["3", "600ms"]);
}

#[test]
fn a_setting_that_the_mesh_cannot_meet_is_refused_with_the_reason() {
    let plan = Plan::of(3, 1).with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__NODE__WORKERS", "1");
    let mesh = Mesh::of(plan.with("KEYVAL__MEMORY__MAX", "16MiB"));
    mesh.until_settled(0, PATIENCE);
    assert_refused(&mesh, "replication.factor", "4", "needs 4 drones, but the mesh has 3");
    assert_refused(&mesh, "replication.min_copies", "2", "more than replication.factor");
    assert_refused(&mesh, "failure_timeout", "50ms", "from 100ms to 60s");
    assert_refused(&mesh, "clock_drift", "1%", "cannot be changed at runtime");
    fill(&mesh, 2_000, Noise(10_000));
    // The nodes publish their memory figures a moment after the writes.
    until_every(POLL_INTERVAL, "the nodes count the keys' memory", PATIENCE, || {
        (0..3).map(|node| mesh.info(node, "memory", "used_memory")).sum::<u64>() > 20_000_000
    });
    assert_refused(&mesh, "replication.factor", "3", "whose memory.max is");
}

#[test]
fn a_failover_with_a_longer_timeout_is_still_only_a_pause() {
    let mesh = Mesh::of(small(3).spread());
    mesh.until_settled(0, PATIENCE);
    set(&mesh, "failure_timeout", "4s");
    until("every node has the longer timeout", PATIENCE, || {
        (0..3).all(|node| value_at(&mesh, node, "failure_timeout").as_deref() == Some("4s"))
    });
    let commander = mesh.commander(&[0, 1, 2]).0;
    let frozen = mesh.others(commander)[0];
    let mut keys = (0..).map(|number| format!("key:{number}")).filter(|key| mesh.holders(0, key)[0] == frozen);
    let keys: [String; 3] = std::array::from_fn(|_| keys.next().expect("a key"));
    let mut client = connect(&mesh.nodes[commander].client);
    let mut scripting = connect(&mesh.nodes[commander].client);

    mesh.pause(frozen);
    client.send(&["INCR", &keys[0]]).expect("it is sent");
    let script = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])";
    assert_eq!(scripting.ask(&["EVAL", script, "2", &keys[1], &keys[2]]).expect("a reply"), Reply::Integer(2));
    assert_eq!(client.reply().expect("a reply"), Reply::Integer(1));
}

#[test]
fn a_timeout_that_outlasts_a_fixed_client_park_gets_a_warning() {
    let mesh = Mesh::of(small(1).with("KEYVAL__CLIENT__PARK", "1.5s"));
    let (is_ok, text) = config(&mesh, "set failure_timeout 2s");
    assert!(is_ok && text.contains("warning: client.park is 1s 500ms"), "{text}");
}
