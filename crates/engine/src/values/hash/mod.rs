//! Hashes: collections whose subkeys are the names of the fields. Each field may have an expiry.

mod rdb;
mod templates;

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_types::KeyspaceEvents;
use serde::{Deserialize, Serialize};

use super::content::batches;
use super::rebuild::{Command, Commands, with};
use super::scalars::{Blob, deserialize_expiry};
use super::{Column, ColumnStyle, DataType, Descriptor, Digest, Item, Kind, Order, Pager, StoredValue, View};
use crate::commands::Txn;
use crate::keyspace::Element;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Unfit, Version};

/// A field of a hash, as plain data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields field and value")]
pub struct Field {
    /// Its name.
    #[serde(rename = "field")]
    pub name: Blob,
    /// Its value.
    pub value: Blob,
    /// Its expiry in Unix milliseconds, which may have passed.
    #[serde(default, deserialize_with = "deserialize_expiry", skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
}

impl Item for Field {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [&self.name, &self.value].into_iter()
    }

    fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }
}

/// The data type of hashes.
pub struct HashType;

impl DataType for HashType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "hash",
        order: Order::Hash,
        keeps_empty: false,
        has_named_items: true,
        has_expiring_items: true,
        is_document: false,
        events: KeyspaceEvents::HASH,
        rdb_tags: rdb::TAGS,
        rdb_modules: &[],
        length_command: "HLEN",
        extra_element_bytes: 0,
        view: View {
            nouns: ["field", "fields"],
            columns: &[
                Column("Field", ColumnStyle::Name),
                Column("Value", ColumnStyle::Text),
                Column("TTL", ColumnStyle::Duration),
            ],
            pager: Pager::Scan { command: "HSCAN", width: 2, ttl_command: Some("HPTTL") },
            groups_command: None,
        },
    };

    type Content = Vec<Field>;

    fn read(stored: StoredValue<'_>) -> Self::Content {
        let field = |Element { subkey, value, expires_ms }: Element<'_>| Field {
            name: Blob::copy_of(subkey),
            value: Blob(value.to_bytes()),
            expires_ms,
        };
        stored.collection().iter().map(field).collect()
    }

    fn store(fields: &Self::Content, txn: &mut Txn<'_>, key: &[u8]) {
        let wall_ms = txn.wall_ms();
        let mut hash = txn.replace(key, Kind::Hash);
        for field in fields.iter().filter(|field| field.expires_ms.is_none_or(|expiry| expiry > wall_ms)) {
            match field.expires_ms {
                None => hash.put_new(&field.name, &field.value),
                expires_ms => drop(hash.put_expiring(&field.name, &field.value, expires_ms)),
            }
        }
        hash.save();
    }

    fn encoding(stored: StoredValue<'_>) -> &'static str {
        match stored.collection() {
            hash if hash.is_packed_with_expiries() => "listpackex",
            hash if hash.is_packed() => "listpack",
            _ => "hashtable",
        }
    }

    fn digest(fields: &Self::Content, digest: Digest) -> Digest {
        digest.unordered(fields.iter().map(|field| Digest::expiring(field.expires_ms).blobs(field)))
    }

    fn retain_expiring(fields: &mut Self::Content, mut keep: impl FnMut(&mut u64) -> bool) {
        fields.retain_mut(|field| field.expires_ms.as_mut().is_none_or(&mut keep));
    }

    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Self::Content, DecodeError> {
        rdb::decode(decoder, parts)
    }

    fn encode(fields: &Self::Content, encoder: &mut Encoder, format: Format) -> Version {
        let fields = fields.iter().map(|field| (&field.name[..], &field.value[..], field.expires_ms));
        rdb::encode(&fields.collect::<Vec<_>>(), encoder, format)
    }

    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        let fields = stored.collection().iter().map(|field| (field.subkey, field.value.slice(), field.expires_ms));
        rdb::encode(&fields.collect::<Vec<_>>(), encoder, Format::Valkey)
    }

    fn fit(fields: &mut Self::Content, format: Format) -> Result<u64, Unfit> {
        rdb::check_format(fields, format).map(|()| 0)
    }

    fn rebuild(fields: &Self::Content, key: Bytes) -> Commands<'_> {
        Box::new(batches(fields).flat_map(move |fields| set_fields(&key, fields)))
    }
}

/// The commands that set these fields: one for each distinct expiry among them.
fn set_fields(key: &[u8], fields: &[Field]) -> Vec<Command> {
    let mut by_expiry: BTreeMap<Option<u64>, Vec<&Blob>> = BTreeMap::new();
    for field in fields {
        by_expiry.entry(field.expires_ms).or_default().extend([&field.name, &field.value]);
    }
    let set = |(expires_ms, pairs): (Option<u64>, Vec<&Blob>)| match expires_ms {
        None => with(&[b"HSET", key], pairs),
        Some(time) => {
            let (time, count) = (time.to_string(), (pairs.len() / 2).to_string());
            with(&[b"HSETEX", key, b"PXAT", time.as_bytes(), b"FIELDS", count.as_bytes()], pairs)
        }
    };
    by_expiry.into_iter().map(set).collect()
}
