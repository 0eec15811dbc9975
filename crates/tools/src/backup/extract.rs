//! Takes the keys out of a keyspace as plain values.

use keyval_engine::keyspace::{self, Keyspace};
use keyval_engine::values::StoredValue;

use super::value::Key;

/// All keys, including those that have expired and were not deleted yet.
pub fn keys(keyspace: &Keyspace) -> impl Iterator<Item = Key> {
    keyspace.keys().map(|entry| key(keyspace, entry))
}

pub fn key(keyspace: &Keyspace, entry: keyspace::Entry<'_>) -> Key {
    Key { name: entry.to_key(), value: StoredValue::of(keyspace, entry).to_value(), expires_ms: entry.expires_ms }
}
