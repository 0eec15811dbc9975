//! The forms in which records leave a node for its tools.
//!
//! A reader of `MESH FOLLOW` states its feature level with the range ([`keyval_messages::follow`]),
//! and gets the records as they are stored. A reader of `MESH FLUSHED` states none, so that command
//! keeps the forms of level 10.

use keyval_messages::chain::{Change, Value};
use keyval_messages::collections::has_expiries;
use keyval_types::FeatureLevel;

use super::collection::{CollectionId, Stored, expiring};
use super::{Element, Entry, Kind};

const _: () = assert!(
    FeatureLevel::HIGHEST.0 == 14,
    "if the new level has new records, rewrite them for the previous release's readers"
);

/// Whether this release knows the type of a key. It would read any other as an empty string.
pub fn has_known_type(entry: Entry<'_>) -> bool {
    !entry.is_collection || Kind::is_known(entry.raw_value.slice())
}

/// Rewrites each packed hash with expiries as a large hash, whose id follows from its contents.
pub fn unpack_changes(changes: Vec<Change>) -> Vec<Change> {
    let mut unpacked = Vec::with_capacity(changes.len());
    for change in changes {
        match change {
            Change::PutCollection(key, hash) if has_expiries(&hash.data) => {
                let id = CollectionId::of_contents(&key, &hash.data);
                for field in expiring::fields(&hash.data) {
                    unpacked.push(Change::PutElement(id.element_key(field.subkey).into(), value_of(field)));
                }
                unpacked.push(Change::PutCollection(key, header(id, &hash)));
            }
            other => unpacked.push(other),
        }
    }
    unpacked
}

fn value_of(field: Element<'_>) -> Value {
    Value { data: field.value.to_bytes(), expires_ms: field.expires_ms }
}

fn header(id: CollectionId, hash: &Value) -> Value {
    let mut data = Vec::new();
    Stored::Header { id, meta: &[] }.encode(&mut data);
    Value { data: data.into(), expires_ms: hash.expires_ms }
}
