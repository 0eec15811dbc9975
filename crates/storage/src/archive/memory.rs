//! An in-memory archive: the reference implementation, for tests and simulations.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::{Change, RecordKind, Value};
use keyval_messages::collections::dropped_by;
use keyval_types::{Epoch, RangeId};

use super::latest::{NetEffect, RecordKey, effect};
use super::{Archive, ArchiveError};

/// The number of keys in each batch of a read.
const BATCH_KEYS: usize = 256;

/// An archive that keeps its copies in a map, and loses them with the process.
#[derive(Debug, Default)]
pub struct Memory {
    held: Mutex<BTreeMap<RangeId, StoredRange>>,
}

#[derive(Clone, Debug, Default)]
struct StoredRange {
    fence: Epoch,
    copy: Option<ArchivedCopy>,
    keys: Records,
}

/// The records of one range.
pub(super) type Records = BTreeMap<RecordKey, (RecordKind, Value)>;

impl Memory {
    fn held(&self) -> MutexGuard<'_, BTreeMap<RangeId, StoredRange>> {
        // No update can panic halfway, so the map behind a poisoned lock is still consistent.
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Archive for Memory {
    fn append(&self, records: &[Record]) -> Result<(), ArchiveError> {
        let mut held = self.held();
        let mut fences = BTreeMap::new();
        for Record { range, copy, .. } in records {
            let Some(ArchivedCopy { epoch, .. }) = *copy else { continue };
            let fence = fences.entry(*range).or_insert_with(|| held.get(range).map_or(Epoch(0), |held| held.fence));
            if epoch < *fence {
                return Err(ArchiveError::Fenced { range: *range, fence: *fence, epoch });
            }
            *fence = epoch;
        }
        for Record { range, copy, changes } in records {
            let held = held.entry(*range).or_default();
            held.copy = *copy;
            held.fence = copy.map_or(held.fence, |copy| copy.epoch);
            changes.iter().for_each(|change| apply(&mut held.keys, &change));
            if copy.is_none() {
                held.keys.clear();
            }
        }
        Ok(())
    }

    fn ranges(&self) -> Result<BTreeMap<RangeId, ArchivedCopy>, ArchiveError> {
        Ok(self.held().iter().filter_map(|(range, held)| Some((*range, held.copy?))).collect())
    }

    fn read(&self, range: RangeId, each: &mut dyn FnMut(Vec<Change>)) -> Result<ArchivedCopy, ArchiveError> {
        let held = self.held().get(&range).cloned().unwrap_or_default();
        let copy = held.copy.ok_or(ArchiveError::Missing(range))?;
        let mut puts = held.keys.into_iter().map(|(key, (kind, value))| Change::put(kind, key.bytes, value)).peekable();
        while puts.peek().is_some() {
            each(puts.by_ref().take(BATCH_KEYS).collect());
        }
        Ok(copy)
    }

    fn fence(&self, range: RangeId, epoch: Epoch) -> Result<(), ArchiveError> {
        let mut held = self.held();
        let held = held.entry(range).or_default();
        held.fence = held.fence.max(epoch);
        Ok(())
    }

    fn compact(&self, _busy: bool) -> Result<bool, ArchiveError> {
        Ok(false)
    }

    fn check(&self) -> Result<Vec<(RangeId, String)>, ArchiveError> {
        Ok(Vec::new())
    }
}

/// Applies a change.
pub(super) fn apply(records: &mut Records, change: &Change) {
    if let Some(serial) = dropped_by(change.into()) {
        return records.retain(|key, _| !(key.is_element && key.bytes.starts_with(&serial)));
    }
    match effect(change.clone()) {
        Some((key, NetEffect::Value(kind, value))) => drop(records.insert(key, (kind, value))),
        Some((key, NetEffect::Deleted)) => drop(records.remove(&key)),
        Some((key, NetEffect::Expiry(expiry))) => {
            if let Some((_, value)) = records.get_mut(&key) {
                value.expires_ms = expiry;
            }
        }
        None => records.clear(),
    }
}
