//! The mesh under test, which decides the faults that are possible.
//!
//! A mesh that this tool starts runs behind a proxy and supports every fault. One that `keyval local` runs can be killed and paused.
//! Any other mesh only receives client load.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rand::Rng;
use rand::rngs::OsRng;
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;

use super::fault::{Fault, NodeFault};
use super::process::{Process, Undo};
use super::proxy::Proxy;
use keyval_client::{ConnectOptions, SlotMap, cluster_addresses};
use keyval_local::layout::{self, NodeInfo, NodePlan};
use keyval_local::nodes::{self, Running};
use keyval_local::ready;
use keyval_local::stop::Stop;
use keyval_messages::status::{Map, Status};
use keyval_types::NodeId;

/// How long the mesh may take to become healthy, at the start and after each fault.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a process may take to exit or to be restarted.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The range from which a temporary mesh draws its base port. It keeps all of the mesh's ports below the ephemeral range.
const PORTS: std::ops::Range<u16> = 10_000..20_000;

/// The mesh under test.
pub(super) struct Target {
    pub(super) nodes: Vec<NodeInfo>,
    options: ConnectOptions,
    owner: Owner,
}

/// Who runs the mesh: this tool, `keyval local` in a directory, or someone else.
enum Owner {
    Temporary(Box<TemporaryMesh>),
    Local(PathBuf),
    /// An existing mesh, given by the address of a client port.
    External(String),
}

/// A mesh that this tool has started.
struct TemporaryMesh {
    nodes: Vec<NodePlan>,
    running: Running,
    copies: u8,
    proxy: Proxy,
    dir: PathBuf,
}

impl Target {
    /// Starts a mesh of `count` nodes with `copies` replicas per range, behind a proxy whose delays are seeded with `seed`.
    pub(super) fn temporary(
        count: u16,
        copies: u8,
        settings: &[(String, String)],
        dir: PathBuf,
        seed: u64,
        stop: &Stop,
    ) -> Result<Self, String> {
        let free = (0..100).map(|_| OsRng.gen_range(PORTS)).find(|port| layout::is_free(*port, count));
        let mut nodes = layout::lay_out(count, free.ok_or("cannot find free ports")?, &dir)?;
        nodes.iter_mut().for_each(|node| node.settings.extend_from_slice(settings));
        let proxy = Proxy::new(seed);
        let addresses: Vec<String> =
            nodes.iter().enumerate().map(|(index, node)| proxy.open(index, &node.peer)).collect();
        layout::route_through_proxies(&mut nodes, &addresses);
        let running = nodes::start(&nodes, Some(copies))?;
        let described = running.described();
        // The nodes inherit the password from the environment.
        let password = keyval_client::password_from_environment();
        let temporary = TemporaryMesh { nodes, running, copies, proxy, dir };
        let mut target =
            Self { nodes: described, options: local_options(password), owner: Owner::Temporary(Box::new(temporary)) };
        target
            .until_healthy(Some(stop))
            .map_err(|why| format!("{why}; logs are in {}", target.folder().unwrap_or_default()))?;
        target.register_nodes()?;
        Ok(target)
    }

    /// The mesh that `keyval local` runs in a folder.
    pub(super) fn of_dir(dir: &Path, password: Option<String>, faults: &[Fault], stop: &Stop) -> Result<Self, String> {
        let nodes = layout::read(dir).map_err(|why| format!("{why} (is `keyval local --dir` running there?)"))?;
        for node in &nodes {
            Process::of_node(node)?;
            if faults.contains(&Fault::Kill) {
                Process::of_local(node)?;
            }
        }
        let mut target = Self { nodes, options: local_options(password), owner: Owner::Local(dir.to_owned()) };
        target.until_healthy(Some(stop))?;
        target.check_replicas(faults)?;
        Ok(target)
    }

    /// The existing mesh that has a client port at `address`.
    pub(super) fn at(address: &str, password: Option<String>) -> Result<Self, String> {
        let options = ConnectOptions { password, patience: Duration::from_secs(2) };
        options.connect(address).map_err(|error| error.to_string())?;
        Ok(Self { nodes: Vec::new(), options, owner: Owner::External(address.to_owned()) })
    }

