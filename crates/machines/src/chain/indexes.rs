//! A worker's search indexes, which cover all its replicas (guard Q1 in docs/internals/protocol.md).
//!
//! An index is a function of the keyspace, and is neither replicated nor archived. The commit hook only queues the keys that an index
//! covers. The store indexes them in slices, and then *backfills*: it goes through the keys that a range had before the index knew it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use fixedbitset::FixedBitSet;
use keyval_control::dictionary::Dictionary;
use keyval_engine::documents::{StoredDocument, parse_definition};
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::ChangeRef;
use keyval_messages::writes::WriteRef;
use keyval_search::{Budget, Definition, Index};
use keyval_types::{Database, RangeId};

/// A backfill checks its budget after this many keys, each of which may be a large document.
const PAGE_KEYS: usize = 8;
/// The units of a [`Budget`] for looking at a page of keys.
const PAGE_WORK: usize = 1_000;

/// Finds the keys of a range, if the worker has a replica.
pub(crate) type KeyspaceOf<'a, 'k> = &'a dyn Fn(RangeId) -> Option<&'k Keyspace>;

#[derive(Debug, Default)]
pub(crate) struct Indexes {
    /// That of the adopted definitions.
    revision: u64,
    sharded_ranges: usize,
    /// By id.
    all: BTreeMap<u64, WorkerIndex>,
    /// The dropped indexes that are still to be freed.
    dropped: Vec<Index>,
    /// The ranges that all indexes of their database have indexed or will backfill.
    enrolled: FixedBitSet,
    /// Whether the worker may have a replica that is not enrolled.
    pub may_lack_ranges: bool,
    /// Whether an index may have removed ranges that are still to be freed.
    has_garbage: bool,
    /// The length of all queues.
    queued: usize,
    /// Whether writes to indexed keys must wait until the queues are shorter.
    pub holds_writes: bool,
}

#[derive(Debug)]
pub(crate) struct WorkerIndex {
    database: Database,
    pub index: Index,
    /// The keys that were written since they were last indexed.
    queue: BTreeSet<(RangeId, Bytes)>,
    /// The scan cursor of each range whose backfill is not complete.
    backfills: BTreeMap<RangeId, u64>,
}

/// A copy builds its indexes anew.
impl Clone for Indexes {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Indexes {
    /// Whether there is any index.
    #[inline(always)]
    pub fn is_active(&self) -> bool {
        !self.all.is_empty()
    }

    #[inline]
    pub fn queued(&self) -> usize {
        self.queued
    }

    /// Whether there is anything to index or to free.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.has_garbage
            || self.is_active()
                && (self.queued > 0 || self.may_lack_ranges || self.all.values().any(|it| !it.backfills.is_empty()))
    }

