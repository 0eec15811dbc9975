//! What a transaction needs in order to run on all ranges of a shard at once.
//!
//! Each range keeps its own keyspace. A [`Txn`](super::Txn) that begins [on a shard](super::Txn::on_shard)
//! asks the shard for the range of each key that it touches, and notes that range with each change.
//! The caller commits the changes [range by range](super::ChangeLog::by_range), or rolls all of them
//! back (docs/internals/decisions/0032-commands-on-a-shard.md).

use std::fmt::Debug;

use keyval_types::{Database, RangeId};

use super::KeyMap;
use super::groups::GroupTable;
use crate::keyspace::Keyspace;

/// The keyspaces to which the changes of a transaction belong.
pub trait Keyspaces {
    /// The keyspace of a range that the transaction has opened, or has begun in.
    fn keyspace(&self, range: RangeId) -> &Keyspace;

    /// The same, to change it.
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace;
}

/// A transaction on one range has all its changes there.
impl Keyspaces for Keyspace {
    #[inline(always)]
    fn keyspace(&self, _: RangeId) -> &Keyspace {
        self
    }

    #[inline(always)]
    fn keyspace_mut(&mut self, _: RangeId) -> &mut Keyspace {
        self
    }
}

/// The ranges that one transaction may use. A key that was refused once must stay refused.
pub trait Shard: Keyspaces + Debug {
    /// The range of a key, if the transaction may use that key now.
    fn open_key(&mut self, database: Database, key: &[u8]) -> Option<RangeId>;

    /// Whether the transaction may use all keys of a range now.
    fn open_range(&mut self, range: RangeId) -> bool;

    /// The range that is so many places after `first` in the shard. There must be one.
    fn range_after(&self, first: RangeId, index: u16) -> RangeId {
        RangeId(first.0 + index)
    }

    /// The number of keys in a range and this many after it, if nothing can keep the transaction from
    /// any of them. With None, it must open them one by one.
    fn count_open_run(&self, _first: RangeId, _following: u16) -> Option<usize> {
        None
    }

    /// How the keys of a database map to ranges, apart from key groups.
    fn key_map(&self, database: Database) -> KeyMap;

    /// The key groups of database 0.
    fn groups(&self) -> &GroupTable;

    /// The number of ranges in the mesh.
    fn mesh_ranges(&self) -> usize;

    /// The head's limit on the work of one step, which bounds a value that is copied between ranges.
    fn keys_a_step(&self) -> usize;
}
