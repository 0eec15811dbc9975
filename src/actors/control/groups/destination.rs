//! Makes the range of a new key group part of a packed mesh's shard before the group exists.
//!
//! A new range is a shard of its own until it is merged. Keys that moved there meanwhile would need
//! cross-range transactions, and would lose their watches (guard K3 in docs/internals/protocol.md).

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_control::ownership;
use keyval_dictionary::groups::GroupChange;
use keyval_messages::tasks::Task;
use keyval_types::RangeId;

use crate::actors::control::tasks;
use crate::actors::runtime::mailbox::offer;
use crate::actors::state::node::Node;

/// After this time the change goes ahead, so that a mesh which cannot merge still gets its group.
const MAX_WAIT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the head of a packed mesh has the range to which a change will move keys.
pub async fn prepare_destination(node: &Arc<Node>, change: &GroupChange) {
    let prepared = async {
        while let Some(published) = node.published().filter(|published| published.dictionary.is_packed())
            && let Some(range) = published.dictionary.destination_of(change)
        {
            let dictionary = &published.dictionary;
            if dictionary.shard_of(range) == dictionary.shard_of(RangeId(0)) {
                let head = dictionary.chain(range).head().map(|head| head.node);
                let _ = tasks::run_on(node, head.into_iter().collect(), Task::Adopt(dictionary.version)).await;
                return;
            }
            offer(&node.actors().ownership, ownership::Input::CreateRange(range));
            sleep(POLL_INTERVAL).await; // polling interval
        }
    };
    let _ = timeout(MAX_WAIT, prepared).await;
}
