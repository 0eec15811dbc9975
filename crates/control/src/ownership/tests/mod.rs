//! Tests the commander's decisions in a small simulated mesh.

mod drain;
mod exhaustive;
mod failed_archives;
pub(crate) mod groups;
mod homes;
mod large;
mod room;
mod settings;
mod shards;
mod slots;
mod slow_disks;
mod stops;
mod successor;
pub(crate) mod test_mesh;
mod urgent_spread;

use std::sync::Arc;
use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::ownership::reports::{NodeIncarnation, ReplicaReports};
use keyval_messages::events::EventKind;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Chain, Command, MemberState, NodeDescriptor, Order, Replica, Role};
use keyval_types::{Instant, NodeId, RangeId, ShardId};

use test_mesh::{RANGES, TestMesh, candidate};

#[test]
fn drones_that_join_get_their_share_and_nothing_is_lost() {
    for factor in 1..=3 {
        let mut mesh = TestMesh::grown(3, factor);
        mesh.assert_balanced(&[1, 2, 3]);
        mesh.join(4);
        mesh.join(5);
        mesh.settle();
        mesh.assert_balanced(&[1, 2, 3, 4, 5]);
        assert_eq!(mesh.lost(), 0);
    }
}

#[test]
fn move_progress_is_reported_from_start_to_finish() {
    let mut mesh = TestMesh::grown(3, 2);
    mesh.moves.clear();
    mesh.join(4);
    mesh.settle();
    let moves = std::mem::take(&mut mesh.moves);
    assert!(matches!(moves.first(), Some((0, left)) if *left > 0), "{moves:?}");
    assert!(moves.windows(2).all(|pair| pair[0].0 <= pair[1].0), "{moves:?}");
    assert!(matches!(moves.last(), Some((done, 0)) if *done as usize >= mesh.held(4)), "{moves:?}");
    mesh.run(Duration::from_secs(5));
    assert!(mesh.moves.is_empty(), "nothing moves");
}

#[test]
fn stuck_ranges_are_not_counted_as_moved() {
    let mut mesh = TestMesh::grown(3, 1);
    mesh.mute_stores = true;
    mesh.join(4);
    mesh.run(Duration::from_secs(1));
    let (_, left) = *mesh.moves.last().expect("moves were reported");
    assert!(left > 0);
    (2..=4).for_each(|id| mesh.pause(id));
    mesh.moves.clear();
    mesh.run(Duration::from_secs(1));
    assert_eq!(mesh.moves.last().map_or(0, |(done, _)| *done), 0, "{:?}", mesh.moves);
}

#[test]
fn a_weight_that_became_invalid_is_refused_and_blocks_no_other_order() {
    let mut mesh = TestMesh::grown(3, 1);
    let witness =
        NodeDescriptor { role: Role::Witness, weight: 0, incarnation: keyval_types::Incarnation(2), ..candidate(3, 1) };
    // The first proposal is lost. Before the retry, the node becomes a witness, which cannot have a weight.
    mesh.unknown = 2;
    let ordered = mesh.order(1, Order::Weigh { node: NodeId(3), weight: Some(200) });
    assert!(!mesh.ordered.contains_key(&ordered), "the order was valid when it arrived");
    mesh.apply(&Command::Admit(witness));
    mesh.unknown = 0;
    mesh.run(Duration::from_secs(1));
    assert!(mesh.ordered[&ordered].as_ref().is_err_and(|why| why.contains("witness")), "{:?}", mesh.ordered);
    let ordered = mesh.order(1, Order::Zone { node: NodeId(2), zone: Some("east".into()) });
    mesh.run(Duration::from_secs(1));
    assert!(mesh.ordered[&ordered].is_ok());
    assert_eq!(mesh.dictionary.member(NodeId(2)).map(|member| member.zone()), Some("east"));
}

