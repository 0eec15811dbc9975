//! The commands that report on all ranges: `KEYS`, `RANDOMKEY`, `WAIT` and `WAITAOF`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan};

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
    let lines = [&format!("SET {key} v"), "WAIT 2 0", "WAITAOF 1 2 0", &format!("GET {key}")];
    let mut client = connect(&mesh.nodes[0].client);
    assert_eq!(pipeline(&mut client, lines), counts(2));
    assert_eq!(pipeline(&mut connect(&mesh.nodes[0].cluster), lines), counts(2));

    // The write waits until the paused replica is removed, which is after WAIT has arrived.
    let commander = mesh.commander(&[0, 1, 2]).0;
    mesh.pause(if commander == 1 { 2 } else { 1 });
    assert_eq!(pipeline(&mut client, lines), counts(1));
}

#[test]
fn waitaof_refuses_to_confirm_a_sync_that_happens_in_the_background() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    let [required, counts] = pipeline(&mut connect(&mesh.nodes[0].client), ["WAITAOF 1 0 0", "WAITAOF 0 0 0"]);
    assert!(matches!(&required, Reply::Error(text) if text.contains("archive.mode = through")), "{required:?}");
    assert_eq!(counts, Reply::Array(vec![Reply::Integer(0); 2]));
}
