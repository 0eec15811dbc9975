//! A worker's search indexes, which cover all its replicas (guard Q1 in docs/internals/protocol.md).
//!
//! An index is a function of the keyspace, and is neither replicated nor archived. The commit hook only queues the keys that an index
//! covers. The store indexes them in slices, and then *backfills*: it goes through the keys that a range had before the index knew it.
//!
//! A range that a long script has borrowed cannot be read. Its queued keys and its backfill wait until it is back, and the indexes
//! keep its documents as they were before the script.

mod prefixes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use fixedbitset::FixedBitSet;
use keyval_dictionary::Dictionary;
use keyval_engine::documents::{StoredDocument, is_valid_path};
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::ChangeRef;
use keyval_messages::writes::WriteRef;
use keyval_search::{Budget, CellSizes, Index};
use keyval_types::{Database, RangeId};

use self::prefixes::Prefixes;
use super::RangeRef;

/// A backfill lists this many keys at a time.
const PAGE_KEYS: usize = 8;
/// The units of a [`Budget`] for looking at a page of keys.
const PAGE_WORK: usize = 1_000;

/// The keys of a worker at one instant.
#[derive(Clone, Copy)]
pub(crate) struct WorkerKeys<'a, 'k> {
    /// Finds a range, if the worker has a replica.
    pub replica_of: &'a dyn Fn(RangeId) -> Option<RangeRef<'k>>,
    pub wall_ms: u64,
}

impl WorkerKeys<'_, '_> {
    pub fn is_lent(&self, range: RangeId) -> bool {
        (self.replica_of)(range).is_some_and(|replica| replica.data.is_lent())
    }
}

/// The id of an index, and a key in a range that it has yet to read.
type Change = (u64, RangeId, Bytes);

#[derive(Debug, Default)]
pub(crate) struct Indexes {
    /// That of the adopted definitions. Later indexes have greater ids.
    revision: u64,
    sharded_ranges: usize,
    /// By id.
    all: BTreeMap<u64, WorkerIndex>,
    /// By the number of the database.
    prefixes: [Prefixes; Database::COUNT],
    /// The memory of `all`.
    bytes: usize,
    /// The keys that were written since they were last indexed.
    queue: BTreeSet<Change>,
    /// Those that have left the queue because a script has their range.
    deferred: BTreeSet<Change>,
    backfills: BTreeMap<RangeId, Backfill>,
    /// The dropped indexes that are still to be freed.
    dropped: Vec<Index>,
    /// Whether an index may have removed ranges that are still to be freed.
    has_garbage: bool,
    /// The ranges that all indexes of their database have indexed or will backfill.
    enrolled: FixedBitSet,
    /// Whether the worker may have a replica that is not enrolled.
    pub may_lack_ranges: bool,
    /// Whether writes to indexed keys must wait until the queue is shorter.
    pub holds_writes: bool,
    /// For the indexes that are created from now on.
    pub cell_sizes: CellSizes,
}

#[derive(Debug)]
pub(crate) struct WorkerIndex {
    pub database: Database,
    pub index: Index,
}

/// One pass through the keys of a range, for all indexes that lack them.
#[derive(Debug, Default)]
struct Backfill {
    /// The indexes up to this id have the range already.
    complete_through: u64,
    /// The pass is for the later ones up to this id. Newer ones need another. None before it begins.
    filling_through: Option<u64>,
    /// Where the scan goes on. None at its end.
    cursor: Option<u64>,
    /// The keys of the last page that are still to be indexed, each after the id of its index.
    listed: Vec<(u64, Bytes)>,
}

/// A copy builds its indexes anew.
impl Clone for Indexes {
    fn clone(&self) -> Self {
        Self { cell_sizes: self.cell_sizes, ..Self::default() }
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
        self.queue.len()
    }

