//! Sorts logged changes by key hash for compaction, and yields the net effect on each key.
//!
//! When keys are overwritten repeatedly, most changes are obsolete. So they stay encoded, and only an index of hashes and offsets is
//! sorted. That accesses memory sequentially, unlike a hash table lookup for each change.
//!
//! The newest changes come first, so that the elements of a dropped collection are neither kept nor sorted.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::changes::Reader;
use keyval_messages::collections::{Serial, dropped_by, serial_of};
use twox_hash::XxHash3_64;

use super::super::latest::{Latest, NetEffect, RecordKey, effect};

/// The hash by which a range's compacted keys are sorted, never 0. Changing this function changes the on-disk format.
pub fn hash(key: &[u8]) -> u64 {
    XxHash3_64::oneshot(key) | 1
}

/// Numbers compare faster than arrays.
fn number_of(serial: Serial) -> u64 {
    serial.into_iter().fold(0, |number, byte| number << 8 | u64::from(byte))
}

/// Encoded changes with an index that is sorted by key hash.
#[derive(Debug, Default)]
pub struct SortedChanges {
    batches: Vec<Bytes>,
    batch_bytes: usize,
    marks: Vec<Mark>,
    /// The serial numbers of the dropped collections. Drops have no marks.
    dropped: BTreeSet<u64>,
    /// The length of the prefix of `marks` that consists of sorted runs.
    sorted: usize,
    /// The index in `marks` of the first change that `take` has not returned yet.
    next: usize,
}

/// The position of a change. The derived order keeps the changes of one key chronological.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    hash: u64,
    batch: Reverse<u32>,
    place: u32,
}

impl SortedChanges {
    /// Adds the batch of encoded changes that precedes all those added so far, except the changes
    /// that a later drop undoes. `None` if one is malformed or has no key.
    pub fn push_earlier(&mut self, encoded: Bytes) -> Option<()> {
        let batch = Reverse(self.batches.len() as u32);
        let first = self.marks.len();
        let mut last_drops = BTreeMap::new();
        let mut reader = Reader::new(&encoded[..]);
        while !reader.is_at_end() {
            let place = reader.offset() as u32;
            let change = reader.change_ref()?;
            match dropped_by(change) {
                Some(serial) => _ = last_drops.insert(serial, place),
                None if self.drops(change) => {}
                None => self.marks.push(Mark { hash: hash(change.key()?), batch, place }),
            }
        }
        if self.marks.len() > first {
            self.batch_bytes += encoded.len();
            self.batches.push(encoded);
        }
        if !last_drops.is_empty() {
            let mut marks = self.marks.split_off(first);
            let last_drop = |mark: &Mark| last_drops.get(&serial_of(self.change_ref(mark))?);
            marks.retain(|mark| last_drop(mark).is_none_or(|drop| *drop < mark.place));
            self.marks.extend(marks);
            self.dropped.extend(last_drops.into_keys().map(number_of));
        }
        Some(())
    }

    /// The bytes of the changes and of their index.
    pub fn memory(&self) -> usize {
        self.batch_bytes + size_of_val(&self.marks[..])
    }

    /// Forgets the changes, but not the drops, which also undo the batches that are added later.
    pub fn clear(&mut self) {
        *self = Self { dropped: std::mem::take(&mut self.dropped), ..Self::default() };
    }

    /// Sorts the changes added since the last call into a run, so that the final sort is cheap.
    pub fn sort_new(&mut self) {
        self.marks[self.sorted..].sort_unstable();
        self.sorted = self.marks.len();
    }

    /// Whether these changes drop the collection of an earlier record.
    #[inline]
    pub fn drops(&self, record: ChangeRef<'_>) -> bool {
        !self.dropped.is_empty() && serial_of(record).is_some_and(|serial| self.dropped.contains(&number_of(serial)))
    }

    /// Sorts all changes. Call it after the last batch.
    pub fn sort(&mut self) {
        self.sort_new();
        // The stable sort merges the existing runs; the unstable one would not exploit them.
        self.marks.sort();
    }

    /// The hash of the keys that `take` returns next, or `None` at the end.
    pub fn peek(&self) -> Option<u64> {
        self.marks.get(self.next).map(|mark| mark.hash)
    }

    /// Replaces `into` with the keys that have the next hash, in order, each with its net effect. That is usually one key, but a
    /// client can craft many that collide.
    pub fn take(&mut self, into: &mut Vec<(RecordKey, NetEffect)>) {
        into.clear();
        let Some(hash) = self.peek() else { return };
        let count = self.marks[self.next..].iter().take_while(|mark| mark.hash == hash).count();
        let marks = &self.marks[self.next..self.next + count];
        self.next += count;
        let has_key = |key: &RecordKey| marks[..count - 1].iter().all(|mark| self.has_key(mark, key));
        match effect(self.change(&marks[count - 1])) {
            Some((key, newest @ (NetEffect::Value(..) | NetEffect::Deleted))) if has_key(&key) => {
                into.push((key, newest))
            }
            _ => {
                into.extend(Latest::of(marks.iter().map(|mark| self.change(mark)).collect()).keys);
                into.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            }
        }
    }

    fn change(&self, mark: &Mark) -> Change {
        let encoded = self.batches[mark.batch.0 as usize].clone();
        Reader::at(encoded, mark.place as usize).change().expect("it was parsed before")
    }

    fn change_ref(&self, mark: &Mark) -> ChangeRef<'_> {
        let encoded = &self.batches[mark.batch.0 as usize][..];
        Reader::at(encoded, mark.place as usize).change_ref().expect("it was parsed before")
    }

    fn has_key(&self, mark: &Mark, key: &RecordKey) -> bool {
        let change = self.change_ref(mark);
        change.key() == Some(&key.bytes) && change.is_element() == key.is_element
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::changes::put_change;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::archive::tests::any_change;

    proptest! {
        /// Also covers keys that all have the same hash, which a client can craft.
        #[test]
        fn sorted_changes_yield_the_net_effect_on_each_key(batches in vec(vec(any_change(), 1..9), 0..9), collide: bool) {
            let mut tail_changes = SortedChanges::default();
            let mut all = Vec::new();
            for changes in batches {
                let changes: Vec<Change> = changes.into_iter().filter(|change| *change != Change::Clear).collect();
                let mut encoded = Vec::new();
                changes.iter().for_each(|change| put_change(&mut encoded, change.into()));
                tail_changes.push_earlier(encoded.into()).expect("they are changes of keys");
                all.splice(..0, changes);
            }
            let latest = Latest::of(all);
            if collide {
                tail_changes.marks.iter_mut().for_each(|mark| mark.hash = 1);
            }
            tail_changes.sort();
            let (mut found, mut some) = (BTreeMap::new(), Vec::new());
            while tail_changes.peek().is_some() {
                tail_changes.take(&mut some);
                prop_assert!(some.is_sorted_by(|(one, _), (other, _)| one < other));
                found.append(&mut some.drain(..).collect());
            }
            let expected = latest.keys.into_iter().collect::<BTreeMap<_, _>>();
            prop_assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    }
}
