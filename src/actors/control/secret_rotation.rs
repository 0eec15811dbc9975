//! Announces this node's mesh secrets to its peers: after each reload, and regularly while it accepts more than one.

use std::sync::Arc;

use actix_rt::time::timeout;
use keyval_messages::peer::Lane;

use crate::actors::state::node::Node;
use crate::actors::state::secrets::ANNOUNCEMENT_INTERVAL;

pub async fn run(node: Arc<Node>) {
    loop {
        let reloaded = node.secrets.reloaded.notified();
        if node.secrets.is_rotating() {
            let _ = timeout(ANNOUNCEMENT_INTERVAL, reloaded).await;
        } else {
            reloaded.await;
        }
        for peer in node.connections.connected_peers(Lane::Control) {
            node.announce_secrets(peer);
        }
    }
}
