//! Asks the operator for confirmation, as before `keyval ctl drop` removes a live node or gives up data.

use std::io::{self, Write};

use keyval_client::{Client, ClientError};
use keyval_dispatch::mesh::drop_warning;
use keyval_messages::status::{NodeStatus, Nodes};

/// Returns what to pass to `MESH DROP`, or `None` if the operator declines. A confirmed node is named by its id, because its name may
/// pass to a successor while the question is open.
pub(super) fn node_to_drop(client: &mut Client, name_or_id: &str) -> Result<Option<String>, ClientError> {
    let roster: Nodes = client.json(&["MESH", "NODES"])?;
    // The mesh explains why a name matches no node, or several.
    let Some(node) = find(&roster.nodes, name_or_id) else { return Ok(Some(name_or_id.to_owned())) };
    let is_confirmed = drop_warning(node, &roster.nodes, &client.json(&["MESH", "MAP"])?)
        .is_none_or(|warning| ask(&format!("{warning}\nDrop it?")));
    Ok(is_confirmed.then(|| node.id.clone()))
}

/// The node with this name, or else the only one whose id begins like this.
fn find<'a>(nodes: &'a [NodeStatus], text: &str) -> Option<&'a NodeStatus> {
    let prefix = text.to_ascii_lowercase();
    let mut by_id = nodes.iter().filter(|node| prefix.len() >= 4 && node.id.starts_with(&prefix));
    nodes.iter().find(|node| node.name == text).or_else(|| by_id.next().filter(|_| by_id.next().is_none()))
}

/// Anything but "y" or "yes" declines, including the end of the input.
pub(super) fn ask(question: &str) -> bool {
    let _ = write!(io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok() && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}
