//! The large collections of one range, by id.
//!
//! Headers and elements arrive in any order. A collection that no header refers to is an *orphan*: its key was deleted or overwritten,
//! or a copy in progress does not have the key yet, or a transaction has staged it. Only the head can tell which, so only the head
//! removes an orphan, by deleting its elements in ordinary writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, DataRef};
use smallvec::SmallVec;

use super::large::Large;
use super::{CollectionId, Element, KeyedElement, Kind};
use crate::keyspace::Amount;

#[derive(Clone, Debug, Default)]
pub(in crate::keyspace) struct LargeTable {
    collections: BTreeMap<CollectionId, Box<Owned>>,
    orphans: BTreeSet<CollectionId>,
    /// The hashes that belong to a key and have expiring fields, sorted by their earliest field expiry.
    by_expiry: BTreeSet<(u64, CollectionId)>,
    /// The earliest expiry in `by_expiry`, cached because every command checks it.
    next_expiry: Option<u64>,
    live: Usage,
    orphaned: Usage,
    /// The size of the stored results of recent blocking pops. They belong to no key, but must not be swept as garbage.
    receipts: Usage,
    /// The size of the records of cross-range transactions. They belong to no key, but must not be swept as garbage.
    ledger: Usage,
    /// The sequence numbers of the first and the last write since the table stopped being empty. None until one is noted.
    writes: Option<(u64, u64)>,
}

#[derive(Clone, Debug)]
struct Owned {
    large: Large,
    /// The keys whose headers refer to the collection. There are two for a moment during a rename.
    keys: SmallVec<[Box<[u8]>; 1]>,
    /// The write by which the collection had its key. Zero if that was before the table's first noted write.
    bound_by: u64,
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
    usage: Usage,
    is_orphan: bool,
    next_expiry: Option<u64>,
}

impl Owned {
    #[inline]
    fn summary(&self) -> Summary {
        let large = &self.large;
        let memory = large.memory() + self.keys.iter().map(|key| key.len()).sum::<usize>();
        Summary {
            usage: Usage { elements: large.len(), data_bytes: large.data_bytes(), memory },
            is_orphan: self.keys.is_empty(),
            next_expiry: large.next_expiry().filter(|_| !self.keys.is_empty()),
        }
    }
}

impl LargeTable {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.collections.is_empty()
    }

    /// The total size of the large collections that a key refers to.
    #[inline]
    pub fn live(&self) -> Usage {
        self.live
    }

    /// The total size of the orphans: large collections that no key refers to.
    #[inline]
    pub fn orphaned(&self) -> Usage {
        self.orphaned
    }

    #[inline]
    pub fn receipts(&self) -> Usage {
        self.receipts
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
        self.collections.get(&id).map(|owned| &owned.large)
    }

    /// A collection id that nothing in the range currently uses. It may have belonged to a collection that is now completely deleted.
    pub fn unused_id(&self, kind: Kind) -> CollectionId {
        let counts = |id: &CollectionId| !(planted::is(Bug::OrphanIdReused) && self.orphans.contains(id));
        CollectionId::after(self.collections.keys().copied().rfind(counts), kind)
    }

    pub fn put_element(&mut self, element_key: &[u8], value: DataRef<'_>, expires_ms: Option<u64>) {
        if let Some((id, subkey)) = CollectionId::split(element_key) {
            self.update(id, |owned| owned.large.put(Element { subkey, value, expires_ms }));
        }
    }

    pub fn delete_element(&mut self, element_key: &[u8]) {
        if let Some((id, subkey)) = CollectionId::split(element_key) {
            self.update(id, |owned| owned.large.remove(subkey));
        }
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

    /// Changes a collection, which is created if it is missing and removed if it ends up with neither a key nor elements.
    #[inline]
    fn update(&mut self, id: CollectionId, change: impl FnOnce(&mut Owned)) {
        let mut before = Summary::default();
        let entry = self.collections.entry(id).and_modify(|owned| before = owned.summary());
        let owned = entry
            .or_insert_with(|| Box::new(Owned { large: Large::new(id.kind()), keys: SmallVec::new(), bound_by: 0 }));
        change(owned);
        let mut after = owned.summary();
        if after.is_orphan && after.usage.elements == 0 {
            self.collections.remove(&id);
            // Writes to an empty table are not noted.
            self.writes = self.writes.filter(|_| !self.collections.is_empty());
            after = Summary::default();
        }
        self.account(id, before, after);
    }

    #[inline]
    fn account(&mut self, id: CollectionId, before: Summary, after: Summary) {
        if id.is_reserved() {
            let total = if id == CollectionId::RECEIPTS { &mut self.receipts } else { &mut self.ledger };
            total.subtract(before.usage);
            return total.add(after.usage);
        }
        if before.is_orphan { &mut self.orphaned } else { &mut self.live }.subtract(before.usage);
        if after.is_orphan { &mut self.orphaned } else { &mut self.live }.add(after.usage);
        if after.is_orphan && !before.is_orphan {
            self.orphans.insert(id);
        } else if before.is_orphan && !after.is_orphan {
            self.orphans.remove(&id);
        }
        if before.next_expiry != after.next_expiry {
            if let Some(expiry) = before.next_expiry {
                self.by_expiry.remove(&(expiry, id));
            }
            self.by_expiry.extend(after.next_expiry.map(|expiry| (expiry, id)));
            self.next_expiry = self.by_expiry.first().map(|(expiry, _)| *expiry);
        }
    }

    /// The elements that follow an element key, which need not exist. The order is the same on every replica.
    pub fn elements_after<'a>(
        &'a self,
        element_key: Option<&[u8]>,
    ) -> impl Iterator<Item = (CollectionId, KeyedElement<'a>)> {
        let last = element_key.and_then(CollectionId::split);
        let first = last.map_or(Bound::Unbounded, |(id, _)| Bound::Included(id));
        self.collections.range((first, Bound::Unbounded)).flat_map(move |(id, owned)| {
            let subkey = last.filter(|(last, _)| last == id).map(|(_, subkey)| subkey);
            owned.large.after(subkey).keyed().map(|element| (*id, element))
        })
    }

    /// Builds changes that delete elements of collections that no key refers to, up to `limit` but at least one if any exists.
    pub fn sweep(&self, limit: Amount, is_spared: impl Fn(CollectionId) -> bool) -> Vec<Change> {
        let orphans = self.orphans.iter().filter(|id| !is_spared(**id)).map(|id| (*id, &self.collections[id].large));
        // Delete in reverse order, because removing the last element of a B-tree leaf does not shift the others.
        let elements =
            orphans.flat_map(|(id, large)| large.after(None).keyed().rev().map(move |element| (id, element)));
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for (id, element) in elements.take(limit.keys.max(1)) {
            changes.push(Change::DeleteElement(Bytes::from(id.element_key(&element.subkey))));
            bytes += element.element().data_bytes();
            if bytes >= limit.bytes {
                break;
            }
        }
        changes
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
            bytes: self.live.memory + self.orphaned.memory + self.receipts.memory + self.ledger.memory,
        }
    }

    /// Frees a few records, or an emptied collection. None if nothing is left. Only for a table that is being discarded.
    pub fn free_some(&mut self) -> Option<Amount> {
        let mut last = self.collections.last_entry()?;
        let (keys, bytes) = last.get_mut().large.free_some().unwrap_or_else(|| (1, last.remove().large.memory()));
        Some(Amount { keys, bytes })
    }
}
