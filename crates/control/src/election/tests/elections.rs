//! Elections, failover and leadership transfer.

use std::cell::Cell;
use std::rc::Rc;

use super::harness::*;
use crate::election::Input;
use keyval_messages::election::MessageKind;
use keyval_messages::events::EventKind;
use keyval_messages::ownership::Role;

#[test]
fn a_founder_commands_at_once() {
    let mut cluster = Cluster::new(1);
    let took = cluster.wait("a commander", |cluster| cluster.commander() == Some(1));
    assert!(took < 50, "{took} ms");
    cluster.change();
}

#[test]
fn a_new_commander_is_elected_within_a_second_of_a_crash() {
    let mut slow = 0;
    for seed in 0..20 {
        let mut cluster = Cluster::of(seed, 5);
        let commander = cluster.commander().unwrap();
        cluster.crash(commander);
        let took = cluster.wait("another commander", |cluster| cluster.commander().is_some());
        slow += u32::from(took >= 1_000);
        let version = cluster.change();
        cluster.wait("all nodes have the change", |cluster| {
            cluster.running().iter().all(|node| cluster.published(*node).dictionary.version == version)
        });
    }
    assert!(slow <= 1, "{slow} of 20 took longer");
}

#[test]
fn the_commander_stays_while_nothing_fails() {
    let mut cluster = Cluster::of(3, 3);
    let (commander, term) = (cluster.commander(), cluster.term());
    cluster.run(20 * cluster.failure_timeout_ms() * 3 / 2);
    assert_eq!((cluster.commander(), cluster.term()), (commander, term));
}

/// For every two-way partition of 3 to 7 nodes, a minority has no commander. The harness checks that no term has two.
#[test]
fn a_minority_partition_has_no_commander() {
    for nodes in 3..=7u64 {
        let mut cluster = Cluster::of(nodes, nodes);
        for split in 1..1u64 << (nodes - 1) {
            let side: Vec<u64> = (0..nodes).filter(|bit| split >> bit & 1 == 1).map(|bit| bit + 1).collect();
            let voters = cluster.published(cluster.commander().unwrap()).seats.voters.clone();
            cluster.partition(&side);
            cluster.run(900);
            // A commander on the minority side has stepped down by now.
            cluster.run(300);
            for node in 1..=nodes {
                let published = cluster.published(node);
                let same_side = |other: &u64| side.contains(other) == side.contains(&node);
                let votes = voters.iter().filter(|voter| same_side(&voter.0)).count();
                assert!(!published.commanding || votes * 2 > voters.len(), "{nodes} {side:?}\n{}", cluster.describe());
            }
            cluster.heal();
            cluster.wait_commander();
            cluster.wait("all follow", |cluster| {
                let commander = cluster.commander().map(id);
                commander.is_some() && (1..=nodes).all(|node| cluster.published(node).commander == commander)
            });
        }
    }
}

#[test]
fn a_restarted_voter_votes_once_per_term() {
    for seed in 0..10 {
        let mut cluster = Cluster::of(seed, 3);
        let commander = cluster.commander().unwrap();
        let others: Vec<u64> = (1..=3).filter(|node| *node != commander).collect();
        let (candidate, voter) = (others[0], others[1]);
        cluster.crash(commander);
        cluster.run(600);
        // The voter crashes during every election and restarts at once with only its durable state. The harness checks that no vote is
        // sent before it is on disk, and that no term has two commanders.
        for _ in 0..20 {
            cluster.step(id(candidate), Input::TimeOut);
            let moment = seed % 5 + 1;
            cluster.run(moment);
            let vote = cluster.nodes[&id(voter)].disk.hard;
            cluster.crash(voter);
            cluster.boot(voter);
            let hard = cluster.nodes[&id(voter)].disk.hard;
            assert!(hard.term >= vote.term && (hard.term > vote.term || vote.vote.is_none() || hard.vote == vote.vote));
            cluster.step(id(voter), Input::TimeOut);
            cluster.run(20);
        }
        cluster.wait_commander();
        cluster.change();
    }
}

