//! The slot map changes only with the membership, and scans and subscriptions lose nothing when it does.

use std::collections::BTreeSet;

use keyval_types::Slot;

use super::{PATIENCE, primaries};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, expect, plan, show, start};
use crate::placement::shards::{set_spread, until_packed, until_settled};

const KEYS: usize = 300;
const EVENTS: &str = "__keyevent@0__:set";

fn keys() -> BTreeSet<String> {
    (0..KEYS).map(|number| format!("key:{number}")).collect()
}

fn write_keys(mesh: &Mesh) {
    let mut writer = connect(&mesh.nodes[0].client, 0);
    keys().iter().for_each(|key| assert_eq!(ask(&mut writer, &format!("SET {key} v")), "OK"));
}

/// Waits until these nodes agree on a slot map in which each has slots, and no other.
fn until_primaries(mesh: &Mesh, nodes: &[usize]) {
    let expected: BTreeSet<&String> = nodes.iter().map(|node| &mesh.nodes[*node].cluster).collect();
    until("the slot map has these primaries", PATIENCE, || {
        nodes.iter().all(|node| {
            matches!(mesh.ask(*node, &["CLUSTER", "SLOTS"]), Ok(Reply::Array(_)))
                && primaries(mesh, *node).iter().collect::<BTreeSet<_>>() == expected
        })
    });
}

fn packed_mesh() -> Mesh {
    let mesh = start(plan(3, 2).with_spread("auto"));
    until_packed(&mesh);
    until_primaries(&mesh, &[0, 1, 2]);
    write_keys(&mesh);
    expect(&mut connect(&mesh.nodes[0].client, 0), &[("CONFIG SET notify-keyspace-events E$", "OK")]);
    mesh
}

fn until_nothing_is_forwarded(mesh: &Mesh) {
    let map = primaries(mesh, 0);
    until("each primary heads its slots", PATIENCE, || {
        let is_at_head = |key: &String| {
            map[usize::from(Slot::of_key(key.as_bytes()).0)] == mesh.nodes[mesh.holders(0, key)[0]].cluster
        };
        keys().iter().all(is_at_head)
    });
}

/// A client that has begun a scan and subscribed on some primaries, and never reads the slot map again.
struct Observer {
    scans: Vec<(Client, String)>,
    found: BTreeSet<String>,
    subscribers: Vec<Client>,
}

impl Observer {
    fn begin(mesh: &Mesh, nodes: &[usize]) -> Self {
        let clients = || nodes.iter().map(|node| connect(&mesh.nodes[*node].cluster, 0));
        let scans = clients().map(|client| (client, "0".to_owned())).collect();
        let mut observer = Self { scans, found: BTreeSet::new(), subscribers: clients().collect() };
        observer.subscribers.iter_mut().for_each(|client| _ = ask(client, &format!("SUBSCRIBE {EVENTS}")));
        observer.scan();
        assert_eq!(observer.scans.len(), nodes.len(), "no scan ends with its first page");
        observer
    }

    fn scan(&mut self) {
        self.scans.retain_mut(|(client, cursor)| {
            let Ok(Reply::Array(page)) = client.ask(&["SCAN", cursor.as_str(), "COUNT", "5"]) else {
                panic!("no page")
            };
            let [next, Reply::Array(keys)] = &page[..] else { panic!("{page:?}") };
            self.found.extend(keys.iter().map(|key| key.text().expect("a key")));
            *cursor = next.text().expect("a cursor");
            cursor != "0"
        });
    }

    /// Checks that the scans find every key, and that each write has one event.
    fn finish(mut self, mesh: &Mesh) {
        while !self.scans.is_empty() {
            self.scan();
        }
        assert_eq!(self.found, keys());
        write_keys(mesh);
        let mut events = Vec::new();
        until("every event has arrived", PATIENCE, || {
            for subscriber in &mut self.subscribers {
                let mut message = ask(subscriber, "PING");
                while !message.starts_with("[pong") {
                    events.push(message.trim_end_matches(']').rsplit(' ').next().expect("a key").to_owned());
                    message = show(subscriber.reply().expect("a message"));
                }
            }
            events.len() >= KEYS
        });
        events.sort();
        assert_eq!(events, Vec::from_iter(keys()));
    }
}

#[test]
fn a_spread_a_key_group_and_packing_are_invisible() {
    let mesh = packed_mesh();
    let map = primaries(&mesh, 0);
    let check = |change: &dyn Fn()| {
        let observer = Observer::begin(&mesh, &[0, 1, 2]);
        change();
        observer.finish(&mesh);
        let count = |node: usize| ask(&mut connect(&mesh.nodes[node].cluster, 0), "DBSIZE").parse::<usize>().unwrap();
        assert_eq!((0..3).map(count).sum::<usize>(), KEYS);
        assert!(primaries(&mesh, 0) == map, "the slot map has changed");
    };
    check(&|| {
        set_spread(&mesh, "always");
        until_settled(&mesh);
        until_nothing_is_forwarded(&mesh);
    });
    check(&|| {
        assert!(!ask(&mut connect(&mesh.nodes[0].client, 0), "MESH GROUP ADD ones PREFIX key:1").starts_with('-'));
        until("the group has its keys", PATIENCE, || {
            mesh.ctl(0, &["group", "list"]).is_some_and(|list| list["groups"][0]["state"] == "settled")
        });
    });
    check(&|| {
        set_spread(&mesh, "never");
        until_packed(&mesh);
    });
}

#[test]
fn a_drone_that_returns_gets_its_slots_back_and_no_client_misses_them() {
    for spread in ["never", "always"] {
        let mut mesh = packed_mesh();
        set_spread(&mesh, spread);
        mesh.until_settled(0, PATIENCE);
        let map = primaries(&mesh, 0);
        mesh.kill(1);
        until_primaries(&mesh, &[0, 2]);
        let meanwhile = Observer::begin(&mesh, &[0, 2]);
        mesh.restart(1);
        until_primaries(&mesh, &[0, 1, 2]);
        assert!(primaries(&mesh, 0) == map, "{spread}: the slot map has changed");
        meanwhile.finish(&mesh);
        if spread == "always" {
            until_nothing_is_forwarded(&mesh);
        }
    }
}

#[test]
fn a_mesh_that_grows_to_six_forwards_nothing_and_its_first_clients_miss_nothing() {
    let mut mesh = packed_mesh();
    let unaware = Observer::begin(&mesh, &[0, 1, 2]);
    for nodes in 4..=6 {
        mesh.add(0);
        mesh.until_well(0, nodes, PATIENCE);
    }
    until_settled(&mesh);
    until_primaries(&mesh, &[0, 1, 2, 3, 4, 5]);
    until_nothing_is_forwarded(&mesh);
    unaware.finish(&mesh);
}
