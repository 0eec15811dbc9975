//! The commands that report on all ranges: `KEYS`, `RANDOMKEY`, `WAIT` and `WAITAOF`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(60);

fn settled(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan.hasty().with("KEYVAL__MESH__RANGES", "128").with("KEYVAL__NODE__WORKERS", "2"));
    mesh.until_well(0, mesh.nodes.len(), PATIENCE);
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn connect(address: &str) -> Client {
    Client::connect(address, PATIENCE).expect("the node runs")
}

/// Sends the lines in one write, and returns their replies.
fn pipeline<const N: usize>(client: &mut Client, lines: [&str; N]) -> [Reply; N] {
    client.raw((lines.join("\r\n") + "\r\n").as_bytes()).expect("the node listens");
    lines.map(|_| client.reply().expect("a reply"))
}

fn sorted(keys: Reply) -> Vec<String> {
    let Reply::Array(keys) = keys else { panic!("{keys:?}") };
    let mut keys: Vec<String> = keys.iter().map(|key| key.text().expect("a key")).collect();
    keys.sort();
    keys
}

#[test]
fn keys_and_randomkey_cover_the_mesh_on_the_client_port_and_the_node_on_the_cluster_port() {
    let mesh = settled(Plan::of(3, 2).spread());
    let mut client = connect(&mesh.nodes[0].client);
    assert_eq!(pipeline(&mut client, ["KEYS *", "RANDOMKEY"]), [Reply::Array(Vec::new()), Reply::Null]);
    // One range needs several rounds.
    let keys: BTreeSet<String> =
        (0..500).map(|n| format!("spread{n}")).chain((0..10_000).map(|n| format!("{{crowded}}{n}"))).collect();
    let mset: Vec<&str> = ["MSET"].into_iter().chain(keys.iter().flat_map(|key| [key, "v"])).collect();
    assert_eq!(client.ask(&mset).expect("a reply"), Reply::Simple("OK".into()));

    let mut on_nodes = Vec::new();
    for node in &mesh.nodes {
        let [own, random] = pipeline(&mut connect(&node.cluster), ["KEYS *", "RANDOMKEY"]);
        let own = sorted(own);
        assert!(own.contains(&random.text().expect("a key")), "{random:?}");
        on_nodes.extend(own);
    }
    on_nodes.sort();
    assert!(on_nodes.iter().eq(&keys));

    let random: BTreeSet<String> = pipeline(&mut client, ["RANDOMKEY"; 30]).iter().filter_map(Reply::text).collect();
    assert!(random.len() > 15 && random.is_subset(&keys), "{random:?}");

    // The commands behind KEYS do not overtake its later rounds.
    let [_, some, all, _, none] =
        pipeline(&mut client, ["SET spread! v", "KEYS spread?", "KEYS *", "FLUSHALL", "KEYS *"]);
    assert_eq!((sorted(some).len(), sorted(all).len(), sorted(none).len()), (11, keys.len() + 1, 0));
}

#[test]
fn wait_and_waitaof_count_the_replicas_that_are_left_when_the_earlier_writes_are_answered() {
    let mesh = settled(Plan::of(3, 3).with("KEYVAL__ARCHIVE__MODE", "through"));
    let counts = |replicas| {
        let synced = Reply::Array(vec![Reply::Integer(1), Reply::Integer(replicas)]);
        [Reply::Simple("OK".into()), Reply::Integer(replicas), synced, Reply::Bulk("v".into())]
    };
    let key =
        (0..).map(|n| format!("key{n}")).find(|key| mesh.holders(0, key)[0] == 0).expect("the node heads a range");
    let lines = [&format!("SET {key} v"), "WAIT 2 100", "WAITAOF 1 2 100", &format!("GET {key}")];
    let mut client = connect(&mesh.nodes[0].client);
    assert_eq!(pipeline(&mut client, lines), counts(2));
    assert_eq!(pipeline(&mut connect(&mesh.nodes[mesh.primary(&key)].cluster), lines), counts(2));

    // The write waits until the paused replica is removed, which is after WAIT has arrived.
    let commander = mesh.commander(&[0, 1, 2]).0;
    mesh.pause(if commander == 1 { 2 } else { 1 });
    assert_eq!(pipeline(&mut client, lines), counts(1));
}

#[test]
fn waitaof_has_the_archives_synced_without_waiting_for_their_window() {
    let mesh = settled(Plan::of(2, 2).with("KEYVAL__ARCHIVE__MODE", "behind").with("KEYVAL__ARCHIVE__WINDOW", "60s"));
    let mut client = connect(&mesh.nodes[0].client);
    let unsynced = || [0, 1].map(|node| mesh.info(node, "persistence", "archive_behind_bytes"));
    let counts = |heads, replicas| Reply::Array(vec![Reply::Integer(heads), Reply::Integer(replicas)]);
    let [.., in_transaction] = pipeline(&mut client, ["SAVE", "SET k v", "MULTI", "WAITAOF 1 1 0", "EXEC"]);
    assert_eq!(in_transaction, Reply::Array(vec![counts(0, 0)]));
    assert!(unsynced().iter().all(|bytes| *bytes > 0));
    assert_eq!(pipeline(&mut client, ["WAITAOF 1 1 0"]), [counts(1, 1)]);
    assert_eq!(unsynced(), [0, 0]);
    assert_eq!(pipeline(&mut client, ["WAITAOF 1 2 1000"]), [counts(1, 1)]);
}

#[test]
fn wait_blocks_until_its_timeout_its_replica_an_unblock_or_the_end_of_its_connection() {
    let mut mesh = Mesh::of(Plan::of(1, 2));
    let until_blocked = |mesh: &Mesh, count| {
        until("so many clients are blocked", Duration::from_secs(30), || {
            mesh.info(0, "clients", "blocked_clients") == count
        });
    };
    let mut client = connect(&mesh.nodes[0].client);
    let begun = Instant::now();
    assert_eq!(pipeline(&mut client, ["WAIT 1 300"]), [Reply::Integer(0)]);
    assert!(begun.elapsed() >= Duration::from_millis(300));

    let id = client.ask(&["CLIENT", "ID"]).expect("a reply").text().expect("a number");
    client.send(&["WAIT", "1", "0"]).expect("sent");
    until_blocked(&mesh, 1);
    assert_eq!(mesh.ask(0, &["CLIENT", "UNBLOCK", &id]).expect("a reply"), Reply::Integer(1));
    assert_eq!(client.reply().expect("a reply"), Reply::Integer(0));

    client.send(&["WAIT", "1", "0"]).expect("sent");
    until_blocked(&mesh, 1);
    drop(client);
    until_blocked(&mesh, 0);

    let mut client = connect(&mesh.nodes[0].client);
    client.send(&["WAIT", "1", "0"]).expect("sent");
    until_blocked(&mesh, 1);
    mesh.add(0);
    assert_eq!(client.reply().expect("a reply"), Reply::Integer(1));
}
