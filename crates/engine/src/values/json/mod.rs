//! JSON documents, stored so that a command reads and writes only the part that its path names.
//!
//! A value is a *node*: a tag, the length of its body, and the body. The length is one byte, or four if the tag's top bit is set.
//! Numbers are little-endian, except in subkeys.
//!
//! | tag | node | body |
//! |---|---|---|
//! | 0, 1, 2 | null, false, true | nothing |
//! | 3 | integer | two's complement, in as few bytes as it needs |
//! | 4 | float | eight bytes |
//! | 5 | string | UTF-8 |
//! | 6 | array | the items |
//! | 7 | object | names and values, alternating, in the order of insertion |
//! | 8 | branch | links to the pages below it |
//! | 9, 10, 11 | link to a long string, a page of an array, a large object | an id and a length, eight bytes each |
//!
//! The collection's metadata is the root node, followed by the next unused id if there has been a link. So a small document is one
//! record. A string, array or object whose body outgrows a limit moves to elements of the collection, and leaves a link behind:
//!
//! | subkey | value |
//! |---|---|
//! | id, offset | a block of a long string |
//! | id | a page of an array, which is an array node or a branch. The pages form a B-tree, whose links count the items below them. |
//! | id, name | a member of a large object: a number that orders the members, and the value |
//!
//! Each id has exactly one link, and is never used again.

mod cbor;
mod document;
mod draft;
mod floats;
mod node;
mod pages;
mod parse;
mod path;
mod script;
mod text;

use bytes::Bytes;
use keyval_types::KeyspaceEvents;

pub(crate) use self::document::{Document, PathStep};
pub(crate) use self::draft::Draft;
pub(crate) use self::floats::FloatType;
pub(crate) use self::node::{JsonNode, Number, Type};
pub use self::parse::why_unsupported;
pub(crate) use self::parse::{MAX_NESTING, Parsed};
pub(crate) use self::path::{Addition, Location, Path, Search};
pub use self::script::commands;
pub(crate) use self::text::{Style, Writer};
use super::rebuild::Commands;
use super::scalars::Blob;
use super::{DataType, Descriptor, Digest, Order, Pager, StoredValue, View};
use crate::commands::Txn;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, ModuleId, Parts, Source, Version};

/// The text, and the name of a search index. Early versions of RedisJSON 2 wrote it.
const TEXT_WITH_INDEX: ModuleId = ModuleId::new(b"ReJSON-RL", 2);
/// The text alone, which Redis and Valkey both load.
const TEXT: ModuleId = ModuleId::new(b"ReJSON-RL", 3);
const CBOR: ModuleId = ModuleId::new(b"ReJSON-RL", 4);

/// The data type of JSON documents. As plain data, a document is its text without whitespace.
pub struct JsonType;

impl DataType for JsonType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "ReJSON-RL",
        order: Order::Subkey,
        keeps_empty: true,
        has_named_items: false,
        has_expiring_items: false,
        is_document: true,
        events: KeyspaceEvents::MODULE,
        rdb_tags: &[],
        rdb_modules: &[TEXT_WITH_INDEX, TEXT, CBOR],
        length_command: "EXISTS",
        extra_element_bytes: 0,
        view: View {
            nouns: ["document", "documents"],
            columns: &[],
            pager: Pager::Document("JSON.GET"),
            groups_command: None,
        },
    };

    type Content = Blob;

    fn read(stored: StoredValue<'_>) -> Blob {
        let document = Document::new(stored.collection());
        let mut writer = Writer::with_limit(usize::MAX);
        writer.node(&document, document.root());
        Blob(writer.finish().unwrap_or_default().into())
    }

    fn store(text: &Blob, txn: &mut Txn<'_>, key: &[u8]) {
        let value = Parsed::new(text).expect("a document is checked when it is decoded or imported");
        let draft = Draft::of(value.node(), txn.packed_bytes());
        draft.store(txn, key).save();
    }

    fn encoding(_stored: StoredValue<'_>) -> &'static str {
        "raw"
    }

    fn stored_length(_stored: StoredValue<'_>) -> usize {
        1
    }

    fn digest(text: &Blob, digest: Digest) -> Digest {
        digest.bytes(text)
    }

    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Blob, DecodeError> {
        let encoded = decoder.module_string()?;
        if parts.module == Some(TEXT_WITH_INDEX) && decoder.module_number()? > 0 {
            decoder.module_string()?;
            decoder.module_string()?;
        }
        let refusal = |_| why_unsupported(&encoded).map_or(DecodeError::Corrupt, DecodeError::Unsupported);
        let value = match parts.module {
            Some(CBOR) => cbor::decode(&encoded)?,
            _ => Parsed::new(&encoded).map_err(refusal)?,
        };
        if value.bytes.len() > draft::MAX_DOCUMENT_BYTES {
            return Err(DecodeError::TooLarge);
        }
        let mut writer = Writer::with_limit(parse::MAX_TEXT_BYTES);
        writer.node(&Document::inline(value.node()), value.node());
        writer.finish().map(|text| Blob(text.into())).map_err(|_| DecodeError::TooLarge)
    }

    fn encode(text: &Blob, encoder: &mut Encoder, _format: Format) -> Version {
        encoder.module(TEXT, |encoder| encoder.module_string(text))
    }

    fn check_whole(text: &Blob) -> Result<(), String> {
        Parsed::new(text).map(drop).map_err(|error| format!("the document is not valid JSON: {error}"))
    }

    fn rebuild(text: &Blob, key: Bytes) -> Commands<'_> {
        Box::new(script::rebuild(&key, text).into_iter())
    }
}
