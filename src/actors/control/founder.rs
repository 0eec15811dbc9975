//! Probes the join addresses of a founder until its mesh is confirmed, or until it yields to an older one.
//!
//! `keyval_control::founding` decides. A `WrongMesh` refusal is not authenticated, so the founder does not act on one. It connects as a node
//! without a mesh would, and so yields only to a mesh that has its secret.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use futures_util::future::join_all;
use keyval_control::founding::{self, Probed, UnconfirmedMesh, Verdict};
use keyval_messages::peer::PeerRefusal;
use keyval_settings::ArchiveMode;
use keyval_types::MeshId;
use tokio::sync::mpsc;

use crate::actors::archive::monitor;
use crate::actors::peer::handshake::{identify, resolve};
use crate::actors::runtime::exit::Exit;
use crate::actors::state::markers::{Marker, set_aside_dir};
use crate::actors::state::node::Node;

/// An address is probed `FAST_PROBES` times at the first interval, and then at the second.
const FAST_INTERVAL: Duration = Duration::from_secs(1);
const SLOW_INTERVAL: Duration = Duration::from_secs(3);
const FAST_PROBES: u64 = 60;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts probing if this node has founded `mesh` and has not confirmed it yet.
pub async fn run(node: Arc<Node>, mesh: MeshId) {
    if Marker::Unconfirmed.read(&node) == Some(mesh) {
        actix_rt::spawn(confirm_or_yield(node, mesh));
    }
}

async fn confirm_or_yield(node: Arc<Node>, mesh: MeshId) {
    let join = &node.settings.mesh.join;
    let mut unconfirmed = UnconfirmedMesh::new(mesh, join);
    let (sender, mut probes) = mpsc::channel(1);
    for address in join {
        actix_rt::spawn(keep_probing(node.clone(), address.clone(), sender.clone()));
    }
    drop(sender);
    while let Some((address, results)) = probes.recv().await {
        let Some(published) = node.published() else { continue };
        if founding::is_established(mesh, published.dictionary.roster.len(), node.now().wall_ms) {
            return confirm(&node);
        }
        report_newer_meshes(&node, mesh, &address, &results);
        match unconfirmed.record(&address, &results) {
            Verdict::Undecided => {}
            Verdict::Confirmed => return confirm(&node),
            Verdict::YieldTo(older) => return abandon(&node, mesh, &address, older).await,
        }
    }
}

/// Runs until the receiver is dropped. Each address has its own task, so that a silent one delays no other.
async fn keep_probing(node: Arc<Node>, address: String, probes: mpsc::Sender<(String, Vec<Probed>)>) {
    // A target that is this node itself is dialled only once.
    let mut own_targets: Vec<SocketAddr> = Vec::new();
    let mut count = 0;
    while !probes.is_closed() {
        let targets = resolve(&address).await.unwrap_or_default();
        let results = join_all(targets.iter().map(|target| probe(&node, *target, &own_targets))).await;
        let own = targets.iter().zip(&results).filter(|(_, result)| **result == Probed::ThisNode);
        own_targets = own.map(|(target, _)| *target).collect();
        let _ = probes.send((address.clone(), results)).await;
        count += 1;
        sleep(if count < FAST_PROBES { FAST_INTERVAL } else { SLOW_INTERVAL }).await; // deliberate delay: poll interval
    }
}

async fn probe(node: &Arc<Node>, target: SocketAddr, own_targets: &[SocketAddr]) -> Probed {
    if own_targets.contains(&target) {
        return Probed::ThisNode;
    }
    match identify(node, target).await {
        Ok(peer) => peer.mesh.map_or(Probed::Nothing, Probed::MemberOf),
        Err(error) if error.refusal_by_peer() == Some(&PeerRefusal::WrongNode { mine: node.me.id }) => Probed::ThisNode,
        Err(error) => {
            tracing::debug!(%target, %error, "no mesh found at a mesh.join address");
            Probed::Nothing
        }
    }
}

/// `discovery` withdraws the report when the other mesh is gone.
fn report_newer_meshes(node: &Node, mesh: MeshId, address: &str, results: &[Probed]) {
    for result in results {
        if let Probed::MemberOf(other) = *result
            && founding::is_older(mesh, other)
        {
            node.health.other_meshes.add(mesh, address, other);
        }
    }
}

fn confirm(node: &Node) {
    match Marker::Unconfirmed.remove(node) {
        Ok(()) => tracing::info!("the nodes in mesh.join have joined the mesh that this node founded"),
        Err(error) => tracing::warn!("{error}; delete it, or this node may give up its mesh after a restart"),
    }
}

/// Stops serving, flushes the archive, and restarts as a new node.
async fn abandon(node: &Arc<Node>, mesh: MeshId, address: &str, older: MeshId) {
    // A node that is stopping yields at its next start instead.
    if node.is_stopping() {
        return;
    }
    tracing::error!(
        "WrongMesh: this node founded mesh {mesh}, but {address} (mesh.join) belongs to the older mesh {older}; this node \
         stops serving and joins the older mesh. {}",
        where_the_keys_are(node, mesh)
    );
    node.close_client_ports(sleep(node.timing().failure_timeout)).await; // deliberate delay: the wait for replies
    if timeout(FLUSH_TIMEOUT, monitor::flush_and_repair(node)).await.is_err() {
        let changes = node.sum(|stats| &stats.unarchived_changes);
        tracing::error!("{changes} changes are not in this node's archive: the flush took over {FLUSH_TIMEOUT:?}");
    }
    match Marker::Abandoned.write(node, mesh) {
        Ok(()) => node.exit(format!("an older mesh answers at {address}"), Exit::Rejoin),
        Err(error) => node.fail(error),
    }
}

fn where_the_keys_are(node: &Node, mesh: MeshId) -> String {
    let settings = &node.settings;
    if settings.archive.mode == ArchiveMode::Off {
        return "The keys written to this node are lost, because archive.mode is \"off\"".into();
    }
    if settings.archive.is_shared() {
        return format!(
            "The keys written to this node stay in the database under mesh {mesh}; see `keyval restore --help`"
        );
    }
    let aside = set_aside_dir(&settings.node.data_dir, node.me.id);
    format!(
        "The keys written to this node are kept in {0}; `keyval dump {0} --keys FILE` exports them",
        aside.display()
    )
}
