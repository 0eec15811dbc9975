//! Keeps the keyspaces that a flush has replaced, so that an operator can undo it.
//!
//! Every replica keeps its own, whatever becomes of the range afterwards. Of each range, only the
//! largest and the newest are kept. They count toward no limit, because they are given up first.
//! The record of a flush outlasts its keys, so that a restore can tell what it lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyval_engine::keyspace::Keyspace;
use keyval_messages::flushes::{Flush, RECORD_LIFETIME};
use keyval_types::{Instant, Now, RangeId, Sequence};

use super::garbage::Garbage;
use keyval_replication::Replication;

/// The most records of a range's flushes, with or without their keys.
const MAX_FLUSHES: usize = 8;

#[derive(Clone, Debug)]
struct Entry {
    flush: Flush,
    at: Instant,
    keyspace: Option<Box<Keyspace>>,
    has_expired: bool,
}

/// The flushes that one store remembers.
#[derive(Clone, Debug, Default)]
pub struct Flushed {
    keep: Duration,
    /// The oldest first.
    ranges: BTreeMap<RangeId, Vec<Entry>>,
    bytes: usize,
    last_id: u64,
    /// The deletions in each range that have not been reported yet.
    counts: BTreeMap<RangeId, Count>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    /// The Unix time of the range's latest flush.
    wall_ms: u64,
    keys: usize,
    /// A write of the shard at or after that flush. None until the counts are next taken.
    until: Option<Sequence>,
}

fn size(keyspace: &Keyspace) -> usize {
    keyspace.bytes() + keyspace.orphan_bytes()
}

impl Entry {
    /// Returns the bytes that are freed.
    fn give_up(&mut self, garbage: &mut Garbage) -> usize {
        let Some(keyspace) = self.keyspace.take() else { return 0 };
        let bytes = size(&keyspace);
        self.flush.is_kept = false;
        garbage.add_keyspace(*keyspace);
        bytes
    }
}

impl Flushed {
    /// The memory of the keys that are kept.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn keyspaces_mut(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.ranges.values_mut().flatten().filter_map(|entry| entry.keyspace.as_deref_mut())
    }

    /// Takes the time and the number of deleted keys of each range whose flush is committed. A head
    /// that is cut off also applies a flush, which may then be undone.
    pub(crate) fn take_counts<'a>(
        &mut self,
        log_of: impl Fn(RangeId) -> Option<&'a Replication>,
    ) -> BTreeMap<RangeId, (u64, usize)> {
        let mut committed = BTreeMap::new();
        self.counts.retain(|range, count| {
            let Some(log) = log_of(*range) else { return false };
            let until = *count.until.get_or_insert(log.applied().sequence);
            let is_committed = log.serves() && (log.is_clean() || until <= log.clean());
            if is_committed {
                committed.insert(*range, (count.wall_ms, count.keys));
            }
            !is_committed
        });
        committed
    }

    pub(crate) fn forget_count(&mut self, range: RangeId) {
        self.counts.remove(&range);
    }

    /// The Unix times in milliseconds of the flushes whose keys are kept, rounded down to seconds.
    pub fn kept_times_ms(&self) -> BTreeSet<u64> {
        let kept = self.ranges.values().flatten().filter(|entry| entry.keyspace.is_some());
        kept.map(|entry| entry.flush.wall_ms / 1000 * 1000).collect()
    }

    #[cold]
    pub(crate) fn add(&mut self, range: RangeId, keyspace: Keyspace, now: Now, garbage: &mut Garbage) {
        self.last_id += 1;
        let has_expired = self.keep.is_zero();
        let bytes = size(&keyspace);
        let flush =
            Flush { id: self.last_id, range, wall_ms: now.wall_ms, keys: keyspace.len(), is_kept: !has_expired, bytes };
        if flush.keys > 0 {
            let count = self.counts.entry(range).or_default();
            *count = Count { wall_ms: now.wall_ms, keys: count.keys + flush.keys, until: None };
        }
        let entries = self.ranges.entry(range).or_default();
        if keyspace.is_empty() || has_expired {
            garbage.add_keyspace(keyspace);
            entries.push(Entry { flush, at: now.instant, keyspace: None, has_expired });
        } else {
            let sizes = entries.iter().filter_map(|entry| Some((size(entry.keyspace.as_ref()?), entry.flush.id)));
            let largest = sizes.max().map(|(_, id)| id);
            for entry in entries.iter_mut().filter(|entry| Some(entry.flush.id) != largest) {
                self.bytes -= entry.give_up(garbage);
            }
            self.bytes += bytes;
            entries.push(Entry { flush, at: now.instant, keyspace: Some(Box::new(keyspace)), has_expired });
        }
        if entries.len() > MAX_FLUSHES {
            join_oldest_records(entries);
        }
    }

    /// Gives up the keys that are older than `keep`, and the oldest that exceed `room`.
    pub(crate) fn trim(&mut self, now: Instant, keep: Duration, room: usize, garbage: &mut Garbage) {
        self.keep = keep;
        self.ranges.retain(|_, entries| {
            entries.retain_mut(|entry| {
                let age = now.since(entry.at);
                if age >= keep {
                    entry.has_expired = true;
                    self.bytes -= entry.give_up(garbage);
                }
                age < keep.max(RECORD_LIFETIME)
            });
            !entries.is_empty()
        });
        if self.bytes <= room {
            return;
        }
        let mut entries: Vec<&mut Entry> = self.ranges.values_mut().flatten().collect();
        entries.sort_by_key(|entry| entry.flush.id);
        for entry in entries {
            self.bytes -= if self.bytes > room { entry.give_up(garbage) } else { 0 };
        }
    }

    /// The flushes that have not expired.
    pub fn list(&self) -> Vec<Flush> {
        self.ranges.values().flatten().filter(|entry| !entry.has_expired).map(|entry| entry.flush).collect()
    }

    /// The flushes whose keys have expired or were erased.
    pub fn expired(&self) -> Vec<Flush> {
        self.ranges.values().flatten().filter(|entry| entry.has_expired).map(|entry| entry.flush).collect()
    }

    /// The keys that a flush has deleted, if they are still kept.
    pub fn keyspace(&self, range: RangeId, id: u64) -> Option<&Keyspace> {
        self.ranges.get(&range)?.iter().find(|entry| entry.flush.id == id)?.keyspace.as_deref()
    }
}

