//! Copying a keyspace record by record: first all keys, then all elements of large collections.

use bytes::{Bytes, BytesMut};
use keyval_messages::chain::{Change, ChangeRef, DataRef, RecordKind, Value};
use keyval_messages::collections::Serial;

use super::Keyspace;
use super::scan::{take_entries, to_owned_entries};

/// The position after which a chunked copy of a keyspace resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordKey {
    /// The key or element key of the last record that was copied. The record need not exist any more.
    pub key: Bytes,
    /// Whether `key` names an element of a large collection instead of a key.
    pub is_element: bool,
}

/// One chunk of a copy of a keyspace: consecutive keys, or consecutive elements of large collections.
#[derive(Clone, Debug, PartialEq)]
pub struct Records {
    /// One change that sets each copied record. A chunk has only keys or only collection elements, never both.
    pub changes: Vec<Change>,
    /// Whether this is the last chunk of the copy.
    pub is_last: bool,
}

impl Records {
    /// The key of this chunk's last record, after which the next chunk starts. None if the chunk is empty.
    pub fn last_key(&self) -> Option<RecordKey> {
        let last = ChangeRef::from(self.changes.last()?);
        Some(RecordKey { key: Bytes::copy_from_slice(last.key()?), is_element: last.is_element() })
    }
}

impl Keyspace {
    /// The records that follow `after`, until they reach `limit_bytes`. A value above that limit is returned alone.
    pub fn records(&self, after: Option<&RecordKey>, limit_bytes: usize) -> Records {
        if let Some(RecordKey { key, is_element: true }) = after {
            return self.element_records(Some(key), limit_bytes);
        }
        let (entries, is_last_key) = take_entries(self.keys_after(after.map(|after| &after.key[..])), limit_bytes);
        if entries.is_empty() {
            return self.element_records(None, limit_bytes);
        }
        let kinds =
            entries.iter().map(|entry| if entry.is_collection { RecordKind::Collection } else { RecordKind::String });
        let changes =
            kinds.zip(to_owned_entries(&entries)).map(|(kind, (key, value))| Change::put(kind, key, value)).collect();
        Records { changes, is_last: is_last_key && self.element_count() == 0 }
    }

    fn element_records(&self, after: Option<&[u8]>, limit_bytes: usize) -> Records {
        let (mut changes, mut size, mut buffer) = (Vec::new(), 0, BytesMut::new());
        // Copy short keys and values into shared buffers, to avoid an allocation for each.
        let mut copy = |parts: [&[u8]; 2]| {
            if buffer.capacity() < parts[0].len() + parts[1].len() {
                buffer = BytesMut::with_capacity(parts[0].len() + parts[1].len() + limit_bytes.min(16 << 10));
            }
            parts.iter().for_each(|part| buffer.extend_from_slice(part));
            buffer.split().freeze()
        };
        for (id, element) in self.large.elements_after(after) {
            if !changes.is_empty() && (size >= limit_bytes || element.value.slice().len() > limit_bytes) {
                return Records { changes, is_last: false };
            }
            let key = copy([&id.to_bytes(), &element.subkey]);
            let data = match element.value {
                DataRef::Among(value) => copy([value, &[]]),
                DataRef::Alone(value) => value.clone(),
            };
            size += key.len() + data.len();
            changes.push(Change::PutElement(key, Value { data, expires_ms: element.expires_ms }));
        }
        Records { changes, is_last: true }
    }

    /// The change that gives a key's record its current state: a put, or else a deletion.
    pub fn key_record<'a>(&'a self, key: &'a [u8]) -> ChangeRef<'a> {
        self.peek(key).map_or(ChangeRef::Delete(key), |entry| entry.as_change())
    }

    /// Like [`Keyspace::key_record`], for an element key.
    pub fn element_record<'a>(&'a self, key: &'a [u8]) -> ChangeRef<'a> {
        match self.element(key) {
            Some(element) => ChangeRef::PutElement(key, element.value, element.expires_ms),
            None => ChangeRef::DeleteElement(key),
        }
    }

    /// The changes that put all records of the large collection with this serial number.
    pub fn collection_records(&self, serial: Serial) -> impl Iterator<Item = Change> {
        self.large.records_with_serial(serial).map(|(id, element)| {
            let value = Value { data: element.value.to_bytes(), expires_ms: element.expires_ms };
            Change::PutElement(id.element_key(&element.subkey).into(), value)
        })
    }

    /// Calls `visit` with a change for each key and each collection element. Applied to an empty keyspace, they rebuild this one.
    pub fn for_each_record(&self, mut visit: impl FnMut(ChangeRef<'_>)) {
        self.keys().for_each(|entry| entry.with_plain(|plain| visit(plain.as_change())));
        let mut key = Vec::new();
        self.large.for_each_element(|id, element| {
            key.clear();
            key.extend_from_slice(&id.to_bytes());
            key.extend_from_slice(&element.subkey);
            visit(ChangeRef::PutElement(&key, element.value, element.expires_ms));
        });
    }
}
