//! Takes the keys out of a keyspace as plain values.

use keyval_engine::keyspace::{self, Element, Keyspace, Kind};
use keyval_engine::values::score;
use keyval_engine::values::stream::{ConsumerSnapshot, GroupSnapshot, StreamId, StreamSnapshot};
use keyval_engine::values::string::Str;

use super::scalars::{Blob, Score};
use super::stream::{Consumer, Entry, Group, Id, Pending, State, StreamItem};
use super::value::{Field, Key, Member, Value};

/// All keys, including those that have expired and were not deleted yet.
pub fn keys(keyspace: &Keyspace) -> impl Iterator<Item = Key> {
    keyspace.keys().map(|entry| key(keyspace, entry))
}

pub fn key(keyspace: &Keyspace, entry: keyspace::Entry<'_>) -> Key {
    Key { name: entry.to_key(), value: value(keyspace, entry), expires_ms: entry.expires_ms }
}

fn value(keyspace: &Keyspace, entry: keyspace::Entry<'_>) -> Value {
    let Some(collection) = keyspace.collection(entry) else { return Value::String(Blob(entry.to_data())) };
    let elements = collection.iter();
    match collection.kind() {
        Kind::String => Value::String(Blob(Str::of(entry, Some(collection)).to_bytes())),
        Kind::Hash => Value::Hash(elements.map(field).collect()),
        Kind::List => Value::List(elements.map(|element| Blob(element.value.to_bytes())).collect()),
        Kind::Set => Value::Set(elements.map(|element| Blob::copy_of(element.subkey)).collect()),
        Kind::SortedSet => Value::SortedSet(elements.map(member).collect()),
        Kind::Stream => Value::Stream(stream_items(StreamSnapshot::of(collection))),
    }
}

fn field(element: Element<'_>) -> Field {
    Field {
        field: Blob::copy_of(element.subkey),
        value: Blob(element.value.to_bytes()),
        expires_ms: element.expires_ms,
    }
}

fn member(element: Element<'_>) -> Member {
    Member { member: Blob::copy_of(element.subkey), score: Score(score::decode(element.value.slice())) }
}

/// The entries, the state and the groups of a stream.
pub fn stream_items(stream: StreamSnapshot) -> Vec<StreamItem> {
    let StreamSnapshot { entries, last_id, max_deleted_id, entries_added, groups } = stream;
    let entries = entries.into_iter().map(|entry| {
        let fields = entry.fields.into_iter().flat_map(|(name, value)| [Blob(name.into()), Blob(value.into())]);
        StreamItem::Entry(Entry { id: id(entry.id), fields: fields.collect() })
    });
    let state = State { last_id: id(last_id), entries_added, max_deleted_id: id(max_deleted_id) };
    entries.chain([StreamItem::State(state)]).chain(groups.into_iter().flat_map(group_items)).collect()
}

fn group_items(snapshot: GroupSnapshot) -> impl Iterator<Item = StreamItem> {
    let GroupSnapshot { name, last_id, entries_read, consumers } = snapshot;
    let group = Group { name: Blob(name.into()), last_delivered_id: id(last_id), entries_read };
    [StreamItem::Group(group)].into_iter().chain(consumers.into_iter().flat_map(consumer_items))
}

fn consumer_items(snapshot: ConsumerSnapshot) -> impl Iterator<Item = StreamItem> {
    let pending = snapshot.pending.into_iter().map(|one| {
        StreamItem::Pending(Pending { id: id(one.id), delivered_ms: one.delivered_ms, deliveries: one.deliveries })
    });
    [StreamItem::Consumer(Consumer { name: Blob(snapshot.name.into()) })].into_iter().chain(pending)
}

fn id(id: StreamId) -> Id {
    Id(id.ms, id.seq)
}
