//! Prefetches the paths to several keys together, so that their cache misses overlap before the commands run.

use bytes::Bytes;

use super::branch::{Branch, find_child};
use super::page::Page;
use super::{Keyspace, Location, order};
use keyval_types::prefetch;

/// How much of a long value is prefetched. The hardware prefetcher takes over from there.
const PREFETCHED_VALUE_BYTES: usize = 1_024;

/// Prefetches the start of a long value.
pub(super) fn prefetch_value(value: &Bytes) {
    prefetch::prefix(&**value, PREFETCHED_VALUE_BYTES.min(value.len()));
}

/// A key's hash and probable location. The location may be stale, so a lookup compares the key that it finds there.
#[derive(Clone, Copy, Debug)]
pub struct Hint {
    pub(super) hash: u64,
    // The key's probable location: the fields of `Location`, in smaller integers.
    branch: u32,
    page: u16,
    slot: u16,
}

impl Default for Hint {
    #[inline]
    fn default() -> Self {
        Self::from_hash(0)
    }
}

impl Hint {
    /// Hashes a key for a later lookup. The returned hint has no location yet, which prefetching can add.
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Self::from_hash(order::hash(key))
    }

    /// A hint that carries only a hash. Its location is out of bounds in every keyspace, so a lookup searches the tree.
    #[inline]
    pub(super) fn from_hash(hash: u64) -> Self {
        Self { hash, branch: u32::MAX, page: 0, slot: 0 }
    }

    #[inline]
    pub(super) fn location(self) -> Location {
        Location { branch: self.branch as usize, page: self.page.into(), slot: self.slot.into() }
    }
}

/// The state of prefetching the path to one key.
#[derive(Clone, Copy, Debug)]
pub struct KeyPrefetch<'a> {
    keyspace: &'a Keyspace,
    hint: Hint,
    branch: Option<&'a Branch>,
    page: Option<&'a Page>,
}

impl<'a> KeyPrefetch<'a> {
    /// Descends the tree for all keys together, level by level, so that their cache misses overlap. Each step reads what the previous
    /// one prefetched.
    #[inline]
    pub fn run(group: &mut [Option<Self>]) {
        group.iter_mut().flatten().for_each(Self::prefetch_branch);
        group.iter_mut().flatten().for_each(Self::prefetch_bounds);
        group.iter_mut().flatten().for_each(Self::prefetch_page);
        group.iter_mut().flatten().for_each(Self::prefetch_slots);
        let mut has_external = false;
        group.iter_mut().flatten().for_each(|key| has_external |= key.prefetch_record());
        if has_external {
            Self::prefetch_external_values(group);
        }
    }

    /// Prefetches the first bytes of the values that are stored outside their pages.
    #[inline(never)]
    fn prefetch_external_values(group: &[Option<Self>]) {
        let values = group.iter().flatten().filter_map(|key| key.page?.external_value(key.hint.slot.into()));
        values.clone().for_each(prefetch::value);
        values.for_each(prefetch_value);
    }

    /// Starts a prefetch without reading the keyspace.
    #[inline]
    pub fn new(keyspace: &'a Keyspace, hint: Hint) -> Self {
        Self { keyspace, hint, branch: None, page: None }
    }

    /// The key's probable location, once [`KeyPrefetch::run`] has run.
    #[inline]
    pub fn hint(&self) -> Hint {
        self.hint
    }

    #[inline(always)]
    fn prefetch_branch(&mut self) {
        let Keyspace { branches, lows, .. } = self.keyspace;
        let branch = find_child(lows, self.hint.hash, |_| true);
        (self.hint.branch, self.branch) = (branch as u32, branches.get(branch));
        self.branch.filter(|_| branches.spilled()).into_iter().for_each(prefetch::value);
    }

    #[inline(always)]
    fn prefetch_bounds(&mut self) {
        self.branch.into_iter().for_each(Branch::prefetch_bounds);
    }

    #[inline(always)]
    fn prefetch_page(&mut self) {
        let Some(branch) = self.branch else { return };
        let page = branch.probable_page(self.hint.hash);
        (self.hint.page, self.page) = (page as u16, branch.pages.get(page));
        self.page.into_iter().for_each(prefetch::value);
    }

    #[inline(always)]
    fn prefetch_slots(&mut self) {
        self.page.into_iter().for_each(Page::prefetch_slots);
    }

    /// Prefetches the key's record. Returns whether its page has long keys or values in separate allocations.
    #[inline(always)]
    fn prefetch_record(&mut self) -> bool {
        let Some(page) = self.page else { return false };
        let slot = page.probable_slot(self.hint.hash);
        self.hint.slot = slot as u16;
        if slot < page.count() {
            page.prefetch_record(slot);
        }
        page.prefetch_external()
    }
}
