//! The main phase of a query, on one worker.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collector::{Candidate, Collector};
use super::inputs;
use super::nearest::NearestSearch;
use super::pruning::Pruning;
use super::visitor::{Surroundings, Visitor};
use crate::budget::Budget;
use crate::document::{Document, Source};
use crate::error::{Error, Result};
use crate::index::{Coverage, Index, Partitions, Walk};
use crate::pipeline::{DocumentVersion, End, Item, Sink, Usage};
use crate::query::{Query, TermStatistics};
use crate::record::analyze;

/// With [`Loading::Late`], a worker loads its first rows up to this size all the same, so that a
/// short page needs no second round. It loads none if the query skips more than so many rows.
const PRELOADED_BYTES: usize = 256 << 10;
const MAX_PRELOADED_OFFSET: usize = 100;
/// The memory at which a [`Partial`] is full.
const PARTIAL_BYTES: usize = 512 << 10;

/// When a worker reads the values that only the reply shows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Loading {
    /// For every row that it keeps.
    #[default]
    Eager,
    /// Only for its first rows. [`Rows::missing_keys`](crate::Rows::missing_keys) names the others
    /// that the reply needs.
    Late,
    /// Like `Eager`, but the run looks only at these keys, each after its partition.
    Keys(Vec<(u32, Bytes)>),
}

impl Loading {
    /// Whether it is the default.
    pub fn is_eager(&self) -> bool {
        *self == Self::Eager
    }
}

/// Runs a query on one worker's share of the partitions, in slices.
#[derive(Debug)]
pub struct QueryRun {
    query: Arc<Query>,
    partitions: Partitions,
    /// `None` before the first step.
    walk: Option<Walk>,
    /// Whether the walk has ended, or is not needed.
    has_walked: bool,
    /// Those of [`Loading::Keys`] that are still to be looked up.
    wanted: Vec<(u32, Bytes)>,
    /// Once the walk has its candidates, one of these two drives it.
    pruning: Option<Pruning>,
    nearest: Option<Box<NearestSearch>>,
    visitor: Visitor,
}

/// How much of an index a [`QueryRun`] has looked at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effort {
    /// The rows of the vector cells that it has scanned.
    pub scanned_rows: u64,
    /// The documents whose records it has checked.
    pub checked_records: u64,
    /// Those of them that it has also read from the [`Source`].
    pub read_documents: u64,
}

/// A part of one worker's result: a count, and its first rows or its groups.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Partial {
    pub(super) count: u64,
    pub(super) items: Vec<Item>,
}

/// The result of a [`QueryRun`], as one or more parts. Taking a part is about a slice of work.
#[derive(Debug)]
pub struct Partials {
    /// `None` after the first part.
    count: Option<u64>,
    sink: Sink,
}

impl Partial {
    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.items.iter().map(Item::size).sum()
    }
}

impl QueryRun {
    /// `partitions` are those that [`step`](Self::step) reads from the index. `statistics` are the
    /// sum over the mesh if the query [needs](Query::needs_statistics) them, and else the default.
    pub fn new(query: Arc<Query>, partitions: Partitions, statistics: &TermStatistics) -> Self {
        Self::with_loading(query, partitions, statistics, Loading::Eager)
    }

    /// Like [`QueryRun::new`], with a choice of what is loaded.
    pub fn with_loading(
        query: Arc<Query>,
        partitions: Partitions,
        statistics: &TermStatistics,
        loading: Loading,
    ) -> Self {
        Self {
            visitor: Visitor::new(Collector::new(query.clone(), statistics, loading == Loading::Late)),
            query,
            partitions,
            walk: None,
            has_walked: matches!(loading, Loading::Keys(_)),
            wanted: if let Loading::Keys(keys) = loading { keys } else { Vec::new() },
            pruning: None,
            nearest: None,
        }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        let pruning = self.pruning.as_ref().map_or(0, Pruning::memory);
        let nearest = self.nearest.as_deref().map_or(0, NearestSearch::memory);
        let walk = self.walk.as_ref().map_or(0, Walk::memory);
        self.query.memory() + self.visitor.memory() + 2 * size_of_val(&self.wanted[..]) + walk + pruning + nearest
    }

    /// What the steps so far have looked at.
    pub fn effort(&self) -> Effort {
        self.visitor.effort
    }

    /// The partitions that the run has yet to read, once nothing else is left. It does nothing
    /// while none of them is [readable](Source::is_readable).
    pub fn awaited(&self) -> impl Iterator<Item = u32> {
        self.visitor.awaited().filter(|_| self.has_walked)
    }

