//! The follower's decisions, carried out by the commander of a test mesh with three nodes and two replicas of each range.

use keyval_keymap::group_range;
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::ownership::tests::groups::mesh_with_groups;
use crate::ownership::tests::test_mesh::TestMesh;
use keyval_dictionary::groups::{NodeLoad, PackedLoad, RangeLoad};
use keyval_dictionary::spread::Spread;

const GIB: u64 = 1 << 30;

/// The commands that arrive in one second: the index of a group, the node that receives them, and their number.
type Arrivals = Vec<(usize, NodeId, u64)>;

struct Run {
    mesh: TestMesh,
    follower: Follower,
    loads: Loads,
    now: Instant,
    /// The running totals, by range, head and receiving node.
    totals: BTreeMap<(RangeId, NodeId, NodeId), u64>,
    /// The size of each group.
    bytes: u64,
    /// What each node reports of itself.
    node: NodeLoad,
    is_enabled: bool,
    primary: Option<NodeId>,
    decisions: Vec<Decision>,
}

impl Run {
    fn new() -> Self {
        Self {
            mesh: mesh_with_groups(3, &["a", "b"]),
            follower: Follower::default(),
            loads: Loads::default(),
            now: Instant::default(),
            totals: BTreeMap::new(),
            bytes: 1 << 20,
            node: NodeLoad { workers: 1, ..NodeLoad::default() },
            is_enabled: true,
            primary: None,
            decisions: Vec::new(),
        }
    }

    fn range(&self, group: usize) -> RangeId {
        group_range(self.mesh.dictionary.sharded_ranges(), group)
    }

    fn head(&self, group: usize) -> NodeId {
        self.mesh.dictionary.chain(self.range(group)).holders[0].node
    }

    /// The head of the first group, its other replica, and the node without one.
    fn nodes(&self) -> [NodeId; 3] {
        let (head, tail) = (self.head(0), self.mesh.dictionary.chain(self.range(0)).holders[1].node);
        [head, tail, NodeId(6 - head.0 - tail.0)]
    }

    fn followed(&self) -> usize {
        self.mesh.dictionary.affinities().len()
    }

    fn order(&mut self, order: impl Into<MeshOrder>) {
        self.mesh.order(1, order);
        self.mesh.settle();
    }

    /// Runs for some seconds, and returns the number of decisions. `arrivals` gets the second and Sentinel's primary.
    fn run(&mut self, seconds: u64, mut arrivals: impl FnMut(u64, Option<NodeId>) -> Arrivals) -> usize {
        let before = self.decisions.len();
        for second in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            for (group, node, commands) in arrivals(second, self.primary) {
                let key = (self.range(group), self.head(group), node);
                *self.totals.entry(key).or_default() += commands;
            }
            for node in [1, 2, 3].map(NodeId) {
                let load = self.load_of(node);
                self.loads.record(self.now, node, load);
            }
            let decisions =
                self.follower.review(self.now, &self.mesh.dictionary, &self.loads, self.is_enabled, self.primary);
            for decision in decisions {
                match &decision {
                    Decision::Head(change) => self.order(change.to_order()),
                    Decision::Primary(node) => self.primary = Some(*node),
                }
                self.decisions.push(decision);
            }
        }
        self.decisions.len() - before
    }

    fn steady(&mut self, seconds: u64, arrivals: &[(usize, NodeId, u64)]) -> usize {
        self.run(seconds, |_, _| arrivals.to_vec())
    }

    fn load_of(&self, node: NodeId) -> NodeLoad {
        let mut load = NodeLoad { at: self.now, ..self.node.clone() };
        for range in (0..2).filter(|group| self.head(*group) == node).map(|group| self.range(group)) {
            let mut commands = 0;
            for (&(_, _, from), &total) in self.totals.iter().filter(|(key, _)| (key.0, key.1) == (range, node)) {
                commands += total;
                load.forwarded.extend((from != node).then_some((range, from, total)));
            }
            load.ranges.push(RangeLoad { range, keys: 1, bytes: self.bytes, commands, multi_key: 0 });
        }
        load
    }
}

#[test]
fn a_head_follows_a_lasting_majority_to_a_replica_once() {
    let mut run = Run::new();
    let [head, tail, _] = run.nodes();
    let arrivals = [(0, tail, 900), (0, head, 100)];
    assert_eq!(run.steady(14, &arrivals), 0);
    assert_eq!(run.steady(1, &arrivals), 1);
    let affinity = Affinity { node: tail, percent: 90, commands: 1_000, changes: 0 };
    assert_eq!(run.decisions, [Decision::Head(GroupChange::Follow(run.range(0), affinity))]);
    assert_eq!(run.nodes()[..2], [tail, head]);
    run.follower = Follower::default();
    assert_eq!(run.steady(600, &arrivals) + run.steady(600, &[]), 0, "neither a new commander nor a pause matters");
}

