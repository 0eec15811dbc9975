//! On the client port, `INFO` describes the mesh as one server.

use super::PATIENCE;
use crate::client::Client;
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{ask, connect, expect, plan, start};
use crate::values::Noise;

const LIMIT: u64 = 4 << 20;

fn field(client: &mut Client, command: &str, name: &str) -> u64 {
    let text = ask(client, command);
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix([':', '=']));
    value.map_or(0, |value| value.split(',').next().and_then(|it| it.parse().ok()).expect("a number"))
}

/// A mesh in which a queue has filled two nodes, and the node without a copy of it.
fn filled_by_a_queue(plan: Plan) -> (Mesh, usize) {
    let mesh = start(plan.with_fixed_heads().without_learning().with("KEYVAL__MEMORY__MAX", &LIMIT.to_string()));
    mesh.until_settled(0, PATIENCE);
    let mut client = connect(&mesh.nodes[0].client, 0);
    until("the queue is full", PATIENCE, || {
        (0..20).any(|_| ask(&mut client, &format!("RPUSH queue {}", Noise(10_000))).starts_with("-OOM"))
    });
    let holders = mesh.holders(0, "queue");
    let spare = (0..3).find(|node| !holders.contains(node)).expect("there are two copies");
    (mesh, spare)
}

fn assert_every_node_reports_a_full_server(mesh: &Mesh) {
    for node in &mesh.nodes {
        let mut client = connect(&node.client, 0);
        until("the node reports a full server", PATIENCE, || {
            let [used, limit] = ["used_memory", "maxmemory"].map(|name| field(&mut client, "INFO memory", name));
            used * 10 > limit * 9 && (LIMIT..LIMIT * 3 / 2).contains(&limit)
        });
    }
}

#[test]
fn the_node_without_data_reports_a_full_mesh_unless_it_is_asked_for_itself() {
    let (mesh, spare) = filled_by_a_queue(plan(3, 2).with_spread("never"));
    assert_every_node_reports_a_full_server(&mesh);
    let node = &mesh.nodes[spare];
    let is_empty = |client: &mut Client, command: &str| field(client, command, "used_memory") < LIMIT / 10;
    assert!(is_empty(&mut connect(&node.client, 0), "INFO node"));
    assert!(is_empty(&mut connect(&node.cluster, 0), "INFO"));
    let mut exporter = connect(&node.client, 0);
    expect(&mut exporter, &[("CLIENT SETNAME redis_exporter", "OK")]);
    assert!(is_empty(&mut exporter, "INFO ALL") && !ask(&mut exporter, "INFO ALL").contains("db0:"));
}

#[test]
fn with_the_scope_of_a_node_info_describes_that_node_and_counts_all_keys() {
    let (mesh, spare) = filled_by_a_queue(plan(3, 2).with_spread("never").with("KEYVAL__CLIENT__INFO_SCOPE", "node"));
    let node = &mesh.nodes[spare];
    assert!(field(&mut connect(&node.client, 0), "INFO", "used_memory") < LIMIT / 10);
    assert_eq!(field(&mut connect(&node.client, 0), "INFO", "db0:keys"), 1);
}

#[test]
fn a_spread_mesh_is_as_full_as_its_fullest_node() {
    let (mesh, _) = filled_by_a_queue(plan(3, 2).spread());
    assert_every_node_reports_a_full_server(&mesh);
}

#[test]
fn counters_and_clients_are_those_of_all_nodes_and_are_reset_together() {
    let mesh = start(plan(3, 2).spread());
    mesh.until_settled(0, PATIENCE);
    let mut clients = [0, 1, 2].map(|node| connect(&mesh.nodes[node].client, 0));
    for client in &mut clients {
        (0..10).for_each(|key| expect(client, &[(&format!("GET {key}"), "nil")]));
        assert!(ask(client, "GET").starts_with("-ERR"));
    }
    let [first, second, _] = &mut clients;
    let counts = |client: &mut Client| {
        ["keyspace_misses", "cmdstat_get:calls", "errorstat_ERR:count"].map(|name| field(client, "INFO all", name))
    };
    until("all nodes are counted", PATIENCE, || counts(first) == [30, 30, 3]);
    assert!(field(first, "INFO clients", "connected_clients") >= 3);
    assert_eq!(field(first, "INFO commandstats node", "cmdstat_get:calls"), 10);
    expect(second, &[("CONFIG RESETSTAT", "OK")]);
    assert_eq!([counts(first), counts(second)], [[0; 3]; 2]);

    mesh.pause(2);
    assert!(ask(first, "INFO stats").contains("keyspace_misses:0"), "a silent node does not hold the reply back");
}

#[test]
fn counters_keep_what_a_failed_node_has_counted_and_the_client_limit_is_that_of_the_fullest_node() {
    let mut mesh = start(plan(3, 2).with("KEYVAL__CLIENT__MAX_CLIENTS", "20"));
    mesh.until_settled(0, PATIENCE);
    let asking = &mut connect(&mesh.nodes[0].client, 0);
    let crowd: Vec<Client> = (0..20).map(|_| connect(&mesh.nodes[1].client, 0)).collect();
    until("the mesh is reported as full", PATIENCE, || {
        let [clients, limit] = ["connected_clients", "maxclients"].map(|name| field(asking, "INFO clients", name));
        clients == limit && clients > 20
    });
    drop(crowd);

    let echo = |mesh: &Mesh, count: usize| {
        let client = &mut connect(&mesh.nodes[2].client, 0);
        (0..count).for_each(|_| expect(client, &[("ECHO a", "a")]));
    };
    let mut totals = Vec::new();
    let mut await_echoes = |asking: &mut Client, count: u64| {
        until("the calls are counted", PATIENCE, || field(asking, "INFO commandstats", "cmdstat_echo:calls") == count);
        totals.push(field(asking, "INFO stats", "total_commands_processed"));
    };
    echo(&mesh, 500);
    await_echoes(asking, 500);
    let is_gone = |asking: &mut Client| field(asking, "INFO all", "connected_clients") == 1;
    let _witness = connect(&mesh.nodes[2].client, 0);
    until("the node's client is counted", PATIENCE, || !is_gone(asking));
    mesh.kill(2);
    until("the node no longer counts as up", PATIENCE, || is_gone(asking));
    await_echoes(asking, 500);
    mesh.restart(2);
    mesh.until_well(0, 3, PATIENCE);
    echo(&mesh, 7);
    await_echoes(asking, 507);
    assert!(totals.is_sorted(), "{totals:?}");
}

#[test]
fn expired_fields_are_counted_whether_or_not_a_command_finds_them() {
    let mesh = start(plan(2, 2));
    let client = &mut connect(&mesh.nodes[1].client, 0);
    let long = "v".repeat(2_000);
    expect(
        client,
        &[("HSET packed a 1 b 2 c 3", "3"), (&format!("HSET large a {long} b 2 c 3"), "3"), ("HSET whole a 1", "1")],
    );
    for key in ["packed", "large"] {
        expect(client, &[(&format!("HPEXPIRE {key} 50 FIELDS 2 a b"), "[1 1]")]);
    }
    expect(client, &[("HPEXPIRE whole 50 FIELDS 1 a", "[1]"), ("HSETEX read PX 1 FIELDS 2 a 1 b 2", "1")]);
    until("the hash is gone", PATIENCE, || ask(client, "HLEN read") == "0");
    until("all are counted", PATIENCE, || field(client, "INFO stats", "expired_fields") == 7);
    assert_eq!(field(client, "INFO stats", "expired_subkeys"), 7);
}
