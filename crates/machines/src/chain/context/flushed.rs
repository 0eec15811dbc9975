//! Keeps the keyspaces that a flush has replaced, so that an operator can undo it.
//!
//! Every replica keeps its own, whatever becomes of the range afterwards. Of each range, only the
//! largest and the newest are kept. They count toward no limit, because they are given up first.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_engine::keyspace::Keyspace;
use keyval_messages::flushes::Flush;
use keyval_types::{Instant, Now, RangeId};

use super::garbage::Garbage;

/// The most flushes of a range that are remembered, with or without their keys.
const MAX_FLUSHES: usize = 8;

#[derive(Clone, Debug)]
struct Entry {
    flush: Flush,
    at: Instant,
    keyspace: Option<Box<Keyspace>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Flushed {
    keep: Duration,
    /// The oldest first.
    ranges: BTreeMap<RangeId, Vec<Entry>>,
    bytes: usize,
    last_id: u64,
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
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[cold]
    pub fn add(&mut self, range: RangeId, keyspace: Keyspace, now: Now, garbage: &mut Garbage) {
        if self.keep.is_zero() {
            return garbage.add_keyspace(keyspace);
        }
        self.last_id += 1;
        let flush = Flush { id: self.last_id, range, wall_ms: now.wall_ms, keys: keyspace.len(), is_kept: true };
        let entries = self.ranges.entry(range).or_default();
        if keyspace.is_empty() {
            garbage.add_keyspace(keyspace);
            entries.push(Entry { flush, at: now.instant, keyspace: None });
        } else {
            let bytes = size(&keyspace);
            let sizes = entries.iter().filter_map(|entry| Some((size(entry.keyspace.as_ref()?), entry.flush.id)));
            let largest = sizes.max().map(|(_, id)| id);
            for entry in entries.iter_mut().filter(|entry| Some(entry.flush.id) != largest) {
                self.bytes -= entry.give_up(garbage);
            }
            self.bytes += bytes;
            entries.push(Entry { flush, at: now.instant, keyspace: Some(Box::new(keyspace)) });
        }
        if entries.len() > MAX_FLUSHES {
            let without_keys = entries.iter().enumerate().filter(|(_, entry)| entry.keyspace.is_none());
            let smallest = without_keys.min_by_key(|(_, entry)| entry.flush.keys).map(|(index, _)| index);
            entries.remove(smallest.expect("at most two entries have keys"));
        }
    }

    /// Forgets the flushes that are older than `keep`, and gives up the oldest keys that exceed `room`.
    pub fn trim(&mut self, now: Instant, keep: Duration, room: usize, garbage: &mut Garbage) {
        self.keep = keep;
        self.ranges.retain(|_, entries| {
            entries.retain_mut(|entry| {
                let has_expired = now.since(entry.at) >= keep;
                self.bytes -= if has_expired { entry.give_up(garbage) } else { 0 };
                !has_expired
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

    pub fn list(&self) -> Vec<Flush> {
        self.ranges.values().flatten().map(|entry| entry.flush).collect()
    }

    pub fn keyspace(&self, range: RangeId, id: u64) -> Option<&Keyspace> {
        self.ranges.get(&range)?.iter().find(|entry| entry.flush.id == id)?.keyspace.as_deref()
    }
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
    }
}
