//! The cases that compare keyval with Valkey and Redis: the headline set-up and the data types.

use super::format::{label, plain, short, spread, table};
use super::{Chart, NOT_MEASURED, Section};
use crate::plot::Group;
use crate::results::{Case, Figures, Ratios, Results, Spread};
use crate::{data_types, headline};

/// The servers in the order of the columns.
const SERVERS: [&str; 3] = ["keyval", "valkey", "redis"];

/// The server that ratios refer to.
const REFERENCE: &str = "valkey";

/// The command and pipeline of each row of the headline table.
const HEADLINE_CASES: [(&str, usize); 4] = [("SET", 1), ("GET", 1), ("SET", 16), ("GET", 16)];

const HEADLINE_SETUP: &str = "Three nodes with two copies and the default archive, and a client on one client port with 50 connections and \
64-byte values.\nValkey and Redis each have one asynchronous replica and `appendonly yes`. All servers share one core.\n\n";

/// What a row compares. Lower is better for all of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Measure {
    Cpu,
    MedianLatency,
    TailLatency,
    Seconds,
}

/// One measure of one case.
struct Row<'a> {
    name: String,
    case: &'a Case,
    measure: Measure,
}

impl<'a> Row<'a> {
    fn new(name: impl Into<String>, case: &'a Case, measure: Measure) -> Self {
        Self { name: name.into(), case, measure }
    }

    /// In microseconds, except for [`Measure::Seconds`].
    fn figure(&self, figures: &Figures) -> Spread {
        match self.measure {
            Measure::Cpu => figures.cpu_ns.divided_by(1e3),
            Measure::MedianLatency => figures.p50_us,
            Measure::TailLatency => figures.p99_us,
            Measure::Seconds => figures.rate.inverse(self.case.commands.unwrap_or_default().into()),
        }
    }

    fn ratio_to(&self, server: &str) -> Option<Spread> {
        let Ratios { cpu, rate, p50, p99 } = *self.case.ratios.get(server)?;
        Some(match self.measure {
            Measure::Cpu => cpu,
            Measure::MedianLatency => p50,
            Measure::TailLatency => p99,
            Measure::Seconds => rate.inverse(1.0),
        })
    }

    fn cells(&self) -> Vec<String> {
        let figure = |server| match self.case.peers.get(server) {
            Some(figures) => short(self.figure(figures).median),
            None if self.case.refused.contains_key(server) => "refused".to_owned(),
            None => "–".to_owned(),
        };
        let ratio = self.ratio_to(REFERENCE);
        let mut cells = vec![self.name.clone()];
        cells.extend(SERVERS.map(figure));
        cells.push(ratio.as_ref().map_or("–".to_owned(), spread));
        cells
    }

    fn bars(&self, results: &Results) -> Group {
        let bar = |server: &&str| Some((label(server, results), self.figure(self.case.peers.get(*server)?)));
        Group { label: self.name.replace('`', ""), bars: SERVERS.iter().filter_map(bar).collect() }
    }
}

/// The headline figures. `results` is the newest run that has them.
pub(super) fn headline(results: Option<&Results>) -> Section {
    let heading = "## Three nodes, two copies\n\n";
    let Some(results) = results else { return Section::text(format!("{heading}{NOT_MEASURED}")) };
    let mut text = format!("{heading}{}", headline_summary(results));
    let groups: Vec<Group> = throughput_rows(results).iter().map(|row| row.bars(results)).collect();
    let chart = Chart::new("headline.svg", "CPU of all server processes per command", "µs", groups);
    text += &chart.as_ref().map(Chart::link).unwrap_or_default();
    text += &rows_table("In the same set-up", &latency_and_loading_rows(results), results);
    for case in results.cases_of(headline::PART) {
        for (server, error) in &case.refused {
            text += &format!("{} refused the {}: `{}`\n\n", label(server, results), plain(&case.what), plain(error));
        }
    }
    Section { text, chart }
}

/// The set-up and the table of `GET` and `SET`, which the README repeats.
pub(super) fn headline_summary(results: &Results) -> String {
    format!("{HEADLINE_SETUP}{}", rows_table("CPU of all servers, µs per command", &throughput_rows(results), results))
}

/// The data types. `results` is the newest run that has them.
pub(super) fn data_types(results: Option<&Results>) -> Section {
    let heading = "## Data types\n\n";
    let Some(results) = results else { return Section::text(format!("{heading}{NOT_MEASURED}")) };
    let rows = data_type_rows(results);
    let mut text = format!(
        "{heading}One node without replicas or persistence, at pipeline 16 on 50 connections. `N` and `M` are random, and each key or \
         element exists.\n\n{}",
        rows_table("CPU, µs", &rows, results)
    );
    if let Some((commands, all)) = geometric_mean(&command_ratios(results)).zip(geometric_mean(&ratios(&rows))) {
        text += &format!(
            "The geometric mean of the commands' ratios is {}. With the transaction and the script it is {}.\n\n",
            short(commands),
            short(all)
        );
    }
    let chart = Chart::new(
        "types.svg",
        "CPU per command on one node",
        "µs",
        rows.iter().map(|row| row.bars(results)).collect(),
    );
    text += &chart.as_ref().map(Chart::link).unwrap_or_default();
    Section { text, chart }
}

