//! Elections in which a journal write takes longer than the election timeout. Each lost term costs several writes.

use super::harness::*;
use crate::election::Input;

/// Three voters that reach each other, just after a change. Returns the commander and then the followers.
fn with_write_times(seed: u64, write_ms: [u64; 3]) -> (Cluster, [u64; 3]) {
    let mut cluster = Cluster::of(seed, 3);
    let commander = cluster.commander().unwrap();
    let nodes = [commander, commander % 3 + 1, (commander + 1) % 3 + 1];
    cluster.run(2_000);
    cluster.change();
    // Messages then keep their order, as on a connection.
    cluster.latency_us = 0;
    cluster.run(100 + seed * 37 % 800);
    for (node, ms) in nodes.into_iter().zip(write_ms) {
        cluster.set_reachable(node, &nodes);
        cluster.node(node).disk_ms = ms;
        cluster.node(node).is_disk_steady = true;
    }
    (cluster, nodes)
}

#[test]
fn the_first_election_after_a_crash_succeeds() {
    for write_ms in [[600; 3], [1, 1_200, 1], [1, 4_000, 1], [2_000; 3]] {
        for seed in 0..60 {
            let (mut cluster, [commander, ..]) = with_write_times(seed, write_ms);
            let term = cluster.term();
            cluster.crash(commander);
            let took = cluster.wait_for(60_000, "another commander", |cluster| cluster.commander().is_some());
            assert_eq!(cluster.term(), term + 1, "writes of {write_ms:?} ms, seed {seed}: elected after {took} ms");
        }
    }
}

#[test]
fn a_transfer_that_needs_the_vote_of_a_slow_commander_takes_one_term() {
    for seed in 0..20 {
        let (mut cluster, [commander, successor, third]) = with_write_times(seed, [1_200, 1, 1]);
        let term = cluster.term();
        cluster.crash(third);
        cluster.step(id(commander), Input::StepDown { to: Some(id(successor)) });
        cluster.wait("the successor is the commander", |cluster| cluster.commander() == Some(successor));
        assert_eq!(cluster.term(), term + 1, "seed {seed}");
    }
}
