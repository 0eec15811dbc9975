//! `keyval ctl health`: whether a node should get clients.

use keyval_client::ClientError;
use keyval_messages::client::Reply;
use keyval_messages::status::{Nodes, Status};
use keyval_os::output::say_to;

use super::{Session, render, to_json};

pub(super) fn run(asked: &mut Session<'_>) -> Result<bool, ClientError> {
    let status: Status = asked.client.json(&["MESH", "STATUS"])?;
    say_to(asked.output, if asked.json { to_json(&status) } else { render::health(&status) });
    if status.problems.iter().any(|problem| problem.code == "not-serving") {
        return Ok(false);
    }
    // Complete chains serve without a commander.
    if status.commander.is_none() && !matches!(asked.client.call(&["DBSIZE"]), Ok(Reply::Integer(_))) {
        return Ok(false);
    }
    if status.state != "draining" {
        return Ok(true);
    }
    // A drained node is about to close its ports.
    let roster: Nodes = asked.client.json(&["MESH", "NODES"])?;
    Ok(roster.nodes.iter().any(|node| node.me && node.holds + node.loading > 0))
}
