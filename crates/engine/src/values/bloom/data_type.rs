//! The descriptor of Bloom filters.

use bytes::Bytes;
use keyval_types::KeyspaceEvents;

use super::filter::{BLOCK_BYTES, Filter};
use super::items::{self, BloomItem};
use super::rdb;
use crate::commands::Txn;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Unfit, Version};
use crate::values::rebuild::{Commands, command};
use crate::values::{Column, ColumnStyle, DataType, Descriptor, Digest, Kind, Order, Pager, StoredValue, View};

/// The data type of Bloom filters.
pub struct BloomType;

impl DataType for BloomType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "MBbloom--",
        order: Order::Subkey,
        keeps_empty: false,
        has_named_items: false,
        has_expiring_items: false,
        is_document: false,
        events: KeyspaceEvents::MODULE,
        rdb_tags: &[],
        rdb_modules: rdb::MODULES,
        length_command: "BF.CARD",
        extra_element_bytes: 0,
        view: View {
            nouns: ["item", "items"],
            columns: &[Column("Property", ColumnStyle::Name), Column("Value", ColumnStyle::Number)],
            pager: Pager::Facts("BF.INFO"),
            groups_command: None,
        },
    };

    type Content = Vec<BloomItem>;

    fn read(stored: StoredValue<'_>) -> Self::Content {
        let Some(filter) = Filter::of(stored.collection()) else { return Vec::new() };
        items::of(filter.header(), filter.blocks(0..filter.header().bytes()))
    }

    fn store(content: &Self::Content, txn: &mut Txn<'_>, key: &[u8]) {
        let mut editor = txn.replace(key, Kind::Bloom);
        if let Some(mut filter) = items::header(content).map(Filter::new) {
            items::chunks(content).for_each(|(offset, bytes)| filter.write(offset, bytes));
            filter.into_changes().apply(&mut editor);
        }
        editor.save();
    }

    /// As for every value of a module.
    fn encoding(_stored: StoredValue<'_>) -> &'static str {
        "raw"
    }

    fn stored_length(stored: StoredValue<'_>) -> usize {
        Filter::of(stored.collection()).map_or(0, |filter| filter.header().items() as usize)
    }

    fn length(content: &Self::Content) -> usize {
        items::header(content).map_or(0, |header| header.items() as usize)
    }

    /// Empty blocks count too, because a payload has all of them.
    fn restore_cost(content: &Self::Content) -> usize {
        items::header(content).map_or(0, |header| header.bytes().div_ceil(BLOCK_BYTES))
    }

    fn digest(content: &Self::Content, digest: Digest) -> Digest {
        content.iter().fold(digest, |digest, item| digest.number(item.iterator()).blobs(item))
    }

    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Self::Content, DecodeError> {
        rdb::decode(decoder, parts.module)
    }

    fn encode(content: &Self::Content, encoder: &mut Encoder, _format: Format) -> Version {
        // Only damaged records lack a header. No server loads what they are encoded as.
        let Some(header) = items::header(content) else { return encoder.module(rdb::REDIS, |_| {}) };
        rdb::encode(&header, encoder, |span| {
            let mut layer = vec![0; span.len()];
            for (offset, bytes) in items::chunks(content).filter(|(offset, _)| span.contains(offset)) {
                layer[offset - span.start..][..bytes.len()].copy_from_slice(bytes);
            }
            layer
        })
    }

    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        match Filter::of(stored.collection()) {
            Some(filter) => rdb::encode(filter.header(), encoder, |span| filter.read(span)),
            None => Self::encode(&Vec::new(), encoder, Format::Valkey),
        }
    }

    /// A filter does not keep its items, so it cannot be rebuilt with the hashes of the other server.
    fn fit(content: &mut Self::Content, format: Format) -> Result<u64, Unfit> {
        let is_valkey = items::header(content).is_some_and(|header| header.valkey.is_some());
        match (is_valkey, format) {
            (true, Format::Valkey) | (false, Format::Redis) => Ok(0),
            (true, _) => Err(Unfit::OnlyValkey("the Bloom filter uses the hashes of Valkey")),
            (false, _) => Err(Unfit::OnlyRedis("the Bloom filter uses the hashes of Redis")),
        }
    }

    fn check_whole(content: &Self::Content) -> Result<(), String> {
        items::check(content)
    }

    fn rebuild(content: &Self::Content, key: Bytes) -> Commands<'_> {
        Box::new(content.iter().map(move |item| {
            command(&[b"BF.LOADCHUNK", &key[..], item.iterator().to_string().as_bytes(), &item.bytes()[..]])
        }))
    }
}
