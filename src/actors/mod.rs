//! Who acts: the actors of a node, each a postman around a machine or a socket.
//!
//! An actor hears a message, tells its machine, and carries the effects out in order; it takes no decision of the protocol.
//! `node` is what all of them share; `supervisor` starts them and ends the process. The way of a client's command: `gateway`
//! (accepts), `session` (bytes to commands), `door` (whose is it), `store` (carries it out), and back. The way of a peer's
//! word: `reception` (who calls), `connection` (frames), `postroom` (whom it concerns). The way out: `switchboard` (which
//! connection), `outbox` (what waits), `link` (keeps it).
//!
//! Not here: what any of it means (`machines`, `commands`), and how it looks as bytes (`wire`, `resp`).

pub(crate) mod archive;
mod client;
mod console;
pub(crate) mod control;
#[cfg(test)]
pub(crate) mod faults;
mod peer;
pub(crate) mod runtime;
pub(crate) mod state;
mod store;
pub(crate) mod supervisor;

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use actix::{Actor, System};

use crate::io::journal::{self, Journal};
use crate::io::streams::Listener;
use crate::io::{allocator, sockets};
use crate::settings::Settings;
use archive::directory;
use control::recovery;
use runtime::environment::Environment;
use supervisor::{Exit, Listeners, Resources, Supervisor};

/// Files and connections that a node needs besides its clients': to its peers, of the journal, of the runtimes.
const FILES_BESIDES: u64 = 256;

/// Runs a node until it is told to end, or must.
pub fn run(settings: Settings) -> ExitCode {
    let resources = match open(settings) {
        Ok(resources) => resources,
        Err(why) => {
            tracing::error!("cannot start: {why}");
            return ExitCode::FAILURE;
        }
    };
    end_on_panic();
    let files = sockets::allow_many();
    if files < resources.settings.client.max_clients as u64 + FILES_BESIDES {
        tracing::warn!(
            "this process may have {files} files open, too few for client.max_clients = {}; raise the limit (ulimit -n)",
            resources.settings.client.max_clients
        );
    }
    allocator::take_small_pages();
    allocator::keep_giving_back().expect("a thread can be had when the process starts");
    let data_dir = resources.settings.node.data_dir.clone();
    let system = System::new();
    system.block_on(async { drop(Supervisor::new(resources).start()) });
    match system.run_with_code().map(Exit::of_code) {
        Ok(Exit::Clean) => ExitCode::SUCCESS,
        Ok(ending @ (Exit::Left | Exit::Dropped | Exit::Removed)) => forget(&data_dir, ending),
        Ok(Exit::Error) => ExitCode::FAILURE,
        Ok(Exit::Restart) => begin_again(),
        Err(error) => {
            tracing::error!("ends: {error}");
            ExitCode::FAILURE
        }
    }
}

/// This node is none any more: whoever starts here next, as containers are started again, is a new one. What it could not give away stays
/// where an operator finds it.
fn forget(data_dir: &Path, ending: Exit) -> ExitCode {
    directory::give_up(data_dir, ending == Exit::Left);
    match journal::forget(data_dir) {
        // Nobody wanted it to go: whatever looks after this process starts it again.
        Ok(()) if ending == Exit::Removed => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}; remove it, or this node cannot join again");
            ExitCode::FAILURE
        }
    }
}

/// The same program with the same arguments takes the place of this process, under the same process id. Threads, sockets
/// and the lock of the data directory end with this life.
fn begin_again() -> ExitCode {
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    tracing::error!("cannot begin another life, start this node again: {error}");
    ExitCode::FAILURE
}

/// A panic is a false belief: whatever thread it is on, the process ends rather than go on with what it does not understand.
/// (In release builds the compiler sees to it; this says it in the log first, and holds in all builds.)
fn end_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        tracing::error!("ends: a belief was false: {panic}");
        std::process::abort();
    }));
}

/// What must be had before anything is done: the doors first, since a port in use says that another node runs here.
fn open(settings: Settings) -> Result<Resources, String> {
    let bind = |key: &str, address: std::net::SocketAddr| {
        let listener = sockets::listen(&address.to_string()).map_err(|error| format!("{key} = {address}: {error}"));
        listener.map(Listener::Socket)
    };
    let doors = Listeners {
        plain: bind("client.listen", settings.client.listen)?,
        cluster: bind("cluster.listen", settings.cluster.listen)?,
        peer: bind("peer.listen", settings.peer.listen)?,
        console: bind("console.listen", settings.console.listen)?,
    };
    let journal = Journal::open(&settings.node.data_dir).map_err(|error| error.to_string())?;
    if settings.is_out_of_reach() && settings.has_others(&others(&journal)?) {
        // They would leave the connections that they have, and dial themselves.
        return Err("NoAddress: no address of this host is known that others could dial; set peer.announce, or start again when its \
                    network is up"
            .into());
    }
    let archive = directory::archive(&settings, &journal)?;
    Ok(Resources { settings, environment: Environment::Real, journal, archive, doors })
}

/// Where those listen with whom this node has been in a mesh.
fn others(journal: &Journal) -> Result<Vec<String>, String> {
    let recovered = journal.recover().map_err(|error| error.to_string())?;
    recovery::others(&recovered, journal.identity().node)
}
