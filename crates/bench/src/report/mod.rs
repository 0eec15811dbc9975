//! `keyval-lab bench report`: turns results files into tables and charts.
//!
//! The README has the headline, and docs/performance.md the overview; only the text between two
//! marks of each is replaced. docs/internals/results.md has the single cases, and is written whole.

mod breadth;
mod comparison;
mod compression;
mod cross_range;
mod failover;
mod format;
mod growth;
mod layouts;
mod ordering;
mod other_parts;
mod queues;
mod search;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;

use super::data_types;
use super::plot::{self, Group};
use super::results::Results;
use keyval_os::output::say;

pub(crate) use other_parts::distinct;

const BEGIN: &str = "<!-- results: written by keyval-lab bench report -->";
const END: &str = "<!-- end of results -->";

const DETAILS_HEADING: &str = "# Benchmark results\n\n`keyval-lab bench report` writes this page. \
[Performance](../performance.md) has the overview, and [Benchmarks](benchmarks.md) the method.\n\n";

const NOT_MEASURED: &str = "Not measured yet. `make bench` fills this in.\n\n";

/// The results files, and the pages to update.
#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// Results files. Each part is taken from the newest run that has it.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// The folder that holds performance.md. The single cases go to internals/results.md in it, and their charts to its subfolder performance.
    #[arg(long, value_name = "DIR", default_value = "docs")]
    into: PathBuf,
    /// Also write the headline figures between the marks of this file.
    #[arg(long, value_name = "FILE")]
    readme: Option<PathBuf>,
}

/// A section of the page.
struct Section {
    text: String,
    chart: Option<Chart>,
}

impl Section {
    fn text(text: String) -> Self {
        Self { text, chart: None }
    }
}

struct Chart {
    file: &'static str,
    title: &'static str,
    unit: &'static str,
    groups: Vec<Group>,
}

impl Chart {
    /// `None` if there is nothing to draw.
    fn new(file: &'static str, title: &'static str, unit: &'static str, groups: Vec<Group>) -> Option<Self> {
        groups.iter().any(|group| !group.bars.is_empty()).then_some(Self { file, title, unit, groups })
    }

    fn link(&self) -> String {
        format!("![{}](../performance/{})\n\n", self.title, self.file)
    }

    fn draw(&self, folder: &Path) -> Result<(), String> {
        fs::create_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        plot::bars(&folder.join(self.file), self.title, self.unit, &self.groups)
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    let mut runs = arguments.files.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
    runs.sort_by_key(|run| run.at);
    update(&arguments.into.join("performance.md"), &overview(&runs))?;
    write_details(&arguments.into, &details(&runs))?;
    arguments.readme.as_ref().map_or(Ok(()), |readme| update(readme, &summary(&runs)))
}

/// The tables of the manual's page.
fn overview(runs: &[Results]) -> String {
    let sections = [
        format!("## Three nodes, two copies\n\n{}", comparison::THREE_NODES),
        layouts::default_settings(runs),
        layouts::fixed_layouts(runs),
        shortfalls(runs),
        breadth::section(runs),
        growth::section(runs),
        queues::section(runs),
        ordering::section(runs),
        search::section(runs),
        failover::section(newest(runs, |run| !run.failovers.is_empty())),
        other_parts::sections(runs),
        compression::section(runs),
    ];
    sections.concat()
}

/// The single cases behind the overview, and the machine of each run.
fn details(runs: &[Results]) -> Vec<Section> {
    let setup =
        "A spread mesh with one worker, in the [set-up of three nodes](../performance.md#three-nodes-two-copies).";
    let mut sections = vec![Section::text(format!("## Both ports\n\n{setup}\n\n"))];
    sections.extend(comparison::PORTS.map(|port| port.section(runs)));
    sections.extend([
        Section::text(comparison::latency_and_loading(runs)),
        comparison::data_types(newest_with(runs, data_types::PART)),
        Section::text(cross_range::section(runs)),
        Section::text(other_parts::hardware(runs)),
    ]);
    sections
}

fn write_details(docs: &Path, sections: &[Section]) -> Result<(), String> {
    let folder = docs.join("internals");
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let path = folder.join("results.md");
    let text: String = sections.iter().map(|section| section.text.as_str()).collect();
    let page = format!("{DETAILS_HEADING}{}\n", text.trim_end());
    fs::write(&path, page).map_err(|error| format!("{}: {error}", path.display()))?;
    say(format_args!("updated {}", path.display()));
    for chart in sections.iter().filter_map(|section| section.chart.as_ref()) {
        chart.draw(&docs.join("performance"))?;
    }
    Ok(())
}

/// The README's table, and the time of a failover.
fn summary(runs: &[Results]) -> String {
    let failover = newest(runs, |run| !run.failovers.is_empty()).and_then(failover::summary);
    layouts::default_settings(runs) + &failover.unwrap_or_default()
}

/// The cases in which keyval is behind another server. Empty if there are none.
fn shortfalls(runs: &[Results]) -> String {
    let lines = comparison::shortfalls(runs, &comparison::SERVERS[1..]);
    if lines.is_empty() { lines } else { format!("## Where keyval is behind\n\n{lines}") }
}

/// The last of `runs`, which are sorted by time, that `is_wanted` accepts.
fn newest(runs: &[Results], is_wanted: impl Fn(&Results) -> bool) -> Option<&Results> {
    runs.iter().rfind(|run| is_wanted(run))
}

fn newest_with<'a>(runs: &'a [Results], part: &str) -> Option<&'a Results> {
    newest(runs, |run| run.cases_of(part).next().is_some())
}

