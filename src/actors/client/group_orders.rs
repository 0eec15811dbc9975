//! What a node does before and after it sends an operator's change of the key groups or memory rules to the commander.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::GroupChange;
use keyval_engine::commands::groups::{Pattern, RuleState};
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;
use keyval_messages::tasks::Task;

use crate::actors::control::groups::check_fit;
use crate::actors::control::tasks;
use crate::actors::state::node::Node;

/// How long a reply waits for the change to show on this node. It is enough to pin or unpin a small database.
const MAX_WAIT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The change of the key groups that an order asks for, if any.
pub(super) fn change_of(node: &Node, order: &MeshOrder) -> Option<GroupChange> {
    match order {
        MeshOrder::Groups(change) => Some(change.clone()),
        MeshOrder::Admin(Order::Configure { key, value }) => {
            node.published()?.dictionary.group_change(key, value)?.ok()
        }
        _ => None,
    }
}

/// Refuses a change that would gather more keys than any node has room for. The commander refuses everything else, because this
/// node's dictionary may be behind.
pub(super) async fn check(node: &Node, change: &GroupChange) -> Result<(), String> {
    let Some(published) = node.published() else { return Ok(()) };
    let dictionary = &published.dictionary;
    if dictionary.would_change_groups(change) != Ok(true) {
        return Ok(());
    }
    match change {
        GroupChange::Pin(true) => check_fit(node, &[Pattern::All]).await,
        GroupChange::Add { name, patterns, .. } => {
            let rules = dictionary.groups().named(name).into_iter().flat_map(|group| &group.rules);
            let staying = rules.filter(|rule| rule.state != RuleState::Leaving).map(|rule| &rule.pattern);
            let mut all: Vec<Pattern> = staying.chain(patterns).cloned().collect();
            all.sort();
            all.dedup();
            check_fit(node, &all).await
        }
        _ => Ok(()),
    }
}

/// Waits briefly until this node has adopted a committed change, so that the client's next command sees it, and until database 0
/// has moved. Returns the lines of the reply, which are the commander's unless that move has ended.
pub(super) async fn finish(node: &Arc<Node>, change: &GroupChange, lines: Vec<String>) -> Vec<String> {
    let is_pin = matches!(change, GroupChange::Pin(_));
    let is_done = |dictionary: &Dictionary| match change {
        GroupChange::Remove { name, .. } if dictionary.groups().named(name).is_none() => true,
        _ => dictionary.would_change_groups(change) == Ok(false) && !(is_pin && dictionary.is_changing_pin()),
    };
    let done = async {
        loop {
            if let Some(published) = node.published().filter(|published| is_done(&published.dictionary)) {
                return published;
            }
            sleep(POLL_INTERVAL).await; // polling interval
        }
    };
    match timeout(MAX_WAIT, done).await {
        Ok(published) if is_pin => published.dictionary.describe_group_change(change),
        Ok(published) if matches!(change, GroupChange::Memory(_)) => {
            // Any node may evict by the old rule until it has the new one. A node that does not answer adopts it when it catches up.
            let nodes = node.serving_peers().into_iter().chain([node.me.id]).collect();
            let _ = tasks::run_on(node, nodes, Task::Adopt(published.dictionary.version)).await;
            lines
        }
        _ => lines,
    }
}