/// One sentence for the README, on how often keyval takes less CPU than the reference on a single node.
pub(super) fn data_types_summary(results: &Results) -> Option<String> {
    let ratios = command_ratios(results);
    let mean = short(geometric_mean(&ratios)?);
    let (ahead, all) = (ratios.iter().filter(|ratio| **ratio < 1.0).count(), ratios.len());
    Some(format!(
        "On a single node at pipeline 16, keyval takes less CPU than {} for {ahead} of {all} common commands; the geometric \
         mean of the ratios is {mean}.\n\n",
        label(REFERENCE, results)
    ))
}

/// The median ratio of each row to the reference.
fn ratios(rows: &[Row<'_>]) -> Vec<f64> {
    rows.iter().filter_map(|row| Some(row.ratio_to(REFERENCE)?.median)).collect()
}

/// The ratios of the single commands, without the transaction and the script.
fn command_ratios(results: &Results) -> Vec<f64> {
    let mut rows = data_type_rows(results);
    rows.retain(|row| is_single_command(row.case));
    ratios(&rows)
}

fn is_single_command(case: &Case) -> bool {
    ![data_types::TRANSACTION, data_types::SCRIPT].contains(&case.what.as_str())
}

/// Names each case in which keyval's median is worse than that of a peer.
pub(super) fn shortfalls(headline: Option<&Results>, data_types: Option<&Results>) -> Section {
    let mut lines = String::new();
    if let Some(results) = headline {
        lines += &shortfalls_in("CPU of three nodes", &throughput_rows(results), results);
        lines += &shortfalls_in("Latency and loading", &latency_and_loading_rows(results), results);
    }
    if let Some(results) = data_types {
        lines += &shortfalls_in("CPU of one node", &data_type_rows(results), results);
    }
    Section::text(if lines.is_empty() { lines } else { format!("## Where keyval is behind\n\n{lines}\n") })
}

fn shortfalls_in(topic: &str, rows: &[Row<'_>], results: &Results) -> String {
    let clause = |server: &&str| {
        let behind = rows.iter().filter(|row| row.ratio_to(server).is_some_and(|ratio| ratio.median > 1.0));
        let cases = match behind.map(|row| row.name.as_str()).collect::<Vec<_>>() {
            names if names.is_empty() => return None,
            names if names.len() == rows.len() && names.len() > 1 => "every case".to_owned(),
            names => names.join("; "),
        };
        Some(format!(" Behind {} in {cases}.", label(server, results)))
    };
    let clauses: String = SERVERS[1..].iter().filter_map(clause).collect();
    if clauses.is_empty() { clauses } else { format!("- **{topic}.**{clauses}\n") }
}

fn throughput_rows(results: &Results) -> Vec<Row<'_>> {
    let row = |(command, pipeline): (&str, usize)| {
        let case = results.cases_of(headline::PART).find(|case| case.what == command && case.pipeline == pipeline)?;
        let pipeline = if pipeline == 1 { "no pipeline".to_owned() } else { format!("pipeline {pipeline}") };
        Some(Row::new(format!("`{command}`, {pipeline}"), case, Measure::Cpu))
    };
    HEADLINE_CASES.into_iter().filter_map(row).collect()
}

fn latency_and_loading_rows(results: &Results) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for case in results.cases_of(headline::PART) {
        let what = case.what.as_str();
        if what == headline::LOADING {
            let keys = case.commands.unwrap_or_default();
            let name = format!("Loading {keys} new keys of {} bytes at pipeline {}", case.value, case.pipeline);
            rows.push(Row::new(format!("{name}, s"), case, Measure::Seconds));
            rows.push(Row::new("Loading, µs of CPU per key", case, Measure::Cpu));
        } else if [headline::SET_LATENCY, headline::TRANSACTION_LATENCY].contains(&what) {
            rows.push(Row::new(format!("One {what}, median in µs"), case, Measure::MedianLatency));
            rows.push(Row::new(format!("One {what}, p99 in µs"), case, Measure::TailLatency));
        }
    }
    rows
}

fn data_type_rows(results: &Results) -> Vec<Row<'_>> {
    let name =
        |case: &Case| if is_single_command(case) { format!("`{}`", plain(&case.what)) } else { case.what.clone() };
    results.cases_of(data_types::PART).map(|case| Row::new(name(case), case, Measure::Cpu)).collect()
}

fn rows_table(title: &str, rows: &[Row<'_>], results: &Results) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut head = vec![title.to_owned()];
    head.extend(SERVERS.map(|server| label(server, results)));
    head.push("keyval / Valkey".to_owned());
    table(&head, rows.iter().map(Row::cells))
}

fn geometric_mean(figures: &[f64]) -> Option<f64> {
    (!figures.is_empty()).then(|| (figures.iter().map(|figure| figure.ln()).sum::<f64>() / figures.len() as f64).exp())
}
