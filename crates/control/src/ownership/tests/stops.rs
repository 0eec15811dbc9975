//! Planned stops, which are a restart if the node returns in time, and a removal if it does not.

use std::collections::BTreeSet;
use std::time::Duration;

use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::{PlannedStop, Report};
use keyval_messages::ownership::{NodeDescriptor, Order};
use keyval_types::{NodeId, Version};
use keyval_wire::codec;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::test_mesh::{RANGES, TestMesh, candidate};
use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::Spread;

const RETURN_WITHIN_SECONDS: u64 = 60;

const RANGE_BYTES: u64 = 1 << 20;

/// A mesh whose nodes report their memory, and exit as soon as the commander lets them.
struct Case {
    mesh: TestMesh,
    /// How many ranges fit one drone.
    capacity: u64,
    /// The nodes that have announced a stop and still run.
    stopping: BTreeSet<u64>,
    exited: Vec<u64>,
}

impl Case {
    fn new(spread: Spread, nodes: u64, factor: u8) -> Self {
        let mesh = TestMesh::with_load_reports(spread, nodes, factor);
        let mut case = Self { mesh, capacity: 2 * u64::from(RANGES), stopping: BTreeSet::new(), exited: Vec::new() };
        case.run(3);
        case
    }

    /// Lowers all limits until the fullest drone uses this much of its own.
    fn fill_to(&mut self, percent: u64) {
        let most = self.roster().into_iter().map(|id| self.mesh.held(id)).max().expect("a node");
        self.capacity = most as u64 * 100 / percent;
        self.run(3);
    }

    /// Starts each node again once it has exited, under a new id if it is off the roster.
    fn assert_recovers(&mut self, context: &str) {
        for _ in 0..=self.stopping.len() {
            for id in std::mem::take(&mut self.exited) {
                if self.roster().contains(&id) {
                    self.mesh.restart(id);
                } else {
                    self.mesh.join(id + 100);
                }
            }
            self.run(5);
        }
        self.run(20);
        assert!(self.stopping.is_empty(), "{context}: {:?} still run", self.stopping);
        assert_eq!(self.fewest_copies(), 2, "{context}");
        assert_eq!(self.mesh.lost(), 0, "{context}");
    }

    fn stop(&mut self, id: u64) {
        let incarnation = self.mesh.nodes[&NodeId(id)].incarnation;
        let stop = PlannedStop { incarnation, return_within_ms: RETURN_WITHIN_SECONDS * 1_000 };
        self.mesh.order(id, MeshOrder::Report(Box::new(Report::Stop(NodeId(id), stop))));
        self.stopping.insert(id);
    }

    /// Checks each second that no drone is overfilled, and that every range accepts writes.
    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let limit = self.capacity * RANGE_BYTES;
            self.mesh.report_loads(|_| limit, |_| RANGE_BYTES, 1);
            self.mesh.run(Duration::from_millis(500));
            let requests: Vec<(u64, u64)> =
                self.stopping.clone().into_iter().map(|id| (id, self.ask_to_exit(id))).collect();
            self.mesh.run(Duration::from_millis(500));
            for (id, request) in requests {
                if self.mesh.ordered.get(&request).is_some_and(Result::is_ok) {
                    assert_eq!(self.mesh.held(id), 0, "n{id} exits with ranges");
                    self.mesh.kill(id);
                    self.stopping.remove(&id);
                    self.exited.push(id);
                }
            }
            for id in self.roster() {
                assert!(self.mesh.held(id) as u64 <= self.capacity, "n{id} is overfilled");
            }
            assert!(self.fewest_copies() >= usize::from(self.mesh.dictionary.settings.min_copies));
            assert_eq!(self.mesh.dictionary.unserved_count(), 0);
        }
    }

    fn ask_to_exit(&mut self, id: u64) -> u64 {
        let incarnation = self.mesh.nodes[&NodeId(id)].incarnation;
        self.mesh.order(id, Order::Rest { node: NodeId(id), incarnation })
    }

    fn roster(&self) -> Vec<u64> {
        self.mesh.dictionary.roster.keys().map(|node| node.0).collect()
    }

    fn fewest_copies(&self) -> usize {
        self.mesh.dictionary.chains.iter().map(|chain| chain.serving().count()).min().expect("a range")
    }

    fn held_by(&self, ids: [u64; 2]) -> [usize; 2] {
        ids.map(|id| self.mesh.held(id))
    }
}

