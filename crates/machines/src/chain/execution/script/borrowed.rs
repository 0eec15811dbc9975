//! The keyspaces that a long script on a shard has on its thread.
//!
//! The script first borrows the ranges that it has used on the worker, so that the others are served
//! meanwhile. If it needs one more, it is rolled back and borrows the whole shard.

use std::collections::BTreeMap;

use keyval_engine::commands::groups::GroupTable;
use keyval_engine::commands::{KeyMap, Keyspaces, Shard};
use keyval_engine::keyspace::Keyspace;
use keyval_types::{Database, RangeId};

use crate::chain::execution::groups::GroupView;

/// The borrowed keyspaces, none of which has a lock or an intent.
#[derive(Debug)]
pub(super) struct Borrowed<'a> {
    pub keyspaces: &'a mut BTreeMap<RangeId, Keyspace>,
    pub groups: &'a GroupView,
    pub keys_a_step: usize,
    /// The range that the script has asked for in vain, if any.
    pub missed: Option<RangeId>,
}

impl Borrowed<'_> {
    fn open(&mut self, range: RangeId) -> Option<RangeId> {
        let is_borrowed = self.keyspaces.contains_key(&range);
        self.missed = self.missed.or((!is_borrowed).then_some(range));
        is_borrowed.then_some(range)
    }
}

impl Keyspaces for Borrowed<'_> {
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        &self.keyspaces[&range]
    }

    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        self.keyspaces.get_mut(&range).expect("the range was opened")
    }
}

/// A key that is moving is left to a coordinator.
impl Shard for Borrowed<'_> {
    fn open_key(&mut self, database: Database, key: &[u8]) -> Option<RangeId> {
        let place = self.groups.locator(self.groups.key_map(database)).place_of(key);
        if place.source.is_some() { None } else { self.open(place.range) }
    }

    fn open_range(&mut self, range: RangeId) -> bool {
        !(self.groups.is_moving() && self.groups.holds_zero(range)) && self.open(range).is_some()
    }

    fn key_map(&self, database: Database) -> KeyMap {
        self.groups.key_map(database)
    }

    fn groups(&self) -> &GroupTable {
        self.groups.table()
    }

    fn mesh_ranges(&self) -> usize {
        self.groups.mesh_ranges()
    }

    fn keys_a_step(&self) -> usize {
        self.keys_a_step
    }
}
