//! What `/metrics` reports of traffic and of faults.

use super::{PATIENCE, Scrape, is_installed, plan, promtool, send_traffic, start};
use crate::mesh::until;
use crate::placement::pinned::{ask, connect};

const RELEASED: &str = "uptime_seconds memory_resident_bytes cpu_seconds_total clients client_buffer_bytes \
    clients_evicted_total connections_total connections_refused_total commands_total client_bytes_in_total \
    client_bytes_out_total keys keyspace_bytes memory_used_bytes memory_max_bytes keys_expired_total keys_evicted_total \
    archive_behind_bytes term dictionary_version roster_nodes commanding ranges_headed";

#[test]
fn metrics_count_commands_keep_their_released_names_and_pass_promtool() {
    let mesh = start(plan(2));
    send_traffic(&mesh);
    ask(&mut connect(&mesh.nodes[0].client, 0), "CONFIG RESETSTAT");
    let (mut blocked, mut subscribed) = (connect(&mesh.nodes[0].client, 0), connect(&mesh.nodes[0].client, 0));
    blocked.send(&["BLPOP", "queue", "0"]).expect("a connection");
    ask(&mut subscribed, "SUBSCRIBE news");
    until("the client blocks", PATIENCE, || Scrape::of_node(&mesh, 0).get("keyval_clients_blocked") == 1.0);
    let total = |series| (0..2).map(|node| Scrape::of_node(&mesh, node).get(series)).sum::<f64>();
    until("the reads are counted", PATIENCE, || {
        (total("keyval_keyspace_hits_total"), total("keyval_keyspace_misses_total")) == (3.0, 2.0)
    });

    let scrape = Scrape::of_node(&mesh, 0);
    for (series, expected) in [
        ("keyval_clients_subscribed", 1.0),
        (r#"keyval_command_calls_total{command="get"}"#, 5.0),
        (r#"keyval_command_failed_total{command="lpush"}"#, 1.0),
        (r#"keyval_errors_total{code="WRONGTYPE"}"#, 1.0),
        (r#"keyval_command_duration_seconds_count{command="get"}"#, 5.0),
        (r#"keyval_command_duration_seconds_bucket{command="get",le="+Inf"}"#, 5.0),
    ] {
        assert_eq!(scrape.get(series), expected, "{series}");
    }
    assert!(RELEASED.split(' ').all(|name| scrape.get(&format!("keyval_{name}")) >= 0.0));
    if is_installed("promtool", "prometheus") {
        promtool(&["check", "metrics"], &scrape.text);
    }
}

#[test]
fn a_frozen_replica_shows_as_replication_lag() {
    let mesh = start(plan(3).with("KEYVAL__FAILURE_TIMEOUT", "8s"));
    let holders = mesh.holders(0, "a");
    // Lag shows from the second sample of a write. A worker samples twice per failure timeout by itself, so the frozen replica could
    // be out of the chain by then. `INFO` makes the node's only worker take a sample.
    let lag = |series| {
        mesh.info(holders[0], "clients", "blocked_clients");
        Scrape::of_node(&mesh, holders[0]).get(series)
    };
    let mut client = connect(&mesh.nodes[holders[0]].client, 0);
    // A new head may still be waiting out a lease, and would then not apply the write.
    until("the key is served", PATIENCE, || ask(&mut client, "SET a 0") == "OK");
    mesh.pause(holders[1]);
    client.send(&["SET", "a", "1"]).expect("a connection");
    until("the write has waited", PATIENCE, || lag("keyval_replication_lag_seconds") >= 0.5);
    assert_eq!(lag("keyval_replication_lag_writes"), 1.0);
    mesh.resume(holders[1]);
    until("the lag is gone", PATIENCE, || lag("keyval_replication_lag_seconds") == 0.0);
}

#[test]
fn unsynced_changes_show_as_archive_lag() {
    let mesh = start(plan(2).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__ARCHIVE__WINDOW", "30s"));
    let (mut client, lag) =
        (connect(&mesh.nodes[0].client, 0), || Scrape::of_node(&mesh, 0).get("keyval_archive_lag_seconds"));
    ask(&mut client, "SET a 1");
    until("the change has waited", PATIENCE, || lag() >= 0.5);
    ask(&mut client, "SAVE");
    until("the lag is gone", PATIENCE, || lag() == 0.0);
}

#[test]
fn a_killed_node_shows_as_failovers_and_moves() {
    let mesh = start(plan(3).spread());
    let (before, headed) = (Scrape::of_node(&mesh, 0), Scrape::of_node(&mesh, 2).get("keyval_ranges_headed"));
    let growth = |series| Scrape::of_node(&mesh, 0).get(series) - before.get(series);
    mesh.kill(2);
    until("its ranges have failed over and been repaired", PATIENCE, || {
        growth("keyval_range_failovers_total") >= headed && growth("keyval_range_moves_total") >= headed
    });
    assert!(headed > 0.0);
}

#[test]
fn cross_range_transactions_and_their_waits_show_in_the_metrics_and_the_slow_log() {
    let mesh = crate::commands::cross_range::start_apart(plan(1).spread());
    let (client, holder) = (&mut connect(&mesh.nodes[0].client, 0), &mut connect(&mesh.nodes[0].client, 0));
    let metric = |name: &str| Scrape::of_node(&mesh, 0).get(&format!("keyval_cross_range_{name}"));
    for line in ["CONFIG SET slowlog-log-slower-than 0", "MSETNX {t}a 1 {t}b 1", "MULTI", "INCR a", "INCR b", "EXEC"] {
        ask(client, line);
    }
    assert_eq!((metric(r#"transactions_total{result="committed"}"#), metric("ranges_total")), (1.0, 2.0));
    let log = format!("{:?}", client.ask(&["SLOWLOG", "GET"]).expect("a reply"));
    let entry = r#"Bulk("EXEC"), Bulk("INCR"), Bulk("a"), Bulk("(cross-range: ranges=2 restarts=0 lock_waits=0"#;
    assert!(log.contains(entry), "{log}");

    holder.send(&["EVAL", "redis.call('MSET','a',1,'b',1) while true do end", "2", "a", "b"]).expect("a connection");
    until("a transaction has waited for the script", PATIENCE, || {
        ask(client, "MSETNX a 1 b 1");
        metric("lock_waits_total") >= 1.0 && metric("lock_wait_seconds_total") > 0.0
    });
    holder.reply().expect("the script is stopped");
    assert!(metric(r#"transactions_total{result="aborted"}"#) >= 1.0);
}
