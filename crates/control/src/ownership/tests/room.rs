//! A repair or a rebalance overfills no drone, and waits for nothing that fits.

use std::time::Duration;

use keyval_messages::node::Forecast;
use keyval_messages::ownership::Order;
use keyval_types::{NodeId, RangeId};

use super::test_mesh::{RANGES, TestMesh};
use keyval_dictionary::spread::Spread;

const RANGE_BYTES: u64 = 1 << 20;

/// A mesh with two copies whose nodes report once a second.
struct Case {
    mesh: TestMesh,
    limit: Box<dyn Fn(u64) -> u64>,
    bytes: fn(RangeId) -> u64,
    overhead: u64,
}

impl Case {
    /// The fullest drone uses this much of the limit, which is the same for all.
    fn new(spread: Spread, nodes: u64, percent: u64) -> Self {
        let mesh = TestMesh::with_load_reports(spread, nodes, 2);
        let most = (1..=nodes).map(|id| mesh.held(id)).max().unwrap() as u64;
        let limit = Box::new(move |_| most * RANGE_BYTES * 100 / percent);
        let mut case = Self { mesh, limit, bytes: |_| RANGE_BYTES, overhead: 1 };
        case.run(3);
        case
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.mesh.report_loads(&self.limit, self.bytes, self.overhead);
            self.mesh.run(Duration::from_secs(1));
        }
    }

    /// Kills a node, and elects another if it was the commander.
    fn lose(&mut self, id: u64) {
        self.mesh.kill(id);
        if self.mesh.commander == NodeId(id) {
            self.mesh.elect(id % 3 + 1);
            // The first reports are late.
            self.mesh.run(Duration::from_millis(1_500));
        }
        self.run(5);
    }

    fn short_of_copies(&self) -> usize {
        self.mesh.dictionary.under_replicated_count()
    }

    fn percent_on(&self, id: u64) -> u64 {
        self.mesh.held(id) as u64 * RANGE_BYTES * self.overhead * 100 / (self.limit)(id)
    }
}

#[test]
fn what_does_not_fit_waits_on_one_copy_until_the_drone_returns_or_is_replaced() {
    for lost in 1..=3 {
        for returns in [true, false] {
            let mut case = Case::new(Spread::Always, 3, 79);
            let warning = case.mesh.forecast.cannot_repair.clone().unwrap();
            assert!(warning.contains("would need about 64.0 MiB, and its memory.max is 54.4 MiB"), "{warning}");
            case.lose(lost);
            for seconds in [0, 100] {
                case.run(seconds);
                assert!((1..=3).all(|id| case.percent_on(id) <= 95), "n{lost} is lost");
                assert!(case.short_of_copies() > 0 && case.mesh.forecast.repair_waits.is_some());
                assert_eq!(case.mesh.dictionary.unserved_count(), 0);
            }
            if returns {
                case.mesh.restart(lost)
            } else {
                case.mesh.join(4)
            }
            case.run(20);
            assert_eq!(case.short_of_copies(), 0, "n{lost} is lost, and returns: {returns}");
            assert_eq!(case.mesh.forecast.repair_waits, None);
        }
    }
}

#[test]
fn what_fits_is_repaired_at_once_and_needs_no_warning() {
    for lost in 1..=3 {
        let mut case = Case::new(Spread::Always, 3, 60);
        assert_eq!(case.mesh.forecast, Forecast::default());
        case.lose(lost);
        assert_eq!(case.short_of_copies(), 0);
    }
}

#[test]
fn a_repair_goes_on_when_keys_are_deleted_and_not_when_reports_cease() {
    let mut case = Case::new(Spread::Always, 3, 79);
    case.lose(3);
    let waiting = case.short_of_copies();
    case.mesh.run(Duration::from_secs(20));
    assert!(waiting > 0 && case.short_of_copies() == waiting);
    case.bytes = |_| RANGE_BYTES / 2;
    case.run(3);
    assert_eq!(case.short_of_copies(), 0);
}

