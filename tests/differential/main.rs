//! Compares a mesh of real nodes with Valkey 9.1 on random commands, through the client port. `redis_8.rs` compares it with Redis.
//!
//! `runner.rs` lists the environment variables, and `generator.rs` describes the templates. `KEYVAL_BINARY` selects another build.

mod acl;
mod blocking;
mod cluster_port;
mod cluster_roles;
mod compare;
mod config;
mod generator;
mod groups;
mod ignored;
mod mesh;
mod pubsub;
mod redis_8;
mod resp;
mod runner;
mod scripts;
mod shards;
mod statistics;
mod template;
mod transactions;
mod valkey;

use std::fs;
use std::net::TcpStream;

use tempfile::TempDir;

use crate::mesh::Mesh;
use crate::resp::{Command, Connection, Value};
use crate::runner::Subject;
use crate::valkey::Valkey;

const NODES: usize = 3;

/// A client that changes its node with each round, so that commands run both locally and forwarded.
struct Client {
    mesh: Mesh,
    connection: Connection<TcpStream>,
}

impl Subject for Client {
    fn reset(&mut self, resp3: bool, variant: u64) -> String {
        self.mesh.verify();
        let node = variant as usize % NODES;
        self.connection = self.mesh.connect(node);
        self.connection.reset(resp3);
        format!("node {node}")
    }

    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        self.connection.pipeline(commands)
    }
}

/// A key prefix that keeps all keys in one range.
const ONE_RANGE: &str = "{t}";
/// A key prefix that spreads the keys over all ranges and nodes.
const ALL_RANGES: &str = "t:";

/// A copy of the templates whose keys start with `prefix`.
fn templates(prefix: &str) -> TempDir {
    copy_templates("templates", prefix)
}

fn copy_templates(name: &str, prefix: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for file in fs::read_dir(format!("{}/tests/differential/{name}", env!("CARGO_MANIFEST_DIR"))).expect("templates") {
        let file = file.expect("a template file");
        let text = fs::read_to_string(file.path()).expect("text").replace(ONE_RANGE, prefix);
        fs::write(folder.path().join(file.file_name()), text).expect("a writable folder");
    }
    folder
}

/// Splits a line at its spaces. Text in double quotes is one argument, with a byte for each character.
fn quoted_command(line: &str) -> Command {
    let mut arguments = Vec::new();
    for (index, part) in line.split('"').enumerate() {
        if index % 2 == 0 {
            arguments.extend(part.split_whitespace().map(Vec::from));
        } else {
            arguments.push(part.chars().map(|letter| letter as u8).collect());
        }
    }
    arguments
}

fn compare_mesh(prefix: &str, commands: usize) {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(NODES);
    let mut client = Client { connection: mesh.connect(0), mesh };
    runner::run(&mut client, &mut valkey, templates(prefix).path(), commands);
    client.mesh.verify();
}

#[test]
fn a_mesh_replies_like_valkey() {
    compare_mesh(ONE_RANGE, 20_000);
}

#[test]
fn a_mesh_replies_like_valkey_with_keys_on_all_nodes() {
    compare_mesh(ALL_RANGES, 20_000);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_mesh_replies_like_valkey_to_a_hundred_thousand_commands() {
    compare_mesh(ONE_RANGE, 50_000);
    compare_mesh(ALL_RANGES, 50_000);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_mesh_replies_like_valkey_to_a_million_commands() {
    compare_mesh(ONE_RANGE, 500_000);
    compare_mesh(ALL_RANGES, 500_000);
}
