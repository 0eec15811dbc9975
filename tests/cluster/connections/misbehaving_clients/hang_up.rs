//! SIGHUP, which a process gets when its terminal closes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Node, binary, until, until_every};
use crate::placement::pinned::plan;

const PATIENCE: Duration = Duration::from_secs(60);

fn send(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).expect("a process id"), signal).expect("the process exists");
}

fn answers(node: &Node) -> bool {
    let reply = Client::connect(&node.client, PATIENCE).and_then(|mut client| client.ask(&["PING"]));
    reply.is_ok_and(|reply| reply == Reply::Simple("PONG".into()))
}

fn log_of(node: &Node) -> String {
    fs::read_to_string(&node.log).expect("the node's log")
}

/// `keyval local`, whose output can no longer be written, as in a closed terminal.
struct Local {
    process: Child,
    /// The first of its two nodes.
    node: Node,
    /// Reserves the folder and the ports.
    _place: Mesh,
}

impl Local {
    /// `launcher` executes it, and decides whether it inherits SIGHUP as ignored.
    fn start(launcher: &[&str]) -> Self {
        let place = Mesh::without_nodes(plan(2, 1));
        let mut process = Command::new(launcher[0])
            .args(&launcher[1..])
            .args([binary(), "local", "--nodes", "2", "--copies", "1", "--port", &place.first_port().to_string()])
            .arg("--dir")
            .arg(place.folder())
            .env("KEYVAL__MESH__RANGES", "16")
            .env("KEYVAL__FAILURE_TIMEOUT", "2s")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("keyval local starts");
        drop(process.stderr.take());
        let output = BufReader::new(process.stdout.take().expect("a pipe"));
        assert!(output.lines().map_while(Result::ok).any(|line| line == "mesh ready"), "keyval local has exited");
        let nodes = fs::read_to_string(place.folder().join("nodes.json")).expect("nodes.json");
        let mut nodes: Vec<Node> = serde_json::from_str(&nodes).expect("an array of nodes");
        Self { process, node: nodes.remove(0), _place: place }
    }

    fn send(&self, signal: Signal) {
        send(self.process.id() as i32, signal);
    }

    fn has_exited(&mut self) -> bool {
        self.process.try_wait().expect("a child process").is_some()
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_node_logs_sighup_and_keeps_serving() {
    let local = Local::start(&["env", "--default-signal=HUP"]);
    send(local.node.pid, Signal::HUP);
    until("the signal is logged", PATIENCE, || log_of(&local.node).contains("received SIGHUP"));
    assert!(answers(&local.node));
}

#[test]
fn keyval_local_survives_sighup_under_nohup() {
    let mut local = Local::start(&["nohup"]);
    local.send(Signal::HUP);
    // Only a `keyval local` that has not begun to stop restarts a node.
    send(local.node.pid, Signal::KILL);
    until("the node is down", PATIENCE, || !answers(&local.node));
    until_every(Duration::from_millis(200), "the node is restarted", PATIENCE, || {
        assert!(!local.has_exited(), "keyval local has exited");
        local.send(Signal::USR1);
        answers(&local.node)
    });
}

#[test]
fn keyval_local_stops_its_nodes_in_order_however_often_the_terminal_hangs_up() {
    let mut local = Local::start(&["env", "--default-signal=HUP"]);
    until("keyval local exits", PATIENCE, || {
        local.send(Signal::HUP);
        local.has_exited()
    });
    assert!(local.process.wait().expect("a child process").success());
    let log = log_of(&local.node);
    assert!(log.contains("exiting: SIGTERM"), "{log}");
    assert!(!answers(&local.node));
}
