//! The tables of the cross-range part.

use super::format::{label, plain, short, spread, table};
use super::{newest, newest_with};
use crate::cross_range::PART;
use crate::results::{Case, Figures, LargeCopy, Results};

const HEADING: &str = "## Across ranges\n\nThe same set-up, in database 0. [Cross-range loads](benchmarks.md#cross-range-loads) describes each load.\n\n";

pub(super) const ABSENT: &str = "–";

/// Empty if none of `runs` has this part.
pub(super) fn section(runs: &[Results]) -> String {
    let timed = newest_with(runs, PART);
    let copies = newest(runs, |run| !run.large_copies.is_empty());
    let tables: String = [timed.map(loads), copies.map(large_copies)].into_iter().flatten().collect();
    if tables.is_empty() { tables } else { format!("{HEADING}{tables}") }
}

fn loads(run: &Results) -> String {
    let row = |case: &Case| {
        let rate = |server| cell(case, server, |figures| short(figures.rate.median));
        vec![
            plain(&case.what),
            case.connections.to_string(),
            rate("keyval"),
            rate("valkey"),
            cell(case, "keyval", |figures| figures.errors.to_string()),
            cpu(case, "keyval"),
            cpu(case, "valkey"),
            cpu_ratio(case, "valkey"),
        ]
    };
    let valkey = label("valkey", run);
    let (rate, cpu) = (format!("{valkey}, per s"), format!("{valkey}, µs of CPU"));
    let head = [
        "Load",
        "Clients",
        "keyval, per s",
        &rate,
        "keyval's errors",
        "keyval, µs of CPU",
        &cpu,
        "CPU, keyval / Valkey",
    ];
    table(&head, run.cases_of(PART).map(row))
}

fn large_copies(run: &Results) -> String {
    let row = |copy: &LargeCopy| {
        vec![
            format!("{}, {} members", plain(&copy.what), copy.elements),
            label(&copy.peer, run),
            short(copy.seconds.median),
            spread(&copy.longest_wait_ms),
            copy.errors.to_string(),
        ]
    };
    let head = ["Large sorted set", "Server", "Time, s", "Longest wait of another client, ms", "Its errors"];
    table(&head, run.large_copies.iter().map(row))
}

pub(super) fn cell(case: &Case, server: &str, text: fn(&Figures) -> String) -> String {
    case.peers.get(server).map_or(ABSENT.to_owned(), text)
}

pub(super) fn cpu(case: &Case, server: &str) -> String {
    cell(case, server, |figures| short(figures.cpu_ns.median / 1e3))
}

pub(super) fn cpu_ratio(case: &Case, server: &str) -> String {
    case.ratios.get(server).map_or(ABSENT.to_owned(), |ratios| spread(&ratios.cpu))
}