fn read(path: &Path) -> Result<Results, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()))
}

fn update(path: &Path, text: &str) -> Result<(), String> {
    let failed = |error| format!("{}: {error}", path.display());
    let page = fs::read_to_string(path).map_err(failed)?;
    let page = between(&page, text).ok_or_else(|| format!("{}: has no marks {BEGIN} and {END}", path.display()))?;
    fs::write(path, page).map_err(failed)?;
    say(format_args!("updated {}", path.display()));
    Ok(())
}

/// `page` with `text` between its marks.
fn between(page: &str, text: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}\n\n{text}{END}{after}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::contest::case;
    use crate::headline;
    use crate::results::{Case, Figures, LargeCopy, Ratios, Spread};
    use crate::setups::WAITING;

    fn run_with(cases: &[Case], failovers: &Value) -> Results {
        let run = json!({
            "at": 1, "date": "", "commit": "", "quick": false, "rounds": 1, "seconds": 1.0, "cores": {"server": [1], "client": [0]},
            "machine": {"cpu": "", "cores": 2, "memory_gib": 1.0, "kernel": "", "load": ""}, "versions": {"valkey": "9.1.0"},
            "missing": [], "cases": cases, "idle": [], "memory": [], "stalls": [], "failures": [], "moves": [], "failovers": failovers,
        });
        serde_json::from_value(run).unwrap()
    }

    /// A case in which Valkey takes 1 µs of CPU, and keyval `ratio` times as much.
    fn measured(part: &str, what: &str, pipeline: usize, ratio: f64) -> Case {
        let figures = |cpu_ns| Figures { cpu_ns: Spread::of(vec![cpu_ns]), ..Figures::default() };
        Case {
            peers: [("keyval".into(), figures(ratio * 1e3)), ("valkey".into(), figures(1e3))].into(),
            ratios: [("valkey".into(), Ratios { cpu: Spread::of(vec![ratio]), ..Ratios::default() })].into(),
            ..case(part, what, (pipeline, 50, 64))
        }
    }

    fn assert_page_has(runs: &[Results], expected: &[&str]) {
        let mut page = overview(runs);
        page.extend(details(runs).into_iter().map(|section| section.text));
        expected.iter().for_each(|text| assert!(page.contains(text), "{text} is not in:\n{page}"));
    }

    #[test]
    fn only_the_text_between_the_marks_is_replaced() {
        let page = format!("before {BEGIN}old{END} after");
        let new = between(&page, "new\n").unwrap();
        assert_eq!(new, format!("before {BEGIN}\n\nnew\n{END} after"));
        assert_eq!(between(&new, "new\n").unwrap(), new);
        assert!(between("none", "new").is_none());
    }

    #[test]
    fn each_part_comes_from_the_newest_run_that_has_it() {
        let old = run_with(&[measured("headline", "SET", 1, 2.0)], &json!([{"gap_s": 0.6, "well_after_s": 1.0}]));
        let new = run_with(&[measured("headline", "SET", 1, 1.4)], &json!([]));
        let expected = [
            "| `SET`, no pipeline | 1.40 | 1.00 | – | 1.40 (1.40 to 1.40) |\n",
            "| Client port, CPU | 1.40 (1 of 1) | – | – |\n",
            "**Cluster port.** Not measured yet.",
            "| any node killed | 0.60 (0.60 to 0.60) |\n",
        ];
        assert_page_has(&[old, new], &expected);
    }

    #[test]
    fn the_page_has_both_ports_with_wait_and_says_where_keyval_is_behind() {
        let mut set = measured("cluster", "SET", 16, 1.5);
        set.peers.insert(WAITING.into(), Figures { cpu_ns: Spread::of(vec![2e3]), ..Figures::default() });
        set.ratios.insert(WAITING.into(), Ratios { cpu: Spread::of(vec![0.75]), ..Ratios::default() });
        let cases = [set, measured("cluster", "GET", 16, 0.5), measured("headline", "GET", 1, 0.9)];
        let expected = [
            "| keyval | Valkey 9.1 | Valkey 9.1 with WAIT 1 | Redis | keyval / Valkey | keyval / Valkey with WAIT 1 |\n",
            "| `SET`, pipeline 16 | 1.50 | 1.00 | 2.00 | – | 1.50 (1.50 to 1.50) | 0.75 (0.75 to 0.75) |\n",
            "| `GET`, pipeline 16 | 0.50 | 1.00 | – | – | 0.50 (0.50 to 0.50) | – |\n",
            "| `GET`, no pipeline | 0.90 | 1.00 | – | 0.90 (0.90 to 0.90) |\n",
            "--:|\n| Cluster port, CPU | 1.50 (1 of 2) | – | – |\n\n",
        ];
        assert_page_has(&[run_with(&cases, &json!([]))], &expected);
    }

    #[test]
    fn the_summary_has_the_default_settings_and_the_page_a_row_for_each_other_mesh() {
        let mut set = measured("layouts", "default: SET", 1, 1.5);
        set.ratios.insert(WAITING.into(), Ratios { cpu: Spread::of(vec![0.75]), ..Ratios::default() });
        let cases = [
            set,
            measured("layouts", "default: GET", 1, 0.9),
            measured("layouts", "packed: SET", 1, 1.25),
            measured("layouts", "packed: SET", 16, 0.5),
            Case { workers: 4, ..measured("layouts", "spread: SET", 16, 2.0) },
            measured("headline", "GET", 1, 0.9),
        ];
        let runs = [run_with(&cases, &json!([]))];
        let defaults = "| CPU, default settings | SET | GET |\n|---|--:|--:|\n\
                        | keyval / Valkey 9.1 | 1.50 | 0.90 |\n| keyval / Valkey 9.1 with WAIT 1 | 0.75 | – |\n\n";
        assert_eq!(summary(&runs), defaults);
        let others = "| CPU, keyval / Valkey 9.1 | SET | SET, pipeline 16 |\n|---|--:|--:|\n\
                        | packed, 1 worker | 1.25 | 0.50 |\n| spread, 4 workers | – | 2.00 |\n\n";
        assert_page_has(&runs, &[defaults, others]);
    }

    #[test]
    fn each_server_that_is_ahead_gets_a_cell_with_its_largest_lead() {
        let mut set = measured("cluster", "SET", 1, 3.0);
        set.ratios.insert(WAITING.into(), Ratios { cpu: Spread::of(vec![1.25]), ..Ratios::default() });
        let run = run_with(&[set, measured("cluster", "GET", 1, 2.0)], &json!([]));
        let expected = "| Cluster port, CPU | 3.00 (2 of 2) | 1.25 (1 of 1) | – |\n";
        assert_page_has(&[run], &[expected]);
    }

    #[test]
    fn the_first_mean_covers_only_single_commands() {
        let cases = [("GET key:N", 0.125), ("SET key:N value", 2.0), (data_types::SCRIPT, 4.0)];
        let run = run_with(&cases.map(|(what, ratio)| measured("types", what, 16, ratio)), &json!([]));
        let runs = [run];
        assert_page_has(&runs, &["ratios is 0.50. With the transaction and the script it is 1.00."]);
    }

    #[test]
    fn cross_range_loads_show_their_errors_and_ratios() {
        let mut mget = measured("cross-range", "MGET of ten keys", 1, 3.0);
        mget.peers.get_mut("keyval").unwrap().errors = 7;
        let mut run = run_with(&[mget], &json!([]));
        let (what, peer) = ("COPY within a range".into(), "keyval".into());
        let (seconds, longest_wait_ms) = (Spread::of(vec![2.0]), Spread::of(vec![40.0]));
        run.large_copies.push(LargeCopy { what, peer, elements: 1_000, seconds, longest_wait_ms, errors: 0 });
        let expected = [
            "| MGET of ten keys | 50 | 0.00 | 0.00 | 7 | 3.00 | 1.00 | 3.00 (3.00 to 3.00) |\n",
            "| COPY within a range, 1000 members | keyval | 2.00 | 40.0 (40.0 to 40.0) | 0 |\n",
        ];
        assert_page_has(&[run], &expected);
    }

    #[test]
    fn job_queues_show_their_rates_and_cpu() {
        let mut case = measured("queues", "BullMQ", 1, 3.0);
        case.ratios.get_mut("valkey").unwrap().rate = Spread::of(vec![0.5]);
        let runs = [run_with(&[case], &json!([]))];
        let expected = [
            "| BullMQ | 0.00 | 0.00 | 0.50 (0.50 to 0.50) | 3.00 | 1.00 | 3.00 (3.00 to 3.00) |\n",
            "| A job of a queue, time | 2.00 (1 of 1) |",
        ];
        assert_page_has(&runs, &expected);
    }

    #[test]
    fn a_refused_case_is_reported_with_its_error() {
        let mut refused = case("headline", headline::TRANSACTION_LATENCY, (1, 1, 64));
        refused.refused.insert("keyval".into(), "CROSSSLOT no".into());
        assert_page_has(&[run_with(&[refused], &json!([]))], &["| refused | – |", ": `CROSSSLOT no`"]);
    }
}