/// Makes one record of the two oldest without keys. It has the later time, so that no loss seems
/// to lie before the flushes that an operator has asked for.
fn join_oldest_records(entries: &mut Vec<Entry>) {
    let mut without_keys = (0..entries.len()).filter(|index| entries[*index].keyspace.is_none());
    let (Some(earlier), Some(later)) = (without_keys.next(), without_keys.next()) else {
        unreachable!("at most two entries have keys")
    };
    let keys = entries[earlier].flush.keys;
    entries[later].flush.keys += keys;
    entries[later].flush.is_kept = false;
    entries.remove(earlier);
}

#[cfg(test)]
mod tests {
    use keyval_messages::chain::{ChangeRef, DataRef};

    use super::*;

    const KEEP: Duration = Duration::from_secs(600);

    fn keyspace(keys: usize) -> Keyspace {
        let mut keyspace = Keyspace::new();
        (0..keys).for_each(|key| keyspace.apply(ChangeRef::Put(&key.to_le_bytes(), DataRef::Among(&[7; 100]), None)));
        keyspace
    }

    #[test]
    fn repeated_flushes_keep_the_largest_and_the_newest_until_time_or_room_runs_out() {
        let (mut flushed, mut garbage) = (Flushed::default(), Garbage::default());
        flushed.trim(Instant(0), KEEP, usize::MAX, &mut garbage);
        for keys in [1_000].into_iter().chain([10; 50]).chain([5, 0]) {
            flushed.add(RangeId(3), keyspace(keys), Now::default(), &mut garbage);
        }
        let kept = |flushed: &Flushed| -> Vec<usize> {
            flushed.list().iter().filter(|it| it.is_kept && it.keys > 0).map(|it| it.keys).collect()
        };
        assert_eq!((kept(&flushed), flushed.list().len()), (vec![1_000, 5], MAX_FLUSHES));
        flushed.trim(Instant(0), KEEP, 50_000, &mut garbage);
        assert_eq!(kept(&flushed), [5]);
        flushed.trim(Instant(0) + KEEP, KEEP, usize::MAX, &mut garbage);
        assert_eq!((flushed.list(), flushed.bytes()), (Vec::new(), 0));
        assert_eq!(flushed.expired().iter().map(|it| it.keys).sum::<usize>(), 1_505);
        flushed.trim(Instant(0) + RECORD_LIFETIME, KEEP, usize::MAX, &mut garbage);
        assert_eq!(flushed.expired(), []);
    }
}
