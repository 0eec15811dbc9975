//! Orders what the commander's `Follower` decides: where heads go, and which node Sentinel clients are given.

use keyval_control::following::{Decision, Follower};
use keyval_dictionary::Published;
use keyval_dictionary::groups::Loads;
use keyval_dispatch::sentinel::{primary_in_use, record_of};
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;

use crate::actors::state::node::Node;

/// The orders that are due.
pub fn review(node: &Node, published: &Published, loads: &Loads, follower: &mut Follower) -> Vec<MeshOrder> {
    let (dictionary, primary) = (&*published.dictionary, primary_in_use(published, node.me.id));
    let is_enabled = node.settings.placement.follow_clients;
    let order = |decision: Decision| match decision {
        Decision::Head(change) => change.to_order(),
        Decision::Primary(next) => {
            let name = dictionary.name_of(next);
            tracing::info!("Sentinel clients are sent to {name}, which heads most of the traffic");
            Order::Config(vec![record_of(&name)]).into()
        }
    };
    follower.review(node.now().instant, dictionary, loads, is_enabled, primary).into_iter().map(order).collect()
}
