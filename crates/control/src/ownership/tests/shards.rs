//! Splits and merges, and `placement.spread`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyval_messages::node::{Proposal, Regroup};
use keyval_messages::ownership::{Applied, Chain, MeshSettings, Order};
use keyval_types::{Epoch, FeatureLevel, Generation, MeshId, NodeId, RangeId, Sequence, ShardId, Stamp};
use keyval_wire::codec;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::test_mesh::{RANGES, TestMesh, candidate};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{Affinity, GroupChange};
use keyval_dictionary::spread::Spread;

fn shards(mesh: &TestMesh) -> usize {
    mesh.dictionary.shard_chains().count()
}

fn nodes_of(mesh: &TestMesh, range: u16) -> Vec<u64> {
    mesh.dictionary.chain(RangeId(range)).holders.iter().map(|replica| replica.node.0).collect()
}

fn placement(mesh: &TestMesh) -> Vec<Vec<u64>> {
    (0..RANGES).map(|range| nodes_of(mesh, range)).collect()
}

fn set_spread(mesh: &mut TestMesh, spread: Spread) {
    mesh.order(mesh.commander.0, Order::Configure { key: Spread::KEY.into(), value: spread.to_string() });
}

/// A balanced mesh with a shard for each range, whose nodes have just been upgraded.
fn upgraded(nodes: u64, factor: u8, workers: usize) -> TestMesh {
    TestMesh::with_workers(Dictionary::clone(&TestMesh::grown(nodes, factor).dictionary), Some(workers))
}

/// Asserts that the mesh has the shards that its setting asks for, and that none is left sealed.
fn assert_regrouped(mesh: &TestMesh, ids: &[u64]) {
    assert_eq!(mesh.sealed(), []);
    if mesh.dictionary.is_packed() {
        assert_eq!(shards(mesh), 1);
        assert_eq!(nodes_of(mesh, 0).len(), ids.len().min(mesh.dictionary.settings.factor.into()));
        return;
    }
    mesh.assert_balanced(ids);
    let workers = mesh.workers.expect("the mesh regroups");
    let kinds: BTreeSet<_> = (0..RANGES).map(|range| (nodes_of(mesh, range), RangeId(range).worker(workers))).collect();
    assert_eq!(mesh.dictionary.shard_chains().filter(|(shard, _)| shard.first_range().0 < RANGES).count(), kinds.len());
    for range in (0..RANGES).map(RangeId) {
        assert_eq!(mesh.dictionary.worker_for(range, workers), range.worker(workers));
    }
}

#[test]
fn three_nodes_have_at_most_six_shards_for_each_worker() {
    for factor in 1..=3 {
        for workers in [1, 2] {
            let mesh = TestMesh::with_shards(Spread::Always, 3, factor, workers);
            assert_regrouped(&mesh, &[1, 2, 3]);
            assert!(shards(&mesh) <= 6 * workers, "{} shards", shards(&mesh));
            assert!(mesh.regroups.len() <= 12 * workers, "{} regroups", mesh.regroups.len());
        }
    }
}

#[test]
fn a_new_mesh_of_the_default_size_is_spread_within_three_seconds() {
    let dictionary = Dictionary::bootstrap(MeshId(7), MeshSettings::default(), candidate(1, 1));
    let mut mesh = TestMesh::with_workers(dictionary.founded_with(Spread::Always), Some(1));
    (2..=3).for_each(|id| mesh.join(id));
    mesh.run(Duration::from_secs(3));
    assert!((1..=3).all(|id| mesh.headed(id).abs_diff(341) <= 1 && mesh.held(id).abs_diff(683) <= 1));
    assert!(shards(&mesh) <= 6, "{} shards", shards(&mesh));
}

