//! Ten pitfalls of raft-rs, each with a test of the rule that avoids it.

use std::sync::{Arc, Mutex};

use raft::Storage;

use super::harness::*;
use crate::election::storage::RaftStorage;
use crate::election::{Input, Proposed, logging};
use keyval_messages::election::{MembershipChange, MessageKind};
use keyval_messages::ownership::Role;

/// Rule 1: raft-rs would draw its election timeout from the process's global random source, so a seeded timer replaces it.
#[test]
fn rule_1_the_same_seed_gives_the_same_run() {
    let run = |seed| {
        let mut cluster = Cluster::of(seed, 5);
        cluster.loss = 50;
        let mut trace = Vec::new();
        for _ in 0..6 {
            if let Some(commander) = cluster.commander() {
                cluster.crash(commander);
                cluster.run(1_500);
                cluster.boot(commander);
            }
            cluster.run(1_500);
            trace.push((cluster.commander(), cluster.term(), cluster.sent, cluster.wakes));
        }
        trace
    };
    assert_eq!(run(11), run(11));
    assert_ne!(run(11), run(12));
    // A test can choose the winner of an election by forcing that node's timeout.
    let mut cluster = Cluster::of(13, 3);
    let old = cluster.commander().unwrap();
    let chosen = (1..=3).find(|node| *node != old).unwrap();
    cluster.crash(old);
    cluster.run(cluster.failure_timeout_ms() - 20);
    cluster.step(id(chosen), Input::TimeOut);
    cluster.run(40);
    cluster.step(id(chosen), Input::TimeOut);
    cluster.run(20);
    assert_eq!(cluster.commander(), Some(chosen));
}

/// Rule 2: A receiver ignores a snapshot whose membership does not include it, and raft-rs would not send another.
#[test]
fn rule_2_a_snapshot_names_its_receiver() {
    let cluster = Cluster::of(1, 3);
    let storage = RaftStorage::new(cluster.nodes[&id(1)].disk.clone()).unwrap();
    // In the founder's first snapshot, the founder is the only member.
    assert!(storage.snapshot(0, 1).is_ok());
    for non_member in [2, 3, 9] {
        let unavailable = raft::Error::Store(raft::StorageError::SnapshotTemporarilyUnavailable);
        assert_eq!(storage.snapshot(0, non_member).unwrap_err(), unavailable);
    }
    assert!(storage.snapshot(1_000, 1).is_err());
}

/// Rule 3: raft-rs never resends a lost snapshot, so the leader must time it out.
#[test]
fn rule_3_a_lost_snapshot_is_sent_again() {
    let mut cluster = Cluster::of(2, 3);
    let left = Arc::new(Mutex::new(3));
    let losses = left.clone();
    cluster.filter = Box::new(move |_, _, message| {
        let mut left = losses.lock().unwrap();
        let lose = message.kind == MessageKind::Snapshot && *left > 0;
        *left -= u32::from(lose);
        !lose
    });
    cluster.join(4, Role::Drone);
    cluster.wait_for(15_000, "it has the dictionary", |cluster| cluster.nodes[&id(4)].published.is_some());
    assert_eq!(*left.lock().unwrap(), 0);
}

/// Rule 4: A node must not publish a received snapshot, or process any message, until the snapshot is durable.
#[test]
fn rule_4_a_received_snapshot_is_not_used_until_it_is_durable() {
    let mut cluster = Cluster::of(3, 3);
    cluster.add(4, Role::Drone);
    cluster.node(4).disk_ms = 1_500;
    cluster.boot(4);
    let commander = cluster.commander().unwrap();
    cluster.propose(commander, keyval_messages::ownership::Command::Admit(candidate(4, 1, Role::Drone)));
    for _ in 0..40 {
        let command = cluster.some_command();
        cluster.propose(commander, command);
        cluster.run(50);
        let disk_has = cluster.nodes[&id(4)].disk.snapshot.is_some();
        let published = cluster.nodes[&id(4)].published.is_some();
        assert!(disk_has || !published, "published before it is durable");
        cluster.step(id(4), Input::Timer);
        cluster.step(id(4), Input::TimeOut);
    }
    cluster.node(4).disk_ms = 1;
    let version = cluster.change();
    cluster.wait("the new node has caught up", |cluster| {
        cluster.nodes[&id(4)].published.as_ref().is_some_and(|published| published.dictionary.version >= version)
    });
}

/// Rule 5: raft-rs would let a leader that is no longer a voter keep leading, and then panic.
#[test]
fn rule_5_a_removed_commander_steps_down() {
    let mut cluster = Cluster::of(4, 3);
    let commander = cluster.commander().unwrap();
    let change = MembershipChange { gone: vec![id(commander)], ..MembershipChange::default() };
    cluster.node(commander).machine.as_mut().unwrap().propose_membership_change(&change);
    cluster.step(id(commander), Input::Timer);
    cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != commander));
    assert!(!cluster.published(commander).commanding);
    // The node is still on the roster, so it becomes a voter again.
    cluster.wait("the node votes again", |cluster| {
        cluster.commander().is_some_and(|node| cluster.published(node).seats.is_voter(id(commander)))
    });
    cluster.change();
}

