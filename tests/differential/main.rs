//! Compares a mesh of real nodes with Valkey 9.1 on random commands, through the client port.
//!
//! `runner.rs` lists the environment variables, and `generator.rs` describes the templates. `KEYVAL_BINARY` selects another build.

mod acl;
mod blocking;
mod compare;
mod config;
mod generator;
mod mesh;
mod pubsub;
mod resp;
mod runner;
mod scripts;
mod statistics;
mod template;
mod transactions;
mod valkey;

use std::net::TcpStream;
use std::path::Path;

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

    /// Leaves out a listed difference: `COPY` to another existing database, which a mutation can produce.
    fn accepts(&self, command: &Command) -> bool {
        let is_other_database = |number: &[u8]| (1..16).any(|database| number == database.to_string().as_bytes());
        let names_one = |pair: &[Vec<u8>]| pair[0].eq_ignore_ascii_case(b"DB") && is_other_database(&pair[1]);
        !(command[0].eq_ignore_ascii_case(b"COPY") && command.windows(2).any(names_one))
    }

    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        self.connection.pipeline(commands)
    }
}

fn templates() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/differential/templates"))
}

fn compare_mesh(commands: usize) {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(NODES);
    let mut client = Client { connection: mesh.connect(0), mesh };
    runner::run(&mut client, &mut valkey, templates(), commands);
    client.mesh.verify();
}

#[test]
fn a_mesh_replies_like_valkey() {
    compare_mesh(20_000);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_mesh_replies_like_valkey_to_a_million_commands() {
    compare_mesh(1_000_000);
}