#[test]
fn an_upgraded_mesh_merges_its_ranges_and_moves_none() {
    for (nodes, workers) in [(3, 1), (3, 4), (5, 2)] {
        let mut mesh = upgraded(nodes, 2, workers);
        let before = placement(&mesh);
        mesh.settle();
        assert_regrouped(&mesh, &Vec::from_iter(1..=nodes));
        assert_eq!(placement(&mesh), before);
        let is_regroup = |text: &str| text.ends_with("were merged") || text.ends_with("to another worker");
        assert!(mesh.events.iter().all(|event| is_regroup(&event.text)), "{:?}", mesh.events);
        assert_eq!(mesh.moves, []);
    }
}

#[test]
fn shards_follow_the_most_workers_that_any_drone_wants() {
    let mut mesh = TestMesh::with_shards(Spread::Always, 3, 2, 4);
    mesh.create_range(RangeId(RANGES + 3));
    let mut want = |counts: [u16; 3]| {
        (1..=3).zip(counts).for_each(|(id, count)| mesh.want_workers(id, count));
        mesh.run(Duration::from_secs(5));
        mesh.settle();
        let dictionary = &mesh.dictionary;
        let workers = dictionary.workers_with_shards(4);
        assert!(dictionary.ranges().all(|(range, _)| dictionary.worker_for(range, 4) == range.worker(workers)));
        assert_eq!(codec::decode::<Dictionary>(&codec::encode(&**dictionary)).as_ref(), Ok(&**dictionary));
        assert_eq!(mesh.sealed(), []);
        (workers, dictionary.shard_chains().filter(|(shard, _)| shard.first_range().0 < RANGES).count())
    };
    assert_eq!(want([1, 1, 1]), (1, 3));
    assert_eq!(want([1, 2, 1]).0, 2);
    assert_eq!(want([1, 2, 4]).0, 4);
    assert_eq!(want([1, 1, 1]), (1, 3));
}

#[test]
fn joins_drains_and_weights_split_move_and_merge() {
    let mut mesh = TestMesh::with_shards(Spread::Always, 3, 2, 2);
    mesh.join(4);
    mesh.settle();
    assert_regrouped(&mesh, &[1, 2, 3, 4]);
    assert!(matches!(mesh.moves.last(), Some((done, 0)) if *done as usize >= mesh.held(4)), "{:?}", mesh.moves);
    mesh.order(1, Order::Drain { node: NodeId(2) });
    mesh.settle();
    assert_regrouped(&mesh, &[1, 3, 4]);
    mesh.order(1, Order::Weigh { node: NodeId(3), weight: Some(200) });
    mesh.settle();
    assert_eq!(mesh.headed(3), usize::from(RANGES) / 2);
}

#[test]
fn a_mesh_that_grows_and_shrinks_keeps_few_shards() {
    for factor in [2, 3] {
        let mut mesh = TestMesh::with_shards(Spread::Always, 3, factor, 1);
        let assert_few = |mesh: &TestMesh, drones: u64| {
            let most = if drones <= 8 { drones } else { 3 * drones };
            assert!(shards(mesh) as u64 <= most, "{} shards on {drones} drones, factor {factor}", shards(mesh));
        };
        for id in 4..=12 {
            mesh.join(id);
            mesh.settle();
            assert_few(&mesh, id);
        }
        for id in (5..=12).rev() {
            mesh.order(mesh.commander.0, Order::Drain { node: NodeId(id - 3) });
            mesh.run(Duration::from_secs(10));
            mesh.settle();
            assert_few(&mesh, id - 1);
        }
        assert_regrouped(&mesh, &[1, 10, 11, 12]);
    }
}

#[test]
fn the_heads_of_one_dead_drone_among_twelve_are_shared_within_ten_failure_timeouts() {
    for dead in 2..=12 {
        let dictionary = Dictionary::bootstrap(MeshId(7), MeshSettings::default(), candidate(1, 1));
        let mut mesh = TestMesh::with_workers(dictionary.founded_with(Spread::Always), Some(1));
        for id in 2..=12 {
            mesh.join(id);
            mesh.settle();
        }
        mesh.kill(dead);
        mesh.run(mesh.dictionary.settings.timing.failure_timeout * 10);
        let heads: Vec<usize> = (1..=12).map(|id| mesh.headed(id)).collect();
        assert!(heads.iter().all(|count| 2 * count * 11 <= 3 * 1_024), "without n{dead}: {heads:?}");
    }
}

