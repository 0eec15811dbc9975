//! The ways to several keys, gone for nothing but that what lies on them is near when the keys are asked for (`machines::store::approach`).

use bytes::Bytes;

use super::branch::{Branch, last_by};
use super::page::Page;
use super::{Keyspace, Spot, place};
use keyval_types::near;

/// So many bytes of a long value are asked for. Who reads on from there is foreseen by the processor.
const FIRST: usize = 1_024;

/// Brings near the beginning of a long value.
pub(super) fn first_bytes(value: &Bytes) {
    near::front(&**value, FIRST.min(value.len()));
}

/// Where to look for a key first. It may stand elsewhere by now: whoever looks there compares the key.
#[derive(Clone, Copy, Debug)]
pub struct Hint {
    pub(super) hash: u64,
    // A spot, in as few bytes as it takes.
    branch: u32,
    page: u16,
    slot: u16,
}

impl Default for Hint {
    #[inline]
    fn default() -> Self {
        Self::anywhere(0)
    }
}

impl Hint {
    /// What is known of a key before any keyspace is looked at.
    #[inline]
    pub fn of(key: &[u8]) -> Self {
        Self::anywhere(place::hash(key))
    }

    /// With a spot that no keyspace has.
    #[inline]
    pub(super) fn anywhere(hash: u64) -> Self {
        Self { hash, branch: u32::MAX, page: 0, slot: 0 }
    }

    #[inline]
    pub(super) fn spot(self) -> Spot {
        Spot { branch: self.branch as usize, page: self.page.into(), slot: self.slot.into() }
    }
}

/// On the way to a key.
#[derive(Clone, Copy, Debug)]
pub struct Approach<'a> {
    keyspace: &'a Keyspace,
    hint: Hint,
    branch: Option<&'a Branch>,
    page: Option<&'a Page>,
}

impl<'a> Approach<'a> {
    /// Goes the way for all of these. Each step reads what the one before has asked for, and asks for what the next will read.
    #[inline]
    pub fn go(group: &mut [Option<Self>]) {
        group.iter_mut().flatten().for_each(Self::reach_branch);
        group.iter_mut().flatten().for_each(Self::reach_pages);
        group.iter_mut().flatten().for_each(Self::reach_page);
        group.iter_mut().flatten().for_each(Self::reach_slots);
        let mut has_outside = false;
        group.iter_mut().flatten().for_each(|key| has_outside |= key.reach_record());
        if has_outside {
            Self::go_outside(group);
        }
    }

    /// Goes on to long values, as far as their first bytes.
    #[inline(never)]
    fn go_outside(group: &[Option<Self>]) {
        let values = group.iter().flatten().filter_map(|key| key.page?.long_value(key.hint.slot.into()));
        values.clone().for_each(near::all);
        values.for_each(first_bytes);
    }

    /// Reads nothing of the keyspace yet.
    #[inline]
    pub fn new(keyspace: &'a Keyspace, hint: Hint) -> Self {
        Self { keyspace, hint, branch: None, page: None }
    }

    /// What is known once all steps are taken.
    #[inline]
    pub fn hint(&self) -> Hint {
        self.hint
    }

    #[inline(always)]
    fn reach_branch(&mut self) {
        let Keyspace { branches, lows, .. } = self.keyspace;
        let branch = last_by(lows, self.hint.hash, |_| true);
        (self.hint.branch, self.branch) = (branch as u32, branches.get(branch));
        self.branch.filter(|_| branches.spilled()).into_iter().for_each(near::all);
    }

    #[inline(always)]
    fn reach_pages(&mut self) {
        self.branch.into_iter().for_each(Branch::approach);
    }

    #[inline(always)]
    fn reach_page(&mut self) {
        let Some(branch) = self.branch else { return };
        let page = branch.near(self.hint.hash);
        (self.hint.page, self.page) = (page as u16, branch.pages.get(page));
        self.page.into_iter().for_each(near::all);
    }

    #[inline(always)]
    fn reach_slots(&mut self) {
        self.page.into_iter().for_each(Page::approach);
    }

    /// Says whether the way may go on outside of the page.
    #[inline(always)]
    fn reach_record(&mut self) -> bool {
        let Some(page) = self.page else { return false };
        let slot = page.near(self.hint.hash);
        self.hint.slot = slot as u16;
        if slot < page.count() {
            near::all(page.bytes(slot));
        }
        page.approach_outside()
    }
}
