//! When a packed mesh spreads, for the reports of its head.

use std::time::Duration;

use keyval_types::{Database, Instant, NodeId, RangeId};

use super::{Decision, Spreader};
use crate::ownership::tests::test_mesh::{RANGES, TestMesh};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{CompressionLoad, Loads, NodeLoad, PackedLoad, RangeLoad};
use keyval_dictionary::memory_rules::{MemoryRule, Scope, ScopeUsage};
use keyval_dictionary::spread::Spread;

const MIB: u64 = 1 << 20;

/// What the head holds and does in one second.
#[derive(Clone, Copy, Default)]
struct Second {
    bytes: u64,
    index_bytes: u64,
    /// The part of `bytes` that was written after the node last counted its memory.
    uncounted_bytes: u64,
    commands: u64,
    multi_key: u64,
    cpu_ms: u64,
    cluster_port: u64,
    pinned: u64,
    compression: CompressionLoad,
}

fn holding(mebibytes: u64) -> Second {
    Second { bytes: mebibytes * MIB, ..Second::default() }
}

fn running(commands: u64, multi_key: u64) -> Second {
    Second { commands, multi_key, ..Second::default() }
}

/// A packed mesh with this many drones, whatever its setting would have done with them.
fn packed(spread: Spread, drones: u64) -> Dictionary {
    let mut mesh = TestMesh::with_load_reports(spread, 1, 2);
    (2..=drones).for_each(|id| mesh.join(id));
    mesh.settle();
    assert!(mesh.dictionary.is_packed());
    Dictionary::clone(&mesh.dictionary)
}

struct Commander {
    dictionary: Dictionary,
    spreader: Spreader,
    loads: Loads,
    memory_limit: u64,
    seconds: u64,
    head: PackedLoad,
    cluster_port_commands: u64,
    pinned: RangeLoad,
}

impl Commander {
    fn new(spread: Spread, drones: u64, limit_mebibytes: u64) -> Self {
        let total = RangeLoad { range: RangeId(0), keys: 1, bytes: 0, commands: 0, multi_key: 0 };
        Self {
            dictionary: packed(spread, drones),
            spreader: Spreader::new(true),
            loads: Loads::default(),
            memory_limit: limit_mebibytes * MIB,
            seconds: 0,
            head: PackedLoad { total, cpu_us: 0 },
            cluster_port_commands: 0,
            pinned: RangeLoad { range: RangeId(RANGES), ..total },
        }
    }

    fn step(&mut self, second: Second) -> Option<Decision> {
        self.seconds += 1;
        let now = Instant::default() + Duration::from_secs(self.seconds);
        self.head.total.bytes = second.bytes;
        self.head.total.commands += second.commands;
        self.head.total.multi_key += second.multi_key;
        self.head.cpu_us += second.cpu_ms * 1_000;
        self.cluster_port_commands += second.cluster_port;
        self.pinned.commands += second.pinned;
        let load = NodeLoad {
            at: now,
            cluster_port_commands: self.cluster_port_commands,
            ranges: vec![self.pinned],
            memory_limit: self.memory_limit,
            memory_used: second.bytes + second.index_bytes - second.uncounted_bytes,
            packed: Some(self.head),
            compression: second.compression,
            ..NodeLoad::default()
        };
        self.loads.record(now, NodeId(1), load);
        self.spreader.record(now, &self.dictionary, &self.loads, NodeId(1));
        self.spreader.review(now, &self.dictionary, &self.loads)
    }

    /// Each change of the decision within so many seconds, with its second, up to a spread.
    fn run(&mut self, seconds: u64, second: impl Fn(u64) -> Second) -> Vec<(u64, &'static str)> {
        let mut changes: Vec<(u64, &str)> = Vec::new();
        for number in 1..=seconds {
            let name = match self.step(second(number)) {
                None => "nothing",
                Some(Decision::Spread(_)) => "spread",
                Some(Decision::SpreadUrgently(_)) => "spread urgently",
                Some(Decision::Prepare(_)) => "prepare",
                Some(Decision::Announce(_)) => "announce",
                Some(Decision::StayPacked(_)) => "stay packed",
            };
            if name != changes.last().map_or("nothing", |(_, last)| *last) {
                changes.push((number, name));
            }
            if name.starts_with("spread") {
                break;
            }
        }
        changes
    }
}

#[test]
fn no_size_spreads_a_mesh_without_a_limit() {
    assert_eq!(Commander::new(Spread::Auto, 3, 0).run(300, |number| holding(number * 500)), []);
}

#[test]
fn one_large_value_spreads_nothing() {
    for limit in [0, 512, 1_024] {
        let set = |number| holding(if number < 10 { 0 } else { 400 });
        assert_eq!(Commander::new(Spread::Auto, 3, limit).run(100, set), [], "a limit of {limit} MiB");
    }
}

