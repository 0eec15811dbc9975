//! Changes of the Raft membership as nodes join, fail and leave.

use super::harness::*;
use crate::election::{Input, Proposed};
use keyval_messages::events::EventKind;
use keyval_messages::ownership::{Cause, Command, Role};
use keyval_types::Incarnation;

fn membership_is(cluster: &Cluster, voters: usize, learners: usize) -> bool {
    cluster.commander().is_some_and(|commander| {
        let seats = &cluster.published(commander).seats;
        seats.outgoing.is_empty() && seats.voters.len() == voters && seats.learners.len() == learners
    })
}

#[test]
fn the_number_of_voters_grows_in_odd_steps() {
    for (nodes, voters) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)] {
        let mut cluster = Cluster::of(nodes, nodes);
        cluster.run(3_000);
        assert!(membership_is(&cluster, voters, nodes as usize - voters), "{nodes}\n{}", cluster.describe());
    }
}

#[test]
fn simultaneous_joins_give_five_voters_and_five_learners() {
    let mut cluster = Cluster::new(1);
    cluster.wait_commander();
    for node in 2..=10 {
        cluster.add(node, Role::Drone);
        cluster.boot(node);
        cluster.propose(1, Command::Admit(candidate(node, 1, Role::Drone)));
    }
    cluster.wait_for(10_000, "five voters and five learners", |cluster| membership_is(cluster, 5, 5));
    assert_eq!(cluster.published(cluster.commander().unwrap()).dictionary.roster.len(), 10);
}

#[test]
fn a_restarted_node_does_not_log_earlier_changes_of_the_voters_again() {
    let mut cluster = Cluster::of(1, 3);
    cluster.run(3_000);
    assert!(cluster.has_logged(1, EventKind::SeatsChanged, "voters"));
    cluster.crash(1);
    cluster.node(1).notes.clear();
    cluster.boot(1);
    cluster.run(3_000);
    assert_eq!(cluster.published(1).seats.voters.len(), 3);
    assert!(!cluster.has_logged(1, EventKind::SeatsChanged, "voters"));
}

#[test]
fn a_cut_off_learner_is_not_promoted() {
    let mut cluster = Cluster::of(2, 3);
    cluster.add(4, Role::Drone);
    cluster.boot(4);
    cluster.join(5, Role::Drone);
    cluster.partition(&[4]);
    cluster.commit(&Command::Admit(candidate(4, 1, Role::Drone)));
    cluster.run(20_000);
    assert!(membership_is(&cluster, 3, 2), "{}", cluster.describe());
    cluster.heal();
    cluster.wait_for(10_000, "all five vote", |cluster| membership_is(cluster, 5, 0));
}

#[test]
fn a_silent_voter_is_replaced_by_a_learner() {
    let mut cluster = Cluster::of(3, 4);
    let commander = cluster.commander().unwrap();
    let seats = cluster.published(commander).seats.clone();
    let learner = seats.learners[0];
    let dead = *seats.voters.iter().find(|node| node.0 != commander).unwrap();
    cluster.crash(dead.0);
    cluster.run(9 * cluster.failure_timeout_ms());
    assert!(cluster.published(commander).seats.is_voter(dead), "not before ten failure timeouts");
    cluster.wait_for(2 * cluster.failure_timeout_ms() + 1_000, "the learner has replaced the voter", |cluster| {
        let seats = &cluster.published(commander).seats;
        seats.outgoing.is_empty() && seats.voters.contains(&learner) && seats.learners.contains(&dead)
    });
    assert!(cluster.has_logged(commander, EventKind::SeatsChanged, "has been unreachable for too long"));
    // The old voter returns as a learner, and there are still three voters.
    cluster.boot(dead.0);
    cluster.run(3_000);
    assert!(membership_is(&cluster, 3, 1));
    cluster.crash(commander);
    cluster.wait_commander();
}

