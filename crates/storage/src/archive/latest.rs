//! Reduces a sequence of changes to the last change of each record.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use keyval_messages::chain::{Change, RecordKind, Value};
use keyval_messages::collections::{Serial, dropped_by, serial_of};

/// The net effect of a sequence of changes.
#[derive(Debug, Default)]
pub struct Latest {
    /// Whether the sequence cleared the range first.
    pub reset: bool,
    /// The collections that it dropped next.
    pub dropped: BTreeSet<Serial>,
    /// The net effect on each record, after that.
    pub keys: HashMap<RecordKey, NetEffect>,
}

/// Identifies a record: a key, or one element of a large collection. The two are separate namespaces.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordKey {
    /// The key or element key.
    pub bytes: Bytes,
    /// Whether `bytes` names an element of a large collection rather than a key.
    pub is_element: bool,
}

/// The net effect on one record.
#[derive(Debug)]
pub enum NetEffect {
    /// The record is deleted.
    Deleted,
    /// The record is set to this value.
    Value(RecordKind, Value),
    /// Only the record's expiry changed.
    Expiry(Option<u64>),
}

impl NetEffect {
    /// The one change that has this effect on a record.
    pub fn into_change(self, key: RecordKey) -> Change {
        match self {
            Self::Deleted if key.is_element => Change::DeleteElement(key.bytes),
            Self::Deleted => Change::Delete(key.bytes),
            Self::Value(kind, value) => Change::put(kind, key.bytes, value),
            Self::Expiry(expiry) => Change::Expire(key.bytes, expiry),
        }
    }
}

/// The record that a change concerns, and its effect. None for [`Change::Clear`]. The change must be no drop.
pub fn effect(change: Change) -> Option<(RecordKey, NetEffect)> {
    let (bytes, is_element, effect) = match change {
        Change::Put(key, value) => (key, false, NetEffect::Value(RecordKind::String, value)),
        Change::PutCollection(key, value) => (key, false, NetEffect::Value(RecordKind::Collection, value)),
        Change::PutElement(key, value) => (key, true, NetEffect::Value(RecordKind::Element, value)),
        Change::Delete(key) => (key, false, NetEffect::Deleted),
        Change::DeleteElement(key) => (key, true, NetEffect::Deleted),
        Change::Expire(key, expiry) => (key, false, NetEffect::Expiry(expiry)),
        Change::Clear => return None,
    };
    Some((RecordKey { bytes, is_element }, effect))
}

impl Latest {
    /// The net effect of these changes.
    pub fn of(mut changes: Vec<Change>) -> Self {
        let mut latest = Self::default();
        changes.reverse();
        changes.retain(|change| {
            latest.dropped.extend(dropped_by(change.into()));
            serial_of(change.into()).is_none_or(|serial| !latest.dropped.contains(&serial))
        });
        changes.into_iter().rev().for_each(|change| latest.push(change));
        latest
    }

    /// Adds a later change, which must be no drop.
    pub fn push(&mut self, change: Change) {
        match effect(change) {
            Some((key, NetEffect::Expiry(expiry))) => match self.keys.entry(key).or_insert(NetEffect::Expiry(expiry)) {
                NetEffect::Deleted => {}
                NetEffect::Value(_, value) => value.expires_ms = expiry,
                NetEffect::Expiry(newest) => *newest = expiry,
            },
            Some((key, newest)) => drop(self.keys.insert(key, newest)),
            None => {
                self.keys.clear();
                self.reset = true;
            }
        }
    }
}
