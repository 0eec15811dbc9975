//! A mesh of three nodes whose packets can be dropped. Each node runs in a network namespace of its own, which takes root.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::namespace::Namespace;
use crate::client::Client;
use crate::mesh::{binary, until_every, wait_for_room};

pub const NODES: usize = 3;
const RANGES: usize = 32;
pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(200);

/// Three namespaces with a direct link between each pair, and a node in each.
pub struct LossyNetwork {
    hosts: Vec<Namespace>,
    nodes: Vec<Child>,
    folder: tempfile::TempDir,
}

pub fn address(node: usize) -> String {
    format!("10.77.0.{}", node + 1)
}

impl LossyNetwork {
    /// None if namespaces cannot be created here.
    pub fn start(copies: usize, spread: &str) -> Option<Self> {
        wait_for_room();
        let hosts = (0..NODES).map(|_| Namespace::new()).collect::<Option<_>>()?;
        let mut mesh = Self { hosts, nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            mesh.hosts[one]
                .ip(&format!("link add to{other} type veth peer name to{one} netns {}", mesh.hosts[other].name));
            for (from, to) in [(one, other), (other, one)] {
                mesh.hosts[from].ip(&format!("address add {}/32 dev to{to}", address(from)));
                mesh.hosts[from].ip(&format!("link set to{to} up"));
                mesh.hosts[from].ip(&format!("route add {} dev to{to}", address(to)));
            }
        }
        for node in 0..NODES {
            mesh.nodes.push(mesh.spawn(node, copies, spread));
        }
        mesh.until("the ranges are in place", || {
            let nodes = mesh.view(0, "NODES");
            let is_spread = || mesh.heads().iter().all(|heads| *heads >= RANGES / NODES);
            let voters = nodes["nodes"].as_array().into_iter().flatten().filter(|node| node["seat"] == "voter");
            voters.count() == NODES && (spread != "always" || is_spread()) && mesh.is_healthy()
        });
        Some(mesh)
    }

    fn spawn(&self, node: usize, copies: usize, spread: &str) -> Child {
        let join = if node == 0 { String::new() } else { format!("{}:16234", address(0)) };
        self.hosts[node]
            .command(binary())
            .arg("node")
            .env("KEYVAL__NODE__NAME", format!("n{node}"))
            .env("KEYVAL__NODE__DATA_DIR", self.folder.path().join(node.to_string()))
            .env("KEYVAL__PEER__ANNOUNCE", format!("{}:16234", address(node)))
            .env("KEYVAL__MESH__JOIN", join)
            .env("KEYVAL__MESH__SECRET", "secret")
            .env("KEYVAL__MESH__RANGES", RANGES.to_string())
            .env("KEYVAL__REPLICATION__FACTOR", copies.to_string())
            .env("KEYVAL__PLACEMENT__SPREAD", spread)
            .stdin(Stdio::null())
            .stderr(File::create(self.folder.path().join(format!("{node}.log"))).unwrap())
            .spawn()
            .expect("ip starts")
    }

    pub fn connect(&self, node: usize) -> io::Result<Client> {
        self.hosts[node].inside(|| Client::connect("127.0.0.1:6234", Duration::from_secs(10)))
    }

    pub fn view(&self, node: usize, view: &str) -> Value {
        let reply = self.connect(node).and_then(|mut client| client.ask(&["MESH", view]));
        reply.ok().and_then(|reply| serde_json::from_str(&reply.text()?).ok()).unwrap_or_default()
    }

    pub fn heads(&self) -> [usize; NODES] {
        let nodes = self.view(0, "NODES");
        std::array::from_fn(|node| {
            let listed = nodes["nodes"].as_array().into_iter().flatten().find(|it| it["name"] == format!("n{node}"));
            listed.and_then(|it| it["heads"].as_u64()).unwrap_or(0) as usize
        })
    }

    pub fn is_healthy(&self) -> bool {
        (0..NODES).all(|node| {
            self.view(node, "STATUS")["problems"]
                .as_array()
                .is_some_and(|all| all.iter().all(|it| it["grave"] == false))
        })
    }

    pub fn passes_health_check(&self, node: usize) -> bool {
        let mut console = self.hosts[node].inside(|| TcpStream::connect("127.0.0.1:8234")).unwrap();
        console.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        console.read_to_string(&mut response).unwrap();
        response.split(' ').nth(1) == Some("200")
    }

    /// Drops all packets between two nodes.
    pub fn cut(&self, [one, other]: [usize; 2]) {
        for (from, to) in [(one, other), (other, one)] {
            // Packets go to a hardware address that nobody has, so they vanish without an error.
            self.hosts[from]
                .ip(&format!("neighbour replace {} lladdr 02:00:00:00:00:01 dev to{to} nud permanent", address(to)));
        }
    }

    /// Runs a program in the node's namespace, and returns its output.
    pub fn run(&self, node: usize, program: &[&str]) -> String {
        let output = self.hosts[node].command(program[0]).args(&program[1..]).output().unwrap();
        assert!(output.status.success(), "{program:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Makes a node drop the arriving packets that match an expression of nftables.
    pub fn drop_packets(&self, node: usize, matching: &str) {
        let chain = "add table inet faults; add chain inet faults input { type filter hook input priority 0; }";
        self.run(node, &["nft", &format!("{chain}; add rule inet faults input iifname != lo {matching} drop")]);
    }

    pub fn heal(&self, [one, other]: [usize; 2]) {
        for (from, to) in [(one, other), (other, one)] {
            self.hosts[from].ip(&format!("neighbour delete {} dev to{to}", address(to)));
        }
    }

    pub fn until(&self, what: &str, condition: impl FnMut() -> bool) {
        until_every(POLL, what, TIMEOUT, condition);
    }
}

impl Drop for LossyNetwork {
    fn drop(&mut self) {
        for (node, process) in self.nodes.iter_mut().enumerate() {
            let _ = process.kill();
            let _ = process.wait();
            if std::thread::panicking() {
                eprintln!(
                    "{}",
                    std::fs::read_to_string(self.folder.path().join(format!("{node}.log"))).unwrap_or_default()
                );
            }
        }
    }
}
