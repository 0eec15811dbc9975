//! The mesh takes its scheduled backups through failures of nodes and of the target, and reports them.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::client::{Client, Reply};
use crate::copying::backup::{fill, keyval};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::number_from_environment;
use crate::support::background_threads::{BackgroundThreads, StopSignal};

const PATIENCE: Duration = Duration::from_secs(120);

fn small(nodes: usize) -> Plan {
    let plan = Plan::of(nodes, 2).hasty().with("KEYVAL__MESH__RANGES", "16");
    plan.with("KEYVAL__NODE__WORKERS", "1").with("KEYVAL__FAILURE_TIMEOUT", "1s").with("KEYVAL__CLIENT__PARK", "10s")
}

fn scheduled(plan: Plan, schedule: &str, target: &str) -> Plan {
    let plan = plan.with("KEYVAL__BACKUP__SCHEDULE", schedule).with("KEYVAL__BACKUP__TARGET", target);
    plan.with("KEYVAL__BACKUP__KEEP", "2")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection")
}

#[track_caller]
fn call(client: &mut Client, line: &str) -> String {
    let reply = client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply");
    reply.text().unwrap_or_else(|| panic!("{line}: {reply:?}"))
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_millis() as u64
}

/// Waits until the `backup` field of a node's status meets the condition, and returns that status.
fn status_when(client: &mut Client, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    until(what, PATIENCE, || {
        status = serde_json::from_str(&call(client, "MESH STATUS")).expect("JSON");
        condition(&status["backup"])
    });
    status
}

fn is_after(time: &Value, since_ms: u64) -> bool {
    time.as_u64().is_some_and(|time_ms| time_ms > since_ms)
}

/// Makes the node that takes the backups the commander, and returns its place.
fn make_runner_commander(mesh: &Mesh) -> usize {
    let client = &mut connect(mesh, 0);
    let status = status_when(client, "a backup is complete", |backup| backup["outcome"] == "ok");
    let runner = mesh.nodes.iter().position(|node| status["backup"]["runner"] == node.name.as_str()).expect("a runner");
    until("the runner is the commander", PATIENCE, || {
        let _ = client.ask(&["MESH", "STEPDOWN", &mesh.nodes[runner].name]);
        let voters = mesh.ctl(runner, &["status"]).map(|status| status["nodes"]["voters"].clone());
        voters == Some(Value::from(3)) && mesh.commander_seen_by(runner).is_some_and(|(place, _)| place == runner)
    });
    runner
}

/// Kills the runner, and waits until another node has completed a backup.
fn kill_and_await_backup(mesh: &Mesh, runner: usize, observer: &mut Client) -> Value {
    mesh.kill(runner);
    let killed_ms = wall_ms();
    let status = status_when(observer, "another node takes over", |it| is_after(&it["last"]["cut_ms"], killed_ms));
    let (name, events) = (mesh.nodes[runner].name.as_str(), call(observer, "MESH WATCH 0"));
    assert_ne!(status["backup"]["last"]["node"], name);
    assert!(events.contains(&format!("backup failed on {name}")) && events.contains("stopped during"), "{events}");
    status["backup"]["last"].clone()
}

fn restore(mesh: &Mesh, target: &Path) -> Value {
    keyval(&["restore", text(target), "--before", "now", "--users", "--json", "--at", &mesh.nodes[0].client])
}

fn entries(target: &Path) -> Vec<fs::DirEntry> {
    fs::read_dir(target).into_iter().flatten().flatten().collect()
}

fn is_partial(entry: &fs::DirEntry) -> bool {
    entry.file_name().to_string_lossy().starts_with('.')
}

fn ctl_status(mesh: &Mesh, node: usize, flags: &[&str]) -> String {
    let output = Command::new(binary()).args(["ctl", "status", "--at", &mesh.nodes[node].client]).args(flags).output();
    String::from_utf8_lossy(&output.expect("ctl starts").stdout).into_owned()
}

