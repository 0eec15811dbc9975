//! `backup.continuous` and `keyval restore --to`, and the backup settings that change online.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use keyval_client::Client;
use keyval_messages::client::Reply;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use super::{PATIENCE, small, start, tool, wall_ms};
use crate::backup::json;
use crate::events::ask_json;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::objects::Store;
use crate::rdb::connect;
use crate::rdb::data::run;

const ACCOUNTS: usize = 20;
const TELLERS: usize = 3;

fn continuous(plan: Plan, schedule: &str, target: &str) -> Plan {
    let plan = plan.with("KEYVAL__BACKUP__SCHEDULE", schedule).with("KEYVAL__BACKUP__TARGET", target);
    plan.with("KEYVAL__BACKUP__CONTINUOUS", "true").with("KEYVAL__BACKUP__KEEP", "100")
}

fn spans(listing: &Value) -> Vec<(u64, u64)> {
    let spans = listing["logs"][0]["spans"].as_array().into_iter().flatten();
    spans.map(|span| (span["from_ms"].as_u64().unwrap(), span["to_ms"].as_u64().unwrap())).collect()
}

/// Waits until the log reaches beyond the present, and returns its spans.
fn await_log(at: &str, target: &str) -> Vec<(u64, u64)> {
    let now_ms = wall_ms();
    let mut found = Vec::new();
    until("the log has the present", PATIENCE, || {
        found = spans(&tool(at, &["ctl", "backup", "list", target]).unwrap_or_default());
        found.last().is_some_and(|span| span.1 > now_ms)
    });
    found
}

fn numbers(client: &mut Client, prefix: &str, count: usize) -> Vec<i64> {
    let number = |index| match client.call(&["GET", &format!("{prefix}:{index}")]).expect("a reply") {
        Reply::Bulk(text) => String::from_utf8_lossy(&text).parse().expect("a number"),
        _ => 0,
    };
    (0..count).map(number).collect()
}

