//! Gives a command that spans its shard the keys that it may use.
//!
//! The keys of a script are not known beforehand, so each is checked when the command first uses
//! it. A command that meets a barrier is rolled back in all ranges. The reply log has been consulted
//! before any key, so a resent command that a split has cut in two is answered from the log (guard
//! G28 in docs/internals/protocol.md).

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_engine::commands::groups::GroupTable;
use keyval_engine::commands::{KeyMap, Keyspaces, Shard};
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_types::{Database, RangeId};
use smallvec::SmallVec;

use super::cross_range::{Claim, Intents};
use super::held::HeldRequests;
use super::ranges::{RangeData, Ranges};
use super::{Cleared, GroupView};
use keyval_replication::Replication;

/// Only the first keys of a command are evidence for key groups.
const MAX_SAMPLED_KEYS: usize = 64;

/// Why a command cannot use a key now. If there are several reasons, the last of these decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Barrier {
    /// Requests are stalled at the key's range, and a direct command must not overtake them.
    Held,
    /// A long script has the key's range.
    Lent(RangeId),
    /// A cross-range transaction has prepared the key (guard T5).
    Locked,
    /// The key may still be at its source (guard K2).
    Moving,
    /// Only a coordinator can run the command.
    Foreign,
    /// The key's range is in another shard, or is not among those that a long script has borrowed.
    Absent(RangeId),
    /// The key's range has lost its keys (guard D5).
    Damaged(RangeId),
}

/// What the gate has found out while a command ran.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub barrier: Option<Barrier>,
    /// The keys that were refused as locked.
    pub locked: Claim,
    /// Whether a script or an `EXEC` has used a key whose last write is not clean.
    pub saw_dirty_key: bool,
    /// The ranges that a script or an `EXEC` has used, possibly repeated.
    pub used: SmallVec<[RangeId; 16]>,
    /// The keys of database 0 that were used, if the command is a sample for key groups.
    pub sampled_keys: Option<Vec<Bytes>>,
}

/// The key that was opened last. A handler asks for one key several times in a row.
#[derive(Default)]
pub(super) struct LastKey {
    key: SmallVec<[u8; 128]>,
    place: Option<(Database, RangeId)>,
}

pub(super) struct Gate<'a> {
    pub ranges: &'a mut Ranges,
    pub intents: &'a Intents,
    /// Present for a direct command.
    pub held: Option<&'a HeldRequests>,
    /// Present for a script or an `EXEC`, whose arguments do not tell which keys its reply reflects.
    pub replication: Option<&'a Replication>,
    /// Present if there are ranges that the command must not take for empty.
    pub damaged: Option<&'a BTreeSet<RangeId>>,
    pub groups: &'a GroupView,
    pub cleared: &'a Cleared,
    pub keys_a_step: usize,
    pub wall_ms: u64,
    pub last_key: LastKey,
    pub findings: Findings,
}

impl std::fmt::Debug for Gate<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").field("findings", &self.findings).finish_non_exhaustive()
    }
}

impl Gate<'_> {
    fn available(&self, range: RangeId) -> Result<&RangeData, Barrier> {
        match self.ranges.get(range) {
            None => Err(Barrier::Absent(range)),
            Some(_) if self.damaged.is_some_and(|damaged| damaged.contains(&range)) => Err(Barrier::Damaged(range)),
            Some(data) if data.is_lent => Err(Barrier::Lent(range)),
            Some(_) if self.held.is_some_and(|held| held.is_stalled(range)) => Err(Barrier::Held),
            Some(data) => Ok(data),
        }
    }

    /// The range of a key, by this node's table of groups (guard K1).
    fn check_key(&mut self, database: Database, key: &[u8]) -> Result<RangeId, Barrier> {
        let place = self.groups.locator(self.groups.key_map(database)).place_of(key);
        let data = self.available(place.range)?;
        if self.intents.has_locked(place.range, key) && !planted::is(Bug::IntentIgnored) {
            self.findings.locked.add(place.range, Some(key));
            return Err(Barrier::Locked);
        }
        let fence = || self.groups.fence(place.range, self.cleared.of(place.range), self.wall_ms);
        if place.source.is_some() && fence().is_some_and(|fence| !fence.admits_key(key, &data.keyspace)) {
            return Err(Barrier::Moving);
        }
        Ok(place.range)
    }

    fn check_range(&mut self, range: RangeId) -> Result<RangeId, Barrier> {
        if self.groups.is_moving() && self.groups.holds_zero(range) {
            return Err(Barrier::Moving);
        }
        self.available(range)?;
        if self.intents.has_locks_in(range) {
            self.findings.locked.add(range, None);
            return Err(Barrier::Locked);
        }
        Ok(range)
    }

    /// Records the result of a check. Without a key, the command uses the whole range.
    fn note(&mut self, checked: Result<RangeId, Barrier>, key: Option<&[u8]>) -> Option<RangeId> {
        let findings = &mut self.findings;
        let range = checked.inspect_err(|barrier| findings.barrier = findings.barrier.max(Some(*barrier))).ok()?;
        if let Some(replication) = self.replication {
            let is_dirty = || !replication.is_clean() && key.is_none_or(|key| replication.log().is_dirty(key));
            findings.saw_dirty_key = findings.saw_dirty_key || is_dirty();
            if findings.used.last() != Some(&range) {
                findings.used.push(range);
            }
        }
        Some(range)
    }
}

impl Keyspaces for Gate<'_> {
    #[inline]
    fn keyspace(&self, range: RangeId) -> &Keyspace {
        self.ranges.keyspace(range)
    }

    #[inline]
    fn keyspace_mut(&mut self, range: RangeId) -> &mut Keyspace {
        self.ranges.keyspace_mut(range)
    }
}

impl Shard for Gate<'_> {
    fn open_key(&mut self, database: Database, key: &[u8]) -> Option<RangeId> {
        if let Some((last_database, range)) = self.last_key.place
            && last_database == database
            && self.last_key.key[..] == *key
        {
            return Some(range);
        }
        let checked = self.check_key(database, key);
        let range = self.note(checked, Some(key))?;
        self.last_key.key.clear();
        self.last_key.key.extend_from_slice(key);
        self.last_key.place = Some((database, range));
        if let Some(keys) = &mut self.findings.sampled_keys
            && database == Database::ZERO
            && keys.len() < MAX_SAMPLED_KEYS
        {
            keys.push(Bytes::copy_from_slice(key));
        }
        Some(range)
    }

    fn open_range(&mut self, range: RangeId) -> bool {
        let checked = self.check_range(range);
        self.note(checked, None).is_some()
    }

    fn range_after(&self, first: RangeId, index: u16) -> RangeId {
        self.ranges.ranges()[self.ranges.position(first) + usize::from(index)]
    }

    fn count_open_run(&self, first: RangeId, following: u16) -> Option<usize> {
        let is_open =
            !self.groups.is_moving() && self.intents.is_empty() && self.held.is_none_or(HeldRequests::is_empty);
        // A script or an `EXEC` notes each range that it uses.
        if !is_open || self.replication.is_some() {
            return None;
        }
        self.ranges.count_keys(first, following).map(|[keys, _]| keys)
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
