//! The summary of the everyday workloads. Their full table is too long for the manual, and is in the results file.

use super::cross_range::{cpu, cpu_ratio};
use super::format::{label, plain, short, table};
use super::newest_with;
use crate::breadth::{GROWN_PART, PART, mean_ratio};
use crate::results::{Case, Results};

/// The number of cases in the table.
const SHOWN: usize = 6;

/// Empty if no run has this part.
pub(super) fn section(runs: &[Results]) -> String {
    let text = of_part(runs, PART, "a packed mesh") + &of_part(runs, GROWN_PART, "a mesh that has grown to six nodes");
    if text.is_empty() { text } else { format!("## Everyday work\n\n{text}") }
}

fn of_part(runs: &[Results], part: &str, mesh: &str) -> String {
    let Some(run) = newest_with(runs, part) else { return String::new() };
    let valkey = label("valkey", run);
    let mut cases: Vec<&Case> = run.cases_of(part).collect();
    let ratio = |case: &Case| case.ratios.get("valkey").map_or(0.0, |ratios| ratios.cpu.median);
    cases.sort_by(|one, other| ratio(other).total_cmp(&ratio(one)));
    let mean = mean_ratio(&cases, "valkey").map_or(String::new(), |mean| {
        format!(
            "In the geometric mean of {} workloads, {mesh} takes {} times the CPU of {valkey}. ",
            cases.len(),
            short(mean)
        )
    });
    let head = ["Workload", "keyval, µs of CPU", &format!("{valkey}, µs of CPU"), "CPU, keyval / Valkey"];
    let row =
        |case: &&Case| vec![plain(&case.what), cpu(case, "keyval"), cpu(case, "valkey"), cpu_ratio(case, "valkey")];
    format!("{mean}These cost the most:\n\n{}", table(&head, cases.iter().take(SHOWN).map(row)))
}
