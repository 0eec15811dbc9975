//! The counters of `INFO`.

use std::time::Duration;

use super::{PATIENCE, info, keys_headed_by, number, pipeline, settled_mesh};
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, expect, plan, start};
use crate::support::background_threads::BackgroundThreads;

/// The calls, rejected calls and failed calls of a command on each node.
fn calls(mesh: &Mesh, command: &str) -> Vec<[u64; 3]> {
    let infos = mesh.nodes.iter().map(|node| info(&node.client, "commandstats"));
    let fields = ["calls", "rejected_calls", "failed_calls"];
    infos.map(|info| fields.map(|field| number(&info, &format!("cmdstat_{command}"), field))).collect()
}

fn lookups(mesh: &Mesh) -> [u64; 2] {
    ["keyspace_hits", "keyspace_misses"].map(|field| (0..3).map(|node| mesh.info(node, "stats", field)).sum())
}

fn reset_stats(mesh: &Mesh) {
    mesh.nodes.iter().for_each(|node| expect(&mut connect(&node.client, 0), &[("CONFIG RESETSTAT", "OK")]));
}

#[test]
fn a_command_is_counted_once_on_its_clients_node_whatever_its_route() {
    let mesh = start(plan(3, 2).spread());
    mesh.until_settled(0, PATIENCE);
    let (local, all) = (keys_headed_by(&mesh, 0), (0..120).map(|number| format!("k{number}")).collect::<Vec<_>>());
    // Local keys run directly or in bundles. A read right behind a write of its key is declined there, and runs again.
    for keys in [&local, &all] {
        reset_stats(&mesh);
        for _worker in 0..3 {
            let mut client = connect(&mesh.nodes[0].client, 0);
            let each = |command: &'static str| keys.iter().map(move |key| command.replace('#', key));
            let pairs = || keys.iter().zip(keys.iter().cycle().skip(1)).map(|(one, next)| format!("MGET {one} {next}"));
            pipeline(&mut client, each("SET # v"));
            pipeline(&mut client, each("GET #").chain(each("GET {#}missing")));
            pipeline(&mut client, each("SET # w").zip(each("GET #")).flat_map(<[String; 2]>::from));
            pipeline(&mut client, pairs());
            pipeline(&mut client, each("SET # x").chain(pairs()));
            pipeline(&mut client, each("INCR #").chain(each("GET # extra")));
        }
        let count = 3 * keys.len() as u64;
        let expected = [
            ("set", [3 * count, 0, 0]),
            ("get", [3 * count, count, 0]),
            ("mget", [2 * count, 0, 0]),
            ("incr", [count, 0, count]),
        ];
        for (command, on_first) in expected {
            assert_eq!(calls(&mesh, command), [on_first, [0; 3], [0; 3]], "{command}");
        }
        assert_eq!(lookups(&mesh), [6 * count, count]);
        let reported = info(&mesh.nodes[0].client, "errorstats latencystats");
        assert_eq!(number(&reported, "errorstat_ERR", "count"), 2 * count);
        assert!(reported["latency_percentiles_usec_get"].starts_with("p50="), "{reported:?}");
    }
}

#[test]
fn an_mget_that_falls_back_to_locks_counts_its_hits_once() {
    let mesh = start(plan(3, 2).spread());
    mesh.until_settled(0, PATIENCE);
    let keys: Vec<String> = (0..20).map(|number| format!("k{number}")).collect();
    let write_all_keys = format!("MSET {} v", keys.join(" v "));
    let mut reader = connect(&mesh.nodes[0].client, 0);
    expect(&mut reader, &[(&write_all_keys, "OK")]);
    reset_stats(&mesh);
    std::thread::scope(|scope| {
        let (_shift, stop_signal) = BackgroundThreads::start();
        let mut writer = connect(&mesh.nodes[1].client, 0);
        // The keys keep changing, so a read without locks finds no time at which all held their values.
        scope.spawn(move || {
            while !stop_signal.is_set() {
                pipeline(&mut writer, keys_to_set());
            }
        });
        (0..100).for_each(|_| drop(ask(&mut reader, &format!("MGET {}", keys.join(" ")))));
    });
    assert_eq!(lookups(&mesh), [100 * 20, 0]);
}

