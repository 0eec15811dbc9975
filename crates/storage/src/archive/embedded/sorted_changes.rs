//! Sorts logged changes by key hash for compaction, and yields the net effect on each key.
//!
//! When keys are overwritten repeatedly, most changes are obsolete. So they stay encoded, and only an index of hashes and offsets is
//! sorted. That accesses memory sequentially, unlike a hash table lookup for each change.

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::changes::Reader;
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
        let (number, mut reader) = (self.batches.len() as u32, Reader::new(encoded.clone()));
        while !reader.is_at_end() {
            let place = reader.offset() as u32;
            let key = reader.key()?;
            self.marks.push(Mark { hash: hash(&encoded[key]), batch: number, place });
        }
        self.batches.push(encoded);
        Some(())
    }

    /// Sorts the changes added since the last call into a run, so that the final sort is cheap.
    pub fn sort_new(&mut self) {
        self.marks[self.sorted..].sort_unstable();
        self.sorted = self.marks.len();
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
                let mut latest = Latest::default();
                marks.iter().for_each(|mark| latest.push(self.change(mark)));
                into.extend(latest.keys);
                into.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            }
        }
    }

    fn change(&self, mark: &Mark) -> Change {
        let encoded = self.batches[mark.batch as usize].clone();
        Reader::at(encoded, mark.place as usize).change().expect("it was parsed before")
    }

    fn has_key(&self, mark: &Mark, key: &RecordKey) -> bool {
        let encoded = &self.batches[mark.batch as usize][..];
        let change = Reader::at(encoded, mark.place as usize).change_ref().expect("it was parsed before");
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
            let (mut tail_changes, mut latest) = (SortedChanges::default(), Latest::default());
            for changes in batches {
                let changes: Vec<Change> = changes.into_iter().filter(|change| *change != Change::Clear).collect();
                let mut encoded = Vec::new();
                changes.iter().for_each(|change| put_change(&mut encoded, change.into()));
                tail_changes.push(encoded.into()).expect("they are changes of keys");
                changes.into_iter().for_each(|change| latest.push(change));
            }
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
