//! Shows stored hashes and JSON values to the search indexes.

use std::borrow::Cow;

use bytes::Bytes;
use keyval_types::document::{Document, FieldValue, KeyType};

use crate::keyspace::{Collection, Element, Keyspace, Kind};
use crate::values::json::{self, JsonNode, Path, Search, Style, Type, Writer};

/// A larger hash is not searched for the next expiry of a field.
const MAX_SEARCHED_FIELDS: usize = 4_096;

/// The levels of arrays that an index reads.
const ARRAY_DEPTH: usize = 2;

/// Whether a JSONPath is valid.
pub fn is_valid_path(path: &[u8]) -> bool {
    Path::parse(path).is_ok()
}

/// A key's value as a document. It lacks the fields that have expired.
#[derive(Debug)]
pub struct StoredDocument<'a> {
    keyspace: &'a Keyspace,
    content: Content<'a>,
    expires_ms: Option<u64>,
    wall_ms: u64,
}

#[derive(Debug)]
enum Content<'a> {
    Hash(Collection<'a>),
    Json(json::Document<'a>),
}

impl<'a> StoredDocument<'a> {
    /// None if the key is missing or of another type. A key that has expired is a document that says so.
    pub fn read(keyspace: &'a Keyspace, key: &[u8], key_type: KeyType, wall_ms: u64) -> Option<Self> {
        let entry = keyspace.peek(key)?;
        let stored = keyspace.collection(entry)?;
        let content = match (key_type, stored.kind()) {
            (KeyType::Hash, Kind::Hash) if stored.expired_len(wall_ms) < stored.len() => Content::Hash(stored),
            (KeyType::Json, Kind::Json) => Content::Json(json::Document::new(stored)),
            _ => return None,
        };
        Some(Self { keyspace, content, expires_ms: entry.expires_ms, wall_ms })
    }

    fn is_live(&self, field: &Element<'_>) -> bool {
        field.expires_ms.is_none_or(|expiry| expiry > self.wall_ms)
    }
}

impl Document for StoredDocument<'_> {
    fn values(&self, identifier: &[u8]) -> Vec<FieldValue<'_>> {
        match &self.content {
            Content::Hash(hash) => {
                let field = hash.get(identifier).filter(|field| self.is_live(field));
                field.map(|field| FieldValue::Text(Cow::Borrowed(field.value.slice()))).into_iter().collect()
            }
            Content::Json(document) => {
                find(document, identifier).into_iter().map(|node| value_of(document, node, ARRAY_DEPTH)).collect()
            }
        }
    }

    fn json(&self, path: &[u8]) -> Vec<Bytes> {
        let Content::Json(document) = &self.content else { return Vec::new() };
        let text = |node| {
            let mut writer = Writer::new(Style::default());
            writer.node(document, node);
            writer.finish().ok().map(Bytes::from)
        };
        find(document, path).into_iter().filter_map(text).collect()
    }

    fn fields(&self) -> Vec<(Bytes, Bytes)> {
        let Content::Hash(hash) = &self.content else { return Vec::new() };
        let live = hash.iter().filter(|field| self.is_live(field));
        live.map(|field| (Bytes::copy_from_slice(field.subkey), field.value.to_bytes())).collect()
    }

    fn expires_at(&self) -> Option<u64> {
        self.expires_ms
    }

    fn next_field_expiry(&self) -> Option<u64> {
        let Content::Hash(hash) = &self.content else { return None };
        let earliest_in_range = self.keyspace.next_field_expiry()?;
        if hash.len() > MAX_SEARCHED_FIELDS {
            // Too early a time only has the hash indexed again.
            return Some(earliest_in_range.max(self.wall_ms + 1));
        }
        hash.iter().filter_map(|field| field.expires_ms).filter(|expiry| *expiry > self.wall_ms).min()
    }
}

fn find<'d>(document: &'d json::Document<'d>, path: &[u8]) -> Vec<JsonNode<'d>> {
    Path::parse(path).and_then(|path| Search::new(document).find(&path)).unwrap_or_default()
}

fn value_of<'d>(document: &'d json::Document<'d>, node: JsonNode<'d>, depth: usize) -> FieldValue<'d> {
    match node.kind() {
        Type::Null => FieldValue::Null,
        Type::Boolean => FieldValue::Boolean(node.is_true()),
        Type::String => FieldValue::Text(document.text(node)),
        Type::Array if depth == 0 => FieldValue::Array(Vec::new()),
        Type::Array => FieldValue::Array(document.items(node, 0).map(|it| value_of(document, it, depth - 1)).collect()),
        Type::Object => FieldValue::Object,
        _ => node.number().map_or(FieldValue::Null, |number| FieldValue::Number(number.to_f64())),
    }
}
