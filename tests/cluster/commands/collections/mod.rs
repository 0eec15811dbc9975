//! Collections in real meshes: large ones, their cost in the archive and in memory, their transfer, and Redis's own tools.

mod bloom;
mod costs;
mod json;
mod large;
pub mod sample;
mod tools;
mod transfer;
mod whole;

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};

const TIMEOUT: Duration = Duration::from_secs(300);

pub fn plan(copies: u8) -> Plan {
    Plan::of(1, copies).hasty().with("KEYVAL__MESH__RANGES", "16")
}

/// Starts the nodes one by one, so that each can be restarted.
pub fn start(plan: Plan, nodes: usize) -> Mesh {
    let mut mesh = Mesh::without_nodes(plan);
    for count in 1..=nodes {
        mesh.add(0);
        until("the node has joined", Duration::from_secs(60), || mesh.roster_size(0) == Some(count));
    }
    mesh.until_well(0, nodes, TIMEOUT);
    mesh.until_settled(0, TIMEOUT);
    // A new head waits out a lease, which a long failure timeout makes longer than a command may wait.
    until("every range is served", TIMEOUT, || matches!(mesh.ask(0, &["DBSIZE"]), Ok(Reply::Integer(_))));
    mesh
}

/// A connection that waits long enough for the largest reply.
fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, TIMEOUT).expect("the node is running")
}
