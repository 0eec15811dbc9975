//! A whole stream as nested plain data, in the shape of its records and of its RDB encoding.

use std::collections::{BTreeMap, BTreeSet};

use super::encoding::prefix;
use super::items::Produced;
use super::producers::Production;
use super::{Consumer, Group, Idempotency, MAX_NAME_BYTES, Meta, Pending, Stream, StreamId, StreamMut};
use crate::commands::Txn;
use crate::keyspace::Collection;
use crate::values::scalars::Blob;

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
    /// The settings and counters for idempotent producers.
    pub idempotency: Idempotency,
    /// The IIDs that it remembers.
    pub produced: Vec<Produced>,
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
    /// [`StreamSnapshot::of`] orders them by name. Each pending entry that has an owner is listed under it.
    pub consumers: Vec<ConsumerSnapshot>,
    /// The pending entries without an owner, in the order of their release. Their delivery time is 0.
    pub released: Vec<PendingSnapshot>,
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
        let Meta { last_id, max_deleted_id, entries_added, idempotency, .. } = stream.meta();
        let entries = stream.entries(StreamId::ALL).map(|entry| EntrySnapshot {
            id: entry.id,
            fields: entry.fields.map(|(field, value)| (field.to_vec(), value.to_vec())).collect(),
        });
        let groups = stream.groups().map(|(name, group)| GroupSnapshot::of(stream, name, group));
        let produced = stream.records(&prefix::histories()).map(|Production { producer, iid, id }| Produced {
            producer: Blob::copy_of(producer),
            iid: Blob::copy_of(iid),
            id,
        });
        let (entries, groups, produced) = (entries.collect(), groups.collect(), produced.collect());
        Self { entries, last_id, max_deleted_id, entries_added, groups, idempotency, produced }
    }

    /// Whether IDs ascend up to the last ID, entries have fields, names are distinct and within [`MAX_NAME_BYTES`], each pending
    /// entry is listed once, and the IIDs are within their limits. Check this before storing a snapshot that came from outside.
    pub fn is_valid(&self) -> bool {
        self.entries.is_sorted_by(|earlier, later| earlier.id < later.id)
            && self.entries.iter().all(|entry| entry.id <= self.last_id && !entry.fields.is_empty())
            && are_distinct(self.groups.iter().map(|group| &group.name))
            && self.groups.iter().all(GroupSnapshot::is_valid)
            && self.has_valid_producers()
    }

    fn has_valid_producers(&self) -> bool {
        let mut counts = BTreeMap::<&[u8], u64>::new();
        self.produced.iter().for_each(|one| *counts.entry(&one.producer[..]).or_default() += 1);
        self.idempotency.is_valid()
            && counts.values().all(|&count| count <= self.idempotency.max_size)
            && self.produced.iter().all(Produced::is_valid)
            && are_distinct(self.produced.iter().map(|one| (&one.producer[..], &one.iid[..])))
    }

    /// Removes what only Redis 8 has, for a server that lacks it. Released entries go to the consumer with an empty name, and
    /// idempotent producers are forgotten. Returns the number of entries, IIDs and settings that are affected.
    pub(super) fn downgrade(&mut self) -> u64 {
        let released: usize = self.groups.iter_mut().map(GroupSnapshot::adopt_released).sum();
        let settings = usize::from(std::mem::take(&mut self.idempotency).settings().is_some());
        (released + settings + std::mem::take(&mut self.produced).len()) as u64
    }

    /// Replaces whatever the key holds with this stream, without an expiry.
    #[cfg(test)]
    pub(crate) fn store(&self, txn: &mut Txn<'_>, key: &[u8]) {
        crate::values::Value::from(self.clone()).store(txn, key, None);
    }

    /// Begins to replace whatever the key holds with this stream's state and groups. The caller adds the entries, and saves.
    pub(super) fn store_state<'t, 'a>(&self, txn: &'t mut Txn<'a>, key: &'t [u8]) -> StreamMut<'t, 'a> {
        let Self { last_id, max_deleted_id, entries_added, idempotency, .. } = *self;
        let mut stream = StreamMut::replace(txn, key);
        stream.set_meta(Meta { last_id, max_deleted_id, entries_added, indexed_to: None, idempotency });
        for group in &self.groups {
            group.store(&mut stream);
        }
        for Produced { producer, iid, id } in &self.produced {
            stream.put_record(Production { producer: &producer[..], iid: &iid[..], id: *id });
        }
        stream
    }
}

impl GroupSnapshot {
    fn of(stream: Stream<'_>, group: &[u8], Group { last_id, entries_read }: Group) -> Self {
        let consumers = stream.consumers(group).map(|(name, Consumer { seen_ms, active_ms })| {
            let pending = stream.owned(group, name, StreamId::ALL).map(PendingSnapshot::of);
            ConsumerSnapshot { name: name.to_vec(), seen_ms, active_ms, pending: pending.collect() }
        });
        let released = stream.released(group).map(PendingSnapshot::of).collect();
        Self { name: group.to_vec(), last_id, entries_read, consumers: consumers.collect(), released }
    }

    /// The pending entries, with and without an owner.
    pub(super) fn pending(&self) -> impl Iterator<Item = &PendingSnapshot> {
        self.consumers.iter().flat_map(|consumer| &consumer.pending).chain(&self.released)
    }

    /// Gives the released entries to the consumer with an empty name. Returns their number.
    fn adopt_released(&mut self) -> usize {
        let released = std::mem::take(&mut self.released);
        let count = released.len();
        match self.consumers.iter_mut().find(|consumer| consumer.name.is_empty()) {
            Some(consumer) => consumer.pending.extend(released),
            None if count == 0 => {}
            None => self.consumers.push(ConsumerSnapshot { pending: released, ..ConsumerSnapshot::default() }),
        }
        count
    }

    pub(super) fn has_long_name(&self) -> bool {
        let names = self.consumers.iter().map(|consumer| &consumer.name);
        names.chain([&self.name]).any(|name| name.len() > MAX_NAME_BYTES)
    }

    fn is_valid(&self) -> bool {
        !self.has_long_name()
            && are_distinct(self.consumers.iter().map(|consumer| &consumer.name))
            && are_distinct(self.pending().map(|pending| pending.id))
    }

    fn store(&self, stream: &mut StreamMut<'_, '_>) {
        stream.set_group(&self.name, Group { last_id: self.last_id, entries_read: self.entries_read });
        for &ConsumerSnapshot { ref name, seen_ms, active_ms, ref pending } in &self.consumers {
            stream.set_consumer(&self.name, name, Consumer { seen_ms, active_ms });
            for &PendingSnapshot { id, delivered_ms, deliveries } in pending {
                stream.set_pending(&self.name, Pending::owned(id, name, delivered_ms, deliveries));
            }
        }
        for pending in &self.released {
            stream.release(&self.name, pending.id, pending.deliveries);
        }
    }
}

impl PendingSnapshot {
    fn of(Pending { id, delivered_ms, deliveries, .. }: Pending<'_>) -> Self {
        Self { id, delivered_ms, deliveries }
    }
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}
