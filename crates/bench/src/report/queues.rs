//! The table of the job queues.

use super::cross_range::{ABSENT, cell, cpu, cpu_ratio};
use super::format::{label, plain, short, spread, table};
use super::{NOT_MEASURED, newest_with};
use crate::queues::PART;
use crate::results::{Case, Results};

const HEADING: &str = "## Job queues\n\n";

const SETUP: &str = "One producer and one worker of each library, on the default URL: database 0, through one client port of three \
nodes with the default placement.\n\n";

pub(super) fn section(runs: &[Results]) -> String {
    let Some(run) = newest_with(runs, PART) else { return format!("{HEADING}{NOT_MEASURED}") };
    let valkey = label("valkey", run);
    let (their_rate, their_cpu) = (format!("{valkey}, jobs/s"), format!("{valkey}, µs of CPU"));
    let head = [
        "Library",
        "keyval, jobs/s",
        &their_rate,
        "Rate, keyval / Valkey",
        "keyval, µs of CPU",
        &their_cpu,
        "CPU, keyval / Valkey",
    ];
    format!("{HEADING}{SETUP}{}", table(&head, run.cases_of(PART).map(row)))
}

fn row(case: &Case) -> Vec<String> {
    let rate = |server| cell(case, server, |figures| short(figures.rate.median));
    vec![
        plain(&case.what),
        rate("keyval"),
        rate("valkey"),
        case.ratios.get("valkey").map_or(ABSENT.to_owned(), |ratios| spread(&ratios.rate)),
        cpu(case, "keyval"),
        cpu(case, "valkey"),
        cpu_ratio(case, "valkey"),
    ]
}
