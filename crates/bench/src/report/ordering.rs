//! The table of the ordering part.

use super::format::{plain, short, spread, table};
use super::newest_with;
use crate::ordering::{PART, SLOT};
use crate::results::{Case, Results};

const HEADING: &str = "## Order in a pipeline\n\nOne connection pipelines pairs of `HSET` and `LPUSH`, with `client.ordering` set to `causal` and to `slot`.\n\n";

/// Empty if none of `runs` has this part.
pub(super) fn section(runs: &[Results]) -> String {
    let Some(run) = newest_with(runs, PART) else { return String::new() };
    let head = ["Load", "Pairs in a pipeline", "Causal, pairs per s", "Slot, pairs per s", "Rate, causal / slot"];
    format!("{HEADING}{}", table(&head, run.cases_of(PART).filter_map(row)))
}

fn row(case: &Case) -> Option<Vec<String>> {
    let rate = |server: &str| case.peers.get(server).map(|figures| short(figures.rate.median));
    let ratio = spread(&case.ratios.get(SLOT)?.rate);
    Some(vec![plain(&case.what), case.pipeline.to_string(), rate("keyval")?, rate(SLOT)?, ratio])
}