#[test]
fn two_of_five_dead_voters_leave_three() {
    let mut cluster = Cluster::of(4, 5);
    let commander = cluster.commander().unwrap();
    let dead: Vec<u64> = (1..=5).filter(|node| *node != commander).take(2).collect();
    dead.iter().for_each(|node| cluster.crash(*node));
    cluster.wait_for(15 * cluster.failure_timeout_ms(), "three vote", |cluster| membership_is(cluster, 3, 2));
    // The three remaining voters tolerate another failure.
    let next = (1..=5).find(|node| *node != commander && !dead.contains(node)).unwrap();
    cluster.crash(next);
    cluster.change();
    // Dead voters are not demoted if that would leave fewer than three voters.
    cluster.run(20 * cluster.failure_timeout_ms());
    assert_eq!(cluster.published(commander).seats.voters.len(), 3);
    dead.iter().for_each(|node| cluster.boot(*node));
    cluster.boot(next);
    cluster.wait_for(10_000, "five vote again", |cluster| membership_is(cluster, 5, 0));
}

/// After scaling from 3 to 9 nodes and back to 3, the mesh can still replace a crashed commander.
#[test]
fn failover_works_after_scaling_up_and_down() {
    for (seed, graceful) in [(1, true), (2, false), (3, true), (4, false)] {
        let mut cluster = Cluster::of(seed, 9);
        for leaver in [9, 2, 7, 4, 5, 3] {
            if cluster.commander() == Some(leaver) {
                cluster.step(id(leaver), Input::StepDown { to: None });
                cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != leaver));
            }
            if !graceful {
                cluster.crash(leaver);
                cluster.wait_commander();
            }
            cluster.drop(leaver);
            if graceful {
                cluster.wait("the removed node exits", |cluster| cluster.nodes[&id(leaver)].ended.is_some());
                assert!(cluster.nodes[&id(leaver)].ended.as_ref().unwrap().contains("removed from the roster"));
            }
        }
        cluster.wait_for(10_000, "three vote, and there are no learners", |cluster| membership_is(cluster, 3, 0));
        cluster.run(500);
        let commander = cluster.commander().unwrap();
        cluster.crash(commander);
        let took = cluster.wait("a new commander", |cluster| cluster.commander().is_some());
        assert!(took < 1_500, "{took} ms");
        cluster.change();
    }
}

/// The next commander completes a removal and its membership change, at whatever point the old one crashes.
#[test]
fn a_removal_completes_whenever_the_commander_crashes() {
    for step in 0..40 {
        let mut cluster = Cluster::of(step, 4);
        let commander = cluster.commander().unwrap();
        let seats = cluster.published(commander).seats.clone();
        let leaver = seats.voters.iter().find(|node| node.0 != commander).unwrap().0;
        cluster.commit(&Command::Bury {
            node: id(leaver),
            incarnation: Incarnation(1),
            cause: Cause::Dropped(id(leaver)),
        });
        let commander = cluster.commander().unwrap();
        cluster.propose(commander, Command::Remove { node: id(leaver), cause: Cause::Dropped(id(leaver)) });
        let moment = cluster.now + step * 250_000;
        cluster.wait("the moment", |cluster| cluster.now >= moment);
        cluster.crash(commander);
        cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != commander));
        cluster.boot(commander);
        // In production, the new commander's `ownership` state machine would propose the removal again.
        cluster.commit(&Command::Remove { node: id(leaver), cause: Cause::Dropped(id(leaver)) });
        cluster.wait_for(10_000, "three vote, and there are no learners", |cluster| membership_is(cluster, 3, 0));
        let roster = cluster.published(cluster.commander().unwrap()).dictionary.roster.len();
        assert_eq!(roster, 3);
    }
}

/// An election is safe at any point of a joint-consensus change, because it needs both the old and the new majority.
#[test]
fn an_election_during_a_joint_change_is_safe() {
    for step in 0..40 {
        let mut cluster = Cluster::of(step, 3);
        let commander = cluster.commander().unwrap();
        for node in [4, 5] {
            cluster.add(node, Role::Drone);
            cluster.boot(node);
            cluster.propose(commander, Command::Admit(candidate(node, 1, Role::Drone)));
        }
        let moment = cluster.now + step * 5 * MS;
        cluster.wait("the moment", |cluster| cluster.now >= moment);
        for node in 1..=5 {
            cluster.step(id(node), Input::TimeOut);
        }
        if step % 2 == 0 {
            cluster.pause(commander);
            cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != commander));
            cluster.resume(commander);
        }
        for node in [4, 5] {
            cluster.commit(&Command::Admit(candidate(node, 1, Role::Drone)));
        }
        cluster.wait_for(20_000, "five vote", |cluster| membership_is(cluster, 5, 0));
    }
}

