//! The large collections of one range, by id.
//!
//! Headers and elements arrive in any order. A collection that no header refers to is an *orphan*: its key was deleted or overwritten,
//! or a copy in progress does not have the key yet, or a transaction has staged it. Only the head can tell which, so only the head
//! removes an orphan, in an ordinary write: it drops the collection, or else deletes each element. It also deletes the elements that
//! tombstones hide (`hiding`), and they count as orphans.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, DataRef};
use keyval_messages::collections::Serial;
use smallvec::SmallVec;

use super::hiding::deletion;
use super::large::Large;
use super::tree::Tombstone;
use super::{CollectionId, Element, KeyedElement, Kind};
use crate::keyspace::{Amount, Mover};
use compression::CompressedCollections;
pub(in crate::keyspace) use compression::LeafCursor;

mod compression;

#[derive(Clone, Debug, Default)]
pub(in crate::keyspace) struct LargeTable {
    collections: BTreeMap<CollectionId, Box<Owned>>,
    orphans: BTreeSet<CollectionId>,
    /// The collections that have a key and tombstones.
    with_tombstones: BTreeSet<CollectionId>,
    /// The hashes that belong to a key and have expiring fields, sorted by their earliest field expiry.
    by_expiry: BTreeSet<(u64, CollectionId)>,
    /// The earliest expiry in `by_expiry`, cached because every command checks it.
    next_expiry: Option<u64>,
    live: Usage,
    orphaned: Usage,
    /// The size of the records of cross-range transactions. They belong to no key, but must not be swept as garbage.
    ledger: Usage,
    /// The sequence numbers of the first and the last write since the table stopped being empty. None until one is noted.
    writes: Option<(u64, u64)>,
    /// Empty tables of transaction records, kept for reuse. Most hold one record at a time, so
    /// without reuse each transaction would allocate them again.
    emptied: Vec<(CollectionId, Box<Owned>)>,
    compressed: Option<Box<CompressedCollections>>,
}

#[derive(Clone, Debug)]
struct Owned {
    large: Large,
    /// The keys whose headers refer to the collection. There are two for a moment during a rename.
    keys: SmallVec<[Box<[u8]>; 1]>,
    /// The write by which the collection had its key. Zero if that was before the table's first noted write.
    bound_by: u64,
}

/// The next leaf to relocate.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keyspace) struct ElementCursor {
    /// None before the first collection.
    id: Option<CollectionId>,
    tree: usize,
    rank: usize,
}

/// The total size of a group of collections: their elements, data bytes and memory.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::keyspace) struct Usage {
    pub elements: usize,
    pub data_bytes: usize,
    pub memory: usize,
}

impl Usage {
    #[inline]
    fn add(&mut self, other: Self) {
        self.elements += other.elements;
        self.data_bytes += other.data_bytes;
        self.memory += other.memory;
    }

    #[inline]
    fn subtract(&mut self, other: Self) {
        self.elements -= other.elements;
        self.data_bytes -= other.data_bytes;
        self.memory -= other.memory;
    }
}

/// What one collection contributes to the totals and the indexes of the table.
#[derive(Clone, Copy, Default)]
struct Summary {
    /// Of all records, including the tombstones.
    usage: Usage,
    /// The part of `usage` that the sweep deletes.
    garbage: Usage,
    is_orphan: bool,
    /// False for an orphan.
    has_tombstones: bool,
    next_expiry: Option<u64>,
}

impl Default for Owned {
    fn default() -> Self {
        Self { large: Large::new(Kind::Hash), keys: SmallVec::new(), bound_by: 0 }
    }
}