#[test]
fn the_ranges_of_a_lost_drone_go_to_all_others() {
    let mut mesh = TestMesh::grown(5, 1);
    let lost = mesh.headed(4);
    mesh.kill(4);
    mesh.run(Duration::from_secs(1));
    assert_eq!((mesh.dictionary.unserved_count(), mesh.lost()), (lost, 0), "a silent node is not declared dead yet");
    assert!(mesh.notes.iter().any(|note| note.contains("it is declared dead")), "{:?}", mesh.notes);
    let before = [1, 2, 3, 5].map(|id| mesh.headed(id));
    mesh.run(Duration::from_millis(1_500));
    assert_eq!((mesh.dictionary.unserved_count(), mesh.lost()), (0, lost));
    for (id, before) in [1, 2, 3, 5].into_iter().zip(before) {
        assert!(mesh.headed(id) > before, "n{id} takes some");
    }
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3, 5]);
    let told = mesh.events.iter().filter(|event| event.kind == EventKind::RangesLost);
    assert_eq!(told.map(|event| event.ranges.len()).sum::<usize>(), lost);
}

#[test]
fn with_several_replicas_a_failed_drone_loses_no_data() {
    for factor in 2..=3 {
        let mut mesh = TestMesh::grown(5, factor);
        mesh.kill(2);
        mesh.run(Duration::from_secs(1));
        assert_eq!(mesh.dictionary.unserved_count(), 0);
        mesh.settle();
        assert_eq!(mesh.lost(), 0);
        mesh.assert_balanced(&[1, 3, 4, 5]);
        mesh.restart(2);
        mesh.settle();
        assert_eq!(mesh.lost(), 0);
        mesh.assert_balanced(&[1, 2, 3, 4, 5]);
    }
}

/// The ranges of which a node is a replica, each with its other replicas.
fn ranges_of(mesh: &TestMesh, id: u64) -> Vec<(RangeId, Vec<NodeId>)> {
    let with = |chain: &Chain| chain.holders.iter().any(|replica| replica.node == NodeId(id));
    let others =
        |chain: &Chain| chain.holders.iter().map(|replica| replica.node).filter(|node| *node != NodeId(id)).collect();
    mesh.dictionary.ranges().filter(|(_, chain)| with(chain)).map(|(range, chain)| (range, others(chain))).collect()
}

#[test]
fn a_silent_replica_is_not_replaced_at_once() {
    for factor in 2..=3 {
        let mut mesh = TestMesh::grown(5, factor);
        let its = ranges_of(&mesh, 2);
        let before = mesh.dictionary.chains.clone();
        mesh.pause(2);
        mesh.run(Duration::from_secs(10));
        assert_eq!((mesh.dictionary.unserved_count(), ranges_of(&mesh, 2).len()), (0, 0));
        for (range, chain) in mesh.dictionary.ranges() {
            let nodes = |chain: &Chain| chain.holders.iter().map(|replica| replica.node).collect::<Vec<_>>();
            match its.iter().find(|(its, _)| *its == range) {
                Some((_, others)) => assert_eq!(&nodes(chain), others, "nobody else receives a copy"),
                None => assert_eq!(nodes(chain), nodes(&before[usize::from(range.0)]), "nothing is moved for balance"),
            }
        }
        assert!(mesh.notes.iter().any(|note| note.contains("may return soon")), "{:?}", mesh.notes);
        mesh.resume(2);
        let first_seen = mesh.events.len();
        mesh.settle();
        let moved = mesh.events[first_seen..].iter().filter(|event| event.text.contains("has left")).count();
        assert_eq!(moved, 0, "no replica leaves to make room for the returned node");
        let again = ranges_of(&mesh, 2).into_iter().map(|(range, _)| range).collect::<Vec<_>>();
        assert_eq!(again, its.into_iter().map(|(range, _)| range).collect::<Vec<_>>());
        mesh.assert_balanced(&[1, 2, 3, 4, 5]);
        // A new commander does not know how long the old one has waited for an absent node, and starts the wait again.
        mesh.pause(2);
        mesh.run(Duration::from_secs(10));
        mesh.elect(3);
        mesh.run(Duration::from_secs(10));
        assert!(mesh.dictionary.chains.iter().any(|chain| chain.holders.len() < usize::from(factor)));
        mesh.settle();
        mesh.assert_balanced(&[1, 3, 4, 5]);
    }
}

