//! The cursors of `FT.AGGREGATE`. Their rows stay on the node that has run the query.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::indexes::StoredIndex;
use keyval_meter::Reservation;
use keyval_search::limits::MAX_CURSORS;
use keyval_search::{Query, Rows, TermStatistics};
use keyval_store::search::protocol::QueryText;
use keyval_types::{Database, Instant};

/// A query, with all that is needed to run it or to load its rows.
#[derive(Clone, Debug)]
pub struct PreparedQuery {
    pub database: Database,
    pub index: Arc<StoredIndex>,
    pub text: QueryText,
    pub query: Arc<Query>,
    /// What its rows were scored by, once it has run.
    pub statistics: TermStatistics,
}

#[derive(Debug, Default)]
pub struct Cursors {
    open: BTreeMap<u64, Cursor>,
}

#[derive(Debug)]
pub struct Cursor {
    pub query: Arc<PreparedQuery>,
    /// The only user who may read the rows.
    pub user: Bytes,
    pub rows: Rows,
    pub memory: Reservation,
    pub max_idle: Duration,
    pub read_at: Instant,
}

impl Cursor {
    pub fn bytes(&self) -> usize {
        self.rows.memory() + self.query.query.memory()
    }
}

impl Cursors {
    pub fn count(&self, index: u64) -> usize {
        self.open.values().filter(|cursor| cursor.query.index.id == index).count()
    }

    pub fn memory(&self) -> usize {
        self.open.values().map(|cursor| cursor.rows.memory()).sum()
    }

    pub fn has_room(&self, index: u64) -> bool {
        self.count(index) < MAX_CURSORS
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
