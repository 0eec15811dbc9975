//! Opens, reads and ends the cursors of `FT.AGGREGATE` and `FT.HYBRID`. A cursor keeps the keys of its rows, and each read loads one page.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_acl::KeyAccess;
use keyval_messages::client::Reply;
use keyval_search::{CursorOptions, Error, HybridQuery, Rows};
use keyval_store::search::to_reply;

use super::runner::{self, Runner, out_of_memory};
use super::{Searcher, outdated, refusal};
use crate::actors::runtime::sync::lock;
use crate::actors::state::cursors::{Cursor, PreparedQuery};
use crate::actors::state::node::Node;

/// An id fits an integer of JavaScript. It is random, so that another node does not take it for one of its own.
const ID_BITS: u32 = 52;

/// How often an open cursor is checked at least, so that its task ends soon after its last read.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Searcher {
    /// Replies with the first page, and keeps the other rows.
    pub(super) async fn open_cursor(
        &self,
        runner: &Runner<'_>,
        mut query: PreparedQuery,
        options: CursorOptions,
    ) -> Result<Reply, Reply> {
        let loads_late = query.query.loads_late();
        let mut rows = runner.find_rows(&mut query, loads_late).await?;
        let page = rows.take_page(None);
        if rows.is_empty() {
            return self.page_reply(runner, &query, page, 0).await;
        }
        let cursor = self.new_cursor(runner, query, rows, options).await?;
        let id = self.new_cursor_id();
        match self.page_reply(runner, &cursor.query, page, id).await {
            Ok(reply) => self.keep_cursor(id, cursor).map(|()| reply),
            Err(error) => {
                free(cursor).await;
                Err(error)
            }
        }
    }

    /// Replies with a cursor for the text query of `FT.HYBRID`, and one for its vector query.
    pub(super) async fn open_hybrid_cursors(
        &self,
        runner: &Runner<'_>,
        [text, vector]: [PreparedQuery; 2],
        options: CursorOptions,
    ) -> Result<Reply, Reply> {
        let open = async |mut query: PreparedQuery| {
            let loads_late = query.query.loads_late();
            let rows = runner.find_rows(&mut query, loads_late).await?;
            let id = self.new_cursor_id();
            self.keep_cursor(id, self.new_cursor(runner, query, rows, options).await?).map(|()| id)
        };
        let text = open(text).await?;
        let vector = open(vector).await.inspect_err(|_| drop(self.delete_cursor(text)))?;
        Ok(to_reply(HybridQuery::cursors_reply([text, vector], self.protocol)))
    }

    fn new_cursor_id(&self) -> u64 {
        (u64::from_le_bytes(self.node.environment.random()) >> (u64::BITS - ID_BITS)) + 1
    }

    async fn new_cursor(
        &self,
        runner: &Runner<'_>,
        query: PreparedQuery,
        rows: Rows,
        options: CursorOptions,
    ) -> Result<Cursor, Reply> {
        let mut cursor = Cursor {
            query: Arc::new(query),
            user: self.user_name.clone(),
            rows,
            memory: runner.reserve(0)?,
            max_idle: Duration::from_millis(options.max_idle_ms),
            read_at: self.node.now().instant,
        };
        if let Err(error) = cursor.memory.resize_lasting(cursor.bytes()) {
            free(cursor).await;
            return Err(out_of_memory(error));
        }
        Ok(cursor)
    }

    fn keep_cursor(&self, id: u64, cursor: Cursor) -> Result<(), Reply> {
        let mut cursors = lock(&self.node.cursors);
        if !cursors.has_room(cursor.query.index.id) {
            actix_rt::spawn(free(cursor));
            return Err(refusal(&Error::TooManyCursors));
        }
        actix_rt::spawn(expire(self.node.clone(), id, cursor.max_idle));
        cursors.insert(id, Cursor { read_at: self.node.now().instant, ..cursor });
        Ok(())
    }

    /// A read that fails leaves its page in the cursor, unless the index has changed and the rows can never be loaded.
    pub(super) async fn read_cursor(&self, id: u64, count: Option<usize>) -> Result<Reply, Reply> {
        let (query, page, is_last) = {
            let mut cursors = lock(&self.node.cursors);
            let cursor = cursors.get_mut(id).filter(|cursor| cursor.user == self.user_name);
            let cursor = cursor.ok_or_else(|| refusal(&Error::UnknownCursor(id)))?;
            self.permissions.check(&[cursor.rows.definition()], KeyAccess::READ)?;
            cursor.read_at = self.node.now().instant;
            (cursor.query.clone(), cursor.rows.take_page(count), cursor.rows.is_empty())
        };
        let runner = Runner::for_query(self, query.query.timeout());
        let reply = self.page_reply(&runner, &query, page.clone(), if is_last { 0 } else { id }).await;
        let has_lost_index = reply.as_ref().is_err_and(|error| *error == outdated());
        let mut cursors = lock(&self.node.cursors);
        if has_lost_index || is_last && reply.is_ok() {
            cursors.remove(id).into_iter().for_each(|cursor| _ = actix_rt::spawn(free(cursor)));
        } else if let Some(cursor) = cursors.get_mut(id) {
            cursor.read_at = self.node.now().instant;
            match &reply {
                // The cursor has shrunk, unless another reader has put a page back.
                Ok(_) => _ = cursor.memory.resize_lasting(cursor.bytes()),
                Err(_) => cursor.rows.put_back(page),
            }
        }
        if has_lost_index { Err(refusal(&Error::IndexChanged)) } else { reply }
    }

    async fn page_reply(
        &self,
        runner: &Runner<'_>,
        query: &PreparedQuery,
        page: Rows,
        cursor: u64,
    ) -> Result<Reply, Reply> {
        let page = runner.complete(query, page).await?;
        Ok(to_reply(runner.prepare(page, self.protocol).await?.into_page_reply(cursor, self.protocol)))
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

/// The rows count as memory until they are gone.
async fn free(cursor: Cursor) {
    runner::free(cursor.rows).await;
    drop(cursor.memory);
}
