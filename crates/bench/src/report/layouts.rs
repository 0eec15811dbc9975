//! The table of the layouts part, which the README repeats.

use super::comparison::REFERENCE;
use super::cross_range::ABSENT;
use super::format::{label, plain, short, table};
use super::{NOT_MEASURED, distinct, newest_with};
use crate::layouts::{PART, SEPARATOR};
use crate::results::{Case, Results};

/// A row for each mesh, and a column for each load.
pub(super) fn section(runs: &[Results]) -> String {
    let Some(run) = newest_with(runs, PART) else { return NOT_MEASURED.to_owned() };
    let loads = distinct(run.cases_of(PART).map(load));
    let row = |name: String| {
        let ratio = |wanted: &String| {
            let case = run.cases_of(PART).find(|case| mesh(case) == name && load(case) == *wanted);
            let ratios = case.and_then(|case| case.ratios.get(REFERENCE));
            ratios.map_or(ABSENT.to_owned(), |ratios| short(ratios.cpu.median))
        };
        [name.clone()].into_iter().chain(loads.iter().map(ratio)).collect()
    };
    let title = format!("CPU, keyval / {}", label(REFERENCE, run));
    let head: Vec<&String> = [&title].into_iter().chain(&loads).collect();
    table(&head, distinct(run.cases_of(PART).map(mesh)).into_iter().map(row))
}

fn mesh(case: &Case) -> String {
    let layout = plain(case.what.split(SEPARATOR).next().unwrap_or_default());
    format!("{layout}, {} worker{}", case.workers, if case.workers == 1 { "" } else { "s" })
}

fn load(case: &Case) -> String {
    let name = plain(case.what.rsplit(SEPARATOR).next().unwrap_or_default());
    if case.pipeline == 1 { name } else { format!("{name}, pipeline {}", case.pipeline) }
}
