//! The life of a node's process: opens ports and files, runs the supervisor, and acts on how it exits.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use actix::System;
use keyval_os::{allocator, cgroup};
use keyval_settings::Settings;
use keyval_storage::journal::{self, Journal};

use crate::actors::archive::directory;
use crate::actors::drained::{self, Wakeup};
use crate::actors::memory_guard;
use crate::actors::preflight;
use crate::actors::rejoin;
use crate::actors::runtime::environment::Environment;
use crate::actors::runtime::exit::{Exit, RESTARTED_IN_PLACE};
use crate::actors::shared_data_dir;
use crate::actors::state::node::Node;
use crate::actors::state::server::client_capacity;
use crate::actors::state::tls::Tls;
use crate::actors::supervisor::{Listeners, Resources, Supervisor, own_drain};
use crate::io::streams::Listener;
use crate::io::unix_socket::UnixSocket;
use crate::io::{privacy, sockets};

/// Runs a node until it is stopped or fails. With a `cgroup`, the node follows changes of its memory limit.
pub(crate) fn run(mut settings: Settings, cgroup: Option<cgroup::Watch>) -> ExitCode {
    privacy::create_files_privately();
    if let Some(exit_code) = stay_away_if_drained(&settings) {
        return exit_code;
    }
    fit_clients_to_file_limit(&mut settings);
    let claim = settings.node.share_data_dir.then(|| shared_data_dir::claim(&mut settings)).transpose();
    let (_claim, resources) = match claim.and_then(|claim| Ok((claim, open(settings)?))) {
        Ok(opened) => opened,
        Err(reason) => {
            tracing::error!("cannot start: {reason}");
            return ExitCode::FAILURE;
        }
    };
    abort_on_panic();
    allocator::disable_huge_pages();
    if let Err(error) = allocator::spawn_memory_releaser() {
        tracing::warn!("an idle node will keep its free memory: {error}");
    }
    let system = System::new();
    let socket_file = resources.listeners.socket.as_ref().map(|socket| socket.file.clone());
    let node = system.block_on(async { Supervisor::launch(resources) });
    memory_guard::spawn(node.clone(), cgroup).expect("a thread can be spawned at startup");
    let exit = system.run_with_code().map(Exit::from_code);
    // The process may end before the worker that listens has dropped anything.
    drop(socket_file);
    match exit {
        Ok(Exit::Clean) => ExitCode::SUCCESS,
        Ok(exit @ (Exit::Left | Exit::Dropped | Exit::Removed)) => leave(&node, exit),
        Ok(Exit::Error) => ExitCode::FAILURE,
        Ok(Exit::Restart) => restart(),
        Ok(Exit::Rejoin) => restart_as_new_node(&node),
        Err(error) => {
            tracing::error!("exiting: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Idles while `node.drained_file` exists. Returns `None` if the node may start.
fn stay_away_if_drained(settings: &Settings) -> Option<ExitCode> {
    let file = settings.node.drained_file.as_deref()?;
    match drained::idle_while_marked(file, settings.console.listen) {
        Ok(None) => None,
        Ok(Some(Wakeup::Stopped)) => Some(ExitCode::SUCCESS),
        Ok(Some(Wakeup::Unmarked)) => Some(restart()),
        Err(error) => {
            tracing::error!("cannot start: node.drained_file = {}: {error}", file.display());
            Some(ExitCode::FAILURE)
        }
    }
}

/// Opens the node's ports and files. Ports come first, because one in use means that another node may be using the data directory.
/// Each step here that can fail needs a read-only counterpart in `preflight::check`.
fn open(mut settings: Settings) -> Result<Resources, String> {
    settings.peer.listen = keyval_settings::peer_listen_address(&settings);
    let tls = Tls::open(&settings.tls).map_err(|error| error.to_string())?;
    let mut listeners = Listeners {
        client: (!settings.client.is_off).then(|| bind("client.listen", settings.client.listen)).transpose()?,
        cluster: (!settings.cluster.is_off).then(|| bind("cluster.listen", settings.cluster.listen)).transpose()?,
        peer: bind("peer.listen", settings.peer.listen)?,
        console: bind("console.listen", settings.console.listen)?,
        socket: None,
    };
    let journal = Journal::open(&settings.node.data_dir).map_err(|error| error.to_string())?;
    if let Err(error) = privacy::protect(&settings.node.data_dir) {
        tracing::warn!("other users may be able to read {}: {error}", settings.node.data_dir.display());
    }
    // The socket may lie in the data directory, which exists only now.
    listeners.socket = bind_socket(&settings)?;
    if journal.mesh().is_some() {
        rejoin::finish(&settings.node.data_dir);
    }
    preflight::reconcile(&mut settings, &journal)?;
    let archive = directory::open(&settings, &journal)?;
    Ok(Resources { settings, environment: Environment::Real, journal, archive, listeners, tls })
}

fn bind(key: &str, address: SocketAddr) -> Result<Listener, String> {
    sockets::listen(&address.to_string()).map(Listener::Socket).map_err(|error| format!("{key} = {address}: {error}"))
}

fn bind_socket(settings: &Settings) -> Result<Option<UnixSocket>, String> {
    let Some(path) = &settings.client.socket else { return Ok(None) };
    let socket = UnixSocket::listen(path, settings.client.socket_permissions.0);
    socket.map(Some).map_err(|error| format!("client.socket = {}: {error}", path.display()))
}

/// Raises the open file limit as far as allowed, and lowers `client.max_clients` if that is not enough.
fn fit_clients_to_file_limit(settings: &mut Settings) {
    let (files, wanted) = (sockets::allow_many(), settings.client.max_clients);
    let available = client_capacity(files, settings);
    if available < wanted {
        tracing::warn!(
            "client.max_clients is reduced from {wanted} to {available}, because the open file limit is {files}; raise it \
             (ulimit -n, or LimitNOFILE with systemd)"
        );
        settings.client.max_clients = available;
    }
}

/// Logs a panic and aborts, in debug builds as well. The panic of a scheduled backup only fails that backup.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        crate::backup_job::contain_panic(panic);
        tracing::error!("exiting on an internal error: {panic}");
        std::process::abort();
    }));
}

