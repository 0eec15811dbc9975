//! Randomized runs with crashes, pauses, partitions, message loss, slow disks and roster changes, under the harness's safety checks.

use rand::Rng;

use super::harness::*;
use crate::election::{Input, Proposed};
use keyval_messages::election::{ElectionMessage, Entry, MembershipChange, MessageKind, Payload};
use keyval_messages::ownership::{Applied, Cause, Command, Role};
use keyval_types::{Incarnation, Term, Version};

/// Runs one random fault schedule. Every acknowledged change must survive, and the mesh must recover once the faults stop.
fn run_random_faults(seed: u64) {
    let mut cluster = Cluster::of(seed, 3 + seed % 3);
    cluster.loss = [0, 0, 20, 200][(seed % 4) as usize];
    let mut newest = Version(0);
    let mut pending: Vec<(u64, u64)> = Vec::new();
    let mut next_node = 20;
    for _ in 0..60 {
        let nodes: Vec<u64> = cluster.nodes.keys().map(|node| node.0).collect();
        let node = nodes[cluster.rng.gen_range(0..nodes.len())];
        let up = cluster.nodes[&id(node)].machine.is_some();
        match cluster.rng.gen_range(0..14) {
            0 | 1 if up => cluster.crash(node),
            0..=3 if !up && cluster.nodes[&id(node)].ended.is_none() => cluster.boot(node),
            2 => cluster.pause(node),
            3 | 4 => nodes.iter().for_each(|node| cluster.resume(*node)),
            5 => {
                let other = nodes[cluster.rng.gen_range(0..nodes.len())];
                cluster.cuts.insert((id(node), id(other)));
            }
            6 => cluster.partition(&[node]),
            7 => cluster.heal(),
            8 => cluster.node(node).disk_ms = [1, 10, 100, 1_000][cluster.rng.gen_range(0..4)],
            9 => cluster.node(node).drift = cluster.rng.gen_range(-50_000..=50_000),
            10 => cluster.step(id(node), Input::TimeOut),
            11 if nodes.len() < 9 => {
                next_node += 1;
                cluster.add(next_node, if next_node % 4 == 0 { Role::Witness } else { Role::Drone });
                cluster.boot(next_node);
            }
            12 if node != 1 => {
                if let Some(commander) = cluster.commander() {
                    let (incarnation, cause) = (Incarnation(1), Cause::Dropped(id(node)));
                    cluster.propose(commander, Command::Bury { node: id(node), incarnation, cause: cause.clone() });
                    cluster.propose(commander, Command::Remove { node: id(node), cause });
                }
            }
            _ => cluster.step(id(node), Input::StepDown { to: None }),
        }
        if let Some(commander) = cluster.commander() {
            let command = cluster.some_command();
            pending.push((commander, cluster.propose(commander, command)));
            cluster.confirm(commander);
            for (node, state) in cluster.nodes.iter().map(|(node, state)| (node.0, state.role)).collect::<Vec<_>>() {
                if node > 20 && !cluster.published(commander).dictionary.gone.contains_key(&id(node)) {
                    cluster.propose(commander, Command::Admit(candidate(node, 1, state)));
                }
            }
        }
        let span = cluster.rng.gen_range(1..1_500);
        cluster.run(span);
        for (node, request) in &pending {
            if let Some(Proposed::Applied(Applied::Changed(version))) = cluster.outcome(*node, *request) {
                newest = newest.max(*version);
            }
        }
    }
    cluster.heal();
    cluster.loss = 0;
    for node in cluster.nodes.keys().map(|node| node.0).collect::<Vec<_>>() {
        cluster.node(node).disk_ms = 1;
        if cluster.nodes[&id(node)].machine.is_none() && cluster.nodes[&id(node)].ended.is_none() {
            cluster.boot(node);
        }
        cluster.resume(node);
    }
    cluster.wait_for(60_000, "a commander", |cluster| cluster.commander().is_some());
    let last = cluster.change();
    assert!(last > newest, "seed {seed}: {newest} was acknowledged, {last} is newest");
    cluster.wait_for(60_000, "all roster members have the change", |cluster| {
        let Some(commander) = cluster.commander() else { return false };
        let roster = &cluster.published(commander).dictionary.roster;
        roster.keys().all(|node| {
            cluster.nodes[node].published.as_ref().is_some_and(|published| published.dictionary.version >= last)
        })
    });
}

