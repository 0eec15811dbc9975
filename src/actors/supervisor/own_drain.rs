//! Distinguishes a drain started by a stop signal from one ordered by an operator, on nodes with `node.drained_file`.
//!
//! The roster has one flag for both, so a node that drains itself records that in its data directory. Only an operator's drain keeps
//! the node out of the mesh. A reboot interrupts the self-drains of all nodes at once; they are cancelled at the next start, because
//! finishing them would move all data to the few nodes that stay.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_messages::ownership::Order;
use keyval_os::files;

use super::shutdown::order;
use crate::actors::state::node::Node;

const NOTE_FILE: &str = "leaving";

const RETRY_DELAY: Duration = Duration::from_millis(200);

fn note(node: &Node) -> Option<PathBuf> {
    node.settings.node.drained_file.as_ref().map(|_| node.settings.node.data_dir.join(NOTE_FILE))
}

/// Notes that the node is about to drain itself, unless it is already draining.
pub fn record(node: &Node) {
    if let Some(note) = note(node).filter(|_| !node.was_draining())
        && let Err(error) = files::replace(&note, b"", files::USUAL)
    {
        tracing::warn!("cannot create {}: {error}; this drain will count as an operator's", note.display());
    }
}

pub fn is_recorded(node: &Node) -> bool {
    note(node).is_some_and(|note| note.exists())
}

pub fn forget(node: &Node) {
    if let Some(note) = note(node)
        && let Err(error) = fs::remove_file(&note)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!("cannot remove {}: {error}", note.display());
    }
}

/// Cancels the drain that an earlier process of this node began and did not finish.
pub async fn cancel_interrupted(node: Arc<Node>) {
    if !is_recorded(&node) {
        return;
    }
    // This process's admission comes later in the Raft log than the drain, so once admitted it knows whether the drain was committed.
    node.wait_until(Node::is_admitted).await;
    while !node.is_stopping() && !node.is_removed() {
        if !node.was_draining() {
            return forget(&node);
        }
        match order(&node, Order::Abort { node: node.me.id }).await {
            Ok(()) => tracing::info!("cancelled the drain that began when this node was last stopped"),
            Err(reason) => tracing::debug!("cannot cancel the interrupted drain yet: {reason}"),
        }
        sleep(RETRY_DELAY).await; // deliberate delay: before a retry
    }
}
