//! Finds the keys that the target still has although the source has deleted them.
//!
//! A range that starts over does not report those. The sweep scans the target's database once for all such ranges, and asks the source
//! for each key that could be theirs. A key that is deleted or created after that check is reported by its range.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_types::{RangeId, Slot};

use super::Result;
use super::range::Range;
use super::server::Server;
use super::source::Source;

/// How long one round may spend on the scan.
const STEP_TIME: Duration = Duration::from_millis(50);

/// How long a sweep waits for ranges that are unavailable.
const PATIENCE: Duration = Duration::from_secs(30);

/// Decides when a sweep begins. The ranges of a failed node return one after another, and one scan should serve them all.
#[derive(Default)]
pub struct Schedule {
    waiting_since: Option<Instant>,
}

impl Schedule {
    /// The sweep to begin now, if any. `has_heard_all` says that every range has just reported its changes.
    pub fn next(&mut self, ranges: &[Range], has_heard_all: bool, now: Instant) -> Option<Sweep> {
        let since = self.waiting_since.take().unwrap_or(now);
        let sweep = Sweep::of(ranges)?;
        let is_due = has_heard_all || now.duration_since(since) >= PATIENCE;
        self.waiting_since = (!is_due).then_some(since);
        is_due.then_some(sweep)
    }
}

pub struct Sweep {
    database: u64,
    /// The ranges that needed a sweep when this one began, and have not started over since.
    pub ranges: BTreeSet<RangeId>,
    /// None once the scan has ended.
    cursor: Option<Bytes>,
}

impl Sweep {
    /// A sweep of the first database that needs one. A range without a position would not report a deletion that follows the check.
    fn of(ranges: &[Range]) -> Option<Self> {
        let needy = ranges.iter().filter(|range| range.saved.needs_sweep && range.saved.position.is_some());
        let database = needy.clone().next()?.database;
        let ranges = needy.filter(|range| range.database == database).map(|range| range.id).collect();
        Some(Self { database, ranges, cursor: Some(Bytes::from_static(b"0")) })
    }

    pub fn is_done(&self) -> bool {
        self.cursor.is_none() || self.ranges.is_empty()
    }

    /// Scans further, and returns the keys to delete with their ranges. After an error the same pages are scanned again.
    pub fn step(&mut self, source: &mut Source, target: &mut Server) -> Result<Vec<(RangeId, Bytes)>> {
        let (start, mut cursor, mut deleted) = (Instant::now(), self.cursor.clone(), Vec::new());
        while let Some(from) = cursor.take_if(|_| start.elapsed() < STEP_TIME) {
            let (mut keys, next) = target.scan(self.database, &from)?;
            let sharded = source.sharded;
            keys.retain(|key| self.range_of(key, sharded).is_some());
            let absent = source.server.absent(self.database, &keys)?;
            deleted.extend(absent.into_iter().filter_map(|key| Some((self.range_of(&key, sharded)?, key))));
            cursor = next;
        }
        self.cursor = cursor;
        Ok(deleted)
    }

    /// The range of a pinned database or a key group may have had any key of its database.
    fn range_of(&self, key: &[u8], sharded: usize) -> Option<RangeId> {
        let unsharded = self.ranges.last().filter(|range| usize::from(range.0) >= sharded);
        unsharded.or_else(|| self.ranges.get(&Slot::of_key(key).range(sharded))).copied()
    }
}
