//! `keyval ctl hotkeys`: the most used and the largest keys of the whole mesh, merged from the replies to `MESH HOTKEYS`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::Write;
use std::thread;
use std::time::Duration;

use clap::Args;
use keyval_client::{Client, ClientError};
use keyval_dispatch::mesh::MAX_REPORT_ENTRIES;
use keyval_messages::activity::{HotKey, KeyReport, LargeKey, NodeReport, Reports};
use keyval_os::output::say_to;
use serde::Serialize;

use super::reports::{Missing, section, size};
use super::to_json;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Identifies a key across the nodes' reports: its database and its name.
type KeyId = (u8, String);

#[derive(Debug, Args)]
pub(super) struct Options {
    /// How many keys to list of each sort.
    #[arg(long, short = 'n', value_name = "NUMBER", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_REPORT_ENTRIES)))]
    count: u16,
}

#[derive(Debug, Default, Serialize)]
struct Keys {
    hot: Vec<Hot>,
    large: Vec<Large>,
    missing: Vec<Missing>,
}

/// A key with its rate summed over the nodes that report it.
#[derive(Debug, Serialize)]
struct Hot {
    #[serde(flatten)]
    key: HotKey,
    nodes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Large {
    #[serde(flatten)]
    key: LargeKey,
    node: String,
}

/// Prints the most used and the largest keys. Returns whether every node answered.
pub(super) fn run(
    client: &mut Client,
    options: &Options,
    json: bool,
    output: &mut dyn Write,
) -> Result<bool, ClientError> {
    let keys = Keys::merge(complete_reports(client)?, options.count.into());
    say_to(output, if json { to_json(&keys) } else { keys.render() });
    Ok(keys.missing.is_empty())
}

/// Starts a scan for large keys on every node, and asks until each has finished or stopped answering.
fn complete_reports(client: &mut Client) -> Result<Vec<NodeReport<KeyReport>>, ClientError> {
    // Ask for as many keys as possible: a key whose total rate is high need not be among the first few of any single node.
    let count = MAX_REPORT_ENTRIES.to_string();
    let is_scanning = |node: &NodeReport<KeyReport>| node.report.as_ref().is_some_and(|report| report.scanning);
    let Reports { mut nodes } = client.json(&["MESH", "HOTKEYS", &count, "RESCAN"])?;
    while nodes.iter().any(is_scanning) {
        thread::sleep(POLL_INTERVAL); // polling interval
        let newer: Reports<KeyReport> = client.json(&["MESH", "HOTKEYS", &count])?;
        let newest = |node: NodeReport<KeyReport>| match is_scanning(&node) {
            true => newer.nodes.iter().find(|newer| newer.id == node.id).cloned(),
            false => Some(node),
        };
        nodes = nodes.into_iter().filter_map(newest).collect();
    }
    Ok(nodes)
}

impl Keys {
    fn merge(nodes: Vec<NodeReport<KeyReport>>, count: usize) -> Self {
        let missing = nodes.iter().filter_map(Missing::of).collect();
        let (mut hot, mut large) = (BTreeMap::<KeyId, Hot>::new(), Vec::new());
        for (name, report) in nodes.into_iter().filter_map(|node| Some((node.name, node.report?))) {
            for key in report.hot {
                let (id, rate) = ((key.database, key.key.hex.clone()), key.commands_per_second);
                let sum =
                    hot.entry(id).or_insert(Hot { key: HotKey { commands_per_second: 0.0, ..key }, nodes: Vec::new() });
                sum.key.commands_per_second += rate;
                sum.nodes.push(name.clone());
            }
            large.extend(report.large.into_iter().map(|key| Large { key, node: name.clone() }));
        }
        let mut hot: Vec<Hot> = hot.into_values().collect();
        hot.sort_by(|a, b| b.key.commands_per_second.total_cmp(&a.key.commands_per_second));
        hot.truncate(count);
        large.sort_by_key(|large| (Reverse(large.key.bytes), large.key.database, large.key.key.hex.clone()));
        // If a key's range moved during the scan, two nodes report that key. List it once.
        large.dedup_by(|a, b| a.key == b.key && a.node != b.node);
        large.truncate(count);
        Self { hot, large, missing }
    }

    fn render(&self) -> String {
        let hot = self.hot.iter().map(|Hot { key, nodes }| {
            vec![
                format!("{:.0}", key.commands_per_second),
                key.database.to_string(),
                nodes.join(","),
                key.key.text.clone(),
            ]
        });
        let large = self.large.iter().map(|Large { key, node }| {
            let name = format!("{}{}", key.key.text, if key.truncated { "..." } else { "" });
            vec![
                size(key.bytes as f64),
                key.kind.clone(),
                key.length.to_string(),
                key.database.to_string(),
                node.clone(),
                name,
            ]
        });
        let mut parts = vec![
            section("hot keys", "cmd/s db nodes key", hot.collect()),
            section("large keys", "size type length db node key", large.collect()),
        ];
        parts.extend(self.missing.iter().map(Missing::line));
        parts.join("\n\n")
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::activity::KeyName;

    use super::*;

    #[test]
    fn the_rates_of_one_key_on_several_nodes_add_up() {
        let node = |name: &str, keys: &[(&str, f64)]| {
            let hot = keys.iter().map(|&(key, commands_per_second)| HotKey {
                database: 0,
                key: KeyName::new(key.as_bytes()),
                commands_per_second,
            });
            let report = Some(KeyReport { hot: hot.collect(), ..KeyReport::default() });
            NodeReport { name: name.into(), id: name.into(), report, error: None }
        };
        let keys =
            Keys::merge(vec![node("a", &[("alone", 50.0), ("spread", 30.0)]), node("b", &[("spread", 40.0)])], 1);
        assert_eq!(keys.render(), "hot keys\ncmd/s  db  nodes  key\n70     0   a,b    spread\n\nlarge keys: none");
    }
}
