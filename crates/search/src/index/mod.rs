//! The index of one definition on one worker.

mod block;
mod bounds;
mod candidates;
mod coverage;
mod postings;
mod vectors;
mod walk;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use roaring::RoaringBitmap;

pub(crate) use block::{Block, Slot};
pub(crate) use bounds::{Bounder, ScoreBound};
pub(crate) use candidates::Gathering;
pub(crate) use coverage::Coverage;
use postings::{Posting, Postings};
pub(crate) use walk::{Batch, Walk};

use crate::budget::Budget;
use crate::definition::{Definition, IndexStatistics};
use crate::document::Document;
use crate::offsets::BLOCK_IDS;
use crate::record::term::{self, Kind};
use crate::record::{Analysis, Expiry, Record, analyze, digest};
use crate::vector::{CellSizes, Cells};

/// Bytes of a key's entry in its partition, with the count of its references.
const KEY_BYTES: usize = 100;
/// The units of a [`Budget`] for adding or removing one term of one document.
const POSTING_WORK: usize = 600;

/// A set of partitions, as a bitmap. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(Arc<[u64]>);

impl Partitions {
    fn contains(&self, partition: u32) -> bool {
        self.0.get(partition as usize / 64).is_some_and(|word| word >> (partition % 64) & 1 == 1)
    }
}

impl FromIterator<u32> for Partitions {
    fn from_iter<I: IntoIterator<Item = u32>>(partitions: I) -> Self {
        let mut words = Vec::new();
        for partition in partitions {
            let position = partition as usize / 64;
            words.resize(words.len().max(position + 1), 0);
            words[position] |= 1 << (partition % 64);
        }
        Self(words.into())
    }
}

#[derive(Debug, Default)]
struct Partition {
    /// `None` once the partition has been removed.
    number: Option<u32>,
    /// The id of each key, or `None` if its document does not fit.
    keys: BTreeMap<Bytes, Option<u32>>,
    documents: u64,
    words: u64,
    records: u64,
    failures: u64,
    last_failure: Option<(Bytes, String)>,
}

/// The documents that one worker has for one [`Definition`], in all its partitions.
///
/// Writing or removing a document takes time in proportion to the document, whatever the size of
/// the index. Dropping a large index takes long, so [`clear`](Self::clear) and
/// [`reclaim`](Self::reclaim) it first.
#[derive(Debug)]
pub struct Index {
    definition: Arc<Definition>,
    /// Counts the writes, so that a running query can tell which documents have changed.
    version: u64,
    /// The position in `partitions` of each partition that has not been removed.
    handles: BTreeMap<u32, u32>,
    partitions: Vec<Partition>,
    /// The handles of removed partitions that still have keys.
    removed: Vec<u32>,
    free_handles: Vec<u32>,
    blocks: Vec<Block>,
    /// All ids below this one are used or in `free_ids`.
    next_id: u32,
    free_ids: RoaringBitmap,
    postings: Postings,
    /// The documents that have a field with an expiry. Every query asks for those that are outdated.
    with_expiring_fields: usize,
    document_bytes: usize,
    column_bytes: usize,
    /// By the position of the field. None is empty.
    cells: BTreeMap<usize, Cells>,
    cell_sizes: CellSizes,
}

impl Index {
    /// An empty index.
    pub fn new(definition: Arc<Definition>) -> Self {
        Self::with_cell_sizes(definition, CellSizes::default())
    }

    /// Like [`Index::new`], with another size of the cells of its vector fields.
    pub fn with_cell_sizes(definition: Arc<Definition>, cell_sizes: CellSizes) -> Self {
        Self {
            definition,
            version: 0,
            handles: BTreeMap::new(),
            partitions: Vec::new(),
            removed: Vec::new(),
            free_handles: Vec::new(),
            blocks: Vec::new(),
            next_id: 0,
            free_ids: RoaringBitmap::new(),
            postings: Postings::default(),
            with_expiring_fields: 0,
            document_bytes: 0,
            column_bytes: 0,
            cells: BTreeMap::new(),
            cell_sizes,
        }
    }

