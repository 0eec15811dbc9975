//! The cases that compare keyval with Valkey and Redis: both ports of three nodes, and the data types.

use super::format::{label, plain, short, spread, table};
use super::{Chart, NOT_MEASURED, Section, newest_with};
use crate::plot::Group;
use crate::results::{Case, Figures, Ratios, Results, Spread};
use crate::setups::{GET_AND_SET, WAITING};
use crate::{breadth, cluster_port, cross_range, data_types, headline, queues};

/// The servers in the order of the columns.
pub(super) const SERVERS: [&str; 4] = ["keyval", REFERENCE, WAITING, "redis"];

/// The server that ratios refer to.
pub(super) const REFERENCE: &str = "valkey";

/// One way for clients to reach three nodes, and the set-up of Valkey and Redis that is like it.
pub(super) struct Port {
    part: &'static str,
    name: &'static str,
    setup: &'static str,
    chart_file: &'static str,
    chart_title: &'static str,
}

const CLUSTER_PORT: Port = Port {
    part: cluster_port::PART,
    name: "Cluster port",
    setup: "A cluster client sends each key to its node. Valkey and Redis are clusters of three primaries and three replicas.",
    chart_file: "cluster.svg",
    chart_title: "CPU of all server processes per command on the cluster ports",
};

const CLIENT_PORT: Port = Port {
    part: headline::PART,
    name: "Client port",
    setup: "An ordinary client sends every key to one node, which forwards. Valkey and Redis are one primary and its replica.",
    chart_file: "headline.svg",
    chart_title: "CPU of all server processes per command on one client port",
};

pub(super) const PORTS: [Port; 2] = [CLUSTER_PORT, CLIENT_PORT];

/// What the tables of both ports have in common.
pub(super) const THREE_NODES: &str = "Three nodes with two copies and the default archive, under 50 connections with 64-byte values. \
All servers share one core.\nValkey and Redis have `appendonly yes`, and reply before their replica has a write. With `WAIT 1` after each \
batch, Valkey waits for it, as keyval always does.\n\n";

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
        let Ratios { cpu, rate, p50, p99, .. } = *self.case.ratios.get(server)?;
        Some(match self.measure {
            Measure::Cpu => cpu,
            Measure::MedianLatency => p50,
            Measure::TailLatency => p99,
            Measure::Seconds => rate.inverse(1.0),
        })
    }

    /// The name, the figure of each of `servers`, and the ratio to each of `references`.
    fn cells(&self, servers: &[&str], references: &[&str]) -> Vec<String> {
        let figure = |server: &&str| match self.case.peers.get(*server) {
            Some(figures) => short(self.figure(figures).median),
            None if self.case.refused.contains_key(*server) => "refused".to_owned(),
            None => "–".to_owned(),
        };
        let ratio = |server: &&str| self.ratio_to(server).as_ref().map_or("–".to_owned(), spread);
        let mut cells = vec![self.name.clone()];
        cells.extend(servers.iter().map(figure));
        cells.extend(references.iter().map(ratio));
        cells
    }

    fn bars(&self, results: &Results) -> Group {
        let bar = |server: &&str| Some((label(server, results), self.figure(self.case.peers.get(*server)?)));
        Group { label: self.name.replace('`', ""), bars: SERVERS.iter().filter_map(bar).collect() }
    }
}

impl Port {
    /// The table and the chart.
    pub(super) fn section(&self, runs: &[Results]) -> Section {
        let Some(results) = newest_with(runs, self.part) else {
            return Section::text(format!("**{}.** {NOT_MEASURED}", self.name));
        };
        let groups: Vec<Group> = self.rows(results).iter().map(|row| row.bars(results)).collect();
        let chart = Chart::new(self.chart_file, self.chart_title, "µs", groups);
        let text = format!("{}{}", self.summary(results), chart.as_ref().map(Chart::link).unwrap_or_default());
        Section { text, chart }
    }

    /// The set-up and the table of `GET` and `SET`.
    fn summary(&self, results: &Results) -> String {
        let table = rows_table("CPU of all servers, µs per command", &self.rows(results), results);
        format!("**{}.** {}\n\n{table}", self.name, self.setup)
    }

    fn rows<'a>(&self, results: &'a Results) -> Vec<Row<'a>> {
        let mut rows = Vec::new();
        for (command, _, (pipeline, ..)) in GET_AND_SET {
            let case = results.cases_of(self.part).find(|case| case.what == command && case.pipeline == pipeline);
            let pipeline = if pipeline == 1 { "no pipeline".to_owned() } else { format!("pipeline {pipeline}") };
            rows.extend(case.map(|case| Row::new(format!("`{command}`, {pipeline}"), case, Measure::Cpu)));
        }
        rows
    }
}

