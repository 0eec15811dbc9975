//! The data of one range on one replica: its keys, their values and their expiries.
//!
//! A keyspace changes only by applying [`Change`](keyval_messages::chain::Change)s, which are the same on every replica.
//! [`Keyspace::get`] hides an expired key at once, but the key stays until the head replicates its deletion (guard G9 in
//! docs/internals/protocol.md). So replicas hold the same data even if their clocks differ.
//!
//! Keys are sorted by hash, so a scan cursor is a number: the upper bits of a hash. A scan returns every key that existed
//! throughout, whatever else was written, and can continue on any replica.
//!
//! In memory it is a B+-tree (Bayer and McCreight; Comer 1979) of fixed height, which grows and shrinks one small page at a time:
//! a list of branches, each a list of pages, each a few dozen records in one buffer. docs/internals/decisions/0007-keyspace-in-pages.md has
//! the reasons. The elements of large collections are stored apart from the keys, in `collection`.
//!
//! Executing commands (`commands`), ordering writes (`keyval_replication`) and choosing keys to evict happen elsewhere.

use std::fmt;

use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use keyval_messages::chain::{ChangeRef, DataRef};
use keyval_messages::collections::dropped_by;

mod access;
mod branch;
mod bulk_load;
pub(crate) mod collection;
pub mod compression;
mod discarded;
mod elements;
mod entry;
mod expiry;
mod external;
mod ledger;
mod order;
mod page;
mod prefetch;
mod read_samples;
pub mod readers;
mod record;
mod records;
mod relocation;
mod scan;
pub mod updates;

#[cfg(test)]
mod tests;

use access::Access;
use branch::Branch;
use collection::LargeTable;
pub use collection::{
    CloneLimits, CloneSource, Collection, CollectionClone, Element, ElementPrefetch, Elements, Kind, RankRuns,
    is_deferred_write,
};
use compression::CompressedValues;
pub use discarded::{Amount, DiscardedKeyspace};
pub use entry::Entry;
use expiry::Expiries;
pub use expiry::earliest;
pub use ledger::Ledger;
use order::Hash;
use page::Page;
pub use prefetch::{Hint, KeyPrefetch};
use read_samples::ReadSampler;
pub use read_samples::{FULL_SAMPLING_RATE, ReadSample};
pub use records::{RecordKey, Records};
pub use relocation::{Mover, RelocationCursor};
pub use scan::{KeyChunk, Sample, ScanStep};

/// The width of a scan cursor within a range. Together with a range number it fits the 53 bits of a JavaScript integer.
pub const CURSOR_BITS: u32 = 38;

/// A key's hash is shifted right by this many bits to give its scan cursor.
const CURSOR_SHIFT: u32 = u64::BITS - CURSOR_BITS;

/// The keys of one range.
#[derive(Clone)]
pub struct Keyspace {
    /// The lower bound of each branch's hashes.
    lows: Vec<u64>,
    /// The inner nodes of the B+-tree. Up to a few thousand keys need only one, which is stored inline to save each lookup a
    /// cache miss.
    branches: SmallVec<[Branch; 1]>,
    /// The number of keys, including expired ones that are not deleted yet.
    count: usize,
    /// The number of keys with an expiry.
    expiring: usize,
    /// The number of packed hashes in which a field has an expiry.
    expiring_hashes: usize,
    /// The total length of keys and values, excluding the elements of large collections.
    data: usize,
    /// The bytes that the pages have allocated.
    memory: usize,
    /// The bytes that the lists of pages and branches have allocated.
    list_memory: usize,
    /// The current time in seconds, for access tracking.
    clock: u32,
    /// Counts key accesses and random draws. It seeds the random numbers, so that they are the same in every run.
    uses: u64,
    /// The hash function by which keys are sorted. Tests substitute weak ones to force collisions.
    hash: Hash,
    /// The elements of large collections.
    large: LargeTable,
    reads: ReadSampler,
    /// Present if any value is compressed.
    compressed: Option<Box<CompressedValues>>,
    /// Whether a `Loader` has chosen the forms of the values.
    is_provisional: bool,
}

/// Where an entry is, or would be inserted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Location {
    branch: usize,
    page: usize,
    slot: usize,
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::new()
    }
}

