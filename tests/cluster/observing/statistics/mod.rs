//! Command statistics and Redis's diagnostic commands on a mesh with several workers, where commands take every route.

mod counts;
mod logs;
mod mesh_wide;
mod monitor;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::Mesh;
use crate::placement::pinned::{ask, connect, plan, start};

const PATIENCE: Duration = Duration::from_secs(60);

/// Three nodes whose ranges have stopped moving.
pub fn settled_mesh() -> Mesh {
    let mesh = start(plan(3, 2).spread());
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// Sends the commands in one write, as RESP arrays, so that they can run from their raw bytes.
pub fn pipeline(client: &mut Client, lines: impl IntoIterator<Item = String>) -> Vec<Reply> {
    let commands: Vec<String> = lines.into_iter().collect();
    client.send_lines(&commands).expect("a connection");
    commands.iter().map(|_| client.reply().expect("a reply")).collect()
}

fn info(address: &str, sections: &str) -> BTreeMap<String, String> {
    fields(&ask(&mut connect(address, 0), &format!("INFO {sections} node")))
}

fn fields(text: &str) -> BTreeMap<String, String> {
    text.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name.into(), value.into())).collect()
}

/// One number of a value like `calls=1,usec=2`. Zero if `INFO` has no such line.
fn number(info: &BTreeMap<String, String>, line: &str, field: &str) -> u64 {
    let value =
        |text: &String| text.split(',').find_map(|pair| pair.strip_prefix(field)?.strip_prefix('=')?.parse().ok());
    info.get(line).map_or(0, |text| value(text).expect("the field"))
}

/// Keys that a node heads, across its workers.
pub fn keys_headed_by(mesh: &Mesh, node: usize) -> Vec<String> {
    mesh.until_redirecting();
    let mut client = connect(&mesh.nodes[node].cluster, 0);
    let keys = (0..120).map(|number| format!("k{number}"));
    keys.filter(|key| !ask(&mut client, &format!("OBJECT REFCOUNT {key}")).starts_with("-MOVED")).collect()
}