#[test]
fn a_backup_is_taken_although_the_commander_is_killed_during_it_and_restores_with_its_users() {
    let target = tempfile::tempdir().expect("a folder");
    {
        let mesh = Mesh::of(scheduled(small(3), "1s", text(target.path())));
        mesh.until_settled(0, PATIENCE);
        let runner = make_runner_commander(&mesh);
        let victim = &mut Client::connect(&mesh.nodes[runner].cluster, PATIENCE).expect("a connection");
        let observer = &mut connect(&mesh, mesh.others(runner)[0]);
        for key in 0..50 {
            call(observer, &format!("SET app:{key} {key}"));
        }
        call(victim, "PING");
        // From here on, no new client gets in.
        for line in ["ACL SETUSER app on >secret ~app:* +get", "ACL SETUSER default >root", "CONFIG SET maxclients 1"] {
            call(observer, line);
        }
        // The pause holds the backup's next read, so that the kill cannot miss the backup.
        call(victim, "CLIENT PAUSE 120000 ALL");
        until("a backup is held", PATIENCE, || mesh.metrics(runner).contains("\nkeyval_clients_blocked 1\n"));
        assert_eq!(kill_and_await_backup(&mesh, runner, observer)["keys"], 50);
        until("two backups are kept, and nothing else", PATIENCE, || {
            let found = entries(target.path());
            found.len() == 2 && !found.iter().any(is_partial)
        });
    }
    let mesh = Mesh::of(small(1));
    assert_eq!(restore(&mesh, target.path())["keys"], 50);
    let client = &mut connect(&mesh, 0);
    assert!(matches!(client.ask(&["GET", "app:7"]), Ok(Reply::Error(why)) if why.starts_with("NOAUTH")));
    call(client, "AUTH app secret");
    assert_eq!(call(client, "GET app:7"), "7");
}

#[test]
fn a_failing_target_is_reported_by_every_node_pauses_no_write_and_is_retried() {
    let folder = tempfile::tempdir().expect("a folder");
    let obstacle = folder.path().join("mount");
    fs::write(&obstacle, "a file where a directory should be").expect("a file");
    let mesh = Mesh::of(scheduled(small(2), "1s", text(&obstacle.join("backups"))));
    let mut clients = [connect(&mesh, 0), connect(&mesh, 1)];
    for (node, client) in clients.iter_mut().enumerate() {
        let status =
            status_when(client, "it has failed twice", |backup| backup["failure"]["count"].as_u64() >= Some(2));
        let finding = status["problems"].as_array().expect("a list").iter().find(|it| it["code"] == "backup-failed");
        assert!(finding.is_some_and(|finding| finding["grave"] == false), "{status}");
        assert!(mesh.metrics(node).contains("\nkeyval_backup_failing 1\n"));
        assert_eq!(call(client, "SET color blue"), "OK");
    }
    let (shown, events) = (ctl_status(&mesh, 1, &[]), call(&mut clients[1], "MESH WATCH 0"));
    assert!(shown.contains("the last attempt failed") && shown.contains(text(&obstacle)), "{shown}");
    assert!(events.contains("backup failed on") && !events.contains("paused"), "{events}");
    until("a rolling restart may go on", PATIENCE, || mesh.may_go_on(0));

    fs::remove_file(&obstacle).expect("removed");
    let status = status_when(&mut clients[1], "a retry succeeds", |backup| backup["outcome"] == "ok");
    assert!(!status["problems"].to_string().contains("backup-failed"), "{status}");
    assert!(status["backup"]["last"]["warnings"].to_string().contains("same disk"), "{status}");
    assert!(mesh.metrics(1).contains("\nkeyval_backup_age_seconds "));
    let json: Value = serde_json::from_str(&ctl_status(&mesh, 1, &["--json"])).expect("JSON");
    assert!(json["backup"]["age_ms"].is_u64() && json["backup"]["last"]["keys"] == 1, "{json}");
}

#[test]
fn the_last_backup_from_before_a_flush_is_held_and_reported_until_it_is_deleted() {
    let target = tempfile::tempdir().expect("a folder");
    let mesh = Mesh::of(scheduled(small(1), "1s", text(target.path())));
    let client = &mut connect(&mesh, 0);
    call(client, "MSET {one-range}a 1 {one-range}b 2 {one-range}c 3");
    status_when(client, "the keys are backed up", |backup| backup["last"]["keys"] == 3);
    call(client, "FLUSHALL");
    let status = status_when(client, "a backup is empty", |backup| backup["last"]["keys"] == 0);
    let later = status["backup"]["completed_total"].as_u64().map(|total| total + 3);
    status_when(client, "more than backup.keep are empty", |backup| backup["completed_total"].as_u64() >= later);

    let listed = keyval(&["ctl", "backup", "list", text(target.path()), "--json"]);
    let held = &listed["backups"].as_array().and_then(|all| all.iter().find(|it| it["keys"] == 3)).expect("a backup");
    let warning = held["held"].as_str().expect("a reason");
    assert!(ctl_status(&mesh, 0, &[]).contains(warning) && call(client, "MESH WATCH 0").contains(warning));
    let other = Mesh::of(small(1));
    let location = held["location"].as_str().expect("a path");
    assert_eq!(keyval(&["restore", location, "--json", "--at", &other.nodes[0].client])["keys"], 3);

    fs::remove_dir_all(location).expect("removed");
    status_when(client, "the warning ends", |backup| !backup["last"]["warnings"].to_string().contains("is held"));
}

