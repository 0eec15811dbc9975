//! `CLIENT LIST`, `KILL` and `UNBLOCK` across the mesh, and the client counters of `CLIENT INFO` and `INFO`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(60);

fn start(plan: Plan, nodes: usize) -> Mesh {
    let mesh = Mesh::of(plan.with("KEYVAL__MESH__RANGES", "16"));
    (0..nodes).for_each(|node| mesh.until_well(node, nodes, PATIENCE));
    mesh
}

fn connect(address: &str) -> Client {
    Client::connect(address, PATIENCE).expect("the node runs")
}

fn show(reply: Reply) -> String {
    match reply {
        Reply::Array(items) => items.into_iter().map(show).collect::<Vec<_>>().join("|"),
        Reply::Error(text) => text,
        other => other.text().unwrap_or_default(),
    }
}

fn call(client: &mut Client, line: &str) -> String {
    show(client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply"))
}

/// Connects `count` clients to each node. They name themselves as BullMQ's workers do, which it then counts in `CLIENT LIST`.
fn workers(mesh: &Mesh, count: usize) -> Vec<Client> {
    let worker = |address: &String| {
        let mut client = connect(address);
        assert_eq!(call(&mut client, "CLIENT SETNAME bull:cQ=="), "OK");
        client
    };
    mesh.nodes.iter().flat_map(|node| std::iter::repeat_n(&node.client, count)).map(worker).collect()
}

fn count_workers(client: &mut Client) -> usize {
    call(client, "CLIENT LIST").matches(" name=bull:cQ== ").count()
}

fn until_listed(client: &mut Client, count: usize) {
    until("the workers are listed", PATIENCE, || count_workers(client) == count);
}

fn field(line: &str, name: &str) -> String {
    let value = line.split_whitespace().find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    value.unwrap_or_else(|| panic!("no {name} in {line}")).to_owned()
}

fn list_and_kill(per_node: usize) {
    keyval::io::sockets::allow_many();
    let mesh = start(Plan::of(3, 2).with("KEYVAL__NODE__WORKERS", "2"), 3);
    let (mut workers, mut admin) = (workers(&mesh, per_node), connect(&mesh.nodes[1].client));
    until_listed(&mut admin, 3 * per_node);
    let ids: BTreeSet<String> = workers.iter_mut().map(|worker| call(worker, "CLIENT ID")).collect();
    assert_eq!(ids.len(), 3 * per_node);
    assert!(ids.iter().all(|id| id.parse::<u64>().expect("a number") < (1 << 53)));
    let listed = call(&mut admin, "CLIENT LIST NAME bull:cQ==");
    assert_eq!(listed.lines().map(|line| field(line, "id")).collect::<BTreeSet<_>>(), ids);
    assert_eq!(count_workers(&mut connect(&mesh.nodes[1].cluster)), per_node);

    let address = field(&call(&mut workers[0], "CLIENT INFO"), "addr");
    let is_unique = listed.matches(&format!(" addr={address} ")).count() == 1;
    let by_id = format!("CLIENT KILL ID {}", call(&mut workers[0], "CLIENT ID"));
    // Connections to different nodes may have the same local port.
    let (line, expected) = if is_unique { (format!("CLIENT KILL {address}"), "OK") } else { (by_id, "1") };
    assert_eq!(call(&mut admin, &line), expected);
    assert_eq!(call(&mut admin, "CLIENT KILL nowhere:1"), "ERR No such client");
    assert_eq!(call(&mut admin, "CLIENT KILL NAME bull:cQ=="), (3 * per_node - 1).to_string());
    assert_eq!(count_workers(&mut admin), 0);
    assert!(workers.iter_mut().all(|worker| worker.reply().is_err()));
}

#[test]
fn list_and_kill_cover_the_mesh_with_unique_ids() {
    list_and_kill(2);
}

#[test]
#[ignore = "alone: make test-long"]
fn list_and_kill_cover_ten_thousand_clients() {
    list_and_kill(3_334);
}

#[test]
fn unblock_and_transactions_reach_the_clients_of_another_node() {
    let mesh = start(Plan::of(2, 2), 2);
    let (mut workers, mut admin) = (workers(&mesh, 1), connect(&mesh.nodes[0].client));
    until_listed(&mut admin, 2);
    let unblock = format!("CLIENT UNBLOCK {} ERROR", call(&mut workers[1], "CLIENT ID"));
    assert_eq!(call(&mut admin, &unblock), "0");
    workers[1].send(&["BLPOP", "jobs", "0"]).expect("sent");
    until("the worker is blocked", PATIENCE, || mesh.info(1, "clients", "blocked_clients") == 1);
    assert_eq!(call(&mut admin, &unblock), "1");
    assert!(show(workers[1].reply().expect("a reply")).starts_with("UNBLOCKED"));

    let mut transaction = |lines: &[&str]| {
        for line in std::iter::once(&"MULTI").chain(lines) {
            call(&mut admin, line);
        }
        call(&mut admin, "EXEC")
    };
    assert!(transaction(&["CLIENT KILL NAME bull:cQ==", "NOSUCH"]).starts_with("EXECABORT"));
    assert_eq!(transaction(&["CLIENT LIST", "INFO"]).matches(" name=bull:cQ== ").count(), 2);
    assert_eq!(transaction(&["CLIENT KILL NAME bull:cQ==", "CLIENT KILL NAME bull:cQ=="]), "2|0");
    assert!(workers.iter_mut().all(|worker| worker.reply().is_err()));
}

#[test]
fn a_frozen_or_dead_node_is_left_out_and_kills_nobody_later() {
    let mesh = start(Plan::of(3, 2).hasty(), 3);
    let (mut workers, mut admin) = (workers(&mesh, 1), connect(&mesh.nodes[0].client));
    until_listed(&mut admin, 3);
    mesh.pause(2);
    assert_ne!(call(&mut admin, "CLIENT KILL NAME bull:cQ=="), "3");
    until("the other workers are killed", PATIENCE, || {
        call(&mut admin, "CLIENT KILL NAME bull:cQ==");
        count_workers(&mut connect(&mesh.nodes[1].cluster)) == 0
    });
    mesh.resume(2);
    until_listed(&mut admin, 1);
    assert_eq!(call(&mut workers[2], "PING"), "PONG");
    mesh.kill(2);
    until_listed(&mut admin, 0);
}

#[test]
fn a_setting_limits_the_commands_to_the_asked_node() {
    let mesh = start(Plan::of(2, 2).with("KEYVAL__CLIENT__LIST_SCOPE", "node"), 2);
    let (mut workers, mut admin) = (workers(&mesh, 1), connect(&mesh.nodes[0].client));
    until_listed(&mut admin, 1);
    assert_eq!(call(&mut admin, "CLIENT KILL NAME bull:cQ=="), "1");
    assert_eq!(call(&mut workers[1], "PING"), "PONG");
}

#[test]
fn a_line_shows_the_current_command_the_traffic_and_the_queue() {
    let mesh = start(Plan::of(1, 1), 1);
    let [mut client, mut admin] = [(); 2].map(|()| connect(&mesh.nodes[0].client));
    assert_eq!(call(&mut client, "PING"), "PONG");
    let line = call(&mut client, "CLIENT INFO");
    let fields = ["cmd", "capa", "argv-mem", "tot-net-in", "tot-net-out", "tot-cmds"].map(|name| field(&line, name));
    assert_eq!(fields, ["client|info", "", "10", "14", "7", "1"]);
    for line in ["CLIENT CAPA redirect", "MULTI", "SET key value"] {
        call(&mut client, line);
    }
    until("the queue is listed", PATIENCE, || field(&call(&mut admin, "CLIENT LIST CAPA r"), "multi-mem") != "0");
}

#[test]
fn info_counts_what_clients_wait_for() {
    let mesh = start(Plan::of(1, 1), 1);
    let [mut admin, mut first, mut second, mut reader, mut writer] = [(); 5].map(|()| connect(&mesh.nodes[0].client));
    let names = [
        "blocked_clients",
        "clients_in_timeout_table",
        "total_blocking_keys",
        "total_blocking_keys_on_nokey",
        "watching_clients",
    ];
    let expect = |counts: [u64; 5]| {
        until(&format!("{counts:?}"), PATIENCE, || names.map(|name| mesh.info(0, "clients", name)) == counts);
    };
    call(&mut admin, "XGROUP CREATE s g $ MKSTREAM");
    call(&mut writer, "WATCH w");
    first.send(&["BLPOP", "{t}a", "{t}b", "0"]).expect("sent");
    second.send(&["BLPOP", "{t}a", "600"]).expect("sent");
    reader.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]).expect("sent");
    expect([3, 1, 3, 1, 1]);
    drop((first, second, reader));
    expect([0, 0, 0, 0, 1]);

    let id = call(&mut writer, "CLIENT ID");
    call(&mut admin, "CLIENT PAUSE 600000 WRITE");
    writer.send(&["SET", "k", "v"]).expect("sent");
    expect([1, 0, 0, 0, 1]);
    assert_eq!(call(&mut admin, &format!("CLIENT UNBLOCK {id}")), "0");
    call(&mut admin, "CLIENT UNPAUSE");
    assert_eq!(show(writer.reply().expect("a reply")), "OK");
    expect([0, 0, 0, 0, 1]);
    drop(writer);
    expect([0; 5]);
}

#[test]
fn without_an_archive_every_write_is_a_change_since_the_last_save() {
    let mesh = start(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off").with("KEYVAL__NODE__WORKERS", "1"), 1);
    let (mut client, changes) = (mesh.client(0), || mesh.info(0, "persistence", "rdb_changes_since_last_save"));
    call(&mut client, "SET a 0");
    let before = changes();
    for line in ["SET a 1", "GET a", "DEL nosuch", "INCR a"] {
        call(&mut client, line);
    }
    assert_eq!(changes(), before + 2);
}