    pub fn get(&self, id: u64) -> Option<&WorkerIndex> {
        self.all.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &WorkerIndex> {
        self.all.values()
    }

    /// The memory of the indexes that are in use.
    pub fn memory(&self) -> usize {
        self.all.values().map(|it| it.index.memory()).sum()
    }

    /// Creates and drops indexes to match a dictionary.
    pub fn adopt(&mut self, dictionary: &Dictionary) {
        self.may_lack_ranges = true;
        self.sharded_ranges = dictionary.sharded_ranges();
        let definitions = dictionary.indexes();
        if std::mem::replace(&mut self.revision, definitions.revision()) == self.revision {
            return;
        }
        let mut old = std::mem::take(&mut self.all);
        for (database, stored) in definitions.iter() {
            // Every node can read a definition that the feature level allows. Queries fail on a damaged one.
            let create = || Some(self.create(database, parse_definition(&stored.arguments).ok()?));
            let index = old.remove(&stored.id).or_else(create);
            self.all.extend(index.map(|index| (stored.id, index)));
        }
        for WorkerIndex { mut index, queue, .. } in old.into_values() {
            index.clear();
            self.dropped.push(index);
            self.queued -= queue.len();
            self.has_garbage = true;
        }
        self.holds_writes &= self.is_active();
    }

    fn create(&self, database: Database, definition: Definition) -> WorkerIndex {
        let ranges = self.enrolled.ones().map(|range| RangeId(range as u16));
        let backfills = ranges.filter(|range| self.database_of(*range) == database).map(|range| (range, 0)).collect();
        WorkerIndex { database, index: Index::new(Arc::new(definition)), queue: BTreeSet::new(), backfills }
    }

    fn database_of(&self, range: RangeId) -> Database {
        range.pinned_database(self.sharded_ranges).unwrap_or_default()
    }

    /// Has the indexes backfill those of the worker's ranges that they do not know.
    pub fn enroll(&mut self, ranges: impl Iterator<Item = RangeId>) {
        for range in ranges {
            self.enrolled.grow(usize::from(range.0) + 1);
            if !self.enrolled.put(usize::from(range.0)) {
                let database = self.database_of(range);
                let indexes = self.all.values_mut().filter(|it| it.database == database);
                indexes.for_each(|it| _ = it.backfills.insert(range, 0));
            }
        }
    }

    /// Forgets a range whose keys have changed without the commit hook, or have left the worker.
    pub fn reset(&mut self, range: RangeId) {
        if self.enrolled.contains(usize::from(range.0)) {
            self.enrolled.remove(usize::from(range.0));
        }
        self.may_lack_ranges = true;
        self.has_garbage |= self.is_active();
        for it in self.all.values_mut() {
            it.index.remove_partition(range.0.into());
            it.backfills.remove(&range);
        }
    }

    /// Queues the keys of a write. A write that changes elements also changes the key of their collection.
    #[inline(never)]
    pub fn note_write(&mut self, range: RangeId, write: WriteRef<'_>) {
        let database = self.database_of(range);
        for change in write.changes().filter(|change| !change.is_element()) {
            if matches!(change, ChangeRef::Delete(_)) && planted::is(Bug::DeletionNotIndexed) {
                continue;
            }
            for it in self.all.values_mut().filter(|it| it.database == database) {
                match change.key() {
                    Some(key) if it.index.definition().covers(key) => {
                        self.queued += usize::from(it.queue.insert((range, Bytes::copy_from_slice(key))));
                    }
                    Some(_) => {}
                    None => {
                        it.index.remove_partition(range.0.into());
                        self.has_garbage = true;
                    }
                }
            }
        }
    }

    /// Whether any index covers a key of this range.
    pub fn covers(&self, range: RangeId, key: &[u8]) -> bool {
        self.all.values().any(|it| it.database == self.database_of(range) && it.index.definition().covers(key))
    }

    /// Indexes the queued keys, as far as the budget goes.
    pub fn drain(&mut self, keyspace_of: KeyspaceOf<'_, '_>, wall_ms: u64, budget: &mut Budget) {
        for it in self.all.values_mut() {
            while !budget.is_spent()
                && let Some((range, key)) = it.queue.pop_first()
            {
                self.queued -= 1;
                it.update(range, keyspace_of(range), &key, wall_ms, budget);
            }
        }
    }

    /// Indexes the hashes again that have lost a field by now. Returns whether none is left.
    pub fn refresh(&mut self, id: u64, keyspace_of: KeyspaceOf<'_, '_>, wall_ms: u64, budget: &mut Budget) -> bool {
        let Some(it) = self.all.get_mut(&id) else { return true };
        while let Some((partition, key)) = it.index.next_outdated(wall_ms) {
            if budget.is_spent() {
                return false;
            }
            let range = RangeId(partition as u16);
            it.update(range, keyspace_of(range), &key, wall_ms, budget);
        }
        true
    }

    /// Continues the backfills that one query needs. Returns whether they are complete.
    pub fn backfill_ranges(
        &mut self,
        (id, ranges): (u64, &[RangeId]),
        keyspace_of: KeyspaceOf<'_, '_>,
        wall_ms: u64,
        budget: &mut Budget,
    ) -> bool {
        let Some(it) = self.all.get_mut(&id).filter(|it| !it.backfills.is_empty()) else { return true };
        ranges.iter().all(|range| it.backfill(*range, keyspace_of(*range), wall_ms, budget))
    }

    /// Frees what was dropped, and continues all backfills.
    pub fn work_in_background(&mut self, keyspace_of: KeyspaceOf<'_, '_>, wall_ms: u64, budget: &mut Budget) {
        if self.has_garbage && !budget.is_spent() {
            self.dropped.retain_mut(|index| budget.is_spent() || !index.reclaim(budget));
            self.has_garbage = !self.dropped.is_empty() || !self.all.values_mut().all(|it| it.index.reclaim(budget));
        }
        for it in self.all.values_mut() {
            while let Some(&range) = it.backfills.keys().next()
                && it.backfill(range, keyspace_of(range), wall_ms, budget)
            {}
        }
    }
}

impl WorkerIndex {
    pub fn database(&self) -> Database {
        self.database
    }

    /// Whether the backfill of an enrolled range is complete.
    pub fn has_backfilled(&self, range: RangeId) -> bool {
        !self.backfills.contains_key(&range)
    }

    fn update(&mut self, range: RangeId, keyspace: Option<&Keyspace>, key: &[u8], wall_ms: u64, budget: &mut Budget) {
        let key_type = self.index.definition().key_type();
        match keyspace.and_then(|keyspace| StoredDocument::read(keyspace, key, key_type, wall_ms)) {
            Some(document) => self.index.upsert(range.0.into(), key, &document, budget),
            None => self.index.remove(range.0.into(), key, budget),
        }
    }

    /// Returns whether the range is complete.
    fn backfill(&mut self, range: RangeId, keyspace: Option<&Keyspace>, wall_ms: u64, budget: &mut Budget) -> bool {
        while let Some(&cursor) = self.backfills.get(&range) {
            if budget.is_spent() || sites::fires(Site::SmallChunk) {
                return false;
            }
            budget.spend(PAGE_WORK);
            let page = keyspace.map(|keyspace| keyspace.scan(cursor, PAGE_KEYS));
            for entry in page.iter().flat_map(|page| &page.entries) {
                if entry.is_collection() && self.index.definition().covers(entry.key()) {
                    self.update(range, keyspace, entry.key(), wall_ms, budget);
                }
            }
            match page.and_then(|page| page.next) {
                Some(next) => self.backfills.insert(range, next),
                None => self.backfills.remove(&range),
            };
        }
        true
    }
}
