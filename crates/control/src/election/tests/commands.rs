//! Proposals, confirmations of leadership, and log compaction.

use super::harness::*;
use crate::election::{Input, Proposed};
use keyval_messages::election::MessageKind;
use keyval_messages::ownership::Applied;

#[test]
fn committed_changes_survive_a_commander_crash() {
    for seed in 0..30 {
        let mut cluster = Cluster::of(seed, 3);
        let version = cluster.change();
        let commander = cluster.commander().unwrap();
        cluster.crash(commander);
        let new = cluster.wait_commander();
        assert!(cluster.published(new).dictionary.version >= version, "seed {seed}");
    }
}

#[test]
fn a_partitioned_follower_refuses_proposals() {
    let mut cluster = Cluster::of(2, 3);
    let commander = cluster.commander().unwrap();
    let loser = (1..=3).find(|node| *node != commander).unwrap();
    let before = cluster.published(loser).dictionary.clone();
    cluster.partition(&[loser]);
    cluster.run(3_000);
    let command = cluster.some_command();
    let request = cluster.propose(loser, command);
    assert_eq!(cluster.outcome(loser, request), Some(&Proposed::NotCommander));
    assert_eq!(cluster.published(loser).dictionary, before);
}

#[test]
fn concurrent_proposals_are_applied_in_order() {
    let mut cluster = Cluster::of(3, 3);
    let commander = cluster.commander().unwrap();
    let before = cluster.published(commander).dictionary.version.0;
    let requests: Vec<u64> = (0..200)
        .map(|_| {
            let command = cluster.some_command();
            cluster.propose(commander, command)
        })
        .collect();
    cluster
        .wait("all applied", |cluster| requests.iter().all(|request| cluster.outcome(commander, *request).is_some()));
    for (place, request) in requests.iter().enumerate() {
        let Some(Proposed::Applied(Applied::Changed(version))) = cluster.outcome(commander, *request) else {
            panic!("{:?}", cluster.outcome(commander, *request))
        };
        assert_eq!(version.0, before + 1 + place as u64);
    }
}

#[test]
fn a_flood_of_proposals_is_bounded() {
    let mut cluster = Cluster::of(3, 3);
    let commander = cluster.commander().unwrap();
    let others: Vec<u64> = (1..=3).filter(|node| *node != commander).collect();
    cluster.partition(&[commander]);
    let mut refused = 0;
    for _ in 0..12 {
        let mut big = candidate(1, 1, keyval_messages::ownership::Role::Drone);
        big.zone = "z".repeat(1 << 20);
        let request = cluster.propose(commander, keyval_messages::ownership::Command::Admit(big));
        refused += u32::from(cluster.outcome(commander, request) == Some(&Proposed::NotCommander));
    }
    assert!(refused >= 3, "{refused}");
    cluster.heal();
    let _ = others;
    cluster.wait_commander();
    cluster.change();
}

#[test]
fn confirmations_share_rounds_and_report_the_version() {
    let mut cluster = Cluster::of(4, 5);
    let commander = cluster.commander().unwrap();
    let version = cluster.change();
    let sent = cluster.sent;
    let asks: Vec<u64> = (0..100).map(|_| cluster.confirm(commander)).collect();
    let took = cluster
        .wait("all confirmed", |cluster| asks.iter().all(|ask| cluster.confirmed.contains_key(&(id(commander), *ask))));
    assert!(took <= 60, "{took} ms");
    assert!(asks.iter().all(|ask| cluster.confirmed[&(id(commander), *ask)] >= version));
    assert!(cluster.sent - sent <= 40, "{} messages", cluster.sent - sent);
}

#[test]
fn a_sole_voter_confirms_at_once() {
    let mut cluster = Cluster::new(5);
    cluster.wait_commander();
    let ask = cluster.confirm(1);
    assert!(cluster.confirmed.contains_key(&(id(1), ask)));
}

#[test]
fn a_deposed_commander_confirms_nothing() {
    for seed in 0..10 {
        let mut cluster = Cluster::of(seed, 3);
        let old = cluster.commander().unwrap();
        cluster.partition(&[old]);
        let ask = cluster.confirm(old);
        cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != old));
        cluster.change();
        cluster.wait("the confirmation fails", |cluster| cluster.again.contains(&(id(old), ask)));
        assert!(!cluster.confirmed.contains_key(&(id(old), ask)));
    }
}

/// A ReadIndex round in flight must not answer a later request, because the leadership that it proves may have ended in between.
#[test]
fn a_round_does_not_answer_requests_made_after_it_started() {
    let mut cluster = Cluster::of(5, 3);
    cluster.latency_us = 20_000;
    let commander = cluster.commander().unwrap();
    let first = cluster.confirm(commander);
    // The followers have responded, and their responses are still in flight.
    cluster.run(22);
    cluster.filter = Box::new(|_, _, _| false);
    let second = cluster.confirm(commander);
    cluster.wait("the second is answered", |cluster| cluster.again.contains(&(id(commander), second)));
    assert!(cluster.confirmed.contains_key(&(id(commander), first)));
}

#[test]
fn commits_are_written_without_a_sync_of_their_own() {
    let mut cluster = Cluster::of(6, 3);
    let commander = cluster.commander().unwrap();
    cluster.run(1_000);
    let follower = (1..=3).find(|node| *node != commander).unwrap();
    let before = cluster.nodes[&id(follower)].disk.hard.commit;
    cluster.change();
    cluster.run(1_000);
    // The commit index is still written after a failure timeout, so that a restarted node recovers most of its applied state.
    assert!(cluster.nodes[&id(follower)].disk.hard.commit > before);
    cluster.step(id(follower), Input::Timer);
}

#[test]
fn a_long_log_is_compacted_and_a_new_node_catches_up_by_snapshot() {
    let mut cluster = Cluster::of(7, 3);
    let commander = cluster.commander().unwrap();
    for _ in 0..12 {
        let requests: Vec<u64> = (0..100)
            .map(|_| {
                let command = cluster.some_command();
                cluster.propose(commander, command)
            })
            .collect();
        cluster
            .wait("applied", |cluster| requests.iter().all(|request| cluster.outcome(commander, *request).is_some()));
    }
    cluster.run(500);
    for node in 1..=3 {
        let disk = &cluster.nodes[&id(node)].disk;
        assert!(disk.snapshot.as_ref().unwrap().index > 1_000, "{:?}", disk.snapshot);
        assert!(disk.entries.len() < 400, "{}", disk.entries.len());
    }
    let snapshots = std::rc::Rc::new(std::cell::Cell::new(0));
    let seen = snapshots.clone();
    cluster.filter = Box::new(move |_, _, message| {
        seen.set(seen.get() + u32::from(message.kind == MessageKind::Snapshot));
        true
    });
    cluster.join(4, keyval_messages::ownership::Role::Drone);
    let version = cluster.change();
    cluster.wait("the new node has caught up", |cluster| {
        cluster.nodes[&id(4)].published.as_ref().is_some_and(|published| published.dictionary.version == version)
    });
    assert_eq!(snapshots.get(), 1);
    // A restarted node recovers the state from its own disk.
    cluster.crash(2);
    cluster.boot(2);
    assert!(cluster.published(2).dictionary.version.0 + 200 > version.0);
}
