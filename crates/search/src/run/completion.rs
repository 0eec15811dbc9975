//! Puts the documents that a second round has loaded into the partial rows of a page.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::merge::Unmerged;
use super::rows::Entry;
use super::{Partial, Rows};
use crate::budget::Budget;
use crate::error::{Error, Result};
use crate::pipeline::{Item, Row, Usage};

/// The second round runs the same query with [`Loading::Keys`](crate::Loading::Keys), so each of its
/// rows is one version of a document that matches, and replaces a partial row as a whole.
///
/// A cursor shows a document as it is now, and skips one that no longer matches. Any other query
/// fails with [`Error::RowChanged`] if the row would have been sorted or filtered by other values.
#[derive(Debug)]
pub struct Completion {
    unread: Unmerged,
    loaded: BTreeMap<Bytes, Row>,
    loaded_bytes: usize,
    page: Rows,
    result: Rows,
}

impl Completion {
    /// Begins without any loaded row.
    pub fn new(page: Rows) -> Self {
        let result = Rows::new(page.query.clone(), page.total);
        Self { unread: Unmerged::default(), loaded: BTreeMap::new(), loaded_bytes: 0, page, result }
    }

    /// Queues a partial of the second round. All must be added before the first [`step`](Self::step).
    pub fn add(&mut self, partial: Partial) {
        self.unread.add(partial);
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.unread.memory() + self.loaded_bytes + self.page.memory() + self.result.memory()
    }

    /// Does some of the work, and returns the rows once they are complete.
    pub fn step(&mut self, budget: &mut Budget) -> Result<Option<Rows>> {
        loop {
            if let Some(item) = self.unread.pop() {
                let Item::Row(row) = item else { return Err(Error::IndexChanged) };
                self.loaded_bytes += row.size();
                self.loaded.insert(row.key.clone(), row);
            } else if let Some(entry) = self.page.pop() {
                self.complete(entry, budget)?;
            } else {
                let empty = Rows::new(self.page.query.clone(), 0);
                return Ok(Some(std::mem::replace(&mut self.result, empty)));
            }
            budget.spend(600);
            if budget.is_spent() {
                return Ok(None);
            }
        }
    }

    /// Frees a part of a completion that has failed or is abandoned. Returns true once nothing is
    /// left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        while !budget.is_spent() && self.loaded.pop_last().is_some() {
            budget.spend(500);
        }
        self.unread.reclaim(budget)
            && self.page.reclaim(budget)
            && self.result.reclaim(budget)
            && self.loaded.is_empty()
    }

    fn complete(&mut self, entry: Entry, budget: &mut Budget) -> Result<()> {
        let row = match entry {
            Entry::Row(row) if !row.is_partial => Some(*row),
            Entry::Key(key) => self.take_loaded(&key, budget)?,
            Entry::Row(partial) => {
                let row = self.take_loaded(&partial.key, budget)?.ok_or(Error::RowChanged)?;
                let mut computed_with = self.page.query.plan.inputs.iter().filter(|it| it.usage != Some(Usage::Shown));
                if computed_with.any(|input| row.get(input.column) != partial.get(input.column)) {
                    return Err(Error::RowChanged);
                }
                Some(row)
            }
        };
        if let Some(row) = row {
            self.result.push(row);
        }
        Ok(())
    }

    /// The loaded row of a key, after the steps of the stages that the workers do not run.
    fn take_loaded(&mut self, key: &[u8], budget: &mut Budget) -> Result<Option<Row>> {
        let Some(mut row) = self.loaded.remove(key).filter(|row| !row.is_partial) else { return Ok(None) };
        self.loaded_bytes -= row.size();
        for stage in &self.page.query.plan.stages[1..] {
            let mut work = 0;
            let passes = stage.process(&mut row, &mut work)?;
            budget.spend(work);
            if !passes {
                return Ok(None);
            }
        }
        Ok(Some(row))
    }
}
