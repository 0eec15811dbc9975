//! The table of the ordering part.

use super::format::{plain, spread, table};
use super::newest_with;
use crate::ordering::{CAUSAL, PART};
use crate::results::{Case, Results};

const HEADING: &str =
    "## Order in a pipeline\n\nThe same pipelines run with `client.ordering` set to `strict` and to `causal`.\n\n";

/// Empty if none of `runs` has this part.
pub(super) fn section(runs: &[Results]) -> String {
    let Some(run) = newest_with(runs, PART) else { return String::new() };
    let head = ["Load", "Pipeline", "Connections", "CPU, strict / causal", "Rate, strict / causal"];
    format!("{HEADING}{}", table(&head, run.cases_of(PART).filter_map(row)))
}

fn row(case: &Case) -> Option<Vec<String>> {
    let ratios = case.ratios.get(CAUSAL)?;
    let shape = [case.pipeline, case.connections].map(|number| number.to_string());
    Some([plain(&case.what)].into_iter().chain(shape).chain([spread(&ratios.cpu), spread(&ratios.rate)]).collect())
}
