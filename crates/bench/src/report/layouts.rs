//! The tables of the layouts part, with a column for each load. The README repeats the first.

use super::comparison::REFERENCE;
use super::cross_range::ABSENT;
use super::format::{label, plain, short, table};
use super::{NOT_MEASURED, distinct, newest_with};
use crate::layouts::{DEFAULT, PART, SEPARATOR};
use crate::results::{Case, Results};
use crate::setups::WAITING;

/// The mesh with the default settings: a row for Valkey without and with `WAIT 1`.
pub(super) fn default_settings(runs: &[Results]) -> String {
    let Some(run) = newest_with(runs, PART) else { return NOT_MEASURED.to_owned() };
    let cases: Vec<&Case> = run.cases_of(PART).filter(|case| is_default(case)).collect();
    if cases.is_empty() {
        return String::new();
    }
    let loads = distinct(cases.iter().map(|case| load(case)));
    let rows =
        [REFERENCE, WAITING].map(|server| row(format!("keyval / {}", label(server, run)), &cases, &loads, server));
    table(&[vec!["CPU, default settings".to_owned()], loads].concat(), rows)
}

/// A row for each of the other meshes.
pub(super) fn fixed_layouts(runs: &[Results]) -> String {
    let Some(run) = newest_with(runs, PART) else { return String::new() };
    let cases = || run.cases_of(PART).filter(|case| !is_default(case));
    let loads = distinct(cases().map(load));
    let mut rows = Vec::new();
    for name in distinct(cases().map(mesh)) {
        let of_mesh: Vec<&Case> = cases().filter(|case| mesh(case) == name).collect();
        rows.push(row(name, &of_mesh, &loads, REFERENCE));
    }
    if rows.is_empty() {
        return String::new();
    }
    table(&[vec![format!("CPU, keyval / {}", label(REFERENCE, run))], loads].concat(), rows)
}

/// The ratio of CPU to `server` for each load.
fn row(name: String, cases: &[&Case], loads: &[String], server: &str) -> Vec<String> {
    let ratio = |wanted: &String| {
        let case = cases.iter().find(|case| load(case) == *wanted);
        let ratios = case.and_then(|case| case.ratios.get(server));
        ratios.map_or(ABSENT.to_owned(), |ratios| short(ratios.cpu.median))
    };
    [name].into_iter().chain(loads.iter().map(ratio)).collect()
}

fn is_default(case: &Case) -> bool {
    case.what.split(SEPARATOR).next() == Some(DEFAULT)
}

fn mesh(case: &Case) -> String {
    let layout = plain(case.what.split(SEPARATOR).next().unwrap_or_default());
    format!("{layout}, {} worker{}", case.workers, if case.workers == 1 { "" } else { "s" })
}

fn load(case: &Case) -> String {
    let name = plain(case.what.rsplit(SEPARATOR).next().unwrap_or_default());
    if case.pipeline == 1 { name } else { format!("{name}, pipeline {}", case.pipeline) }
}