type Fault = fn(&mut TestMesh, u64);

/// Ways to fail, each with the way back.
const FAULTS: [(Fault, Fault); 2] = [(TestMesh::kill, TestMesh::restart), (TestMesh::pause, TestMesh::resume)];

/// A mesh with one chain for each drone.
fn spread_after_packing(nodes: u64, factor: u8) -> TestMesh {
    let mut mesh = TestMesh::with_shards(Spread::Never, nodes, factor, 1);
    set_spread(&mut mesh, Spread::Always);
    mesh.settle();
    mesh
}

/// Asserts that no drone but the `absent` one heads much more than its share.
fn assert_heads_are_shared(mesh: &TestMesh, nodes: u64, absent: u64, context: &str) {
    let heads: Vec<usize> = (1..=nodes).filter(|id| *id != absent).map(|id| mesh.headed(id)).collect();
    let share = f64::from(RANGES) / heads.len() as f64;
    assert!(heads.iter().all(|count| *count as f64 <= share * 1.25), "{context}: {heads:?}");
}

#[test]
fn the_load_of_a_failed_drone_is_shared_without_regrouping_its_shards_and_its_return_undoes_that() {
    for nodes in [3, 4, 5, 8] {
        for (kind, (fail, come_back)) in FAULTS.into_iter().enumerate() {
            for (node, seconds) in [(1, 0), (2, 0), (3, 25)] {
                let context = format!("{nodes} nodes, fault {kind} of n{node} for {seconds} s more");
                let mut mesh = spread_after_packing(nodes, 2);
                let before = placement(&mesh);
                let shards_before = shards(&mesh);
                let regroups = mesh.regroups.len();
                fail(&mut mesh, node);
                if node == 1 {
                    mesh.elect(2);
                }
                mesh.run(Duration::from_secs(1));
                assert_eq!(mesh.dictionary.unserved_count(), 0);
                assert_eq!(mesh.regroups.len(), regroups, "{context}: a blip regroups nothing");
                mesh.run(Duration::from_secs(4));
                assert_heads_are_shared(&mesh, nodes, node, &context);
                mesh.run(Duration::from_secs(seconds));
                assert_heads_are_shared(&mesh, nodes, node, &context);
                let mut regrouped = mesh.regroups[regroups..].iter().flat_map(|it| it.children.concat());
                assert!(regrouped.all(|range| !before[usize::from(range.0)].contains(&node)), "{context}");

                come_back(&mut mesh, node);
                mesh.settle();
                mesh.assert_balanced(&Vec::from_iter(1..=nodes));
                assert_eq!((placement(&mesh), shards(&mesh)), (before, shards_before), "{context}");
            }
        }
    }
}

#[test]
fn with_three_replicas_the_load_is_shared_at_the_latest_when_the_drone_is_no_longer_expected() {
    for nodes in [4, 5] {
        for ((fail, come_back), seconds) in FAULTS.into_iter().zip([8, 18]) {
            for node in [2, 3] {
                let mut mesh = spread_after_packing(nodes, 3);
                fail(&mut mesh, node);
                mesh.run(Duration::from_secs(seconds));
                assert_heads_are_shared(&mesh, nodes, node, &format!("n{node} of {nodes} after {seconds} s"));
                come_back(&mut mesh, node);
                mesh.settle();
                mesh.assert_balanced(&Vec::from_iter(1..=nodes));
            }
        }
    }
}

