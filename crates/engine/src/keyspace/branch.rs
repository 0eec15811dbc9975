//! Some hundred pages that follow each other, and where each begins.
//!
//! A key belongs to the last page that begins at its hash or before. Where keys of one hash fill several pages, all of these
//! begin at it, and their first keys tell. The first page takes what comes before it, too.

use super::page::Page;
use super::place::{Hash, partition_point};
use keyval_types::near;

/// More pages than these, and a branch is split.
const MOST: usize = 256;
/// So few pages are brought near all at once.
const FEW: usize = 4;
/// So many places are allocated at a time.
const STEP: usize = 16;

/// Some hundred pages; never none, and none of them empty.
#[derive(Clone, Debug)]
pub(super) struct Branch {
    lows: Vec<u64>,
    dues: Vec<u64>,
    pub pages: Vec<Page>,
    /// When the first of all entries ends; the end of time for never.
    pub due: u64,
}

impl Branch {
    pub fn new(page: Page) -> Self {
        let mut branch = Self { lows: Vec::new(), dues: Vec::new(), pages: Vec::new(), due: u64::MAX };
        branch.push(0, page);
        branch
    }

    /// Puts a page behind all others, which begins at this hash.
    pub fn push(&mut self, low: u64, page: Page) {
        let due = page.due();
        self.due = self.due.min(due);
        self.insert(self.pages.len(), low, page, due);
    }

    /// What it has allocated, without what its pages have.
    pub fn memory(&self) -> usize {
        let Self { lows, dues, pages, .. } = self;
        (lows.capacity() + dues.capacity()) * size_of::<u64>() + pages.capacity() * size_of::<Page>()
    }

    /// The page of a key.
    pub fn locate(&self, hash: u64, key: &[u8], hash_of: Hash) -> usize {
        // Needed next, and mostly near the one that will be found: read beside the hashes rather than after them.
        near::all(&self.pages[0]);
        last_by(&self.lows, hash, |page| self.pages[page].begins_by(hash, key, hash_of))
    }

    /// Brings near what a search for a page reads first: of a few, all.
    #[inline]
    pub fn approach(&self) {
        let quarter = self.lows.len() / 4;
        (1..4).for_each(|part| near::all(&self.lows[part * quarter]));
        // Whichever it is, it comes meanwhile.
        if self.pages.len() <= FEW {
            near::front(&self.pages[0], FEW * size_of::<Page>());
        }
    }

    /// The page of a key with this hash, or one beside it.
    #[inline]
    pub fn near(&self, hash: u64) -> usize {
        self.lows.partition_point(|low| *low <= hash).saturating_sub(1)
    }

    /// Whether its first entry stands at this place or before it.
    pub fn begins_by(&self, hash: u64, key: &[u8], hash_of: Hash) -> bool {
        self.pages[0].begins_by(hash, key, hash_of)
    }

    /// The pages with an entry that ends by then.
    pub fn due_by(&self, wall_ms: u64) -> impl Iterator<Item = (u64, usize)> {
        self.dues.iter().copied().zip(0..).filter(move |(due, _)| *due <= wall_ms)
    }

    /// An entry of a page ends at another time now, or is gone, or is new.
    pub fn end_changed(&mut self, page: usize, old: Option<u64>, new: Option<u64>) {
        // Most never end, and nothing is looked at for them.
        if old.is_none() && new.is_none() {
            return;
        }
        let before = self.dues[page];
        let new = new.unwrap_or(u64::MAX);
        if new <= before {
            self.set_due(page, new);
        } else if old == Some(before) {
            self.set_due(page, self.pages[page].due());
        }
    }

    fn set_due(&mut self, page: usize, due: u64) {
        let before = std::mem::replace(&mut self.dues[page], due);
        if due <= self.due {
            self.due = due;
        } else if before == self.due {
            self.due = self.dues.iter().copied().min().unwrap_or(u64::MAX);
        }
    }

    /// Splits a page that is large.
    pub fn split_page(&mut self, page: usize, hash_of: Hash) {
        let right = self.pages[page].split();
        let low = hash_of(right.key(0));
        let mut due = u64::MAX;
        if self.dues[page] != u64::MAX {
            due = right.due();
            self.dues[page] = self.pages[page].due();
        }
        self.insert(page + 1, low, right, due);
    }

