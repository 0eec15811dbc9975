//! Guards `databases.pin_zero` in a mesh whose feature level has no key groups. Such a mesh cannot move keys, so database 0 must
//! have none.

use keyval_types::Database;
use tokio::sync::oneshot;

use crate::actors::runtime::mailbox::offer;
use crate::actors::state::messages::VerifyRequest;
use crate::actors::state::node::Node;

const KEY: &str = "databases.pin_zero";

/// Refuses an order that would change the setting while database 0 has keys, or while they cannot be counted.
pub(super) async fn check(node: &Node, key: &str, value: &str) -> Result<(), String> {
    if key != KEY {
        return Ok(());
    }
    let published = node.published().ok_or("this node belongs to no mesh yet")?;
    if !published.dictionary.would_configure(key, value)? {
        return Ok(());
    }
    let (answer, result) = oneshot::channel();
    let ranges = Some(published.dictionary.key_map(Database::ZERO).ids());
    if !offer(&node.actors().verifications, VerifyRequest { ranges, answer }) {
        return Err("this node is overloaded; try again".into());
    }
    match result.await.map_err(|_| "this node is shutting down")?? {
        counted if counted.keys > 0 => {
            Err(format!("{KEY} can change only while database 0 is empty, but it has {} keys", counted.keys))
        }
        counted if !counted.well => Err("the keys of database 0 cannot be counted now; see `keyval ctl status`".into()),
        _ => Ok(()),
    }
}
