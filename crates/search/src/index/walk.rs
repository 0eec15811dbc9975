//! Visits the documents that may match a query in the order of their ids, while the index changes.
//!
//! A document keeps its id, and the walk never goes back, so it sees no document twice. It skips
//! those that were added after its start, because such a key may have had another id before. It
//! visits the candidates that the postings gave, and also every document that has been written
//! since its start, because that one may have moved between postings while they were read.

use std::fmt;
use std::iter::Peekable;
use std::task::{Poll, ready};

use roaring::RoaringBitmap;
use roaring::bitmap::IntoIter;

use super::candidates::{Candidates, Gathering, Scope};
use super::{Block, Coverage, Index, Slot};
use crate::budget::Budget;
use crate::offsets::{BLOCK_IDS, Offsets};
use crate::query::Condition;

#[derive(Debug)]
pub(crate) struct Walk {
    /// The version of the index at the start.
    version: u64,
    /// The first id that no document had at the start.
    end: u32,
    /// `None` once the candidates are complete.
    gathering: Option<Gathering>,
    candidates: Candidates,
    next_id: u32,
    /// Reads the candidates in their order. `None` before the first batch, or if all are candidates.
    cursor: Option<Cursor>,
}

/// Seeking each block in the bitmap would cost more than the rest of a walk.
struct Cursor {
    rest: Peekable<IntoIter>,
    /// The first id of the last block that was read, and its candidates.
    first_id: u32,
    offsets: Offsets,
}

impl Cursor {
    fn new(ids: &RoaringBitmap) -> Self {
        Self { rest: ids.clone().into_iter().peekable(), first_id: 0, offsets: Offsets::default() }
    }

    /// The first id of the next block with candidates from `id` on, and those candidates.
    fn next_from(&mut self, id: u32) -> Option<(u32, Offsets)> {
        loop {
            let left = self.offsets & Offsets::starting_at(id.saturating_sub(self.first_id));
            if !left.is_empty() {
                return Some((self.first_id, left));
            }
            self.first_id = self.rest.peek()? / BLOCK_IDS * BLOCK_IDS;
            let in_block = std::iter::from_fn(|| self.rest.next_if(|id| id - self.first_id < BLOCK_IDS));
            self.offsets = in_block.map(|id| id as u8).collect();
        }
    }
}

impl fmt::Debug for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Cursor").field("first_id", &self.first_id).finish_non_exhaustive()
    }
}

/// The documents to visit in one block.
#[derive(Clone, Copy)]
pub(crate) struct Batch<'a> {
    pub block: &'a Block,
    pub first_id: u32,
    pub offsets: Offsets,
    /// Those of them that match for certain, and that the postings still list as at the start.
    pub certain: Offsets,
}

impl Walk {
    pub fn new(index: &Index) -> Self {
        Self {
            version: index.version,
            end: index.next_id,
            gathering: Some(Gathering::default()),
            candidates: Candidates::UNKNOWN,
            next_id: 0,
            cursor: None,
        }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        2 * self.candidates.ids.as_ref().map_or(0, RoaringBitmap::serialized_size)
    }

    /// Finds the candidates. The methods below need them.
    pub fn gather(&mut self, index: &Index, condition: &Condition, budget: &mut Budget) -> Poll<()> {
        if let Some(gathering) = &mut self.gathering {
            self.candidates = ready!(gathering.node(&condition.root, Scope { index, condition, within: None }, budget));
            // Even after `~`, a radius gives the row a distance, which only a check finds.
            self.candidates.are_exact &= !condition.has_radius();
            self.gathering = None;
        }
        Poll::Ready(())
    }

    /// At least the number of the candidates.
    pub fn candidates(&self) -> u64 {
        self.candidates.ids.as_ref().map_or(self.end.into(), |ids| ids.len())
    }

    /// Whether every candidate matches, unless it has been written since the start.
    pub fn is_exact(&self) -> bool {
        self.candidates.are_exact
    }

    /// Whether a document matches for certain.
    pub fn is_certain(&self, index: &Index, id: u32) -> bool {
        self.is_exact() && self.is_candidate(id) && index.slot(id).is_some_and(|slot| slot.changed <= self.version)
    }

    pub fn is_candidate(&self, id: u32) -> bool {
        self.candidates.ids.as_ref().is_none_or(|ids| ids.contains(id))
    }

    /// Before the first batch: has the walk visit only the documents that have been written since the start.
    pub fn keep_only_written(&mut self) {
        self.candidates = Candidates { ids: Some(RoaringBitmap::new()), are_exact: false };
    }

    /// The number of matches, if the walk has not begun and the candidates alone tell it.
    pub fn count(&self, coverage: &Coverage<'_>) -> Option<u64> {
        let is_known = self.is_exact() && self.next_id == 0 && coverage.index.version == self.version;
        if is_known { coverage.count(self.candidates.ids.as_ref()) } else { None }
    }

    /// The next documents to visit, or `None` at the end. The caller says how far it got with
    /// [`Walk::pass`].
    pub fn next_batch<'a>(&mut self, index: &'a Index, budget: &mut Budget) -> Option<Batch<'a>> {
        assert!(self.gathering.is_none(), "the candidates are not complete");
        let next = match &self.candidates.ids {
            Some(ids) => self.cursor.get_or_insert_with(|| Cursor::new(ids)).next_from(self.next_id),
            None => Some((self.next_id / BLOCK_IDS * BLOCK_IDS, Offsets::starting_at(self.next_id % BLOCK_IDS))),
        };
        let (listed_block, listed) = next.unwrap_or((u32::MAX, Offsets::default()));
        if index.version == self.version {
            self.next_id = self.next_id.max(listed_block);
        }
        while self.next_id < self.end {
            let block = &index.blocks[(self.next_id / BLOCK_IDS) as usize];
            let first_id = self.next_id - self.next_id % BLOCK_IDS;
            let has_changed = block.changed > self.version;
            if !has_changed && first_id != listed_block {
                budget.spend(5);
                self.next_id = first_id + BLOCK_IDS;
                continue;
            }
            let mut offsets = if first_id == listed_block { listed & block.occupied } else { Offsets::default() };
            let mut certain = if self.is_exact() { offsets } else { Offsets::default() };
            budget.spend(if self.cursor.is_some() { 100 + 4 * offsets.len() } else { 50 });
            if has_changed {
                budget.spend(1500);
                let unvisited = block.occupied & Offsets::starting_at(self.next_id % BLOCK_IDS);
                let written = unvisited.filter(|offset| block.slot(offset).is_some_and(|it| it.changed > self.version));
                written.iter().for_each(|offset| offsets.insert(offset));
                certain = certain - written;
            }
            return Some(Batch { block, first_id, offsets, certain });
        }
        None
    }

    /// The document with an id, unless it was added after the start.
    pub fn slot<'a>(&self, index: &'a Index, id: u32) -> Option<&'a Slot> {
        index.slot(id).filter(|slot| slot.created <= self.version)
    }

    /// Moves on to just after an offset of a batch.
    pub fn pass(&mut self, batch: &Batch<'_>, offset: u8) {
        self.next_id = batch.first_id + u32::from(offset) + 1;
    }
}