    /// What the index was made for.
    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Indexes the current document of a key, in place of any earlier one, and spends the work from
    /// `budget`. A document that does not fit the schema is left out, and counted as a failure.
    pub fn upsert(&mut self, partition: u32, key: &[u8], document: &dyn Document, budget: &mut Budget) {
        let digest = digest(&self.definition, document, budget);
        if let Some(id) = self.id_of(partition, key)
            && digest.is_some()
            && self.slot(id).is_some_and(|slot| slot.digest == digest)
        {
            return self.renew(id, Expiry::of(document), budget);
        }
        let Some(outcome) = analyze(&self.definition, key, document).transpose() else {
            return self.remove(partition, key, budget);
        };
        let handle = self.handle(partition);
        self.version += 1;
        let known = self.partitions[handle as usize].keys.get_key_value(key).map(|(key, id)| (key.clone(), *id));
        let (key, old_id) = match known {
            Some((key, Some(id))) => (key, Some(id)),
            Some((key, None)) => {
                self.partitions[handle as usize].forget_failure();
                (key, None)
            }
            None => {
                self.document_bytes += KEY_BYTES + key.len();
                (Bytes::copy_from_slice(key), None)
            }
        };
        let id = match outcome {
            Ok(analysis) => Some(self.write(handle, key.clone(), old_id, analysis, digest, budget)),
            Err(error) => {
                // How far the analysis got is not known.
                budget.spend(50_000);
                if let Some(id) = old_id {
                    self.erase(id, budget);
                }
                let partition = &mut self.partitions[handle as usize];
                partition.failures += 1;
                partition.last_failure = Some((key.clone(), error.to_string()));
                None
            }
        };
        if id.is_none() || id != old_id {
            self.partitions[handle as usize].keys.insert(key, id);
        }
    }

    /// Forgets a key, if the index has it.
    pub fn remove(&mut self, partition: u32, key: &[u8], budget: &mut Budget) {
        budget.spend(200);
        if let Some(&handle) = self.handles.get(&partition)
            && let Some(entry) = self.partitions[handle as usize].keys.remove_entry(key)
        {
            self.release(handle, entry, budget);
        }
    }

    /// Hides all documents of a partition at once. The partition can be filled again right away.
    /// [`reclaim`](Self::reclaim) frees the memory.
    pub fn remove_partition(&mut self, partition: u32) {
        if let Some(handle) = self.handles.remove(&partition) {
            self.partitions[handle as usize].number = None;
            self.removed.push(handle);
        }
    }

    /// Removes all partitions.
    pub fn clear(&mut self) {
        while let Some((&partition, _)) = self.handles.first_key_value() {
            self.remove_partition(partition);
        }
    }

