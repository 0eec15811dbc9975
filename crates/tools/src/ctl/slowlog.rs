//! `keyval ctl slowlog`: the slow commands of all nodes, with where their time went.

use std::cmp::Reverse;

use clap::Args;
use keyval_client::ClientError;
use keyval_dictionary::backups::describe_time;
use keyval_dispatch::mesh::MAX_REPORT_ENTRIES;
use keyval_messages::activity::{Reports, SlowCommand};
use keyval_messages::node::traces::TracedCommand;
use keyval_os::output::escape_field;

use super::Session;
use super::reports::Missing;

/// A longer command is cut off.
const MAX_COMMAND_CHARS: usize = 80;

type SlowLogs = Reports<Vec<TracedCommand>>;

#[derive(Debug, Args)]
pub(super) struct Options {
    /// How many commands to list.
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_REPORT_ENTRIES)))]
    count: u16,
    /// List the slowest of the last day, which outlast restarts, instead of the newest.
    #[arg(long)]
    slowest: bool,
}

pub(super) fn run(session: &mut Session<'_>, options: &Options) -> Result<bool, ClientError> {
    let count = options.count.to_string();
    let command: Vec<&str> =
        ["MESH", "SLOWLOG", &count].into_iter().chain(options.slowest.then_some("SLOWEST")).collect();
    session.query(
        &command,
        |logs| render(logs, options),
        |logs: &SlowLogs| logs.nodes.iter().all(|node| node.error.is_none()),
    )
}

fn render(logs: &SlowLogs, options: &Options) -> String {
    let mut entries: Vec<(&str, &TracedCommand)> = Vec::new();
    for node in &logs.nodes {
        entries.extend(node.report.iter().flatten().map(|entry| (node.name.as_str(), entry)));
    }
    entries.sort_by_key(|(_, entry)| {
        Reverse(if options.slowest { entry.command.duration_us } else { entry.command.at_ms })
    });
    let mut lines = Vec::new();
    for (node, TracedCommand { command, trace, similar, behind, .. }) in entries.into_iter().take(options.count.into())
    {
        let others = if *similar > 0 { format!("  (and {similar} more)") } else { String::new() };
        let duration_ms = command.duration_us as f64 / 1e3;
        lines.push(format!("{}  {duration_ms:.1}ms  {}{others}", describe_time(command.at_ms), text(command)));
        lines.push(format!("  client {} on {node}", client(command)));
        lines.extend(behind.iter().map(|cause| format!("  waited behind client {}: {}", client(cause), text(cause))));
        lines.extend(trace.iter().map(|trace| format!("  trace={}: {trace}", trace.id)));
    }
    if lines.is_empty() {
        lines.push("no slow commands".into());
    }
    let missing = logs.nodes.iter().filter_map(Missing::of).map(|node| node.line());
    lines.iter().map(|line| escape_field(line).into_owned()).chain(missing).collect::<Vec<_>>().join("\n")
}

fn text(command: &SlowCommand) -> String {
    command.arguments.join(" ").chars().take(MAX_COMMAND_CHARS).collect()
}

fn client(command: &SlowCommand) -> String {
    format!("{} {}", command.client, command.client_name).trim_end().to_owned()
}
