//! The keyspace's view of collections, and the maintenance that a head does on them.

use std::ops::Range;

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef, Value};
use keyval_messages::collections::Serial;
use keyval_types::Sequence;

use super::collection::{CollectionId, Stored, expiring, hiding};
use super::{Amount, Collection, DiscardedKeyspace, Element, ElementPrefetch, Entry, Hint, Keyspace, Kind, earliest};

impl Keyspace {
    /// The collection that an entry of this keyspace holds. None for a plain string. It includes fields that have expired.
    #[inline]
    pub fn collection<'a>(&'a self, entry: Entry<'a>) -> Option<Collection<'a>> {
        entry.stored().map(|stored| self.view(stored))
    }

    #[inline]
    pub(crate) fn view<'a>(&'a self, stored: Stored<'a>) -> Collection<'a> {
        Collection::new(stored, &self.large)
    }

    /// Looks up a record of a large collection by its element key: the collection's id followed by
    /// the subkey. It also finds hidden elements and tombstones.
    pub fn element(&self, element_key: &[u8]) -> Option<Element<'_>> {
        self.large.record(element_key)
    }

    /// Builds the changes that remove the elements with these ranks, which must exist, by a tombstone.
    pub(crate) fn hide(&self, id: CollectionId, ranks: Range<usize>) -> Vec<Change> {
        self.large.get(id).map_or_else(Vec::new, |large| hiding::hide(id, large, ranks))
    }

    /// Builds the changes that must precede the put of an element, so that no tombstone hides it.
    /// A tombstone that would keep fewer than `min_hidden` elements makes way for their deletions.
    pub(crate) fn uncover(&self, id: CollectionId, element: Element<'_>, min_hidden: usize) -> Vec<Change> {
        self.large.get(id).map_or_else(Vec::new, |large| hiding::uncover(id, large, element, min_hidden))
    }

    /// Copies a key's records to another keyspace as they are, under the same id. So the changes
    /// of a command on the copy also apply to the original.
    pub(crate) fn copy_records(&self, key: &[u8], to: &mut Self) {
        let Some(entry) = self.peek(key) else { return };
        for (id, element) in entry.collection_id().into_iter().flat_map(|id| self.large.records_of(id)) {
            to.apply(ChangeRef::PutElement(&id.element_key(&element.subkey), element.value, element.expires_ms));
        }
        to.apply(entry.as_change());
    }

    /// Begins to prefetch an element. None unless the key holds a large collection other than a list.
    #[inline]
    pub fn prefetch_element<'a>(&'a self, hint: Hint, key: &[u8], subkey: &'a [u8]) -> Option<ElementPrefetch<'a>> {
        if self.large.is_empty() {
            return None;
        }
        self.large.get(self.peek_at(hint, key)?.collection_id()?)?.prefetch(subkey)
    }

    /// The number of elements in large collections, including those that no key refers to (orphans) and the internal records of
    /// cross-range transactions.
    pub fn element_count(&self) -> usize {
        self.large.live().elements + self.orphan_count() + self.ledger_count()
    }

    /// The number of keys and elements.
    pub fn record_count(&self) -> usize {
        self.len() + self.element_count()
    }

    /// The number of orphans: elements of large collections that no key refers to, elements that
    /// tombstones hide, and those tombstones.
    #[inline]
    pub fn orphan_count(&self) -> usize {
        self.large.orphaned().elements
    }

    /// Looks up a receipt, which is the result of a blocking pop for a node of 0.7.0.
    pub fn receipt(&self, name: &[u8]) -> Option<&[u8]> {
        Some(self.large.get(CollectionId::RECEIPTS)?.get(name)?.value.slice())
    }

    /// The memory of all receipts.
    pub fn receipt_memory(&self) -> usize {
        self.large.get(CollectionId::RECEIPTS).map_or(0, |receipts| receipts.memory())
    }

    /// Builds changes that delete up to `limit` receipts.
    pub(crate) fn sweep_receipts(&self, limit: Amount) -> Vec<Change> {
        self.large.sweep_receipts(limit)
    }

    /// The memory of the [orphans](Keyspace::orphan_count), which the head deletes in the background.
    pub fn orphan_bytes(&self) -> usize {
        self.large.orphaned().memory
    }

    /// The memory of the elements of large collections that a key refers to. It is part of [`Keyspace::bytes`].
    pub fn element_bytes(&self) -> usize {
        self.large.live().memory
    }

    /// Records that the keyspace reflects this write, which dates the large collections that have got their keys since the last call.
    #[inline]
    pub fn note_write(&mut self, sequence: Sequence) {
        self.large.note_write(sequence.0);
    }

    pub(crate) fn unused_id(&self, kind: Kind) -> CollectionId {
        self.large.unused_id(kind)
    }

    /// Builds changes that delete [orphans](Keyspace::orphan_count), up to `limit` but at least one if any exists.
    pub fn sweep(&self, limit: Amount) -> Vec<Change> {
        self.sweep_except(limit, |_| false)
    }

    /// Like [`Keyspace::sweep`], but leaves some orphans alone.
    pub(crate) fn sweep_except(&self, limit: Amount, is_spared: impl Fn(CollectionId) -> bool) -> Vec<Change> {
        self.large.sweep(limit, is_spared)
    }

    /// The large collections that no key refers to.
    pub(crate) fn keyless_collections(&self) -> impl Iterator<Item = CollectionId> {
        self.large.orphans()
    }

    /// Whether the records with this id belong to a large collection that no key refers to.
    pub(crate) fn is_keyless(&self, id: CollectionId) -> bool {
        self.large.is_orphan(id.collection())
    }

    /// Applies the drop of a collection, and returns its records for the caller to free.
    pub fn take_collection(&mut self, serial: Serial) -> DiscardedKeyspace {
        Self { large: self.large.split_off(serial), ..Self::new() }.into()
    }

    /// No field of any hash expires before this time, in Unix milliseconds. It is exact unless a key expires first.
    #[inline]
    pub fn next_field_expiry(&self) -> Option<u64> {
        match self.expiring_hashes {
            0 => self.large.next_expiry(),
            _ => earliest(self.large.next_expiry(), self.next_due()),
        }
    }

    /// Builds about `limit` changes that delete expired hash fields. A hash whose fields have all expired is deleted whole.
    pub fn expire_fields(&self, wall_ms: u64, limit: usize) -> Vec<Change> {
        let mut changes = self.expire_large_fields(wall_ms, limit);
        if self.expiring_hashes > 0 {
            let mut keys = self.due(wall_ms, limit.saturating_sub(changes.len()));
            // The order of keys that are due together would otherwise depend on the pages.
            keys.sort_unstable();
            let hashes = keys.into_iter().filter_map(|key| self.get(key, wall_ms));
            changes.extend(hashes.map(|hash| match expiring::without_expired(hash.data(), wall_ms) {
                Some(rest) => {
                    Change::PutCollection(hash.to_key(), Value { data: rest.into(), expires_ms: hash.expires_ms })
                }
                None => Change::Delete(hash.to_key()),
            }));
        }
        changes
    }

    /// How many fields the changes of [`Keyspace::expire_fields`] delete. They must not be applied yet.
    pub fn count_expired_fields(&self, changes: &[Change], wall_ms: u64) -> usize {
        let of_hash = |changes: &[Change]| match changes {
            [whole] => {
                let stored = ChangeRef::from(whole).key().and_then(|key| self.peek(key)?.stored());
                stored.map_or(0, |stored| self.view(stored).expired_len(wall_ms))
            }
            _ => changes.len() - 1,
        };
        changes.split_inclusive(|change| !ChangeRef::from(change).is_element()).map(of_hash).sum()
    }

    fn expire_large_fields(&self, wall_ms: u64, limit: usize) -> Vec<Change> {
        let mut changes = Vec::new();
        for (key, id, hash) in self.large.with_expired_fields(wall_ms) {
            let Some((room @ 1.., entry)) = limit.checked_sub(changes.len()).zip(self.peek(key)) else { break };
            if hash.expired_len(wall_ms) == hash.len() {
                changes.push(Change::Delete(entry.to_key()));
                continue;
            }
            let fields = hash.expired(wall_ms).take(room);
            changes.extend(fields.map(|field| Change::DeleteElement(Bytes::from(id.element_key(field)))));
            // Also rewrite the hash's key with its unchanged value, so that the key counts as modified and not only its elements.
            changes.push(entry.as_change().to_change());
        }
        changes
    }
}