/// Shows only the contents, so that equal keyspaces print the same whatever their layout.
impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.keys().map(|entry| (entry.to_key(), (entry.to_data(), entry.expires_ms)))).finish()
    }
}

impl Keyspace {
    /// An empty keyspace.
    pub fn new() -> Self {
        Self::with_hash(order::hash)
    }

    fn with_hash(hash: Hash) -> Self {
        let (lows, branches, large) = (Vec::new(), SmallVec::new(), LargeTable::default());
        Self {
            lows,
            branches,
            count: 0,
            expiring: 0,
            expiring_hashes: 0,
            data: 0,
            memory: 0,
            list_memory: 0,
            clock: 0,
            uses: 0,
            hash,
            large,
            reads: ReadSampler::default(),
            compressed: None,
            is_provisional: false,
        }
    }

    /// The entry of a key, unless it has expired by `wall_ms`.
    pub fn get(&self, key: &[u8], wall_ms: u64) -> Option<Entry<'_>> {
        self.peek(key).filter(|entry| !entry.is_expired(wall_ms))
    }

    /// The entry of a key, even if it has expired.
    pub fn peek(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.peek_at(self.hint(key), key)
    }

    /// Like [`Keyspace::peek`], but first tries the location that prefetching stored in `hint`.
    #[inline]
    pub fn peek_at(&self, hint: Hint, key: &[u8]) -> Option<Entry<'_>> {
        if let Some(location) = self.hinted_location(hint) {
            let entry = self.entry(location);
            if entry.key() == key {
                return Some(entry);
            }
        }
        let location = self.find(hint.hash, key).ok()?;
        Some(self.entry(location))
    }

    /// Hashes a key for a later lookup. The returned hint has no location yet, which prefetching can add.
    pub fn hint(&self, key: &[u8]) -> Hint {
        Hint::from_hash((self.hash)(key))
    }

    /// The number of keys, including expired ones that are not deleted yet.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The number of keys with an expiry.
    pub fn expiring(&self) -> usize {
        self.expiring
    }

    /// The memory allocated for keys and their values, including unused capacity and excluding [`Keyspace::orphan_bytes`].
    pub fn bytes(&self) -> usize {
        self.memory + self.list_memory + self.large.live().memory
    }

    fn list_bytes(&self) -> usize {
        let branches: usize = self.branches.iter().map(Branch::memory).sum();
        // `branches` is reserved in step with `lows`, so they have the same capacity.
        branches + self.lows.capacity() * (size_of::<Branch>() + size_of::<u64>())
    }

    /// The total length of keys, values and elements, which is the same on every replica.
    pub fn data_bytes(&self) -> usize {
        self.data + self.large.live().data_bytes + self.large.orphaned().data_bytes + self.large.ledger().data_bytes
    }

    /// The number of keys that match a predicate, including expired ones.
    pub fn count(&self, matches: impl Fn(&[u8]) -> bool) -> usize {
        let pages = self.branches.iter().flat_map(|branch| &branch.pages);
        pages.map(|page| (0..page.count()).filter(|slot| matches(page.key(*slot))).count()).sum()
    }

    /// Applies a change. The same changes in the same order give the same keyspace on every replica.
    pub fn apply<'a>(&mut self, change: impl Into<ChangeRef<'a>>) {
        match change.into() {
            ChangeRef::Put(key, data, expiry) => self.set(self.hint(key), key, data, expiry),
            ChangeRef::PutCollection(key, data, expires_ms) => {
                self.set_collection(self.hint(key), key, data, expires_ms)
            }
            ChangeRef::PutElement(key, data, expires_ms) => self.large.put_element(key, data, expires_ms),
            change @ ChangeRef::DeleteElement(key) => match dropped_by(change) {
                Some(serial) => drop(self.large.split_off(serial)),
                None => self.large.delete_element(key),
            },
            ChangeRef::Delete(key) => self.delete(self.hint(key), key),
            ChangeRef::Expire(key, expires_ms) => self.expire(self.hint(key), key, expires_ms),
            ChangeRef::Clear => self.clear(),
        }
    }

    /// Applies a [`ChangeRef::Put`] to a key that was prefetched. A short value is copied into its page, and a long one may be shared.
    pub fn set(&mut self, hint: Hint, key: &[u8], data: DataRef<'_>, expiry: Option<u64>) {
        self.put(hint, Entry::plain(key, data, expiry, false));
    }

    /// Like [`Keyspace::set`], for a [`ChangeRef::PutCollection`].
    pub(crate) fn set_collection(&mut self, hint: Hint, key: &[u8], data: DataRef<'_>, expires_ms: Option<u64>) {
        self.put(hint, Entry::plain(key, data, expires_ms, true));
    }

    #[inline(always)]
    fn put(&mut self, hint: Hint, entry: Entry<'_>) {
        let key = entry.key();
        let clock = self.clock;
        let random = self.draw_for_use();
        let used = |access: Access| access.used(clock, random);
        let found = self.find_hinted(hint, key);
        let mut keeps_field_expiries = true;
        if entry.is_collection || !self.large.is_empty() {
            let old = found.ok().map(|location| self.entry(location));
            keeps_field_expiries = old.is_none_or(|old| old.expiries().field == entry.expiries().field);
            let old_id = old.and_then(|old| old.collection_id());
            self.large.change_owner(key, old_id, entry.collection_id());
        }
        if let Ok(Location { branch, page, slot }) = found
            && keeps_field_expiries
            && self.branches[branch].pages[page].overwrite(slot, entry, used)
        {
            return;
        }
        if self.branches.is_empty() {
            self.insert_branch(0, 0, Branch::new(Page::default()));
            self.list_memory = self.list_bytes();
        }
        let (location, old) = match found {
            Ok(location) => (location, Some(self.entry(location))),
            Err(location) => (location, None),
        };
        let old = old.map(|entry| (entry.data_len(), entry.expiries()));
        match old {
            Some(_) => self.forget_compressed(location),
            None => self.release_value_copies(),
        }
        let page = &mut self.branches[location.branch].pages[location.page];
        let before = page.memory();
        match old {
            Some(_) => {
                let access = used(page.access(location.slot));
                page.replace(location.slot, entry, access);
            }
            None => page.insert(location.slot, hint.hash, entry, Access::new(clock)),
        }
        self.memory = self.memory + page.memory() - before;
        match old {
            Some((length, _)) => self.data -= length,
            None => (self.data, self.count) = (self.data + key.len(), self.count + 1),
        }
        self.data += entry.data_len();
        self.expiry_changed(location, old.map(|(_, expiries)| expiries).unwrap_or_default(), entry.expiries());
        self.rebalance(location);
    }

    /// Deletes every key.
    pub fn clear(&mut self) {
        self.take();
    }

    /// Deletes every key, and returns the old contents for the caller to free or to restore.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self { clock: self.clock, uses: self.uses, ..Self::with_hash(self.hash) })
    }

    /// Sets the time that later reads and writes record as a key's last use, in seconds from any origin.
    pub fn tick(&mut self, seconds: u32) {
        self.clock = seconds;
    }

    /// Records a read of a key. This is local to the replica, and affects no digest.
    pub fn touch(&mut self, key: &[u8]) {
        if let Ok(location) = self.find((self.hash)(key), key) {
            self.touch_at(location);
        }
    }

    /// Like [`Keyspace::peek`], and records `seconds` as the key's last use. If `counts` is true, it also updates the LFU counter, like
    /// [`Keyspace::touch`]. Otherwise only the first read in each second modifies the key's record.
    #[inline(always)]
    pub fn read(&mut self, hint: Hint, key: &[u8], seconds: u32, counts: bool) -> Option<Entry<'_>> {
        let location = self.find_hinted(hint, key).ok()?;
        if counts {
            self.count_read(hint.hash, location, seconds);
        }
        let page = &mut self.branches[location.branch].pages[location.page];
        Some(page.read(location.slot, seconds, &self.compressed))
    }

    /// Like [`Keyspace::read`], and also returns the collection that the key holds.
    #[inline]
    pub(crate) fn read_collection(
        &mut self,
        hint: Hint,
        key: &[u8],
        seconds: u32,
        counts: bool,
    ) -> Option<(Entry<'_>, Option<Collection<'_>>)> {
        let location = self.find_hinted(hint, key).ok()?;
        if counts {
            self.count_read(hint.hash, location, seconds);
        }
        let entry = self.branches[location.branch].pages[location.page].read(location.slot, seconds, &self.compressed);
        Some((entry, entry.stored().map(|stored| Collection::new(stored, &self.large))))
    }

    /// The next number of a deterministic pseudo-random sequence.
    pub(crate) fn random(&mut self, seed: u64) -> u64 {
        self.uses += 1;
        XxHash3_64::oneshot_with_seed(seed, &self.uses.to_le_bytes())
    }

    /// Starts another sequence of pseudo-random numbers.
    pub(crate) fn reseed(&mut self, seed: u32) {
        self.uses = u64::from(seed) << 24;
    }

    /// Overwrites the idle time and access frequency of a key.
    pub(crate) fn set_usage(&mut self, key: &[u8], idle_seconds: u64, frequency: Option<u8>) {
        if let Ok(location) = self.find((self.hash)(key), key) {
            let access = Access::restored(self.clock, idle_seconds, frequency);
            self.branches[location.branch].pages[location.page].touch(location.slot, |_| access);
        }
    }

    /// Updates a key's LRU time and LFU counter. Returns the random number of which that took the lower half.
    fn touch_at(&mut self, location: Location) -> u64 {
        let clock = self.clock;
        let random = self.draw_for_use();
        self.branches[location.branch].pages[location.page].touch(location.slot, |access| access.used(clock, random));
        random
    }

    /// The random number for one use of a key.
    fn draw_for_use(&mut self) -> u64 {
        self.uses += 1;
        XxHash3_64::oneshot_with_seed(self.uses, &[])
    }

    /// Like [`Keyspace::set`], for a [`ChangeRef::Delete`].
    pub(crate) fn delete(&mut self, hint: Hint, key: &[u8]) {
        if let Ok(location) = self.find_hinted(hint, key) {
            self.remove(location);
        }
    }

    fn remove(&mut self, location: Location) {
        self.forget_compressed(location);
        let page = &mut self.branches[location.branch].pages[location.page];
        let before = page.memory();
        let entry = page.entry(location.slot, &self.compressed);
        let expiries = entry.expiries();
        let data = entry.key().len() + entry.data_len();
        self.large.change_owner(entry.key(), entry.collection_id(), None);
        page.remove(location.slot);
        self.memory = self.memory + page.memory() - before;
        self.data -= data;
        self.count -= 1;
        self.expiry_changed(location, expiries, Expiries::default());
        self.rebalance(location);
    }

    /// Like [`Keyspace::set`], for a [`ChangeRef::Expire`].
    pub(crate) fn expire(&mut self, hint: Hint, key: &[u8], expires_ms: Option<u64>) {
        let Ok(location) = self.find_hinted(hint, key) else { return };
        self.release_value_copies();
        let page = &mut self.branches[location.branch].pages[location.page];
        let old = page.entry(location.slot, &self.compressed).expiries();
        let before = page.memory();
        page.expire(location.slot, expires_ms);
        self.memory = self.memory + page.memory() - before;
        self.touch_at(location);
        self.expiry_changed(location, old, Expiries { key: expires_ms, ..old });
        self.rebalance(location);
    }

    #[inline]
    fn expiry_changed(&mut self, location: Location, old: Expiries, new: Expiries) {
        self.expiring = self.expiring + usize::from(new.key.is_some()) - usize::from(old.key.is_some());
        self.expiring_hashes =
            self.expiring_hashes + usize::from(new.field.is_some()) - usize::from(old.field.is_some());
        self.branches[location.branch].expiry_changed(location.page, old.due_ms(), new.due_ms());
    }

    #[inline(always)]
    fn page(&self, location: Location) -> &Page {
        &self.branches[location.branch].pages[location.page]
    }

    #[inline(always)]
    fn entry(&self, location: Location) -> Entry<'_> {
        self.page(location).entry(location.slot, &self.compressed)
    }

    /// Must precede whatever moves records, because the copies are found by the addresses of those.
    #[inline(always)]
    fn release_value_copies(&mut self) {
        if let Some(values) = &mut self.compressed {
            values.release_copies();
        }
    }

    /// Like `release_value_copies`, before the value at `location` is replaced or removed.
    #[inline(always)]
    fn forget_compressed(&mut self, location: Location) {
        let Some(values) = &mut self.compressed else { return };
        values.release_copies();
        if let Some(stored) = self.branches[location.branch].pages[location.page].compressed_value(location.slot) {
            values.remove(stored);
        }
    }

    /// Like `find`, but first tries the location in `hint`. The hint may be stale, so it is used only if the key there matches.
    #[inline(always)]
    fn find_hinted(&self, hint: Hint, key: &[u8]) -> Result<Location, Location> {
        match self.hinted_location(hint) {
            Some(location) if self.page(location).key(location.slot) == key => Ok(location),
            _ => self.find(hint.hash, key),
        }
    }

    /// The location stored in `hint`, if some entry is there. That entry may have another key.
    #[inline(always)]
    fn hinted_location(&self, hint: Hint) -> Option<Location> {
        let location = hint.location();
        (location.slot < self.branches.get(location.branch)?.pages.get(location.page)?.count()).then_some(location)
    }

    /// `Ok` with the location of a key, or `Err` with the location at which it would be inserted.
    fn find(&self, hash: u64, key: &[u8]) -> Result<Location, Location> {
        if self.branches.is_empty() {
            return Err(Location::default());
        }
        let branch = branch::find_child(&self.lows, hash, |branch| {
            self.branches[branch].starts_at_or_before(hash, key, self.hash)
        });
        let page = self.branches[branch].locate(hash, key, self.hash);
        let slot = self.branches[branch].pages[page].find(hash, key, self.hash);
        slot.map(|slot| Location { branch, page, slot }).map_err(|slot| Location { branch, page, slot })
    }

    /// Splits, merges or removes a changed page if it is overfull, underfull or empty, and then likewise its branch.
    fn rebalance(&mut self, location: Location) {
        let branch = &mut self.branches[location.branch];
        let page = &branch.pages[location.page];
        let (large, small, empty) = (page.is_overfull(), page.is_underfull(), page.count() == 0);
        if !(large || small && branch.pages.len() > 1 || empty) {
            return;
        }
        let around = location.page.saturating_sub(1)..location.page + 2;
        let memory = |branch: &Branch, around: std::ops::Range<usize>| -> usize {
            branch.pages.iter().take(around.end).skip(around.start).map(Page::memory).sum()
        };
        let (pages, before) = (branch.pages.len(), memory(branch, around.clone()));
        if large {
            branch.split_page(location.page, self.hash);
        } else if empty {
            branch.remove_page(location.page);
        } else {
            branch.merge_page(location.page);
        }
        let around = around.start..(around.end + branch.pages.len()).saturating_sub(pages);
        self.memory = self.memory + memory(branch, around) - before;
        self.rebalance_branches(location.branch);
        self.list_memory = self.list_bytes();
    }

    fn rebalance_branches(&mut self, at: usize) {
        let branch = &mut self.branches[at];
        if branch.pages.is_empty() {
            let low = self.lows.remove(at);
            self.branches.remove(at);
            // A new first branch inherits the lower bound of the old one.
            if let Some(first) = self.branches.first_mut().filter(|_| at == 0) {
                self.lows[0] = low;
                first.extend_down_to(low);
            }
        } else if branch.is_overfull() {
            let (low, right) = branch.split();
            self.insert_branch(at + 1, low, right);
        } else if branch.is_underfull() {
            let fits =
                |left: &usize| self.branches.get(left + 1).is_some_and(|right| self.branches[*left].can_merge(right));
            let left = [Some(at), at.checked_sub(1)].into_iter().flatten().find(fits);
            if let Some(left) = left {
                let (low, right) = (self.lows.remove(left + 1), self.branches.remove(left + 1));
                self.branches[left].append(low, right);
            }
        }
    }

    fn insert_branch(&mut self, at: usize, low: u64, branch: Branch) {
        if self.lows.len() == self.lows.capacity() {
            let step = (self.branches.len() / 8).max(1);
            self.lows.reserve_exact(step);
            self.branches.reserve_exact(step);
        }
        self.lows.insert(at, low);
        self.branches.insert(at, branch);
    }
}
