//! Import and export of RDB files, compared with the real servers that write and load them.

pub mod contents;
pub mod data;
mod export;
mod import;
mod recent;
pub mod refusals;
pub mod server;

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use keyval_client::Client;
use serde_json::Value;

use crate::mesh::{Mesh, binary};

pub const TIMEOUT: Duration = Duration::from_secs(120);

pub fn connect(address: &str) -> Client {
    Client::connect(address, None, TIMEOUT).expect("the server is running")
}

pub fn start_mesh(nodes: usize, copies: u8) -> Mesh {
    crate::commands::collections::start(
        crate::commands::collections::plan(copies).with("KEYVAL__FAILURE_TIMEOUT", "2s"),
        nodes,
    )
}

fn ctl(mesh: &Mesh, node: usize, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(["ctl", "--json", "--at", &mesh.nodes[node].client]).args(arguments);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// What a command printed.
#[derive(Debug)]
struct Report {
    json: Value,
    stderr: String,
}

impl Report {
    fn of(command: &mut Command) -> Self {
        let output = command.output().expect("keyval starts");
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(output.status.success(), json["error"].is_null(), "{output:?}");
        Self { json, stderr: String::from_utf8(output.stderr).expect("text") }
    }

    #[track_caller]
    fn succeeded(self) -> Self {
        assert!(self.json["error"].is_null(), "{self:?}");
        self
    }

    #[track_caller]
    fn failed_with(self, text: &str) -> Self {
        assert!(self.json["error"].as_str().is_some_and(|error| error.contains(text)), "no `{text}` in {self:?}");
        self
    }
}

fn import_file(mesh: &Mesh, file: &Path, flags: &[&str]) -> Report {
    Report::of(ctl(mesh, 0, &["import"]).arg(file).args(flags))
}

fn import_stdin(mesh: &Mesh, file: &Path, flags: &[&str]) -> Report {
    Report::of(ctl(mesh, 0, &["import", "-"]).args(flags).stdin(File::open(file).expect("the file exists")))
}
