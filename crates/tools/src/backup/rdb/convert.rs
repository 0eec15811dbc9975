//! Converts between the values of the RDB codec and those of exports and imports.

use keyval_engine::keyspace::Keyspace;
use keyval_engine::rdb;
use keyval_engine::values::stream::StreamSnapshot;

use crate::backup::extract::stream_items;
use crate::backup::scalars::{Blob, Score};
use crate::backup::stream::StreamItem;
use crate::backup::value::{Field, Key, Member, Value};

/// Converts one part of an RDB value. A stream's metadata and consumer groups are kept only in its last part.
pub fn from_rdb(part: rdb::Value, is_last: bool) -> Value {
    let field = |rdb::Field { name, value, expires_ms }| Field { field: Blob(name), value: Blob(value), expires_ms };
    let member = |(member, score)| Member { member: Blob(member), score: Score(score) };
    match part {
        rdb::Value::String(string) => Value::String(Blob(string)),
        rdb::Value::List(elements) => Value::List(elements.into_iter().map(Blob).collect()),
        rdb::Value::Set(members) => Value::Set(members.into_iter().map(Blob).collect()),
        rdb::Value::SortedSet(members) => Value::SortedSet(members.into_iter().map(member).collect()),
        rdb::Value::Hash(fields) => Value::Hash(fields.into_iter().map(field).collect()),
        rdb::Value::Stream(stream) => {
            let mut items = stream_items(stream);
            items.retain(|item| is_last || matches!(item, StreamItem::Entry(_)));
            Value::Stream(items)
        }
    }
}

/// Converts a key's value to the RDB codec's form. A stream is read from `keyspace` again, because `key` lacks its consumers' idle
/// times.
pub fn to_rdb(key: Key, keyspace: &Keyspace) -> rdb::Value {
    let field = |Field { field, value, expires_ms }| rdb::Field { name: field.0, value: value.0, expires_ms };
    let strings = |blobs: Vec<Blob>| blobs.into_iter().map(|blob| blob.0).collect();
    match key.value {
        Value::String(string) => rdb::Value::String(string.0),
        Value::List(elements) => rdb::Value::List(strings(elements)),
        Value::Set(members) => rdb::Value::Set(strings(members)),
        Value::SortedSet(members) => {
            rdb::Value::SortedSet(members.into_iter().map(|one| (one.member.0, one.score.0)).collect())
        }
        Value::Hash(fields) => rdb::Value::Hash(fields.into_iter().map(field).collect()),
        Value::Stream(_) => {
            let stream = keyspace.peek(&key.name).and_then(|entry| keyspace.collection(entry));
            rdb::Value::Stream(StreamSnapshot::of(stream.expect("the key is a stream of this keyspace")))
        }
    }
}