#[test]
fn a_failed_drone_with_a_copy_of_every_shard_has_its_load_shared_once_it_is_no_longer_expected() {
    for ((fail, come_back), seconds) in FAULTS.into_iter().zip([5, 15]) {
        let mut mesh = TestMesh::with_shards(Spread::Always, 3, 3, 1);
        let regroups = mesh.regroups.len();
        fail(&mut mesh, 3);
        mesh.run(Duration::from_secs(seconds));
        assert_eq!(mesh.regroups.len(), regroups);
        mesh.run(Duration::from_secs(3));
        assert_heads_are_shared(&mesh, 3, 3, "three replicas");
        come_back(&mut mesh, 3);
        mesh.settle();
        mesh.assert_balanced(&[1, 2, 3]);
    }
}

#[test]
fn a_mesh_that_has_shared_the_load_of_a_drone_evens_out_if_it_stays_away() {
    let mut mesh = TestMesh::with_shards(Spread::Always, 5, 2, 2);
    mesh.kill(3);
    mesh.run(Duration::from_secs(10));
    mesh.elect(2);
    mesh.run(Duration::from_secs(10));
    assert_heads_are_shared(&mesh, 5, 3, "a new commander");
    mesh.run(Duration::from_secs(70));
    assert_regrouped(&mesh, &[1, 2, 4, 5]);
}

#[test]
fn a_repair_needs_no_seal() {
    let mut mesh = TestMesh::with_shards(Spread::Always, 5, 2, 1);
    mesh.slow_seals = (0..RANGES).map(RangeId).collect();
    mesh.kill(3);
    mesh.run(Duration::from_secs(2));
    assert_eq!(mesh.dictionary.under_replicated_count(), 0);
    assert_eq!(mesh.held(3), 0);
}

#[test]
fn a_replacement_gets_its_share_at_once_and_the_rest_is_evened_out_later() {
    let mut mesh = TestMesh::with_shards(Spread::Always, 3, 2, 1);
    mesh.kill(3);
    mesh.settle();
    mesh.join(4);
    mesh.settle();
    assert!(mesh.held(4) >= usize::from(RANGES) / 3, "{}", mesh.held(4));
    mesh.run(Duration::from_secs(70));
    assert_regrouped(&mesh, &[1, 2, 4]);
}

#[test]
fn a_drain_ends_even_if_no_shard_can_be_sealed() {
    let mut mesh = TestMesh::with_shards(Spread::Always, 4, 2, 1);
    mesh.slow_seals = (0..RANGES).map(RangeId).collect();
    mesh.order(1, Order::Drain { node: NodeId(4) });
    mesh.run(Duration::from_secs(30));
    assert!(mesh.dictionary.member(NodeId(4)).is_none());
}

#[test]
fn a_merge_goes_on_without_a_slow_shard_which_is_tried_less_and_less() {
    let mut mesh = upgraded(1, 1, 1);
    mesh.slow_seals.insert(RangeId(5));
    mesh.run(Duration::from_millis(400));
    assert_eq!(shards(&mesh), 2);
    assert_eq!(mesh.sealed(), []);
    let sealed_beats = (0..600).filter(|_| {
        mesh.beat();
        !mesh.sealed().is_empty()
    });
    assert!(sealed_beats.count() < 80);
    mesh.slow_seals.clear();
    mesh.run(Duration::from_secs(12));
    assert_eq!(shards(&mesh), 1);
}

#[test]
fn a_seal_that_this_commander_did_not_ask_for_is_called_off_at_once() {
    let mut mesh = TestMesh::with_shards(Spread::Never, 3, 2, 1);
    let chain = Arc::clone(mesh.dictionary.chain(RangeId(0)));
    mesh.elect(3);
    mesh.seal(chain.holders[0].node, Dictionary::PACKED_SHARD, chain.epoch);
    mesh.beat();
    assert_eq!(mesh.sealed(), []);
    assert_eq!(mesh.dictionary.chain(RangeId(0)).holders, chain.holders);
}