impl Owned {
    #[inline]
    fn summary(&self) -> Summary {
        let large = &self.large;
        let tombstones = large.tombstones();
        let usage = Usage {
            elements: large.stored_len() + tombstones.subkeys().len(),
            data_bytes: large.data_bytes() + tombstones.subkey_bytes(),
            memory: large.memory() + tombstones.memory() + self.keys.iter().map(|key| key.len()).sum::<usize>(),
        };
        if self.keys.is_empty() {
            return Summary { usage, garbage: usage, is_orphan: true, ..Summary::default() };
        }
        let garbage = Usage {
            elements: usage.elements - large.len(),
            data_bytes: tombstones.subkey_bytes(),
            memory: large.hidden_memory() + tombstones.memory(),
        };
        let has_tombstones = large.has_tombstones();
        Summary { usage, garbage, is_orphan: false, has_tombstones, next_expiry: large.next_expiry() }
    }
}

impl LargeTable {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.collections.is_empty()
    }

    /// The total size of the large collections that a key refers to. Only its data bytes include
    /// hidden elements.
    #[inline]
    pub fn live(&self) -> Usage {
        self.live
    }

    /// The total size of the orphans: large collections that no key refers to, hidden elements and
    /// tombstones.
    #[inline]
    pub fn orphaned(&self) -> Usage {
        self.orphaned
    }

    #[inline]
    pub fn ledger(&self) -> Usage {
        self.ledger
    }

    /// The earliest expiry time among the fields of all hashes in this table.
    #[inline]
    pub fn next_expiry(&self) -> Option<u64> {
        self.next_expiry
    }

    #[inline]
    pub fn get(&self, id: CollectionId) -> Option<&Large> {
        self.collections.get(&id).map(|owned| self.lend(id, owned))
    }

    /// Whatever reads elements gets their collection here, so that its copies of leaves are released.
    #[inline(always)]
    fn lend<'a>(&self, id: CollectionId, owned: &'a Owned) -> &'a Large {
        if let Some(compressed) = &self.compressed {
            compressed.note_read(id, &owned.large);
        }
        &owned.large
    }

    /// A collection id that nothing in the range currently uses. It may have belonged to a collection that is now completely deleted.
    pub fn unused_id(&self, kind: Kind) -> CollectionId {
        let counts = |id: &CollectionId| !(planted::is(Bug::OrphanIdReused) && self.orphans.contains(id));
        CollectionId::after(self.collections.keys().copied().rfind(counts), kind)
    }

    /// The record with this key: an element, even if it is hidden, or a tombstone.
    pub fn record(&self, element_key: &[u8]) -> Option<Element<'_>> {
        let (id, subkey) = CollectionId::split(element_key)?;
        let large = self.get(id.collection())?;
        if !id.is_tombstones() {
            return large.get_stored(subkey);
        }
        let index = large.tombstones().find(Tombstone::decode(subkey)?).ok()?;
        Some(tombstone_record(&large.tombstones().subkeys()[index]))
    }

    pub fn put_element(&mut self, element_key: &[u8], value: DataRef<'_>, expires_ms: Option<u64>) {
        let Some((id, subkey)) = CollectionId::split(element_key) else { return };
        self.update(id.collection(), |owned| match id.is_tombstones() {
            true => owned.large.set_tombstone(subkey, true),
            false => owned.large.put(Element { subkey, value, expires_ms }),
        });
    }

    pub fn delete_element(&mut self, element_key: &[u8]) {
        let Some((id, subkey)) = CollectionId::split(element_key) else { return };
        self.update(id.collection(), |owned| match id.is_tombstones() {
            true => owned.large.set_tombstone(subkey, false),
            false => owned.large.remove(subkey),
        });
    }

    /// Removes all records with this serial number, and returns a table of them.
    pub fn split_off(&mut self, serial: Serial) -> Self {
        let ids: SmallVec<[CollectionId; 1]> =
            self.collections.range(CollectionId::with_serial(serial)).map(|(id, _)| *id).collect();
        let mut removed = Self::default();
        for id in ids {
            let mut large = Large::new(id.kind());
            self.update(id, |owned| std::mem::swap(&mut owned.large, &mut large));
            removed.insert(id, large);
        }
        removed
    }

    /// Replaces the records of a collection.
    pub fn insert(&mut self, id: CollectionId, large: Large) {
        if large.compressed_sizes().stored > 0 {
            self.compressed.get_or_insert_default();
        }
        self.update(id, |owned| owned.large = large);
    }

    /// Records that a key now refers to the large collection `new` instead of `old`. None stands for no large collection.
    pub fn change_owner(&mut self, key: &[u8], old: Option<CollectionId>, new: Option<CollectionId>) {
        if old == new {
            return;
        }
        if let Some(id) = old {
            self.update(id, |owned| owned.keys.retain(|owner| **owner != *key));
        }
        if let Some(id) = new {
            let bound_by = self.writes.map_or(0, |(_, last)| last + 1);
            self.update(id, |owned| {
                owned.keys.push(key.into());
                owned.bound_by = bound_by;
            });
        }
    }

    #[inline]
    pub fn note_write(&mut self, sequence: u64) {
        if !self.is_empty() {
            self.writes = Some((self.writes.map_or(sequence, |(first, _)| first), sequence));
        }
    }

    /// Whether a collection has a key, and is known to have had that key ever since this write.
    pub fn has_kept_its_key(&self, id: CollectionId, since: u64) -> bool {
        let owned = self.collections.get(&id).filter(|owned| !owned.keys.is_empty());
        owned.zip(self.writes).is_some_and(|(owned, (first, _))| owned.bound_by.max(first) <= since)
    }

    /// Moves the next leaves to new allocations. Returns whether the end is reached.
    pub fn relocate(&mut self, cursor: &mut ElementCursor, mover: &mut Mover) -> bool {
        while mover.has_budget() {
            let start = cursor.id.map_or(Bound::Unbounded, Bound::Included);
            let Some((&id, owned)) = self.collections.range_mut((start, Bound::Unbounded)).next() else { return true };
            if cursor.id != Some(id) {
                *cursor = ElementCursor { id: Some(id), tree: 0, rank: 0 };
            }
            if cursor.tree < Large::MAX_TREES {
                match owned.large.relocate_leaf(cursor.tree, cursor.rank, mover) {
                    Some(rank) => cursor.rank = rank,
                    None => *cursor = ElementCursor { tree: cursor.tree + 1, rank: 0, ..*cursor },
                }
                continue;
            }
            mover.boxed(owned);
            owned.keys.iter_mut().for_each(|key| mover.slice(key));
            let Some((&next, _)) = self.collections.range((Bound::Excluded(id), Bound::Unbounded)).next() else {
                return true;
            };
            *cursor = ElementCursor { id: Some(next), tree: 0, rank: 0 };
        }
        false
    }

    /// Changes a collection, which is created if it is missing and removed if it ends up with neither a key nor elements.
    #[inline]
    fn update(&mut self, id: CollectionId, change: impl FnOnce(&mut Owned)) {
        let mut before = Summary::default();
        let entry = self.collections.entry(id).and_modify(|owned| before = owned.summary());
        let owned = entry.or_insert_with(|| match self.emptied.iter().position(|(emptied, _)| *emptied == id) {
            Some(index) => self.emptied.swap_remove(index).1,
            None => Box::new(Owned { large: Large::new(id.kind()), keys: SmallVec::new(), bound_by: 0 }),
        });
        if let Some(compressed) = &mut self.compressed {
            compressed.sizes -= owned.large.compressed_sizes();
        }
        change(owned);
        if let Some(compressed) = &mut self.compressed {
            compressed.sizes += owned.large.compressed_sizes();
            compressed.note_read(id, &owned.large);
            self.compressed.take_if(|compressed| compressed.sizes.stored == 0);
        }
        let mut after = owned.summary();
        if after.is_orphan && after.usage.elements == 0 {
            let removed = self.collections.remove(&id).filter(|_| id.is_reserved() && id != CollectionId::RECEIPTS);
            self.emptied.extend(removed.map(|owned| (id, owned)));
            // Writes to an empty table are not noted.
            self.writes = self.writes.filter(|_| !self.collections.is_empty());
            after = Summary::default();
        }
        self.account(id, before, after);
    }

    #[inline]
    fn account(&mut self, id: CollectionId, before: Summary, after: Summary) {
        if id.is_reserved() {
            let total = if id == CollectionId::RECEIPTS { &mut self.orphaned } else { &mut self.ledger };
            total.subtract(before.usage);
            return total.add(after.usage);
        }
        self.live.add(before.garbage);
        self.live.subtract(before.usage);
        self.live.add(after.usage);
        self.live.subtract(after.garbage);
        self.orphaned.subtract(before.garbage);
        self.orphaned.add(after.garbage);
        update_membership(&mut self.orphans, id, before.is_orphan, after.is_orphan);
        update_membership(&mut self.with_tombstones, id, before.has_tombstones, after.has_tombstones);
        if before.next_expiry != after.next_expiry {
            if let Some(expiry) = before.next_expiry {
                self.by_expiry.remove(&(expiry, id));
            }
            self.by_expiry.extend(after.next_expiry.map(|expiry| (expiry, id)));
            self.next_expiry = self.by_expiry.first().map(|(expiry, _)| *expiry);
        }
    }

    /// The stored elements and the tombstones that follow an element key, which need not exist. The
    /// order is the same on every replica.
    pub fn elements_after<'a>(
        &'a self,
        element_key: Option<&[u8]>,
    ) -> impl Iterator<Item = (CollectionId, KeyedElement<'a>)> {
        let last = element_key.and_then(CollectionId::split);
        let first = last.map_or(Bound::Unbounded, |(id, _)| Bound::Included(id.collection()));
        self.collections.range((first, Bound::Unbounded)).flat_map(move |(id, owned)| {
            records_after(*id, self.lend(*id, owned), last.filter(|(last, _)| last.collection() == *id))
        })
    }

    /// Visits all stored elements and tombstones, and keeps no copies of compressed leaves.
    pub fn for_each_element(&self, mut visit: impl FnMut(CollectionId, KeyedElement<'_>)) {
        for (id, large) in self.starting_at(None) {
            // In storage order, a sorted set looks its members up in random leaves.
            let is_plain = large.compressed_sizes().stored == 0;
            let elements = if is_plain { large.after(None) } else { large.stored_range(0..usize::MAX) };
            elements.stream_keyed(|element| visit(id, element));
            for subkey in large.tombstones().subkeys() {
                visit(id.tombstones(), tombstone_record(subkey).into());
            }
        }
    }

    /// The collections from this id on, or all with None.
    pub fn starting_at(&self, first: Option<CollectionId>) -> impl Iterator<Item = (CollectionId, &Large)> {
        let first = first.map_or(Bound::Unbounded, Bound::Included);
        self.collections.range((first, Bound::Unbounded)).map(|(id, owned)| (*id, self.lend(*id, owned)))
    }

    /// All stored elements and tombstones of one collection.
    pub fn records_of(&self, id: CollectionId) -> impl Iterator<Item = (CollectionId, KeyedElement<'_>)> {
        self.get(id).into_iter().flat_map(move |large| records_after(id, large, None))
    }

    /// The collections that have no key.
    pub fn orphans(&self) -> impl Iterator<Item = CollectionId> {
        self.orphans.iter().copied()
    }

    pub fn is_orphan(&self, id: CollectionId) -> bool {
        self.orphans.contains(&id)
    }

    /// The stored elements and tombstones of the collections with this serial number.
    pub fn records_with_serial(&self, serial: Serial) -> impl Iterator<Item = (CollectionId, KeyedElement<'_>)> {
        self.collections.range(CollectionId::with_serial(serial)).flat_map(|(id, _)| self.records_of(*id))
    }

    /// Builds changes that delete orphans, up to `limit` but at least one if any exists.
    pub fn sweep(&self, limit: Amount, is_spared: impl Fn(CollectionId) -> bool) -> Vec<Change> {
        // Delete in reverse order, because removing the last element of a B-tree leaf does not shift the others.
        let orphans = self.orphans.iter().filter(|id| !is_spared(**id));
        let keyless = orphans.flat_map(|id| records_after(*id, self.lend(*id, &self.collections[id]), None).rev());
        let hidden =
            self.with_tombstones.iter().flat_map(|id| hidden_records(*id, self.lend(*id, &self.collections[id])));
        let mut changes = Vec::new();
        let mut bytes = 0;
        for (id, element) in keyless.chain(hidden).take(limit.keys.max(1)) {
            changes.push(deletion(id, &element.subkey));
            bytes += element.element().data_bytes();
            if bytes >= limit.bytes {
                break;
            }
        }
        changes
    }

    pub fn sweep_receipts(&self, limit: Amount) -> Vec<Change> {
        let receipts = self.records_of(CollectionId::RECEIPTS).take(limit.keys);
        receipts.map(|(id, receipt)| deletion(id, &receipt.subkey)).collect()
    }

    /// The hashes that have expired fields, earliest first, each with its key.
    pub fn with_expired_fields(&self, wall_ms: u64) -> impl Iterator<Item = (&[u8], CollectionId, &Large)> {
        self.by_expiry.iter().take_while(move |(expiry, _)| *expiry <= wall_ms).map(|(_, id)| {
            let owned = &self.collections[id];
            (&*owned.keys[0], *id, &owned.large)
        })
    }

    /// How much [`LargeTable::free_some`] will free in all.
    pub fn amount(&self) -> Amount {
        let records: usize = self.collections.values().map(|owned| owned.large.records()).sum();
        Amount {
            keys: records + self.collections.len(),
            bytes: self.live.memory + self.orphaned.memory + self.ledger.memory,
        }
    }

    /// Frees a few records, or an emptied collection. None if nothing is left. Only for a table that is being discarded.
    pub fn free_some(&mut self) -> Option<Amount> {
        let mut last = self.collections.last_entry()?;
        let (keys, bytes) = last.get_mut().large.free_some().unwrap_or_else(|| (1, last.remove().large.memory()));
        Some(Amount { keys, bytes })
    }
}