    /// The slot map for the clients, and a warning if they cannot use the cluster ports.
    pub(super) fn slot_map(&self) -> (SlotMap, Option<String>) {
        let options = self.options.clone();
        match &self.owner {
            Owner::External(address) => match cluster_addresses(address, &options) {
                Ok(addresses) => (SlotMap::new(addresses, options), None),
                Err(why) => {
                    let why = format!(
                        "sending all commands to {address}, because the cluster ports cannot be reached: {why}"
                    );
                    (SlotMap::plain(address.clone(), options), Some(why))
                }
            },
            _ => (SlotMap::new(self.nodes.iter().map(|node| node.cluster.clone()).collect(), options), None),
        }
    }

    /// The addresses of the mesh's client ports, and how to connect to them.
    pub(super) fn client_ports(&self) -> (Vec<String>, ConnectOptions) {
        let addresses = match &self.owner {
            Owner::External(address) => vec![address.clone()],
            _ => self.nodes.iter().map(|node| node.client.clone()).collect(),
        };
        (addresses, self.options.clone())
    }

    /// Describes the mesh for the report.
    pub(super) fn describe(&self) -> String {
        let count = self.nodes.len();
        match &self.owner {
            Owner::Temporary(temporary) => format!("a temporary mesh, {count} nodes, {} copies", temporary.copies),
            Owner::Local(dir) => format!("the mesh of {count} nodes in {}", dir.display()),
            Owner::External(address) => format!("the mesh at {address}, without faults"),
        }
    }

    /// The directory with the nodes' logs, if it is known.
    pub(super) fn folder(&self) -> Option<String> {
        match &self.owner {
            Owner::Temporary(temporary) => Some(temporary.dir.display().to_string()),
            Owner::Local(dir) => Some(dir.display().to_string()),
            Owner::External(_) => None,
        }
    }

    /// Tells the proxy the id of each node, so that it can identify callers.
    fn register_nodes(&self) -> Result<(), String> {
        let Owner::Temporary(temporary) = &self.owner else { return Ok(()) };
        for (index, node) in self.nodes.iter().enumerate() {
            let id =
                u64::from_str_radix(&node.id, 16).map_err(|error| format!("{}: id {}: {error}", node.name, node.id))?;
            temporary.proxy.register_node(index, NodeId(id));
        }
        Ok(())
    }

    /// Refuses to inject faults if a range has only one replica. Losing its writes would be expected, so the check would prove nothing.
    fn check_replicas(&self, faults: &[Fault]) -> Result<(), String> {
        let Some(node) = self.nodes.first().filter(|_| !faults.is_empty()) else { return Ok(()) };
        let map = self.options.connect(&node.client).and_then(|mut client| client.json::<Map>(&["MESH", "MAP"]));
        let map = map.map_err(|error| error.to_string())?;
        match map.runs.iter().find(|run| run.holders.len() < 2) {
            Some(run) => Err(format!(
                "slots {} to {} have only one replica, so a fault would lose them; start the mesh with --copies 2 or more, or \
                 use --faults none",
                run.slots.0, run.slots.1
            )),
            None => Ok(()),
        }
    }

    /// Injects a fault into node `victim` for `span`. Returns when the fault is undone, without waiting for the mesh to recover.
    pub(super) fn inject(
        &mut self,
        harm: NodeFault,
        (victim, other): (usize, usize),
        span: Duration,
        random: &mut ChaCha8Rng,
        stop: &Stop,
    ) -> Result<(), String> {
        match harm {
            NodeFault::Killed => return self.kill(victim, span, stop),
            NodeFault::Paused => return self.pause(victim, span, stop),
            _ => {}
        }
        let Owner::Temporary(temporary) = &self.owner else { return Err(format!("{harm:?} needs a proxy")) };
        harm.begin(&temporary.proxy, (victim, other), self.nodes.len(), random);
        stop.wait(span);
        NodeFault::end(&temporary.proxy, victim, self.nodes.len(), random);
        Ok(())
    }

    fn pause(&mut self, victim: usize, span: Duration, stop: &Stop) -> Result<(), String> {
        let process = Process::of_node(&self.nodes[victim])?;
        process.signal(Signal::STOP)?;
        let _undo = Undo::register(move || drop(process.signal(Signal::CONT)));
        stop.wait(span);
        Ok(())
    }