#[test]
fn a_parked_head_is_released_when_its_range_has_to_wait() {
    let mut mesh = TestMesh::grown(5, 2);
    mesh.pause(2);
    mesh.run(Duration::from_secs(2));
    // Set up a head that an earlier commander told to pause for a hand-over, in a range that now waits for an absent replica.
    let waits = |chain: &Chain| chain.holders.len() == 1 && chain.former.iter().any(|copy| copy.node == NodeId(2));
    let (range, chain) = mesh.dictionary.ranges().find(|(_, chain)| waits(chain)).expect("one waits for n2");
    let (head, epoch) = (chain.holders[0].node, chain.epoch);
    mesh.park(head, range, epoch);
    mesh.run(Duration::from_secs(1));
    assert!(mesh.dictionary.chain(range).epoch > epoch, "it stays parked until a later epoch");
}

#[test]
fn heads_that_were_told_to_park_together_wait_for_each_other_but_not_for_long() {
    let dictionary = TestMesh::grown(2, 1).dictionary;
    let (now, ms) = (Instant(0), Duration::from_millis(1));
    let ranges = [RangeId(0), RangeId(1)].map(|range| (range, dictionary.chain(range)));
    let mut reports = ReplicaReports::default();
    for (range, chain) in ranges {
        assert!(reports.order_park(now, ShardId::starting_at(range), chain.epoch, NodeId(9), ms));
    }
    let waits = |reports: &ReplicaReports, at| reports.park_deadline(now + ms * at, &dictionary, ms * 3);
    for (range, chain) in ranges {
        assert_eq!((waits(&reports, 1), waits(&reports, 3)), (Some(now + ms * 3), None));
        let Replica { node, incarnation, .. } = chain.holders[0];
        assert!(reports.on_parked(ShardId::starting_at(range), chain.epoch, NodeIncarnation { node, incarnation }));
    }
    assert_eq!(waits(&reports, 1), None);
}

#[test]
fn a_copy_that_writes_wait_for_is_made_at_once() {
    let mut mesh = TestMesh::grown(5, 2);
    let set = |key: &str, value: &str| Command::Configure { key: key.into(), value: value.into() };
    mesh.apply(&set("replication.min_copies", "2"));
    mesh.pause(2);
    mesh.run(Duration::from_secs(4));
    for (range, chain) in mesh.dictionary.ranges() {
        assert_eq!(chain.serving().count(), 2, "range {range}: {chain:?}");
    }
    mesh.resume(2);
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3, 4, 5]);
}

#[test]
fn the_ranges_of_an_exited_process_are_repaired_at_once() {
    let mut mesh = TestMesh::grown(5, 2);
    mesh.kill(2);
    mesh.run(Duration::from_secs(4));
    for (range, chain) in mesh.dictionary.ranges() {
        assert_eq!(chain.serving().count(), 2, "range {range}: {chain:?}");
    }
}

#[test]
fn survivors_keep_their_order() {
    let mut mesh = TestMesh::grown(3, 3);
    let before: Vec<Vec<NodeId>> =
        mesh.dictionary.chains.iter().map(|chain| chain.holders.iter().map(|h| h.node).collect()).collect();
    mesh.kill(2);
    mesh.settle();
    for (old, chain) in before.iter().zip(&mesh.dictionary.chains) {
        let kept: Vec<NodeId> = old.iter().copied().filter(|node| *node != NodeId(2)).collect();
        let mut now: Vec<NodeId> = chain.holders.iter().map(|replica| replica.node).collect();
        if old[0] == NodeId(2) {
            // This range lost its head. Rebalancing the heads may have reordered its chain since, so compare the replicas in any
            // order.
            now.sort();
            let mut kept = kept.clone();
            kept.sort();
            assert_eq!(now, kept);
        } else {
            assert_eq!(now, kept);
        }
    }
}