#[test]
fn a_rebalance_fills_a_drone_only_as_far_as_it_has_room() {
    let mut case = Case::new(Spread::Always, 3, 79);
    case.mesh.order(1, Order::Weigh { node: NodeId(3), weight: Some(200) });
    case.run(100);
    let percents = [1, 2, 3].map(|id| case.percent_on(id));
    assert!(percents.iter().all(|percent| *percent <= 95), "{percents:?}");
    assert_eq!((case.short_of_copies(), &case.mesh.forecast.repair_waits), (0, &None));

    let held = case.mesh.held(3);
    case.bytes = |_| RANGE_BYTES / 2;
    case.run(100);
    assert!(case.mesh.held(3) > held);
}

#[test]
fn a_range_below_min_copies_is_copied_even_to_a_full_drone() {
    let mut case = Case::new(Spread::Always, 3, 79);
    case.mesh.order(1, Order::Configure { key: "replication.min_copies".into(), value: "2".into() });
    case.lose(3);
    assert_eq!(case.short_of_copies(), 0);
}

#[test]
fn search_indexes_count() {
    let mut case = Case::new(Spread::Always, 3, 40);
    case.overhead = 2;
    case.run(2);
    case.lose(3);
    assert!(case.short_of_copies() > 0 && case.percent_on(1).max(case.percent_on(2)) <= 95);
}

#[test]
fn only_the_shard_of_a_large_range_waits() {
    let mut case = Case::new(Spread::Always, 3, 79);
    let holders = case.mesh.dictionary.chain(RangeId(0)).holders.clone();
    let outsider = (1..=3).find(|id| holders.iter().all(|replica| replica.node.0 != *id)).unwrap();
    case.bytes = |range| if range.0 == 0 { u64::from(RANGES) * RANGE_BYTES } else { 1_000 };
    case.limit = Box::new(move |id| if id == outsider { 60 * RANGE_BYTES } else { 100 * RANGE_BYTES });
    case.run(2);
    case.lose(holders[1].node.0);
    assert_eq!(case.short_of_copies(), case.mesh.dictionary.shard_with(RangeId(0)).ranges().len());
}

#[test]
fn a_full_cache_replaces_a_drone() {
    for (spread, nodes) in [(Spread::Always, 3), (Spread::Always, 5), (Spread::Never, 2)] {
        let mut case = Case::new(spread, nodes, 100);
        case.lose(2);
        case.mesh.join(9);
        case.run(100);
        assert_eq!(case.short_of_copies(), 0, "{nodes} nodes, {spread}");
    }
}

#[test]
fn the_fullest_drone_takes_its_own_ranges_back() {
    for (spread, nodes) in [(Spread::Always, 3), (Spread::Never, 2)] {
        let mut case = Case::new(spread, nodes, 100);
        let smallest = (case.limit)(2);
        case.limit = Box::new(move |id| if id == 2 { smallest } else { smallest * 5 / 4 });
        case.run(2);
        case.lose(2);
        case.mesh.restart(2);
        case.run(10);
        assert_eq!(case.short_of_copies(), 0, "{spread}");
    }
}

#[test]
fn a_packed_mesh_warns_of_a_spare_that_is_too_small_and_gives_it_no_copy() {
    let mut case = Case::new(Spread::Never, 3, 79);
    assert_eq!(case.mesh.forecast, Forecast::default());
    let limit = (case.limit)(1);
    case.limit = Box::new(move |id| if id == 3 { limit / 2 } else { limit });
    case.run(3);
    assert!(case.mesh.forecast.cannot_repair.as_ref().is_some_and(|warning| warning.contains("n3 would need")));
    case.lose(2);
    assert_eq!(case.mesh.held(3), 0);
    assert!(case.mesh.forecast.repair_waits.as_ref().is_some_and(|why| why.ends_with("n3")));
}
