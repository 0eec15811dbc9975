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
    unmerged: VecDeque<std::vec::IntoIter<Item>>,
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
}

impl Merge {
    /// A merge without partials, whose result is empty.
    pub fn new(query: Arc<Query>) -> Self {
        Self {
            query,
            unmerged: VecDeque::new(),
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
        self.unmerged.push_back(partial.items.into_iter());
    }

    /// Does some of the work, and returns the result once it is complete. The merge is then used
    /// up.
    pub fn step(&mut self, budget: &mut Budget) -> Result<Option<Rows>> {
        loop {
            let mut work = 0;
            if !self.advance(&mut work)? {
                if self.query.cursor().is_none() {
                    check_limit("The number of rows in a reply without a cursor", self.full.rows(), MAX_REPLY_ROWS)?;
                }
                return Ok(Some(Rows::new(self.query.clone(), std::mem::take(&mut self.full), self.count)));
            }
            budget.spend(work);
            if budget.is_spent() {
                return Ok(None);
            }
        }
    }

    /// Frees a part of a merge that has failed or is abandoned. Returns true once nothing is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        while let Some(items) = self.unmerged.pop_front() {
            budget.spend(items.map(|item| item.size()).sum());
            if budget.is_spent() {
                return false;
            }
        }
        self.full.reclaim(budget) && self.next.reclaim(budget)
    }

    /// Moves one item or row. Returns false if `full` is the result.
    fn advance(&mut self, work: &mut usize) -> Result<bool> {
        let stages = &self.query.plan.stages;
        let end = &stages[self.stage].end;
        if let Some(items) = self.unmerged.front_mut() {
            match items.next() {
                Some(item) => self.full.merge(end, item, work)?,
                None => drop(self.unmerged.pop_front()),
            }
            return Ok(true);
        }
        let skips = matches!(end, End::Arrange { offset, .. } if self.taken < *offset);
        if skips && matches!(self.full.pop_row(end, work), Poll::Ready(Some(_))) {
            self.taken += 1;
            return Ok(true);
        }
        let Some(stage) = stages.get(self.stage + 1) else {
            if self.stage == 0 && self.query.condition.nearest.is_some() {
                // The workers count the documents that they had to look at, not the neighbours.
                self.count = self.full.rows() as u64;
            }
            return Ok(false);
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
