//! The encoding of streams: nodes of entries, the stream's counters, and its consumer groups.
//!
//! A node is a base ID and a listpack. The listpack begins with the numbers of live and deleted entries and a list of field
//! names. Each entry has flags, its ID as a difference from the base, its values (and its field names, unless they are those of
//! the node), and the number of items that this took.
//!
//! A group lists its pending entries with their delivery times and counts, and then each consumer with the IDs that it owns.

mod decode;
mod encode;

use crate::values::stream::{StreamId, StreamSnapshot};

/// The flags of an entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// Stands for an unknown `entries_read`.
const UNKNOWN: u64 = u64::MAX;

/// What Redis assumes that a group at `id` has read when it loads the first encoding, which has no counters.
fn assumed_entries_read(stream: &StreamSnapshot, id: StreamId) -> Option<u64> {
    match stream.entries.first() {
        None => Some(0),
        Some(_) if id == stream.last_id => Some(stream.entries.len() as u64),
        Some(first) => (id <= first.id).then_some(u64::from(id == first.id)),
    }
}

/// The number of listpack items in an entry, without the last one, which holds this number.
fn item_count(fields: usize, has_same_fields: bool) -> usize {
    if has_same_fields { 3 + fields } else { 4 + 2 * fields }
}
