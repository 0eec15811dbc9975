//! One link between two running nodes drops all packets. Each node runs in a network namespace of its own, which takes root.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

use crate::client::{Client, Reply};
use crate::mesh::{binary, until_every, wait_for_room};

const NODES: usize = 3;
const RANGES: usize = 32;
const KEYS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

/// Three namespaces with a direct link between each pair, and a node in each.
struct Triangle {
    prefix: String,
    nodes: Vec<Child>,
    folder: tempfile::TempDir,
}

fn ip(arguments: &str) -> bool {
    Command::new("ip").args(arguments.split(' ')).status().is_ok_and(|status| status.success())
}

fn address(node: usize) -> String {
    format!("10.77.0.{}", node + 1)
}

impl Triangle {
    /// None if namespaces cannot be created here.
    fn start(copies: usize) -> Option<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        wait_for_room();
        let prefix = format!("keyval-{}-{}-", std::process::id(), CREATED.fetch_add(1, Ordering::Relaxed));
        let mut mesh = Self { prefix, nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
        if !(0..NODES).all(|node| ip(&format!("netns add {}", mesh.namespace(node)))) {
            assert!(std::env::var_os("CI").is_none(), "CI requires network namespaces");
            let _ = writeln!(io::stderr(), "skipped: needs root and iproute2");
            return None;
        }
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            mesh.ip(one, &format!("link add to{other} type veth peer name to{one} netns {}", mesh.namespace(other)));
            for (from, to) in [(one, other), (other, one)] {
                mesh.ip(from, &format!("address add {}/32 dev to{to}", address(from)));
                mesh.ip(from, &format!("link set to{to} up"));
                mesh.ip(from, &format!("route add {} dev to{to}", address(to)));
            }
        }
        for node in 0..NODES {
            mesh.ip(node, "link set lo up");
            mesh.nodes.push(mesh.spawn(node, copies));
        }
        mesh.until("the ranges are spread", || {
            mesh.heads().iter().all(|heads| *heads >= RANGES / NODES) && mesh.is_healthy()
        });
        Some(mesh)
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}{node}", self.prefix)
    }

    fn ip(&self, node: usize, arguments: &str) {
        assert!(ip(&format!("-n {} {arguments}", self.namespace(node))), "ip {arguments}");
    }

    fn spawn(&self, node: usize, copies: usize) -> Child {
        let join = if node == 0 { String::new() } else { format!("{}:16234", address(0)) };
        Command::new("ip")
            .args(["netns", "exec", &self.namespace(node), binary(), "node"])
            .env("KEYVAL__NODE__NAME", format!("n{node}"))
            .env("KEYVAL__NODE__DATA_DIR", self.folder.path().join(node.to_string()))
            .env("KEYVAL__PEER__ANNOUNCE", format!("{}:16234", address(node)))
            .env("KEYVAL__MESH__JOIN", join)
            .env("KEYVAL__MESH__RANGES", RANGES.to_string())
            .env("KEYVAL__REPLICATION__FACTOR", copies.to_string())
            .env("KEYVAL__PLACEMENT__SPREAD", "always")
            .stdin(Stdio::null())
            .stderr(File::create(self.folder.path().join(format!("{node}.log"))).unwrap())
            .spawn()
            .expect("ip starts")
    }

    /// Runs `work` on a thread in the node's namespace.
    fn inside<T: Send>(&self, node: usize, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/run/netns/{}", self.namespace(node))).unwrap();
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
                work()
            });
            thread.join().unwrap()
        })
    }

    fn connect(&self, node: usize) -> io::Result<Client> {
        self.inside(node, || Client::connect("127.0.0.1:6234", Duration::from_secs(10)))
    }

    fn view(&self, node: usize, view: &str) -> Value {
        let reply = self.connect(node).and_then(|mut client| client.ask(&["MESH", view]));
        reply.ok().and_then(|reply| serde_json::from_str(&reply.text()?).ok()).unwrap_or_default()
    }

    fn heads(&self) -> [usize; NODES] {
        let nodes = self.view(0, "NODES");
        std::array::from_fn(|node| {
            let listed = nodes["nodes"].as_array().into_iter().flatten().find(|it| it["name"] == format!("n{node}"));
            listed.and_then(|it| it["heads"].as_u64()).unwrap_or(0) as usize
        })
    }

    fn is_healthy(&self) -> bool {
        (0..NODES).all(|node| {
            self.view(node, "STATUS")["problems"]
                .as_array()
                .is_some_and(|all| all.iter().all(|it| it["grave"] == false))
        })
    }

    fn passes_health_check(&self, node: usize) -> bool {
        let mut console = self.inside(node, || TcpStream::connect("127.0.0.1:8234")).unwrap();
        console.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        console.read_to_string(&mut response).unwrap();
        response.split(' ').nth(1) == Some("200")
    }

    /// Cuts the link between the two nodes that are not the commander, and waits until every node's status names it.
    fn cut(&self) -> [usize; 2] {
        let commander = self.view(0, "STATUS")["commander"]["name"].take();
        let others: Vec<usize> = (0..NODES).filter(|node| commander != format!("n{node}")).collect();
        let [one, other] = others[..] else { panic!("the commander is {commander}") };
        for (from, to) in [(one, other), (other, one)] {
            // Packets go to a hardware address that nobody has, so they vanish without an error.
            self.ip(
                from,
                &format!("neighbour replace {} lladdr 02:00:00:00:00:01 dev to{to} nud permanent", address(to)),
            );
        }
        let link = format!("between n{one} and n{other}");
        let names_link = |problem: &Value| {
            problem["code"] == "link-broken"
                && problem["grave"] == true
                && problem["what"].as_str().unwrap().contains(&link)
        };
        self.until("every status names the link", || {
            (0..NODES)
                .all(|node| self.view(node, "STATUS")["problems"].as_array().into_iter().flatten().any(names_link))
        });
        [one, other]
    }

    fn heal(&self, [one, other]: [usize; 2]) {
        for (from, to) in [(one, other), (other, one)] {
            self.ip(from, &format!("neighbour delete {} dev to{to}", address(to)));
        }
    }

    fn until(&self, what: &str, condition: impl FnMut() -> bool) {
        until_every(POLL, what, TIMEOUT, condition);
    }
}

