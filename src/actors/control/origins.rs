//! Copes with announced names that lead nowhere for a while, as after the restart of a pod.
//!
//! A link also dials the address from which its peer has connected. That is not enough if two nodes
//! have new addresses and DNS still answers with the old ones, because neither can connect first. A
//! node that both have reached knows where they are, so they ask it.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_messages::node::GetOrigins;
use keyval_messages::peer::Lane;
use keyval_types::NodeId;

use crate::actors::state::connections::port_of_name;
use crate::actors::state::node::Node;

const INTERVAL: Duration = Duration::from_millis(250);

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn run(node: Arc<Node>) {
    loop {
        // A peer that joins or restarts changes the roster.
        node.wait_until(|node| !missing_peers(node).is_empty()).await;
        ask(&node).await;
        sleep(INTERVAL).await; // polling interval
    }
}

/// The peers that announce a name, and to which the control link is down.
fn missing_peers(node: &Node) -> Vec<NodeId> {
    let Some(published) = node.published() else { return Vec::new() };
    let connected = node.connections.connected_peers(Lane::Control);
    let members = published.dictionary.roster.values().map(|member| &member.node);
    let missing = members.filter(|peer| peer.id != node.me.id && !connected.contains(&peer.id));
    missing.filter(|peer| port_of_name(&peer.addresses.peer).is_some()).map(|peer| peer.id).collect()
}

/// Asks the commander, which every node tries to reach, or else any connected peer.
async fn ask(node: &Node) {
    let connected = node.connections.connected_peers(Lane::Control);
    let commander = node.published().and_then(|published| published.commander);
    let Some(asked) = connected.into_iter().max_by_key(|peer| Some(*peer) == commander) else { return };
    let Ok(origins) = node.call(asked, GetOrigins, CALL_TIMEOUT).await else { return };
    let missing = missing_peers(node);
    for (peer, origin) in origins {
        if missing.contains(&peer)
            && let Ok(origin) = origin.parse()
        {
            node.connections.record_origin(peer, origin);
        }
    }
}
