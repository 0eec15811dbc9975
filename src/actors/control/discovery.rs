//! Finds members at the `mesh.join` addresses when the addresses on the roster are stale.
//!
//! If all nodes restart with new addresses, as containers do, the roster leads nowhere, and it cannot change until a
//! majority has connected. The names in `mesh.join` still lead to members. A member that answers there gives its id,
//! and its links then dial that address too.
//!
//! The addresses are always probed once at startup, to detect a data directory that belongs to another mesh.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_messages::peer::{Lane, PeerRefusal};
use keyval_wire::handshake::Side;

use crate::actors::peer::handshake::{ConnectError, connect_to_address, resolve};
use crate::actors::state::node::Node;

/// The bounds of the backoff between probes while members are unreachable.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// Probes now, and again whenever members are unreachable.
pub async fn run(node: Arc<Node>) {
    if node.settings.mesh.join.is_empty() {
        return;
    }
    if let Err(reason) = probe_all(&node).await {
        return node.fail(reason);
    }
    let mut interval = MIN_INTERVAL;
    loop {
        // Deliberate delay: poll interval.
        sleep(interval).await;
        if unreachable_peers(&node) == 0 {
            interval = MIN_INTERVAL;
            continue;
        }
        let _ = probe_all(&node).await;
        interval = (interval * 2).min(MAX_INTERVAL);
    }
}

/// The number of peers without a control link. Without a roster, one peer is assumed.
fn unreachable_peers(node: &Node) -> usize {
    let peers = node.published().map_or(1, |published| published.dictionary.roster.len().saturating_sub(1));
    peers.saturating_sub(node.connections.connected_peers(Lane::Control).len())
}

/// Fails with a message for the operator if an address belongs to another mesh.
async fn probe_all(node: &Arc<Node>) -> Result<(), String> {
    for address in &node.settings.mesh.join {
        for target in resolve(address).await.unwrap_or_default() {
            probe(node, address, target).await?;
        }
    }
    Ok(())
}

async fn probe(node: &Arc<Node>, address: &str, target: SocketAddr) -> Result<(), String> {
    match connect_to_address(node, target, None, Lane::Control).await {
        Ok(established) => node.connections.record_address(established.peer.node, target),
        Err(ConnectError::Refused(refused)) => {
            if let (PeerRefusal::WrongMesh { mine: Some(theirs) }, Some(mesh)) = (&refused.why, node.mesh()) {
                let theirs = if *theirs == mesh { "another mesh".into() } else { format!("mesh {theirs}") };
                return Err(format!(
                    "WrongMesh: the data directory {} belongs to mesh {mesh}, but {address} (mesh.join) belongs to \
                     {theirs}; use another data directory or change mesh.join",
                    node.settings.node.data_dir.display()
                ));
            }
            // No peer dials a removed node, so this may be the only way for it to find out.
            if refused.by == Side::Theirs {
                node.on_refusal(node.me.id, &refused.why);
            }
        }
        Err(error) => tracing::debug!(%target, %error, "no member found at a mesh.join address"),
    }
    Ok(())
}
