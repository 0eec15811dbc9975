//! Disks whose syncs are slow. A preloaded library delays them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::{TIMEOUT, Writer, entry, has_problem, is_replaced, view};
use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::support::syncs::Syncs;

const KEY: &str = "key:0";

/// Three nodes with archives, and the delays of their disks.
struct SlowDisks {
    mesh: Mesh,
    syncs: Syncs,
}

impl SlowDisks {
    fn start(spread: &str, archive_mode: &str) -> Self {
        let syncs = Syncs::build();
        let plan = syncs.preload(Plan::of(3, 2)).with("KEYVAL__ARCHIVE__MODE", archive_mode);
        let mesh = Mesh::of(plan.with_spread(spread).with_fixed_heads().with_faults(1));
        mesh.until_settled(0, TIMEOUT);
        Self { mesh, syncs }
    }

    fn delay(&self, node: usize, milliseconds: u32) {
        self.syncs.delay(&self.mesh.nodes[node].name, milliseconds);
    }

    fn passes_health_check(&self, node: usize) -> bool {
        let mut console = TcpStream::connect(&self.mesh.nodes[node].console).unwrap();
        console.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        console.read_to_string(&mut response).unwrap();
        response.split(' ').nth(1) == Some("200")
    }
}

/// Kills a head that is the commander, with these delays on the head, the tail and the third node.
/// Returns how long it takes until a write succeeds.
fn fail_over(spread: &str, delays_ms: [u32; 3]) -> Duration {
    let disks = SlowDisks::start(spread, "behind");
    let mesh = &disks.mesh;
    let [head, tail] = mesh.holders(0, KEY)[..] else { panic!("the key has two replicas") };
    let nodes = [head, tail, 3 - head - tail];
    until("the head commands", TIMEOUT, || {
        let _ = mesh.ask(head, &["MESH", "STEPDOWN", &mesh.nodes[head].name]);
        nodes.iter().all(|node| mesh.commander_seen_by(*node).is_some_and(|(commander, _)| commander == head))
    });
    nodes.iter().zip(delays_ms).for_each(|(node, ms)| disks.delay(*node, ms));

    mesh.kill(head);
    let took =
        until("a write succeeds", TIMEOUT, || matches!(mesh.ask(tail, &["SET", KEY, "v"]), Ok(Reply::Simple(_))));
    eprintln!("{spread}, syncs of {delays_ms:?} ms: writes resumed after {took:?}");
    for (node, _) in nodes.iter().zip(delays_ms).skip(1).filter(|(_, ms)| *ms > 0) {
        let name = &mesh.nodes[*node].name;
        until("status names the disk", TIMEOUT, || has_problem(&view(mesh, tail, "STATUS"), "disk-slow", &[name]));
    }
    took
}

#[test]
fn a_mesh_with_slow_disks_fails_over() {
    fail_over("auto", [300; 3]);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_failover_on_slow_disks_takes_at_most_ten_seconds() {
    for spread in ["auto", "always"] {
        for delays_ms in [[300; 3], [0, 600, 0], [0, 0, 600]] {
            assert!(fail_over(spread, delays_ms) <= Duration::from_secs(10));
        }
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn nodes_that_serve_pass_their_health_checks_however_slow_all_disks_are() {
    for delay_ms in [1_000, 2_000] {
        let disks = SlowDisks::start("auto", "behind");
        let mesh = &disks.mesh;
        let replicas = mesh.holders(0, KEY);
        let writers: Vec<Writer> = (0..3).map(|node| Writer::start(mesh.client(node))).collect();
        (0..3).for_each(|node| disks.delay(node, delay_ms));
        let start = Instant::now();
        until("the fault has lasted", TIMEOUT, || {
            assert!((0..3).all(|node| disks.passes_health_check(node)), "with syncs of {delay_ms} ms");
            start.elapsed() > Duration::from_secs(20)
        });
        assert!(has_problem(&view(mesh, 0, "STATUS"), "disk-slow", &[]));
        assert_eq!(mesh.holders(0, KEY), replicas);
        assert_eq!(writers.iter().flat_map(Writer::errors).collect::<Vec<_>>(), [""; 0]);
    }
}

fn a_slow_tail_stays_out(spread: &str, archive_mode: &str) {
    let disks = SlowDisks::start(spread, archive_mode);
    let mesh = &disks.mesh;
    let [head, tail] = mesh.holders(0, KEY)[..] else { panic!("the key has two replicas") };
    let name = &mesh.nodes[tail].name;
    let writer = Writer::start(mesh.client(head));
    disks.delay(tail, 2_000);
    let took = until("the tail is replaced", TIMEOUT * 3, || is_replaced(&view(mesh, head, "NODES"), name));
    eprintln!("{spread}, {archive_mode}: the tail was replaced after {took:?}");
    writer.until_served();

    let errors = writer.errors().len();
    let start = Instant::now();
    until("the fault has lasted", TIMEOUT * 2, || {
        let own = entry(&view(mesh, head, "NODES"), name).clone();
        assert!(own["holds"] == 0 && own["loading"] == 0, "the node was readmitted: {own}");
        start.elapsed() > Duration::from_secs(30)
    });
    assert_eq!(writer.errors()[errors..], [""; 0]);
    assert!(has_problem(&view(mesh, head, "STATUS"), "disk-slow", &[name]));
    disks.delay(tail, 0);
    until("the disk is no longer named", TIMEOUT, || !has_problem(&view(mesh, head, "STATUS"), "disk-slow", &[]));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_tail_with_a_slow_disk_is_replaced_once_if_writes_wait_for_it() {
    a_slow_tail_stays_out("auto", "through");
}

#[test]
#[ignore = "slow: make test-long"]
fn a_drone_of_a_spread_mesh_with_a_slow_disk_is_replaced_once() {
    a_slow_tail_stays_out("always", "behind");
}