#[test]
fn a_copy_needs_a_longer_majority() {
    let mut run = Run::new();
    let [head, _, outsider] = run.nodes();
    assert_eq!(run.steady(29, &[(0, outsider, 1_000)]), 0);
    assert_eq!(run.steady(1, &[(0, outsider, 1_000)]), 1);
    assert_eq!(run.nodes()[..2], [outsider, head]);
}

#[test]
fn spread_slow_or_brief_traffic_moves_nothing() {
    let (mut run, mut random) = (Run::new(), ChaCha8Rng::seed_from_u64(1));
    let nodes @ [head, tail, _] = run.nodes();
    let balanced = |_, _| nodes.map(|node| (0, node, random.gen_range(2_000..6_000))).to_vec();
    assert_eq!(run.run(600, balanced), 0, "a load balancer");
    assert_eq!(run.run(600, |second, _| vec![(0, nodes[(second / 10 % 3) as usize], 5_000)]), 0, "one that rotates");
    assert_eq!(run.steady(600, &[(0, tail, 2_000), (0, head, 1_000)]), 0, "two applications");
    assert_eq!(run.steady(600, &[(0, tail, 150)]), 0, "a low rate");
    assert_eq!(run.run(600, |second, _| vec![(0, tail, if second % 30 < 5 { 100_000 } else { 0 })]), 0, "bursts");
}

#[test]
fn applications_that_take_turns_stop_moving_the_head() {
    let mut run = Run::new();
    let [head, tail, _] = run.nodes();
    let turns = |second: u64, _: Option<NodeId>| vec![(0, [tail, head][(second / 180 % 2) as usize], 5_000)];
    assert_eq!(run.run(3 * 180, turns), 3);
    assert_eq!(run.run(3_600, turns), 0);
    assert_eq!(run.steady(300, &[(0, head, 5_000)]), 1, "a lasting change is still followed");
}

#[test]
fn a_range_is_not_copied_if_it_is_large_or_memory_is_short() {
    let full = NodeLoad { memory_limit: GIB, memory_used: GIB / 10 * 6, ..NodeLoad::default() };
    for (bytes, rate, node) in
        [(2 * GIB, 90_000, NodeLoad::default()), (GIB / 2, 500, NodeLoad::default()), (GIB / 8, 9_000, full)]
    {
        let mut run = Run { bytes, node, ..Run::new() };
        let [_, tail, outsider] = run.nodes();
        assert_eq!(run.steady(120, &[(0, outsider, rate)]), 0, "{bytes} bytes");
        assert_eq!(run.steady(20, &[(0, tail, rate)]), 1, "a hand-over copies nothing");
    }
}

#[test]
fn a_node_that_drains_or_has_a_low_weight_loses_its_heads_and_gets_none() {
    for drains in [true, false] {
        let mut run = Run::new();
        let node = run.nodes().into_iter().take(2).find(|node| *node != NodeId(1)).expect("two replicas");
        assert_eq!(run.steady(15, &[(0, node, 1_000)]), 1);
        run.order(if drains { Order::Drain { node } } else { Order::Weigh { node, weight: Some(10) } });
        assert_eq!((run.steady(120, &[(0, node, 1_000)]), run.followed()), (1, 0));
    }
}

#[test]
fn busy_heads_do_not_follow_to_one_worker() {
    for (workers, followed) in [(1, 1), (2, 2)] {
        let mut run = Run::new();
        run.node.workers = workers;
        run.steady(300, &[(0, NodeId(2), 40_000), (1, NodeId(2), 40_000)]);
        assert_eq!(run.followed(), followed, "{:?}", run.decisions);
    }
}

#[test]
fn the_less_busy_head_is_released_when_its_worker_becomes_overloaded() {
    let mut run = Run::new();
    assert_eq!(run.steady(60, &[(0, NodeId(2), 1_000), (1, NodeId(2), 1_000)]), 2);
    assert_eq!(run.steady(300, &[(0, NodeId(2), 50_000), (1, NodeId(2), 70_000)]), 1);
    assert!(run.mesh.dictionary.affinities().keys().eq([&run.range(1)]));
}

