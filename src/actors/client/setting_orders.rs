//! What a node does before and after it sends an operator's change of a mesh-wide setting to the commander.

use std::time::Duration;

use actix_rt::time::timeout;
use keyval_control::spread::Spread;
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;

use super::pin_zero;
use crate::actors::control::groups::{check_packed_fit, check_room};
use crate::actors::state::node::Node;

/// How long a reply waits for the change to show on this node.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Refuses what only a look at the nodes' data can rule out. The commander refuses everything else, because this node's dictionary
/// may be behind.
pub(super) async fn check(node: &Node, order: &MeshOrder) -> Result<(), String> {
    let MeshOrder::Admin(Order::Configure { key, value }) = order else { return Ok(()) };
    pin_zero::check(node, key, value).await?;
    let Some(published) = node.published() else { return Ok(()) };
    let dictionary = &*published.dictionary;
    let packs = key == Spread::KEY && value.parse() == Ok(Spread::Never) && !dictionary.is_packed();
    if packs && dictionary.would_configure(key, value) == Ok(true) {
        return check_packed_fit(node, dictionary).await;
    }
    let is_higher = |factor: &u8| key == "replication.factor" && *factor > dictionary.settings.factor;
    match value.parse::<u8>().ok().filter(is_higher) {
        Some(factor) if dictionary.would_configure(key, value) == Ok(true) => {
            check_room(node, dictionary, factor).await
        }
        _ => Ok(()),
    }
}

/// Waits briefly until this node has adopted a committed change, so that the client's next command sees it.
pub(super) async fn finish(node: &Node, order: &MeshOrder) {
    let MeshOrder::Admin(Order::Configure { key, value }) = order else { return };
    let has_change =
        |node: &Node| node.observed().is_some_and(|known| known.dictionary.would_configure(key, value) == Ok(false));
    let _ = timeout(MAX_WAIT, node.wait_until(has_change)).await;
}
