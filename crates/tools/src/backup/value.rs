//! A key and its value as plain data, independent of how a node stores them. The values are those of the engine.

use bytes::Bytes;
pub use keyval_engine::values::{EncodedValue, Value};
use keyval_types::Database;

#[derive(Clone, Debug, PartialEq)]
pub struct Key {
    pub name: Bytes,
    pub value: Value,
    pub expires_ms: Option<u64>,
}

/// One line or CBOR item: a string, or some consecutive elements of a collection.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyPart {
    pub key: Key,
    /// The position of this part among those of its key, counted from 1.
    pub number: u64,
    /// How many parts the key has.
    pub count: u64,
    pub database: Database,
}

impl Key {
    /// The size in bytes of the key's name and of the byte strings in its value.
    pub fn bytes(&self) -> usize {
        self.name.len() + self.value.blobs().map(|blob| blob.len()).sum::<usize>()
    }

    /// Removes the hash fields that have expired at `wall_ms`. `None` if the key itself has expired, or no field is left.
    pub fn without_expired(mut self, wall_ms: u64) -> Option<Self> {
        self.value.remove_expired(wall_ms);
        let has_no_item_left = self.value.kind().descriptor().has_expiring_items && self.value.is_empty();
        (!has_no_item_left && self.expires_ms.is_none_or(|time| time > wall_ms)).then_some(self)
    }

    /// Splits the key into parts that each fit one line of an export.
    pub fn into_parts(self) -> impl Iterator<Item = KeyPart> {
        let Self { name, value, expires_ms } = self;
        let values = value.into_parts();
        let count = values.len() as u64;
        let keys = values.into_iter().map(move |value| Self { name: name.clone(), value, expires_ms });
        (1..).zip(keys).map(move |(number, key)| KeyPart { key, number, count, database: Database::ZERO })
    }
}

/// The Unix time at which a key ends, because it expires or the last of its fields does.
pub fn ends_ms(value: &Value, expires_ms: Option<u64>) -> u64 {
    let items = value.kind().descriptor().has_expiring_items.then(|| value.named_items());
    let last_item_ms = items.map(|items| items.map(|(_, time)| time.unwrap_or(u64::MAX)).max().unwrap_or(0));
    last_item_ms.into_iter().chain(expires_ms).min().unwrap_or(u64::MAX)
}

impl KeyPart {
    pub fn whole(key: Key) -> Self {
        Self { key, number: 1, count: 1, database: Database::ZERO }
    }
}
