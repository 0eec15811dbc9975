//! Finds the elements that belong to many IDs, so that one removal takes them all.
//!
//! The pending entries of a group and their indexes mostly have the order of the IDs. So the
//! elements of many IDs form long runs, and each run takes one change.

use super::encoding::{Encoded, key_id, prefix};
use super::{Stream, StreamId};
use crate::keyspace::RankRuns;

/// Looking up an element takes about as long as passing this many in a scan.
const LOOKUP_COST: usize = 32;

/// Elements of a stream. Each method takes IDs in ascending order.
pub(super) struct Selection<'a> {
    stream: Stream<'a>,
    runs: RankRuns,
}

impl<'a> Selection<'a> {
    pub fn new(stream: Stream<'a>) -> Self {
        Self { stream, runs: RankRuns::default() }
    }

    pub fn into_runs(self) -> RankRuns {
        self.runs
    }

    /// Adds the elements whose subkeys begin with `prefix`.
    pub fn add_all(&mut self, prefix: &[u8]) {
        self.runs.push(self.stream.ranks(prefix));
    }

    pub fn add_entries(&mut self, ids: &[StreamId]) {
        self.add(&prefix::entries(), ids, |id| Some(prefix::entries().key_id(id)));
    }

    /// Adds pending entries, and their elements in the time index.
    pub fn add_pending(&mut self, group: &[u8], ids: &[StreamId]) {
        self.add(&prefix::pending(group), ids, |id| Some(prefix::pending(group).key_id(id)));
        self.add_times(group, ids);
    }

    /// Adds the elements of pending entries in the time index.
    pub fn add_times(&mut self, group: &[u8], ids: &[StreamId]) {
        let stream = self.stream;
        self.add(&prefix::time_index(group), ids, |id| stream.pending_entry(group, id)?.time_key(group));
    }

    /// Adds the elements of pending entries in the owner index, or among the released.
    pub fn add_owners(&mut self, group: &[u8], ids: &[StreamId]) {
        let stream = self.stream;
        for prefix in [prefix::owner_index(group), prefix::released(group)] {
            self.add(&prefix, ids, |id| Some(stream.pending_entry(group, id)?.owner_key(group)));
        }
    }

    /// Adds the elements under a prefix whose subkeys end with one of the IDs. It scans the prefix,
    /// unless looking up the subkey of each ID is faster.
    fn add(&mut self, prefix: &[u8], ids: &[StreamId], subkey_of: impl Fn(StreamId) -> Option<Encoded>) {
        if ids.is_empty() {
            return;
        }
        let collection = self.stream.0;
        let ranks = self.stream.ranks(prefix);
        if ids.len() < ranks.len() / LOOKUP_COST {
            let subkeys = ids.iter().filter_map(|id| subkey_of(*id)).filter(|subkey| subkey.starts_with(prefix));
            subkeys.filter_map(|subkey| collection.rank_of(&subkey)).for_each(|rank| self.runs.push(rank..rank + 1));
            return;
        }
        // The index of the first ID that is not less than the element's. It mostly stays or moves by one.
        let mut next = 0;
        for (rank, element) in ranks.clone().zip(collection.range(ranks)) {
            let id = key_id(element.subkey);
            if ids[..next].last().is_some_and(|before| *before >= id) || ids.get(next).is_some_and(|it| *it < id) {
                next = ids.partition_point(|other| *other < id);
            }
            if ids.get(next) == Some(&id) {
                self.runs.push(rank..rank + 1);
                next += 1;
            }
        }
    }
}
