//! What a node does before and after it sends an operator's change of a mesh-wide setting to the commander.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_dictionary::spread::Spread;
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::Order;
use keyval_messages::tasks::Task;
use keyval_types::CompressionMode;

use super::pin_zero;
use crate::actors::control::groups::{check_packed_fit, check_plain_fit, check_room};
use crate::actors::control::tasks;
use crate::actors::state::node::Node;
use keyval_dictionary::operations::{DEFAULT, OVERRIDABLE, READ_ONLY};

/// How long a reply waits for the change to show on this node.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Refuses what only a look at the nodes' data can rule out. The commander refuses everything else, because this node's dictionary
/// may be behind.
pub(super) async fn check(node: &Node, order: &MeshOrder) -> Result<(), String> {
    let MeshOrder::Admin(Order::Configure { key, value }) = order else { return Ok(()) };
    if let Some(published) = node.published()
        && node.settings.compression_after(key, value) == Some(CompressionMode::Off)
    {
        check_plain_fit(node, &published.dictionary).await?;
    }
    if OVERRIDABLE.contains(&key.as_str()) && value != DEFAULT {
        return check_override(node, key, value);
    }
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

/// The dictionary stores such a value as text, so this node checks it, together with its other settings.
fn check_override(node: &Node, key: &str, value: &str) -> Result<(), String> {
    let mut settings = node.effective_settings();
    settings.set(key, value).map_err(|why| format!("{key}: {why}"))?;
    settings.backup.fault().map_or(Ok(()), |(key, why)| Err(format!("{key}: {why}")))
}

/// Waits briefly until this node has adopted a committed change, so that the client's next command sees it.
pub(super) async fn finish(node: &Arc<Node>, order: &MeshOrder) {
    let MeshOrder::Admin(Order::Configure { key, value }) = order else { return };
    let has_change =
        |node: &Node| node.observed().is_some_and(|known| known.dictionary.would_configure(key, value) == Ok(false));
    let _ = timeout(MAX_WAIT, node.wait_until(has_change)).await;
    // A mirror starts to copy after this reply, so no other node may still accept writes by then.
    if key == READ_ONLY
        && let Some(version) = node.observed().map(|known| known.dictionary.version)
    {
        let _ = tasks::run_on(node, node.serving_peers(), Task::Adopt(version)).await;
    }
}