    /// Looks at some documents of the index. Returns true once it has seen all.
    ///
    /// Every step must get the same index, made for the query's definition. The index may change
    /// between steps, but during one it must agree with `source` at the time `now`.
    pub fn step(&mut self, index: &Index, source: &dyn Source, now: u64, budget: &mut Budget) -> Result<bool> {
        if !Arc::ptr_eq(index.definition(), &self.query.definition) && *index.definition() != self.query.definition {
            return Err(Error::IndexChanged);
        }
        if self.visitor.collector.is_busy() {
            self.visitor.collector.resume(budget)?;
            if budget.is_spent() {
                return Ok(false);
            }
        }
        let partitions = self.partitions.clone();
        let surroundings = Surroundings { coverage: &Coverage::new(index, &partitions, now), source };
        let mut walk = self.walk.take().unwrap_or_else(|| Walk::new(index));
        self.has_walked = self.has_walked || self.continue_walk(&mut walk, surroundings, budget)?;
        let is_done = self.has_walked && self.visit_postponed(&walk, surroundings, budget)?;
        self.walk = Some(walk);
        if is_done {
            self.preload(index, source, budget)?;
        }
        Ok(is_done)
    }

    /// Returns true at the end of the walk.
    fn continue_walk(&mut self, walk: &mut Walk, surroundings: Surroundings<'_>, budget: &mut Budget) -> Result<bool> {
        let query = &*self.query;
        let condition = &query.condition;
        if walk.gather(surroundings.coverage.index, condition, budget).is_pending() {
            return Ok(false);
        }
        let visitor = &mut self.visitor;
        match condition.nearest.map(|nearest| &condition.vectors[nearest.clause]) {
            Some(clause) => {
                let new = || Box::new(NearestSearch::new(clause, walk, surroundings.coverage, budget));
                self.nearest.get_or_insert_with(new).step(clause, walk, visitor, surroundings, budget)
            }
            None => {
                let pruning = self.pruning.get_or_insert_with(|| Pruning::new(query, walk));
                pruning.step(query, walk, visitor, surroundings, budget)
            }
        }
    }

    /// Returns true once no wanted or postponed document is left.
    fn visit_postponed(&mut self, walk: &Walk, surroundings: Surroundings<'_>, budget: &mut Budget) -> Result<bool> {
        while let Some((partition, key)) = self.wanted.pop() {
            if let Some(id) = surroundings.coverage.index.id_of(partition, &key) {
                self.visitor.postpone(partition, id);
            }
            budget.spend(500);
            if budget.is_spent() {
                return Ok(false);
            }
        }
        self.visitor.visit_postponed(walk, surroundings, budget)
    }

    /// Completes the first rows, if their documents have not been written since they matched.
    fn preload(&mut self, index: &Index, source: &dyn Source, budget: &mut Budget) -> Result<()> {
        let skips_many = |end: &End| matches!(end, End::Arrange { offset, .. } if *offset > MAX_PRELOADED_OFFSET);
        if !self.visitor.collector.makes_partial_rows()
            || self.query.plan.stages.iter().any(|stage| skips_many(&stage.end))
        {
            return Ok(());
        }
        self.visitor.collector.sink.complete_first(PRELOADED_BYTES, |row| {
            if let Some(slot) = index.slot(row.version.id).filter(|slot| slot.changed == row.version.changed)
                && let Some(partition) =
                    index.partition_among(index.block(row.version.id), row.version.id as u8, &self.partitions)
                && source.is_readable(partition)
                && let Some(document) = source.document(partition, &slot.key)
            {
                inputs::load(&self.query, Usage::Shown, &*document, row, budget)?;
                row.is_partial = false;
            }
            Ok(())
        })
    }

    /// Looks at one document of a partition that is not indexed, with the same outcome as if it
    /// were. The caller offers each key once.
    pub fn scan(&mut self, key: &[u8], document: &dyn Document, now: u64, budget: &mut Budget) -> Result<()> {
        budget.spend(1000);
        let Ok(Some(analysis)) = analyze(&self.query.definition, key, document) else { return Ok(()) };
        budget.spend(analysis.work());
        if analysis.record.expiry.key <= now {
            return Ok(());
        }
        let key = &Bytes::copy_from_slice(key);
        let candidate =
            Candidate { key, record: &analysis.record, version: DocumentVersion::default(), is_certain: false };
        self.visitor.collector.offer(candidate, &|| Some(document), budget)?;
        while self.visitor.collector.is_busy() {
            self.visitor.collector.resume(budget)?;
        }
        Ok(())
    }

    /// The result of the stepped and the scanned partitions. To free a large run that has failed,
    /// [`reclaim`](Partials::reclaim) its result.
    pub fn finish(self) -> Partials {
        Partials { count: Some(self.visitor.collector.count), sink: self.visitor.collector.sink }
    }
}

impl Partials {
    /// Bytes of the parts that have not been taken.
    pub fn memory(&self) -> usize {
        self.sink.memory()
    }

    /// Frees some of a result that is not needed. Returns true once nothing is left.
    pub fn reclaim(&mut self, budget: &mut Budget) -> bool {
        self.sink.reclaim(budget)
    }
}

impl Iterator for Partials {
    type Item = Partial;

    fn next(&mut self) -> Option<Partial> {
        let mut items = Vec::new();
        let mut bytes = 0;
        while bytes < PARTIAL_BYTES
            && let Some(item) = self.sink.pop_item()
        {
            bytes += item.size();
            items.push(item);
        }
        let count = self.count.take();
        (count.is_some() || !items.is_empty()).then(|| Partial { count: count.unwrap_or(0), items })
    }
}