#[test]
fn a_restarted_drone_holds_nothing_until_it_has_rejoined() {
    let mut mesh = TestMesh::grown(3, 1);
    let lost = mesh.headed(3);
    mesh.restart(3);
    mesh.settle();
    assert_eq!(mesh.lost(), lost, "its memory was the only copy");
    mesh.assert_balanced(&[1, 2, 3]);
    let mut mesh = TestMesh::grown(3, 2);
    mesh.restart(3);
    mesh.settle();
    assert_eq!(mesh.lost(), 0);
    mesh.assert_balanced(&[1, 2, 3]);
}

#[test]
fn the_mesh_recovers_when_all_nodes_restart_at_once() {
    let mut mesh = TestMesh::grown(5, 1);
    for id in 1..=5 {
        mesh.restart(id);
    }
    mesh.elect(3);
    mesh.settle();
    assert_eq!(mesh.dictionary.unserved_count(), 0);
    mesh.assert_balanced(&[1, 2, 3, 4, 5]);
}

#[test]
fn one_of_two_partitioned_replicas_is_dropped() {
    let mut mesh = TestMesh::grown(3, 2);
    mesh.cut.insert((2, 3));
    mesh.run(Duration::from_secs(5));
    let together = |mesh: &TestMesh| {
        let both = |chain: &Arc<Chain>| [2, 3].iter().all(|id| chain.holders.iter().any(|h| h.node == NodeId(*id)));
        mesh.dictionary.chains.iter().filter(|chain| both(chain)).count()
    };
    assert_eq!((together(&mesh), mesh.lost(), mesh.dictionary.unserved_count()), (0, 0, 0));
    assert_eq!(mesh.dictionary.under_replicated_count(), 0, "node 1 stands in for either");
    mesh.cut.clear();
    mesh.run(Duration::from_secs(70));
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3]);
}

#[test]
fn a_move_between_partitioned_drones_waits() {
    let mut mesh = TestMesh::grown(2, 1);
    mesh.cut.insert((1, 3));
    mesh.join(3);
    mesh.run(Duration::from_secs(5));
    assert!(mesh.dictionary.chains.iter().all(|chain| chain.holders.len() == 1), "no head waits for a joiner");
    assert!(mesh.headed(3) > 0, "node 2 gives its share");
    mesh.cut.clear();
    mesh.run(Duration::from_secs(70));
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3]);
    assert_eq!(mesh.lost(), 0);
}

#[test]
fn a_restarted_commander_admits_itself() {
    let mut mesh = TestMesh::grown(1, 1);
    mesh.restart(1);
    mesh.elect(1);
    mesh.settle();
    assert_eq!(mesh.dictionary.member(NodeId(1)).map(|member| member.node.incarnation.0), Some(2));
    mesh.assert_balanced(&[1]);
}