#[test]
fn a_mesh_packs_and_spreads_again_with_its_databases() {
    for (nodes, factor) in [(3, 1), (3, 2), (3, 3), (5, 3)] {
        let ids = Vec::from_iter(1..=nodes);
        let mut mesh = TestMesh::with_shards(Spread::Always, nodes, factor, 2);
        mesh.create_range(RangeId(RANGES + 1));
        for spread in [Spread::Never, Spread::Always] {
            set_spread(&mut mesh, spread);
            mesh.settle();
            assert_eq!(shards(&mesh) == 1, spread == Spread::Never);
            assert_eq!(mesh.sealed(), []);
        }
        assert!((RANGES..RANGES + 2).all(|range| mesh.dictionary.shard_with(RangeId(range)).ranges().len() == 1));
        assert!(ids.iter().all(|id| mesh.headed(*id) >= usize::from(RANGES) / ids.len()));
        assert_eq!(mesh.lost(), 0);
    }
}

#[test]
fn a_packed_mesh_stays_one_shard_through_failures_and_new_databases() {
    let mut mesh = TestMesh::with_shards(Spread::Never, 3, 2, 2);
    assert_eq!(mesh.regroups, []);
    mesh.create_range(RangeId(RANGES + 2));
    mesh.run(Duration::from_millis(100));
    assert_eq!(mesh.dictionary.shard_with(RangeId(0)).ranges().len(), usize::from(RANGES) + 3);
    mesh.kill(1);
    mesh.elect(2);
    mesh.settle();
    let repaired = nodes_of(&mesh, 0);
    mesh.restart(1);
    mesh.settle();
    assert_regrouped(&mesh, &[1, 2, 3]);
    assert_eq!(nodes_of(&mesh, 0), repaired, "the return moves nothing");
    assert_eq!(mesh.regroups.len(), 1);
}

#[test]
fn the_head_of_a_packed_mesh_goes_to_its_clients() {
    let mut mesh = TestMesh::with_shards(Spread::Never, 3, 2, 1);
    for node in [2, 3, 1] {
        let affinity = Affinity { node: NodeId(node), percent: 90, commands: 1_000, changes: 0 };
        mesh.order(1, GroupChange::Follow(RangeId(0), affinity).to_order());
        mesh.settle();
        assert_eq!(mesh.headed(node), usize::from(RANGES));
        assert_eq!(codec::decode::<Dictionary>(&codec::encode(&*mesh.dictionary)).unwrap(), *mesh.dictionary);
    }
    set_spread(&mut mesh, Spread::Always);
    mesh.settle();
    assert!(mesh.dictionary.affinities().is_empty());
}

#[test]
fn auto_spreads_for_a_fourth_drone_and_never_packs_by_itself() {
    let mut mesh = TestMesh::with_shards(Spread::Auto, 3, 2, 1);
    assert_regrouped(&mesh, &[1, 2, 3]);
    assert!(mesh.dictionary.is_packed());
    mesh.join(4);
    mesh.settle();
    assert!(mesh.events.iter().any(|event| event.text.contains("being spread, because it reached 4 drones")));
    assert_regrouped(&mesh, &[1, 2, 3, 4]);
    mesh.order(1, Order::Drain { node: NodeId(4) });
    mesh.settle();
    for spread in [Spread::Always, Spread::Auto] {
        set_spread(&mut mesh, spread);
        mesh.settle();
        assert!(!mesh.dictionary.is_packed());
    }
}

#[test]
fn a_packed_mesh_spreads_to_one_shard_for_each_drone_and_worker() {
    for (nodes, factor, workers) in [(3, 2, 1), (3, 2, 2), (4, 2, 1), (5, 2, 1)] {
        let mut mesh = TestMesh::with_shards(Spread::Never, nodes, factor, workers);
        set_spread(&mut mesh, Spread::Always);
        mesh.settle();
        assert_regrouped(&mesh, &Vec::from_iter(1..=nodes));
        assert_eq!(shards(&mesh), nodes as usize * workers);
    }
}

