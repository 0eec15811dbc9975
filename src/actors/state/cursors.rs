//! The cursors of `FT.AGGREGATE`. Their rows stay on the node that has run the query.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_search::Rows;
use keyval_search::limits::MAX_CURSORS;
use keyval_types::Instant;

/// The limit on the rows of all cursors of a node.
const MAX_BYTES: usize = 1 << 30;

#[derive(Debug, Default)]
pub struct Cursors {
    open: BTreeMap<u64, Cursor>,
}

#[derive(Debug)]
pub struct Cursor {
    /// The id of the index.
    pub index: u64,
    /// The only user who may read the rows.
    pub user: Bytes,
    pub rows: Rows,
    pub max_idle: Duration,
    pub read_at: Instant,
}

impl Cursors {
    pub fn count(&self, index: u64) -> usize {
        self.open.values().filter(|cursor| cursor.index == index).count()
    }

    pub fn memory(&self) -> usize {
        self.open.values().map(|cursor| cursor.rows.memory()).sum()
    }

    pub fn has_room(&self, cursor: &Cursor) -> bool {
        self.count(cursor.index) < MAX_CURSORS && self.memory() + cursor.rows.memory() <= MAX_BYTES
    }

    pub fn insert(&mut self, id: u64, cursor: Cursor) {
        self.open.insert(id, cursor);
    }

    pub fn get_mut(&mut self, id: u64) -> Option<&mut Cursor> {
        self.open.get_mut(&id)
    }

    pub fn remove(&mut self, id: u64) -> Option<Cursor> {
        self.open.remove(&id)
    }
}
