//! A mesh spreads, grows and packs again while clients check every reply.

use super::{key_count, quick_plan, set_spread, settled_shards, until_packed, until_settled, write};
use crate::copying::backup::fill;
use crate::failover::exactly_once::counters::{self, Load};
use crate::failover::exactly_once::crowd::{self, Connection, Failures, Progress, Worker};
use crate::failover::exactly_once::jobs;
use crate::mesh::{Mesh, Plan};
use crate::number_from_environment;
use crate::placement::pinned::{self, ask, connect};

fn spread_grow_and_pack(mesh: &mut Mesh, progress: &Progress) {
    set_spread(mesh, "always");
    until_settled(mesh);
    progress.wait();
    mesh.add(0);
    until_settled(mesh);
    progress.wait();
    set_spread(mesh, "never");
    until_packed(mesh);
}

fn assert_replicas_agree(mesh: &Mesh) {
    let verified = mesh.ctl(0, &["verify"]).expect("a report");
    assert_eq!(verified["well"], true, "{verified}");
}

#[test]
fn a_mesh_spreads_grows_and_packs_again_without_an_error() {
    let mut mesh = pinned::start(quick_plan("never"));
    until_packed(&mesh);
    counters::run(&mut mesh, &[0, 1], Load { clients: 28, depth: 8, databases: &[0, 1] }, spread_grow_and_pack);
    assert_replicas_agree(&mesh);
}

/// Watches a key that no other client changes, as arq does to enqueue a job. It drops the job if `EXEC` replies null.
struct Watcher {
    connection: Connection,
    number: usize,
    rounds: usize,
}

impl Worker for Watcher {
    fn round(&mut self) -> Result<(), Failures> {
        self.rounds += 1;
        let key = format!("job:{}:{}", self.number, self.rounds);
        let other = format!("queue:{}", self.number);
        let exchange = |line: String, reply: &str| (line, reply.to_owned());
        self.connection.expect(vec![exchange(format!("WATCH {key}"), "OK")])?;
        self.connection.expect(vec![exchange(format!("EXISTS {key}"), "0")])?;
        self.connection.expect(vec![
            exchange("MULTI".into(), "OK"),
            exchange(format!("SET {key} 1"), "QUEUED"),
            exchange(format!("SET {other} 1"), "QUEUED"),
            exchange("EXEC".into(), "[OK OK]"),
        ])
    }
}

#[test]
fn no_watch_is_lost_while_a_mesh_spreads_grows_and_packs() {
    let mut mesh = pinned::start(quick_plan("never").without_learning());
    until_packed(&mesh);
    let watcher = |number| Watcher { connection: Connection::open(&mesh, number % 2, 0), number, rounds: 0 };
    let mut watchers: Vec<_> = (0..8).map(watcher).collect();
    crowd::run(&mut watchers, |progress| spread_grow_and_pack(&mut mesh, progress));
}

#[test]
fn a_packed_mesh_keeps_its_keys_through_a_crash_of_all_nodes_and_spreads_for_a_fourth_drone() {
    let mut mesh = pinned::start(quick_plan("auto").with("KEYVAL__ARCHIVE__MODE", "through"));
    until_packed(&mesh);
    fill(&mesh, 2_000, 20);
    mesh.kill_all();
    mesh.start_again();
    until_packed(&mesh);
    assert_eq!(key_count(&mesh), "2000");

    mesh.add(0);
    until_settled(&mesh);
    let summary = settled_shards(&mesh, 0)["summary"].to_string();
    assert!(summary.contains("4 drones"), "{summary}");
    assert_eq!(key_count(&mesh), "2000");
    assert_replicas_agree(&mesh);
}

/// Two replicas of 15 MB fit three nodes of 12 MB only if they are spread. The first node is full
/// sooner than the commander hears of its size.
fn fill_beyond_one_node(policy: &str) -> Mesh {
    let plan = quick_plan("auto").with("KEYVAL__MEMORY__MAX", "12MiB").with("KEYVAL__MEMORY__POLICY", policy);
    let mesh = pinned::start(plan.with("KEYVAL__MESH__RANGES", "64"));
    until_packed(&mesh);
    write(&mut Connection::open(&mesh, 0, 0), 0..13_000).unwrap();
    until_settled(&mesh);
    assert_eq!(key_count(&mesh), "13000");
    mesh
}

#[test]
fn a_packed_cache_that_fills_up_spreads_before_it_evicts_and_evicts_afterwards() {
    let mesh = fill_beyond_one_node("allkeys-lru");
    write(&mut Connection::open(&mesh, 0, 0), 13_000..20_000).unwrap();
    assert!(key_count(&mesh).parse::<usize>().unwrap() < 20_000);
}

#[test]
fn a_packed_mesh_that_fills_up_spreads_before_it_refuses_a_write() {
    let mesh = fill_beyond_one_node("noeviction");
    let refusal = mesh.ask(0, &["MESH", "CONFIGURE", "placement.spread", "never"]).unwrap();
    assert!(format!("{refusal:?}").contains("REFUSED"), "{refusal:?}");
    assert_eq!(settled_shards(&mesh, 0)["spread"], "auto");
}

#[test]
#[ignore = "alone: make test-long"]
fn five_million_keys_a_thousand_clients_and_a_queue_are_spread_and_packed_without_an_error() {
    let keys = number_from_environment("KEYVAL_KEYS", 5_000_000);
    let plan = Plan::of(3, 2).with_spread("never").with("KEYVAL__ARCHIVE__MODE", "behind");
    let plan = plan.with("KEYVAL__PLACEMENT__BUDGET", "64MiB").with("KEYVAL__NODE__WORKERS", "2");
    // A thousand clients and eight workers share a few cores.
    let mut mesh = pinned::start(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__CLIENT__PARK", "20s"));
    until_packed(&mesh);
    fill(&mesh, keys, 16);
    let load = Load { clients: 1_000, depth: 4, databases: &[0, 0, 1] };
    counters::run(&mut mesh, &[0, 1], load, |mesh, progress| {
        jobs::run(mesh, [0, 1], (20, 8), |mesh, _| spread_grow_and_pack(mesh, progress));
    });
    let mut client = connect(&mesh.nodes[0].client, 0);
    for first in (0..keys).step_by(200) {
        let names: Vec<_> = (first..keys.min(first + 200)).map(|key| format!("filled:{key}")).collect();
        assert_eq!(ask(&mut client, &format!("EXISTS {}", names.join(" "))), names.len().to_string());
    }
    assert_replicas_agree(&mesh);
}
