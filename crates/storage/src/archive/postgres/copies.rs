//! The rows of `keyval_copies`, and what a node expects its own rows to be.
//!
//! A database can lose committed transactions, most often when a lagging standby is promoted. Changes on top of such a
//! copy would yield a state that never existed. So the node remembers the version of each copy that it last wrote, and
//! compares it before every append and periodically.

use std::collections::BTreeMap;
use std::time::SystemTime;

use keyval_messages::archive::ArchivedCopy;
use keyval_types::{Epoch, Generation, RangeId, Sequence, Stamp};
use tokio_postgres::Row;
use tokio_postgres::types::Type;
use twox_hash::XxHash3_64;

use super::connection::Transaction;
use super::error::Fault;

/// The columns that [`range`] and [`version`] read.
pub const COLUMNS: &str = "range, epoch, generation, applied_epoch, applied_sequence, whole, written";

/// Identifies one stored state of a range's copy, so that a lost commit can be detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    pub copy: ArchivedCopy,
    /// When the row was written. It distinguishes states with the same last write, such as the steps of a range transfer.
    written: SystemTime,
}

pub type Versions = BTreeMap<RangeId, Version>;

pub fn range(row: &Row) -> RangeId {
    RangeId(row.get::<_, i32>("range") as u16)
}

/// The version in a row of `keyval_copies`. `None` if the node has dropped its copy of the range.
pub fn version(row: &Row) -> Option<Version> {
    let number = |column| row.get::<_, i64>(column).cast_unsigned();
    let copy = ArchivedCopy {
        epoch: Epoch(row.get::<_, Option<i64>>("epoch")?.cast_unsigned()),
        generation: Generation(number("generation")),
        applied: Stamp { epoch: Epoch(number("applied_epoch")), sequence: Sequence(number("applied_sequence")) },
        whole: row.get("whole"),
    };
    Some(Version { copy, written: row.get("written") })
}

pub fn checksum(range: RangeId, ArchivedCopy { epoch, generation, applied, whole }: ArchivedCopy) -> i64 {
    let numbers = [range.0.into(), epoch.0, generation.0, applied.epoch.0, applied.sequence.0, whole.into()];
    XxHash3_64::oneshot(numbers.map(u64::to_le_bytes).as_flattened()).cast_signed()
}

/// Reads the versions of a node's current copies from the database.
pub fn of_node(transaction: &Transaction<'_>, node: i64) -> Result<Versions, Fault> {
    let query = format!("SELECT {COLUMNS} FROM keyval_copies WHERE node = $1 AND current");
    let rows = transaction.query(&query, &[(&node, Type::INT8)])?;
    Ok(rows.iter().filter_map(|row| Some((range(row), version(row)?))).collect())
}

/// The versions that this node last wrote, which the database must still have unless it has lost commits.
#[derive(Default)]
pub struct Expected {
    committed: Versions,
    /// The versions of commits that were sent but not confirmed. `None` is a deleted copy.
    uncertain: BTreeMap<RangeId, Option<Version>>,
}

impl Expected {
    pub fn new(committed: Versions) -> Self {
        Self { committed, uncertain: BTreeMap::new() }
    }

    /// Notes the version that a transaction is about to commit.
    pub fn prepare(&mut self, range: RangeId, version: Option<Version>) {
        self.uncertain.insert(range, version);
    }

    /// Notes that the prepared version was committed.
    pub fn commit(&mut self, range: RangeId) {
        match self.uncertain.remove(&range) {
            Some(Some(version)) => drop(self.committed.insert(range, version)),
            Some(None) => drop(self.committed.remove(&range)),
            None => {}
        }
    }

    /// Whether `found` is the version that was last written. `None` if no copy is expected.
    pub fn matches(&mut self, range: RangeId, found: Option<Version>) -> Option<bool> {
        if self.uncertain.get(&range) == Some(&found) {
            self.commit(range);
        }
        self.committed.get(&range).map(|expected| found == Some(*expected))
    }

    /// The ranges whose copy is missing from `found`, or has another version.
    pub fn stale(&mut self, found: &Versions) -> Vec<RangeId> {
        let mut ranges: Vec<RangeId> = self.committed.keys().copied().collect();
        ranges.retain(|range| self.matches(*range, found.get(range).copied()) == Some(false));
        ranges
    }
}
