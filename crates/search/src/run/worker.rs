//! The main phase of a query, on one worker.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collector::{Candidate, Collector};
use super::inputs;
use crate::budget::Budget;
use crate::document::{Document, Source};
use crate::error::{Error, Result};
use crate::index::{Index, Partitions, Slot, Walk};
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
    /// By partition: the ids of the documents to visit after the walk. None is empty.
    postponed: BTreeMap<u32, Vec<u32>>,
    collector: Collector,
}

/// What one step reads.
#[derive(Clone, Copy)]
struct Surroundings<'a> {
    index: &'a Index,
    source: &'a dyn Source,
    now: u64,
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
            collector: Collector::new(query.clone(), statistics, loading == Loading::Late),
            query,
            partitions,
            walk: None,
            has_walked: matches!(loading, Loading::Keys(_)),
            wanted: if let Loading::Keys(keys) = loading { keys } else { Vec::new() },
            postponed: BTreeMap::new(),
        }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        let postponed: usize = self.postponed.values().map(|ids| size_of_val(&ids[..])).sum();
        self.query.memory() + self.collector.memory() + 2 * size_of_val(&self.wanted[..]) + postponed
    }

    /// The partitions that the run has yet to read, once nothing else is left. It does nothing
    /// while none of them is [readable](Source::is_readable).
    pub fn awaited(&self) -> impl Iterator<Item = u32> {
        self.postponed.keys().copied().filter(|_| self.has_walked)
    }

    /// Looks at some documents of the index. Returns true once it has seen all.
    ///
    /// Every step must get the same index, made for the query's definition. The index may change
    /// between steps, but during one it must agree with `source` at the time `now`.
    pub fn step(&mut self, index: &Index, source: &dyn Source, now: u64, budget: &mut Budget) -> Result<bool> {
        if !Arc::ptr_eq(index.definition(), &self.query.definition) && *index.definition() != self.query.definition {
            return Err(Error::IndexChanged);
        }
        if self.collector.is_busy() {
            self.collector.resume(budget)?;
            if budget.is_spent() {
                return Ok(false);
            }
        }
        let surroundings = Surroundings { index, source, now };
        let mut walk = self.walk.take().unwrap_or_else(|| Walk::new(index));
        self.has_walked = self.has_walked || self.continue_walk(&mut walk, surroundings, budget)?;
        let is_done = self.has_walked && self.visit_postponed(&walk, surroundings, budget)?;
        self.walk = Some(walk);
        if is_done {
            self.preload(surroundings, budget)?;
        }
        Ok(is_done)
    }

    /// Returns true at the end of the walk.
    fn continue_walk(&mut self, walk: &mut Walk, surroundings: Surroundings<'_>, budget: &mut Budget) -> Result<bool> {
        let query = self.query.clone();
        let condition = &query.condition;
        let reads_documents = self.collector.reads_documents();
        loop {
            let Poll::Ready(next) = walk.next_block(surroundings.index, condition, budget) else { return Ok(false) };
            let Some((block, offsets)) = next else { return Ok(true) };
            // Each with a lower bound of its rank. Without `KNN`, none is too far away.
            let visits = match condition.nearest.map(|nearest| &condition.vectors[nearest.clause]) {
                Some(clause) => block.column(clause.field).map_or_else(Vec::new, |column| {
                    column.scan(&clause.probe, offsets, self.collector.rank_limit(), budget)
                }),
                None => offsets.iter().map(|offset| (offset, f64::NEG_INFINITY)).collect(),
            };
            let mut last = u8::MAX;
            for (offset, bound) in visits {
                budget.spend(20);
                let id = walk.id(offset);
                let Some((partition, slot)) = self.find(walk, id, surroundings) else { continue };
                if bound > self.collector.rank_limit() {
                    continue;
                }
                if reads_documents && !surroundings.source.is_readable(partition) {
                    self.postponed.entry(partition).or_default().push(id);
                    continue;
                }
                self.visit(partition, (id, slot), Some(bound), surroundings.source, budget)?;
                if budget.is_spent() {
                    last = offset;
                    break;
                }
            }
            walk.pass(last);
            if budget.is_spent() {
                return Ok(false);
            }
        }
    }

    /// Returns true once no wanted or postponed document is left.
    fn visit_postponed(&mut self, walk: &Walk, surroundings: Surroundings<'_>, budget: &mut Budget) -> Result<bool> {
        while let Some((partition, key)) = self.wanted.pop() {
            if let Some(id) = surroundings.index.id_of(partition, &key) {
                self.postponed.entry(partition).or_default().push(id);
            }
            budget.spend(500);
            if budget.is_spent() {
                return Ok(false);
            }
        }
        let readable: Vec<u32> = self.awaited().filter(|it| surroundings.source.is_readable(*it)).collect();
        for awaited in readable {
            while let Some(id) = self.next_postponed(awaited) {
                budget.spend(100);
                if let Some((partition, slot)) = self.find(walk, id, surroundings) {
                    self.visit(partition, (id, slot), None, surroundings.source, budget)?;
                }
                if budget.is_spent() {
                    return Ok(false);
                }
            }
        }
        Ok(self.postponed.is_empty())
    }

    fn next_postponed(&mut self, partition: u32) -> Option<u32> {
        let ids = self.postponed.get_mut(&partition)?;
        let id = ids.pop();
        if ids.is_empty() {
            self.postponed.remove(&partition);
        }
        id
    }

    /// The document with an id and its partition, if it is live and the run covers it.
    fn find<'a>(&self, walk: &Walk, id: u32, surroundings: Surroundings<'a>) -> Option<(u32, &'a Slot)> {
        let slot = walk.slot(surroundings.index, id).filter(|slot| slot.record.expiry.key > surroundings.now)?;
        Some((surroundings.index.partition_among(slot, &self.partitions)?, slot))
    }

    fn visit(
        &mut self,
        partition: u32,
        (id, slot): (u32, &Slot),
        rank_bound: Option<f64>,
        source: &dyn Source,
        budget: &mut Budget,
    ) -> Result<()> {
        if !source.includes(partition, &slot.key) {
            return Ok(());
        }
        let version = DocumentVersion { id, changed: slot.changed };
        let document = OnceCell::new();
        let lazy = || document.get_or_init(|| source.document(partition, &slot.key)).as_deref();
        self.collector.offer(Candidate { key: &slot.key, record: &slot.record, version, rank_bound }, &lazy, budget)
    }

    /// Completes the first rows, if their documents have not been written since they matched.
    fn preload(&mut self, Surroundings { index, source, .. }: Surroundings<'_>, budget: &mut Budget) -> Result<()> {
        let skips_many = |end: &End| matches!(end, End::Arrange { offset, .. } if *offset > MAX_PRELOADED_OFFSET);
        if !self.collector.makes_partial_rows() || self.query.plan.stages.iter().any(|stage| skips_many(&stage.end)) {
            return Ok(());
        }
        self.collector.sink.complete_first(PRELOADED_BYTES, |row| {
            if let Some(slot) = index.slot(row.version.id).filter(|slot| slot.changed == row.version.changed)
                && let Some(partition) = index.partition_among(slot, &self.partitions)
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
            Candidate { key, record: &analysis.record, version: DocumentVersion::default(), rank_bound: None };
        self.collector.offer(candidate, &|| Some(document), budget)?;
        while self.collector.is_busy() {
            self.collector.resume(budget)?;
        }
        Ok(())
    }

    /// The result of the stepped and the scanned partitions. To free a large run that has failed,
    /// [`reclaim`](Partials::reclaim) its result.
    pub fn finish(self) -> Partials {
        Partials { count: Some(self.collector.count), sink: self.collector.sink }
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
