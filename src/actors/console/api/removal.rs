//! The previews of `MESH DROP` and `MESH DRAIN`, with the warnings that `keyval ctl` asks the operator to confirm.

use keyval_dispatch::mesh;
use keyval_messages::ownership::Order;
use keyval_messages::status::{NodeStatus, OrderDone};
use keyval_types::NodeId;
use serde::Serialize;

use super::caller::Caller;
use super::error::{ApiError, ApiResult};
use super::session::{self, Command, command};
use crate::actors::client::admin;

#[derive(Serialize)]
pub struct Preview {
    lines: Vec<String>,
    /// Set if the removal gives up copies of the data.
    warning: Option<String>,
    /// The command, which names the node by its id, because the name may pass to a successor meanwhile.
    #[serde(skip)]
    order: Command,
}

pub async fn preview(caller: &Caller, order: &Command) -> ApiResult<Preview> {
    caller.require(order)?;
    let (answer, roster) = admin::with_view(caller.node(), |view| (mesh::answer(view, order), mesh::nodes(view).nodes));
    let find = |id: NodeId| {
        roster
            .iter()
            .find(|node| node.id == id.to_string())
            .ok_or_else(|| refused("the node is off the roster already"))
    };
    match answer {
        mesh::Answer::Order(Order::Drop { node }) => preview_drop(caller, find(node)?, &roster).await,
        mesh::Answer::Order(Order::Drain { node }) => preview_drain(caller, find(node)?, &roster).await,
        mesh::Answer::Reply(refusal) => Err(refusal.into()),
        _ => unreachable!("the command is MESH DROP or MESH DRAIN"),
    }
}

async fn preview_drop(caller: &Caller, node: &NodeStatus, roster: &[NodeStatus]) -> ApiResult<Preview> {
    let NodeStatus { name, id, state, commander, .. } = node;
    if *commander && state != "suspect" {
        return Err(refused(&format!("{name} is the commander; make it step down and stop its process, then drop it")));
    }
    let map = session::bytes(caller.inspect(command!["MESH", "MAP"]).await?)?;
    let map: mesh::MapReplicas = serde_json::from_slice(&map).expect("this node has written the map");
    let lines = vec![format!("{name} ({id}) would be removed from the roster")];
    Ok(Preview { lines, warning: mesh::drop_warning(node, roster, &map), order: command!["MESH", "DROP", id] })
}

async fn preview_drain(caller: &Caller, node: &NodeStatus, roster: &[NodeStatus]) -> ApiResult<Preview> {
    let id = &node.id;
    let moves = session::bytes(caller.inspect(command!["MESH", "DRAIN", id, "DRYRUN"]).await?)?;
    let OrderDone { lines } = serde_json::from_slice(&moves).expect("this node has written the reply");
    let published = caller.node().observed().ok_or_else(|| refused("this node has left the mesh"))?;
    let factor = published.dictionary.settings.factor;
    Ok(Preview { lines, warning: mesh::drain_warning(node, roster, factor), order: command!["MESH", "DRAIN", id] })
}

/// The command that removes a node, unless the operator has to confirm a warning first.
pub async fn if_harmless(caller: &Caller, order: &Command) -> ApiResult<Command> {
    let Preview { warning, order, .. } = preview(caller, order).await?;
    match warning {
        Some(warning) => Err(refused(&format!("{warning}\nConfirm this with \"yes\": true."))),
        None => Ok(order),
    }
}

fn refused(reason: &str) -> ApiError {
    ApiError::from_text(&format!("REFUSED {reason}"))
}
