//! Finds members at the `mesh.join` addresses when the addresses on the roster are stale.
//!
//! If all nodes restart with new addresses, as containers do, the roster leads nowhere, and it cannot change until a
//! majority has connected. The names in `mesh.join` still lead to members. A member that answers there gives its id,
//! and its links then dial that address too.
//!
//! The addresses are always probed once at startup, to report any that belongs to another mesh. That is never fatal: the
//! node at that address may be the one that is wrong.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_messages::peer::{Lane, PeerRefusal};
use keyval_types::MeshId;
use keyval_wire::handshake::Side;

use crate::actors::peer::handshake::{ConnectError, Target, connect_to_address, resolve};
use crate::actors::state::node::Node;

/// The bounds of the backoff between probes while members are unreachable.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// The longest interval while another mesh is being reported, so that the report ends soon after its cause.
const OTHER_MESH_INTERVAL: Duration = Duration::from_secs(5);

/// Probes now, and again whenever members are unreachable or another mesh is being reported.
pub async fn run(node: Arc<Node>, mesh: MeshId) {
    if node.settings.mesh.join.is_empty() {
        return;
    }
    // Members refuse a new node's probe until it has the mesh's key, which comes with the dictionary.
    let _ = timeout(MIN_INTERVAL, node.wait_until(|node| node.published().is_some())).await;
    probe_all(&node, mesh).await;
    let mut interval = MIN_INTERVAL;
    loop {
        // Deliberate delay: poll interval.
        sleep(interval).await;
        if unreachable_peers(&node) == 0 && node.health.other_meshes.is_empty() {
            interval = MIN_INTERVAL;
            continue;
        }
        probe_all(&node, mesh).await;
        let limit = if node.health.other_meshes.is_empty() { MAX_INTERVAL } else { OTHER_MESH_INTERVAL };
        interval = (interval * 2).min(limit);
    }
}

/// The number of peers without a control link. Without a roster, one peer is assumed.
fn unreachable_peers(node: &Node) -> usize {
    let peers = node.published().map_or(1, |published| published.dictionary.roster.len().saturating_sub(1));
    peers.saturating_sub(node.connections.connected_peers(Lane::Control).len())
}

async fn probe_all(node: &Arc<Node>, mesh: MeshId) {
    for address in &node.settings.mesh.join {
        let mut others = BTreeSet::new();
        for target in resolve(address).await.unwrap_or_default() {
            if let Some(other) = probe(node, target).await {
                others.insert(other);
            }
        }
        node.health.other_meshes.replace(mesh, address, others);
    }
}

/// Returns the mesh at `target` if it is not this node's.
async fn probe(node: &Arc<Node>, target: SocketAddr) -> Option<MeshId> {
    match connect_to_address(node, Target::Configured(target), None, Lane::Control).await {
        Ok(established) => node.connections.record_address(established.peer.node, target),
        Err(ConnectError::Refused(refused)) if refused.by == Side::Theirs => {
            match refused.why {
                PeerRefusal::WrongMesh { mine } => return mine,
                // The version is checked before the mesh, so that node may be no member.
                PeerRefusal::BadVersion { .. } => return None,
                _ => {}
            }
            // No peer dials a removed node, so this may be the only way for it to find out.
            node.on_refusal(&refused.why);
        }
        Err(error) => tracing::debug!(%target, %error, "no member found at a mesh.join address"),
    }
    None
}