#[test]
fn nothing_is_copied_while_a_stopped_node_may_return_even_under_a_new_commander() {
    for (spread, stopped) in [(Spread::Always, 3), (Spread::Never, 2)] {
        let mut case = Case::new(spread, 3, 2);
        let others = [1, 5 - stopped];
        let held = case.held_by(others);
        assert!(case.mesh.held(stopped) > 0);
        case.stop(stopped);
        case.run(RETURN_WITHIN_SECONDS / 2);
        assert!(case.stopping.is_empty());
        case.mesh.elect(others[1]);
        case.run(RETURN_WITHIN_SECONDS / 2 - 5);
        assert_eq!(case.held_by(others), held, "{spread}");
        case.mesh.restart(stopped);
        case.run(2 * RETURN_WITHIN_SECONDS);
        assert_eq!(case.roster(), [1, 2, 3]);
        assert_eq!(case.fewest_copies(), 2);
    }
}

#[test]
fn nodes_that_stop_together_and_stay_away_leave_the_roster_with_nothing_lost() {
    for (factor, min_copies) in [(1, 1), (2, 1), (2, 2), (3, 2)] {
        let mut case = Case::new(Spread::Always, 6, factor);
        case.mesh.order(1, Order::Configure { key: "replication.min_copies".into(), value: min_copies.to_string() });
        (4..=6).for_each(|id| case.stop(id));
        case.run(RETURN_WITHIN_SECONDS / 2);
        assert!(case.stopping.is_empty(), "{factor} copies, at least {min_copies}");
        assert_eq!(case.roster().len(), 6);
        case.run(RETURN_WITHIN_SECONDS);
        assert_eq!(case.roster(), [1, 2, 3]);
        assert!(case.mesh.dictionary.expired().contains(&NodeId(4)), "it may return as a new node");
        assert_eq!(case.fewest_copies(), usize::from(factor));
        assert_eq!(case.mesh.lost(), 0);
    }
}

#[test]
fn a_node_whose_replicas_the_writes_need_keeps_them_until_it_exits() {
    for (factor, is_planned_stop) in [(2, true), (2, false), (3, true), (3, false)] {
        let mut case = Case::new(Spread::Always, 2, factor);
        case.mesh.order(1, Order::Configure { key: "replication.min_copies".into(), value: "2".into() });
        if is_planned_stop {
            case.stop(2);
        }
        case.mesh.run(Duration::from_secs(1));
        let request = case.ask_to_exit(2);
        case.mesh.run(Duration::from_secs(1));
        assert_eq!(case.mesh.dictionary.settings.min_copies, 2);
        assert!(case.mesh.ordered[&request].is_ok());
        assert_eq!(case.fewest_copies(), 2, "{factor} copies");
    }
}

#[test]
fn no_replica_is_given_up_for_the_share_of_a_node_that_has_stopped() {
    let mut case = Case::new(Spread::Always, 5, 2);
    case.stop(5);
    case.run(RETURN_WITHIN_SECONDS / 2);
    case.stop(4);
    case.run(5);
    for _ in 0..2 * RETURN_WITHIN_SECONDS {
        let before = case.mesh.dictionary.under_replicated_count();
        case.run(1);
        assert!(case.mesh.dictionary.under_replicated_count() <= before);
    }
    assert_eq!(case.roster(), [1, 2, 3]);
}

#[test]
fn a_last_replica_that_fits_nowhere_keeps_running_and_the_forecast_says_why() {
    let mut case = Case::new(Spread::Always, 4, 2);
    case.fill_to(85);
    (2..=4).for_each(|id| case.stop(id));
    case.run(2 * RETURN_WITHIN_SECONDS);
    assert!(!case.stopping.is_empty() && !case.stopping.contains(&2), "{:?}", case.stopping);
    assert!(case.mesh.forecast.repair_waits.as_ref().is_some_and(|why| why.ends_with("n1")));
}

