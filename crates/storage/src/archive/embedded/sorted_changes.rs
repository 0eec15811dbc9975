//! Sorts logged changes by key hash for compaction, and yields the net effect on each key.
//!
//! When keys are overwritten repeatedly, most changes are obsolete. So they stay encoded, and only an index of hashes and offsets is
//! sorted. That accesses memory sequentially, unlike a hash table lookup for each change.

use std::collections::HashMap;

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

/// Encoded changes with an index that is sorted by key hash.
#[derive(Debug, Default)]
pub struct SortedChanges {
    batches: Vec<Bytes>,
    marks: Vec<Mark>,
    /// The batch and the place of the last drop of each collection. Drops have no marks.
    drops: HashMap<Serial, (u32, u32)>,
    /// The length of the prefix of `marks` that consists of sorted runs.
    sorted: usize,
    /// The index in `marks` of the first change that `take` has not returned yet.
    next: usize,
}

/// The position of a change. The derived order keeps the changes of one key chronological.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    hash: u64,
    batch: u32,
    place: u32,
}

impl SortedChanges {
    /// Adds the next batch of encoded changes. `None` if one is malformed or has no key.
    pub fn push(&mut self, encoded: Bytes) -> Option<()> {
        let batch = self.batches.len() as u32;
        let mut reader = Reader::new(&encoded[..]);
        while !reader.is_at_end() {
            let place = reader.offset() as u32;
            let change = reader.change_ref()?;
            match dropped_by(change) {
                Some(serial) => _ = self.drops.insert(serial, (batch, place)),
                None => self.marks.push(Mark { hash: hash(change.key()?), batch, place }),
            }
        }
        self.batches.push(encoded);
        Some(())
    }

    /// Sorts the changes added since the last call into a run, so that the final sort is cheap.
    pub fn sort_new(&mut self) {
        self.marks[self.sorted..].sort_unstable();
        self.sorted = self.marks.len();
    }

    /// Whether these changes drop the collection of an earlier record.
    #[inline]
    pub fn drops(&self, record: ChangeRef<'_>) -> bool {
        !self.drops.is_empty() && serial_of(record).is_some_and(|serial| self.drops.contains_key(&serial))
    }

    /// Sorts all changes, except those that a later drop undoes. Call it after the last batch.
    pub fn sort(&mut self) {
        if !self.drops.is_empty() {
            let mut marks = std::mem::take(&mut self.marks);
            let last_drop = |mark: &Mark| self.drops.get(&serial_of(self.change_ref(mark))?);
            marks.retain(|mark| last_drop(mark).is_none_or(|drop| *drop < (mark.batch, mark.place)));
            self.marks = marks;
            self.sorted = self.sorted.min(self.marks.len());
        }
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
        let encoded = self.batches[mark.batch as usize].clone();
        Reader::at(encoded, mark.place as usize).change().expect("it was parsed before")
    }

    fn change_ref(&self, mark: &Mark) -> ChangeRef<'_> {
        let encoded = &self.batches[mark.batch as usize][..];
        Reader::at(encoded, mark.place as usize).change_ref().expect("it was parsed before")
    }

    fn has_key(&self, mark: &Mark, key: &RecordKey) -> bool {
        let change = self.change_ref(mark);
        change.key() == Some(&key.bytes) && change.is_element() == key.is_element
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
                tail_changes.push(encoded.into()).expect("they are changes of keys");
                all.extend(changes);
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
