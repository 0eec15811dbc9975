//! Finds the documents for `KNN`, through bounds of their distances that cost more and more.
//!
//! 1. The signs in the field's [cells](crate::vector::Cells) give *hits*, one cell at a time.
//!    Without cells, or with few candidates, every candidate of the walk is a hit.
//! 2. The bytes of the hits' columns give a certain bound. Those within the limit are *shortlisted*.
//! 3. The shortlisted documents are read and measured, the best bound first, which lowers the limit.
//!
//! After the cells, the walk adds the documents that have been written meanwhile. If the result is
//! still short, it adds all candidates.

use std::task::Poll;

use roaring::RoaringBitmap;

use super::visitor::{Surroundings, Visitor};
use crate::budget::Budget;
use crate::error::Result;
use crate::index::{Coverage, Index, Walk};
use crate::query::VectorClause;
use crate::vector::{CellScan, Hit, near_rows};

/// The hits of a cell are bounded in portions, since the best ones often exclude the others.
const BOUNDED_HITS: usize = 48;
/// The walk goes on until it has so many rows to bound, which keeps the memory's queue full.
const WALKED_ROWS: usize = 256;

#[derive(Debug)]
pub(super) struct NearestSearch {
    /// `None` once the walk has taken over.
    scan: Option<CellScan>,
    /// Both have the least bound last.
    hits: Vec<Hit>,
    shortlist: Vec<(u32, f64)>,
    /// A document can have several rows, rows move between cells, and the walk meets them again.
    visited: RoaringBitmap,
}

impl NearestSearch {
    pub fn new(clause: &VectorClause, walk: &Walk, coverage: &Coverage<'_>, budget: &mut Budget) -> Self {
        let scan = coverage.index.cells(clause.field).and_then(|cells| {
            let (candidates, share) = coverage.estimate(walk.candidates());
            CellScan::new(cells, &clause.probe, candidates, share, budget)
        });
        Self { scan, hits: Vec::new(), shortlist: Vec::new(), visited: RoaringBitmap::new() }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        let lists = size_of_val(&self.hits[..]) + size_of_val(&self.shortlist[..]);
        self.scan.as_ref().map_or(0, CellScan::memory) + lists + self.visited.serialized_size()
    }

    /// Returns true at the end.
    pub fn step(
        &mut self,
        clause: &VectorClause,
        walk: &mut Walk,
        visitor: &mut Visitor,
        surroundings: Surroundings<'_>,
        budget: &mut Budget,
    ) -> Result<bool> {
        let coverage = surroundings.coverage;
        loop {
            let limit = visitor.collector.rank_limit();
            self.shortlist.drain(..self.shortlist.partition_point(|(_, bound)| *bound > limit));
            self.hits.drain(..self.hits.partition_point(|hit| hit.bound > limit));
            if let Some((id, _)) = self.shortlist.pop() {
                if self.visited.insert(id) {
                    visitor.visit(walk, id, walk.is_certain(coverage.index, id), surroundings, budget)?;
                }
                let has_improved = limit == f64::INFINITY || visitor.collector.rank_limit() < limit;
                self.scan.iter_mut().filter(|_| has_improved).for_each(CellScan::note_improvement);
            } else if !self.hits.is_empty() {
                self.bound_hits(clause, coverage.index, limit, budget);
            } else if self.scan.is_some() {
                visitor.effort.scanned_rows += self.scan_cell(clause, walk, coverage, limit, budget) as u64;
            } else if !self.bound_candidates(clause, walk, coverage, limit, budget) {
                return Ok(true);
            }
            if budget.is_spent() {
                return Ok(false);
            }
        }
    }

    /// Returns the number of the cell's rows.
    fn scan_cell(
        &mut self,
        clause: &VectorClause,
        walk: &mut Walk,
        coverage: &Coverage<'_>,
        limit: f64,
        budget: &mut Budget,
    ) -> usize {
        let outcome = match (&mut self.scan, coverage.index.cells(clause.field)) {
            (Some(scan), Some(cells)) => scan.step(cells, limit, &mut self.hits, budget),
            _ => Poll::Ready(None),
        };
        match outcome {
            Poll::Pending => 0,
            Poll::Ready(Some(rows)) => {
                budget.spend(60 * self.hits.len());
                self.hits.retain(|hit| walk.is_candidate(hit.address.id) && coverage.may_cover(hit.address.id));
                self.hits.sort_unstable_by(|left, right| right.bound.total_cmp(&left.bound));
                rows
            }
            Poll::Ready(None) => {
                self.scan = None;
                if limit < f64::INFINITY {
                    walk.keep_only_written();
                }
                0
            }
        }
    }

    fn bound_hits(&mut self, clause: &VectorClause, index: &Index, limit: f64, budget: &mut Budget) {
        let mut rows = Vec::with_capacity(BOUNDED_HITS);
        for Hit { address, .. } in self.hits.drain(self.hits.len().saturating_sub(BOUNDED_HITS)..) {
            budget.spend(80);
            if let Some(column) = index.block(address.id).column(clause.field) {
                column.select_address(address, &mut rows);
            }
        }
        self.set_shortlist(near_rows(&clause.probe, &rows, limit, budget), budget);
    }

    /// Returns false at the end of the walk.
    fn bound_candidates(
        &mut self,
        clause: &VectorClause,
        walk: &mut Walk,
        coverage: &Coverage<'_>,
        limit: f64,
        budget: &mut Budget,
    ) -> bool {
        let mut rows = Vec::new();
        let mut has_batch = false;
        while let Some(batch) = walk.next_batch(coverage.index, budget) {
            has_batch = true;
            walk.pass(&batch, u8::MAX);
            if let Some(column) = batch.block.column(clause.field) {
                column.select(batch.first_id, coverage.within(batch.block, batch.offsets, budget), &mut rows, budget);
            }
            if rows.len() >= WALKED_ROWS || budget.is_spent() {
                break;
            }
        }
        self.set_shortlist(near_rows(&clause.probe, &rows, limit, budget), budget);
        has_batch
    }

    fn set_shortlist(&mut self, near: Vec<(u32, f64)>, budget: &mut Budget) {
        budget.spend(40 * near.len());
        self.shortlist = near;
        self.shortlist.sort_unstable_by(|left, right| right.1.total_cmp(&left.1));
    }
}
