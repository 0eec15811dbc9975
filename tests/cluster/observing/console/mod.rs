//! The HTTP console: its server, who may use its API, the API itself, and the web console in a browser.

mod access;
mod actions;
mod browser;
mod history;
mod keys;
mod server;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan};

const PATIENCE: Duration = Duration::from_secs(90);

fn plan(nodes: usize) -> Plan {
    let plan = Plan::of(nodes, 2).hasty().with("KEYVAL__MESH__RANGES", "32").with("KEYVAL__NODE__WORKERS", "1");
    plan.with("KEYVAL__FAILURE_TIMEOUT", "3s").with("KEYVAL__CLIENT__PARK", "10s")
}

fn start(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan);
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// Runs commands whose arguments are separated by spaces, and expects no error.
fn run(mesh: &Mesh, lines: &[&str]) {
    let mut client = Client::connect(&mesh.nodes[0].client, PATIENCE).expect("the node listens");
    for line in lines {
        let reply = client.ask(&Vec::from_iter(line.split(' '))).expect("a reply");
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    /// In lower case.
    head: String,
    pub body: String,
}

impl Response {
    /// The body of a success.
    #[track_caller]
    fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        serde_json::from_str(&self.body).expect("JSON")
    }

    #[track_caller]
    fn assert_error(&self, status: u16, text: &str) {
        assert!(self.status == status && self.body.contains(text), "{self:?}");
    }
}

/// An HTTP client that sends exactly the headers that it is given.
#[derive(Clone)]
pub struct Http {
    address: String,
    headers: String,
}

impl Http {
    pub fn of(mesh: &Mesh, node: usize) -> Self {
        Self { address: mesh.nodes[node].console.clone(), headers: String::new() }
    }

    fn with(&self, header: &str) -> Self {
        Self { address: self.address.clone(), headers: format!("{}{header}\r\n", self.headers) }
    }

    pub fn logged_in(&self, credentials: &str) -> Self {
        self.with(&format!("Authorization: Basic {}", STANDARD.encode(credentials)))
    }

    pub fn get(&self, path: &str) -> Response {
        self.send("GET", path, "")
    }

    pub fn post(&self, path: &str, body: &Value) -> Response {
        self.with("Content-Type: application/json").send("POST", path, &body.to_string())
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Response {
        let mut stream = TcpStream::connect(&self.address).expect("the console listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        let request =
            format!("{method} {path} HTTP/1.1\r\n{}Content-Length: {}\r\n\r\n{body}", self.headers, body.len());
        stream.write_all(request.as_bytes()).expect("an open connection");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        let (head, body) = response.split_once("\r\n\r\n").expect("a complete response");
        Response { status: head[9..12].parse().expect("a status"), head: head.to_lowercase(), body: body.into() }
    }
}
