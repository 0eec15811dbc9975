//! The descriptor of lists.

use bytes::Bytes;
use keyval_types::KeyspaceEvents;

use super::ListMut;
use crate::commands::Txn;
use crate::rdb::compact::{self, Unpack};
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Version, tag};
use crate::values::content::batches;
use crate::values::rebuild::{Commands, with};
use crate::values::scalars::Blob;
use crate::values::{Column, ColumnStyle, DataType, Descriptor, Digest, Order, Pager, StoredValue, View};

/// The kinds of a quicklist's nodes.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// The data type of lists.
pub struct ListType;

impl DataType for ListType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "list",
        order: Order::Position,
        keeps_empty: false,
        has_named_items: false,
        has_expiring_items: false,
        is_document: false,
        events: KeyspaceEvents::LIST,
        rdb_tags: &[tag::LIST, tag::LIST_ZIPLIST, tag::LIST_QUICKLIST, tag::LIST_QUICKLIST_2],
        rdb_modules: &[],
        length_command: "LLEN",
        extra_element_bytes: 4,
        view: View {
            nouns: ["element", "elements"],
            columns: &[Column("Index", ColumnStyle::Index), Column("Element", ColumnStyle::Text)],
            pager: Pager::Index { command: "LRANGE", options: &[] },
            groups_command: None,
        },
    };

    type Content = Vec<Blob>;

    fn read(stored: StoredValue<'_>) -> Self::Content {
        stored.collection().iter().map(|element| Blob(element.value.to_bytes())).collect()
    }

    fn store(elements: &Self::Content, txn: &mut Txn<'_>, key: &[u8]) {
        let mut list = ListMut::replace(txn, key);
        elements.iter().for_each(|element| list.push_back(element));
        list.save();
    }

    fn encoding(stored: StoredValue<'_>) -> &'static str {
        if stored.collection().is_packed() { "listpack" } else { "quicklist" }
    }

    fn digest(elements: &Self::Content, digest: Digest) -> Digest {
        elements.iter().fold(digest, Digest::blobs)
    }

    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Self::Content, DecodeError> {
        let elements = match parts.tag {
            tag::LIST => decoder.items(parts, Decoder::element)?,
            tag::LIST_ZIPLIST => decoder.packed(compact::ziplist)?,
            _ => quicklist(decoder, parts)?,
        };
        Ok(elements.into_iter().map(Blob).collect())
    }

    fn encode(elements: &Self::Content, encoder: &mut Encoder, _format: Format) -> Version {
        encoder.strings(tag::LIST, elements)
    }

    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        let elements: Vec<_> = stored.collection().iter().map(|element| element.value.slice()).collect();
        encoder.strings(tag::LIST, &elements)
    }

    fn rebuild(elements: &Self::Content, key: Bytes) -> Commands<'_> {
        Box::new(batches(elements).map(move |batch| with(&[b"RPUSH", &key], batch)))
    }
}

fn quicklist(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Vec<Bytes>, DecodeError> {
    let has_ziplists = parts.tag == tag::LIST_QUICKLIST;
    let unpack: Unpack = if has_ziplists { compact::ziplist } else { compact::listpack };
    let mut elements = Vec::new();
    while decoder.has_item(parts)? {
        match if has_ziplists { PACKED_NODE } else { decoder.number()? } {
            PLAIN_NODE => elements.push(decoder.element()?),
            PACKED_NODE => unpack(&decoder.container()?, &mut decoder.budget, &mut elements)?,
            _ => return Err(DecodeError::Corrupt),
        }
    }
    Ok(elements)
}
