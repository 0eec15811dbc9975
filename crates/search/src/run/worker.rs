//! The main phase of a query, on one worker.

use std::cell::OnceCell;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collector::Collector;
use crate::budget::Budget;
use crate::document::{Document, Source};
use crate::error::{Error, Result};
use crate::index::{Index, Partitions, View, Walk};
use crate::pipeline::{Item, Sink};
use crate::query::{Query, TermStatistics};
use crate::record::analyze;

/// Rows whose documents are read together. More would let one slice read too much.
const MAX_UNLOADED_ROWS: usize = 32;
/// The memory at which a [`Partial`] is full.
const PARTIAL_BYTES: usize = 512 << 10;

/// Runs a query on one worker's share of the partitions, in slices.
#[derive(Debug)]
pub struct QueryRun {
    query: Arc<Query>,
    partitions: Partitions,
    /// `None` before the first step.
    walk: Option<Walk>,
    collector: Collector,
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

impl QueryRun {
    /// `partitions` are those that [`step`](Self::step) reads from the index. `statistics` are the
    /// sum over the mesh if the query [needs](Query::needs_statistics) them, and else the default.
    pub fn new(query: Arc<Query>, partitions: Partitions, statistics: &TermStatistics) -> Self {
        Self { collector: Collector::new(query.clone(), statistics), query, partitions, walk: None }
    }

    /// Looks at some documents of the index. Returns true once it has seen all.
    ///
    /// Every step must get the same index, made for the query's definition. The index may change
    /// between steps, but during one it must agree with `source` at the time `now`.
    pub fn step(&mut self, index: &Index, source: &dyn Source, now: u64, budget: &mut Budget) -> Result<bool> {
        if !Arc::ptr_eq(index.definition(), &self.query.definition) && *index.definition() != self.query.definition {
            return Err(Error::IndexChanged);
        }
        let read = |partition: u32, key: &[u8], visit: &mut dyn FnMut(&dyn Document)| {
            if let Some(document) = source.document(partition, key) {
                visit(&*document);
            }
        };
        let condition = &self.query.condition;
        let collector = &mut self.collector;
        let walk = self.walk.get_or_insert_with(|| Walk::new(index));
        let mut view = View::new(index, &self.partitions);
        let is_done = loop {
            let Poll::Ready(next) = walk.next_block(index, condition, budget) else { break false };
            let Some((block, offsets)) = next else { break true };
            // Each with a lower bound of its rank. Without `KNN`, none is too far away.
            let visits = match condition.nearest.map(|nearest| &condition.vectors[nearest.clause]) {
                Some(clause) => block.column(clause.field).map_or_else(Vec::new, |column| {
                    column.scan(&clause.probe, offsets, collector.rank_limit(), budget)
                }),
                None => offsets.iter().map(|offset| (offset, f64::NEG_INFINITY)).collect(),
            };
            let mut last = u8::MAX;
            for (offset, bound) in visits {
                budget.spend(20);
                if let Some(slot) = walk.slot(block, offset)
                    && bound <= collector.rank_limit()
                    && slot.record.expires_at > now
                    && let Some(partition) = view.partition(slot)
                    && source.includes(partition, &slot.key)
                {
                    let document = OnceCell::new();
                    let lazy = || document.get_or_init(|| source.document(partition, &slot.key)).as_deref();
                    collector.offer(partition, &slot.key, &slot.record, &lazy, Some(bound), budget)?;
                    if collector.unloaded_rows() >= MAX_UNLOADED_ROWS {
                        collector.load(read, budget)?;
                    }
                    if budget.is_spent() {
                        last = offset;
                        break;
                    }
                }
            }
            walk.pass(last);
            if budget.is_spent() {
                break false;
            }
        };
        collector.load(read, budget)?;
        Ok(is_done)
    }

    /// Looks at one document of a partition that is not indexed, with the same outcome as if it
    /// were. The caller offers each key once.
    pub fn scan(&mut self, key: &[u8], document: &dyn Document, now: u64, budget: &mut Budget) -> Result<()> {
        budget.spend(1000);
        let Ok(Some(analysis)) = analyze(&self.query.definition, key, document) else { return Ok(()) };
        budget.spend(analysis.work());
        if analysis.record.expires_at > now {
            self.collector.offer(
                0,
                &Bytes::copy_from_slice(key),
                &analysis.record,
                &|| Some(document),
                None,
                budget,
            )?;
        }
        self.collector.load(|_, _, visit| visit(document), budget)
    }

    /// The result of the stepped and the scanned partitions. To free a large run that has failed
    /// in slices, take the parts and drop them.
    pub fn finish(self) -> Partials {
        Partials { count: Some(self.collector.count), sink: self.collector.sink }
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