#[test]
fn too_many_stops_overfill_no_drone_and_end_when_the_nodes_return() {
    for (nodes, staying) in [(3, 1), (4, 1), (4, 2), (5, 2), (5, 3), (6, 3), (8, 3)] {
        for percent in [55, 70, 85] {
            for (away_seconds, has_election) in [(10, false), (10, true), (RETURN_WITHIN_SECONDS + 15, true)] {
                let mut case = Case::new(Spread::Always, nodes, 2);
                case.fill_to(percent);
                (staying + 1..=nodes).for_each(|id| case.stop(id));
                case.run(3);
                if has_election {
                    // A new commander does not know where the ranges were planned.
                    case.mesh.elect(1);
                }
                case.run(away_seconds);
                case.assert_recovers(&format!("{nodes} to {staying} at {percent} %"));
            }
        }
    }
}

#[test]
fn stops_in_any_order_and_between_elections_overfill_no_drone() {
    for seed in 120..140 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let nodes = random.gen_range(3..=7);
        let staying = random.gen_range(1..nodes);
        let percent = random.gen_range(40..90);
        let spread = if random.gen_bool(0.85) { Spread::Always } else { Spread::Never };
        let mut case = Case::new(spread, nodes, 2);
        case.fill_to(percent);
        let mut leavers: Vec<u64> = (staying + 1..=nodes).collect();
        leavers.shuffle(&mut random);
        for id in leavers {
            case.stop(id);
            case.run(random.gen_range(0..2));
            if random.gen_bool(0.4) {
                case.mesh.elect(1);
            }
        }
        case.run([5, 20, 70][random.gen_range(0..3)]);
        case.assert_recovers(&format!("seed {seed}"));
    }
}

#[test]
fn a_stopped_node_is_not_waited_for_once_it_has_returned_with_an_empty_disk() {
    let mut case = Case::new(Spread::Always, 3, 2);
    case.stop(3);
    case.run(5);
    let successor = NodeDescriptor { id: NodeId(4), ..candidate(3, 1) };
    case.mesh.start_as(successor.clone());
    case.mesh.ask_to_join(1, 4, successor);
    case.run(RETURN_WITHIN_SECONDS / 2);
    assert_eq!(case.roster(), [1, 2, 4]);
    assert_eq!(case.fewest_copies(), 2);
}

#[test]
fn a_stopping_head_waits_until_the_next_has_indexed_its_replica() {
    let mut case = Case::new(Spread::Always, 3, 2);
    let headed = case.mesh.headed(3);
    case.mesh.report_indexed(Version(0));
    case.stop(3);
    case.run(20);
    assert!(headed > 0 && case.mesh.headed(3) == headed);
    case.mesh.report_indexed(Version(u64::MAX));
    case.run(3);
    assert!(case.stopping.is_empty());
}

#[test]
fn a_snapshot_has_the_planned_stops() {
    let mut case = Case::new(Spread::Never, 3, 2);
    case.stop(3);
    case.run(1);
    let decoded: Dictionary = codec::decode(&codec::encode(&*case.mesh.dictionary)).expect("a snapshot");
    assert_eq!(decoded.return_within(NodeId(3)), Some(Duration::from_secs(RETURN_WITHIN_SECONDS)));
}

#[test]
fn a_mesh_that_stops_as_a_whole_gives_up_no_replica() {
    for (spread, is_planned) in [(Spread::Never, false), (Spread::Always, false), (Spread::Always, true)] {
        for order in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
            let mut case = Case::new(spread, 3, 2);
            let chains = case.mesh.dictionary.chains.clone();
            let mut requests = Vec::new();
            for id in order {
                if is_planned {
                    case.stop(id);
                }
                requests.push(case.ask_to_exit(id));
                case.mesh.run(Duration::from_millis(300));
                if id == 1 {
                    case.mesh.elect(2);
                }
            }
            case.mesh.run(Duration::from_secs(1));
            assert!(requests.iter().all(|request| case.mesh.ordered[request].is_ok()));
            assert_eq!(case.mesh.dictionary.chains, chains, "{spread}, in the order {order:?}");
        }
    }
}