#[test]
fn a_bulk_load_that_ends_below_two_thirds_of_the_limit_is_only_announced() {
    let changes = Commander::new(Spread::Auto, 3, 1_000).run(100, |number| holding((number * 100).min(600)));
    assert_eq!(changes, [(5, "announce"), (38, "nothing")]);
}

#[test]
fn the_faster_a_mesh_grows_the_earlier_it_spreads() {
    let run = |rate: u64| Commander::new(Spread::Auto, 3, 1_000).run(1_000, |number| holding(number * rate));
    assert_eq!(run(1), [(800, "announce"), (950, "spread urgently")]);
    assert_eq!(run(10), [(50, "announce"), (73, "spread urgently")]);
    assert_eq!(run(100), [(5, "announce"), (7, "spread urgently")]);
    assert_eq!(run(1_000), [(1, "spread urgently")]);
}

#[test]
fn memory_spreads_only_a_mesh_that_may_spread_and_would_gain() {
    assert_eq!(Commander::new(Spread::Never, 3, 100).run(10, |_| holding(100)), []);
    assert_eq!(Commander::new(Spread::Auto, 2, 100).run(10, |_| holding(100)), []);
}

#[test]
fn a_node_that_is_about_to_compress_spreads_nothing() {
    let decide = |is_on| {
        let compression = CompressionLoad { is_on, saved_bytes: 0, compressible_bytes: 60 * MIB };
        Commander::new(Spread::Auto, 3, 100).step(Second { compression, ..holding(100) })
    };
    assert!(decide(true).is_none());
    let Some(Decision::SpreadUrgently(reason)) = decide(false) else { panic!("the mesh stays packed") };
    assert!(reason.contains("memory.compress is off, and would free about 60.0 MiB"), "{reason}");
}

#[test]
fn the_growth_of_compressed_data_counts_only_close_to_the_limit() {
    let run = |end: u64, saved_percent: u64| {
        Commander::new(Spread::Auto, 3, 1_000).run(20, |number| {
            let second = holding((number * 100).min(end));
            let saved_bytes = second.bytes * saved_percent / 100;
            Second { compression: CompressionLoad { is_on: true, saved_bytes, compressible_bytes: 0 }, ..second }
        })
    };
    assert_eq!(run(850, 150), [(8, "announce")]);
    assert_eq!(run(920, 150), [(8, "announce"), (9, "spread urgently")]);
    assert_eq!(run(850, 5), [(5, "announce"), (7, "spread urgently")]);
}

#[test]
fn a_burst_does_not_spread_the_mesh_before_compression_is_estimated() {
    let run = |seconds: u64, compressible_percent: u64| {
        Commander::new(Spread::Auto, 3, 1_000).run(seconds, |number| {
            let second = holding(number * 100);
            let counted = second.bytes.saturating_sub(250 * MIB);
            let compressible_bytes = if counted < 500 * MIB { 0 } else { counted * compressible_percent / 100 };
            let compression = CompressionLoad { is_on: true, saved_bytes: 0, compressible_bytes };
            Second { uncounted_bytes: second.bytes - counted, compression, ..second }
        })
    };
    assert_eq!(run(10, 60), []);
    assert_eq!(run(10, 0), [(8, "announce"), (9, "spread urgently")]);
}

#[test]
fn search_indexes_count_toward_the_limit() {
    let indexed = |_| Second { index_bytes: 86 * MIB, ..holding(10) };
    assert_eq!(Commander::new(Spread::Auto, 3, 100).run(10, indexed), [(1, "spread urgently")]);
}

#[test]
fn only_its_own_keys_count_toward_the_limit_of_database_0() {
    let database = |number| Scope::Database(Database::new(number).unwrap());
    let rule = MemoryRule { policy: None, limit: Some(10 * MIB) };
    let dictionary = packed(Spread::Auto, 3).with_memory_rules([(database(0), rule)].into_iter().collect());
    let spreads_for = |number| {
        // Each of two workers has 5 MiB.
        let scopes = vec![(database(number), ScopeUsage { bytes: 5 * MIB, evicted_keys: 0 }); 2];
        let mut loads = Loads::default();
        loads.record(Instant(0), NodeId(2), NodeLoad { memory_used: 10 * MIB, scopes, ..NodeLoad::default() });
        matches!(Spreader::new(true).review(Instant(0), &dictionary, &loads), Some(Decision::SpreadUrgently(_)))
    };
    assert_eq!([0, 1].map(spreads_for), [true, false]);
}

#[test]
fn only_a_lasting_load_of_simple_commands_spreads_the_mesh() {
    let run = |drones, second: &dyn Fn(u64) -> Second| Commander::new(Spread::Auto, drones, 0).run(200, second);
    let busy = Second { cpu_ms: 950, ..running(100_000, 0) };
    assert_eq!(run(3, &|_| busy), [(17, "announce"), (32, "spread")]);
    assert_eq!(run(1, &|_| busy), [], "no other worker could help");
    assert_eq!(run(3, &|_| Second { cpu_ms: 400, ..busy }), []);
    let bursts = run(3, &|number| if number % 25 == 0 { Second::default() } else { busy });
    assert!(bursts.iter().all(|(_, name)| *name != "spread"), "{bursts:?}");
    assert_eq!(run(3, &|_| Second { multi_key: 40_000, ..busy }), [(32, "stay packed")]);
}

