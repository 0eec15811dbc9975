//! A mesh that still has a node of 0.2.0 fails over as 0.2.0 does: a write may get an error, and the error is true.

use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use super::crowd::{self, Connection, Failures, Worker, describe};
use super::{NODES, PATIENCE, default_plan, faults};
use crate::mesh::{Mesh, binary};
use crate::releases::V0_2;

const CLIENTS: usize = 24;
const KEYS: usize = 20;

/// Increments its counters in pipelines, and tolerates the errors of a failover.
struct Counter {
    connection: Connection,
    /// Each key, and the values that the replies so far allow it to have.
    bounds: Vec<(String, RangeInclusive<usize>)>,
}

impl Worker for Counter {
    fn round(&mut self) -> Result<(), Failures> {
        let lines: Vec<String> = self.bounds.iter().map(|(key, _)| format!("INCR {key}")).collect();
        self.connection.send(&lines)?;
        for (line, (_, bounds)) in lines.iter().zip(&mut self.bounds) {
            let reply = self.connection.receive()?;
            match (reply.parse::<usize>(), reply.split(' ').next()) {
                (Ok(value), _) if value > 0 && bounds.contains(&(value - 1)) => *bounds = value..=value,
                (_, Some("-UNCERTAIN")) => *bounds = *bounds.start()..=*bounds.end() + 1,
                (_, Some("-TRYAGAIN" | "-CLUSTERDOWN")) => {}
                _ => return Err(vec![describe(line, &reply, &format!("one more than {bounds:?}"))]),
            }
        }
        Ok(())
    }
}

/// The clients use an old and a new node. The third node runs the build `third`, and is killed.
fn count_through_a_kill(third: PathBuf) {
    let mut mesh = Mesh::without_nodes(default_plan().with("KEYVAL__MESH__RANGES", "64"));
    for build in [V0_2.binary(), binary().into(), third] {
        mesh.binary = build;
        mesh.add(0);
    }
    mesh.until_well(0, NODES, PATIENCE);
    mesh.until_settled(0, PATIENCE);
    let counter = |number: usize| Counter {
        connection: Connection::open(&mesh, number % 2, 0),
        bounds: (0..KEYS).map(|key| (format!("counter:{number}:{key}"), 0..=0)).collect(),
    };
    let mut counters: Vec<Counter> = (0..CLIENTS).map(counter).collect();
    crowd::run(&mut counters, |progress| {
        faults::kill_and_restart(&mut mesh, 2, progress);
        faults::until_repaired(&mesh);
    });

    let is_known = |(_, bounds): &(String, RangeInclusive<usize>)| bounds.start() == bounds.end();
    assert!(counters.iter().flat_map(|counter| &counter.bounds).all(is_known), "the last round has no UNCERTAIN");
    assert_eq!(mesh.ctl(1, &["status"]).expect("a status")["feature_level"]["committed"], V0_2.level.0);
    for node in &mesh.nodes {
        // A node closes the connection on which it cannot decode a frame, and warns of that.
        let log = fs::read_to_string(&node.log).expect("a log");
        assert_eq!(log.lines().find(|line| line.contains("peer connection closed")), None, "{}", node.name);
    }
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_kill_in_a_mesh_with_nodes_of_0_2_0_loses_and_repeats_no_write() {
    count_through_a_kill(V0_2.binary());
    count_through_a_kill(binary().into());
}
