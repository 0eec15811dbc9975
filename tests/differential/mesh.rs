//! Starts the keyval under test: real nodes on loopback, with their default archive.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use crate::resp::Connection;

const START_TIMEOUT: Duration = Duration::from_secs(120);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

const SETTINGS: [(&str, &str); 5] = [
    // A failover on a busy machine would make replies differ.
    ("KEYVAL__FAILURE_TIMEOUT", "5s"),
    // Every round flushes, scans and verifies all ranges.
    ("KEYVAL__MESH__RANGES", "16"),
    ("KEYVAL__NODE__WORKERS", "2"),
    ("KEYVAL__NODE__ACTIVATE_WORKERS_AT", "0%"),
    // Keys stay on all nodes, unless a test groups them.
    ("KEYVAL__GROUPS__AUTO", "false"),
];

/// A running mesh, whose nodes are killed on drop.
pub struct Mesh {
    nodes: Vec<Node>,
    folder: tempfile::TempDir,
    /// How long `ctl verify` may fail.
    verify_timeout: Duration,
}

struct Node {
    process: Child,
    client: String,
    cluster: String,
    peer: String,
}

impl Mesh {
    /// Starts a spread mesh in which every node holds every range. It reports the Redis version that Valkey does.
    pub fn start(size: usize) -> Self {
        Self::start_with(size, "always").like_valkey()
    }

    /// Likewise starts a mesh that is one shard.
    pub fn start_packed(size: usize) -> Self {
        Self::start_with(size, "never").like_valkey()
    }

    /// Has the mesh report the Redis version that Valkey does.
    pub fn like_valkey(self) -> Self {
        assert!(!self.connect(0).call("CONFIG SET redis-version 7.2.4").is_error());
        self
    }

    /// Starts a mesh with this `placement.spread`, which reports its default version.
    pub fn start_with(size: usize, spread: &str) -> Self {
        Self::start_with_copies(size, size, spread)
    }

    /// Likewise, with this replication factor.
    pub fn start_with_copies(size: usize, copies: usize, spread: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut mesh = Self { nodes: Vec::new(), folder, verify_timeout: Duration::ZERO };
        (0..size).for_each(|_| mesh.add_node(copies, spread));
        let deadline = Instant::now() + START_TIMEOUT;
        while !(0..size).all(|node| mesh.is_ready(node)) {
            assert!(Instant::now() < deadline, "the mesh is not ready: {:?}", mesh.ctl(0, "status"));
            thread::sleep(Duration::from_millis(200)); // polling interval
        }
        mesh
    }

    /// Lets [`Mesh::verify`] wait for ranges that are new or are changing their shard, which cannot be verified until they are served.
    pub fn with_changing_ranges(mut self) -> Self {
        self.verify_timeout = Duration::from_secs(20);
        self
    }

    fn add_node(&mut self, copies: usize, spread: &str) {
        let [client, cluster, console, peer] = [(); 4].map(|()| free_address());
        let data_dir = self.folder.path().join(self.nodes.len().to_string());
        let process = Command::new(binary())
            .arg("node")
            .envs(SETTINGS)
            .env("KEYVAL__NODE__NAME", format!("node-{}", self.nodes.len()))
            .env("KEYVAL__NODE__DATA_DIR", &data_dir)
            .env("KEYVAL__CLIENT__LISTEN", &client)
            .env("KEYVAL__CLUSTER__LISTEN", &cluster)
            .env("KEYVAL__CONSOLE__LISTEN", console)
            .env("KEYVAL__PEER__LISTEN", &peer)
            .env("KEYVAL__MESH__JOIN", self.nodes.first().map_or("", |founder| &founder.peer))
            .env("KEYVAL__REPLICATION__FACTOR", copies.to_string())
            .env("KEYVAL__PLACEMENT__SPREAD", spread)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(data_dir.with_extension("log")).expect("a log file"))
            .spawn()
            .expect("a node starts");
        self.nodes.push(Node { process, client, cluster, peer });
    }

    fn is_ready(&self, node: usize) -> bool {
        let output = self.ctl(node, "status");
        let Ok(status) = serde_json::from_slice::<serde_json::Value>(&output.stdout) else { return false };
        // A head that still has to move would send null invalidations, and delay commands.
        let is_settled = status["ranges"]["loading"] == 0 && status["progress"].is_null();
        output.status.success() && status["nodes"]["up"] == self.nodes.len() && is_settled
    }

    /// Returns a function that tells whether the mesh is one shard, or None while that is changing.
    pub fn layout_probe(&self) -> impl Fn() -> Option<bool> + use<> {
        let address = self.nodes[0].client.clone();
        move || {
            let status: serde_json::Value = serde_json::from_slice(&ctl(&address, "status").stdout).ok()?;
            let is_packed = status["shards"]["total"] == 1;
            (status["progress"].is_null() && status["shards"]["packed"] == is_packed).then_some(is_packed)
        }
    }

    fn ctl(&self, node: usize, subcommand: &str) -> Output {
        ctl(&self.nodes[node].client, subcommand)
    }

    /// Connects to the client port of a node.
    pub fn connect(&self, node: usize) -> Connection<TcpStream> {
        Self::connect_to(&self.nodes[node].client)
    }

    /// Connects to the cluster port of every node.
    pub fn cluster_ports(&self) -> Vec<Connection<TcpStream>> {
        self.nodes.iter().map(|node| Self::connect_to(&node.cluster)).collect()
    }

    /// Connects to any port.
    pub fn connect_to(address: &str) -> Connection<TcpStream> {
        let stream = TcpStream::connect(address).expect("the node listens");
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("a timeout");
        stream.set_nodelay(true).expect("a socket option");
        Connection::new(stream)
    }

    /// Panics unless all replicas of every range are equal.
    pub fn verify(&self) {
        let deadline = Instant::now() + self.verify_timeout;
        let mut output = self.ctl(0, "verify");
        while !output.status.success() && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(200)); // polling interval
            output = self.ctl(0, "verify");
        }
        assert!(output.status.success(), "ctl verify fails: {output:?}");
    }
}

impl Drop for Mesh {
    fn drop(&mut self) {
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let _ = node.process.kill();
            let _ = node.process.wait();
            if thread::panicking() {
                let log = fs::read_to_string(self.folder.path().join(format!("{index}.log"))).unwrap_or_default();
                let lines: Vec<_> = log.lines().collect();
                eprintln!("--- node-{index} ---\n{}", lines[lines.len().saturating_sub(8)..].join("\n"));
            }
        }
    }
}

fn ctl(address: &str, subcommand: &str) -> Output {
    Command::new(binary()).args(["ctl", "--at", address, "--json", subcommand]).output().expect("ctl starts")
}

/// The binary built with the tests, or the one that `KEYVAL_BINARY` names.
fn binary() -> String {
    env::var("KEYVAL_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_keyval").into())
}

/// An address below the ephemeral ports, which outgoing connections cannot take before the node binds it.
pub fn free_address() -> String {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(25_150);
    let mut addresses = (0..100).map(|_| format!("127.0.0.1:{}", NEXT_PORT.fetch_add(1, Ordering::Relaxed)));
    addresses.find(|address| TcpListener::bind(address).is_ok()).expect("a free port")
}