/// After random kills, pauses, restarts, elections and lost replies, all nodes come back and the mesh must converge.
#[test]
fn the_mesh_converges_after_random_faults() {
    for seed in 0..60u64 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let factor = rng.gen_range(1..=3);
        let nodes = rng.gen_range(3..=6u64);
        let mut mesh = TestMesh::grown(nodes, factor);
        for _ in 0..rng.gen_range(5..40) {
            let id = rng.gen_range(1..=nodes);
            let up = mesh.nodes[&NodeId(id)].up;
            let commands = mesh.commander == NodeId(id);
            match rng.gen_range(0..8) {
                0 if up && !commands => mesh.kill(id),
                1 if up && !commands => mesh.pause(id),
                2 | 3 if !up && mesh.nodes[&NodeId(id)].has_memory() => mesh.resume(id),
                2..=4 if !commands => mesh.restart(id),
                5 if up => mesh.elect(id),
                6 => mesh.unknown = rng.gen_range(0..4),
                _ => {}
            }
            mesh.run(Duration::from_millis(rng.gen_range(0..15) * 100));
        }
        mesh.unknown = 0;
        for id in 1..=nodes {
            if !mesh.nodes[&NodeId(id)].up {
                mesh.restart(id);
            }
        }
        mesh.settle();
        let given_up = |id: &u64| mesh.nodes[&NodeId(*id)].must_restart;
        let again: Vec<u64> = (1..=nodes).filter(given_up).collect();
        for id in again {
            mesh.restart(id);
        }
        mesh.settle();
        mesh.assert_balanced(&(1..=nodes).collect::<Vec<_>>());
    }
}

#[test]
fn a_new_commander_resumes_after_any_step() {
    for factor in 1..=2 {
        // Count the steps of the whole change, then repeat it with an election after each step.
        let mut mesh = TestMesh::grown(3, factor);
        let before = mesh.applied;
        mesh.join(4);
        mesh.kill(3);
        mesh.settle();
        let steps = mesh.applied - before;
        assert!(steps >= 5, "{steps}");
        for at in 0..steps {
            let mut mesh = TestMesh::grown(3, factor);
            let until = mesh.applied + at;
            mesh.join(4);
            mesh.kill(3);
            let mut beats = 0;
            while mesh.applied < until && beats < 100 {
                mesh.beat();
                beats += 1;
            }
            mesh.elect(2);
            mesh.settle();
            mesh.assert_balanced(&[1, 2, 4]);
            assert!(factor == 1 || mesh.lost() == 0);
        }
    }
}

#[test]
fn a_rebalance_finishes_despite_an_election_every_heartbeat() {
    let mut mesh = TestMesh::grown(3, 2);
    for id in 4..=9 {
        mesh.join(id);
    }
    for turn in 0..60 {
        mesh.beat();
        mesh.elect(1 + turn % 3);
    }
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(mesh.lost(), 0);
}

#[test]
fn proposals_with_an_unknown_outcome_are_retried() {
    let mut mesh = TestMesh::found(2);
    mesh.unknown = 9;
    for id in 2..=4 {
        mesh.join(id);
    }
    mesh.run(Duration::from_secs(2));
    mesh.unknown = 20;
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3, 4]);
}

#[test]
fn no_replica_is_dropped_until_a_remaining_one_has_vouched() {
    let mut mesh = TestMesh::grown(2, 2);
    mesh.mute_stores = true;
    mesh.kill(2);
    let epochs: Vec<_> = mesh.dictionary.chains.iter().map(|chain| chain.epoch).collect();
    mesh.run(Duration::from_secs(3));
    assert_eq!(epochs, mesh.dictionary.chains.iter().map(|chain| chain.epoch).collect::<Vec<_>>());
    mesh.mute_stores = false;
    mesh.settle();
    assert_eq!((mesh.held(1), mesh.held(2)), (usize::from(RANGES), 0));
}

#[test]
fn a_hand_over_is_cancelled_if_the_head_does_not_park() {
    let mut mesh = TestMesh::grown(2, 1);
    mesh.never_park = true;
    mesh.join(3);
    mesh.run(Duration::from_secs(4));
    assert_eq!(mesh.headed(3), 0);
    assert!(mesh.events.iter().any(|event| event.text.contains("was cancelled")));
    mesh.never_park = false;
    mesh.run(Duration::from_secs(10));
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3]);
    assert_eq!(mesh.lost(), 0);
}

