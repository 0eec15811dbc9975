//! The methods of a transaction that read collections, begin to edit one, or work on a value of any type.

use keyval_types::{Database, RangeId};
use smallvec::SmallVec;

use super::{Editor, Txn, unless_expired};
use crate::commands::cross_range::is_too_large_to_copy;
use crate::commands::{CommandError, Keyspaces, Shard};
use crate::keyspace::collection::{Stored, expiring};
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
            true => {
                let keyspace = self.ranges.current();
                keyspace.peek_at(hint, key).map(|entry| (entry, keyspace.collection(entry)))?
            }
            false => self.ranges.current_mut().read_collection(hint, key, seconds, self.counts_reads)?,
        };
        Some((unless_expired(entry, hint, self.now.wall_ms, self.log)?, collection))
    }

    /// Reads several collections at once.
    ///
    /// # Errors
    /// If a key holds a type that is not among `kinds`.
    pub fn read_all(&mut self, keys: &[&[u8]], kinds: &[Kind]) -> Result<Vec<Option<Collection<'_>>>, CommandError> {
        let found = self.read_each(keys, |_| Ok(()))?;
        found.map(|found| found.map(|(_, collection)| of_kind(collection, kinds)).transpose()).collect()
    }

    /// Reads several keys of any types at once, each with its collection.
    ///
    /// # Errors
    /// If `check` refuses a key. The later ones are not read then.
    pub(crate) fn read_each<'k>(
        &mut self,
        keys: &'k [&'k [u8]],
        check: impl Fn(Entry<'_>) -> Result<(), CommandError>,
    ) -> Result<impl Iterator<Item = Option<(Entry<'_>, Option<Collection<'_>>)>>, CommandError> {
        let mut ranges = SmallVec::<[RangeId; 16]>::new();
        for key in keys {
            self.get(key).map_or(Ok(()), &check)?;
            ranges.push(self.log.range);
        }
        // This deletes the keys that the reads have found expired.
        self.keyspace();
        let keyspaces = &self.ranges;
        Ok(keys.iter().zip(ranges).map(move |(key, range)| {
            let keyspace = keyspaces.keyspace(range);
            keyspace.peek(key).map(|entry| (entry, keyspace.collection(entry)))
        }))
    }

    /// Reads a key of any type with its collection, without counting an access.
    #[inline]
    pub fn inspect(&mut self, key: &[u8]) -> Option<(Entry<'_>, Option<Collection<'_>>)> {
        self.prepare_read(key);
        let hint = self.hint(key);
        let entry = unless_expired(self.ranges.current().peek_at(hint, key)?, hint, self.now.wall_ms, self.log)?;
        Some((entry, self.ranges.current().collection(entry)))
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
        self.enter(key);
        Editor::replacing(self, key, kind)
    }

    /// Moves a value of any type and its expiry to another key. Within one range, that takes O(1)
    /// for a large collection. Returns whether `from` existed.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> bool {
        self.move_to(from, (self.database(), to))
    }

    /// Copies a value of any type and its expiry to another key. Returns whether `from` existed.
    pub fn copy(&mut self, from: &[u8], to: &[u8]) -> bool {
        self.copy_to(from, (self.database(), to))
    }

    /// Like [`Txn::rename`]. On a shard, the new key may be in another database.
    pub(in crate::commands) fn move_to(&mut self, from: &[u8], to: (Database, &[u8])) -> bool {
        let exists = self.peek(from).is_some();
        if exists && (self.database(), from) != to {
            self.put_value_of(from, to, true);
            self.enter(from);
            self.log.delete(self.hint(from), from);
        }
        exists
    }

    /// Like [`Txn::copy`]. On a shard, the new key may be in another database.
    pub(in crate::commands) fn copy_to(&mut self, from: &[u8], to: (Database, &[u8])) -> bool {
        let exists = self.get(from).is_some();
        if exists && (self.database(), from) != to {
            self.put_value_of(from, to, false);
        }
        exists
    }

    /// Gives another key the value of the key that was just read. The elements of a large
    /// collection belong to one keyspace, so only a move within that keyspace can leave them in place.
    fn put_value_of(&mut self, from: &[u8], (database, to): (Database, &[u8]), is_move: bool) {
        let source = self.log.range;
        self.in_database(database, |txn| txn.enter(to));
        let is_same_range = self.log.range == source;
        let stays = is_move && is_same_range;
        if !stays && self.log.put_clone(&mut self.ranges, (source, from), to, self.clone_limits) {
            return;
        }
        let keys_a_step = self.shard().filter(|_| !is_same_range).map(Shard::keys_a_step);
        let origin = self.ranges.keyspace(source);
        let target = self.ranges.current();
        let Some(entry) = origin.peek(from) else { return };
        match entry.collection_id().and(origin.collection(entry)) {
            Some(large) if keys_a_step.is_some_and(|limit| is_too_large_to_copy(large, limit)) => self.escape(),
            large => self.log.put_copy(target, to, entry, large.filter(|_| !stays)),
        }
    }

    /// Deletes the expired fields of a key, or the key if no other field is left.
    #[inline(never)]
    pub(super) fn expire_fields(&mut self, key: &[u8]) {
        let (hint, wall_ms) = (self.hint(key), self.now.wall_ms);
        let Some(entry) = self.ranges.current().peek_at(hint, key).filter(|entry| !entry.is_expired(wall_ms)) else {
            return;
        };
        let Some(stored) = entry.stored() else { return };
        let hash = self.ranges.current().view(stored);
        let (expired, len) = (hash.expired_len(wall_ms), hash.len());
        match stored {
            _ if expired == 0 => return,
            _ if expired == len => self.log.delete(hint, key),
            Stored::Header { id, .. } => {
                hash.expired(wall_ms).for_each(|field| self.log.delete_element(id, field));
                self.log.put_collection(hint, key, stored, entry.expires_ms);
            }
            Stored::Packed { .. } => {
                let Some(rest) = expiring::without_expired(entry.data(), wall_ms) else { return };
                self.log.put_collection(hint, key, Stored::decode(&rest), entry.expires_ms);
            }
        }
        self.log.expired_fields += expired as u64;
        self.log.outbox.notify_expired_fields(key, expired == len);
        self.log.apply_early(&mut self.ranges);
    }
}

#[inline]
fn of_kind<'a>(collection: Option<Collection<'a>>, kinds: &[Kind]) -> Result<Collection<'a>, CommandError> {
    collection.filter(|collection| kinds.contains(&collection.kind())).ok_or(CommandError::WrongType)
}
