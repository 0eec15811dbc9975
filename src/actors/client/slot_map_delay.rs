//! Delays slot map replies just after a primary was lost.
//!
//! The clients of a killed node ask the survivors for the slot map within milliseconds, before any heartbeat is missed.
//! Given the old map, they would return to the dead primary and give up. So a node whose link to a primary has just broken
//! delays the reply until the link is back, the slots have a stand-in, or a timeout passes.
//!
//! A reply also waits for a new primary to record its replica port, because some clients never read the map again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_messages::ownership::Member;
use keyval_types::Instant;

use crate::actors::state::node::Node;

/// The longest that a slot map reply is delayed: just under the one second after which clients give up on it.
const MAX_DELAY: Duration = Duration::from_millis(900);

/// While this many slot map replies are being delayed, further requests are answered at once.
const MAX_DELAYED_REPLIES: usize = 4096;

/// How often a delayed slot map reply checks whether the connection to the lost primary is back.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The delay of one slot map reply. It counts toward `MAX_DELAYED_REPLIES` until it is dropped.
pub struct SlotMapDelay {
    node: Arc<Node>,
}

impl SlotMapDelay {
    /// Returns a delay if a slot map reply should wait now, because the connection to a primary has just broken.
    pub fn of(node: &Arc<Node>) -> Option<Self> {
        if deadline(node).is_none() && !lacks_replica_port(node) {
            return None;
        }
        let delayed = node.lost_peers.delayed_replies.fetch_add(1, Ordering::Relaxed);
        let delay = Self { node: node.clone() };
        (delayed < MAX_DELAYED_REPLIES).then_some(delay)
    }

    pub async fn wait(self, node: &Node) {
        let _ = timeout(MAX_DELAY, node.wait_until(|node| !lacks_replica_port(node))).await;
        loop {
            let changed = node.changed();
            let Some(deadline) = deadline(node) else { return };
            let _ = timeout(deadline.since(node.now().instant).min(POLL_INTERVAL), changed).await;
        }
    }
}

impl Drop for SlotMapDelay {
    fn drop(&mut self) {
        self.node.lost_peers.delayed_replies.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether a drone with slots has yet to report its replica port.
fn lacks_replica_port(node: &Node) -> bool {
    let Some(published) = node.observed().filter(|_| node.environment.has_sockets()) else { return false };
    let dictionary = &published.dictionary;
    let is_unreported =
        |drone: &&Member| drone.serves() && dictionary.operations().replica_port(drone.node.id).is_none();
    dictionary.drones().filter(is_unreported).any(|drone| dictionary.has_slots(drone.node.id))
}

/// When the delay ends at the latest, or `None` if no primary was lost recently.
fn deadline(node: &Node) -> Option<Instant> {
    let max_delay = MAX_DELAY.min(node.settings.park());
    let lost = node.lost_peers.snapshot();
    let published = node.adopted().filter(|_| !lost.is_empty())?;
    let now = node.now().instant;
    let recent = lost.into_iter().filter(|(peer, at)| now < *at + max_delay && published.dictionary.has_slots(*peer));
    recent.map(|(_, at)| at + max_delay).max()
}
