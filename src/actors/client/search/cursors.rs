//! Opens, reads and ends the cursors of `FT.AGGREGATE`.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_acl::KeyAccess;
use keyval_machines::search::to_reply;
use keyval_messages::client::Reply;
use keyval_search::{Budget, CursorOptions, Error, Rows};
use tokio::task::yield_now;

use super::{Searcher, refusal};
use crate::actors::runtime::sync::lock;
use crate::actors::state::cursors::Cursor;
use crate::actors::state::node::Node;

/// An id fits an integer of JavaScript. It is random, so that another node does not take it for one of its own.
const ID_BITS: u32 = 52;

/// How often an open cursor is checked at least, so that its task ends soon after its last read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Searcher {
    /// Replies with the first page, and keeps the other rows.
    pub(super) fn open_cursor(&self, index: u64, mut rows: Rows, options: CursorOptions) -> Result<Reply, Reply> {
        let id = (u64::from_le_bytes(self.node.environment.random()) >> (u64::BITS - ID_BITS)) + 1;
        let page = to_reply(rows.page(None, id, self.protocol));
        if rows.is_empty() {
            return Ok(page);
        }
        let max_idle = Duration::from_millis(options.max_idle_ms);
        let cursor = Cursor { index, user: self.user_name.clone(), rows, max_idle, read_at: self.node.now().instant };
        let mut cursors = lock(&self.node.cursors);
        if !cursors.has_room(&cursor) {
            actix_rt::spawn(free(cursor));
            return Err(refusal(&Error::TooManyCursors));
        }
        cursors.insert(id, cursor);
        actix_rt::spawn(expire(self.node.clone(), id, max_idle));
        Ok(page)
    }

    pub(super) fn read_cursor(&self, id: u64, count: Option<usize>) -> Result<Reply, Reply> {
        let mut cursors = lock(&self.node.cursors);
        let cursor = cursors.get_mut(id).filter(|cursor| cursor.user == self.user_name);
        let cursor = cursor.ok_or_else(|| refusal(&Error::UnknownCursor(id)))?;
        self.permissions.check(&[cursor.rows.definition()], KeyAccess::READ)?;
        cursor.read_at = self.node.now().instant;
        let page = cursor.rows.page(count, id, self.protocol);
        if cursor.rows.is_empty() {
            cursors.remove(id);
        }
        Ok(to_reply(page))
    }

    pub(super) fn delete_cursor(&self, id: u64) -> Result<Reply, Reply> {
        let mut cursors = lock(&self.node.cursors);
        let is_own = cursors.get_mut(id).is_some_and(|cursor| cursor.user == self.user_name);
        let cursor = is_own.then(|| cursors.remove(id)).flatten();
        actix_rt::spawn(free(cursor.ok_or_else(|| refusal(&Error::UnknownCursorToDelete))?));
        Ok(Reply::ok())
    }
}

/// Removes a cursor once it has been idle for too long.
async fn expire(node: Arc<Node>, id: u64, max_idle: Duration) {
    loop {
        sleep(max_idle.min(CHECK_INTERVAL)).await; // polling interval
        let expired = {
            let mut cursors = lock(&node.cursors);
            let Some(cursor) = cursors.get_mut(id) else { return };
            let is_idle = node.now().instant.since(cursor.read_at) >= cursor.max_idle;
            is_idle.then(|| cursors.remove(id)).flatten()
        };
        if let Some(cursor) = expired {
            return free(cursor).await;
        }
    }
}

async fn free(mut cursor: Cursor) {
    while !cursor.rows.reclaim(&mut Budget::slice()) {
        yield_now().await;
    }
}
