//! Cluster clients find grouped keys by their slots, as they find any other.

use std::collections::BTreeSet;

use keyval_types::Slot;

use super::{ADD, LIST_INTERVAL, PATIENCE, REMOVE, fill_kept, order, scan, start_move, three_nodes, until_state};
use crate::commands::cross_range::loads::texts;
use crate::mesh::{Mesh, until_every};
use crate::placement::pinned::{ask, connect};

const KEPT: usize = 300;

/// Follows redirections as a cluster client does.
fn ask_owner(mesh: &Mesh, key: &str, line: &str) -> String {
    let mut address = mesh.nodes[0].cluster.clone();
    for _ in 0..5 {
        let mut client = connect(&address, 0);
        // Any node answers for a grouped key. A key of the same slot that is in no group leads to the slot's owner.
        let located = ask(&mut client, &format!("EXISTS {{{key}}}absent"));
        let reply = if located.starts_with("-MOVED") { located } else { ask(&mut client, line) };
        let Some(redirection) = reply.strip_prefix("-MOVED ") else { return reply };
        let (slot, target) = redirection.split_once(' ').expect("a slot and an address");
        assert_eq!(slot, Slot::of_key(key.as_bytes()).0.to_string());
        address = target.to_owned();
    }
    panic!("{line} is redirected without end")
}

fn assert_keys_are_served(mesh: &Mesh, keys: &BTreeSet<String>, value: &str) {
    for key in keys.iter().step_by(30) {
        let slot = Slot::of_key(key.as_bytes());
        let in_slot = keys.iter().filter(|other| Slot::of_key(other.as_bytes()) == slot).count();
        assert_eq!(ask_owner(mesh, key, &format!("SET {key} {value} XX")), "OK");
        assert_eq!(ask_owner(mesh, key, &format!("GET {key}")), value);
        // The tagged key is in the same slot, and in no group.
        assert_eq!(ask_owner(mesh, key, &format!("MGET {key} {{{key}}}absent")), format!("[{value} nil]"));
        assert_eq!(ask_owner(mesh, key, &format!("CLUSTER COUNTKEYSINSLOT {}", slot.0)), in_slot.to_string());
        assert!(ask_owner(mesh, key, &format!("CLUSTER GETKEYSINSLOT {} 10", slot.0)).contains(key.as_str()));
    }
    let reply = ask_owner(mesh, "app:kept:1", "MGET app:kept:1 app:kept:2");
    assert!(reply.starts_with("-CROSSSLOT"), "{reply}");
}

/// The nodes are asked one after another, so the sum is wrong if placement moves a range in between.
fn assert_each_key_is_on_one_node(mesh: &Mesh, keys: &BTreeSet<String>) {
    until_every(LIST_INTERVAL, "DBSIZE and SCAN of all nodes add up to all keys", PATIENCE, || {
        let (mut total, mut found) = (0, Vec::new());
        for node in &mesh.nodes {
            let mut client = connect(&node.cluster, 0);
            total += ask(&mut client, "DBSIZE").parse::<usize>().expect("a number");
            found.extend(scan(&mut client, "*"));
        }
        found.sort();
        total == keys.len() && found.iter().eq(keys)
    });
}

#[test]
fn cluster_clients_work_as_before_on_grouped_keys() {
    let mesh = three_nodes();
    fill_kept(&mesh, KEPT);
    let keys: BTreeSet<String> = (0..KEPT).map(|it| format!("app:kept:{it}")).collect();
    for (line, state) in [(ADD, "settled"), (REMOVE, "gone")] {
        order(&mesh, 0, line);
        assert_keys_are_served(&mesh, &keys, "moving");
        until_state(&mesh, 0, state);
        assert_keys_are_served(&mesh, &keys, state);
        assert_each_key_is_on_one_node(&mesh, &keys);
    }
}

/// The keys that a node's cluster port reports. None if `KEYS`, `SCAN` and `DBSIZE` disagree, as when the node gets other slots meanwhile.
fn keys_of(mesh: &Mesh, node: usize) -> Option<Vec<String>> {
    let mut client = connect(&mesh.nodes[node].cluster, 0);
    let mut listed = texts(&client.ask(&["KEYS", "*"]).expect("a reply"));
    listed.sort();
    let agree = scan(&mut client, "*").iter().eq(&listed) && ask(&mut client, "DBSIZE") == listed.len().to_string();
    agree.then_some(listed)
}

#[test]
fn a_flush_on_one_cluster_port_leaves_the_grouped_keys_of_other_nodes_also_during_a_move() {
    let mesh = three_nodes();
    for (moving, end) in [("joining", "settled"), ("leaving", "gone")] {
        fill_kept(&mesh, 10 * KEPT);
        start_move(&mesh, 0, moving);
        assert_eq!(ask(&mut connect(&mesh.nodes[1].cluster, 0), "FLUSHDB"), "OK");
        until_state(&mesh, 0, end);
        let left = scan(&mut crate::commands::cross_range::connect(&mesh, 0), "*");
        // Whether a key is left depends only on the range of its slot, and so agrees between the keys of one slot.
        let slots: BTreeSet<u16> = left.iter().map(|key| Slot::of_key(key.as_bytes()).0).collect();
        let all = (0..10 * KEPT).map(|it| format!("app:kept:{it}"));
        assert_eq!(all.filter(|key| slots.contains(&Slot::of_key(key.as_bytes()).0)).count(), left.len());
        assert!((3 * KEPT..9 * KEPT).contains(&left.len()), "{} keys are left", left.len());
        until_every(LIST_INTERVAL, "the nodes report each key that is left once", PATIENCE, || {
            let found: Option<Vec<Vec<String>>> = (0..3).map(|node| keys_of(&mesh, node)).collect();
            let mut found = found.unwrap_or_default().concat();
            found.sort();
            found.iter().eq(&left)
        });
    }
}
