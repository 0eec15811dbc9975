//! Peer authentication, TLS and secrets.

mod bad_files;
pub mod certificates;
mod connections;
pub mod libraries;
mod migration;
mod peer_key;
mod protected_mode;
mod secrets;
mod tools;
pub mod users;

use std::fs;
use std::process::{Command, Output};
use std::time::Duration;

use keyval_client::{Client, ClientError};
use keyval_messages::client::Reply;
use keyval_messages::status::Status;
use keyval_tls::Connector;

use crate::mesh::{Mesh, Plan, binary, until, until_every};

const TIMEOUT: Duration = Duration::from_secs(90);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);

const PASSWORD: &str = "KEYVAL__CLIENT__PASSWORD";

/// What a node logs once a mesh has admitted it.
const JOINED: &str = "running as a member of the mesh";

fn plan(nodes: usize) -> Plan {
    Plan::of(nodes, 2).with("KEYVAL__MESH__RANGES", "16").with("KEYVAL__FAILURE_TIMEOUT", "1s")
}

/// How a test reaches the nodes. The password is the one in each node's own settings.
#[derive(Clone, Default)]
struct Access(Option<Connector>);

impl Access {
    fn connect(&self, mesh: &Mesh, node: usize) -> Result<Client, ClientError> {
        let node = &mesh.nodes[node];
        let password = node.settings.get(PASSWORD).map(String::as_str);
        Client::connect_with(self.0.as_ref(), &node.client, password, REPLY_TIMEOUT)
    }

    fn status(&self, mesh: &Mesh, node: usize) -> Option<Status> {
        self.connect(mesh, node).and_then(|mut client| client.json(&["MESH", "STATUS"])).ok()
    }

    fn has_problem(&self, mesh: &Mesh, node: usize, code: &str) -> bool {
        self.status(mesh, node).expect("a status").problems.iter().any(|problem| problem.code == code)
    }

    /// Waits until each of these nodes sees exactly that many nodes up, with every range fully replicated and none moving.
    fn until_settled(&self, mesh: &Mesh, nodes: &[usize]) {
        let is_settled = |status: Status| {
            let is_still = status.ranges.loading + status.ranges.leaving == 0 && status.progress.is_none();
            status.well && is_still && status.nodes.up == nodes.len()
        };
        until_every(POLL, "the mesh has settled", TIMEOUT, || {
            nodes.iter().all(|node| self.status(mesh, *node).is_some_and(is_settled))
        });
    }
}

/// Stops a node as an operator would, and starts it with these settings changed.
fn restart_with(mesh: &mut Mesh, node: usize, settings: &[(&str, &str)]) {
    mesh.terminate(node);
    until("the node has stopped", TIMEOUT, || mesh.is_gone(node));
    mesh.nodes[node].settings.extend(settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
    mesh.restart(node);
}

fn log(mesh: &Mesh, node: usize) -> String {
    fs::read_to_string(&mesh.nodes[node].log).expect("a log")
}

fn until_logged(mesh: &Mesh, node: usize, text: &str) {
    until_every(POLL, &format!("the log has {text:?}"), TIMEOUT, || log(mesh, node).contains(text));
}

fn keyval(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    Command::new(binary()).args(arguments).envs(environment.iter().copied()).output().expect("keyval starts")
}

/// The standard output of a run that must succeed.
fn succeeded(output: Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

fn assert_fails_with(output: &Output, texts: &[&str]) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && texts.iter().all(|text| errors.contains(text)), "{texts:?}: {errors}");
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.to_owned().into())
}