#[test]
fn one_cut_link_does_not_change_the_term() {
    for seed in 0..4 {
        let mut cluster = Cluster::of(seed, 5);
        let (commander, term) = (cluster.commander().unwrap(), cluster.term());
        let other = (1..=5).find(|node| *node != commander).unwrap();
        cluster.cut(commander, other);
        cluster.run(60_000);
        assert_eq!((cluster.commander(), cluster.term()), (Some(commander), term));
        // Drop the messages between the commander and one follower in only one direction, then in only the other.
        cluster.heal();
        cluster.cuts.insert((id(commander), id(other)));
        cluster.run(20_000);
        cluster.heal();
        cluster.cuts.insert((id(other), id(commander)));
        cluster.run(20_000);
        assert_eq!((cluster.commander(), cluster.term()), (Some(commander), term));
        cluster.heal();
        cluster.run(1_000);
        assert_eq!(cluster.published(other).commander, Some(id(commander)));
        assert_eq!(cluster.term(), term);
    }
}

#[test]
fn a_cut_off_commander_steps_down_in_time() {
    let mut cluster = Cluster::of(5, 3);
    let commander = cluster.commander().unwrap();
    cluster.partition(&[commander]);
    let took = cluster.wait("it steps down", |cluster| !cluster.published(commander).commanding);
    assert!(took <= cluster.failure_timeout_ms() * 3 / 2, "{took} ms");
    assert!(cluster.has_logged(commander, EventKind::CommanderLost, "no contact with a majority"));
}

#[test]
fn a_paused_commander_is_replaced_and_does_no_harm_when_resumed() {
    for seed in 0..10 {
        let mut cluster = Cluster::of(seed, 3);
        let commander = cluster.commander().unwrap();
        cluster.pause(commander);
        let took = cluster.wait("another commander", |cluster| cluster.commander().is_some());
        assert!(took < 1_500, "{took} ms");
        let (another, term) = (cluster.commander().unwrap(), cluster.term());
        cluster.run(10_000);
        let requested = cluster.confirm(commander);
        let request_of_old = {
            let command = cluster.some_command();
            cluster.propose(commander, command)
        };
        cluster.resume(commander);
        // On resuming, the old commander stepped down before reading any message, so it refused both the leadership check and the
        // proposal.
        assert!(cluster.again.contains(&(id(commander), requested)));
        assert_eq!(cluster.outcome(commander, request_of_old), Some(&crate::election::Proposed::NotCommander));
        assert!(!cluster.published(commander).commanding);
        cluster.run(5_000);
        assert_eq!((cluster.commander(), cluster.term()), (Some(another), term), "seed {seed}");
        assert_eq!(cluster.published(commander).commander, Some(id(another)));
    }
}

/// Responses that were sent before the commander's process was paused, but read after it resumed, do not prove that it still leads.
#[test]
fn a_resumed_commander_ignores_responses_from_before_its_pause() {
    for seed in 0..5 {
        let mut cluster = Cluster::of(seed, 3);
        cluster.latency_us = 20_000;
        let commander = cluster.commander().unwrap();
        cluster.change();
        let command = cluster.some_command();
        cluster.propose(commander, command);
        cluster.run(15);
        cluster.pause(commander);
        cluster.run(60);
        cluster.partition(&[commander]);
        cluster.run(10_000);
        cluster.resume(commander);
        assert!(!cluster.published(commander).commanding);
    }
}

/// A sole voter wins its election without sending anything. Its messages to learners must still wait until the new term is durable, or
/// it could lead the same term twice after a crash.
#[test]
fn a_sole_voter_never_leads_the_same_term_twice() {
    for seed in 0..30 {
        let mut cluster = Cluster::new(seed);
        cluster.wait_commander();
        // Node 2 becomes a learner. Its responses are dropped, so it is never promoted.
        cluster.add(2, Role::Drone);
        cluster.boot(2);
        cluster.cuts.insert((id(2), id(1)));
        cluster.commit(&keyval_messages::ownership::Command::Admit(candidate(2, 1, Role::Drone)));
        // Wait until the founder has persisted the configuration with the learner.
        cluster.run(500);
        cluster.node(1).disk_ms = 40;
        for round in 0..10 {
            cluster.crash(1);
            cluster.boot(1);
            cluster.run((seed * 7 + round * 13) % 90);
        }
        cluster.wait_commander();
        cluster.heal();
        cluster.wait("both vote", |cluster| cluster.published(1).seats.voters.len() == 2);
    }
}

