//! The table of the search part.

use super::format::{plain, short, spread, table};
use super::newest_with;
use crate::results::{Case, Results};
use crate::search::PART;

const HEADING: &str = "## Search\n\nOne node with one worker. The first index has hashes with 41 words each, and the second short passages with vectors.\n\n";

/// Empty if none of `runs` has this part.
pub(super) fn section(runs: &[Results]) -> String {
    let Some(run) = newest_with(runs, PART) else { return String::new() };
    let head = ["Command", "keyval, µs of CPU", "CPU, keyval / Redis", "Recall of keyval", "Recall of Redis"];
    format!("{HEADING}{}", table(&head, run.cases_of(PART).filter_map(|case| row(run, case))))
}

fn row(run: &Results, case: &Case) -> Option<Vec<String>> {
    let microseconds = case.peers.get("keyval")?.cpu_ns.median / 1e3;
    let ratio = case.ratios.get("redis").map(|ratios| spread(&ratios.cpu)).unwrap_or_default();
    let recall = |peer: &str| {
        let recall = run.recalls.iter().find(|recall| recall.what == case.what && recall.peer == peer);
        recall.map(|recall| format!("{:.2}", recall.share)).unwrap_or_default()
    };
    Some(vec![plain(&case.what), short(microseconds), ratio, recall("keyval"), recall("redis")])
}
