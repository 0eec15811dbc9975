//! Makes changes portable between keyspaces.
//!
//! The id of a large collection is unique only within one keyspace at one moment. So changes that wait or travel name each new collection
//! by a *placeholder*, which counts from zero. It becomes an id by adding the keyspace's first unused serial number. After a flush every
//! collection is new, and that number is 1.

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef, Value};
use keyval_messages::pubsub::Publication;

use super::pages::put_element;
use super::usage;
use crate::commands::{ChangeLog, Keyspaces};
use crate::keyspace::collection::{CollectionId, Stored};
use crate::keyspace::{Keyspace, Kind};

/// What a change takes besides its key and value.
const OVERHEAD_BYTES: usize = 64;

/// The size of changes, as the limits count it.
pub(super) fn size_of_changes(changes: &[Change]) -> usize {
    changes.iter().map(|change| OVERHEAD_BYTES + ChangeRef::from(change).data_bytes()).sum()
}

/// The serial number that placeholder zero stands for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Base(u64);

impl Base {
    const AFTER_FLUSH: Self = Self(1);

    pub(super) fn of(keyspace: &Keyspace) -> Self {
        Self(keyspace.unused_id(Kind::String).serial())
    }

    /// Applies portable puts to a keyspace that is not replicated.
    pub(super) fn put(self, records: &[Change], keyspace: &mut Keyspace) {
        for record in records.iter().map(ChangeRef::from) {
            match id_of(record).and_then(|id| id.resolve(self.0)) {
                Some(id) => keyspace.apply(&with_id(record, id)),
                None => keyspace.apply(record),
            }
        }
    }

    /// The portable form of changes that follow those for which this base was returned.
    pub(super) fn capture<'a>(&mut self, changes: impl Iterator<Item = ChangeRef<'a>>) -> Vec<Change> {
        let mut captured = Vec::new();
        self.for_each_portable(changes, |change| captured.push(change.to_change()));
        captured
    }

    /// Like [`Base::capture`], without copying the changes. The ledger is left out.
    pub(super) fn for_each_portable<'a>(
        &mut self,
        changes: impl Iterator<Item = ChangeRef<'a>>,
        mut each: impl FnMut(ChangeRef<'_>),
    ) {
        for change in changes {
            match id_of(change) {
                Some(id) if id.is_reserved() => {}
                Some(id) if id.serial() >= self.0 => {
                    each((&with_id(change, CollectionId::placeholder(id.serial() - self.0, id.kind()))).into());
                }
                _ => each(change),
            }
            if matches!(change, ChangeRef::Clear) {
                *self = Self::AFTER_FLUSH;
            }
        }
    }
}

/// Adds the changes and the messages of a committed transaction to a log.
pub fn apply(changes: &[Change], messages: &[Publication], keyspace: &mut Keyspace, log: &mut ChangeLog) {
    stage(changes, keyspace, log);
    messages.iter().for_each(|message| log.outbox.publish(message.clone()));
}

/// Adds portable changes to a transaction's log.
pub(super) fn stage(changes: &[Change], keyspace: &mut Keyspace, log: &mut ChangeLog) -> Base {
    log.apply_early(keyspace);
    stage_in(changes.iter().map(ChangeRef::from), keyspace, log)
}

/// Like [`stage`], in the range that `log` has entered. That range must reflect all earlier changes
/// to the same keys. It reflects new collections afterwards, so that the next ones get other ids.
pub(super) fn stage_in<'a>(
    changes: impl Iterator<Item = ChangeRef<'a>>,
    keyspaces: &mut impl Keyspaces,
    log: &mut ChangeLog,
) -> Base {
    let mut base = Base::of(keyspaces.keyspace(log.range));
    let mut has_created = false;
    for change in changes {
        if usage::is_note(change) {
            log.apply_early(keyspaces);
            usage::restore(change, keyspaces.keyspace_mut(log.range));
            continue;
        }
        match id_of(change).and_then(|id| id.resolve(base.0)) {
            Some(id) => {
                log.push((&with_id(change, id)).into(), keyspaces);
                has_created = true;
            }
            None => log.push(change, keyspaces),
        }
        if matches!(change, ChangeRef::Clear) {
            base = Base::AFTER_FLUSH;
        }
    }
    if has_created {
        log.apply_early(keyspaces);
    }
    base
}

/// The collection that a change refers to.
pub(super) fn id_of(change: ChangeRef<'_>) -> Option<CollectionId> {
    match change {
        ChangeRef::PutElement(key, ..) | ChangeRef::DeleteElement(key) => {
            CollectionId::split(key).map(|(id, _)| id.collection())
        }
        ChangeRef::PutCollection(_, data, _) => Stored::decode(data.slice()).id(),
        _ => None,
    }
}

/// A change that refers to a collection, with another id.
pub(super) fn with_id(change: ChangeRef<'_>, id: CollectionId) -> Change {
    let element_key = |key: &[u8]| match CollectionId::split(key) {
        Some((old, subkey)) if old.is_tombstones() => Bytes::from(id.tombstones().element_key(subkey)),
        old => Bytes::from(id.element_key(old.map_or(&[], |(_, subkey)| subkey))),
    };
    match change {
        ChangeRef::PutElement(key, data, expires_ms) => {
            Change::PutElement(element_key(key), Value { data: data.to_bytes(), expires_ms })
        }
        ChangeRef::DeleteElement(key) => Change::DeleteElement(element_key(key)),
        ChangeRef::PutCollection(key, data, expires_ms) => {
            let mut header = Vec::new();
            match Stored::decode(data.slice()) {
                Stored::Header { meta, .. } => Stored::Header { id, meta }.encode(&mut header),
                packed => packed.encode(&mut header),
            }
            Change::PutCollection(Bytes::copy_from_slice(key), Value { data: header.into(), expires_ms })
        }
        other => other.to_change(),
    }
}

/// The portable puts that recreate all keys, each after its elements. None if they exceed `room`,
/// which is reduced by their size.
pub(super) fn export(keyspace: &Keyspace, room: &mut usize) -> Option<Vec<Change>> {
    let mut records = Vec::new();
    for (entry, number) in keyspace.keys().zip(0..) {
        let large = entry.collection_id().and(keyspace.collection(entry));
        let elements = large.map_or(0, |large| large.data_bytes() + large.len() * OVERHEAD_BYTES);
        *room = room.checked_sub(OVERHEAD_BYTES + entry.key().len() + entry.data_len() + elements)?;
        let Some((id, large)) = entry.collection_id().zip(large) else {
            records.push(entry.as_change().to_change());
            continue;
        };
        let id = CollectionId::placeholder(number, id.kind());
        records.extend(large.iter().keyed().map(|element| put_element(id, element)));
        records.push(with_id(entry.as_change(), id));
    }
    Some(records)
}
