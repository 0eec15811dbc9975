//! A node is lost while clients write: writes pause only briefly, and no acknowledged write is lost.

use std::time::Duration;

use crate::mesh::{Mesh, Plan};
use crate::rounds;
use crate::support::checked_load::CheckedLoad;

const KEYS: usize = 24;

/// The longest write outage that a loss may cause, except in one round of twenty.
const LIMIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Killed,
    Paused,
}

#[test]
#[ignore = "alone: make test-long"]
fn a_killed_commander_delays_writes_for_at_most_a_second() {
    lose("the commander is killed", Fault::Killed, 0)
}

#[test]
#[ignore = "alone: make test-long"]
fn a_killed_drone_delays_writes_for_at_most_a_second() {
    lose("a drone is killed", Fault::Killed, 2)
}

#[test]
#[ignore = "alone: make test-long"]
fn a_paused_commander_delays_writes_for_at_most_a_second() {
    lose("the commander is paused", Fault::Paused, 0)
}

#[test]
#[ignore = "alone: make test-long"]
fn a_paused_drone_delays_writes_for_at_most_a_second() {
    lose("a drone is paused", Fault::Paused, 2)
}

/// In each round, kills or pauses one of five nodes (two replicas). The victim is `behind` positions after the commander.
fn lose(what: &str, fault: Fault, behind: usize) {
    let mut mesh = Mesh::of(Plan::of(5, 2));
    let all: Vec<usize> = (0..5).collect();
    let rounds = rounds(1);
    let mut gaps = Vec::new();
    for round in 0..rounds {
        mesh.until_well(0, 5, Duration::from_secs(60));
        mesh.until_settled(0, Duration::from_secs(60));
        let victim = (mesh.commander(&all).0 + behind) % 5;
        let load = CheckedLoad::start(&mesh, KEYS);
        let at = load.now();
        match fault {
            Fault::Killed => mesh.kill(victim),
            Fault::Paused => mesh.pause(victim),
        }
        load.until_written_after(at + LIMIT);
        match fault {
            Fault::Killed => mesh.restart(victim),
            Fault::Paused => mesh.resume(victim),
        }
        // The returning node could cause an outage too.
        load.until_written_after(load.now() + LIMIT);
        let account = load.finish();
        let gap = account.longest_gap(at);
        eprintln!("{what}, round {round}: lost at {at}, longest gap {gap}; {}", account.counts());
        if gap.length() > LIMIT {
            eprintln!("{}", account.describe_gap(&gap));
            mesh.tell_warnings();
        }
        account.check();
        gaps.push(gap.length());
    }
    report(what, gaps, rounds.div_ceil(20));
}

fn report(what: &str, mut gaps: Vec<Duration>, max_late: usize) {
    gaps.sort();
    let late = gaps.iter().filter(|gap| **gap > LIMIT).count();
    let (median, longest) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    eprintln!("{what}: {} rounds, median {median:?}, longest {longest:?}, {late} over {LIMIT:?}", gaps.len());
    assert!(late <= max_late, "{what}: {late} of {} over {LIMIT:?}: {gaps:?}", gaps.len());
}