#[test]
fn an_affinity_ends_when_its_clients_disperse_or_the_setting_is_off() {
    let mut run = Run::new();
    let nodes @ [_, tail, _] = run.nodes();
    assert_eq!(run.steady(15, &[(0, tail, 1_000)]), 1);
    assert_eq!(run.steady(290, &nodes.map(|node| (0, node, 1_000))), 0);
    assert_eq!((run.steady(10, &nodes.map(|node| (0, node, 1_000))), run.followed()), (1, 0));
    assert_eq!(run.steady(60, &[(0, tail, 1_000)]), 1);
    run.is_enabled = false;
    assert_eq!((run.steady(120, &[(0, tail, 1_000)]), run.followed()), (1, 0));
}

/// Clients that connect to the node that Sentinel names.
fn sentinel_clients(_: u64, primary: Option<NodeId>) -> Arrivals {
    vec![(0, primary.expect("a primary"), 5_000)]
}

#[test]
fn sentinel_clients_stay_connected_if_the_head_can_come_to_them() {
    let mut run = Run::new();
    let [_, tail, outsider] = run.nodes();
    // The head has just followed other clients, so it waits as long as Sentinel would.
    assert_eq!(run.steady(15, &[(0, tail, 5_000)]), 1);
    run.primary = Some(outsider);
    assert_eq!(run.run(3_600, sentinel_clients), 1);
    assert_eq!((run.head(0), run.primary), (outsider, Some(outsider)));
}

#[test]
fn sentinel_clients_go_to_a_head_that_cannot_come_and_then_nothing_moves() {
    let mut run = Run { bytes: 4 * GIB, ..Run::new() };
    let [head, _, outsider] = run.nodes();
    run.primary = Some(outsider);
    assert_eq!(run.run(55, sentinel_clients), 0);
    run.run(3_600, sentinel_clients);
    assert_eq!(run.decisions.iter().filter(|it| matches!(it, Decision::Primary(_))).count(), 1);
    assert_eq!((run.head(0), run.primary), (head, Some(head)));
}

#[test]
fn an_operators_switch_of_the_primary_is_not_undone_a_minute_later() {
    let mut run = Run { bytes: 4 * GIB, ..Run::new() };
    let [head, _, outsider] = run.nodes();
    run.primary = Some(head);
    run.run(60, sentinel_clients);
    run.primary = Some(outsider);
    run.run(600, sentinel_clients);
    assert_eq!(run.primary, Some(outsider));
}

#[test]
fn sentinel_keeps_a_primary_that_heads_the_commands_of_its_own_clients() {
    let mut run = Run { primary: Some(NodeId(1)), ..Run::new() };
    run.steady(600, &[(0, NodeId(1), 1_000), (1, NodeId(2), 20_000)]);
    assert_eq!((run.head(0), run.head(1), run.primary), (NodeId(1), NodeId(2), Some(NodeId(1))));
    run.steady(70, &[(1, NodeId(2), 20_000)]);
    assert_eq!(run.primary, Some(NodeId(2)));
    run.steady(600, &[(0, NodeId(1), 20_000)]);
    assert_eq!(run.primary, Some(NodeId(2)), "the next switch waits longer");
}

#[test]
fn the_head_of_a_packed_mesh_follows_the_commands_of_all_its_ranges() {
    let mut mesh = TestMesh::with_shards(Spread::Never, 3, 2, 1);
    let head = mesh.dictionary.chain(RangeId(0)).holders[0].node;
    let tail = mesh.dictionary.chain(RangeId(0)).holders[1].node;
    let mut follower = Follower::default();
    let mut loads = Loads::default();
    let decision = (1..=20).find_map(|second| {
        let now = Instant::default() + Duration::from_secs(second);
        let load = |range| RangeLoad { range: RangeId(range), keys: 1, bytes: 1, commands: 500 * second, multi_key: 0 };
        let forwarded = vec![(RangeId(0), tail, 400 * second), (RangeId(9), tail, 500 * second)];
        let packed = PackedLoad::of(&[load(0), load(9)], 0);
        loads.record(now, head, NodeLoad { at: now, workers: 1, forwarded, packed, ..NodeLoad::default() });
        follower.review(now, &mesh.dictionary, &loads, true, None).pop()
    });
    let Some(Decision::Head(change)) = decision else { panic!("{decision:?}") };
    assert!(matches!(change, GroupChange::Follow(_, Affinity { node, percent: 90, .. }) if node == tail), "{change:?}");
    mesh.order(1, change.to_order());
    mesh.settle();
    assert_eq!(mesh.headed(tail.0), mesh.dictionary.chains.len());
}
