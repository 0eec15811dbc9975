//! A key and its value as plain data, independent of how a node stores them.
//!
//! The element types are also the export format. CBOR numbers their fields, so add new fields only at the end.

use bytes::Bytes;
use keyval_types::Database;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::scalars::{Blob, Score, deserialize_expiry};
use super::stream::StreamItem;

/// Limits for one line of an export and for one write to a mesh. A larger element gets a batch of its own.
pub const MAX_BATCH_ELEMENTS: usize = 1_000;
const MAX_BATCH_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq)]
pub struct Key {
    pub name: Bytes,
    pub value: Value,
    pub expires_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Value {
    String(Blob),
    Hash(Vec<Field>),
    List(Vec<Blob>),
    Set(Vec<Blob>),
    SortedSet(Vec<Member>),
    Stream(Vec<StreamItem>),
}

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields field and value")]
pub struct Field {
    pub field: Blob,
    pub value: Blob,
    #[serde(default, deserialize_with = "deserialize_expiry", skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

/// A member of a sorted set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields member and score")]
pub struct Member {
    pub member: Blob,
    pub score: Score,
}

/// One line or CBOR item: a string, or some consecutive elements of a collection.
#[derive(Clone, Debug, PartialEq)]
pub struct Part {
    pub key: Key,
    /// The position of this part among those of its key, counted from 1.
    pub number: u64,
    /// How many parts the key has.
    pub count: u64,
    pub database: Database,
}

/// The `value` of a line or item, which can be decoded once its type is known.
pub trait EncodedValue {
    fn decode<T: DeserializeOwned>(&self) -> Result<T, String>;
}

/// An element of a collection.
pub trait Element {
    /// The byte strings that the element consists of, such as a hash field's name and value.
    fn blobs(&self) -> impl Iterator<Item = &Blob>;

    fn bytes(&self) -> usize {
        self.blobs().map(|blob| blob.len()).sum()
    }
}

impl Element for Blob {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [self].into_iter()
    }
}

impl Element for Field {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [&self.field, &self.value].into_iter()
    }
}

impl Element for Member {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [&self.member].into_iter()
    }
}

/// Splits elements into consecutive batches within the limits.
pub fn batches<T: Element>(mut rest: &[T]) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = rest.iter().take(MAX_BATCH_ELEMENTS).take_while(|element| {
            bytes += element.bytes();
            bytes <= MAX_BATCH_BYTES
        });
        let length = fitting.count().max(1);
        rest.split_off(..length)
    })
}

impl Value {
    /// Decodes a value of the type with this name.
    pub fn decode(type_name: &str, encoded: &impl EncodedValue) -> Result<Self, String> {
        match type_name {
            "string" => encoded.decode().map(Self::String),
            "hash" => encoded.decode().map(Self::Hash),
            "list" => encoded.decode().map(Self::List),
            "set" => encoded.decode().map(Self::Set),
            "zset" => encoded.decode().map(Self::SortedSet),
            "stream" => encoded.decode().map(Self::Stream),
            _ => Err(format!("unknown type `{type_name:.40}`; expected string, hash, list, set, zset or stream")),
        }
    }

    /// The name of the value's type, as the TYPE command replies it.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Hash(_) => "hash",
            Self::List(_) => "list",
            Self::Set(_) => "set",
            Self::SortedSet(_) => "zset",
            Self::Stream(_) => "stream",
        }
    }

    /// The number of elements. A string is one.
    pub fn len(&self) -> usize {
        match self {
            Self::String(_) => 1,
            Self::Hash(fields) => fields.len(),
            Self::List(elements) | Self::Set(elements) => elements.len(),
            Self::SortedSet(members) => members.len(),
            Self::Stream(items) => items.len(),
        }
    }

    /// All byte strings in the value.
    pub fn blobs(&self) -> Box<dyn Iterator<Item = &Blob> + '_> {
        match self {
            Self::String(string) => Box::new(string.blobs()),
            Self::Hash(fields) => Box::new(fields.iter().flat_map(Element::blobs)),
            Self::List(elements) | Self::Set(elements) => Box::new(elements.iter()),
            Self::SortedSet(members) => Box::new(members.iter().flat_map(Element::blobs)),
            Self::Stream(items) => Box::new(items.iter().flat_map(Element::blobs)),
        }
    }

    /// Appends the elements of a collection of the same type. Returns false for any other value.
    pub fn append(&mut self, more: Self) -> bool {
        match (self, more) {
            (Self::Hash(fields), Self::Hash(more)) => fields.extend(more),
            (Self::List(elements), Self::List(more)) | (Self::Set(elements), Self::Set(more)) => elements.extend(more),
            (Self::SortedSet(members), Self::SortedSet(more)) => members.extend(more),
            (Self::Stream(items), Self::Stream(more)) => items.extend(more),
            _ => return false,
        }
        true
    }

    fn split(self) -> Vec<Self> {
        fn split<T: Element>(elements: Vec<T>, wrap: fn(Vec<T>) -> Value) -> Vec<Value> {
            let lengths: Vec<usize> = batches(&elements).map(<[T]>::len).collect();
            let mut elements = elements.into_iter();
            lengths.into_iter().map(|length| wrap(elements.by_ref().take(length).collect())).collect()
        }
        match self {
            Self::String(_) => vec![self],
            Self::Hash(fields) => split(fields, Self::Hash),
            Self::List(elements) => split(elements, Self::List),
            Self::Set(members) => split(members, Self::Set),
            Self::SortedSet(members) => split(members, Self::SortedSet),
            Self::Stream(items) => split(items, Self::Stream),
        }
    }
}

impl Key {
    /// The size in bytes of the key's name and of the byte strings in its value.
    pub fn bytes(&self) -> usize {
        self.name.len() + self.value.blobs().map(|blob| blob.len()).sum::<usize>()
    }

    /// Removes the hash fields that have expired at `wall_ms`. `None` if the key itself has expired, or no field is left.
    pub fn without_expired(mut self, wall_ms: u64) -> Option<Self> {
        let is_live = |expires_ms: Option<u64>| expires_ms.is_none_or(|time| time > wall_ms);
        if let Value::Hash(fields) = &mut self.value {
            fields.retain(|field| is_live(field.expires_ms));
            if fields.is_empty() {
                return None;
            }
        }
        is_live(self.expires_ms).then_some(self)
    }

    /// Splits the key into parts that each fit one line of an export.
    pub fn into_parts(self) -> impl Iterator<Item = Part> {
        let Self { name, value, expires_ms } = self;
        let values = value.split();
        let count = values.len() as u64;
        let keys = values.into_iter().map(move |value| Self { name: name.clone(), value, expires_ms });
        (1..).zip(keys).map(move |(number, key)| Part { key, number, count, database: Database::ZERO })
    }
}

impl Part {
    pub fn whole(key: Key) -> Self {
        Self { key, number: 1, count: 1, database: Database::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_bounded_by_count_and_by_size() {
        let lengths = |sizes: &[usize]| {
            let elements: Vec<Blob> = sizes.iter().map(|size| Blob(vec![0; *size].into())).collect();
            batches(&elements).map(<[Blob]>::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[]), [0; 0]);
        assert_eq!(lengths(&[1; 2_001]), [1_000, 1_000, 1]);
        assert_eq!(lengths(&[1, MAX_BATCH_BYTES + 1, MAX_BATCH_BYTES - 1, 1, 1]), [1, 1, 2, 1]);
    }
}
