//! Finds the documents that may match a condition, in slices.
//!
//! The result includes every matching document that has not been written since the first slice.
//! Words, tags, numbers and places, and their unions, intersections and negations, give exactly
//! those. Any other condition may give more, and each candidate is then checked against its record.

use std::ops::Bound;
use std::task::{Poll, ready};

use roaring::RoaringBitmap;

use super::Index;
use super::postings::Posting;
use crate::budget::Budget;
use crate::offsets::{BLOCK_IDS, Offsets};
use crate::query::{Condition, ConditionNode, Proximity, TermSet};
use crate::record::term::Term;
use crate::text::Retry;
use crate::vector::near_rows;

/// Checking a candidate costs about as much as reading this many terms of a range. An intersection
/// that has few enough candidates skips its ranges and patterns.
pub(super) const TERMS_PER_CHECK: u64 = 16;
/// The ids of postings up to this size are sorted in a buffer, which is cheaper than many unions.
const SMALL_POSTING: u64 = 64;

#[derive(Debug)]
pub(super) struct Candidates {
    /// `None` stands for all documents. It may have ids that no document has.
    pub ids: Option<RoaringBitmap>,
    /// Whether each of them matches, unless it has been written since the first slice.
    pub are_exact: bool,
}

impl Candidates {
    pub const UNKNOWN: Self = Self { ids: None, are_exact: false };
    const ALL: Self = Self { ids: None, are_exact: true };
}

/// How far the candidates of one node have been gathered.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    /// The next child, term, span or block.
    next: usize,
    /// The last term that was read from the current span.
    last_term: Option<Term>,
    /// Where the test of that term goes on, if it is unfinished.
    retry: Option<Retry>,
    /// `None` until there is a result.
    found: Option<RoaringBitmap>,
    /// Whether the candidates of a child were not exact.
    has_surplus: bool,
    child: Option<Box<Gathering>>,
}

#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub index: &'a Index,
    pub condition: &'a Condition,
    /// The documents that an enclosing intersection has left. Others need not be found.
    pub within: Option<&'a RoaringBitmap>,
}

impl Gathering {
    pub(super) fn node(&mut self, node: &ConditionNode, scope: Scope<'_>, budget: &mut Budget) -> Poll<Candidates> {
        budget.spend(20);
        let terms = match node {
            ConditionNode::All | ConditionNode::Optional(_) => return Poll::Ready(Candidates::ALL),
            ConditionNode::Keys(_) | ConditionNode::Wording { .. } => return Poll::Ready(Candidates::UNKNOWN),
            ConditionNode::Not(inner) => {
                return self.node(inner, scope, budget).map(|inner| complement(inner, scope, budget));
            }
            ConditionNode::Weighted(_, inner) => return self.node(inner, scope, budget),
            ConditionNode::And(children, proximity) => {
                self.has_surplus |= *proximity != Proximity::default();
                return self.intersection(children, scope, budget);
            }
            ConditionNode::Or(children) => return self.union(children, scope, budget),
            ConditionNode::Within { clause, radius } => {
                let near = self.near(*clause, *radius, scope, budget);
                return near.map(|ids| Candidates { ids: Some(ids), are_exact: false });
            }
            ConditionNode::Terms(terms) => terms,
            ConditionNode::Word(word) => &scope.condition.words[*word],
        };
        let are_few = scope.within.is_some_and(|ids| ids.len() * TERMS_PER_CHECK < u64::from(scope.index.next_id));
        if are_few && !terms.spans.is_empty() {
            return Poll::Ready(Candidates::UNKNOWN);
        }
        self.terms(terms, scope.index, scope.within, budget).map(|ids| Candidates { ids: Some(ids), are_exact: true })
    }

    fn intersection(&mut self, children: &[ConditionNode], scope: Scope<'_>, budget: &mut Budget) -> Poll<Candidates> {
        while let Some(child) = children.get(self.next) {
            let narrowed = Scope { within: self.found.as_ref().or(scope.within), ..scope };
            let candidates = ready!(self.child.get_or_insert_default().node(child, narrowed, budget));
            self.has_surplus |= !candidates.are_exact;
            if let Some(ids) = candidates.ids {
                budget.spend(bitmap_work(&ids));
                self.found = Some(match self.found.take() {
                    Some(found) => found & ids,
                    None => ids,
                });
            }
            if self.found.as_ref().is_some_and(RoaringBitmap::is_empty) {
                break;
            }
            ready!(self.next_child(budget));
        }
        Poll::Ready(Candidates { ids: self.found.take(), are_exact: !self.has_surplus })
    }

    fn union(&mut self, children: &[ConditionNode], scope: Scope<'_>, budget: &mut Budget) -> Poll<Candidates> {
        while let Some(child) = children.get(self.next) {
            let candidates = ready!(self.child.get_or_insert_default().node(child, scope, budget));
            let Some(ids) = candidates.ids else { return Poll::Ready(candidates) };
            self.has_surplus |= !candidates.are_exact;
            self.add(&ids, budget);
            ready!(self.next_child(budget));
        }
        Poll::Ready(Candidates { ids: Some(self.found.take().unwrap_or_default()), are_exact: !self.has_surplus })
    }

    fn next_child(&mut self, budget: &Budget) -> Poll<()> {
        self.next += 1;
        self.child = None;
        if budget.is_spent() { Poll::Pending } else { Poll::Ready(()) }
    }

