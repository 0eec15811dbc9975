//! `keyval local`: runs a mesh on this machine, with one process per node.
//!
//! It starts the nodes, prints `mesh ready` once the mesh is healthy and its ranges are spread
//! evenly, and stops them on Ctrl-C, SIGTERM or SIGHUP. A killed node stays down, so that users and
//! tests can watch the mesh react, until SIGUSR1 restarts all stopped nodes. The command exits when
//! no node is left. Reusing a directory resumes the mesh stored in it.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use keyval_client::TlsArguments;
use keyval_local::layout::{self, NodeInfo, lay_out};
use keyval_local::nodes::{self, Ended, Running};
use keyval_local::ready::{self, ReadyEvent};
use keyval_os::output::{complain, say};
use keyval_os::signals::Signals;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// How long nodes may take to hand over before they are killed; longer than `node.grace` at its default.
const GRACE: Duration = Duration::from_secs(10);

/// How often to check whether a child process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const ABOUT: &str = "\
Prints the URL of the web console and \"mesh ready\" once `keyval ctl status` passes on every node and the ranges are spread evenly. \
A killed node is not restarted automatically, so that you can watch the mesh react. SIGUSR1 restarts all stopped nodes with \
the same directories and ports. Ctrl-C or SIGTERM stops all nodes, and so does closing the terminal, except under nohup. With \
--cert, --key and --cacert, the nodes use these files for TLS.";

/// Arguments of `keyval local`.
#[derive(Debug, Args)]
#[command(after_long_help = ABOUT)]
pub(super) struct Arguments {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=500))]
    nodes: u16,
    /// Number of replicas per range (replication.factor).
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    copies: Option<u8>,
    /// Client port of the first node; the other nodes use the following ports. A node's cluster port is 1000 higher, its HTTP
    /// console 2000 higher and its peer port 10000 higher.
    #[arg(long, default_value_t = 6234, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Directory for the data directories, logs and nodes.json.
    #[arg(long, default_value = "./keyval-local")]
    dir: PathBuf,
    #[command(flatten)]
    tls: TlsArguments,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    // Single-threaded, because a child process is tied to the thread that spawned it, which must live as long as this process.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ran = runtime
        .map_err(|error| format!("cannot start: {error}"))
        .and_then(|runtime| runtime.block_on(run_mesh(arguments)));
    match ran {
        Ok(code) => code,
        Err(why) => {
            complain(why);
            ExitCode::FAILURE
        }
    }
}

async fn run_mesh(arguments: &Arguments) -> Result<ExitCode, String> {
    let mut nodes = lay_out(arguments.nodes, arguments.port, &arguments.dir)?;
    let tls_settings = arguments.tls.node_settings()?;
    nodes.iter_mut().for_each(|node| node.settings.extend_from_slice(&tls_settings));
    arguments.tls.connect_locally()?;
    // All nodes are started together, so one that was dropped would otherwise keep the mesh from ever starting again.
    if ["KEYVAL__NODE__REJOIN_AFTER_DROP", "KEYVAL_NODE_REJOIN_AFTER_DROP"]
        .iter()
        .all(|name| std::env::var_os(name).is_none())
    {
        nodes.iter_mut().for_each(|node| node.settings.push(("node.rejoin_after_drop".into(), "true".into())));
    }
    let mut stop = Signals::new().map_err(|error| format!("cannot wait for signals: {error}"))?;
    let mut restart_signal =
        signal(SignalKind::user_defined1()).map_err(|error| format!("cannot wait for signals: {error}"))?;
    let mut running = nodes::start(&nodes, arguments.copies)?;
    let mut news = watch(&running);
    let mut is_ready = false;
    let mut known: Vec<NodeInfo> = Vec::new();
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            name = stop.recv() => {
                say(format_args!("received {name}, stopping the nodes"));
                break;
            }
            _ = poll.tick() => {
                for ended in running.ended() {
                    say(&ended);
                    if !is_ready && ended.by_itself {
                        stop_nodes(running, &mut stop).await;
                        return Err(format!("{} could not be started; its log ends with: {}", ended.name, last_log_line(&ended)));
                    }
                }
                if running.is_empty() {
                    return Err("every node has exited".to_owned());
                }
            }
            _ = restart_signal.recv() => {
                running.ended().iter().for_each(say);
                for name in running.restart_stopped(&nodes, arguments.copies)? {
                    say(format_args!("{name} was restarted"));
                }
                write_nodes_file(&arguments.dir, &running, &mut known)?;
                // The certificate may have been renewed, and a restarted node may have a new id.
                arguments.tls.connect_locally().unwrap_or_else(complain);
                news = watch(&running);
            }
            Some(update) = news.recv() => match update {
                ReadyEvent::Known(described) if described.iter().all(|node| known.contains(node)) => {}
                ReadyEvent::Known(described) => {
                    known = described;
                    known.sort_by_key(|known| nodes.iter().position(|node| node.name == known.name));
                    write_nodes_file(&arguments.dir, &running, &mut known)?;
                    say(layout::table_of(&known));
                }
                ReadyEvent::Ready | ReadyEvent::Late(_) if is_ready => {}
                ReadyEvent::Ready => {
                    is_ready = true;
                    let scheme = if tls_settings.iter().any(|(key, _)| key == "tls.cert") { "https" } else { "http" };
                    say(format_args!("console: {scheme}://{}/", nodes[0].console));
                    say("mesh ready");
                }
                ReadyEvent::Late(why) => complain(format_args!("not ready yet: {why}; logs are in {}", arguments.dir.display())),
            },
        }
    }
    stop_nodes(running, &mut stop).await;
    Ok(ExitCode::SUCCESS)
}