    fn kill(&mut self, victim: usize, span: Duration, stop: &Stop) -> Result<(), String> {
        let node = self.nodes[victim].clone();
        let process = Process::of_node(&node)?;
        let undo = match &self.owner {
            Owner::Local(_) => {
                let local = Process::of_local(&node)?;
                Some(Undo::register(move || drop(local.signal(Signal::USR1))))
            }
            _ => None,
        };
        process.signal(Signal::KILL)?;
        wait_until(PROCESS_TIMEOUT, || process.is_gone(&node)).ok_or_else(|| format!("{} did not exit", node.name))?;
        stop.wait(span);
        drop(undo);
        match &mut self.owner {
            Owner::Temporary(temporary) => {
                temporary.running.ended();
                temporary.running.restart_stopped(&temporary.nodes, Some(temporary.copies))?;
                temporary.running.update_pids(&mut self.nodes);
            }
            Owner::Local(dir) => {
                let nodes = &mut self.nodes;
                let is_back = || match layout::read(dir) {
                    Ok(now) if now.iter().any(|one| one.name == node.name && one.pid != node.pid) => {
                        *nodes = now;
                        true
                    }
                    _ => false,
                };
                wait_until(PROCESS_TIMEOUT, is_back)
                    .ok_or_else(|| format!("`keyval local` did not restart {}", node.name))?;
            }
            Owner::External(_) => {}
        }
        Ok(())
    }

    /// Waits until every node sees all others as up and reports itself healthy. Fails on a timeout, on `stop`, or if a node exits
    /// by itself.
    pub(super) fn until_healthy(&mut self, stop: Option<&Stop>) -> Result<(), String> {
        let start = Instant::now();
        loop {
            let missing = self.missing();
            if let Owner::Temporary(temporary) = &mut self.owner
                && let Some(ended) = temporary.running.ended().into_iter().find(|ended| ended.by_itself)
            {
                return Err(ended.to_string());
            }
            match missing {
                None => return Ok(()),
                Some(missing) if start.elapsed() > RECOVERY_TIMEOUT => {
                    return Err(format!(
                        "the mesh is still unhealthy after {} s: {missing}",
                        RECOVERY_TIMEOUT.as_secs()
                    ));
                }
                Some(missing) if stop.is_some_and(Stop::is_requested) => {
                    return Err(format!("interrupted before the mesh was healthy: {missing}"));
                }
                Some(_) => thread::sleep(POLL_INTERVAL), // polling interval
            }
        }
    }

    fn missing(&mut self) -> Option<String> {
        let missing = ready::missing(&mut self.nodes, self.options.password.as_deref());
        missing.or_else(|| self.nodes.iter().find_map(|node| health_problem(node, &self.options)))
    }

    /// Stops a temporary mesh. Its directory is removed after a good run, and kept for debugging otherwise.
    pub(super) fn end(self, is_good: bool) {
        if let Owner::Temporary(temporary) = self.owner {
            let TemporaryMesh { mut running, proxy, dir, .. } = *temporary;
            running.kill();
            drop(proxy);
            if is_good {
                let _ = std::fs::remove_dir_all(dir);
            }
        }
    }
}

/// The first problem that an unhealthy node reports, or the error from asking it.
fn health_problem(node: &NodeInfo, options: &ConnectOptions) -> Option<String> {
    let status = options.connect(&node.client).and_then(|mut client| client.json::<Status>(&["MESH", "STATUS"]));
    match status {
        Ok(status) if status.well => None,
        Ok(status) => {
            let first = status.problems.into_iter().next().map_or("unhealthy".to_owned(), |it| it.what);
            Some(format!("{} reports: {first}", node.name))
        }
        Err(error) => Some(format!("{}: {error}", node.name)),
    }
}

/// The connection options for a mesh on the local host, with a short timeout.
fn local_options(password: Option<String>) -> ConnectOptions {
    ConnectOptions { password, patience: Duration::from_millis(300) }
}

/// Polls until the condition holds. Returns `None` if that takes longer than `limit`.
fn wait_until(limit: Duration, mut condition: impl FnMut() -> bool) -> Option<()> {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > limit {
            return None;
        }
        thread::sleep(POLL_INTERVAL); // polling interval
    }
    Some(())
}