    /// Whether there is anything to index or to free.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.has_garbage
            || self.is_active() && (self.queued() > 0 || self.may_lack_ranges || !self.backfills.is_empty())
    }

    /// Whether a range that is new to the worker may have keys that no index has read.
    pub fn lacks_new_ranges(&self) -> bool {
        self.is_active() && (self.may_lack_ranges || self.backfills.values().any(|it| it.complete_through == 0))
    }

    pub fn get(&self, id: u64) -> Option<&WorkerIndex> {
        self.all.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &WorkerIndex> {
        self.all.values()
    }

    /// The memory of the indexes that are in use.
    pub fn memory(&self) -> usize {
        self.bytes
    }

    /// Creates and drops indexes to match a dictionary.
    pub fn adopt(&mut self, dictionary: &Dictionary) {
        self.may_lack_ranges = true;
        self.sharded_ranges = dictionary.sharded_ranges();
        let definitions = dictionary.indexes();
        let former_revision = std::mem::replace(&mut self.revision, definitions.revision());
        if former_revision == self.revision {
            return;
        }
        let mut old = std::mem::take(&mut self.all);
        let mut has_new_index = [false; Database::COUNT];
        for (database, stored) in definitions.iter() {
            if let Some(index) = old.remove(&stored.id) {
                self.all.insert(stored.id, index);
                continue;
            }
            // Every node can read a definition that the feature level allows. Queries fail on a damaged one.
            let Ok(definition) = keyval_search::Definition::parse(&stored.arguments, &is_valid_path) else { continue };
            self.prefixes[database.number()].add(stored.id, definition.prefixes());
            let index = Index::with_cell_sizes(Arc::new(definition), self.cell_sizes);
            self.all.insert(stored.id, WorkerIndex { database, index });
            has_new_index[database.number()] = true;
        }
        if has_new_index.contains(&true) {
            for range in self.enrolled.ones().map(|range| RangeId(range as u16)) {
                if has_new_index[self.database_of(range).number()] {
                    let backfill = Backfill { complete_through: former_revision, ..Backfill::default() };
                    self.backfills.entry(range).or_insert(backfill);
                }
            }
        }
        if !old.is_empty() {
            self.drop_indexes(old);
        }
    }

    fn drop_indexes(&mut self, indexes: BTreeMap<u64, WorkerIndex>) {
        self.queue.retain(|(id, ..)| !indexes.contains_key(id));
        for (id, WorkerIndex { database, mut index }) in indexes {
            self.prefixes[database.number()].remove(id, index.definition().prefixes());
            self.bytes -= index.memory();
            index.clear();
            self.dropped.push(index);
        }
        let mut backfills = std::mem::take(&mut self.backfills);
        backfills.retain(|range, _| !self.prefixes_of(*range).is_empty());
        self.backfills = backfills;
        self.has_garbage = true;
        self.holds_writes &= self.is_active();
    }

    fn database_of(&self, range: RangeId) -> Database {
        range.pinned_database(self.sharded_ranges).unwrap_or_default()
    }

    fn prefixes_of(&self, range: RangeId) -> &Prefixes {
        &self.prefixes[self.database_of(range).number()]
    }

    /// Has the indexes backfill those of the worker's ranges that they do not know.
    pub fn enroll(&mut self, ranges: impl Iterator<Item = RangeId>) {
        for range in ranges {
            self.enrolled.grow(usize::from(range.0) + 1);
            if !self.enrolled.put(usize::from(range.0)) && !self.prefixes_of(range).is_empty() {
                self.backfills.insert(range, Backfill::default());
            }
        }
    }

    pub fn has_enrolled(&self, ranges: &FixedBitSet) -> bool {
        ranges.is_subset(&self.enrolled)
    }

    /// Forgets a range whose keys have changed without the commit hook, or have left the worker.
    pub fn reset(&mut self, range: RangeId) {
        if self.enrolled.contains(usize::from(range.0)) {
            self.enrolled.remove(usize::from(range.0));
        }
        self.may_lack_ranges = true;
        self.backfills.remove(&range);
        self.remove_documents(range);
    }

    fn remove_documents(&mut self, range: RangeId) {
        self.has_garbage |= self.is_active();
        self.all.values_mut().for_each(|it| it.index.remove_partition(range.0.into()));
    }

    /// Queues the keys of a write. A write that changes elements also changes the key of their collection.
    #[inline(never)]
    pub fn note_write(&mut self, range: RangeId, write: WriteRef<'_>) {
        let database = self.database_of(range).number();
        for change in write.changes().filter(|change| !change.is_element()) {
            if matches!(change, ChangeRef::Delete(_)) && planted::is(Bug::DeletionNotIndexed) {
                continue;
            }
            match change.key() {
                Some(key) => {
                    let ids = self.prefixes[database].covering(key);
                    self.queue.extend(ids.map(|id| (id, range, Bytes::copy_from_slice(key))));
                }
                None => self.remove_documents(range),
            }
        }
    }

    /// Whether any index covers a key of this range.
    pub fn covers(&self, range: RangeId, key: &[u8]) -> bool {
        self.prefixes_of(range).covering(key).next().is_some()
    }

    /// Indexes the queued keys, as far as the budget goes.
    pub fn drain(&mut self, keys: WorkerKeys<'_, '_>, budget: &mut Budget) {
        while !budget.is_spent()
            && let Some((id, range, key)) = self.queue.pop_first()
        {
            if keys.is_lent(range) {
                self.deferred.insert((id, range, key));
            } else {
                self.update(id, range, &key, keys, budget);
            }
        }
    }

    /// Queues the keys again that have waited for a script, because one has ended.
    pub fn resume_deferred(&mut self) {
        let deferred = std::mem::take(&mut self.deferred);
        self.queue.extend(deferred.into_iter().filter(|(id, ..)| self.all.contains_key(id)));
    }

    /// Indexes the hashes again that have lost a field by now. Returns the range of one that is left, if any.
    pub fn refresh(&mut self, id: u64, keys: WorkerKeys<'_, '_>, budget: &mut Budget) -> Option<RangeId> {
        loop {
            let (partition, key) = self.all.get(&id)?.index.next_outdated(keys.wall_ms)?;
            let range = RangeId(partition as u16);
            if budget.is_spent() || keys.is_lent(range) {
                return Some(range);
            }
            self.update(id, range, &key, keys, budget);
        }
    }

    /// Those of some enrolled ranges whose backfill of an index is not complete.
    pub fn unfilled(&self, id: u64, ranges: &FixedBitSet) -> impl Iterator<Item = RangeId> {
        let lacking = self.backfills.iter().filter(move |(_, backfill)| backfill.complete_through < id);
        lacking.map(|(range, _)| *range).filter(|range| ranges.contains(usize::from(range.0)))
    }

    /// Those of some enrolled ranges in which an index lacks keys although the queue is empty.
    pub fn lagging(&self, id: u64, ranges: &FixedBitSet) -> BTreeSet<RangeId> {
        let deferred =
            self.deferred.iter().filter(|(index, range, _)| *index == id && ranges.contains(usize::from(range.0)));
        deferred.map(|(_, range, _)| *range).chain(self.unfilled(id, ranges)).collect()
    }

    /// Frees what was dropped, and continues all backfills.
    pub fn work_in_background(&mut self, keys: WorkerKeys<'_, '_>, budget: &mut Budget) {
        if self.has_garbage && !budget.is_spent() {
            self.dropped.retain_mut(|index| budget.is_spent() || !index.reclaim(budget));
            self.has_garbage = !self.dropped.is_empty()
                || !self.all.values_mut().all(|it| {
                    self.bytes -= it.index.memory();
                    let is_done = it.index.reclaim(budget);
                    self.bytes += it.index.memory();
                    is_done
                });
        }
        let mut first = RangeId(0);
        while !budget.is_spent()
            && let Some(range) = self.backfills.range(first..).map(|(range, _)| *range).find(|it| !keys.is_lent(*it))
        {
            self.backfill(range, keys, budget);
            first = range;
        }
    }

    /// Continues the backfill of a range that no script has, until it or the budget ends.
    pub fn backfill(&mut self, range: RangeId, keys: WorkerKeys<'_, '_>, budget: &mut Budget) {
        let Some(mut backfill) = self.backfills.remove(&range) else { return };
        while !budget.is_spent() {
            if let Some((id, key)) = backfill.listed.pop() {
                self.update(id, range, &key, keys, budget);
            } else if let (Some(through), Some(cursor)) = (backfill.filling_through, backfill.cursor) {
                if sites::fires(Site::SmallChunk) {
                    budget.spend(budget.left() as usize);
                    break;
                }
                budget.spend(PAGE_WORK);
                let page = (keys.replica_of)(range).map(|replica| replica.keyspace().scan(cursor, PAGE_KEYS));
                for entry in page.iter().flat_map(|page| &page.entries).filter(|entry| entry.is_collection()) {
                    let ids = self.prefixes_of(range).covering(entry.key());
                    let lacking = ids.filter(|id| backfill.complete_through < *id && *id <= through);
                    backfill.listed.extend(lacking.map(|id| (id, Bytes::copy_from_slice(entry.key()))));
                }
                backfill.cursor = page.and_then(|page| page.next);
            } else {
                let complete_through = backfill.filling_through.unwrap_or(backfill.complete_through);
                let database = self.database_of(range);
                if self.all.range(complete_through + 1..).all(|(_, it)| it.database != database) {
                    return;
                }
                backfill =
                    Backfill { complete_through, filling_through: Some(self.revision), cursor: Some(0), ..backfill };
            }
        }
        self.backfills.insert(range, backfill);
    }

    fn update(&mut self, id: u64, range: RangeId, key: &[u8], keys: WorkerKeys<'_, '_>, budget: &mut Budget) {
        let Some(WorkerIndex { index, .. }) = self.all.get_mut(&id) else { return };
        let key_type = index.definition().key_type();
        let replica = (keys.replica_of)(range);
        self.bytes -= index.memory();
        match replica.and_then(|replica| StoredDocument::read(replica.keyspace(), key, key_type, keys.wall_ms)) {
            Some(document) => index.upsert(range.0.into(), key, &document, budget),
            None => index.remove(range.0.into(), key, budget),
        }
        self.bytes += index.memory();
    }
}
