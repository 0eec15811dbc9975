//! The middle level of the keyspace's tree: up to a few hundred consecutive pages, and the lowest hash of each.
//!
//! A key belongs to the last page whose lower bound is at most the key's hash. If keys with one hash fill several pages, those
//! pages have the same bound, and their first keys decide. The first page has the bound of its branch.

use super::order::{Hash, partition_point};
use super::page::Page;
use super::relocation::Mover;
use keyval_types::prefetch;

/// A branch with more pages is split.
const MAX_PAGES: usize = 256;
/// A branch with at most this many pages has all their headers prefetched.
const FEW_PAGES: usize = 4;
/// The most entries by which a branch's vectors grow at a time, to limit their unused capacity.
const MAX_GROWTH: usize = 16;

/// An inner node of the keyspace's B+-tree: a run of consecutive pages (leaves). It has at least one page, and no page is empty.
#[derive(Clone, Debug)]
pub(super) struct Branch {
    /// The lower bound of each page's hashes.
    lows: Vec<u64>,
    /// The earliest expiry in each page, or `u64::MAX` for none.
    page_expiries: Vec<u64>,
    pub pages: Vec<Page>,
    /// The minimum of `page_expiries`.
    pub next_expiry: u64,
}

impl Branch {
    pub fn new(page: Page) -> Self {
        let mut branch = Self { lows: Vec::new(), page_expiries: Vec::new(), pages: Vec::new(), next_expiry: u64::MAX };
        branch.push(0, page);
        branch
    }

    /// Appends a page whose hashes start at `low`.
    pub fn push(&mut self, low: u64, page: Page) {
        let expiry = page.next_expiry();
        self.next_expiry = self.next_expiry.min(expiry);
        self.insert(self.pages.len(), low, page, expiry);
    }

    /// The bytes allocated for the lists, excluding the pages' buffers.
    pub fn memory(&self) -> usize {
        let Self { lows, page_expiries, pages, .. } = self;
        (lows.capacity() + page_expiries.capacity()) * size_of::<u64>() + pages.capacity() * size_of::<Page>()
    }

    pub fn relocate_lists(&mut self, mover: &mut Mover) {
        mover.vector(&mut self.lows);
        mover.vector(&mut self.page_expiries);
        mover.vector(&mut self.pages);
    }

    /// The index of the page that holds this key, or into which it would be inserted.
    pub fn locate(&self, hash: u64, key: &[u8], hash_of: Hash) -> usize {
        // The caller reads a `Page` struct next, usually one near the first in memory. Prefetch that while `lows` is searched.
        prefetch::value(&self.pages[0]);
        find_child(&self.lows, hash, |page| self.pages[page].starts_at_or_before(hash, key, hash_of))
    }

    /// Prefetches the entries of `lows` that a binary search for a page reads first.
    #[inline]
    pub fn prefetch_bounds(&self) {
        let quarter = self.lows.len() / 4;
        (1..4).for_each(|part| prefetch::value(&self.lows[part * quarter]));
        // With so few pages, prefetch every `Page` struct instead of waiting for the search to tell which one is needed.
        if self.pages.len() <= FEW_PAGES {
            prefetch::prefix(&self.pages[0], FEW_PAGES * size_of::<Page>());
        }
    }

    /// The index of the page for a key with this hash, found without comparing keys. If hashes collide, it may be a neighbouring page.
    #[inline]
    pub fn probable_page(&self, hash: u64) -> usize {
        self.lows.partition_point(|low| *low <= hash).saturating_sub(1)
    }

    /// Whether the branch's first entry sorts at or before this key.
    pub fn starts_at_or_before(&self, hash: u64, key: &[u8], hash_of: Hash) -> bool {
        self.pages[0].starts_at_or_before(hash, key, hash_of)
    }

    /// The earliest expiry and the index of each page in which an entry expires by `wall_ms`.
    pub fn pages_expiring_by(&self, wall_ms: u64) -> impl Iterator<Item = (u64, usize)> {
        self.page_expiries.iter().copied().zip(0..).filter(move |(expiry, _)| *expiry <= wall_ms)
    }

    /// Updates the earliest expiries after an entry of a page was added, removed or given another expiry.
    pub fn expiry_changed(&mut self, page: usize, old: Option<u64>, new: Option<u64>) {
        // Most keys have no expiry, and should not cost a cache miss on `page_expiries`.
        if old.is_none() && new.is_none() {
            return;
        }
        let before = self.page_expiries[page];
        let new = new.unwrap_or(u64::MAX);
        if new <= before {
            self.set_page_expiry(page, new);
        } else if old == Some(before) {
            self.set_page_expiry(page, self.pages[page].next_expiry());
        }
    }

    fn set_page_expiry(&mut self, page: usize, expiry: u64) {
        let before = std::mem::replace(&mut self.page_expiries[page], expiry);
        if expiry <= self.next_expiry {
            self.next_expiry = expiry;
        } else if before == self.next_expiry {
            self.next_expiry = self.page_expiries.iter().copied().min().unwrap_or(u64::MAX);
        }
    }