    fn add(&mut self, ids: &RoaringBitmap, budget: &mut Budget) {
        let found = self.found.get_or_insert_default();
        *found |= ids;
        budget.spend(bitmap_work(ids) + bitmap_work(found));
    }

    /// The documents that have one of the terms. Without `within`, the result is exact for those
    /// that have not been written meanwhile.
    pub fn terms(
        &mut self,
        terms: &TermSet,
        index: &Index,
        within: Option<&RoaringBitmap>,
        budget: &mut Budget,
    ) -> Poll<RoaringBitmap> {
        let mut buffer = Vec::new();
        let is_done = self.read_terms(terms, index, budget, |gathering, _, posting, budget| match (posting, within) {
            (Posting::One { id, .. }, _) => {
                buffer.push(*id);
                budget.spend(60);
            }
            (Posting::Many(many), _) if many.ids.len() <= SMALL_POSTING => {
                buffer.extend(many.ids.iter());
                budget.spend(200 + 80 * many.ids.len() as usize);
            }
            (Posting::Many(many), Some(within)) => {
                budget.spend(bitmap_work(within));
                gathering.add(&(&many.ids & within), budget);
            }
            (Posting::Many(many), None) => gathering.add(&many.ids, budget),
        });
        buffer.sort_unstable();
        buffer.dedup();
        self.add(&RoaringBitmap::from_sorted_iter(buffer).unwrap_or_default(), budget);
        is_done.map(|()| self.found.take().unwrap_or_default())
    }

    /// Calls `visit` with each term of the set that the index has, and its posting.
    pub(super) fn read_terms(
        &mut self,
        terms: &TermSet,
        index: &Index,
        budget: &mut Budget,
        mut visit: impl FnMut(&mut Self, &[u8], &Posting, &mut Budget),
    ) -> Poll<()> {
        while let Some(term) = terms.exact.get(self.next) {
            budget.spend(POSTING_LOOKUP);
            if let Some(posting) = index.postings.get(term) {
                visit(self, term, posting, budget);
            }
            ready!(self.next_child(budget));
        }
        while let Some(span) = terms.spans.get(self.next - terms.exact.len()) {
            budget.spend(POSTING_LOOKUP);
            let last_term = self.last_term.take();
            let mut retry = self.retry.take();
            let start = match last_term.as_deref() {
                None => Bound::Included(&span.start[..]),
                Some(term) if retry.is_some() => Bound::Included(term),
                Some(term) => Bound::Excluded(term),
            };
            for (term, posting) in index.postings.range(start, &span.end) {
                // The term of an unfinished test may have left the index.
                retry = retry.filter(|_| last_term.as_ref() == Some(term));
                if span.accepts(term, &mut retry, budget) == Poll::Ready(true) {
                    visit(self, term, posting, budget);
                }
                if budget.is_spent() {
                    self.last_term = Some(term.clone());
                    self.retry = retry;
                    return Poll::Pending;
                }
            }
            ready!(self.next_child(budget));
        }
        Poll::Ready(())
    }

    /// The documents with a vector that may be within the radius.
    fn near(&mut self, clause: usize, radius: f64, scope: Scope<'_>, budget: &mut Budget) -> Poll<RoaringBitmap> {
        let clause = &scope.condition.vectors[clause];
        while let Some(block) = scope.index.blocks.get(self.next) {
            let first = self.next as u32 * BLOCK_IDS;
            let wanted = offsets_from(scope.within, first);
            budget.spend(50);
            if let Some(column) = block.column(clause.field).filter(|_| !wanted.is_empty()) {
                let mut rows = Vec::new();
                column.select(first, wanted, &mut rows, budget);
                let near = near_rows(&clause.probe, &rows, radius, budget);
                self.found.get_or_insert_default().extend(near.iter().map(|(id, _)| *id));
            }
            ready!(self.next_child(budget));
        }
        Poll::Ready(self.found.take().unwrap_or_default())
    }
}

/// The candidates of a negation, from those of its operand.
fn complement(inner: Candidates, scope: Scope<'_>, budget: &mut Budget) -> Candidates {
    if !inner.are_exact {
        return Candidates::UNKNOWN;
    }
    let mut ids = RoaringBitmap::new();
    if let Some(excluded) = inner.ids {
        match scope.within {
            Some(within) => ids.clone_from(within),
            None => _ = ids.insert_range(0..scope.index.next_id),
        }
        // Taking single ids out of a run would move the later runs each time.
        ids.remove_run_compression();
        budget.spend(bitmap_work(&ids) + bitmap_work(&excluded));
        ids -= excluded;
    }
    Candidates { ids: Some(ids), are_exact: true }
}

/// The units of a [`Budget`] for finding a term in the inverted index.
pub(super) const POSTING_LOOKUP: usize = 500;

/// The units of a [`Budget`] for one pass over a bitmap. Dense ones have a bit for each id.
fn bitmap_work(ids: &RoaringBitmap) -> usize {
    50 + 2 * ids.len().min(u64::from(ids.max().unwrap_or(0) / 16)) as usize
}

/// The candidates from the id `first` to the end of its block.
fn offsets_from(candidates: Option<&RoaringBitmap>, first: u32) -> Offsets {
    match candidates {
        Some(ids) => ids.range(first..=first | (BLOCK_IDS - 1)).map(|id| id as u8).collect(),
        None => Offsets::starting_at(first % BLOCK_IDS),
    }
}
