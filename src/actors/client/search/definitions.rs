//! Has the commander commit changes to the search indexes, and waits until the nodes know them.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::timeout;
use keyval_dictionary::indexes::{IndexChange, IndexEdit};
use keyval_messages::client::Reply;
use keyval_messages::node::MeshOrder;
use keyval_messages::tasks::Task;
use keyval_types::Database;

use crate::actors::client::script_orders::{send_order, uncertain};
use crate::actors::control::tasks;
use crate::actors::state::node::Node;

/// Longer than the ownership state machine's own timeout for an order.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// After this time without the commander's answer, a node goes by the definitions that it has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Commits a change. Returns the error reply if it is refused or its outcome is unknown.
pub async fn commit(node: &Arc<Node>, database: Database, edit: IndexEdit) -> Result<(), Reply> {
    let change = IndexChange { token: u64::from_le_bytes(node.environment.random()), database, edit };
    let result = timeout(COMMIT_TIMEOUT, order(node, Some(change))).await;
    result.unwrap_or_else(|_| Err(uncertain("the commander did not reply in time")))?;
    if let Some(adopted) = node.adopted() {
        // The client's next command may reach any node. One that does not answer adopts the change when it catches up.
        let nodes = node.serving_peers().into_iter().chain([node.me.id]).collect();
        let _ = tasks::run_on(node, nodes, Task::Adopt(adopted.dictionary.version)).await;
    }
    Ok(())
}

/// Waits until this node knows every change that the commander has received so far, if there is a commander.
pub(super) async fn catch_up(node: &Node) {
    if node.adopted().is_some_and(|adopted| adopted.commander.is_some()) {
        let _ = timeout(CATCH_UP_TIMEOUT, order(node, None)).await;
    }
}

async fn order(node: &Node, change: Option<IndexChange>) -> Result<(), Reply> {
    let revision = send_order(node, MeshOrder::Indexes(change)).await?;
    node.wait_until(|node| node.adopted().is_some_and(|it| it.dictionary.indexes().revision() >= revision)).await;
    Ok(())
}
