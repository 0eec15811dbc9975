//! Gives a reader below feature level 12 each packed hash with expiries as a large hash.
//!
//! A write does not say which fields its hash had before, so the reader could not be told to delete
//! those. Each version of a hash therefore has an id of its own, which follows from its contents.
//! The elements of earlier versions are orphans in the reader's copy.

use bytes::Bytes;
use keyval_messages::chain::{Change, Value};
use keyval_messages::collections::has_expiries;
use keyval_types::FeatureLevel;

use crate::keyspace::Element;
use crate::keyspace::collection::{CollectionId, Stored, expiring};
use crate::keyspace::updates::{ElementUpdate, Patch, Run, Update};

/// The same changes in the forms that a reader of this level knows.
pub fn unpack_changes(changes: Vec<Change>, level: FeatureLevel) -> Vec<Change> {
    if level >= FeatureLevel::PACKED_EXPIRIES {
        return changes;
    }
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

/// Like [`unpack_changes`], for the update that a mirror gets of a key.
pub fn unpack_update(key: &[u8], update: &mut Update, level: FeatureLevel) {
    let Update::Packed(hash) = &*update else { return };
    if level >= FeatureLevel::PACKED_EXPIRIES || !has_expiries(&hash.data) {
        return;
    }
    let id = CollectionId::of_contents(key, &hash.data);
    let element_update = |field: Element<'_>| ElementUpdate {
        subkey: Bytes::copy_from_slice(field.subkey),
        was_deleted: false,
        value: Some(value_of(field)),
    };
    let elements: Vec<_> = expiring::fields(&hash.data).map(element_update).collect();
    *update = Update::Patch(Patch {
        header: header(id, hash),
        prefix: Bytes::copy_from_slice(&id.to_bytes()),
        is_new: true,
        until: None,
        len: elements.len(),
        runs: vec![Run { elements, ..Run::default() }],
    });
}

fn value_of(field: Element<'_>) -> Value {
    Value { data: field.value.to_bytes(), expires_ms: field.expires_ms }
}

fn header(id: CollectionId, hash: &Value) -> Value {
    let mut data = Vec::new();
    Stored::Header { id, meta: &[] }.encode(&mut data);
    Value { data: data.into(), expires_ms: hash.expires_ms }
}
