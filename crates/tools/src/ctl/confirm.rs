//! Asks the operator before `keyval ctl drop` removes a live node or gives up data.

use std::io::{self, Write};

use keyval_client::{Client, ClientError};
use keyval_messages::status::{Map, NodeStatus, Nodes, Run};

/// Returns what to pass to `MESH DROP`, or `None` if the operator declines. A confirmed node is named by its id, because its name may
/// pass to a successor while the question is open.
pub(super) fn node_to_drop(client: &mut Client, name_or_id: &str) -> Result<Option<String>, ClientError> {
    let roster: Nodes = client.json(&["MESH", "NODES"])?;
    // The mesh explains why a name matches no node, or several.
    let Some(node) = find(&roster.nodes, name_or_id) else { return Ok(Some(name_or_id.to_owned())) };
    let is_confirmed =
        warning(node, &roster.nodes, &client.json(&["MESH", "MAP"])?).is_none_or(|warning| ask(&warning));
    Ok(is_confirmed.then(|| node.id.clone()))
}

/// The node with this name, or else the only one whose id begins like this.
fn find<'a>(nodes: &'a [NodeStatus], text: &str) -> Option<&'a NodeStatus> {
    let prefix = text.to_ascii_lowercase();
    let mut by_id = nodes.iter().filter(|node| prefix.len() >= 4 && node.id.starts_with(&prefix));
    nodes.iter().find(|node| node.name == text).or_else(|| by_id.next().filter(|_| by_id.next().is_none()))
}

fn warning(node: &NodeStatus, roster: &[NodeStatus], map: &Map) -> Option<String> {
    let NodeStatus { name, id, state, holds, .. } = node;
    if state != "suspect" {
        return Some(format!(
            "{name} ({id}) is {state} and holds {holds} ranges. Dropping it stops it and discards its replicas at once;\n\
             `keyval ctl drain {name}` moves them to other nodes first."
        ));
    }
    let waiting = map.runs.iter().filter(|run| !run.served && run.holders.iter().any(|holder| holder.id == *id));
    let is_running = |id: &str| roster.iter().any(|other| other.id == id && other.state != "suspect");
    let (shared, sole): (Vec<&Run>, Vec<&Run>) =
        waiting.partition(|run| run.holders.iter().any(|other| other.state != "loading" && is_running(&other.id)));
    let count = |runs: Vec<&Run>| runs.iter().map(|run| usize::from(run.ranges.1 - run.ranges.0) + 1).sum::<usize>();
    let (shared, sole) = (count(shared), count(sole));
    let mut lines = vec![format!("{name} ({id}) is a replica of {} ranges that no node serves.", shared + sole)];
    if shared > 0 {
        lines.push(format!(
            "{shared} of them have another replica on a running node, and continue from its archive. They lose what that archive lacks:\n\
             nothing with archive.mode = \"through\", the last archive.window with \"behind\", and everything with \"off\"."
        ));
    }
    if sole > 0 {
        lines.push(format!(
            "{sole} of them have no other replica on a running node. Dropping {name} gives up its copy of their data."
        ));
    }
    (lines.len() > 1).then(|| lines.join("\n"))
}

/// Anything but "y" or "yes" declines, including the end of the input.
fn ask(warning: &str) -> bool {
    let _ = write!(io::stderr(), "{warning}\nDrop it? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok() && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}
