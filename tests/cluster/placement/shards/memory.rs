//! A packed mesh that runs out of memory: what makes it spread, and how long its writes wait for that.

use std::thread;
use std::time::Duration;

use super::{PATIENCE, POLL, key_count, quick_plan, until_packed, until_settled, write};
use crate::failover::exactly_once::crowd::{self, Connection};
use crate::memory::eviction::Memory;
use crate::mesh::{Mesh, Plan, until_every};
use crate::placement::pinned::{self, ask, connect, expect};

/// The `memory.max` of each node.
const MAX: usize = 6 << 20;

/// So many values nearly fill a node, which makes the mesh spread.
const NEARLY_FULL: usize = 5_400;

/// So many values overfill a packed mesh, and fit a spread one.
const ALL: usize = 6_600;

fn plan(policy: &str, repair_after: &str) -> Plan {
    let plan = quick_plan("auto").with("KEYVAL__MESH__RANGES", "64").with_fixed_heads();
    plan.with("KEYVAL__MEMORY__POLICY", policy).with("KEYVAL__REPLICATION__REPAIR_AFTER", repair_after)
}

fn until_one_is_absent(mesh: &Mesh, at: usize) {
    until_every(POLL, "a node is missed", PATIENCE, || {
        mesh.ctl(at, &["status"]).is_some_and(|status| status["nodes"]["up"] == 2)
    });
}

/// A mesh that needs to spread, and cannot because its empty node is paused.
struct Interrupted {
    mesh: Mesh,
    head: usize,
    tail: usize,
    empty: usize,
}

impl Interrupted {
    fn start(plan: Plan) -> Self {
        let mesh = pinned::start(plan.with("KEYVAL__MEMORY__MAX", &MAX.to_string()));
        until_packed(&mesh);
        let [head, tail] = mesh.holders(0, "key")[..] else { panic!("a packed mesh has two replicas") };
        let empty = (0..3).find(|node| ![head, tail].contains(node)).expect("a third node");
        mesh.pause(empty);
        write(&mut Connection::open(&mesh, head, 0), 0..NEARLY_FULL).unwrap();
        // On a slow machine the commander misses the node first, and spreads once it is back.
        until_every(POLL, "the spread begins, or the node is missed", PATIENCE, || {
            let status = mesh.ctl(head, &["status"]).unwrap_or_default();
            status["shards"]["packed"] == false || status["nodes"]["up"] == 2
        });
        Self { mesh, head, tail, empty }
    }

    /// Fills the two nodes that are up, and restarts the third. No write may fail, and no key be lost.
    fn fill_and_restart(mut self, killed: usize) {
        until_one_is_absent(&self.mesh, self.tail);
        let mut connection = Connection::open(&self.mesh, self.tail, 0);
        let writer = thread::spawn(move || write(&mut connection, NEARLY_FULL..ALL));
        until_every(POLL, "a node is full", PATIENCE, || {
            let is_full = |node| Memory::of(&self.mesh, node).counted >= MAX / 100 * 98;
            writer.is_finished() || self.mesh.others(killed).into_iter().any(is_full)
        });
        self.mesh.restart(killed);
        crowd::assert_none(&writer.join().expect("the writer does not panic").err().unwrap_or_default());
        until_settled(&self.mesh);
        assert_eq!(key_count(&self.mesh), ALL.to_string());
    }
}

#[test]
fn no_write_is_refused_while_the_empty_node_restarts_during_a_spread() {
    let interrupted = Interrupted::start(plan("noeviction", "60s"));
    let empty = interrupted.empty;
    interrupted.mesh.kill(empty);
    interrupted.fill_and_restart(empty);
}

#[test]
fn no_key_is_evicted_while_the_head_restarts_during_a_spread() {
    let interrupted = Interrupted::start(plan("allkeys-lru", "60s"));
    let head = interrupted.head;
    interrupted.mesh.kill(head);
    interrupted.mesh.resume(interrupted.empty);
    interrupted.fill_and_restart(head);
}

#[test]
fn writes_stop_waiting_for_a_node_that_stays_away_and_the_spread_resumes_when_it_returns() {
    let Interrupted { mut mesh, head, empty, .. } = Interrupted::start(plan("noeviction", "1s"));
    mesh.kill(empty);
    let mut connection = Connection::open(&mesh, head, 0);
    let failures = write(&mut connection, NEARLY_FULL..ALL).expect_err("two nodes cannot hold the keys");
    assert!(failures.iter().all(|failure| failure.starts_with("SET: OOM")), "{failures:?}");

    mesh.restart(empty);
    until_settled(&mesh);
    write(&mut connection, NEARLY_FULL..ALL).unwrap();
    assert_eq!(key_count(&mesh), ALL.to_string());
}

#[test]
fn a_mesh_whose_memory_is_taken_by_search_indexes_spreads() {
    const HASHES: usize = 2_000;
    let mesh = pinned::start(plan("noeviction", "15s"));
    until_packed(&mesh);
    let head = mesh.holders(0, "key")[0];
    let mut connection = Connection::open(&mesh, head, 0);
    let hash = |number| (format!("HSET item:{number} tag t{number} price {number} stock {number}"), "3".to_owned());
    connection.expect((0..HASHES).map(hash).collect()).unwrap();

    let mut client = connect(&mesh.nodes[head].client, 0);
    let all_found = format!("[{HASHES}]");
    for index in 0..8 {
        let create = format!("FT.CREATE index{index} PREFIX 1 item: SCHEMA tag TAG price NUMERIC stock NUMERIC");
        expect(&mut client, &[(&create, "OK")]);
        until_every(POLL, "the index is complete", PATIENCE, || {
            ask(&mut client, &format!("FT.SEARCH index{index} * LIMIT 0 0")) == all_found
        });
    }
    // The figure is updated periodically, and spreading cannot help with a limit of half the data.
    let mut counted = 0;
    until_every(Duration::from_secs(2), "every index is counted", PATIENCE, || {
        let before = std::mem::replace(&mut counted, Memory::of(&mesh, head).counted);
        before.abs_diff(counted) <= counted / 100
    });
    // The keys alone take far less than this.
    let limit = counted / 100 * 95;
    expect(&mut client, &[(&format!("CONFIG SET maxmemory {limit}"), "OK")]);
    write(&mut connection, 0..100).unwrap();
    until_settled(&mesh);
    expect(&mut client, &[("FT.SEARCH index0 * LIMIT 0 0", &all_found)]);
}
