//! Starts, watches and stops node processes.

use std::fmt;
use std::fs::OpenOptions;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;

use rustix::process::{Pid, Signal, kill_process};

use super::layout::{NodeInfo, NodePlan};

/// The running node processes. Dropping this kills them.
pub struct Running {
    children: Vec<(NodePlan, Child)>,
}

/// A node whose process has exited.
pub struct Ended {
    /// The node's name.
    pub name: String,
    /// The node's log file.
    pub log: PathBuf,
    /// Whether the node exited or aborted, as opposed to being killed by a signal.
    pub by_itself: bool,
    status: ExitStatus,
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, status, log, .. } = self;
        match status.signal() {
            Some(signal) => {
                write!(f, "{name} was killed by signal {signal}; send SIGUSR1 to keyval local to restart it")
            }
            None => write!(f, "{name} has exited ({status}); its log: {}", log.display()),
        }
    }
}

/// Starts all nodes. If one fails to start, those already started are killed.
pub fn start(nodes: &[NodePlan], copies: Option<u8>) -> Result<Running, String> {
    let mut running = Running { children: Vec::new() };
    for node in nodes {
        match spawn(node, copies, nodes.len()) {
            Ok(child) => running.children.push((node.clone(), child)),
            Err(error) => {
                running.kill();
                return Err(format!("{} cannot be started: {error}", node.name));
            }
        }
    }
    Ok(running)
}

static PROGRAM: OnceLock<PathBuf> = OnceLock::new();

/// Names the binary that runs the nodes, in a process that is not `keyval` itself.
///
/// # Panics
/// When it is called twice.
pub fn set_program(path: PathBuf) {
    PROGRAM.set(path).expect("the program is set once");
}

/// Starts one of `count` nodes, which share the memory limit of this process's cgroup.
fn spawn(node: &NodePlan, copies: Option<u8>, count: usize) -> std::io::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).open(&node.log)?;
    let program = node.program.as_ref().or(PROGRAM.get()).cloned().map_or_else(std::env::current_exe, Ok)?;
    Command::new(&program)
        .args(arguments(node, copies))
        // Another binary may be a release that lacks this flag.
        .args(node.program.is_none().then(|| format!("--nodes-in-cgroup={count}")))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // Ctrl-C reaches every process of the terminal's group. With their own groups, the nodes get one signal, from this process.
        .process_group(0)
        .spawn()
        .map_err(|error| std::io::Error::new(error.kind(), format!("{}: {error}", program.display())))
}

/// The command line of a node. Per-node settings are flags, because flags override the `KEYVAL__*` variables that all nodes inherit.
pub fn arguments(node: &NodePlan, copies: Option<u8>) -> Vec<String> {
    let mut settings = vec![
        ("node.name", node.name.clone()),
        ("node.data_dir", node.data_dir.display().to_string()),
        ("mesh.join", node.join.join(",")),
        ("mesh.found", node.found.to_string()),
    ];
    let ports = [
        ("client.listen", "client.announce", &node.client),
        ("cluster.listen", "cluster.announce", &node.cluster),
        ("console.listen", "console.announce", &node.console),
    ];
    for (listen, announce, address) in ports {
        settings.extend([(listen, address.clone()), (announce, address.clone())]);
    }
    settings.extend([("peer.listen", node.peer.clone()), ("peer.announce", node.announced.clone())]);
    settings.extend(copies.map(|copies| ("replication.factor", copies.to_string())));
    let mut arguments = vec!["node".to_owned(), format!("--parent={}", std::process::id())];
    arguments.extend(settings.into_iter().map(|(key, value)| format!("--set={key}={value}")));
    arguments.extend(node.settings.iter().map(|(key, value)| format!("--set={key}={value}")));
    arguments
}

impl Running {
    /// Restarts the nodes that are not running, with the same directories and ports. Returns their names.
    pub fn restart_stopped(&mut self, all: &[NodePlan], copies: Option<u8>) -> Result<Vec<String>, String> {
        let runs = |node: &&NodePlan| self.children.iter().any(|(running, _)| running.name == node.name);
        let ended: Vec<&NodePlan> = all.iter().filter(|node| !runs(node)).collect();
        for node in &ended {
            // A restarted founder must rejoin the others instead of founding a new mesh.
            let others = all.iter().filter(|other| other.name != node.name).map(|other| other.announced.clone());
            let again = NodePlan { join: others.collect(), ..(*node).clone() };
            let child = spawn(&again, copies, all.len())
                .map_err(|error| format!("{} cannot be started: {error}", node.name))?;
            self.children.push((again, child));
        }
        Ok(ended.iter().map(|node| node.name.clone()).collect())
    }

    /// Updates the process ids in `nodes`.
    pub fn update_pids(&self, nodes: &mut [NodeInfo]) {
        for node in nodes {
            let running = self.children.iter().find(|(running, _)| running.name == node.name);
            node.pid = running.map_or(node.pid, |(_, child)| child.id());
        }
    }

    /// Lists the running nodes, without their ids.
    pub fn described(&self) -> Vec<NodeInfo> {
        let described = |(node, child): &(NodePlan, Child)| NodeInfo {
            name: node.name.clone(),
            id: String::new(),
            pid: child.id(),
            client: node.client.clone(),
            cluster: node.cluster.clone(),
            console: node.console.clone(),
            peer: node.peer.clone(),
            data_dir: node.data_dir.clone(),
            log: node.log.clone(),
        };
        self.children.iter().map(described).collect()
    }

    /// Returns the nodes that have exited since the last call.
    pub fn ended(&mut self) -> Vec<Ended> {
        let mut ended = Vec::new();
        self.children.retain_mut(|(node, child)| match child.try_wait() {
            Ok(Some(status)) => {
                let by_itself = status.signal().is_none_or(|signal| signal == Signal::ABORT.as_raw());
                ended.push(Ended { name: node.name.clone(), log: node.log.clone(), by_itself, status });
                false
            }
            _ => true,
        });
        ended
    }

    /// Whether no node is running.
    pub fn is_empty(&self) -> bool {
        self.children.is_empty()
    }

    /// Sends SIGTERM to all nodes, then SIGCONT so that paused ones handle it.
    pub fn terminate(&self) {
        for (_, child) in &self.children {
            // The child is not reaped yet, so its pid cannot have been reused. Signalling one that has just exited is harmless.
            let pid = Pid::from_child(child);
            let _ = kill_process(pid, Signal::TERM);
            let _ = kill_process(pid, Signal::CONT);
        }
    }

    /// Sends SIGKILL to all running nodes, and waits for them.
    pub fn kill(&mut self) {
        for (_, child) in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        self.children.clear();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
    }
}