#[test]
fn a_resumed_follower_does_not_start_an_election() {
    for seed in 0..10 {
        let mut cluster = Cluster::of(seed, 3);
        let (commander, term) = (cluster.commander().unwrap(), cluster.term());
        let follower = (1..=3).find(|node| *node != commander).unwrap();
        cluster.pause(follower);
        cluster.run(10_000);
        cluster.resume(follower);
        cluster.run(2_000);
        assert_eq!((cluster.commander(), cluster.term()), (Some(commander), term));
        assert_eq!(cluster.nodes[&id(follower)].vote_requests, 0);
    }
}

#[test]
fn a_stale_commander_returns_and_follows() {
    for seed in 0..5 {
        let mut cluster = Cluster::of(seed, 5);
        let old = cluster.commander().unwrap();
        let friend = (1..=5).find(|node| *node != old).unwrap();
        cluster.partition(&[old, friend]);
        cluster.wait("the majority has a new commander", |cluster| {
            cluster.commander().is_some_and(|node| node != old && node != friend)
        });
        // Give the deposed commander the highest election priority. When it returns with its lower term, it must still only follow.
        cluster.set_reachable(old, &[1, 2, 3, 4, 5]);
        let version = cluster.change();
        cluster.run(2_000);
        let (another, term) = (cluster.commander(), cluster.term());
        cluster.heal();
        cluster.wait("it follows", |cluster| cluster.published(old).dictionary.version == version);
        cluster.run(2_000);
        assert_eq!((cluster.commander(), cluster.term()), (another, term));
    }
}

/// Two nodes campaign at the same instant. The one that reaches four nodes beats the one that reaches two.
#[test]
fn the_better_connected_candidate_wins() {
    let mut wins = 0;
    for seed in 0..20 {
        let mut cluster = Cluster::of(seed, 5);
        let old = cluster.commander().unwrap();
        let others: Vec<u64> = (1..=5).filter(|node| *node != old).collect();
        let (well_connected, badly_connected) = (others[(seed % 4) as usize], others[((seed + 1) % 4) as usize]);
        for node in &others {
            let reachable: Vec<u64> =
                if *node == badly_connected { vec![badly_connected, well_connected] } else { others.clone() };
            cluster.set_reachable(*node, &reachable);
        }
        cluster.crash(old);
        cluster.run(cluster.failure_timeout_ms() + 20);
        cluster.step(id(badly_connected), Input::TimeOut);
        cluster.step(id(well_connected), Input::TimeOut);
        let new = cluster.wait_commander();
        assert_ne!(new, badly_connected);
        wins += u32::from(new == well_connected);
    }
    assert!(wins >= 15, "{wins} of 20");
}

/// Drones that share no range have contact only with the commander, and contact each other once it is lost. A candidate that won the
/// pre-vote must not lose the vote because the voters' priorities have risen since.
#[test]
fn a_granted_pre_vote_holds_when_priorities_rise() {
    let mut at_once = 0;
    for seed in 0..20 {
        let mut cluster = Cluster::of(seed, 5);
        let (old, term) = (cluster.commander().unwrap(), cluster.term());
        let others: Vec<u64> = (1..=5).filter(|node| *node != old).collect();
        others.iter().for_each(|node| cluster.set_reachable(*node, &[old, *node]));
        cluster.crash(old);
        let first = Rc::new(Cell::new(None));
        let asks = Rc::clone(&first);
        cluster.filter = Box::new(move |from, _, message| {
            if message.kind == MessageKind::RequestVote && asks.get().is_none() {
                asks.set(Some(from.0));
            }
            true
        });
        cluster.wait("somebody asks for votes", |_| first.get().is_some());
        let candidate = first.get().unwrap();
        others.iter().filter(|node| **node != candidate).for_each(|node| cluster.set_reachable(*node, &others));
        at_once += u32::from((cluster.wait_commander(), cluster.term()) == (candidate, term + 1));
    }
    // Allow a few slow elections, because occasionally two nodes campaign at the same moment and split the vote.
    assert!(at_once >= 17, "{at_once} of 20");
}