fn keys_to_set() -> impl Iterator<Item = String> {
    (0..100).map(|number| format!("SET k{} {number}", number % 20))
}

#[test]
fn transactions_scripts_redirections_and_blocking_commands_are_counted_once() {
    let mesh = settled_mesh();
    let key = &keys_headed_by(&mesh, 1)[0];
    reset_stats(&mesh);
    let mut client = connect(&mesh.nodes[0].client, 0);
    let transaction = ["MULTI", "SET # v", "INCR #", "GET #", "PING", "EXEC", "MULTI", "GET #", "DISCARD"];
    pipeline(&mut client, transaction.map(|line| line.replace('#', key)));
    // The loop exceeds the limits of a worker, so the script is rolled back and runs again on a thread.
    let script = format!("EVAL redis.call('STRLEN',KEYS[1])for\ti=1,2e7\tdo\tend 1 {key}");
    expect(&mut client, &[(&script, "nil"), ("BLPOP nosuch 2", "nil"), ("CLIENT REPLY ON", "OK")]);
    assert!(ask(&mut connect(&mesh.nodes[0].cluster, 0), &format!("GET {key}")).starts_with("-MOVED"));
    let on_first = [("set", [1, 0, 0]), ("incr", [1, 0, 1]), ("get", [1, 1, 0]), ("multi", [2, 0, 0])];
    for (command, counts) in
        on_first.into_iter().chain(["exec", "eval", "blpop", "client|reply"].map(|it| (it, [1, 0, 0])))
    {
        assert_eq!(calls(&mesh, command), [counts, [0; 3], [0; 3]], "{command}");
    }
    assert_eq!(calls(&mesh, "strlen"), [[0; 3], [1, 0, 0], [0; 3]]);
    assert_eq!(lookups(&mesh), [2, 0]);
    let blocked_us = number(&info(&mesh.nodes[0].client, "commandstats"), "cmdstat_blpop", "usec");
    assert!(Duration::from_micros(blocked_us) < Duration::from_secs(2), "the time blocked was counted: {blocked_us}");
}

#[test]
fn info_keyspace_agrees_with_dbsize_on_both_ports_and_survives_a_lost_majority() {
    let mesh = settled_mesh();
    let sets = |count: usize| (0..count).map(|it| format!("SET k{it} v{}", if it % 4 == 0 { " EX 1000" } else { "" }));
    pipeline(&mut connect(&mesh.nodes[0].client, 0), sets(200));
    pipeline(&mut connect(&mesh.nodes[0].client, 3), sets(8));
    let sizes = |address: &str| {
        let info = super::fields(&ask(&mut connect(address, 0), "INFO keyspace"));
        ["db0", "db3"].map(|database| ["keys", "expires"].map(|field| number(&info, database, field)))
    };
    for node in &mesh.nodes {
        assert_eq!(sizes(&node.client), [[200, 50], [8, 2]]);
        let on_cluster_port = [0, 3].map(|database| ask(&mut connect(&node.cluster, database), "DBSIZE"));
        assert_eq!(sizes(&node.cluster).map(|[keys, _]| keys.to_string()), on_cluster_port);
    }
    let replies =
        pipeline(&mut connect(&mesh.nodes[0].client, 0), ["DEL k1", "MULTI", "INFO", "EXEC"].map(String::from));
    assert!(format!("{replies:?}").contains("db0:keys=199,expires=50"), "{replies:?}");
    (1..3).for_each(|node| mesh.kill(node));
    assert_eq!(sizes(&mesh.nodes[0].client), [[199, 50], [8, 2]]);
    until("ranges are unserved", PATIENCE, || !mesh.is_well(0));
    assert_eq!(sizes(&mesh.nodes[0].client), [[199, 50], [8, 2]]);
}