#[test]
fn the_pause_between_cancelled_hand_overs_grows() {
    let mut mesh = TestMesh::grown(2, 1);
    mesh.never_park = true;
    mesh.join(3);
    let epochs = |mesh: &TestMesh| mesh.dictionary.chains.iter().map(|chain| chain.epoch.0).collect::<Vec<_>>();
    mesh.run(Duration::from_secs(45));
    let before = epochs(&mesh);
    mesh.run(Duration::from_secs(60));
    let most_tries = epochs(&mesh).iter().zip(before).map(|(after, before)| after - before).max();
    assert!(matches!(most_tries, Some(1 | 2)), "{most_tries:?}");
}

#[test]
fn a_short_silence_changes_no_chain() {
    for factor in 1..=2 {
        let mut mesh = TestMesh::grown(3, factor);
        let epochs: Vec<_> = mesh.dictionary.chains.iter().map(|chain| chain.epoch).collect();
        mesh.pause(2);
        mesh.run(Duration::from_millis(if factor == 1 { 1_500 } else { 400 }));
        mesh.resume(2);
        mesh.settle();
        assert_eq!(epochs, mesh.dictionary.chains.iter().map(|chain| chain.epoch).collect::<Vec<_>>());
        let standing = mesh.dictionary.member(NodeId(2)).map(|member| member.standing);
        assert_eq!(standing, Some(MemberState::Up));
    }
}

#[test]
fn an_incarnation_that_was_declared_dead_must_restart() {
    let mut mesh = TestMesh::grown(3, 1);
    mesh.pause(2);
    mesh.run(Duration::from_secs(3));
    mesh.resume(2);
    mesh.settle();
    assert!(mesh.nodes[&NodeId(2)].must_restart);
    assert_eq!(mesh.held(2), 0, "a dead incarnation holds nothing, even if it is reachable");
    mesh.restart(2);
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3]);
}

#[test]
fn join_requests_are_redirected_to_the_commander_and_removed_nodes_refused() {
    let mut mesh = TestMesh::grown(3, 1);
    mesh.ask_to_join(2, 77, candidate(9, 1));
    let elsewhere = JoinAnswer::Elsewhere { peer: "10.0.0.1:16234".into(), term: mesh.term };
    assert_eq!(mesh.answers[&77], elsewhere);
    mesh.kill(3);
    mesh.run(Duration::from_secs(3));
    let drop = mesh.order(2, Order::Drop { node: NodeId(3) });
    mesh.run(Duration::from_secs(1));
    assert_eq!(mesh.ordered[&drop], Ok(vec!["node 0000000000000003 is off the roster".into()]));
    mesh.ask_to_join(1, 78, candidate(3, 2));
    assert!(matches!(&mesh.answers[&78], JoinAnswer::Refused(why) if why.contains("removed")), "{:?}", mesh.answers);
}

#[test]
fn many_nodes_can_join_at_once() {
    let mut mesh = TestMesh::found(1);
    for id in 2..=20 {
        mesh.start(id, 1);
        mesh.ask_to_join(1, id, candidate(id, 1));
    }
    mesh.settle();
    assert_eq!(mesh.dictionary.roster.len(), 20);
    mesh.assert_balanced(&(1..=20).collect::<Vec<_>>());
}

#[test]
fn a_witness_is_admitted_and_holds_nothing() {
    let mut mesh = TestMesh::grown(2, 2);
    let witness = NodeDescriptor { role: Role::Witness, ..candidate(3, 1) };
    mesh.start_as(witness.clone());
    mesh.ask_to_join(1, 3, witness);
    mesh.settle();
    assert!(matches!(mesh.answers[&3], JoinAnswer::Admitted { .. }));
    mesh.assert_balanced(&[1, 2]);
}

