//! Visits the documents that may match a query in the order of their ids, while the index changes.
//!
//! A document keeps its id, and the walk never goes back, so it sees no document twice. It skips
//! those that were added after its start, because such a key may have had another id before. It
//! visits the candidates that the postings gave, and also every document that has been written
//! since its start, because that one may have moved between postings while they were read.

use std::task::{Poll, ready};

use super::candidates::{Candidates, Gathering, Scope, offsets_from};
use super::{BLOCK_IDS, Block, Index, Slot};
use crate::budget::Budget;
use crate::query::Condition;
use crate::vector::Offsets;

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
}

impl Walk {
    pub fn new(index: &Index) -> Self {
        Self {
            version: index.version,
            end: index.next_id,
            gathering: Some(Gathering::default()),
            candidates: None,
            next_id: 0,
        }
    }

    /// The next block with documents to visit, and their offsets, or `None` at the end. The caller
    /// says how far it got with [`Walk::pass`].
    pub fn next_block<'a>(
        &mut self,
        index: &'a Index,
        condition: &Condition,
        budget: &mut Budget,
    ) -> Poll<Option<(&'a Block, Offsets)>> {
        if let Some(gathering) = &mut self.gathering {
            self.candidates = ready!(gathering.node(&condition.root, Scope { index, condition, within: None }, budget));
            self.gathering = None;
        }
        let next_candidate = match &self.candidates {
            Some(ids) => ids.range(self.next_id..).next().unwrap_or(self.end),
            None => self.next_id,
        };
        if index.version == self.version {
            self.next_id = next_candidate;
        }
        while let Some(block) =
            index.blocks.get((self.next_id / BLOCK_IDS) as usize).filter(|_| self.next_id < self.end)
        {
            let has_changed = block.changed > self.version;
            if !has_changed && next_candidate / BLOCK_IDS > self.next_id / BLOCK_IDS {
                budget.spend(5);
                self.pass(u8::MAX);
                continue;
            }
            let mut offsets = offsets_from(self.candidates.as_ref(), self.next_id);
            budget.spend(if self.candidates.is_some() { 500 } else { 50 });
            if has_changed && self.candidates.is_some() {
                budget.spend(3000);
                let unvisited = block.slots().filter(|(offset, _)| *offset >= self.next_id as u8);
                unvisited
                    .filter(|(_, slot)| slot.changed > self.version)
                    .for_each(|(offset, _)| offsets.insert(offset));
            }
            return Poll::Ready(Some((block, offsets)));
        }
        Poll::Ready(None)
    }

    /// The id at an offset of the current block.
    pub fn id(&self, offset: u8) -> u32 {
        self.next_id / BLOCK_IDS * BLOCK_IDS + u32::from(offset)
    }

    /// The document with an id, unless it was added after the start.
    pub fn slot<'a>(&self, index: &'a Index, id: u32) -> Option<&'a Slot> {
        index.slot(id).filter(|slot| slot.created <= self.version)
    }

    /// Moves on to just after an offset of the current block.
    pub fn pass(&mut self, offset: u8) {
        self.next_id = self.id(offset) + 1;
    }
}