/// Priorities must not leave the mesh without a commander. Here the best connected node has an older log and cannot win.
#[test]
fn a_high_priority_node_with_an_old_log_does_not_block_the_election() {
    let mut cluster = Cluster::of(7, 3);
    let old = cluster.commander().unwrap();
    let others: Vec<u64> = (1..=3).filter(|node| *node != old).collect();
    let (ahead, behind) = (others[0], others[1]);
    cluster.cut(old, behind);
    cluster.change();
    cluster.run(200);
    cluster.crash(old);
    cluster.heal();
    cluster.set_reachable(behind, &[1, 2, 3, 4, 5, 6, 7, 8, 9]);
    cluster.set_reachable(ahead, &[ahead]);
    assert_eq!(cluster.wait_commander(), ahead);
}

/// The four or six surviving voters all campaign at the same instant. At least 999 of 1,000 such ties end within five terms.
#[test]
fn forced_ties_end() {
    let mut long = Vec::new();
    for seed in 0..100 {
        let voters = if seed < 50 { 5 } else { 7 };
        let mut cluster = Cluster::of_voters(seed, voters);
        for _ in 0..10 {
            let old = cluster.wait_commander();
            cluster.crash(old);
            // Wait until no node refuses a vote because of recent contact with the commander.
            cluster.run(cluster.failure_timeout_ms());
            assert_eq!(cluster.running().len(), usize::from(voters) - 1);
            let before = cluster.term();
            cluster.running().into_iter().for_each(|node| cluster.step(id(node), Input::TimeOut));
            let took = cluster.wait("a commander", |cluster| cluster.commander().is_some());
            if cluster.term() > before + 5 || took >= 5_000 {
                long.push((seed, cluster.term() - before, took));
            }
            cluster.boot(old);
            cluster.wait("it follows", |cluster| follows(cluster, old));
        }
    }
    assert!(long.len() <= 1, "seed, terms, ms: {long:?}");
}

/// The commander crashes right after a change is applied, 1,000 times. Its successor always has the change when it starts to command.
#[test]
fn the_next_commander_has_every_applied_change() {
    for seed in 0..100 {
        let mut cluster = Cluster::of(seed, if seed % 2 == 0 { 3 } else { 5 });
        for _ in 0..10 {
            let version = cluster.change();
            let old = cluster.commander().expect("it has just made a change");
            cluster.crash(old);
            let new = cluster.wait_commander();
            assert!(cluster.published(new).dictionary.version >= version, "seed {seed}\n{}", cluster.describe());
            cluster.boot(old);
            cluster.wait("it follows", |cluster| follows(cluster, old));
        }
    }
}

/// Whether a node knows the current commander.
fn follows(cluster: &Cluster, node: u64) -> bool {
    let known = cluster.nodes[&id(node)].published.as_ref().and_then(|published| published.commander);
    known.is_some() && known == cluster.commander().map(id)
}

#[test]
fn learners_never_win() {
    for seed in 0..5 {
        let mut cluster = Cluster::of(seed, 6);
        let commander = cluster.commander().unwrap();
        let learners = cluster.published(commander).seats.learners.clone();
        assert_eq!(learners.len(), 1);
        cluster.crash(commander);
        for learner in &learners {
            cluster.step(*learner, Input::TimeOut);
            cluster.set_reachable(learner.0, &[1, 2, 3, 4, 5, 6]);
        }
        let new = cluster.wait_commander();
        assert!(!learners.contains(&id(new)));
        assert!(learners.iter().all(|learner| cluster.nodes[learner].vote_requests == 0));
    }
}

