//! Several keys that will be asked for next: one step of the way for all of them, then the next step.
//!
//! Looking a key up is a handful of reads. Each depends on the one before, and in a large keyspace most of them wait for
//! memory. But the reads for one key do not depend on those for another, and a processor waits for many at the same time if
//! they come close together. So the way is gone for all keys at once, for nothing but that what lies on it is near when it is
//! asked for (group prefetching, after Chen, Ailamaki, Gibbons and Mowry, 2004).

use super::branch::{Branch, last_by};
use super::page::Page;
use super::{Keyspace, Spot, place};
use crate::types::near;

/// Where to look for a key first. It may stand elsewhere by now: whoever looks there compares the key.
#[derive(Clone, Copy, Debug)]
pub struct Hint {
    pub(super) hash: u64,
    pub(super) spot: Option<Spot>,
}

impl Hint {
    /// What is known of a key before any keyspace is looked at.
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Self { hash: place::hash(key), spot: None }
    }
}

/// On the way to a key.
#[derive(Clone, Copy, Debug)]
pub struct Approach<'a> {
    keyspace: &'a Keyspace,
    hash: u64,
    branch: Option<&'a Branch>,
    page: Option<&'a Page>,
    spot: Spot,
}

impl<'a> Approach<'a> {
    /// Goes the way for all of these. Each step reads what the one before has asked for, and asks for what the next will read.
    #[inline]
    pub fn go(group: &mut [Option<Self>]) {
        group.iter_mut().flatten().for_each(Self::reach_branch);
        group.iter_mut().flatten().for_each(Self::reach_pages);
        group.iter_mut().flatten().for_each(Self::reach_page);
        group.iter_mut().flatten().for_each(Self::reach_slots);
        group.iter_mut().flatten().for_each(Self::reach_record);
    }

    /// Reads nothing of the keyspace yet.
    pub fn new(keyspace: &'a Keyspace, hint: Hint) -> Self {
        Self { keyspace, hash: hint.hash, branch: None, page: None, spot: Spot::default() }
    }

    /// What is known once all steps are taken.
    pub fn hint(&self) -> Hint {
        Hint { hash: self.hash, spot: self.page.map(|_| self.spot) }
    }

    #[inline]
    fn reach_branch(&mut self) {
        let Keyspace { branches, lows, .. } = self.keyspace;
        self.spot.branch = last_by(lows, self.hash, |_| true);
        self.branch = branches.get(self.spot.branch);
        self.branch.into_iter().for_each(near::all);
    }

    #[inline]
    fn reach_pages(&mut self) {
        self.branch.into_iter().for_each(Branch::approach);
    }

    #[inline]
    fn reach_page(&mut self) {
        let Some(branch) = self.branch else { return };
        self.spot.page = branch.near(self.hash);
        self.page = Some(&branch.pages[self.spot.page]);
        self.page.into_iter().for_each(near::all);
    }

    #[inline]
    fn reach_slots(&mut self) {
        self.page.into_iter().for_each(Page::approach);
    }

    #[inline]
    fn reach_record(&mut self) {
        let Some(page) = self.page else { return };
        self.spot.slot = page.near(self.hash);
        if self.spot.slot < page.count() {
            near::all(page.bytes(self.spot.slot));
        }
    }
}
