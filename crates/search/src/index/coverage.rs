//! Which documents of an index a query covers, found without reading their slots where possible.

use std::cell::OnceCell;
use std::ops::Bound;

use roaring::RoaringBitmap;

use super::{Block, Index, Partitions};
use crate::budget::Budget;
use crate::offsets::{BLOCK_IDS, Offsets};
use crate::record::term::{self, Kind};

/// The documents of some partitions that have not expired, during one slice.
pub(crate) struct Coverage<'a> {
    pub index: &'a Index,
    partitions: &'a Partitions,
    now: u64,
    /// The documents of the partitions, expired or not. Most small queries never ask.
    documents: OnceCell<u64>,
}

impl<'a> Coverage<'a> {
    pub fn new(index: &'a Index, partitions: &'a Partitions, now: u64) -> Self {
        Self { index, partitions, now, documents: OnceCell::new() }
    }

    fn documents(&self) -> u64 {
        *self.documents.get_or_init(|| self.index.totals(self.partitions).0)
    }

    fn has_all_partitions(&self) -> bool {
        self.documents() == self.index.len()
    }

    /// The partition of the document with an id, if it is covered.
    pub fn partition_of(&self, id: u32) -> Option<u32> {
        let block = self.index.blocks.get((id / BLOCK_IDS) as usize)?;
        if !block.occupied.contains(id as u8) || self.has_expired(block, id as u8) {
            return None;
        }
        self.index.partition_among(block, id as u8, self.partitions)
    }

    /// Like [`Coverage::partition_of`], but it may be true for an expired document.
    pub fn may_cover(&self, id: u32) -> bool {
        self.has_all_partitions() || self.partition_of(id).is_some()
    }

    /// How many of so many ids are likely to be covered, and their share of all documents.
    pub fn estimate(&self, ids: u64) -> (u64, f64) {
        let all = self.index.len().max(1);
        let covered = ids.min(all) * self.documents() / all;
        (covered, covered as f64 / all as f64)
    }

    fn has_expired(&self, block: &Block, offset: u8) -> bool {
        block.earliest_expiry <= self.now && block.slot(offset).is_some_and(|slot| slot.record.expiry.key <= self.now)
    }

    /// Those of some offsets whose documents are covered.
    pub fn within(&self, block: &Block, offsets: Offsets, budget: &mut Budget) -> Offsets {
        let mut covered = offsets & block.occupied;
        if !self.has_all_partitions() {
            budget.spend(4 * covered.len());
            covered = covered.filter(|offset| self.index.partition_among(block, offset, self.partitions).is_some());
        }
        if block.earliest_expiry <= self.now {
            budget.spend(10 * covered.len());
            covered = covered.filter(|offset| !self.has_expired(block, offset));
        }
        covered
    }

    /// How many of the ids, or of all ids, are covered. `None` if that takes a look at each.
    pub fn count(&self, ids: Option<&RoaringBitmap>) -> Option<u64> {
        let end = term::after(Kind::Expiry.instant(self.now));
        if self.index.postings.range(Bound::Included(&Kind::Expiry.instant(0)), &end).next().is_some() {
            return None;
        }
        match ids {
            None => Some(self.documents()),
            Some(ids) if self.has_all_partitions() => Some(ids.difference_len(&self.index.free_ids)),
            Some(_) => None,
        }
    }
}