impl Drop for Triangle {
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
        for node in 0..NODES {
            ip(&format!("netns delete {}", self.namespace(node)));
        }
    }
}

#[test]
fn every_node_serves_every_key_while_one_link_is_broken() {
    let Some(mesh) = Triangle::start(2) else { return };
    let is_done = AtomicBool::new(false);
    let ends = std::thread::scope(|scope| {
        // Commands that fail on the broken link must not keep the heads from moving.
        for node in 0..NODES {
            let (mut client, is_done) = (mesh.connect(node).unwrap(), &is_done);
            scope.spawn(move || {
                let deadline = Instant::now() + 2 * TIMEOUT;
                for key in (0..).take_while(|_| !is_done.load(Ordering::Relaxed) && Instant::now() < deadline) {
                    let _ = client.ask(&["GET", &format!("load:{key}")]);
                    std::thread::sleep(POLL / 20); // deliberate delay: a light load
                }
            });
        }
        let ends = mesh.cut();
        mesh.until("the heads have moved", || ends.iter().all(|node| mesh.heads()[*node] == 0));
        is_done.store(true, Ordering::Relaxed);
        ends
    });
    for node in 0..NODES {
        let mut client = mesh.connect(node).unwrap();
        for key in 0..KEYS {
            assert_eq!(client.ask(&["INCR", &format!("key:{key}")]).unwrap(), Reply::Integer(node as i64 + 1));
        }
        mesh.until("the node passes its health check", || mesh.passes_health_check(node));
    }
    mesh.heal(ends);
    mesh.until("the mesh is healthy again", || mesh.is_healthy());
}

#[test]
fn a_node_that_cannot_reach_a_head_fails_its_health_check() {
    // With one copy, no other replica can become the head.
    let Some(mesh) = Triangle::start(1) else { return };
    let ends = mesh.cut();
    mesh.until("both ends fail their health check", || ends.iter().all(|node| !mesh.passes_health_check(*node)));
    assert!((0..NODES).filter(|node| !ends.contains(node)).all(|node| mesh.passes_health_check(node)));
    mesh.heal(ends);
    mesh.until("all pass it again", || (0..NODES).all(|node| mesh.passes_health_check(node)));
}
