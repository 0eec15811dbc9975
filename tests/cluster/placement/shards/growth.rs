//! A spread mesh that grows one node at a time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{PATIENCE, POLL, settled_shards, until_settled};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until_every};
use crate::placement::pinned::{ask, connect};

const KEYS: usize = 3_000;

fn scan_all(client: &mut Client, count: &str) -> BTreeSet<String> {
    let mut cursor = "0".to_owned();
    let mut found = BTreeSet::new();
    loop {
        let reply = client.ask(&["SCAN", &cursor, "COUNT", count]).expect("a reply");
        let Reply::Array(step) = &reply else { panic!("{reply:?}") };
        let [next, Reply::Array(keys)] = &step[..] else { panic!("{reply:?}") };
        found.extend(keys.iter().filter_map(Reply::text));
        cursor = next.text().expect("a cursor");
        if cursor == "0" {
            return found;
        }
    }
}

fn assert_sees_all_keys(client: &mut Client) {
    assert_eq!(ask(client, "DBSIZE"), KEYS.to_string());
    assert!(ask(client, "INFO keyspace").contains(&format!("db0:keys={KEYS},")));
    assert!(matches!(client.ask(&["KEYS", "*"]).expect("a reply"), Reply::Array(keys) if keys.len() == KEYS));
    for count in ["40", "1000"] {
        assert_eq!(scan_all(client, count).len(), KEYS);
    }
}

#[test]
fn a_mesh_that_grows_has_one_shard_a_drone_and_counts_every_key_once() {
    // These commands would keep the default layout packed.
    let plan = Plan::of(3, 2).spread().with("KEYVAL__NODE__WORKERS", "1");
    let mut mesh = Mesh::of(plan);
    mesh.until_settled(0, PATIENCE);
    let mut client = connect(&mesh.nodes[0].client, 0);
    for key in 0..KEYS {
        assert_eq!(ask(&mut client, &format!("SET {key} v")), "OK");
    }
    for nodes in 4..=6 {
        let has_settled = AtomicBool::new(false);
        mesh.add(0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                until_every(POLL, "the mesh has settled", PATIENCE, || {
                    assert_sees_all_keys(&mut client);
                    has_settled.load(Ordering::Relaxed)
                })
            });
            until_settled(&mesh);
            until_every(POLL, "each drone heads one shard", PATIENCE, || settled_shards(&mesh, 0)["total"] == nodes);
            has_settled.store(true, Ordering::Relaxed);
        });
    }
    assert_sees_all_keys(&mut client);
    assert_eq!(ask(&mut client, "FLUSHALL"), "OK");
    assert_eq!(ask(&mut client, "DBSIZE"), "0");
}
