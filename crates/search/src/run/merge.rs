//! The last phase of a query, on the client's node: it merges the workers' results, and runs the
//! stages after the first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use super::{Partial, Rows};
use crate::budget::Budget;
use crate::error::{Result, check_limit};
use crate::limits::MAX_REPLY_ROWS;
use crate::pipeline::{End, Item, Sink};
use crate::query::Query;

/// Merges the [`Partial`]s of a query, in any order and in slices.
#[derive(Debug)]
pub struct Merge {
    query: Arc<Query>,
    unmerged: Unmerged,
    /// The stage whose sink is `full`, once all partials are merged into that of the first.
    stage: usize,
    full: Sink,
    /// The rows that have reached `full`.
    count: u64,
    /// The rows that have been taken out of `full`.
    taken: usize,
    /// The sink of the following stage, and the rows that have reached it.
    next: Sink,
    next_count: u64,
    /// The rows that have left the sink of the last stage.
    result: Rows,
}

/// The items of partials that are still to be read.
#[derive(Debug, Default)]
pub(super) struct Unmerged {
    lists: VecDeque<std::vec::IntoIter<Item>>,
    bytes: usize,
}

impl Unmerged {
    pub fn add(&mut self, partial: Partial) {
        self.bytes += partial.memory();
        self.lists.push_back(partial.items.into_iter());
    }

    pub fn pop(&mut self) -> Option<Item> {
        loop {
            if let Some(item) = self.lists.front_mut()?.next() {
                self.bytes -= item.size();
                return Some(item);
            }
            self.lists.pop_front();
        }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.bytes
    }

    /// Frees some items. Returns true once none is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        while let Some(item) = self.pop() {
            budget.spend(item.size());
            if budget.is_spent() {
                return false;
            }
        }
        true
    }
}

impl Merge {
    /// A merge without partials, whose result is empty.
    pub fn new(query: Arc<Query>) -> Self {
        Self {
            result: Rows::new(query.clone(), 0),
            query,
            unmerged: Unmerged::default(),
            stage: 0,
            full: Sink::default(),
            count: 0,
            taken: 0,
            next: Sink::default(),
            next_count: 0,
        }
    }

    /// Queues a partial. All must be added before the first [`step`](Self::step), and together they
    /// must cover each partition once.
    pub fn add(&mut self, partial: Partial) {
        self.count = self.count.saturating_add(partial.count);
        self.unmerged.add(partial);
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.unmerged.memory() + self.full.memory() + self.next.memory() + self.result.memory()
    }

    /// Does some of the work, and returns the result once it is complete. The merge is then used
    /// up.
    pub fn step(&mut self, budget: &mut Budget) -> Result<Option<Rows>> {
        loop {
            let mut work = 0;
            if !self.next.is_settled() {
                self.next.settle(&self.query.plan.stages[self.stage + 1].end, budget)?;
            } else if !self.advance(&mut work)? {
                return Ok(Some(self.take_result()));
            }
            budget.spend(work);
            if budget.is_spent() {
                return Ok(None);
            }
        }
    }

    /// Frees a part of a merge that has failed or is abandoned. Returns true once nothing is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        self.unmerged.reclaim(budget)
            && self.full.reclaim(budget)
            && self.next.reclaim(budget)
            && self.result.reclaim(budget)
    }

    fn take_result(&mut self) -> Rows {
        let mut rows = std::mem::replace(&mut self.result, Rows::new(self.query.clone(), 0));
        // With `KNN`, the workers count the documents that they had to look at, not the neighbours.
        let counts_rows = self.stage == 0 && self.query.condition.nearest.is_some();
        rows.total = if counts_rows { rows.len() as u64 } else { self.count };
        rows
    }

    /// Moves one item or row. Returns false if the result is complete.
    fn advance(&mut self, work: &mut usize) -> Result<bool> {
        let stages = &self.query.plan.stages;
        let end = &stages[self.stage].end;
        if let Some(item) = self.unmerged.pop() {
            self.full.merge(end, item, work)?;
            return Ok(true);
        }
        let skips = matches!(end, End::Arrange { offset, .. } if self.taken < *offset);
        if skips && matches!(self.full.pop_row(end, work), Poll::Ready(Some(_))) {
            self.taken += 1;
            return Ok(true);
        }
        let Some(stage) = stages.get(self.stage + 1) else {
            if self.query.cursor().is_none() {
                check_limit("The number of rows in a reply without a cursor", self.full.rows(), MAX_REPLY_ROWS)?;
            }
            let Poll::Ready(Some(row)) = self.full.pop_row(end, work) else { return Ok(false) };
            *work += row.size() / 8;
            self.result.push(row);
            return Ok(true);
        };
        let Poll::Ready(row) = self.full.pop_row(end, work) else { return Ok(true) };
        if let Some(mut row) = row {
            if stage.process(&mut row, work)? {
                self.next_count += 1;
                self.next.add(&stage.end, row, self.next_count, work)?;
            }
        } else {
            self.stage += 1;
            self.full = std::mem::take(&mut self.next);
            self.count = std::mem::take(&mut self.next_count);
            self.taken = 0;
        }
        Ok(true)
    }
}