#[test]
#[ignore = "slow: make test-long"]
fn an_overdue_backup_fails_the_status_but_no_probe_and_no_rolling_restart() {
    let obstacle = tempfile::NamedTempFile::new().expect("a file");
    let mesh = Mesh::of(scheduled(small(2), "1s", text(&obstacle.path().join("backups"))));
    status_when(&mut connect(&mesh, 0), "the backup is overdue", |backup| backup["overdue"] == true);
    let passes = |verb: &str| {
        let output = Command::new(binary()).args(["ctl", verb, "--at", &mesh.nodes[0].client]).output();
        output.expect("ctl starts").status.success()
    };
    until("the checks pass", PATIENCE, || mesh.may_go_on(0) && passes("ready") && passes("health"));
    assert!(!passes("status"));
}

#[test]
fn an_object_store_that_hangs_delays_neither_clients_nor_the_shutdown() {
    let store = TcpListener::bind("127.0.0.1:0").expect("a free port");
    store.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}", store.local_addr().expect("an address"));
    let variables = [
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ENDPOINT_URL", url.as_str()),
        ("AWS_ENDPOINT_URL_S3", url.as_str()),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("NO_PROXY", "127.0.0.1"),
    ];
    let mut mesh = Mesh::without_nodes(scheduled(small(1), "1s", "s3://bucket/keyval"));
    mesh.add_with(0, &variables);
    let mut unanswered = None;
    until("the backup waits for the store", PATIENCE, || {
        unanswered = store.accept().ok();
        unanswered.is_some()
    });
    assert_eq!(call(&mut connect(&mesh, 0), "SET color blue"), "OK");
    mesh.terminate(0);
    assert_eq!(mesh.ended(0), Some(0));
    drop(unanswered);
}

/// Writes numbered keys one at a time, without an error, until stopped.
fn write_in_order(mut client: Client, writer: usize, stop_signal: &StopSignal) {
    for number in (0..).take_while(|_: &u64| !stop_signal.is_set()) {
        call(&mut client, &format!("SET w{writer}:{number} 1"));
    }
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_million_keys_are_backed_up_under_load_although_the_commander_is_killed_during_the_copy() {
    const WRITERS: usize = 4;
    let (target, keys) = (tempfile::tempdir().expect("a folder"), number_from_environment("KEYVAL_KEYS", 1_000_000));
    let plan = Plan::of(3, 2).hasty();
    {
        let mesh = Mesh::of(scheduled(plan.clone(), "10s", text(target.path())));
        mesh.until_settled(0, PATIENCE);
        fill(&mesh, keys, 100);
        let (filled_ms, runner) = (wall_ms(), make_runner_commander(&mesh));
        let survivors = mesh.others(runner);
        let observer = &mut connect(&mesh, survivors[0]);
        thread::scope(|scope| {
            let (_shift, stop_signal) = BackgroundThreads::start();
            for writer in 0..WRITERS {
                let (client, stop_signal) = (connect(&mesh, survivors[writer % 2]), stop_signal.clone());
                scope.spawn(move || write_in_order(client, writer, &stop_signal));
            }
            status_when(observer, "a backup is running", |it| is_after(&it["running"]["started_ms"], filled_ms));
            until("a part of the keys is copied", PATIENCE, || {
                let attempts = entries(target.path()).into_iter().filter(is_partial);
                let mut files = attempts.flat_map(|attempt| entries(&attempt.path()));
                files.any(|file| file.metadata().is_ok_and(|metadata| metadata.len() > keys))
            });
            eprintln!("the backup after the kill: {}", kill_and_await_backup(&mesh, runner, observer));
        });
    }
    let mesh = Mesh::of(plan);
    let restored = restore(&mesh, target.path())["keys"].as_u64().expect("a count");
    // The snapshot has a prefix of each writer's keys. Any key beyond a gap would be missing from this sum.
    let client = &mut connect(&mesh, 0);
    let prefix = |writer: usize| {
        (0_u64..).take_while(|number| call(client, &format!("EXISTS w{writer}:{number}")) == "1").count() as u64
    };
    let written: u64 = (0..WRITERS).map(prefix).sum();
    assert!(written > 0 && restored == keys + written, "{restored} keys, with prefixes of {written}");
}
