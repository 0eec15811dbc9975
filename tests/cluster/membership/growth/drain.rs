//! A drain outlives the commander that began it.

use std::time::{Duration, Instant};

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::Value;

use super::load::{Load, Plan};
use super::{PATIENCE, assert_only_lost, is_even};
use crate::client::Reply;
use crate::mesh::{self, Mesh, until, until_every};
use crate::number_from_environment;

const NODES: usize = 5;

/// The interval for polling the drain's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[test]
#[ignore = "slow: make test-long"]
fn a_drain_continues_after_the_commander_is_killed_and_finishes_once() {
    let mut random = ChaCha8Rng::seed_from_u64(number_from_environment("KEYVAL_SEED", 1));
    for round in 1..=number_from_environment("KEYVAL_ROUNDS", 1) {
        eprintln!("round {round}: {}", drain_without_its_commander(random.gen_range(0.0..1.0)));
    }
}

/// Kills the commander when the fraction `part` of the drain is done. Returns a summary for the log.
fn drain_without_its_commander(part: f64) -> String {
    let mut mesh = Mesh::of(mesh::Plan::of(NODES - 1, 2));
    let addresses: Vec<String> = mesh.nodes.iter().map(|node| node.cluster.clone()).collect();
    let load = Load::fill(&addresses, Plan { keys: 2_000, rate: 500, value_bytes: 100, clients: 2, connections: 1 });
    load.begin();
    let leaver = mesh.add(0);
    until("the last node has its share", PATIENCE, || is_even(&mesh, 0, NODES));
    let (commander, _) = mesh.commander(&[0, 1, 2, 3]);
    let asked = (commander + 1) % (NODES - 1);
    let name = mesh.nodes[leaver].name.clone();
    let share = held(&mesh, asked, &name);
    let drained = mesh.ctl(asked, &["drain", &name]).expect("an answer");
    assert!(drained["error"].is_null(), "{drained}");
    let begun = Instant::now();
    until_every(POLL_INTERVAL, "the drain has progressed far enough", PATIENCE, || {
        held(&mesh, asked, &name) as f64 <= share as f64 * (1.0 - part)
    });
    let (after, left) = (begun.elapsed(), held(&mesh, asked, &name));
    mesh.kill(commander);
    until("the drained node has left", PATIENCE, || mesh.is_gone(leaver));
    let took = begun.elapsed();
    let summary = format!(
        "the commander was killed after {after:?}, when {left} of {share} ranges were left; drained after {took:?}"
    );
    assert_eq!(mesh.ended(leaver), Some(0), "the process exits cleanly");
    mesh.restart(commander);
    until("all others have their shares", PATIENCE, || {
        is_even(&mesh, asked, NODES - 1) && mesh.is_well(asked) && mesh.roster_size(asked) == Some(NODES - 1)
    });
    for node in (0..NODES).filter(|node| *node != leaver && *node != commander) {
        let ends = events(&mesh, node).into_iter().filter(|text| {
            text.contains(&name) && text.contains("is off the roster") && text.contains("has finished draining")
        });
        assert_eq!(ends.count(), 1, "the drain finishes once: {:#?}", events(&mesh, node));
    }
    assert_only_lost(&summary, &load.end());
    summary
}

/// The number of ranges that the node `name` holds, according to the node `at`.
fn held(mesh: &Mesh, at: usize, name: &str) -> u64 {
    let Ok(Reply::Bulk(text)) = mesh.ask(at, &["MESH", "NODES"]) else { panic!("no answer") };
    let roster: Value = serde_json::from_str(&text).expect("JSON");
    let its = roster["nodes"].as_array().into_iter().flatten().find(|node| node["name"] == name);
    its.and_then(|node| node["holds"].as_u64()).unwrap_or(0)
}

/// The texts of a node's events.
fn events(mesh: &Mesh, node: usize) -> Vec<String> {
    let Ok(Reply::Bulk(text)) = mesh.ask(node, &["MESH", "WATCH"]) else { panic!("no answer") };
    let watched: Value = serde_json::from_str(&text).expect("JSON");
    let text = |event: &Value| event["text"].as_str().expect("a text").to_owned();
    watched["events"].as_array().into_iter().flatten().map(text).collect()
}
