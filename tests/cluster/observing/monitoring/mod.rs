//! The metrics, the shipped alert rules and dashboard, and redis_exporter, checked with Prometheus's own tools.

mod exporter;
mod metrics;
mod rules;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::mesh::{Mesh, Plan};
use crate::placement::pinned::{ask, connect};

const PATIENCE: Duration = Duration::from_secs(60);

fn plan(nodes: usize) -> Plan {
    let plan = Plan::of(nodes, 2).hasty().with("KEYVAL__MESH__RANGES", "32").with("KEYVAL__NODE__WORKERS", "1");
    plan.with("KEYVAL__FAILURE_TIMEOUT", "3s").with("KEYVAL__CLIENT__PARK", "10s")
}

fn start(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan);
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// Three hits, two misses and a WRONGTYPE error, through the first node.
fn send_traffic(mesh: &Mesh) {
    let mut client = connect(&mesh.nodes[0].client, 0);
    for line in ["SET a 1", "GET a", "GET a", "GET a", "GET b", "GET c", "LPUSH a x"] {
        ask(&mut client, line);
    }
}

/// Whether a program of a Debian package is installed. Without it a test is skipped, except under CI, where it fails.
fn is_installed(program: &str, package: &str) -> bool {
    let is_found = Command::new(program).arg("--version").output().is_ok();
    if !is_found {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "cannot start {program}, which CI requires");
        eprintln!("skipped: needs {program} (apt-get install {package})");
    }
    is_found
}

/// Runs promtool, which must succeed.
fn promtool(arguments: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(arguments).current_dir(env!("CARGO_MANIFEST_DIR"));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("promtool");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("promtool reads its input");
    let output = child.wait_with_output().expect("promtool ends");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

/// The reply to `GET /metrics`.
struct Scrape {
    text: String,
    /// By name and labels, as written.
    values: BTreeMap<String, f64>,
}

impl Scrape {
    fn of(address: &str) -> Option<Self> {
        let (mut stream, mut response) = (TcpStream::connect(address).ok()?, String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
        stream.read_to_string(&mut response).ok()?;
        let text = response.split_once("\r\n\r\n")?.1.to_owned();
        let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
        let values = samples.map(|(series, value)| (series.into(), value.parse().expect("a number"))).collect();
        Some(Self { text, values })
    }

    fn of_node(mesh: &Mesh, node: usize) -> Self {
        Self::of(&mesh.nodes[node].console).expect("the console answers")
    }

    #[track_caller]
    fn get(&self, series: &str) -> f64 {
        *self.values.get(series).unwrap_or_else(|| panic!("no {series} in\n{}", self.text))
    }
}