/// The other cases on the client port.
pub(super) fn latency_and_loading(runs: &[Results]) -> String {
    let Some(results) = newest_with(runs, headline::PART) else { return String::new() };
    let mut text = rows_table("On the client port", &latency_and_loading_rows(results), results);
    for case in results.cases_of(headline::PART) {
        for (server, error) in &case.refused {
            text += &format!("{} refused the {}: `{}`\n\n", label(server, results), plain(&case.what), plain(error));
        }
    }
    text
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

/// A table of the topics in which keyval's median is worse than that of one of `servers`. Empty if
/// there is none.
pub(super) fn shortfalls(runs: &[Results], servers: &[&str]) -> String {
    let mut topics: Vec<(String, Vec<Row<'_>>)> = Vec::new();
    for port in PORTS {
        if let Some(results) = newest_with(runs, port.part) {
            topics.push((format!("{}, CPU", port.name), port.rows(results)));
        }
    }
    if let Some(results) = newest_with(runs, headline::PART) {
        let (loading, latency) =
            latency_and_loading_rows(results).into_iter().partition(|row| row.case.what == headline::LOADING);
        topics.push(("A lone write or transaction, latency".into(), latency));
        topics.push(("Loading new keys, time or CPU".into(), loading));
    }
    if let Some(results) = newest_with(runs, data_types::PART) {
        topics.push(("A single node, CPU".into(), data_type_rows(results)));
    }
    if let Some(results) = newest_with(runs, queues::PART) {
        topics.push(("A job of a queue, time".into(), rows_of(results, queues::PART, Measure::Seconds)));
        topics.push(("A job of a queue, CPU".into(), rows_of(results, queues::PART, Measure::Cpu)));
    }
    for (part, mesh) in [(breadth::PART, "packed"), (breadth::GROWN_PART, "grown to six nodes")] {
        if let Some(results) = newest_with(runs, part) {
            topics.push((format!("Everyday work, {mesh}, CPU"), rows_of(results, part, Measure::Cpu)));
        }
    }
    if let Some(results) = newest_with(runs, cross_range::PART) {
        topics.push(("Across ranges, CPU".into(), rows_of(results, cross_range::PART, Measure::Cpu)));
    }
    let lines: Vec<Vec<String>> =
        topics.iter().filter_map(|(topic, rows)| shortfalls_in(topic, rows, servers)).collect();
    if lines.is_empty() {
        return String::new();
    }
    let mut head = vec!["Worst ratio (cases behind)".to_owned()];
    for server in servers {
        let program = if *server == WAITING { REFERENCE } else { server };
        let results = runs.iter().rfind(|run| run.versions.contains_key(program)).unwrap_or(&runs[runs.len() - 1]);
        head.push(label(server, results));
    }
    table(&head, lines)
}

/// One line of the table, with a cell for each server. `None` if no server is ahead.
fn shortfalls_in(topic: &str, rows: &[Row<'_>], servers: &[&str]) -> Option<Vec<String>> {
    let mut cells = Vec::new();
    for server in servers {
        let ratios: Vec<f64> = rows.iter().filter_map(|row| Some(row.ratio_to(server)?.median)).collect();
        cells.push(extent_of_shortfall(&ratios));
    }
    if cells.iter().all(Option::is_none) {
        return None;
    }
    let mut line = vec![topic.to_owned()];
    line.extend(cells.into_iter().map(|cell| cell.unwrap_or_else(|| "–".into())));
    Some(line)
}

/// The worst ratio, and how many are above 1. `None` if none is.
fn extent_of_shortfall(ratios: &[f64]) -> Option<String> {
    let behind: Vec<f64> = ratios.iter().copied().filter(|ratio| *ratio > 1.0).collect();
    let worst = short(behind.iter().copied().reduce(f64::max)?);
    Some(format!("{worst} ({} of {})", behind.len(), ratios.len()))
}

/// One row for each case of a part.
fn rows_of<'a>(results: &'a Results, part: &str, measure: Measure) -> Vec<Row<'a>> {
    results.cases_of(part).map(|case| Row::new(plain(&case.what), case, measure)).collect()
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
    let has_waiting = rows.iter().any(|row| row.case.peers.contains_key(WAITING));
    let servers: Vec<&str> = SERVERS.into_iter().filter(|server| has_waiting || *server != WAITING).collect();
    let mut references = vec![REFERENCE];
    let mut head = vec![title.to_owned()];
    head.extend(servers.iter().map(|server| label(server, results)));
    head.push("keyval / Valkey".to_owned());
    if has_waiting {
        references.push(WAITING);
        head.push("keyval / Valkey with WAIT 1".to_owned());
    }
    table(&head, rows.iter().map(|row| row.cells(&servers, &references)))
}

fn geometric_mean(figures: &[f64]) -> Option<f64> {
    (!figures.is_empty()).then(|| (figures.iter().map(|figure| figure.ln()).sum::<f64>() / figures.len() as f64).exp())
}