    /// Merges a page that is small with the one behind it, or before it, if both are not too much for one.
    pub fn merge_page(&mut self, page: usize) {
        let fits = |left: &usize| self.pages.get(left + 1).is_some_and(|right| self.pages[*left].fits(right));
        let left = [Some(page), page.checked_sub(1)].into_iter().flatten().find(fits);
        let Some(left) = left else { return };
        let right = self.pages.remove(left + 1);
        let due = self.dues.remove(left + 1);
        self.lows.remove(left + 1);
        self.pages[left].append(&right);
        self.dues[left] = self.dues[left].min(due);
        self.shrink();
    }

    /// Takes out a page that is empty.
    pub fn remove_page(&mut self, page: usize) {
        self.set_due(page, u64::MAX);
        // What comes after a first page begins where it began.
        self.lows.remove(if page == 0 && self.pages.len() > 1 { 1 } else { page });
        self.dues.remove(page);
        self.pages.remove(page);
        self.shrink();
    }

    /// Whether it is to be split.
    pub fn is_large(&self) -> bool {
        self.pages.len() > MOST
    }

    /// Whether it is to be merged with a neighbour.
    pub fn is_small(&self) -> bool {
        self.pages.len() < MOST / 4
    }

    /// Whether this and that make up a branch that is not to be split soon.
    pub fn fits(&self, next: &Self) -> bool {
        self.pages.len() + next.pages.len() <= MOST * 3 / 4
    }

    /// Splits it; what is returned follows, from this hash on.
    pub fn split(&mut self) -> (u64, Self) {
        let half = self.pages.len() / 2;
        let right = (self.lows.split_off(half), self.dues.split_off(half), self.pages.split_off(half));
        let mut right = Self { lows: right.0, dues: right.1, pages: right.2, due: u64::MAX };
        for branch in [&mut *self, &mut right] {
            branch.shrink();
            branch.due = branch.dues.iter().copied().min().unwrap_or(u64::MAX);
        }
        (right.lows[0], right)
    }

    /// Appends what follows, from this hash on.
    pub fn append(&mut self, low: u64, mut right: Self) {
        right.lows[0] = low;
        self.lows.append(&mut right.lows);
        self.dues.append(&mut right.dues);
        self.pages.append(&mut right.pages);
        self.due = self.due.min(right.due);
        self.shrink();
    }

    fn insert(&mut self, at: usize, low: u64, page: Page, due: u64) {
        if self.pages.len() == self.pages.capacity() {
            let step = (self.pages.len() / 8).clamp(1, STEP);
            self.lows.reserve_exact(step);
            self.dues.reserve_exact(step);
            self.pages.reserve_exact(step);
        }
        self.lows.insert(at, low);
        self.dues.insert(at, due);
        self.pages.insert(at, page);
    }

    fn shrink(&mut self) {
        let most = self.pages.len() + STEP;
        if self.pages.capacity() > most + STEP {
            self.lows.shrink_to(most);
            self.dues.shrink_to(most);
            self.pages.shrink_to(most);
        }
    }
}

/// The last that begins by a hash; of those that begin at it, the last whose first key does, too. The first, if none does.
#[inline]
pub(super) fn last_by(lows: &[u64], hash: u64, begins_by: impl Fn(usize) -> bool) -> usize {
    if lows.len() < 2 {
        return 0;
    }
    let first = lows.partition_point(|low| *low < hash);
    let mut next = first;
    if lows.get(first) == Some(&hash) {
        let equal = lows[first..].partition_point(|low| *low == hash);
        next = partition_point(first..first + equal, |at| at == 0 || begins_by(at));
    }
    next.saturating_sub(1)
}

#[cfg(test)]
impl Branch {
    /// Panics unless all it keeps beside its pages is what follows from them. All of it stands from a hash on.
    pub fn check(&self, from: u64) {
        assert!(from <= self.lows[0] && self.lows.is_sorted(), "{from} {:?}", self.lows);
        assert!(self.lows.len() == self.pages.len() && self.pages.len() <= MOST);
        let dues: Vec<u64> = self.pages.iter().map(Page::due).collect();
        assert_eq!((&self.dues, Some(&self.due)), (&dues, dues.iter().min()));
    }
}