#[inline]
fn update_membership(set: &mut BTreeSet<CollectionId>, id: CollectionId, was_member: bool, is_member: bool) {
    if is_member && !was_member {
        set.insert(id);
    } else if was_member && !is_member {
        set.remove(&id);
    }
}

fn tombstone_record(subkey: &[u8]) -> Element<'_> {
    Element { subkey, value: DataRef::Among(&[]), expires_ms: None }
}

/// The records of a collection after one of them, which need not exist: first the stored elements,
/// then the tombstones.
fn records_after<'a>(
    id: CollectionId,
    large: &'a Large,
    last: Option<(CollectionId, &[u8])>,
) -> impl DoubleEndedIterator<Item = (CollectionId, KeyedElement<'a>)> + use<'a> {
    let (elements, passed_tombstones) = match last {
        Some((last, subkey)) if last.is_tombstones() => {
            let found = Tombstone::decode(subkey).map_or(Err(0), |tombstone| large.tombstones().find(tombstone));
            (large.stored_range(0..0), found.map_or_else(|next| next, |index| index + 1))
        }
        _ => (large.after(last.map(|(_, subkey)| subkey)), 0),
    };
    let tombstones = large.tombstones().subkeys()[passed_tombstones..].iter();
    let tombstones = tombstones.map(move |subkey| (id.tombstones(), tombstone_record(subkey).into()));
    elements.keyed().map(move |element| (id, element)).chain(tombstones)
}

/// The hidden elements of a collection in reverse order. Each tombstone follows those that it hides.
fn hidden_records(id: CollectionId, large: &Large) -> impl Iterator<Item = (CollectionId, KeyedElement<'_>)> {
    large.tombstones().subkeys().iter().enumerate().rev().flat_map(move |(index, subkey)| {
        let hidden = large.stored_range(large.hidden_ranks(index)).keyed().rev();
        hidden.map(move |element| (id, element)).chain([(id.tombstones(), tombstone_record(subkey).into())])
    })
}
