//! `backup.continuous` and `keyval restore --to`, and the backup settings that change online.

mod host;
mod model;
mod recency;
mod restore_points;
mod syncs;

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
use crate::copying::backup::json;
use crate::copying::object_store::Store;
use crate::copying::rdb::connect;
use crate::copying::rdb::data::run;
use crate::mesh::{Mesh, Plan, binary, until, until_every};
use crate::observing::events::ask_json;

const ACCOUNTS: usize = 20;
const TELLERS: usize = 3;

/// The first cut of a span may take this long on a busy machine, and is then no cut of an earlier second.
const SLOW_CUT_MS: u64 = 1_000;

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
fn each_of_twenty_seconds_around_a_kill_restores_with_the_right_total_and_the_writes_up_to_then() {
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
            let seconds = |(from_ms, to_ms): &(u64, u64)| {
                (to_ms / 1000).saturating_sub(first_second.max((from_ms + SLOW_CUT_MS) / 1000 + 1))
            };
            await_log(&at, target).iter().map(seconds).sum::<u64>() >= 20
        });
        is_stopped.store(true, Ordering::Relaxed);
        acknowledged.extend(tellers.into_iter().map(|teller| teller.join().expect("the teller ends")));
    }
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let verified = tool(at, &["ctl", "backup", "verify", target]).unwrap();
    let backups = verified["backups"].as_array().expect("a list");
    let backup_times: Vec<u64> = backups.iter().filter_map(|backup| backup["cut_ms"].as_u64()).collect();
    let spans = spans(&verified);
    eprintln!("from second {first_second}: {spans:?}");
    let is_restorable =
        |second: &u64| spans.iter().any(|(from_ms, to_ms)| (from_ms + SLOW_CUT_MS..=*to_ms).contains(&(second * 1000)));
    let seconds: Vec<u64> = (first_second..first_second + 200).filter(is_restorable).take(20).collect();
    assert_eq!(seconds.len(), 20);
    for second in seconds {
        run(client, "FLUSHALL");
        let restored = tool(at, &["restore", target, "--to", &second.to_string()]).unwrap();
        assert_eq!(numbers(client, "account", ACCOUNTS).iter().sum::<i64>(), 0, "second {second}");
        let cut_ms = restored["cut_ms"].as_u64().expect("a time");
        assert!(cut_ms + 5_000 >= second * 1000, "second {second} is restored as of {cut_ms}");
        // A backup is dated after its pause of at most three seconds.
        let is_backup = backup_times.contains(&cut_ms);
        let reached_ms = if is_backup { cut_ms - 3_000 } else { cut_ms };
        for (count, history) in numbers(client, "count", TELLERS).into_iter().zip(&acknowledged) {
            let last_before = |time_ms: u64| history.iter().rfind(|it| it.0 < time_ms).map_or(0, |it| it.1);
            assert!(count >= last_before(reached_ms), "second {second} lacks a write");
            let first_after = history.iter().find(|it| it.0 > second * 1000 + 250);
            assert!(first_after.is_none_or(|it| count <= it.1), "second {second} has a later write");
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
    let latest = ["restore", target, "--to", "latest", "--accept-gaps"];
    assert!(tool(&other.nodes[0].client, &latest[..4]).unwrap_err().contains("after the mesh lost keys"));
    let restored = tool(&other.nodes[0].client, &latest).unwrap();
    assert!(restored["keys"] == 2 && restored["warnings"].to_string().contains("backup.skip"), "{restored}");
    let refusal = tool(&other.nodes[0].client, &["restore", target, "--over", "--to", "2020-01-01"]).unwrap_err();
    assert!(refusal.contains("the nearest later time"), "{refusal}");
}

#[test]
fn a_log_restores_large_collections_that_were_copied_replaced_and_deleted() {
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().to_str().expect("text");
    let mesh = start(continuous(small(1), "1h", target));
    let at = &mesh.nodes[0].client;
    let members = |first: usize| (first..first + 3_000).map(|number| format!(" {number}")).collect::<String>();
    run(&mut connect(at), &format!("SADD deleted{0}\nSADD replaced{0}", members(0)));
    await_log(at, target);
    let changes = "COPY next copy\nRENAME next replaced\nDEL deleted";
    run(&mut connect(at), &format!("SADD next{}\n{changes}\nSADD deleted{}", members(1_000), members(2_000)));
    await_log(at, target);

    let other = start(small(1));
    tool(&other.nodes[0].client, &["restore", target, "--to", "latest"]).unwrap();
    let contents =
        |at: &str| tool(at, &["ctl", "export", "/dev/null"]).map(|sum| (sum["keys"].clone(), sum["digest"].clone()));
    assert_eq!(contents(&other.nodes[0].client).unwrap(), (3.into(), contents(at).unwrap().1));
}

#[test]
fn a_cut_has_the_earlier_definitions() {
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().to_str().expect("text");
    let mesh = start(continuous(small(1), "1h", target));
    let other = start(small(1));
    let from = &mesh.nodes[0].client;
    let at = &other.nodes[0].client;
    await_log(from, target);
    tool(from, &["ctl", "backup", &format!("{target}/manual")]).unwrap();
    run(&mut connect(from), "FT.CREATE names SCHEMA name TAG\nACL SETUSER shop on nopass");
    let first_second = wall_ms() / 1_000 + 1;
    // On a busy machine, the first cut from that second on may end too late to count as its own.
    let mut second = first_second;
    until("the first cut from that second on is restored", PATIENCE, || {
        until("the log has the second", PATIENCE, || {
            await_log(from, target).last().is_some_and(|span| span.1 >= second * 1_000)
        });
        let restored = tool(at, &["restore", target, "--all", "--accept-gaps", "--to", &second.to_string()]).unwrap();
        second += 1;
        restored["cut_ms"].as_u64() >= Some(first_second * 1_000)
    });
    let lists = [&["FT._LIST"][..], &["ACL", "USERS"]].map(|command| connect(at).call(command).expect("a reply"));
    let lists = format!("{lists:?}");
    assert!(lists.contains("names") && lists.contains("shop"), "{lists}");
}

#[test]
fn a_log_in_a_bucket_keeps_the_cuts_of_a_node_that_crashes_or_stops() {
    let Some(store) = Store::start() else { return };
    let plan = store.environment().iter().fold(small(3), |plan, (name, value)| plan.with(name, value));
    let other = start(small(1));
    let mut mesh = Mesh::of(continuous(plan.with_spread("auto"), "1h", "s3://backups"));
    mesh.until_well(0, 3, PATIENCE);
    let keyval = |arguments: &[&str]| {
        let at = &other.nodes[0].client;
        json(Command::new(binary()).args(arguments).args(["--json", "--at", at]).envs(store.environment()))
    };
    let stored = || spans(&keyval(&["ctl", "backup", "list", "s3://backups"]));
    let end_ms = || stored().last().map_or(0, |span| span.1);
    for (index, crashes) in [true, false].into_iter().enumerate() {
        run(&mut connect(&mesh.nodes[0].client), &format!("SET key{index} 1"));
        let written_ms = wall_ms();
        let mut seen_ms = 0;
        until("the bucket gets the cuts every few seconds", PATIENCE, || {
            let before_ms = std::mem::replace(&mut seen_ms, end_ms());
            before_ms > written_ms && (1..8_000).contains(&seen_ms.saturating_sub(before_ms))
        });
        let (runner, _) = mesh.commander(&[0, 1, 2]);
        if crashes {
            mesh.kill(runner);
        } else {
            mesh.terminate(runner);
        }
        until("the node has exited", PATIENCE, || mesh.is_gone(runner));
        let exited_ms = wall_ms();
        until("another node continues the log", PATIENCE, || end_ms() > exited_ms);
        let spans = stored();
        eprintln!("the node had exited at {exited_ms}: {spans:?}");
        assert!(spans.iter().any(|span| (span.0..=span.1).contains(&seen_ms)), "{seen_ms} is not in {spans:?}");
        assert_eq!(
            keyval(&["restore", "s3://backups", "--over", "--to", &seen_ms.to_string(), "--accept-gaps"])["keys"],
            index + 1
        );
        if crashes {
            mesh.restart(runner);
            mesh.until_well(runner, 3, PATIENCE);
        }
    }
    assert_eq!(keyval(&["restore", "s3://backups", "--over", "--to", "latest"])["keys"], 2);
    assert_eq!(keyval(&["ctl", "backup", "verify", "s3://backups"])["logs"][0]["keys"], 2);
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
