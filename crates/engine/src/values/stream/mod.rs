//! Streams: entries in the order of their IDs, and the consumer groups that read them.
//!
//! A stream is one collection of `Kind::Stream`, ordered by subkey. The encodings below are a stored format: they are
//! replicated, archived and backed up.
//!
//! | Element | Subkey | Value |
//! |---|---|---|
//! | released entry | `00 01`, group, key number of its place, key ID | empty |
//! | time index | `00 02`, group, key number of the delivery time, key ID | empty |
//! | IID | `00 03`, producer, IID as a name | key ID |
//! | producer's history | `00 04`, producer, key ID, IID as a name | empty |
//! | group | `01`, group name | last delivered ID, optional entries read |
//! | consumer | `02`, group, consumer name | seen time, optional active time |
//! | pending entry | `03`, group, key ID | delivery time, delivery count, consumer name |
//! | owner index | `04`, group, consumer, key ID | empty |
//! | entry | `05`, key ID | field, value, field, value, ... |
//!
//! The metadata is the last ID, the greatest deleted ID, and the number of entries ever added. Five more numbers follow unless all
//! have their defaults: 1 if there is a time index, and the four of [`Idempotency`]. While the time index is incomplete, the last ID
//! that it covers follows them.
//!
//! - A number is unsigned LEB128. A time is a number of Unix milliseconds. An optional number comes last, or is left out.
//! - An ID is two numbers. A *key ID* is two big-endian 64-bit integers, so that it sorts. A *key number* is one.
//! - A released entry is pending without a consumer. In place of its delivery time it has 2^63 plus its place among the released.
//! - A group, consumer, producer, field or value is its length as a number, then its bytes. A *name* has no length and ends the encoding.
//!
//! Invariants:
//!
//! - Each pending entry has exactly one element among the released or in the owner index, under a consumer that exists.
//! - If there is a time index, it has exactly the pending entries that it covers, that have a consumer and are still in the stream.
//! - Each IID has exactly one element in its producer's history.
//! - No count is stored. Each is the distance between two ranks, which takes O(log n).
//!
//! Elements from a damaged backup may break all of this. Decoding never fails: whatever is missing reads as zero or empty.

mod claimable;
mod convert;
mod data_type;
mod edit;
mod encoding;
mod id;
pub mod items;
mod lag;
mod nodes;
mod producers;
mod rdb;
mod rebuild;
mod references;
mod selection;
mod snapshot;
mod view;

#[cfg(test)]
mod tests;

pub use claimable::Delivery;
#[cfg(test)]
pub(crate) use convert::to_snapshot;
pub use data_type::StreamType;
pub use edit::{StreamMut, Trim, TrimTarget};
pub use encoding::{Fields, Record};
pub use id::StreamId;
pub use lag::Extent;
pub use nodes::NodeLimits;
pub use producers::{Idempotency, automatic_iid};
pub use references::References;
pub use snapshot::{ConsumerSnapshot, EntrySnapshot, GroupSnapshot, PendingSnapshot, StreamSnapshot};
pub use view::{Stream, StreamEntry};

/// The limit on the name of a group or consumer, which is stored with each of its pending entries.
pub const MAX_NAME_BYTES: usize = 1024;

/// Why a stream of another server cannot be imported.
pub const LONG_NAME: &str = "is a stream with a group or consumer name of more than 1,024 bytes";

/// What a stream remembers of entries that it may no longer hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// Every new entry gets a greater ID than this.
    pub last_id: StreamId,
    /// The greatest ID that was deleted other than by trimming.
    pub max_deleted_id: StreamId,
    /// The number of entries ever added.
    pub entries_added: u64,
    /// The pending entries up to this ID are also indexed by their delivery times. [`StreamId::MAX`] once that index is complete.
    pub indexed_to: Option<StreamId>,
    /// The settings and counters for idempotent producers.
    pub idempotency: Idempotency,
}

/// The position of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    /// The last entry that was delivered to the group.
    pub last_id: StreamId,
    /// How many of the entries ever added lie at or before `last_id`, if that is known.
    pub entries_read: Option<u64>,
}

/// The activity of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// When it last tried to read or claim.
    pub seen_ms: u64,
    /// When it last got a pending entry.
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and is not acknowledged yet. The entry itself may have been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending<'a> {
    /// The ID of the entry.
    pub id: StreamId,
    /// The name of the consumer that owns it.
    pub consumer: &'a [u8],
    /// When it was last delivered.
    pub delivered_ms: u64,
    /// How often it was delivered.
    pub deliveries: u64,
    /// Its place in the order of release, if `XNACK` has released it. It then has an empty consumer name and the delivery time 0.
    pub released: Option<u64>,
}

impl<'a> Pending<'a> {
    /// The delivery count of an entry that has failed for good. No count exceeds it.
    pub const MAX_DELIVERIES: u64 = i64::MAX as u64;

    /// An entry that a consumer owns.
    pub fn owned(id: StreamId, consumer: &'a [u8], delivered_ms: u64, deliveries: u64) -> Self {
        Self { id, consumer, delivered_ms, deliveries, released: None }
    }

    /// The delivery count that follows `deliveries`.
    pub fn next_count(deliveries: u64) -> u64 {
        deliveries.saturating_add(1).min(Self::MAX_DELIVERIES)
    }

    /// Whether it has been idle for `min_idle_ms`. A released entry always has.
    pub fn is_idle(self, min_idle_ms: u64, wall_ms: u64) -> bool {
        self.released.is_some() || self.idle_ms(wall_ms) >= min_idle_ms
    }

    /// The time since the last delivery. Zero if the clock has gone back past it.
    pub fn idle_ms(self, wall_ms: u64) -> u64 {
        wall_ms.saturating_sub(self.delivered_ms)
    }
}
