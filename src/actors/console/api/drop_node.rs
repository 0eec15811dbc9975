//! The preview of `MESH DROP`, with the warning that `keyval ctl drop` asks the operator to confirm.

use keyval_dispatch::mesh;
use keyval_messages::ownership::Order;
use keyval_messages::status::NodeStatus;
use serde::Serialize;

use super::caller::Caller;
use super::error::{ApiError, ApiResult};
use super::session::{self, Command, command};
use crate::actors::client::admin;

#[derive(Serialize)]
pub struct Preview {
    lines: Vec<String>,
    /// Set if the node is running, or if ranges wait for its data.
    warning: Option<String>,
    #[serde(skip)]
    id: String,
}

pub async fn preview(caller: &Caller, order: &Command) -> ApiResult<Preview> {
    caller.require(order)?;
    let (answer, roster) = admin::with_view(caller.node(), |view| (mesh::answer(view, order), mesh::nodes(view).nodes));
    let id = match answer {
        mesh::Answer::Order(Order::Drop { node }) => node.to_string(),
        mesh::Answer::Reply(refusal) => return Err(refusal.into()),
        _ => unreachable!("the command is MESH DROP"),
    };
    let node = roster.iter().find(|node| node.id == id).ok_or_else(|| refused("the node is off the roster already"))?;
    let NodeStatus { name, state, commander, .. } = node;
    if *commander && state != "suspect" {
        return Err(refused(&format!("{name} is the commander; make it step down and stop its process, then drop it")));
    }
    let map = session::bytes(caller.inspect(command!["MESH", "MAP"]).await?)?;
    let map: mesh::MapReplicas = serde_json::from_slice(&map).expect("this node has written the map");
    let lines = vec![format!("{name} ({id}) would be removed from the roster")];
    Ok(Preview { lines, warning: mesh::drop_warning(node, &roster, &map), id })
}

/// The command that drops a node, unless the operator has to confirm a warning first. It names the node by its id, because the name may
/// pass to a successor meanwhile.
pub async fn if_harmless(caller: &Caller, order: &Command) -> ApiResult<Command> {
    let Preview { warning, id, .. } = preview(caller, order).await?;
    match warning {
        Some(warning) => Err(refused(&format!("{warning}\nConfirm this with \"yes\": true."))),
        None => Ok(command!["MESH", "DROP", id]),
    }
}

fn refused(reason: &str) -> ApiError {
    ApiError::from_text(&format!("REFUSED {reason}"))
}
