//! What a drone remembers of one range: its keys, what they hold, and when they end.
//!
//! A keyspace is changed by [`Change`](keyval_messages::chain::Change)s alone, the same on every member of the chain; it decides nothing. A key whose time
//! has come is *seen as gone* by [`Keyspace::get`] at once, but stays until the head has its deletion written
//! (docs/protocol.md, G9), so that members whose clocks differ hold the same.
//!
//! Keys stand in the order of a hash. So a place in that order is a number, and a scan that goes up by places returns every
//! key that was there all the time, whatever else came and went, at whatever member of the chain it goes on.
//!
//! In memory it is a B+-tree (Bayer and McCreight; Comer 1979) of a fixed height, so that it grows and shrinks by one small
//! page at a time: a list of branches, each a list of pages, each some tens of records in one piece of memory. Why this shape:
//! docs/decisions/0007-keyspace-in-pages.md.
//! The elements of large collections lie beside the keys, in `collection`.
//! Not here: what a command does (`commands`), who may write (`machines::chain`), what is evicted.

use std::fmt;

use smallvec::SmallVec;
use twox_hash::XxHash3_64;

use keyval_messages::chain::{ChangeRef, DataRef};

mod access;
mod append;
mod approach;
mod branch;
pub(crate) mod collection;
mod due;
mod elements;
mod entry;
mod ledger;
mod outside;
mod page;
mod place;
mod receipts;
mod record;
mod records;
mod remains;
mod scan;

#[cfg(test)]
mod tests;

use access::Access;
pub use approach::{Approach, Hint};
use branch::Branch;
use collection::LargeTable;
pub use collection::{Collection, Element, ElementPrefetch, Elements, Kind};
pub use entry::Entry;
pub use ledger::Ledger;
use page::Page;
use place::Hash;
pub use records::{RecordKey, Records};
pub use remains::{Amount, Remains};
pub use scan::{Portion, Sample, Scanned};

/// How many bits a place of a scan has. Together with the number of a range it fits into the 53 bits that clients written in
/// JavaScript can hold in a number.
pub const PLACE_BITS: u32 = 38;

/// A place is the upper bits of a hash.
const PLACE_SHIFT: u32 = u64::BITS - PLACE_BITS;

/// The keys of one range.
#[derive(Clone)]
pub struct Keyspace {
    /// Where each branch begins, as in a branch each page.
    lows: Vec<u64>,
    /// Up to some thousand keys there is one, and it lies here: the way to a key is shorter by a step.
    branches: SmallVec<[Branch; 1]>,
    count: usize,
    expiring: usize,
    data: usize,
    /// What the pages have allocated.
    memory: usize,
    /// What the lists of pages and branches have.
    lists: usize,
    /// Seconds, as last told.
    clock: u32,
    /// Uses so far: what chance comes from, the same in every run.
    uses: u64,
    hash: Hash,
    large: LargeTable,
}

/// Where an entry stands, or would.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Spot {
    branch: usize,
    page: usize,
    slot: usize,
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::new()
    }
}

/// What it holds, however it came about and lies in memory.
impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.keys().map(|entry| (entry.to_key(), (entry.to_data(), entry.expires_ms)))).finish()
    }
}

impl Keyspace {
    /// An empty one.
    pub fn new() -> Self {
        Self::with_hash(place::hash)
    }

    fn with_hash(hash: Hash) -> Self {
        let (lows, branches, large) = (Vec::new(), SmallVec::new(), LargeTable::default());
        Self { lows, branches, count: 0, expiring: 0, data: 0, memory: 0, lists: 0, clock: 0, uses: 0, hash, large }
    }