#[test]
fn only_the_loss_of_a_range_changes_the_epoch_and_the_generation_in_which_it_began() {
    let begun = |mesh: &TestMesh| -> Vec<(Epoch, Generation)> {
        let of_range = |(range, chain): (RangeId, &Arc<Chain>)| {
            let shard = mesh.dictionary.shard_with(range);
            (shard.begun_of(range, chain), shard.generation_of(range, chain))
        };
        mesh.dictionary.ranges().map(of_range).collect()
    };
    let mut mesh = TestMesh::with_shards(Spread::Always, 3, 1, 1);
    let lost = mesh.headed(3);
    mesh.restart(3);
    mesh.settle();
    let before = begun(&mesh);
    assert_eq!(before.iter().filter(|(epoch, _)| *epoch > Epoch(0)).count(), lost);
    for spread in [Spread::Never, Spread::Always, Spread::Never] {
        set_spread(&mut mesh, spread);
        mesh.settle();
        assert_eq!(begun(&mesh), before);
    }
    mesh.restart(nodes_of(&mesh, 0)[0]);
    mesh.settle();
    assert!(begun(&mesh).iter().zip(&before).all(|(now, before)| now.0 > before.0 && now.1 > before.1));
}

/// Interrupts a regroup after each number of inputs, and lets `fault` strike there.
fn interrupt_everywhere(from: Spread, to: Spread, fault: impl Fn(&mut TestMesh)) {
    let settled = TestMesh::with_shards(from, 3, 2, 1).dictionary;
    for inputs in 1.. {
        let mut mesh = TestMesh::with_workers(Dictionary::clone(&settled), Some(1));
        mesh.run(Duration::from_millis(200));
        set_spread(&mut mesh, to);
        // Packing begins with moves, which other tests interrupt.
        let is_moving = |mesh: &TestMesh| mesh.held(1).max(mesh.held(2)).max(mesh.held(3)) < usize::from(RANGES);
        while to == Spread::Never && is_moving(&mesh) {
            mesh.beat();
        }
        mesh.inputs_left = Some(inputs);
        while mesh.inputs_left != Some(0) && mesh.regroups.is_empty() {
            mesh.beat();
        }
        let is_done = mesh.inputs_left != Some(0);
        mesh.inputs_left = None;
        fault(&mut mesh);
        mesh.settle();
        assert_regrouped(&mesh, &[1, 2, 3]);
        assert_eq!(mesh.lost(), 0);
        if is_done {
            return;
        }
    }
}

#[test]
fn a_regroup_survives_a_new_commander_at_every_step() {
    for (from, to) in [(Spread::Never, Spread::Always), (Spread::Always, Spread::Never)] {
        interrupt_everywhere(from, to, |mesh| {
            mesh.elect(3);
            mesh.run(Duration::from_millis(300));
            assert_eq!(mesh.sealed(), []);
        });
    }
}

#[test]
fn a_regroup_survives_the_death_of_any_node_at_every_step() {
    for (from, to) in [(Spread::Never, Spread::Always), (Spread::Always, Spread::Never)] {
        for node in 1..=3 {
            interrupt_everywhere(from, to, |mesh| {
                mesh.kill(node);
                if node == 1 {
                    mesh.elect(2);
                }
                mesh.run(Duration::from_secs(1));
                assert_eq!(mesh.dictionary.unserved_count(), 0);
                assert_eq!(mesh.sealed(), []);
                mesh.restart(node);
            });
        }
    }
}