#[test]
fn one_of_two_voters_can_leave() {
    let mut cluster = Cluster::of(5, 2);
    let commander = cluster.commander().unwrap();
    let leaver = 3 - commander;
    let incarnation = Incarnation(1);
    cluster.commit(&Command::Bury { node: id(leaver), incarnation, cause: Cause::Dropped(id(leaver)) });
    cluster.commit(&Command::Remove { node: id(leaver), cause: Cause::Dropped(id(leaver)) });
    cluster.wait("the node exits", |cluster| cluster.nodes[&id(leaver)].ended.is_some());
    cluster.wait("one votes", |cluster| membership_is(cluster, 1, 0));
    cluster.change();
}

#[test]
fn a_commander_that_is_to_be_removed_hands_over_first() {
    let mut cluster = Cluster::of(6, 3);
    let old = cluster.commander().unwrap();
    let incarnation = Incarnation(1);
    cluster.commit(&Command::Bury { node: id(old), incarnation, cause: Cause::Dropped(id(old)) });
    let request = cluster.propose(old, Command::Remove { node: id(old), cause: Cause::Dropped(id(old)) });
    assert_eq!(cluster.outcome(old, request), Some(&Proposed::NotCommander));
    let took = cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != old));
    assert!(took < 100, "{took} ms");
    cluster.commit(&Command::Remove { node: id(old), cause: Cause::Dropped(id(old)) });
    cluster.wait("the node exits", |cluster| cluster.nodes[&id(old)].ended.is_some());
    cluster.wait("two vote", |cluster| membership_is(cluster, 2, 0));
    cluster.change();
}

#[test]
fn a_draining_commander_hands_over() {
    let mut cluster = Cluster::of(7, 4);
    let old = cluster.commander().unwrap();
    cluster.commit(&Command::Drain { node: id(old), drains: true });
    cluster.wait_for(2_000, "a new commander", |cluster| cluster.commander().is_some_and(|node| node != old));
    cluster.wait_for(3_000, "the learner has replaced the old commander", |cluster| {
        membership_is(cluster, 3, 1) && !cluster.published(cluster.commander().unwrap()).seats.is_voter(id(old))
    });
}

/// A node that has not learned of its removal keeps requesting votes, which must not change any other node's term.
#[test]
fn a_removed_node_that_keeps_running_disrupts_nothing() {
    let mut cluster = Cluster::of(8, 4);
    let commander = cluster.commander().unwrap();
    let leaver = (1..=4).find(|node| *node != commander).unwrap();
    cluster.partition(&[leaver]);
    cluster.drop(leaver);
    cluster.run(2_000);
    cluster.heal();
    let (commander, term) = (cluster.commander(), cluster.term());
    for _ in 0..60 {
        cluster.step(id(leaver), Input::TimeOut);
        cluster.run(1_000);
    }
    assert_eq!((cluster.commander(), cluster.term()), (commander, term));
    // The removed node cannot win even while there is no commander.
    cluster.crash(commander.unwrap());
    cluster.step(id(leaver), Input::TimeOut);
    assert_ne!(cluster.wait_commander(), leaver);
}

#[test]
fn the_number_of_voters_follows_the_setting() {
    let mut cluster = Cluster::of(9, 5);
    cluster.commit(&Command::Configure { key: "election.voters".into(), value: "3".into() });
    cluster.wait_for(3_000, "three vote", |cluster| membership_is(cluster, 3, 2));
    cluster.commit(&Command::Configure { key: "election.voters".into(), value: "5".into() });
    cluster.wait_for(3_000, "five vote", |cluster| membership_is(cluster, 5, 0));
}

#[test]
fn the_mesh_recovers_after_all_nodes_crash_at_once() {
    for seed in 0..10 {
        let mut cluster = Cluster::of(seed, 5);
        let version = cluster.change();
        let term = cluster.term();
        (1..=5).for_each(|node| cluster.crash(node));
        (1..=5).for_each(|node| cluster.boot(node));
        let commander = cluster.wait_commander();
        let published = cluster.published(commander);
        assert!(published.dictionary.version >= version && published.term.0 > term);
        assert_eq!(published.dictionary.roster.len(), 5);
        cluster.wait_for(5_000, "five vote", |cluster| membership_is(cluster, 5, 0));
    }
}
