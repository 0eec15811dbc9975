//! `keyval migrate`, from real Redis and Valkey servers.

mod faults;
mod inspection;
mod live;
pub mod mock;
mod modules;
mod refusals;
mod scan;
pub mod sources;
pub mod tool;
mod verify;
pub mod workload;

use self::tool::Tool;
use crate::copying::rdb::contents::{assert_same, contents};
use crate::mesh::Mesh;

/// Compares a mesh with a server, without the tool and with it.
#[track_caller]
fn assert_migrated(server: &str, mesh: &Mesh, node: usize, databases: &[u8]) {
    let at = &mesh.nodes[node].client;
    assert_same(&contents(at, databases), &contents(server, databases), "the mesh");
    Tool::start(server, at, &["--verify"]).succeeds();
}
