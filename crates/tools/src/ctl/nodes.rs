//! `keyval ctl nodes`: the roster, with each node's share of the data and of the traffic as the commander knows it.

use keyval_client::{Client, ClientError};
use keyval_dictionary::groups::{GroupsReport, NodeShare};
use keyval_messages::status::ShardCounts;
use keyval_messages::status::{FeatureLevelStatus, NodeStatus, Nodes};
use keyval_os::output::table;
use serde::Serialize;

use super::reports::{header, size};
use super::{groups, render};

/// [`Nodes`], with figures beside the fields of each node.
#[derive(Debug, Serialize)]
pub(super) struct Roster<'a> {
    version: u64,
    nodes: Vec<Node<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    feature_level: Option<&'a FeatureLevelStatus>,
}

#[derive(Debug, Serialize)]
struct Node<'a> {
    #[serde(flatten)]
    status: &'a NodeStatus,
    #[serde(flatten)]
    share: Option<&'a NodeShare>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<&'a ShardCounts>,
}

/// The roster and the commander's figures. The figures may be missing, because the roster is most needed while the commander is down.
pub(super) fn fetch(client: &mut Client) -> Result<(Nodes, GroupsReport), ClientError> {
    let listing: Nodes = client.json(&["MESH", "NODES"])?;
    let report = client.json(&groups::LIST).unwrap_or_default();
    Ok((listing, report))
}

impl<'a> Roster<'a> {
    pub fn new(nodes: &'a Nodes, report: &'a GroupsReport) -> Self {
        let node = |status: &'a NodeStatus| Node {
            status,
            share: report.nodes.get(&status.id),
            shards: nodes.shards.get(&status.id),
        };
        Self {
            version: nodes.version,
            nodes: nodes.nodes.iter().map(node).collect(),
            feature_level: nodes.feature_level.as_ref(),
        }
    }

    pub fn render(&self) -> String {
        let titles = "name id role state vote heads holds weight zone client peer level data load shards";
        let mut rows = vec![header(titles)];
        for node in &self.nodes {
            let mut row = render::node_row(node.status, self.feature_level);
            row.extend(columns(node.share));
            row.push(node.shards.map_or_else(|| "-".into(), |it| format!("{}/{}", it.heads, it.holds)));
            rows.push(row);
        }
        table(&rows)
    }
}

fn columns(share: Option<&NodeShare>) -> [String; 2] {
    let data = share.map(|it| format!("{} ({:.0}%)", size(it.bytes as f64), it.bytes_share * 100.0));
    let load = share.and_then(|it| Some(format!("{:.0}/s ({:.0}%)", it.commands_per_second?, it.load_share? * 100.0)));
    [data, load].map(|text| text.unwrap_or_else(|| "-".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_shows_its_shares_or_dashes() {
        let share =
            NodeShare { bytes: 3 << 20, bytes_share: 0.75, commands_per_second: Some(90.0), load_share: Some(0.9) };
        assert_eq!(columns(Some(&share)), ["3.0MiB (75%)", "90/s (90%)"]);
        assert_eq!(columns(None), ["-", "-"]);
    }
}