/// The seeds to run. `ELECTION_SEEDS=A..B` overrides the default range.
fn seeds(usual: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let requested = std::env::var("ELECTION_SEEDS").ok().and_then(|range| {
        let (from, to) = range.split_once("..")?;
        Some(from.parse().ok()?..to.parse().ok()?)
    });
    requested.unwrap_or(usual)
}

#[test]
fn acknowledged_changes_survive_random_faults() {
    seeds(0..60).for_each(run_random_faults);
}

/// A faulty peer sends random messages with plausible numbers, and no node panics. A node may exit with an error, because it cannot tell
/// whether the commander or its own disk is at fault.
#[test]
fn random_messages_from_a_peer_cause_no_panic() {
    use MessageKind::*;
    let kinds = [
        Append,
        AppendResponse,
        RequestVote,
        RequestVoteResponse,
        RequestPreVote,
        RequestPreVoteResponse,
        Snapshot,
        Heartbeat,
        HeartbeatResponse,
        TimeoutNow,
    ];
    let (mut received, mut ends) = (0, 0);
    for seed in seeds(0..60) {
        let mut cluster = Cluster::of(seed, 3);
        // Turn off the harness's checks that nodes agree: forged messages can make them disagree, and this test only looks for
        // panics.
        cluster.has_forged_messages = true;
        let real = cluster.nodes[&id(1)].disk.snapshot.clone().unwrap();
        for _ in 0..300 {
            let term = cluster.term();
            let near = |rng: &mut rand_chacha::ChaCha8Rng, about: u64| match rng.gen_range(0..20) {
                0 => u64::MAX - rng.gen_range(0..2),
                1 => 0,
                2 => 1 << rng.gen_range(0..64),
                _ => (about + rng.gen_range(0..4)).saturating_sub(2),
            };
            let rng = &mut cluster.rng;
            let (index, now) = (near(rng, 20), near(rng, term));
            let mut at = if rng.gen_bool(0.8) { index } else { near(rng, 20) };
            let entry = |rng: &mut rand_chacha::ChaCha8Rng, at: u64| Entry {
                index: at,
                term: Term(near(rng, term)),
                payload: match rng.gen_range(0..3) {
                    0 => Payload::Empty,
                    1 => Payload::Command(vec![0xff; rng.gen_range(0..4)]),
                    _ => Payload::Seats(MembershipChange {
                        gone: vec![id(rng.gen_range(0..4))],
                        ..MembershipChange::default()
                    }),
                },
            };
            let count = rng.gen_range(0..4);
            let entries = (0..count).map(|_| {
                at = at.saturating_add(1);
                entry(rng, at)
            });
            let entries = entries.collect();
            let mut snapshot = real.clone();
            (snapshot.index, snapshot.term) = (near(rng, 20), Term(near(rng, term)));
            if rng.gen_bool(0.3) {
                snapshot.seats.learners = vec![id(rng.gen_range(0..4)), id(rng.gen_range(0..4))];
            }
            let kind = kinds[rng.gen_range(0..kinds.len())];
            let message = ElectionMessage {
                kind,
                term: Term(now),
                log_term: near(rng, term),
                index,
                entries: if kind == Append || rng.gen_bool(0.1) { entries } else { vec![] },
                commit: near(rng, 20),
                commit_term: near(rng, term),
                snapshot: (kind == Snapshot || rng.gen_bool(0.05)).then(|| Box::new(snapshot)),
                reject: rng.gen_bool(0.5),
                reject_hint: near(rng, 20),
                context: vec![0; rng.gen_range(0..9) * 8],
                priority: rng.gen_range(-3..9),
            };
            let (from, to) = (rng.gen_range(0..5), rng.gen_range(1..=3));
            let span = rng.gen_range(0..30);
            cluster.step(id(to), Input::Peer { from: id(from), message });
            cluster.run(span);
            received += 1;
            for node in 1..=3 {
                if cluster.node(node).ended.take().is_some() || cluster.node(node).machine.is_none() {
                    ends += 1;
                    cluster.boot(node);
                }
            }
        }
    }
    assert!(ends * 10 < received, "{received} messages, {ends} exits");
}