#[test]
fn random_faults_and_orders_end_in_the_right_shards() {
    for seed in 0..40 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let nodes = random.gen_range(3..=5);
        let mut mesh = TestMesh::with_shards(Spread::Always, nodes, random.gen_range(1..=3), random.gen_range(1..=2));
        for _ in 0..12 {
            let node = random.gen_range(1..=nodes);
            let is_commander = NodeId(node) == mesh.commander;
            match random.gen_range(0..6) {
                0 => set_spread(&mut mesh, if random.r#gen() { Spread::Always } else { Spread::Never }),
                1 => mesh.elect(node),
                2 => mesh.unknown = 4,
                3 if !is_commander => {
                    mesh.kill(node);
                    mesh.run(Duration::from_millis(random.gen_range(100..3_000)));
                    mesh.restart(node);
                }
                4 if !is_commander && mesh.dictionary.settings.factor > 1 => {
                    mesh.pause(node);
                    mesh.run(Duration::from_millis(random.gen_range(100..3_000)));
                    mesh.resume(node);
                }
                _ => mesh.slow_seals = (0..3).map(|_| RangeId(random.gen_range(0..RANGES / 4))).collect(),
            }
            mesh.run(Duration::from_millis(random.gen_range(100..1_500)));
        }
        mesh.slow_seals.clear();
        mesh.run(Duration::from_secs(15));
        mesh.settle();
        assert_regrouped(&mesh, &Vec::from_iter(1..=nodes));
    }
}

#[test]
fn a_malformed_regroup_changes_nothing() {
    let mesh = TestMesh::grown(3, 2);
    let seal = |range: u16| {
        let epoch = mesh.dictionary.chains.get(usize::from(range)).map_or(Epoch(1), |chain| chain.epoch);
        (RangeId(range), Stamp { epoch, sequence: Sequence(3) })
    };
    let twin = (1..RANGES).find(|range| nodes_of(&mesh, *range) == nodes_of(&mesh, 0)).unwrap();
    let other = (1..RANGES).find(|range| nodes_of(&mesh, *range) != nodes_of(&mesh, 0)).unwrap();
    let stale = (RangeId(twin), Stamp { epoch: Epoch(0), sequence: Sequence(3) });
    let apply = |parents: Vec<(RangeId, Stamp)>, children: &[&[u16]]| {
        let children = children.iter().map(|ranges| ranges.iter().copied().map(RangeId).collect()).collect();
        let parents = parents.into_iter().map(|(first, seal)| (ShardId::starting_at(first), seal)).collect();
        let mut dictionary = Dictionary::clone(&mesh.dictionary);
        let (applied, _) = dictionary.apply_proposal(&Proposal::Regroup(Regroup { parents, children }));
        assert_eq!(matches!(applied, Applied::Nothing(_)), dictionary == *mesh.dictionary);
        matches!(applied, Applied::Changed(_))
    };
    assert!(apply(vec![seal(0), seal(twin)], &[&[0, twin]]));
    assert!(!apply(vec![], &[]));
    assert!(!apply(vec![seal(RANGES)], &[&[RANGES]]));
    assert!(!apply(vec![seal(0), stale], &[&[0, twin]]));
    assert!(!apply(vec![seal(0), seal(other)], &[&[0, other]]));
    assert!(!apply(vec![seal(0), seal(0)], &[&[0], &[0]]));
    for children in [&[&[0][..]][..], &[&[twin, 0]], &[&[0, twin], &[]], &[&[0, twin], &[other]], &[&[0, twin, twin]]] {
        assert!(!apply(vec![seal(0), seal(twin)], children), "{children:?}");
    }
}

#[test]
fn a_snapshot_keeps_the_shards_and_is_refused_if_they_contradict_the_chains() {
    let mesh = TestMesh::with_shards(Spread::Auto, 4, 2, 2);
    let restore = |dictionary: &Dictionary| codec::decode::<Dictionary>(&codec::encode(dictionary));
    assert_eq!(restore(&mesh.dictionary).unwrap(), *mesh.dictionary);
    let mut damaged = Dictionary::clone(&mesh.dictionary);
    let range = (0..RANGES).map(RangeId).find(|range| damaged.shard_of(*range).first_range() != *range).unwrap();
    Arc::make_mut(&mut damaged.chains[usize::from(range.0)]).epoch = Epoch(99);
    assert!(restore(&damaged).is_err());
    assert!(restore(&Dictionary::clone(&mesh.dictionary).with_feature_level(FeatureLevel::KEY_GROUPS)).is_err());
}
