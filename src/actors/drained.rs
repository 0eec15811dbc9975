//! Keeps a drained node out of the mesh under a supervisor that restarts every process, such as Docker or Kubernetes.
//!
//! Exiting would cause a restart loop, so the process idles while `node.drained_file` exists. It opens no data, and no port but
//! the console's. There it accepts connections and closes them, which passes a TCP liveness probe and fails a health check.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use actix::System;
use actix_rt::time::sleep;
use keyval_os::files;
use tokio::net::TcpListener;

use crate::actors::runtime::accept::ACCEPT_RETRY_DELAY;
use crate::actors::runtime::environment::Environment;
use crate::io::sockets;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

const FILE_TEXT: &str = "This keyval node was drained. Delete this file to let it join the mesh as a new node.\n";

/// Why a process stopped idling.
pub enum Wakeup {
    /// It received SIGTERM or SIGINT.
    Stopped,
    /// `node.drained_file` was deleted, so the node may join the mesh again.
    Unmarked,
}

/// Durably creates `node.drained_file`, which keeps this node out of the mesh.
pub fn mark(file: &Path) -> io::Result<()> {
    files::replace(file, FILE_TEXT.as_bytes(), files::USUAL)
}

/// Blocks while `node.drained_file` exists. Returns `None` if it does not, after making sure that a later drain could create it.
pub fn idle_while_marked(file: &Path, console: SocketAddr) -> io::Result<Option<Wakeup>> {
    if !check(file)? {
        return files::create_directory(&directory_of(file)?, files::USUAL).map(|()| None);
    }
    System::new().block_on(idle(file, console)).map(Some)
}

/// Whether `node.drained_file` exists. Fails if it does not and a later drain could not create it. Changes nothing.
pub fn check(file: &Path) -> io::Result<bool> {
    if !file.try_exists()? {
        return files::check_directory(&directory_of(file)?).map(|()| false);
    }
    if file.is_dir() { Err(io::ErrorKind::IsADirectory.into()) } else { Ok(true) }
}

fn directory_of(file: &Path) -> io::Result<PathBuf> {
    Ok(std::path::absolute(file)?.parent().ok_or(io::ErrorKind::IsADirectory)?.to_owned())
}

async fn idle(file: &Path, console: SocketAddr) -> io::Result<Wakeup> {
    // The first process of a container ignores signals for which it has no handler.
    let mut signals = Environment::Real.signals()?;
    actix_rt::spawn(async move {
        if let Err(error) = close_connections(console).await {
            tracing::warn!("console.listen = {console}: {error}");
        }
    });
    tracing::warn!("this node was drained and stays out of the mesh; delete {} to let it join again", file.display());
    tokio::select! {
        _ = signals.next() => Ok(Wakeup::Stopped),
        deleted = wait_for_deletion(file) => deleted.map(|()| Wakeup::Unmarked),
    }
}

async fn wait_for_deletion(file: &Path) -> io::Result<()> {
    while file.try_exists()? {
        sleep(POLL_INTERVAL).await; // polling interval
    }
    Ok(())
}

async fn close_connections(address: SocketAddr) -> io::Result<()> {
    let listener = sockets::listen(&address.to_string())?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    loop {
        if listener.accept().await.is_err() {
            sleep(ACCEPT_RETRY_DELAY).await; // deliberate delay: before a retry
        }
    }
}
