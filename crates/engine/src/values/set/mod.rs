//! Sets: collections whose subkeys are the members, and whose values are empty.

use bytes::Bytes;
use keyval_types::KeyspaceEvents;

use super::content::batches;
use super::rebuild::{Commands, with};
use super::scalars::Blob;
use super::{Column, ColumnStyle, DataType, Descriptor, Digest, Kind, Order, Pager, StoredValue, View};
use crate::commands::Txn;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Version, compact, tag};
use keyval_resp as resp;

/// The data type of sets.
pub struct SetType;

impl DataType for SetType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "set",
        order: Order::Hash,
        keeps_empty: false,
        has_named_items: true,
        has_expiring_items: false,
        is_document: false,
        events: KeyspaceEvents::SET,
        rdb_tags: &[tag::SET, tag::SET_INTSET, tag::SET_LISTPACK],
        rdb_modules: &[],
        length_command: "SCARD",
        extra_element_bytes: 0,
        view: View {
            nouns: ["member", "members"],
            columns: &[Column("Member", ColumnStyle::Text)],
            pager: Pager::Scan { command: "SSCAN", width: 1, ttl_command: None },
            groups_command: None,
        },
    };

    type Content = Vec<Blob>;

    fn read(stored: StoredValue<'_>) -> Self::Content {
        stored.collection().iter().map(|element| Blob::copy_of(element.subkey)).collect()
    }

    fn store(members: &Self::Content, txn: &mut Txn<'_>, key: &[u8]) {
        let mut set = txn.replace(key, Kind::Set);
        members.iter().for_each(|member| set.put_new(member, b""));
        set.save();
    }

    fn encoding(stored: StoredValue<'_>) -> &'static str {
        let set = stored.collection();
        match set.is_packed() {
            true if set.iter().all(|member| resp::integer(member.subkey).is_some()) => "intset",
            true => "listpack",
            false => "hashtable",
        }
    }

    fn digest(members: &Self::Content, digest: Digest) -> Digest {
        digest.unordered(members.iter().map(|member| Digest(0).blobs(member)))
    }

    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Self::Content, DecodeError> {
        let members = match parts.tag {
            tag::SET => decoder.items(parts, Decoder::element)?,
            tag::SET_INTSET => decoder.packed(compact::intset)?,
            _ => decoder.packed(compact::listpack)?,
        };
        Ok(members.into_iter().map(Blob).collect())
    }

    fn encode(members: &Self::Content, encoder: &mut Encoder, _format: Format) -> Version {
        encoder.strings(tag::SET, members)
    }

    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        let members: Vec<_> = stored.collection().iter().map(|element| element.subkey).collect();
        encoder.strings(tag::SET, &members)
    }

    fn rebuild(members: &Self::Content, key: Bytes) -> Commands<'_> {
        Box::new(batches(members).map(move |batch| with(&[b"SADD", &key], batch)))
    }
}