    /// What a key holds at this wall clock time. A key whose time has come is gone.
    pub fn get(&self, key: &[u8], wall_ms: u64) -> Option<Entry<'_>> {
        self.peek(key).filter(|entry| !entry.is_over(wall_ms))
    }

    /// What a key holds, whether or not its time has come.
    pub fn peek(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.peek_at(self.hint(key), key)
    }

    /// The same, for who has been near it.
    #[inline]
    pub fn peek_at(&self, hint: Hint, key: &[u8]) -> Option<Entry<'_>> {
        if let Some(spot) = self.hinted(hint) {
            let entry = self.page(spot).entry(spot.slot);
            if entry.key() == key {
                return Some(entry);
            }
        }
        let spot = self.find(hint.hash, key).ok()?;
        Some(self.page(spot).entry(spot.slot))
    }

    /// What can be known of where a key stands without a look at anything.
    pub fn hint(&self, key: &[u8]) -> Hint {
        Hint::anywhere((self.hash)(key))
    }

    /// How many keys there are, those whose time has come included.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// How many keys have an end.
    pub fn expiring(&self) -> usize {
        self.expiring
    }

    /// The memory allocated for keys and their values, including unused capacity and excluding [`Keyspace::orphan_bytes`].
    pub fn bytes(&self) -> usize {
        self.memory + self.lists + self.large.live().memory
    }

    fn list_bytes(&self) -> usize {
        let branches: usize = self.branches.iter().map(Branch::memory).sum();
        // There is room for as many branches as for their beginnings.
        branches + self.lows.capacity() * (size_of::<Branch>() + size_of::<u64>())
    }

    /// The total length of keys, values and elements, which is the same on every replica.
    pub fn data_bytes(&self) -> usize {
        self.data
            + self.large.live().data_bytes
            + self.large.orphaned().data_bytes
            + self.receipt_bytes()
            + self.large.ledger().data_bytes
    }

    /// How many keys are of a kind, those whose time has come included.
    pub fn count(&self, is: impl Fn(&[u8]) -> bool) -> usize {
        let pages = self.branches.iter().flat_map(|branch| &branch.pages);
        pages.map(|page| (0..page.count()).filter(|slot| is(page.key(*slot))).count()).sum()
    }

    /// Makes a change. The same changes in the same order give the same keyspace everywhere.
    pub fn apply<'a>(&mut self, change: impl Into<ChangeRef<'a>>) {
        match change.into() {
            ChangeRef::Put(key, data, end) => self.set(self.hint(key), key, data, end),
            ChangeRef::PutCollection(key, data, expires_ms) => {
                self.set_collection(self.hint(key), key, data, expires_ms)
            }
            ChangeRef::PutElement(key, data, expires_ms) => self.large.put_element(key, data, expires_ms),
            ChangeRef::DeleteElement(key) => self.large.delete_element(key),
            ChangeRef::Delete(key) => self.delete(key),
            ChangeRef::Expire(key, expires_ms) => self.expire(key, expires_ms),
            ChangeRef::Clear => self.clear(),
        }
    }

    /// Applies a [`ChangeRef::Put`] to a key that was prefetched. A short value is copied into its page, and a long one may be shared.
    pub fn set(&mut self, hint: Hint, key: &[u8], data: DataRef<'_>, end: Option<u64>) {
        self.put(hint, Entry { key: DataRef::Among(key), value: data, expires_ms: end, is_collection: false });
    }

    /// Like [`Keyspace::set`], for a [`ChangeRef::PutCollection`].
    pub(crate) fn set_collection(&mut self, hint: Hint, key: &[u8], data: DataRef<'_>, expires_ms: Option<u64>) {
        self.put(hint, Entry { key: DataRef::Among(key), value: data, expires_ms, is_collection: true });
    }

    #[inline(always)]
    fn put(&mut self, hint: Hint, entry: Entry<'_>) {
        let (key, data, end) = (entry.key(), entry.value, entry.expires_ms);
        let (clock, used) = (self.clock, self.using());
        let found = self.look_at(hint, key);
        if entry.is_collection || !self.large.is_empty() {
            let old = found.ok().and_then(|spot| self.page(spot).entry(spot.slot).collection_id());
            self.large.change_owner(key, old, entry.collection_id());
        }
        if let Ok(Spot { branch, page, slot }) = found
            && self.branches[branch].pages[page].overwrite(slot, entry, &used)
        {
            return;
        }
        if self.branches.is_empty() {
            self.insert_branch(0, 0, Branch::new(Page::default()));
            self.lists = self.list_bytes();
        }
        let (spot, old) = match found {
            Ok(spot) => (spot, Some(self.page(spot).entry(spot.slot))),
            Err(spot) => (spot, None),
        };
        let old = old.map(|entry| (entry.data().len(), entry.expires_ms));
        let page = &mut self.branches[spot.branch].pages[spot.page];
        let before = page.memory();
        match old {
            Some(_) => {
                let access = used(page.access(spot.slot));
                page.replace(spot.slot, entry, access);
            }
            None => page.insert(spot.slot, hint.hash, entry, Access::new(clock)),
        }
        self.memory = self.memory + page.memory() - before;
        match old {
            Some((length, _)) => self.data -= length,
            None => (self.data, self.count) = (self.data + key.len(), self.count + 1),
        }
        self.data += data.slice().len();
        self.end_changed(spot, old.and_then(|(_, end)| end), end);
        self.rearrange(spot);
    }

    /// Deletes every key.
    pub fn clear(&mut self) {
        self.take();
    }

    /// Deletes every key, and returns the old contents for the caller to free or to restore.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self { clock: self.clock, uses: self.uses, ..Self::with_hash(self.hash) })
    }

    /// Says what time it is, in seconds from any beginning: for [`Keyspace::touch`], and for keys that are written.
    pub fn tick(&mut self, seconds: u32) {
        self.clock = seconds;
    }

    /// A key was read. Members count for themselves: this is no change, and in no digest.
    pub fn touch(&mut self, key: &[u8]) {
        if let Ok(spot) = self.find((self.hash)(key), key) {
            self.touch_at(spot);
        }
    }

    /// What a key holds, whether or not its time has come, for who reads it at this second. Where it `counts` how often a key is used, this is the same as
    /// [`Keyspace::peek`] and [`Keyspace::touch`]. Else the first read in a second notes the time, and all others write nothing.
    #[inline(always)]
    pub fn read(&mut self, hint: Hint, key: &[u8], seconds: u32, counts: bool) -> Option<Entry<'_>> {
        let spot = self.look_at(hint, key).ok()?;
        if counts {
            self.clock = seconds;
            self.touch_at(spot);
        }
        let page = &mut self.branches[spot.branch].pages[spot.page];
        Some(page.read(spot.slot, seconds))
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
        let spot = self.look_at(hint, key).ok()?;
        if counts {
            self.clock = seconds;
            self.touch_at(spot);
        }
        let entry = self.branches[spot.branch].pages[spot.page].read(spot.slot, seconds);
        Some((entry, entry.stored().map(|stored| Collection::new(stored, &self.large))))
    }

    /// The next number of a deterministic pseudo-random sequence.
    pub(crate) fn random(&mut self, seed: u64) -> u64 {
        self.uses += 1;
        XxHash3_64::oneshot_with_seed(seed, &self.uses.to_le_bytes())
    }

    /// Overwrites the idle time and access frequency of a key.
    pub(crate) fn set_usage(&mut self, key: &[u8], idle_seconds: u64, frequency: Option<u8>) {
        if let Ok(spot) = self.find((self.hash)(key), key) {
            let access = Access::restored(self.clock, idle_seconds, frequency);
            self.branches[spot.branch].pages[spot.page].touch(spot.slot, |_| access);
        }
    }

    fn touch_at(&mut self, spot: Spot) {
        let used = self.using();
        self.branches[spot.branch].pages[spot.page].touch(spot.slot, used);
    }

    /// What a use makes of an access.
    fn using(&mut self) -> impl Fn(Access) -> Access + use<> {
        self.uses += 1;
        let chance = XxHash3_64::oneshot_with_seed(self.uses, &[]);
        let clock = self.clock;
        move |access| access.used(clock, chance)
    }

    fn delete(&mut self, key: &[u8]) {
        if let Ok(spot) = self.find((self.hash)(key), key) {
            self.remove(spot);
        }
    }

    fn remove(&mut self, spot: Spot) {
        let page = &mut self.branches[spot.branch].pages[spot.page];
        let before = page.memory();
        let entry = page.entry(spot.slot);
        let (end, data) = (entry.expires_ms, entry.key().len() + entry.data().len());
        self.large.change_owner(entry.key(), entry.collection_id(), None);
        page.remove(spot.slot);
        self.memory = self.memory + page.memory() - before;
        self.data -= data;
        self.count -= 1;
        self.end_changed(spot, end, None);
        self.rearrange(spot);
    }

    fn expire(&mut self, key: &[u8], expires_ms: Option<u64>) {
        let Ok(spot) = self.find((self.hash)(key), key) else { return };
        let page = &mut self.branches[spot.branch].pages[spot.page];
        let (old, before) = (page.entry(spot.slot).expires_ms, page.memory());
        page.expire(spot.slot, expires_ms);
        self.memory = self.memory + page.memory() - before;
        self.touch_at(spot);
        self.end_changed(spot, old, expires_ms);
        self.rearrange(spot);
    }

    fn end_changed(&mut self, spot: Spot, old: Option<u64>, new: Option<u64>) {
        self.expiring = self.expiring + usize::from(new.is_some()) - usize::from(old.is_some());
        self.branches[spot.branch].end_changed(spot.page, old, new);
    }

    #[inline(always)]
    fn page(&self, spot: Spot) -> &Page {
        &self.branches[spot.branch].pages[spot.page]
    }

    /// Where a key stands, or would. Nothing else has the same key, so it is where it is found.
    #[inline(always)]
    fn look_at(&self, hint: Hint, key: &[u8]) -> Result<Spot, Spot> {
        match self.hinted(hint) {
            Some(spot) if self.page(spot).key(spot.slot) == key => Ok(spot),
            _ => self.find(hint.hash, key),
        }
    }

    /// The spot of a hint, if any key stands there.
    #[inline(always)]
    fn hinted(&self, hint: Hint) -> Option<Spot> {
        let spot = hint.spot();
        (spot.slot < self.branches.get(spot.branch)?.pages.get(spot.page)?.count()).then_some(spot)
    }

    /// The same, by its hash alone.
    fn find(&self, hash: u64, key: &[u8]) -> Result<Spot, Spot> {
        if self.branches.is_empty() {
            return Err(Spot::default());
        }
        let branch = branch::last_by(&self.lows, hash, |branch| self.branches[branch].begins_by(hash, key, self.hash));
        let page = self.branches[branch].locate(hash, key, self.hash);
        let slot = self.branches[branch].pages[page].find(hash, key, self.hash);
        slot.map(|slot| Spot { branch, page, slot }).map_err(|slot| Spot { branch, page, slot })
    }

    /// Splits, merges and takes out what has become too large, too small or empty by a change.
    fn rearrange(&mut self, spot: Spot) {
        let branch = &mut self.branches[spot.branch];
        let page = &branch.pages[spot.page];
        let (large, small, empty) = (page.is_large(), page.is_small(), page.count() == 0);
        if !(large || small && branch.pages.len() > 1 || empty) {
            return;
        }
        let around = spot.page.saturating_sub(1)..spot.page + 2;
        let memory = |branch: &Branch, around: std::ops::Range<usize>| -> usize {
            branch.pages.iter().take(around.end).skip(around.start).map(Page::memory).sum()
        };
        let (pages, before) = (branch.pages.len(), memory(branch, around.clone()));
        if large {
            branch.split_page(spot.page, self.hash);
        } else if empty {
            branch.remove_page(spot.page);
        } else {
            branch.merge_page(spot.page);
        }
        let around = around.start..(around.end + branch.pages.len()).saturating_sub(pages);
        self.memory = self.memory + memory(branch, around) - before;
        self.rearrange_branches(spot.branch);
        self.lists = self.list_bytes();
    }

    fn rearrange_branches(&mut self, at: usize) {
        let branch = &mut self.branches[at];
        if branch.pages.is_empty() {
            // What comes after a first branch begins where it began.
            self.lows.remove(if at == 0 && self.branches.len() > 1 { 1 } else { at });
            self.branches.remove(at);
        } else if branch.is_large() {
            let (low, right) = branch.split();
            self.insert_branch(at + 1, low, right);
        } else if branch.is_small() {
            let fits = |left: &usize| self.branches.get(left + 1).is_some_and(|right| self.branches[*left].fits(right));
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
