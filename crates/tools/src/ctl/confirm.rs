//! Asks the operator for confirmation, as before a node's removal gives up copies of the data.

use std::io::{self, IsTerminal, Write};

use keyval_client::{Client, ClientError};
use keyval_dispatch::mesh::{drain_warning, drop_warning};
use keyval_messages::status::{NodeStatus, Nodes};

use crate::mesh_settings;

#[derive(Clone, Copy)]
pub(super) enum Removal {
    Drop,
    Drain,
}

impl Removal {
    /// The node's id, and the warning about its removal, if there is one.
    pub fn examine(self, client: &mut Client, name_or_id: &str) -> Result<(String, Option<String>), ClientError> {
        let Nodes { nodes, .. } = client.json(&["MESH", "NODES"])?;
        let node = find(&nodes, name_or_id).ok_or_else(|| {
            ClientError::Refused(format!("{name_or_id:?} names no single node; `keyval ctl nodes` lists them"))
        })?;
        let warning = match self {
            Self::Drop => drop_warning(node, &nodes, &client.json(&["MESH", "MAP"])?),
            Self::Drain => drain_warning(node, &nodes, mesh_settings::replication_factor(client)),
        };
        Ok((node.id.clone(), warning))
    }

    /// Fails unless the removal is harmless, or the operator accepts its warning on a terminal. Returns the node's id,
    /// because its name may pass to a successor while the question is open.
    pub fn confirm(self, client: &mut Client, name_or_id: &str) -> Result<String, ClientError> {
        let (id, warning) = self.examine(client, name_or_id)?;
        let Some(warning) = warning else { return Ok(id) };
        if !io::stdin().is_terminal() {
            let warning = warning.replace('\n', " ");
            return Err(ClientError::Refused(format!("{warning} Nothing was changed; --yes goes ahead anyway")));
        }
        match ask(&format!("{warning}\nGo ahead anyway?")) {
            true => Ok(id),
            false => Err(ClientError::Refused("cancelled; nothing was changed".into())),
        }
    }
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