    pub fn split_page(&mut self, page: usize, hash_of: Hash) {
        let right = self.pages[page].split();
        let low = hash_of(right.key(0));
        let mut expiry = u64::MAX;
        if self.page_expiries[page] != u64::MAX {
            expiry = right.next_expiry();
            self.page_expiries[page] = self.pages[page].next_expiry();
        }
        self.insert(page + 1, low, right, expiry);
    }

    /// Merges a page with the next or else the previous one, if the two fit into one page.
    pub fn merge_page(&mut self, page: usize) {
        let fits = |left: &usize| self.pages.get(left + 1).is_some_and(|right| self.pages[*left].can_merge(right));
        let left = [Some(page), page.checked_sub(1)].into_iter().flatten().find(fits);
        let Some(left) = left else { return };
        let right = self.pages.remove(left + 1);
        let expiry = self.page_expiries.remove(left + 1);
        self.lows.remove(left + 1);
        self.pages[left].append(&right);
        self.page_expiries[left] = self.page_expiries[left].min(expiry);
        self.shrink();
    }

    /// Removes an empty page.
    pub fn remove_page(&mut self, page: usize) {
        self.set_page_expiry(page, u64::MAX);
        // A new first page inherits the lower bound of the old one.
        self.lows.remove(if page == 0 && self.pages.len() > 1 { 1 } else { page });
        self.page_expiries.remove(page);
        self.pages.remove(page);
        self.shrink();
    }

    pub fn is_overfull(&self) -> bool {
        self.pages.len() > MAX_PAGES
    }

    pub fn is_underfull(&self) -> bool {
        self.pages.len() < MAX_PAGES / 4
    }

    /// Whether merging this branch with the next would leave enough room that the result is not split again soon.
    pub fn can_merge(&self, next: &Self) -> bool {
        self.pages.len() + next.pages.len() <= MAX_PAGES * 3 / 4
    }

    /// Moves the upper half of the pages to a new branch, and returns that branch with the lower bound of its hashes.
    pub fn split(&mut self) -> (u64, Self) {
        let half = self.pages.len() / 2;
        let right = (self.lows.split_off(half), self.page_expiries.split_off(half), self.pages.split_off(half));
        let mut right = Self { lows: right.0, page_expiries: right.1, pages: right.2, next_expiry: u64::MAX };
        for branch in [&mut *self, &mut right] {
            branch.shrink();
            branch.next_expiry = branch.page_expiries.iter().copied().min().unwrap_or(u64::MAX);
        }
        (right.lows[0], right)
    }

    /// Lowers the bound of the first page, which would otherwise split into a page with a smaller bound than its own.
    pub fn extend_down_to(&mut self, low: u64) {
        self.lows[0] = low;
    }

    /// Appends the following branch, whose lower bound is `low`.
    pub fn append(&mut self, low: u64, mut right: Self) {
        right.extend_down_to(low);
        self.lows.append(&mut right.lows);
        self.page_expiries.append(&mut right.page_expiries);
        self.pages.append(&mut right.pages);
        self.next_expiry = self.next_expiry.min(right.next_expiry);
        self.shrink();
    }

    fn insert(&mut self, at: usize, low: u64, page: Page, expiry: u64) {
        if self.pages.len() == self.pages.capacity() {
            let step = (self.pages.len() / 8).clamp(1, MAX_GROWTH);
            self.lows.reserve_exact(step);
            self.page_expiries.reserve_exact(step);
            self.pages.reserve_exact(step);
        }
        self.lows.insert(at, low);
        self.page_expiries.insert(at, expiry);
        self.pages.insert(at, page);
    }

    fn shrink(&mut self) {
        let capacity = self.pages.len() + MAX_GROWTH;
        if self.pages.capacity() > capacity + MAX_GROWTH {
            self.lows.shrink_to(capacity);
            self.page_expiries.shrink_to(capacity);
            self.pages.shrink_to(capacity);
        }
    }
}

/// The index of the last child whose lower bound is at most `hash`, or 0 if there is none. Among children whose bound equals
/// `hash`, `starts_at_or_before` decides by their first keys.
#[inline]
pub(super) fn find_child(lows: &[u64], hash: u64, starts_at_or_before: impl Fn(usize) -> bool) -> usize {
    if lows.len() < 2 {
        return 0;
    }
    let first = lows.partition_point(|low| *low < hash);
    let mut next = first;
    if lows.get(first) == Some(&hash) {
        let equal = lows[first..].partition_point(|low| *low == hash);
        next = partition_point(first..first + equal, |at| at == 0 || starts_at_or_before(at));
    }
    next.saturating_sub(1)
}

#[cfg(test)]
impl Branch {
    /// Asserts that the branch's hash bounds and cached expiries agree with its pages, and that the first bound is `from`.
    pub fn check(&self, from: u64) {
        assert!(from == self.lows[0] && self.lows.is_sorted(), "{from} {:?}", self.lows);
        assert!(self.lows.len() == self.pages.len() && self.pages.len() <= MAX_PAGES);
        let page_expiries: Vec<u64> = self.pages.iter().map(Page::next_expiry).collect();
        assert_eq!((&self.page_expiries, Some(&self.next_expiry)), (&page_expiries, page_expiries.iter().min()));
    }
}
