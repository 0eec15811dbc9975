//! Tells the peers while this node is busy with a large value, so that they extend their timeouts. This runs on the control thread,
//! because the busy worker may be blocked.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_messages::node::{ControlMessage, LivenessMessage};
use keyval_messages::peer::Lane;

use crate::actors::state::node::Node;

const NOTICE_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(node: Arc<Node>) {
    loop {
        let left = node.transfers.renew(node.now().instant);
        if left.is_zero() {
            node.transfers.progress.notified().await;
        } else {
            notify_peers(&node, left);
            sleep(NOTICE_INTERVAL).await; // deliberate delay: the interval
        }
    }
}

fn notify_peers(node: &Node, left: Duration) {
    let notice = LivenessMessage::Transferring { for_ms: left.as_millis() as u32 };
    for peer in node.connections.connected_peers(Lane::Control) {
        let _ = node.send(peer, ControlMessage::Heartbeat(notice.clone()));
    }
}