#[test]
fn a_witness_votes_but_does_not_campaign() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(seed);
        cluster.join(2, Role::Drone);
        cluster.join(3, Role::Witness);
        cluster.wait("three voters", |cluster| {
            cluster.commander().is_some_and(|node| cluster.published(node).seats.voters.len() == 3)
        });
        cluster.run(500);
        let commander = cluster.commander().unwrap();
        cluster.step(id(commander), Input::StepDown { to: Some(id(3)) });
        assert!(cluster.has_logged(commander, EventKind::Noticed, "is a witness and cannot be the commander"));
        // The witness does not campaign even when its timeout is forced.
        cluster.step(id(3), Input::TimeOut);
        cluster.run(1_000);
        assert_eq!(cluster.commander(), Some(commander));
        cluster.crash(commander);
        cluster.wait("the other drone is the commander", |cluster| {
            cluster.commander().is_some_and(|node| node != commander)
        });
        cluster.change();
        assert_eq!(cluster.nodes[&id(3)].vote_requests, 0);
        // Losing only the witness does not block commits.
        cluster.boot(commander);
        cluster.run(1_000);
        cluster.crash(3);
        cluster.run(2_000);
        cluster.change();
    }
}

#[test]
fn a_witness_that_alone_has_the_newest_log_passes_it_on() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(seed);
        cluster.join(2, Role::Drone);
        cluster.join(3, Role::Witness);
        cluster.wait("three voters", |cluster| {
            cluster.commander().is_some_and(|node| cluster.published(node).seats.voters.len() == 3)
        });
        cluster.run(500);
        let commander = cluster.commander().unwrap();
        let other = 3 - commander;
        // The other drone misses a change, and then the commander is permanently lost.
        cluster.cut(other, commander);
        cluster.cut(other, 3);
        let version = cluster.change();
        cluster.crash(commander);
        cluster.heal();
        cluster.wait_for(20_000, "the other drone is the commander, and has the change", |cluster| {
            cluster.commander() == Some(other) && cluster.published(other).dictionary.version >= version
        });
        assert!(!cluster.published(3).commanding, "a witness commands nothing");
    }
}

#[test]
fn a_leadership_transfer_takes_at_most_50_ms() {
    for seed in 0..5 {
        let mut cluster = Cluster::of(seed, 3);
        let commander = cluster.commander().unwrap();
        let successor = (1..=3).find(|node| *node != commander).unwrap();
        cluster.step(id(commander), Input::StepDown { to: Some(id(successor)) });
        let took = cluster.wait("the successor is the commander", |cluster| cluster.commander() == Some(successor));
        assert!(took <= 50, "{took} ms");
        cluster.step(id(successor), Input::StepDown { to: None });
        let took = cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != successor));
        assert!(took <= 50, "{took} ms");
        cluster.change();
    }
}

#[test]
fn a_transfer_to_a_crashed_node_is_aborted() {
    let mut cluster = Cluster::of(3, 3);
    let commander = cluster.commander().unwrap();
    let successor = (1..=3).find(|node| *node != commander).unwrap();
    cluster.crash(successor);
    cluster.step(id(commander), Input::StepDown { to: Some(id(successor)) });
    cluster.run(2_000);
    assert_eq!(cluster.commander(), Some(commander));
    assert!(cluster.has_logged(commander, EventKind::Noticed, "did not take over in time"));
    cluster.change();
    cluster.step(id(commander), Input::StepDown { to: Some(id(successor)) });
    assert!(cluster.has_logged(commander, EventKind::Noticed, "has not responded recently"));
    cluster.step(id(commander), Input::StepDown { to: Some(id(77)) });
    assert!(cluster.has_logged(commander, EventKind::Noticed, "does not vote"));
}

