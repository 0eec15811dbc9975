//! `keyval ctl prefixes` and `keyval ctl load`: which keys take the memory, and who sends the commands.

use std::thread;
use std::time::Duration;

use clap::Args;
use keyval_client::ClientError;
use keyval_dictionary::backups::describe_time;
use keyval_dispatch::mesh::MAX_REPORT_ENTRIES;
use keyval_messages::node::usage::{ListedPrefix, Load, MissingNode, PrefixReport, Traffic};
use keyval_os::output::{escape_field, say_to};

use super::reports::{Missing, section, size};
use super::{Session, to_json};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(super) struct Options {
    /// How many rows to list.
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_REPORT_ENTRIES)))]
    count: u16,
}

/// Starts a scan on every node, and prints its result. Returns whether every node answered.
pub(super) fn prefixes(session: &mut Session<'_>, options: &Options) -> Result<bool, ClientError> {
    let count = options.count.to_string();
    let mut report: PrefixReport = session.client.json(&["MESH", "PREFIXES", &count, "RESCAN"])?;
    while report.scanning {
        thread::sleep(POLL_INTERVAL); // polling interval
        report = session.client.json(&["MESH", "PREFIXES", &count])?;
    }
    say_to(session.output, if session.json { to_json(&report) } else { render_prefixes(&report) });
    Ok(report.missing.is_empty())
}

pub(super) fn load(session: &mut Session<'_>, options: &Options) -> Result<bool, ClientError> {
    session.query(&["MESH", "LOAD", &options.count.to_string()], render_load, |traffic| traffic.missing.is_empty())
}

fn render_prefixes(report: &PrefixReport) -> String {
    let row = |ListedPrefix { database, prefix, totals, grown_bytes }: &ListedPrefix| {
        let growth = |bytes: i64| format!("{}{}", if bytes < 0 { '-' } else { '+' }, size(bytes.unsigned_abs() as f64));
        vec![
            size(totals.bytes as f64),
            percent(totals.bytes, report.total.bytes),
            totals.keys.to_string(),
            percent(totals.persistent_bytes, totals.bytes),
            grown_bytes.map_or("-".into(), growth),
            database.to_string(),
            prefix.text.clone(),
        ]
    };
    let mut title = format!("{} in {} keys", size(report.total.bytes as f64), report.total.keys);
    if let Some(since_ms) = report.since_ms {
        title += &format!(", growth since {}", describe_time(since_ms));
    }
    let table =
        section(&title, "size share keys no-expiry growth db prefix", report.prefixes.iter().map(row).collect());
    with_missing(vec![table], &report.missing)
}

fn render_load(traffic: &Traffic) -> String {
    let seconds = (traffic.duration_ms as f64 / 1e3).max(1.0);
    let row = |load: &Load| {
        let mut cells = vec![format!("{:.0}", load.commands as f64 / seconds), percent(load.commands, traffic.total)];
        cells.extend(load.total_us.map(|us| format!("{:.3}ms", us as f64 / 1e3 / load.commands as f64)));
        cells.push(escape_field(&load.name).into_owned());
        cells
    };
    let parts = vec![
        format!("{} commands in the last {seconds:.0} s", traffic.total),
        section("clients", "cmd/s share client", traffic.clients.iter().map(row).collect()),
        section("commands", "cmd/s share latency command", traffic.commands.iter().map(row).collect()),
    ];
    with_missing(parts, &traffic.missing)
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.1}%", 100.0 * part as f64 / whole.max(1) as f64)
}

fn with_missing(mut parts: Vec<String>, missing: &[MissingNode]) -> String {
    parts.extend(missing.iter().cloned().map(|MissingNode { name, error }| Missing { name, error }.line()));
    parts.join("\n\n")
}