/// A commander that has watched this work for a minute when a fourth drone joins.
fn with_fourth_drone(work: Second) -> Commander {
    let mut commander = Commander::new(Spread::Auto, 3, 1_000);
    assert_eq!(commander.run(60, |_| work), []);
    commander.dictionary = packed(Spread::Auto, 4);
    commander
}

#[test]
fn a_fourth_drone_spreads_simple_work_at_once_and_a_little_other_work_after_it_has_its_groups() {
    assert_eq!(with_fourth_drone(running(0, 0)).run(9, |_| running(0, 0)), [(1, "spread")]);
    assert_eq!(with_fourth_drone(running(900, 0)).run(9, |_| running(900, 0)), [(1, "spread")]);
    assert_eq!(with_fourth_drone(running(1, 1)).run(9, |_| running(1, 1)), [(1, "prepare"), (5, "spread")]);
    let decision = with_fourth_drone(running(1_000, 45)).step(running(1_000, 45));
    assert!(matches!(&decision, Some(Decision::Prepare(why)) if why.contains("up to 5% of")), "{decision:?}");
}

#[test]
fn work_on_several_keys_keeps_further_drones_unused_through_a_quiet_night_until_memory_needs_them() {
    let mut commander = with_fourth_drone(running(1_000, 300));
    let decision = commander.step(running(1_000, 300));
    assert!(matches!(&decision, Some(Decision::StayPacked(why)) if why.contains("30%")), "{decision:?}");
    assert_eq!(commander.run(12 * 3_600, |_| running(1, 0)), [(1, "stay packed")]);
    assert_eq!(commander.run(1, |_| holding(960)), [(1, "spread urgently")]);
}

#[test]
fn a_bulk_load_does_not_hide_the_scripts_that_follow_it() {
    let mut commander = Commander::new(Spread::Auto, 3, 0);
    commander.run(50, |_| running(100_000, 0));
    commander.run(600, |_| running(100, 100));
    commander.dictionary = packed(Spread::Auto, 4);
    assert_eq!(commander.run(9, |_| running(100, 100)), [(1, "stay packed")]);
}

#[test]
fn a_new_commander_that_finds_unused_drones_waits_for_commands_unless_the_mesh_is_empty() {
    let mut commander = Commander::new(Spread::Auto, 4, 0);
    assert_eq!(commander.run(600, |_| running(0, 0)), [(1, "stay packed")]);
    assert_eq!(commander.run(600, |_| running(100, 0)), [(1, "stay packed"), (10, "spread")]);

    let mut commander = Commander::new(Spread::Auto, 4, 0);
    commander.head.total.keys = 0;
    assert_eq!(commander.run(9, |_| running(0, 0)), [(1, "spread")]);
}

/// A second with this many commands on the cluster port, and on the client port.
fn on_ports(cluster_port: u64, client_port: u64) -> Second {
    Second { cluster_port, ..running(cluster_port + client_port, 0) }
}

#[test]
fn only_lasting_traffic_that_is_mostly_on_the_cluster_port_spreads_the_mesh() {
    let run = |drones, second: &dyn Fn(u64) -> Second| Commander::new(Spread::Auto, drones, 0).run(200, second);
    for drones in [2, 3] {
        assert_eq!(run(drones, &|_| on_ports(5, 4)), [(16, "announce"), (31, "spread")]);
    }
    assert_eq!(run(1, &|_| on_ports(1_000, 0)), [], "there would be no second primary");
    assert_eq!(run(3, &|_| on_ports(2, 0)), [], "a health check on an idle mesh");
    assert_eq!(run(3, &|_| on_ports(400, 500)), []);
    assert_eq!(run(3, &|number| on_ports(if number % 20 == 0 { 100_000 } else { 0 }, 0)), [], "bursts");
    let after_a_bulk_load = |number| if number <= 11 { on_ports(0, 100_000) } else { on_ports(10, 0) };
    assert_eq!(run(3, &after_a_bulk_load), [(26, "announce"), (41, "spread")]);
}

#[test]
fn cluster_clients_do_not_spread_work_across_slots_or_in_pinned_databases() {
    let run = |second: &dyn Fn(u64) -> Second| Commander::new(Spread::Auto, 3, 0).run(200, second);
    assert_eq!(run(&|_| Second { multi_key: 2, ..on_ports(8, 2) }), [(31, "stay packed")]);
    assert_eq!(run(&|_| Second { pinned: 90, ..on_ports(100, 0) }), [(31, "stay packed")]);
    let day_and_night = |number| if number <= 51 { running(1_000, 300) } else { on_ports(10, 0) };
    assert_eq!(run(&day_and_night), [(81, "stay packed")]);
}
