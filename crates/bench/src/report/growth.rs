//! The table of a mesh that grows.

use super::format::{label, short, table};
use super::newest;
use crate::results::{Growth, Results};

/// Empty if no run has this part.
pub(super) fn section(runs: &[Results]) -> String {
    let Some(run) = newest(runs, |run| !run.growth.is_empty()) else { return String::new() };
    let head = [
        "Nodes",
        "Chains",
        "`SET`, µs",
        "On the busiest",
        "Pipeline 16",
        "Idle node, % of a core",
        "`INFO`, in `GET`s",
    ];
    let row = |row: &Growth| {
        let mut cells = vec![format!("{}, {}", label(&row.peer, run), row.nodes), row.chains.to_string()];
        cells.extend([row.set_ns, row.busiest_set_ns, row.pipelined_set_ns].map(|ns| short(ns / 1e3)));
        cells.push(short(row.idle_share * 100.0));
        cells.push(row.info_ns.zip(row.get_ns).map_or("–".to_owned(), |(info, get)| short(info / get)));
        cells
    };
    let text = "The CPU of all nodes for a cluster client, with twelve connections a node. A node of Valkey is a primary and a replica.";
    format!("## A mesh that grows\n\n{text}\n\n{}", table(&head, run.growth.iter().map(row)))
}
