//! Divides the records of a key into pages, so that no step of moving a value takes long.
//!
//! A page is addressed by the rank of its first element, which is stable because the key is locked. A long plain string is divided into
//! the blocks of `values::string`, and is stored in that form at its destination.

use bytes::Bytes;
use keyval_messages::chain::{Change, Value};
use serde::{Deserialize, Serialize};

use super::placeholders::with_id;
use crate::keyspace::collection::{CollectionId, KeyedElement, Stored};
use crate::keyspace::{Entry, Keyspace, Kind};
use crate::values::string::BLOCK_BYTES;

/// The number of elements in the first page of a value, unless a head's limits say otherwise.
pub(super) const FIRST_PAGE_ELEMENTS: usize = 256;

const FIRST_PAGE_BYTES: usize = 64 << 10;

/// Later pages are this many times as large as the first, which may be a wrong guess or one of many in a round.
const GROWTH: usize = 8;

/// A plain string up to this length moves in one piece.
pub(super) const MAX_WHOLE_STRING_BYTES: usize = 4 << 20;

/// Some of the portable puts that recreate a key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// Elements under placeholder zero. The last page ends with the key's own record, unless the key is missing.
    pub records: Vec<Change>,
    /// Where the next page begins. None on the last page.
    pub next: Option<usize>,
}

impl Page {
    /// The page of a key that begins at rank `from`. It exceeds its size in bytes by at most one element.
    pub(super) fn of(keyspace: &Keyspace, key: &[u8], from: usize, first_elements: usize) -> Self {
        let Some(entry) = keyspace.peek(key) else { return Self::default() };
        let scale = if from == 0 { 1 } else { GROWTH };
        let (elements, bytes) = (first_elements.max(1).saturating_mul(scale), FIRST_PAGE_BYTES * scale);
        let Some(collection) = entry.collection_id().and(keyspace.collection(entry)) else {
            return match !entry.is_collection() && entry.data_len() > MAX_WHOLE_STRING_BYTES {
                true => Self::of_string(entry, from, bytes / BLOCK_BYTES),
                false => Self { records: vec![entry.as_change().to_change()], next: None },
            };
        };
        let id = CollectionId::placeholder(0, collection.kind());
        let (mut records, mut taken) = (Vec::new(), 0);
        for element in collection.range(from..from.saturating_add(elements)).keyed() {
            records.push(put_element(id, element));
            taken += element.subkey.len() + element.value.slice().len();
            if taken >= bytes {
                break;
            }
        }
        let next = Some(from + records.len()).filter(|next| *next < collection.len());
        records.extend(next.is_none().then(|| with_id(entry.as_change(), id)));
        Self { records, next }
    }

    /// Makes a first page the last, as if its key had only these elements.
    pub(super) fn truncate_value(&mut self, key: &Bytes) {
        if self.next.take().is_some() {
            let kind = self.records.first().and_then(|record| Kind::of_record(record.into())).unwrap_or(Kind::String);
            let mut header = Vec::new();
            Stored::Header { id: CollectionId::placeholder(0, kind), meta: &[] }.encode(&mut header);
            self.records.push(Change::PutCollection(key.clone(), Value { data: header.into(), expires_ms: None }));
        }
    }

    fn of_string(entry: Entry<'_>, from: usize, blocks: usize) -> Self {
        let (id, data) = (CollectionId::placeholder(0, Kind::String), entry.data());
        let put = |(number, block): (usize, &[u8])| {
            let block = &block[..=block.iter().rposition(|byte| *byte != 0)?];
            let value = Value { data: Bytes::copy_from_slice(block), expires_ms: None };
            Some(Change::PutElement(id.element_key(&(number as u32).to_be_bytes()).into(), value))
        };
        let mut records: Vec<_> =
            data.chunks(BLOCK_BYTES).enumerate().skip(from).take(blocks).filter_map(put).collect();
        let next = from.checked_add(blocks).filter(|next| *next < data.len().div_ceil(BLOCK_BYTES));
        if next.is_none() {
            let mut header = Vec::new();
            Stored::Header { id, meta: &(data.len() as u64).to_be_bytes() }.encode(&mut header);
            let value = Value { data: header.into(), expires_ms: entry.expires_ms };
            records.push(Change::PutCollection(entry.to_key(), value));
        }
        Self { records, next }
    }
}

/// The keys whose values take more than a few pages.
pub(super) fn large_keys(keyspace: &Keyspace, first_elements: usize) -> impl Iterator<Item = Bytes> {
    let is_large = move |entry: &Entry<'_>| match entry.collection_id().and(keyspace.collection(*entry)) {
        Some(large) => {
            large.len() > first_elements.saturating_mul(GROWTH) || large.data_bytes() > MAX_WHOLE_STRING_BYTES
        }
        None => entry.data_len() > MAX_WHOLE_STRING_BYTES,
    };
    keyspace.keys().filter(is_large).map(|entry| entry.to_key())
}

/// The change that puts an element into a collection.
pub(super) fn put_element(id: CollectionId, element: KeyedElement<'_>) -> Change {
    let value = Value { data: element.value.to_bytes(), expires_ms: element.expires_ms };
    Change::PutElement(id.element_key(&element.subkey).into(), value)
}
