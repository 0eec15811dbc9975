//! The methods of a transaction that read collections, begin to edit one, or work on a value of any type.

use keyval_messages::chain::{DataRef, RecordKind};

use super::{Editor, Txn, unless_expired};
use crate::commands::CommandError;
use crate::keyspace::collection::Stored;
use crate::keyspace::{Collection, Entry, Kind};

impl<'a> Txn<'a> {
    /// Reads a collection, and counts that as an access.
    ///
    /// # Errors
    /// If the key holds another type, or a plain string.
    #[inline]
    pub fn read(&mut self, key: &[u8], kind: Kind) -> Result<Option<Collection<'_>>, CommandError> {
        self.read_any(key).map(|(_, collection)| of_kind(collection, &[kind])).transpose()
    }

    /// Reads a key of any type with its collection, and counts that as an access.
    #[inline]
    pub fn read_any(&mut self, key: &[u8]) -> Option<(Entry<'_>, Option<Collection<'_>>)> {
        self.prepare_read(key);
        let (hint, seconds) = (self.hint(key), self.now.instant.seconds());
        let (entry, collection) = match self.is_no_touch {
            true => self.keyspace.peek_at(hint, key).map(|entry| (entry, self.keyspace.collection(entry)))?,
            false => self.keyspace.read_collection(hint, key, seconds, self.counts_reads)?,
        };
        Some((unless_expired(entry, hint, self.now.wall_ms, self.log)?, collection))
    }

    /// Reads several collections at once.
    ///
    /// # Errors
    /// If a key holds a type that is not among `kinds`.
    pub fn read_all(&mut self, keys: &[&[u8]], kinds: &[Kind]) -> Result<Vec<Option<Collection<'_>>>, CommandError> {
        for key in keys {
            self.get(key);
        }
        let keyspace = self.keyspace();
        let read = |key| keyspace.peek(key).map(|entry| of_kind(keyspace.collection(entry), kinds)).transpose();
        keys.iter().copied().map(read).collect()
    }

    /// Reads a key of any type with its collection, without counting an access.
    #[inline]
    pub fn inspect(&mut self, key: &[u8]) -> Option<(Entry<'_>, Option<Collection<'_>>)> {
        self.prepare_read(key);
        let hint = self.hint(key);
        let entry = unless_expired(self.keyspace.peek_at(hint, key)?, hint, self.now.wall_ms, self.log)?;
        Some((entry, self.keyspace.collection(entry)))
    }

    /// Begins to edit a collection, which is empty if the key is missing.
    ///
    /// # Errors
    /// If the key holds another type, or a plain string.
    #[inline]
    pub fn edit<'t>(&'t mut self, key: &'t [u8], kind: Kind) -> Result<Editor<'t, 'a>, CommandError> {
        self.prepare_read(key);
        Editor::open(self, key, kind)
    }

    /// Begins to edit an empty collection without an expiry, which replaces whatever the key holds when it is saved.
    pub fn replace<'t>(&'t mut self, key: &'t [u8], kind: Kind) -> Editor<'t, 'a> {
        Editor::replacing(self, key, kind)
    }

    /// Moves a value of any type and its expiry to another key, in O(1) for a large collection. Returns whether `from` existed.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> bool {
        let exists = self.peek(from).is_some();
        if exists && from != to {
            self.copy_record(from, to);
            self.log.delete(self.hint(from), from);
        }
        exists
    }

    /// Copies a value of any type and its expiry to another key. Returns whether `from` existed.
    pub fn copy(&mut self, from: &[u8], to: &[u8]) -> bool {
        let Some(is_large) = self.get(from).map(|entry| entry.collection_id().is_some()) else { return false };
        match is_large {
            _ if from == to => {}
            true => self.copy_large(from, to),
            false => self.copy_record(from, to),
        }
        true
    }

    fn copy_record(&mut self, from: &[u8], to: &[u8]) {
        let Some(entry) = self.keyspace.peek(from) else { return };
        let kind = if entry.is_collection() { RecordKind::Collection } else { RecordKind::String };
        self.log.put(kind, self.keyspace.hint(to), to, DataRef::Alone(&entry.to_data()), entry.expires_ms);
    }

    fn copy_large(&mut self, from: &[u8], to: &[u8]) {
        let Some(entry) = self.keyspace.peek(from) else { return };
        let Some(collection) = self.keyspace.collection(entry) else { return };
        let id = self.keyspace.unused_id(collection.kind());
        collection.iter().keyed().for_each(|keyed| self.log.put_element(id, keyed.element()));
        let header = Stored::Header { id, meta: collection.meta() };
        self.log.put_collection(self.keyspace.hint(to), to, header, entry.expires_ms);
    }

    /// Deletes the expired fields of a key, or the key if no other field is left.
    #[inline(never)]
    pub(super) fn expire_fields(&mut self, key: &[u8]) {
        let (hint, wall_ms) = (self.hint(key), self.now.wall_ms);
        let Some(entry) = self.keyspace.peek_at(hint, key).filter(|entry| !entry.is_expired(wall_ms)) else { return };
        let Some(header @ Stored::Header { id, .. }) = entry.stored() else { return };
        let hash = self.keyspace.view(header);
        let (expired, len) = (hash.expired_len(wall_ms), hash.len());
        match expired {
            0 => return,
            _ if expired == len => self.log.delete(hint, key),
            _ => {
                hash.expired(wall_ms).for_each(|field| self.log.delete_element(id, field));
                self.log.put_collection(hint, key, header, entry.expires_ms);
            }
        }
        self.log.outbox.notify_expired_fields(key, expired == len);
        self.log.apply_early(self.keyspace);
    }
}

#[inline]
fn of_kind<'a>(collection: Option<Collection<'a>>, kinds: &[Kind]) -> Result<Collection<'a>, CommandError> {
    collection.filter(|collection| kinds.contains(&collection.kind())).ok_or(CommandError::WrongType)
}