#[test]
fn a_live_sole_replica_cannot_be_dropped() {
    let mut mesh = TestMesh::grown(3, 1);
    let alive = mesh.order(2, Order::Drop { node: NodeId(3) });
    assert!(matches!(&mesh.ordered[&alive], Err(why) if why.contains("stop its process")), "{:?}", mesh.ordered);
    let unknown = mesh.order(2, Order::Drop { node: NodeId(44) });
    assert!(matches!(&mesh.ordered[&unknown], Err(why) if why.contains("no node")));
    let myself = mesh.order(2, Order::Drop { node: NodeId(1) });
    assert!(matches!(&mesh.ordered[&myself], Err(why) if why.contains("is the commander")));
    mesh.kill(3);
    mesh.run(Duration::from_secs(1));
    let dropped = mesh.order(2, Order::Drop { node: NodeId(3) });
    mesh.run(Duration::from_secs(1));
    assert!(mesh.ordered[&dropped].is_ok(), "{:?}", mesh.ordered);
    let again = mesh.order(1, Order::Drop { node: NodeId(3) });
    assert!(matches!(&mesh.ordered[&again], Ok(lines) if lines[0].contains("already")));
    mesh.settle();
    mesh.assert_balanced(&[1, 2]);
}

#[test]
fn a_drop_waits_until_the_lease_of_a_sole_replica_has_ended() {
    let mut mesh = TestMesh::grown(3, 1);
    mesh.pause(3);
    mesh.run(Duration::from_secs(1));
    let order = mesh.order(2, Order::Drop { node: NodeId(3) });
    mesh.run(Duration::from_millis(500));
    assert_eq!((mesh.ordered.get(&order), mesh.lost()), (None, 0), "it may be cut off, and have a lease");
    mesh.run(Duration::from_secs(2));
    assert!(mesh.ordered[&order].is_ok(), "{:?}", mesh.ordered);
}

#[test]
fn a_mesh_grows_from_three_nodes_to_nine_and_shrinks_back() {
    let mut mesh = TestMesh::grown(3, 1);
    (4..=9).for_each(|id| mesh.join(id));
    mesh.settle();
    for id in 4..=9 {
        mesh.kill(id);
        mesh.run(Duration::from_secs(1));
        let order = mesh.order(2, Order::Drop { node: NodeId(id) });
        mesh.run(Duration::from_secs(1));
        assert!(mesh.ordered[&order].is_ok(), "{:?}", mesh.ordered[&order]);
    }
    mesh.settle();
    mesh.assert_balanced(&[1, 2, 3]);
    assert_eq!(mesh.dictionary.roster.len(), 3);
}

#[test]
fn absent_nodes_are_removed_after_node_expiry() {
    let mut mesh = TestMesh::grown(3, 1);
    mesh.kill(3);
    mesh.run(Duration::from_secs(3));
    assert_eq!(mesh.dictionary.roster.len(), 3);
    mesh.run(Duration::from_secs(15 * 60));
    assert_eq!(mesh.dictionary.roster.len(), 2);
    assert!(mesh.dictionary.gone.contains_key(&NodeId(3)));
}

#[test]
fn stepping_down_is_done_once() {
    let mut mesh = TestMesh::grown(3, 1);
    let order = mesh.order(2, Order::StepDown { to: Some(NodeId(3)) });
    assert_eq!(mesh.stepped_down, [(NodeId(1), Some(NodeId(3)))]);
    assert!(mesh.ordered[&order].is_ok());
    let nobody = mesh.order(2, Order::StepDown { to: Some(NodeId(8)) });
    assert!(mesh.ordered[&nobody].is_err());
    let any = mesh.order(1, Order::StepDown { to: None });
    assert_eq!(mesh.stepped_down.len(), 2);
    assert!(mesh.ordered[&any].is_ok());
}

#[test]
fn an_order_times_out_with_an_error_if_the_commander_is_down() {
    let mut mesh = TestMesh::grown(3, 1);
    mesh.kill(1);
    let order = mesh.order(2, Order::Drop { node: NodeId(3) });
    mesh.run(Duration::from_secs(6));
    assert!(matches!(&mesh.ordered[&order], Err(why) if why.contains("has not answered")), "{:?}", mesh.ordered);
}