/// Watches the running nodes until they are ready or the receiver is dropped.
fn watch(running: &Running) -> mpsc::UnboundedReceiver<ReadyEvent> {
    let (sender, receiver) = mpsc::unbounded_channel();
    ready::watch(running.described(), sender);
    receiver
}

/// Writes nodes.json, once there is something to write.
fn write_nodes_file(dir: &Path, running: &Running, known: &mut [NodeInfo]) -> Result<(), String> {
    running.update_pids(known);
    if known.is_empty() { Ok(()) } else { layout::write(dir, known) }
}

/// Asks all nodes to stop, and kills those still running after [`GRACE`] or on a second signal.
async fn stop_nodes(mut running: Running, stop: &mut Signals) {
    running.terminate();
    let deadline = Instant::now() + GRACE;
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    loop {
        tokio::select! {
            _ = stop.recv() => break,
            () = tokio::time::sleep_until(deadline) => break,
            _ = poll.tick() => {
                running.ended();
                if running.is_empty() {
                    return;
                }
            }
        }
    }
    running.kill();
}

fn last_log_line(ended: &Ended) -> String {
    let text = std::fs::read_to_string(&ended.log).unwrap_or_default();
    let last = text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("none").trim().to_owned();
    format!("{last} ({})", ended.log.display())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use keyval_dictionary::event_log::EventLog;
    use keyval_dispatch::mesh::{self, View};
    use keyval_messages::ownership::{Addresses, NodeDescriptor, Role};
    use keyval_messages::status::Commander;
    use keyval_messages::status::{Nodes, Status};
    use keyval_settings::{Settings, Sources};
    use keyval_types::{Incarnation, NodeId, Now};

    use super::*;

    #[test]
    fn per_node_settings_override_the_environment() {
        let dir = tempfile::tempdir().unwrap();
        let node = lay_out(3, 6234, dir.path()).unwrap().remove(1);
        let flags = nodes::arguments(&node, Some(3))
            .iter()
            .filter_map(|argument| argument.strip_prefix("--set=")?.split_once('='))
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        let environment = [
            ("KEYVAL__NODE__NAME", "x"),
            ("KEYVAL__CLIENT__ANNOUNCE", "h"),
            ("KEYVAL__MESH__FOUND", "true"),
            ("KEYVAL__REPLICATION__FACTOR", "2"),
            ("KEYVAL__FAILURE_TIMEOUT", "1s"),
        ];
        let environment = environment.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
        let settings = Settings::load(&Sources { file: None, environment: Some(environment), flags }).unwrap();
        assert_eq!(settings.node.name, "node-2");
        assert_eq!(settings.addresses().client, "127.0.0.1:6235");
        assert_eq!(settings.addresses().peer, "127.0.0.1:16235");
        assert_eq!((settings.mesh.found, settings.mesh.join.len()), (false, 2));
        assert_eq!((settings.replication.factor, settings.times.failure_timeout.as_secs()), (3, 1));
    }

    fn joining() -> (Status, Nodes) {
        let me = NodeDescriptor {
            id: NodeId(7),
            incarnation: Incarnation(1),
            name: "node-1".into(),
            addresses: Addresses::default(),
            zone: String::new(),
            host: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        };
        let (ailing, chronicle) = (Default::default(), EventLog::default());
        let view = View {
            now: Now::default(),
            me: &me,
            published: None,
            leases: None,
            ailing: &ailing,
            progress: None,
            forecast: None,
            full: &Default::default(),
            evicts: false,
            asking: &[],
            idle_meshes: &[],
            security_problems: &[],
            data_size: None,
            notices: &[],
            tls: None,
            skewed_clocks: &Default::default(),
            chronicle: &chronicle,
            clearance: keyval_dispatch::acl::Clearance::Admin,
        };
        (mesh::status(&view), mesh::nodes(&view))
    }

    #[test]
    fn a_mesh_is_ready_when_every_node_sees_all_of_it() {
        let (mut status, mut roster) = joining();
        let id = roster.nodes[0].id.clone();
        let ids = BTreeSet::from([id.as_str()]);
        let lacks = |status: &Status, roster: &Nodes| ready::lacks(status, roster, &ids).unwrap_or_default();
        assert!(lacks(&status, &roster).contains("not joined a mesh yet"));
        status.mesh = Some("1".into());
        assert!(lacks(&status, &roster).contains("no commander"));
        status.commander = Some(Commander { id: "1".into(), name: "n".into(), client: "c".into() });
        assert!(lacks(&status, &roster).contains("1 of the nodes"));
        roster.nodes[0].state = "up".into();
        status.ranges.unserved = 3;
        assert!(lacks(&status, &roster).contains("3 ranges"));
        status.ranges.unserved = 0;
        assert_eq!(lacks(&status, &roster), "");
    }
}