/// Rule 6: raft-rs silently drops ReadIndex requests before the first commit of a term, and when the leader changes.
#[test]
fn rule_6_every_confirmation_request_is_answered() {
    let mut cluster = Cluster::of(5, 3);
    let old = cluster.commander().unwrap();
    let follower = (1..=3).find(|node| *node != old).unwrap();
    let ask = cluster.confirm(follower);
    assert!(cluster.again.contains(&(id(follower), ask)), "it does not command");
    // All appends are dropped, so the new leader cannot commit anything in its term.
    cluster.crash(old);
    cluster.filter = Box::new(|_, _, message| message.kind != MessageKind::Append);
    cluster.wait("somebody leads", |cluster| {
        (1..=3).any(|node| node != old && cluster.published(node).commander == Some(id(node)))
    });
    let leader = (1..=3).find(|node| *node != old && cluster.published(*node).commander == Some(id(*node))).unwrap();
    let ask = cluster.confirm(leader);
    assert!(cluster.again.contains(&(id(leader), ask)), "nothing of its term is committed");
    cluster.filter = Box::new(|_, _, _| true);
    let commander = cluster.wait_commander();
    // A ReadIndex request whose heartbeats are lost fails after the failure timeout.
    cluster.filter = Box::new(|_, _, message| message.context.is_empty());
    let ask = cluster.confirm(commander);
    let took = cluster.wait("answered", |cluster| cluster.again.contains(&(id(commander), ask)));
    assert!(took <= 2 * cluster.failure_timeout_ms(), "{took} ms");
}

/// Rule 7: A joint-consensus change is completed by an empty entry. Growing to five voters goes through such a change.
#[test]
fn rule_7_a_joint_change_is_completed() {
    let cluster = Cluster::of(6, 5);
    let commander = cluster.commander().unwrap();
    let events = &cluster.nodes[&id(commander)].notes;
    let texts: Vec<&str> = events.iter().map(|event| event.text.as_str()).collect();
    assert!(texts.iter().any(|text| text.contains("outgoing voters")), "{texts:#?}");
    assert!(texts.iter().any(|text| text.ends_with("the change is complete")), "{texts:#?}");
    assert!(cluster.published(commander).seats.outgoing.is_empty());
}

/// Rule 8: A deposed commander must report its pending proposals as unknown, since they may still be committed. No reply is given twice
/// or to the wrong proposal.
#[test]
fn rule_8_an_unknown_outcome_is_never_reported_as_failed() {
    let (mut committed, mut lost) = (0, 0);
    for seed in 0..40 {
        let mut cluster = Cluster::of(seed, 3);
        let old = cluster.commander().unwrap();
        let command = cluster.some_command();
        let before = cluster.published(old).dictionary.version;
        // Depending on the seed, the proposal does or does not reach a follower before the partition.
        cluster.latency_us = 4_000;
        let request = cluster.propose(old, command);
        cluster.run(seed % 8 / 2);
        cluster.partition(&[old]);
        cluster.wait("answered", |cluster| cluster.outcome(old, request).is_some());
        match cluster.outcome(old, request) {
            Some(Proposed::Unknown) => {}
            Some(Proposed::Applied(_)) => continue,
            other => panic!("{other:?}"),
        }
        cluster.wait("a new commander", |cluster| cluster.commander().is_some_and(|node| node != old));
        let new = cluster.commander().unwrap();
        if cluster.published(new).dictionary.version > before { committed += 1 } else { lost += 1 }
    }
    assert!(committed > 0 && lost > 0, "committed {committed}, lost {lost}: both must occur among unknown outcomes");
}

/// Rule 9: A broken invariant ends the process. Here a follower restarts from a disk that lacks entries which it had acknowledged.
#[test]
fn rule_9_losing_acknowledged_entries_ends_the_process() {
    let mut cluster = Cluster::of(7, 3);
    let commander = cluster.commander().unwrap();
    let follower = (1..=3).find(|node| *node != commander).unwrap();
    for _ in 0..5 {
        cluster.change();
    }
    cluster.run(300);
    let old_copy = cluster.nodes[&id(follower)].disk.clone();
    for _ in 0..5 {
        cluster.change();
    }
    cluster.run(300);
    cluster.crash(follower);
    cluster.node(follower).disk = old_copy;
    cluster.boot(follower);
    cluster.wait("the node exits", |cluster| cluster.nodes[&id(follower)].ended.is_some());
    let reason = cluster.nodes[&id(follower)].ended.clone().unwrap();
    assert!(reason.contains("older copy"), "{reason}");
    cluster.change();
}

/// Rule 10: raft-rs logs verbosely through slog. Its lines must reach `tracing`, and cost nothing when their level is disabled.
#[test]
fn rule_10_raft_rs_logs_to_tracing_and_skips_disabled_levels() {
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);
    impl std::io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    struct Never;
    impl std::fmt::Display for Never {
        fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            panic!("formatted although the level is disabled")
        }
    }
    // With a single subscriber in the process, `tracing` caches whether a call site is enabled from the first thread that reaches it, which
    // may belong to another test. With a second subscriber registered, it consults both.
    let disabled = tracing_subscriber::fmt().with_max_level(tracing::level_filters::LevelFilter::OFF).finish();
    let _disabled = tracing::Dispatch::new(disabled);
    let lines = Lines::default();
    let target = lines.clone();
    let subscriber =
        tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).with_writer(move || target.clone()).finish();
    tracing::subscriber::with_default(subscriber, || {
        let logger = logging::logger();
        slog::info!(logger, "became follower at term {}", 3; "from" => 5);
        slog::trace!(logger, "{}", Never);
    });
    let lines = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    assert!(lines.contains("DEBUG") && lines.contains("became follower at term 3, from: 5"), "{lines}");
}
