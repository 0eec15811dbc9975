//! No size spreads a mesh, and a large shard gets its second copy back quickly.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::{PATIENCE, POLL, key_count, settled_shards, until_packed};
use crate::copying::backup::{back_up, restore};
use crate::failover::exactly_once::crowd::{self, Connection, Failures, Worker};
use crate::mesh::{Mesh, Plan, until_every};
use crate::number_from_environment;
use crate::observing::events::history;
use crate::placement::pinned::{self, ask, connect};
use crate::values::Noise;

const MIB: usize = 1 << 20;
const VALUE_BYTES: usize = 64 << 10;

/// Three nodes with the product's defaults, but for the time that a busy machine needs.
fn start(plan: Plan) -> Mesh {
    let plan = plan.with_spread("auto").with("KEYVAL__ARCHIVE__MODE", "behind");
    let mesh = pinned::start(plan.with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    until_packed(&mesh);
    mesh
}

fn assert_never_spread(mesh: &Mesh, node: usize) {
    let events: Vec<String> = history(mesh, node).iter().map(ToString::to_string).collect();
    assert!(!events.iter().any(|event| event.contains("spread")), "{events:#?}");
}

#[test]
#[ignore = "alone: make test-long"]
fn one_value_of_400_mebibytes_spreads_nothing() {
    let mesh = start(Plan::of(3, 2).with("KEYVAL__MEMORY__MAX", "1GiB"));
    let mut client = connect(&mesh.nodes[0].client, 0);
    let began = Instant::now();
    assert_eq!(client.ask(&["SET", "large", &"x".repeat(400 * MIB)]).unwrap().text().as_deref(), Some("OK"));
    eprintln!("the SET took {:.1?}", began.elapsed());
    // A later report shows that the commander has seen the size and the growth.
    assert_eq!(ask(&mut client, &format!("CONFIG SET maxmemory {}", 480 * MIB)), "OK");
    until_every(POLL, "the commander knows the size", PATIENCE, || !super::problem(&mesh, 0, "spread-near").is_null());
    assert_eq!(settled_shards(&mesh, 0)["total"], 1);
    assert_eq!(settled_shards(&mesh, 0)["packed"], true);
}

/// Writes these mebibytes of the data, one with each `MSET`.
fn fill(mesh: &Mesh, node: usize, mebibytes: Range<usize>) {
    let mut client = connect(&mesh.nodes[node].client, 0);
    let value = Noise(VALUE_BYTES);
    for mebibyte in mebibytes {
        let keys: Vec<String> = (0..MIB / VALUE_BYTES).map(|key| format!("filled:{mebibyte}:{key}")).collect();
        let values: Vec<String> = keys.iter().map(|_| value.to_string()).collect();
        let pairs = keys.iter().zip(&values).flat_map(|(key, value)| [key.as_str(), value.as_str()]);
        let arguments: Vec<&str> = std::iter::once("MSET").chain(pairs).collect();
        assert_eq!(client.ask(&arguments).unwrap().text().as_deref(), Some("OK"));
    }
}

/// Counts on two keys with a script, and sets three others.
struct Counter {
    connection: Connection,
    name: usize,
    rounds: usize,
}

impl Worker for Counter {
    fn round(&mut self) -> Result<(), Failures> {
        const SCRIPT: &str = "redis.call('INCR',KEYS[1]);return(redis.call('INCR',KEYS[2]))";
        self.rounds += 1;
        let Self { name, rounds, .. } = *self;
        std::thread::sleep(Duration::from_millis(10)); // deliberate delay: a steady load
        self.connection.expect(vec![
            (format!("EVAL {SCRIPT} 2 one:{name} other:{name}"), rounds.to_string()),
            (format!("MSET a:{name} {rounds} b:{name} {rounds} c:{name} {rounds}"), "OK".to_owned()),
        ])
    }
}

/// The mebibytes a second at which a restore loads a backup of the mesh, which has so many.
fn restore_rate(mesh: &Mesh, mebibytes: usize) -> f64 {
    let folder = mesh.folder().join("backup");
    back_up(mesh, &folder);
    assert_eq!(ask(&mut connect(&mesh.nodes[0].client, 0), "FLUSHALL"), "OK");
    let began = Instant::now();
    restore(mesh, &folder);
    mebibytes as f64 / began.elapsed().as_secs_f64()
}

#[test]
#[ignore = "alone: make test-long"]
fn four_gibibytes_stay_packed_under_scripts_and_get_their_second_copy_back_at_half_the_rate_of_a_restore() {
    const COUNTERS: usize = 4;
    let mebibytes = number_from_environment("KEYVAL_MEBIBYTES", 4_096) as usize;
    let mesh = start(Plan::of(3, 2).with_fixed_heads().on_disk());
    let [head, tail] = mesh.holders(0, "key")[..] else { panic!("a packed mesh has two replicas") };
    fill(&mesh, head, 0..mebibytes / 8);
    let restored = restore_rate(&mesh, mebibytes / 8);

    let counter = |name| Counter { connection: Connection::open(&mesh, tail, 0), name, rounds: 0 };
    let mut counters: Vec<Counter> = (0..COUNTERS).map(counter).collect();
    let mut copied = 0.0;
    crowd::run(&mut counters, |_| {
        fill(&mesh, head, mebibytes / 8..mebibytes);
        assert_eq!(key_count(&mesh), (mebibytes * MIB / VALUE_BYTES + 5 * COUNTERS).to_string());
        mesh.kill(head);
        let has_spare = |state: &str| {
            mesh.holder_states(tail, "key").iter().any(|(node, known)| ![head, tail].contains(node) && known == state)
        };
        until_every(POLL, "the spare receives a copy", PATIENCE, || has_spare("loading"));
        let took = until_every(POLL, "the copy is complete", 4 * PATIENCE, || has_spare("serving"));
        copied = mebibytes as f64 / took.as_secs_f64();
    });
    eprintln!("a restore loads {restored:.0} MiB/s, and the second copy returned at {copied:.0} MiB/s");
    assert_never_spread(&mesh, tail);
    assert!(copied >= restored / 2.0, "{copied:.0} MiB/s against {restored:.0} MiB/s");
}