/// Transfers money and counts that, in one transaction. Returns each count with the time of its acknowledgement.
fn transfer(at: &str, teller: usize, is_stopped: &AtomicBool) -> Vec<(u64, i64)> {
    let mut client = connect(at);
    let mut random = ChaCha8Rng::seed_from_u64(teller as u64);
    let mut acknowledged = Vec::new();
    while !is_stopped.load(Ordering::Relaxed) {
        let [from, to] = [0; 2].map(|_| random.gen_range(0..ACCOUNTS));
        let lines = format!("MULTI;DECRBY account:{from} 7;INCRBY account:{to} 7;INCR count:{teller};EXEC");
        let replies = lines.split(';').map(|line| client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply"));
        if let Some(Reply::Array(results)) = replies.collect::<Vec<_>>().pop()
            && let Reply::Integer(count) = results[2]
        {
            acknowledged.push((wall_ms(), count));
        }
        thread::sleep(Duration::from_millis(5)); // deliberate delay: it bounds the rate
    }
    acknowledged
}

#[test]
fn each_of_twenty_seconds_around_a_kill_restores_with_the_right_total_and_every_earlier_write() {
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().to_str().expect("text");
    let mut acknowledged = Vec::new();
    let first_second;
    {
        let mesh = start(continuous(small(3), "8s", target));
        await_log(&mesh.nodes[0].client, target);
        let runner = ask_json(&mesh, 0, &["MESH", "STATUS"])["backup"]["runner"].clone();
        let victim = mesh.nodes.iter().position(|node| runner == node.name.as_str()).expect("a runner");
        let at = mesh.nodes[mesh.others(victim)[0]].client.clone();
        let is_stopped = Arc::new(AtomicBool::new(false));
        let tellers: Vec<_> = (0..TELLERS)
            .map(|teller| {
                let (at, is_stopped) = (at.clone(), is_stopped.clone());
                thread::spawn(move || transfer(&at, teller, &is_stopped))
            })
            .collect();
        first_second = wall_ms() / 1000 + 1;
        until("half of the time has passed", PATIENCE, || wall_ms() / 1000 >= first_second + 10);
        mesh.kill(victim);
        until("twenty seconds can be restored", PATIENCE, || {
            let seconds =
                |(from_ms, to_ms): &(u64, u64)| (to_ms / 1000).saturating_sub(first_second.max(from_ms / 1000 + 1));
            await_log(&at, target).iter().map(seconds).sum::<u64>() >= 20
        });
        is_stopped.store(true, Ordering::Relaxed);
        acknowledged.extend(tellers.into_iter().map(|teller| teller.join().expect("the teller ends")));
    }
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let spans = spans(&tool(at, &["ctl", "backup", "verify", target]).unwrap());
    eprintln!("from second {first_second}: {spans:?}");
    let is_restorable =
        |second: &u64| spans.iter().any(|(from_ms, to_ms)| (*from_ms..=*to_ms).contains(&(second * 1000)));
    let seconds: Vec<u64> = (first_second..first_second + 200).filter(is_restorable).take(20).collect();
    assert_eq!(seconds.len(), 20);
    for second in seconds {
        run(client, "FLUSHALL");
        let restored = tool(at, &["restore", target, "--to", &second.to_string()]).unwrap();
        assert_eq!(numbers(client, "account", ACCOUNTS).iter().sum::<i64>(), 0, "second {second}");
        let cut_ms = restored["cut_ms"].as_u64().expect("a time");
        for (count, history) in numbers(client, "count", TELLERS).into_iter().zip(&acknowledged) {
            let last_before = |time_ms: u64| history.iter().rfind(|it| it.0 < time_ms).map_or(0, |it| it.1);
            assert!(count >= last_before(second * 1000), "second {second} lacks a write");
            let first_after = history.iter().find(|it| it.0 > cut_ms + 5_000);
            assert!(first_after.is_none_or(|it| count <= it.1), "second {second} has a much later write");
        }
    }
}

#[test]
fn the_log_goes_on_after_a_total_crash_and_leaves_out_a_cache() {
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().to_str().expect("text");
    let mut mesh = start(continuous(small(1), "1h", target).with("KEYVAL__BACKUP__SKIP", "db:3"));
    let at = mesh.nodes[0].client.clone();
    run(&mut connect(&at), "SET first 1\nFT.CREATE names SCHEMA name TAG\nSELECT 3\nSET cached 1");
    await_log(&at, target);
    mesh.kill_all();
    mesh.start_again();
    run(&mut connect(&at), "SET first 1\nSET second 2\nSELECT 3\nSET cached 2");
    await_log(&at, target);
    until("the status shows the log", PATIENCE, || mesh.metrics(0).contains("\nkeyval_backup_log_lag_seconds "));
    let commands = connect(&at).text(&["INFO", "commandstats"]).expect("a reply");
    assert!(!commands.contains("mesh|log") && !commands.contains("mesh|follow"), "{commands}");

    let other = start(small(1));
    let restored = tool(&other.nodes[0].client, &["restore", target, "--to", "latest"]).unwrap();
    assert!(restored["keys"] == 2 && restored["warnings"].to_string().contains("backup.skip"), "{restored}");
    let refusal = tool(&other.nodes[0].client, &["restore", target, "--over", "--to", "2020-01-01"]).unwrap_err();
    assert!(refusal.contains("the nearest later time"), "{refusal}");
}

#[test]
fn a_cut_has_the_earlier_definitions_and_the_restore_of_an_older_backup_names_the_log() {
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().to_str().expect("text");
    let mesh = start(continuous(small(1), "1h", target));
    let at = &mesh.nodes[0].client;
    await_log(at, target);
    tool(at, &["ctl", "backup", &format!("{target}/manual")]).unwrap();
    run(&mut connect(at), "FT.CREATE names SCHEMA name TAG\nACL SETUSER shop on nopass");
    let second = wall_ms() / 1_000 + 1;
    until("the log has the next second", PATIENCE, || {
        await_log(at, target).last().is_some_and(|span| span.1 >= second * 1_000)
    });

    let other = start(small(1));
    let at = &other.nodes[0].client;
    tool(at, &["restore", target, "--all", "--to", &second.to_string()]).unwrap();
    let lists = [&["FT._LIST"][..], &["ACL", "USERS"]].map(|command| connect(at).call(command).expect("a reply"));
    let lists = format!("{lists:?}");
    assert!(lists.contains("names") && lists.contains("shop"), "{lists}");
    let older = Command::new(binary()).args(["restore", target, "--before", "now", "--at", at]).output().unwrap();
    assert!(String::from_utf8_lossy(&older.stderr).contains("the log has later writes"), "{older:?}");
}

#[test]
#[ignore = "slow: make test-long"]
fn a_node_that_stops_uploads_its_last_cuts() {
    let Some(store) = Store::start() else { return };
    let plan = store.environment().iter().fold(small(2), |plan, (name, value)| plan.with(name, value));
    let other = start(small(1));
    let mesh = start(continuous(plan.with("KEYVAL__FAILURE_TIMEOUT", "5s"), "1h", "s3://backups"));
    let keyval = |arguments: &[&str]| {
        let at = &other.nodes[0].client;
        json(Command::new(binary()).args(arguments).args(["--json", "--at", at]).envs(store.environment()))
    };
    let stored = || spans(&keyval(&["ctl", "backup", "list", "s3://backups"]));
    let before = stored();
    until("a segment has just ended", PATIENCE, || stored() != before);
    run(&mut connect(&mesh.nodes[0].client), "SET kept 1");
    let second = wall_ms() / 1_000 + 1;
    // The next node's first cut is then too late for that second.
    until("five more seconds have passed", PATIENCE, || wall_ms() > (second + 5) * 1_000);
    let (runner, _) = mesh.commander(&[0, 1]);
    mesh.terminate(runner);
    until("the node has exited", PATIENCE, || mesh.is_gone(runner));
    assert_eq!(keyval(&["restore", "s3://backups", "--to", &second.to_string()])["keys"], 1);
}

#[test]
fn a_log_in_a_bucket_restores() {
    let Some(store) = Store::start() else { return };
    let plan = store.environment().iter().fold(small(1), |plan, (name, value)| plan.with(name, value));
    let mesh = start(continuous(plan, "1h", "s3://backups"));
    let at = &mesh.nodes[0].client;
    let keyval = |arguments: &[&str]| {
        json(Command::new(binary()).args(arguments).args(["--json", "--at", at]).envs(store.environment()))
    };
    run(&mut connect(at), "SET kept 1");
    let written_ms = wall_ms();
    until("the log has the write", PATIENCE, || {
        thread::sleep(Duration::from_secs(1)); // polling interval
        spans(&keyval(&["ctl", "backup", "list", "s3://backups"])).last().is_some_and(|span| span.1 > written_ms)
    });
    assert_eq!(keyval(&["restore", "s3://backups", "--over", "--to", "latest"])["keys"], 1);
    assert_eq!(keyval(&["ctl", "backup", "verify", "s3://backups"])["logs"][0]["keys"], 1);
}

#[test]
fn the_schedule_its_zone_and_the_memory_limit_change_online() {
    let folder = tempfile::tempdir().expect("a folder");
    let mesh: Mesh = start(small(2).with("KEYVAL__BACKUP__TARGET", folder.path().to_str().expect("text")));
    let set = |key: &str, value: &str| tool(&mesh.nodes[0].client, &["ctl", "config", "set", key, value]);
    assert!(set("backup.schedule", "often").unwrap_err().contains("expected an interval"));
    assert!(set("backup.time_zone", "Mars/Olympus").unwrap_err().contains("time zone"));
    set("backup.time_zone", "Asia/Kolkata").unwrap();
    set("backup.schedule", "0 3 * * *").unwrap();
    // 03:00 there is 21:30 UTC.
    until("the next backup is due at three", PATIENCE, || {
        ask_json(&mesh, 1, &["MESH", "STATUS"])["backup"]["due_ms"]
            .as_u64()
            .is_some_and(|ms| ms % 86_400_000 == 77_400_000)
    });
    set("backup.keep", "2").unwrap();
    set("backup.schedule", "1s").unwrap();
    until("retention has deleted backups", PATIENCE, || {
        let taken = ask_json(&mesh, 1, &["MESH", "STATUS"])["backup"]["completed_total"].as_u64();
        taken > Some(4) && folder.path().read_dir().expect("a folder").count() == 2
    });
    set("memory.max", "100MiB").unwrap();
    until("the other node has the limit", PATIENCE, || mesh.info(1, "memory", "maxmemory") == 100 << 20);
}
