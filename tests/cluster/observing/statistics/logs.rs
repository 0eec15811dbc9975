//! The command logs, the latency events and `MEMORY DOCTOR`.

use super::{PATIENCE, info, keys_headed_by, number, pipeline, settled_mesh};
use crate::client::{Client, Reply};
use crate::mesh::until;
use crate::placement::pinned::{ask, connect, expect, plan, start};
use crate::values::Noise;

/// The name of each logged command, newest first.
fn logged(client: &mut Client, kind: &str) -> Vec<String> {
    let items = |reply: Reply| if let Reply::Array(items) = reply { items } else { panic!("{reply:?}") };
    let entries = items(client.ask(&["COMMANDLOG", "GET", "-1", kind]).expect("a reply"));
    entries.into_iter().map(|entry| items(items(entry).remove(3))[0].text().expect("a name")).collect()
}

#[test]
fn the_slow_command_of_a_pipeline_is_logged_and_not_its_neighbours() {
    let mesh = settled_mesh();
    let keys = [0, 1].map(|node| keys_headed_by(&mesh, node).remove(0));
    let mut other = connect(&mesh.nodes[2].client, 0);
    expect(&mut other, &[("CONFIG SET slowlog-log-slower-than 200000 latency-monitor-threshold 200", "OK")]);
    for key in keys {
        let mut client = connect(&mesh.nodes[0].client, 0);
        // The script gets longer until it is slow on this machine.
        let mut steps = 10_000_000u64;
        until("the script is logged", PATIENCE, || {
            steps *= 2;
            let script = format!("EVAL for\ti=1,{steps}\tdo\tend 1 {key}");
            expect(&mut client, &[("SLOWLOG RESET", "OK")]);
            pipeline(&mut client, [format!("GET {key}"), script, format!("GET {key}"), format!("SET {key} v")]);
            logged(&mut client, "slow").contains(&"EVAL".into())
        });
        // The commands behind the script may have waited for replication afterwards, but not for the script.
        let log = logged(&mut client, "slow");
        assert!(!log.contains(&"GET".into()), "{log:?}");
        assert!(ask(&mut client, "LATENCY LATEST").contains("[command "));
        assert!(ask(&mut client, "LATENCY GRAPH command").starts_with("command - high "));
        assert!(ask(&mut client, "LATENCY DOCTOR").contains(". command: "));
        expect(&mut client, &[("LATENCY RESET command", "1")]);
    }
    assert!(!logged(&mut connect(&mesh.nodes[1].client, 0), "slow").contains(&"EVAL".into()));
}

#[test]
fn every_route_logs_each_command_once_and_the_logs_are_bounded() {
    let mesh = settled_mesh();
    let [local, remote] = [0, 1].map(|node| keys_headed_by(&mesh, node));
    let (mut client, value) = (connect(&mesh.nodes[0].client, 0), "v".repeat(500));
    let limits = "commandlog-request-larger-than 500 commandlog-reply-larger-than 500 slowlog-max-len 1000";
    expect(&mut client, &[(&format!("CONFIG SET slowlog-log-slower-than 0 {limits}"), "OK")]);
    // A key whose range has changed its head meanwhile is in both lists, which may then exceed the default length of a log.
    let lengths = "CONFIG SET commandlog-large-request-max-len 1000 commandlog-large-reply-max-len 1000";
    expect(&mut client, &[(lengths, "OK")]);
    for keys in [&local, &remote] {
        pipeline(&mut client, keys.iter().map(|key| format!("SET {key} {value}")));
        pipeline(&mut client, keys.iter().map(|key| format!("GET {key}")));
    }
    let count = local.len() + remote.len();
    assert_eq!(logged(&mut client, "large-request"), vec!["SET"; count]);
    assert_eq!(logged(&mut client, "large-reply")[1..], vec!["GET"; count]);
    let slow = logged(&mut client, "slow");
    assert_eq!(["SET", "GET"].map(|name| slow.iter().filter(|it| *it == name).count()), [count; 2]);
    expect(&mut client, &[("CONFIG SET slowlog-max-len 3", "OK"), ("SLOWLOG LEN", "3")]);
    expect(&mut client, &[("CONFIG SET slowlog-max-len default", "OK")]);
    expect(
        &mut connect(&mesh.nodes[2].client, 0),
        &[("CONFIG GET slowlog-*", "[slowlog-log-slower-than 0 slowlog-max-len 128]")],
    );
}

#[test]
fn memory_doctor_reports_a_node_near_its_limit() {
    let mesh = start(plan(1, 1).with("KEYVAL__COMMANDLOG__SLOWER_THAN", "2s"));
    let mut client = connect(&mesh.nodes[0].client, 0);
    expect(&mut client, &[("CONFIG GET slowlog-log-slower-than", "[slowlog-log-slower-than 2000000]")]);
    pipeline(&mut client, (0..200).map(|number| format!("SET k{number} {}", Noise(10_000))));
    assert!(!ask(&mut client, "MEMORY DOCTOR").contains("Near the limit"));
    expect(&mut client, &[("CONFIG SET maxmemory 2000000", "OK")]);
    until("the limit is reported", PATIENCE, || ask(&mut client, "MEMORY DOCTOR").contains("writes fail with OOM"));
}

#[test]
fn a_command_that_waited_or_ran_is_timed_and_logged_whatever_its_error() {
    let mesh = start(plan(1, 1).with("KEYVAL__CLIENT__PARK", "1s"));
    let mut client = connect(&mesh.nodes[0].client, 0);
    // A new head waits out a lease, which takes longer than a command may wait here.
    until("the key is served", PATIENCE, || ask(&mut client, "SET k v") == "OK");
    expect(
        &mut client,
        &[("CONFIG SET slowlog-log-slower-than 0", "OK"), ("CONFIG RESETSTAT", "OK"), ("SLOWLOG RESET", "OK")],
    );
    for code in ["BUSY", "NOPERM", "OOM"] {
        assert_eq!(ask(&mut client, &format!("EVAL return{{err='{code}\\32x'}} 1 k")), format!("-{code} x"));
    }
    mesh.ctl(0, &["pause"]);
    until("a write times out", PATIENCE, || ask(&mut client, "SET k v").starts_with("-TRYAGAIN"));
    let stats = info(&mesh.nodes[0].client, "commandstats");
    let errors = |line| ["failed_calls", "rejected_calls"].map(|field| number(&stats, line, field));
    assert_eq!([errors("cmdstat_eval"), errors("cmdstat_set")], [[3, 0], [1, 0]]);
    assert!(number(&stats, "cmdstat_set", "usec") > 500_000, "{stats:?}");
    let log = logged(&mut client, "slow");
    let entries = ["EVAL", "SET"].map(|name| log.iter().filter(|it| *it == name).count() as u64);
    assert_eq!(entries, [3, number(&stats, "cmdstat_set", "calls")]);
}

#[test]
fn the_passwords_of_sentinel_commands_are_not_logged() {
    let mesh = start(plan(1, 1));
    let mut client = connect(&mesh.nodes[0].client, 0);
    expect(&mut client, &[("CONFIG SET slowlog-log-slower-than 0", "OK")]);
    ask(&mut client, "SENTINEL SET mymaster quorum 2 auth-pass hunter2");
    ask(&mut client, "SENTINEL CONFIG SET sentinel-pass hunter2");
    let log = ask(&mut client, "SLOWLOG GET -1");
    assert!(log.matches("-pass (redacted)").count() == 2 && !log.contains("hunter2"), "{log}");
}