/// Cleans up after the node has left the roster. With `node.drained_file`, a node that an operator drained then restarts to idle.
fn leave(node: &Node, exit: Exit) -> ExitCode {
    let data_dir = &node.settings.node.data_dir;
    let is_drained_by_operator = node.was_draining() && !own_drain::is_recorded(node);
    let Some(file) = node.settings.node.drained_file.as_deref().filter(|_| is_drained_by_operator) else {
        rejoin::finish(data_dir);
        let exit_code = discard_identity(data_dir, exit);
        own_drain::forget(node);
        return exit_code;
    };
    // Create `node.drained_file` before discarding the identity. Otherwise a crash in between would let the node join as a new one.
    let marked = drained::mark(file).and_then(|()| rejoin::record_peers(data_dir, &known_peers(node)));
    let exit_code = discard_identity(data_dir, exit);
    match marked {
        Ok(()) if node.is_stopping() => exit_code,
        Ok(()) => restart(),
        Err(error) => {
            tracing::error!("cannot record the drain in {}: {error}; this node may join again", file.display());
            ExitCode::FAILURE
        }
    }
}

/// Makes the next process in this data directory a new node. Data that was not handed over is kept for the operator.
fn discard_identity(data_dir: &Path, exit: Exit) -> ExitCode {
    directory::retire(data_dir, exit == Exit::Left);
    match journal::remove(data_dir) {
        // The node was not asked to leave, so its service manager should restart it.
        Ok(()) if exit == Exit::Removed => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}; delete it, or this node cannot join again");
            ExitCode::FAILURE
        }
    }
}

/// The peer addresses of the other members, and those in `mesh.join`.
fn known_peers(node: &Node) -> Vec<String> {
    let published = node.published();
    let members = published.iter().flat_map(|published| published.dictionary.roster.values());
    let peers = members.filter(|member| member.node.id != node.me.id).map(|member| &member.node.addresses.peer);
    peers.chain(&node.settings.mesh.join).cloned().collect()
}

/// Keeps the files of a removed node for the operator, and restarts without them.
fn restart_as_new_node(node: &Node) -> ExitCode {
    let data_dir = &node.settings.node.data_dir;
    // Such a node may leave and return any number of times, which would fill its disk.
    if !node.settings.node.return_within.is_zero()
        && let Err(error) = rejoin::delete_set_aside(data_dir)
    {
        tracing::warn!("cannot delete the files of earlier nodes in {}: {error}", data_dir.display());
    }
    match rejoin::set_aside(data_dir, node.me.id, &known_peers(node)) {
        Ok(aside) => {
            tracing::warn!(
                "moved this node's old files to {}; delete them when they are no longer needed",
                aside.display()
            );
            restart()
        }
        Err(error) => {
            tracing::error!(
                "cannot set the old files in {} aside: {error}; move them away and start again",
                data_dir.display()
            );
            ExitCode::FAILURE
        }
    }
}

/// Executes the same program again under the same process id, which releases threads, sockets and the directory lock.
fn restart() -> ExitCode {
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).env(RESTARTED_IN_PLACE, "1").exec(),
        Err(error) => error,
    };
    tracing::error!("cannot restart in place: {error}; start this node again");
    ExitCode::FAILURE
}
