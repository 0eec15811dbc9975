//! The encoding of streams: nodes of entries, the stream's counters, and its consumer groups.
//!
//! A node is a base ID and a listpack. The listpack begins with the numbers of live and deleted entries and a list of field
//! names. Each entry has flags, its ID as a difference from the base, its values (and its field names, unless they are those of
//! the node), and the number of items that this took.
//!
//! A group lists its pending entries with their delivery times and counts, and then each consumer with the IDs that it owns.
//! Redis 8 adds the IDs that a group has released, and the state of idempotent producers after the groups.

mod decode;
mod encode;

use crate::values::stream::{StreamId, StreamSnapshot};

/// The flags of an entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// Stands for an unknown `entries_read`.
const UNKNOWN: u64 = u64::MAX;

/// What the rest of a stream's encoding depends on, of the entries that precede it.
#[derive(Clone, Copy, Debug, Default)]
struct EntrySummary {
    count: u64,
    first: Option<StreamId>,
    last: StreamId,
}

impl EntrySummary {
    fn of(stream: &StreamSnapshot) -> Self {
        let mut summary = Self::default();
        stream.entries.iter().for_each(|entry| summary.add(entry.id));
        summary
    }

    fn add(&mut self, id: StreamId) {
        *self = Self { count: self.count + 1, first: self.first.or(Some(id)), last: id };
    }

    /// What Redis assumes that a group at `id` has read when it loads the first encoding, which has no counters.
    fn assumed_read(self, stream_last_id: StreamId, id: StreamId) -> Option<u64> {
        match self.first {
            None => Some(0),
            Some(_) if id == stream_last_id => Some(self.count),
            Some(first) => (id <= first).then_some(u64::from(id == first)),
        }
    }
}

/// The number of listpack items in an entry, without the last one, which holds this number.
fn item_count(fields: usize, has_same_fields: bool) -> usize {
    if has_same_fields { 3 + fields } else { 4 + 2 * fields }
}