    /// Frees documents of removed partitions. Returns true once none is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        while let Some(&handle) = self.removed.last() {
            if let Some(entry) = self.partitions[handle as usize].keys.pop_last() {
                self.release(handle, entry, budget);
            } else {
                self.removed.pop();
                self.free_handles.push(handle);
            }
            if budget.is_spent() {
                break;
            }
        }
        self.removed.is_empty()
    }

    /// The partition and the key of a hash that has lost a field by `now` since it was indexed.
    /// Before a slice of a query, the server upserts or removes such keys until there are none.
    pub fn next_outdated(&self, now: u64) -> Option<(u32, Bytes)> {
        if self.with_expiring_fields == 0 {
            return None;
        }
        let end = term::after(Kind::FieldExpiry.instant(now));
        let outdated = self.postings.range(Bound::Included(&Kind::FieldExpiry.instant(0)), &end);
        outdated.map(|(_, posting)| posting).find_map(|posting| {
            let live = |id| {
                let handle = self.block(id).summary(id as u8).handle;
                Some((self.partitions[handle as usize].number?, self.slot(id)?.key.clone()))
            };
            match posting {
                Posting::One { id, .. } => live(*id),
                Posting::Many(bitmaps) => bitmaps.ids.iter().find_map(live),
            }
        })
    }

    /// Bytes of memory, including those of removed partitions that are not reclaimed yet. It is an
    /// estimate that costs nothing to read, and is 0 for an index without keys.
    pub fn memory(&self) -> usize {
        self.document_bytes + self.vector_bytes() + self.postings.bytes()
    }

    /// The counts of these partitions, and the terms and the memory of the whole index.
    pub fn statistics(&self, partitions: &Partitions) -> IndexStatistics {
        let mut statistics = IndexStatistics {
            terms: self.postings.len() as u64,
            posting_bytes: self.postings.bytes() as u64,
            vector_bytes: self.vector_bytes() as u64,
            document_bytes: self.document_bytes as u64,
            ..IndexStatistics::default()
        };
        for partition in self.chosen(partitions) {
            statistics.documents += partition.documents;
            statistics.records += partition.records;
            statistics.failures += partition.failures;
            if partition.last_failure > statistics.last_failure {
                statistics.last_failure.clone_from(&partition.last_failure);
            }
        }
        statistics
    }

    fn chosen(&self, partitions: &Partitions) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(|partition| partition.number.is_some_and(|number| partitions.contains(number)))
    }

    /// The documents of these partitions and the sum of their lengths, expired or not.
    pub(crate) fn totals(&self, partitions: &Partitions) -> (u64, u64) {
        self.chosen(partitions).fold((0, 0), |sums, partition| (sums.0 + partition.documents, sums.1 + partition.words))
    }

    /// The documents of all partitions, including the removed ones.
    fn len(&self) -> u64 {
        u64::from(self.next_id) - self.free_ids.len()
    }

    /// The block of an id that has been in use.
    pub(crate) fn block(&self, id: u32) -> &Block {
        &self.blocks[(id / BLOCK_IDS) as usize]
    }

    pub(crate) fn slot(&self, id: u32) -> Option<&Slot> {
        self.blocks.get((id / BLOCK_IDS) as usize)?.slot(id as u8)
    }

    pub(crate) fn id_of(&self, partition: u32, key: &[u8]) -> Option<u32> {
        *self.partitions[*self.handles.get(&partition)? as usize].keys.get(key)?
    }

    /// The partition of a document, if it is one of these.
    pub(crate) fn partition_among(&self, block: &Block, offset: u8, partitions: &Partitions) -> Option<u32> {
        self.partitions[block.summary(offset).handle as usize].number.filter(|number| partitions.contains(*number))
    }

    /// Notes a write that has changed at most the expiry of what the index has of a document.
    fn renew(&mut self, id: u32, expiry: Expiry, budget: &mut Budget) {
        self.version += 1;
        let former = self.blocks[(id / BLOCK_IDS) as usize].renew(id as u8, expiry, self.version);
        self.repost_expiry(id, Some(former), Some(expiry), budget);
    }

    fn handle(&mut self, partition: u32) -> u32 {
        *self.handles.entry(partition).or_insert_with(|| {
            let handle = self.free_handles.pop().unwrap_or_else(|| {
                self.partitions.push(Partition::default());
                self.partitions.len() as u32 - 1
            });
            self.partitions[handle as usize].number = Some(partition);
            handle
        })
    }

    /// Stores a document under its old id, or under a new one, which it returns.
    fn write(
        &mut self,
        handle: u32,
        key: Bytes,
        old_id: Option<u32>,
        analysis: Analysis,
        digest: Option<NonZeroU64>,
        budget: &mut Budget,
    ) -> u32 {
        budget.spend(analysis.work());
        let Analysis { record, vectors, .. } = analysis;
        let old = old_id.map(|id| self.take_slot(id, budget));
        let id = old_id.unwrap_or_else(|| self.new_id());
        self.repost(id, old.as_ref().map(|slot| &slot.record), Some(&record), budget);

        let partition = &mut self.partitions[handle as usize];
        partition.documents += 1;
        partition.words += u64::from(record.words);
        partition.records += record.len() as u64;
        self.document_bytes += record.size();
        let created = old.map_or(self.version, |slot| slot.created);
        let slot = Slot { key, record, digest, created, changed: self.version };
        self.edit_block(id, |block| block.put(id as u8, handle, slot));
        for (field, vector) in vectors {
            self.add_vector(id, field, &vector, budget);
        }
        id
    }

    /// The lowest free id, which keeps the blocks full.
    fn new_id(&mut self) -> u32 {
        if let Some(id) = self.free_ids.min() {
            self.free_ids.remove(id);
            return id;
        }
        if self.next_id.is_multiple_of(BLOCK_IDS) {
            self.blocks.push(Block::default());
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Frees what belongs to a key that has left its partition.
    fn release(&mut self, handle: u32, (key, id): (Bytes, Option<u32>), budget: &mut Budget) {
        self.document_bytes -= KEY_BYTES + key.len();
        budget.spend(500);
        match id {
            Some(id) => self.erase(id, budget),
            None => self.partitions[handle as usize].forget_failure(),
        }
    }

    fn erase(&mut self, id: u32, budget: &mut Budget) {
        let slot = self.take_slot(id, budget);
        self.repost(id, Some(&slot.record), None, budget);
        self.free_ids.insert(id);
    }

    fn take_slot(&mut self, id: u32, budget: &mut Budget) -> Slot {
        self.remove_vectors(id, budget);
        let (handle, slot) = self.edit_block(id, |block| block.take(id as u8));
        let partition = &mut self.partitions[handle as usize];
        partition.documents -= 1;
        partition.words -= u64::from(slot.record.words);
        partition.records -= slot.record.len() as u64;
        self.document_bytes -= slot.record.size();
        slot
    }

    /// Changes the block of an id, and accounts for the memory of its slots.
    fn edit_block<T>(&mut self, id: u32, edit: impl FnOnce(&mut Block) -> T) -> T {
        let block = &mut self.blocks[(id / BLOCK_IDS) as usize];
        self.document_bytes -= block.slot_bytes();
        let result = edit(block);
        self.document_bytes += block.slot_bytes();
        result
    }

    fn repost_expiry(&mut self, id: u32, old: Option<Expiry>, new: Option<Expiry>, budget: &mut Budget) {
        if old == new {
            return;
        }
        for term in old.into_iter().flat_map(Expiry::terms) {
            self.postings.remove(&term, id, false);
            self.with_expiring_fields -= usize::from(Kind::FieldExpiry.is_kind_of(&term));
            budget.spend(POSTING_WORK);
        }
        for term in new.into_iter().flat_map(Expiry::terms) {
            self.postings.insert(&term, id, false);
            self.with_expiring_fields += usize::from(Kind::FieldExpiry.is_kind_of(&term));
            budget.spend(POSTING_WORK);
        }
    }

    /// Updates the postings of the terms that only one of the two records has.
    fn repost(&mut self, id: u32, old: Option<&Record>, new: Option<&Record>, budget: &mut Budget) {
        self.repost_expiry(id, old.map(|record| record.expiry), new.map(|record| record.expiry), budget);
        let mut old = postings_of(old).peekable();
        for (term, is_repeated) in postings_of(new) {
            while let Some((gone, was_repeated)) = old.next_if(|old| old.0 <= term && *old != (term, is_repeated)) {
                self.postings.remove(gone, id, was_repeated);
                budget.spend(POSTING_WORK);
            }
            if old.next_if_eq(&(term, is_repeated)).is_none() {
                self.postings.insert(term, id, is_repeated);
                budget.spend(POSTING_WORK);
            }
        }
        for (gone, was_repeated) in old {
            self.postings.remove(gone, id, was_repeated);
            budget.spend(POSTING_WORK);
        }
    }
}

/// The posted terms of a record, each with whether it is repeated.
fn postings_of(record: Option<&Record>) -> impl Iterator<Item = (&[u8], bool)> {
    record.into_iter().flat_map(Record::posted_terms).map(|(term, count)| (term, count > 1))
}

impl Partition {
    fn forget_failure(&mut self) {
        self.failures -= 1;
        if self.failures == 0 {
            self.last_failure = None;
        }
    }
}
