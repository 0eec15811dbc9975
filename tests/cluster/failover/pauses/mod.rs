//! A stall, a move or a drain is only a pause: with the default settings, clients wait and get no error.

mod planned;
mod stalls;

use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan};

const TIMEOUT: Duration = Duration::from_secs(60);

const KEY: &str = "{q}";

/// A mesh whose heads stay where they are, with the head and the tail of [`KEY`], and the third node.
fn three_nodes(plan: Plan) -> (Mesh, [usize; 3]) {
    let mesh = Mesh::of(plan.with_fixed_heads().without_learning());
    mesh.until_settled(0, TIMEOUT);
    let [head, tail] = mesh.holders(0, KEY)[..] else { panic!("the key has two replicas") };
    (mesh, [head, tail, 3 - head - tail])
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    Client::connect(&mesh.nodes[node].client, TIMEOUT).unwrap()
}

/// A new connection that has sent these commands.
fn send(mesh: &Mesh, node: usize, lines: &[&str]) -> Client {
    let mut client = connect(mesh, node);
    client.send_lines(&lines.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
    client
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

/// What the status of a node says about the writes that wait, if it fails for them.
fn waiting_writes(mesh: &Mesh, node: usize) -> Option<String> {
    let status = mesh.ctl(node, &["status"])?;
    let problem =
        status["problems"].as_array()?.iter().find(|it| it["code"] == "writes-waiting" && it["grave"] == true)?;
    Some(format!("{}; {}", problem["what"], problem["doing"]))
}
