//! A whole stream as nested plain data, in the shape of its records and of its RDB encoding.

use std::collections::BTreeSet;

use super::{Consumer, Group, MAX_NAME_BYTES, Meta, Pending, Stream, StreamId, StreamMut};
use crate::commands::Txn;
use crate::keyspace::Collection;

/// Everything in a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamSnapshot {
    /// In the order of their IDs.
    pub entries: Vec<EntrySnapshot>,
    /// Every new entry gets a greater ID than this.
    pub last_id: StreamId,
    /// The greatest ID that was deleted other than by trimming.
    pub max_deleted_id: StreamId,
    /// The number of entries ever added.
    pub entries_added: u64,
    /// [`Self::of`] orders them by name.
    pub groups: Vec<GroupSnapshot>,
}

/// An entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntrySnapshot {
    /// Its ID.
    pub id: StreamId,
    /// Its fields, each with its value.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSnapshot {
    /// Its name.
    pub name: Vec<u8>,
    /// The last entry that was delivered to it.
    pub last_id: StreamId,
    /// How many of the entries ever added lie at or before `last_id`, if that is known.
    pub entries_read: Option<u64>,
    /// [`StreamSnapshot::of`] orders them by name. Each pending entry of the group is listed under its owner.
    pub consumers: Vec<ConsumerSnapshot>,
}

/// A consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerSnapshot {
    /// Its name.
    pub name: Vec<u8>,
    /// When it last tried to read or claim, in Unix milliseconds.
    pub seen_ms: u64,
    /// When it last got a pending entry.
    pub active_ms: Option<u64>,
    /// [`StreamSnapshot::of`] orders them by ID.
    pub pending: Vec<PendingSnapshot>,
}

/// An entry that was delivered and is not acknowledged yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingSnapshot {
    /// The ID of the entry.
    pub id: StreamId,
    /// When it was last delivered, in Unix milliseconds.
    pub delivered_ms: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

impl StreamSnapshot {
    /// Copies a collection of `Kind::Stream`.
    pub fn of(collection: Collection<'_>) -> Self {
        let stream = Stream::of(collection);
        let Meta { last_id, max_deleted_id, entries_added } = stream.meta();
        let entries = stream.entries(StreamId::ALL).map(|entry| EntrySnapshot {
            id: entry.id,
            fields: entry.fields.map(|(field, value)| (field.to_vec(), value.to_vec())).collect(),
        });
        let groups = stream.groups().map(|(name, group)| GroupSnapshot::of(stream, name, group));
        Self { entries: entries.collect(), last_id, max_deleted_id, entries_added, groups: groups.collect() }
    }

    /// Whether IDs ascend up to the last ID, entries have fields, names are distinct and within [`MAX_NAME_BYTES`], and each
    /// pending entry has one owner. Check this before storing a snapshot that came from outside.
    pub fn is_valid(&self) -> bool {
        self.entries.is_sorted_by(|earlier, later| earlier.id < later.id)
            && self.entries.iter().all(|entry| entry.id <= self.last_id && !entry.fields.is_empty())
            && are_distinct(self.groups.iter().map(|group| &group.name))
            && self.groups.iter().all(GroupSnapshot::is_valid)
    }

    /// Replaces whatever the key holds with this stream, without an expiry.
    #[cfg(test)]
    pub(crate) fn store(&self, txn: &mut Txn<'_>, key: &[u8]) {
        crate::values::Value::from(self.clone()).store(txn, key, None);
    }

    /// Begins to replace whatever the key holds with this stream's state and groups. The caller adds the entries, and saves.
    pub(super) fn store_state<'t, 'a>(&self, txn: &'t mut Txn<'a>, key: &'t [u8]) -> StreamMut<'t, 'a> {
        let Self { last_id, max_deleted_id, entries_added, .. } = *self;
        let mut stream = StreamMut::replace(txn, key);
        stream.set_meta(Meta { last_id, max_deleted_id, entries_added });
        for group in &self.groups {
            group.store(&mut stream);
        }
        stream
    }
}

impl GroupSnapshot {
    fn of(stream: Stream<'_>, group: &[u8], Group { last_id, entries_read }: Group) -> Self {
        let consumers = stream.consumers(group).map(|(name, Consumer { seen_ms, active_ms })| {
            let pending = stream
                .owned(group, name, StreamId::ALL)
                .map(|Pending { id, delivered_ms, deliveries, .. }| PendingSnapshot { id, delivered_ms, deliveries });
            ConsumerSnapshot { name: name.to_vec(), seen_ms, active_ms, pending: pending.collect() }
        });
        Self { name: group.to_vec(), last_id, entries_read, consumers: consumers.collect() }
    }

    fn is_valid(&self) -> bool {
        let names = self.consumers.iter().map(|consumer| &consumer.name);
        names.clone().chain([&self.name]).all(|name| name.len() <= MAX_NAME_BYTES)
            && are_distinct(names)
            && are_distinct(self.consumers.iter().flat_map(|consumer| &consumer.pending).map(|pending| pending.id))
    }

    fn store(&self, stream: &mut StreamMut<'_, '_>) {
        stream.set_group(&self.name, Group { last_id: self.last_id, entries_read: self.entries_read });
        for &ConsumerSnapshot { ref name, seen_ms, active_ms, ref pending } in &self.consumers {
            stream.set_consumer(&self.name, name, Consumer { seen_ms, active_ms });
            for &PendingSnapshot { id, delivered_ms, deliveries } in pending {
                stream.set_pending(&self.name, Pending { id, consumer: name, delivered_ms, deliveries });
            }
        }
    }
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}