#[test]
fn a_learner_that_should_take_over_gets_the_vote_of_a_silent_node() {
    let mut cluster = Cluster::of(3, 4);
    let commander = cluster.commander().unwrap();
    let seats = cluster.published(commander).seats.clone();
    let learner = seats.learners[0];
    let other = *seats.voters.iter().find(|node| node.0 != commander).unwrap();
    let votes = |cluster: &Cluster| cluster.published(commander).seats.is_voter(learner);
    cluster.step(id(commander), Input::StepDown { to: Some(learner) });
    cluster.run(100);
    assert!(!votes(&cluster), "all voters respond");

    cluster.crash(other.0);
    cluster.run(2 * cluster.failure_timeout_ms());
    cluster.step(id(commander), Input::StepDown { to: Some(learner) });
    cluster.run(200);
    assert!(votes(&cluster) && !cluster.published(commander).seats.is_voter(other));
    cluster.step(id(commander), Input::StepDown { to: Some(learner) });
    cluster.wait("it is the commander", |cluster| cluster.commander() == Some(learner.0));
}

#[test]
fn a_commander_with_a_slow_disk_hands_over() {
    let mut cluster = Cluster::of(4, 3);
    let commander = cluster.commander().unwrap();
    cluster.node(commander).disk_ms = 20_000;
    let command = cluster.some_command();
    cluster.propose(commander, command);
    let took = cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != commander));
    assert!(took <= 2 * cluster.failure_timeout_ms(), "{took} ms");
    assert!(cluster.has_logged(commander, EventKind::Noticed, "the disk has not finished a write"));
}

#[test]
fn a_restarted_commander_learns_of_its_successor() {
    let mut cluster = Cluster::of(6, 5);
    let first = cluster.commander().unwrap();
    cluster.crash(first);
    cluster.wait_commander();
    cluster.boot(first);
    cluster.wait("the old one follows", |cluster| {
        cluster.commander().is_some_and(|node| cluster.published(first).commander == Some(id(node)))
    });
}

/// An idle mesh sends only heartbeats and their responses, and no timer fires in between.
#[test]
fn idle_nodes_wake_only_for_heartbeats() {
    let mut cluster = Cluster::of(8, 5);
    cluster.run(2_000);
    let (sent, wakes) = (cluster.sent, cluster.wakes);
    cluster.run(10_000);
    assert!(cluster.sent - sent <= 4 * 2 * 10 * 11, "{} messages", cluster.sent - sent);
    assert!(cluster.wakes - wakes <= 10 * 11, "{} wakes", cluster.wakes - wakes);
}

#[test]
fn clock_drift_causes_no_election() {
    let mut cluster = Cluster::of(9, 3);
    for (node, drift) in [(1, 50_000), (2, -50_000), (3, 20_000)] {
        cluster.node(node).drift = drift;
    }
    cluster.run(1_500);
    let term = cluster.term();
    cluster.run(30_000);
    assert_eq!(cluster.term(), term);
}

#[test]
fn timeout_now_from_a_follower_is_ignored() {
    let mut cluster = Cluster::of(10, 3);
    let commander = cluster.commander().unwrap();
    let successor = (1..=3).find(|node| *node != commander).unwrap();
    let other = 6 - commander - successor;
    // A `TimeoutNow` from a node that is not the commander must be ignored.
    let forged = keyval_messages::election::ElectionMessage {
        kind: MessageKind::TimeoutNow,
        term: cluster.published(1).term,
        log_term: 0,
        index: 0,
        entries: vec![],
        commit: 0,
        commit_term: 0,
        snapshot: None,
        reject: false,
        reject_hint: 0,
        context: vec![],
        priority: 0,
    };
    let term = cluster.term();
    cluster.step(id(successor), Input::Peer { from: id(other), message: forged });
    cluster.run(1_000);
    assert_eq!((cluster.commander(), cluster.term()), (Some(commander), term));
}

#[test]
fn a_closed_port_does_not_depose_a_commander_that_is_heard() {
    let mut cluster = Cluster::of(3, 3);
    let (commander, term) = (cluster.commander().unwrap(), cluster.term());
    for _ in 0..100 {
        for follower in (1..=3).filter(|node| *node != commander) {
            cluster.step(id(follower), Input::PortClosed(id(commander)));
        }
        cluster.run(37);
    }
    assert_eq!((cluster.commander(), cluster.term()), (Some(commander), term));
}
