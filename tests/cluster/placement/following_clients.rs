//! The heads of pinned databases and key groups follow their clients, and Sentinel follows the heads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::client::Client;
use crate::connections::sentinel::{agreed_primary, start};
use crate::connections::topology::primaries;
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::placement::pinned::{ask, connect, expect, replicas, show};

const PATIENCE: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CLIENTS: usize = 8;
const DEPTH: u64 = 16;

fn three_nodes() -> Mesh {
    let plan = Plan::of(3, 2).spread().hasty().with("KEYVAL__MESH__RANGES", "16");
    start(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__CLIENT__PARK", "10s"))
}

/// Stops the clients when it is dropped, also by a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `watch` while clients of one node count up their keys. Each increment must be applied once, in order, and without an error.
fn with_clients(mesh: &Mesh, node: usize, database: usize, watch: impl FnOnce()) {
    let is_stopped = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        for number in 0..CLIENTS {
            let (client, is_stopped) = (connect(&mesh.nodes[node].client, database), &is_stopped);
            scope.spawn(move || count_up(client, &format!("app:{node}:{number}"), is_stopped));
        }
        watch();
    });
}

fn count_up(mut client: Client, key: &str, is_stopped: &AtomicBool) {
    let (increments, mut count) = (vec![format!("INCR {key}"); DEPTH as usize], 0_u64);
    while !is_stopped.load(Ordering::Relaxed) {
        client.send_lines(&increments).expect("sent");
        for expected in count + 1..=count + DEPTH {
            assert_eq!(show(client.reply().expect("a reply")), expected.to_string());
        }
        count += DEPTH;
        assert_eq!(ask(&mut client, &format!("GET {key}")), count.to_string());
    }
}

fn assert_explained(mesh: &Mesh, what: &str, node: usize) {
    let (explanation, name) = (mesh.ctl(node, &["explain", what]).expect("an explanation"), &mesh.nodes[node].name);
    assert!(explanation["now"].to_string().contains(&format!("stays with its clients on {name}, ")), "{explanation}");
    assert!(explanation["events"].to_string().contains(&format!("follows its clients to {name}, ")), "{explanation}");
}

#[test]
#[ignore = "slow: make test-long"]
fn a_pinned_database_moves_to_its_clients_without_an_error_and_sentinel_follows() {
    let mesh = three_nodes();
    let primary = agreed_primary(&mesh, &[0, 1, 2]);
    expect(&mut connect(&mesh.nodes[0].client, 3), &[("SET created 1", "OK")]);
    let away = |database: usize| {
        let holders = replicas(&mesh, 0, database);
        Some((database, mesh.others(primary).into_iter().find(|node| !holders.contains(node))?))
    };
    let mut found = None;
    until("a database has no replica on a node other than the primary", PATIENCE, || {
        found = (1..=3).find_map(away);
        found.is_some()
    });
    let (database, node) = found.expect("a database");
    with_clients(&mesh, node, database, || {
        until_every(POLL_INTERVAL, "the head has moved", PATIENCE, || replicas(&mesh, node, database)[0] == node);
        assert_explained(&mesh, &format!("db:{database}"), node);
        until_every(POLL_INTERVAL, "Sentinel names it", PATIENCE, || agreed_primary(&mesh, &[0, 1, 2]) == node);
    });
    assert_eq!(mesh.ctl(0, &["verify", &format!("db:{database}")]).expect("a verification")["well"], true);
}

#[test]
#[ignore = "slow: make test-long"]
fn the_head_of_a_group_is_handed_to_the_replica_with_its_clients_without_an_error() {
    let mesh = three_nodes();
    assert!(!ask(&mut connect(&mesh.nodes[0].client, 0), "MESH GROUP ADD app PREFIX app:").starts_with('-'));
    until_every(POLL_INTERVAL, "the group is settled", PATIENCE, || {
        crate::placement::groups::list(&mesh, 0).is_some_and(|groups| crate::placement::groups::are_settled(&groups))
    });
    let tail = mesh.holders(0, "app:0")[1];
    let slot_map = primaries(&mesh, 0);
    with_clients(&mesh, tail, 0, || {
        until_every(POLL_INTERVAL, "the head has moved", PATIENCE, || mesh.holders(tail, "app:0")[0] == tail);
        assert_explained(&mesh, "group:app", tail);
    });
    assert!(primaries(&mesh, 0) == slot_map, "the slot map has changed");
}
