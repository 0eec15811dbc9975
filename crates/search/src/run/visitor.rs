//! Takes a run's documents to its collector: at once, or when their partitions can be read.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use super::Effort;
use super::collector::{Candidate, Collector};
use crate::budget::Budget;
use crate::document::Source;
use crate::error::Result;
use crate::index::{Coverage, Slot, Walk};
use crate::pipeline::DocumentVersion;

/// What one step reads.
#[derive(Clone, Copy)]
pub(super) struct Surroundings<'a> {
    pub coverage: &'a Coverage<'a>,
    pub source: &'a dyn Source,
}

#[derive(Debug)]
pub(super) struct Visitor {
    pub collector: Collector,
    pub effort: Effort,
    reads_documents: bool,
    /// By partition: the ids of the documents to visit after the walk. None is empty.
    postponed: BTreeMap<u32, Vec<u32>>,
}

impl Visitor {
    pub fn new(collector: Collector) -> Self {
        let reads_documents = collector.reads_documents();
        Self { collector, effort: Effort::default(), reads_documents, postponed: BTreeMap::new() }
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.collector.memory() + self.postponed.values().map(|ids| size_of_val(&ids[..])).sum::<usize>()
    }

    /// Checks the document with an id, if it is live and the run covers it. `is_certain` says that
    /// it matches.
    pub fn visit(
        &mut self,
        walk: &Walk,
        id: u32,
        is_certain: bool,
        surroundings: Surroundings<'_>,
        budget: &mut Budget,
    ) -> Result<()> {
        budget.spend(20);
        let Some((partition, slot)) = find(walk, id, surroundings) else { return Ok(()) };
        let source = surroundings.source;
        if self.reads_documents && !source.is_readable(partition) {
            self.postpone(partition, id);
            return Ok(());
        }
        if !source.includes(partition, &slot.key) {
            return Ok(());
        }
        let version = DocumentVersion { id, changed: slot.changed };
        let document = OnceCell::new();
        let lazy = || document.get_or_init(|| source.document(partition, &slot.key)).as_deref();
        self.collector.offer(Candidate { key: &slot.key, record: &slot.record, version, is_certain }, &lazy, budget)?;
        self.effort.checked_records += 1;
        self.effort.read_documents += u64::from(document.get().is_some());
        Ok(())
    }

    pub fn postpone(&mut self, partition: u32, id: u32) {
        self.postponed.entry(partition).or_default().push(id);
    }

    /// The partitions of the postponed documents.
    pub fn awaited(&self) -> impl Iterator<Item = u32> {
        self.postponed.keys().copied()
    }

    /// Returns true once no postponed document is left.
    pub fn visit_postponed(
        &mut self,
        walk: &Walk,
        surroundings: Surroundings<'_>,
        budget: &mut Budget,
    ) -> Result<bool> {
        let readable: Vec<u32> = self.awaited().filter(|it| surroundings.source.is_readable(*it)).collect();
        for awaited in readable {
            while let Some(id) = self.next_postponed(awaited) {
                budget.spend(80);
                self.visit(walk, id, false, surroundings, budget)?;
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
}

fn find<'a>(walk: &Walk, id: u32, surroundings: Surroundings<'a>) -> Option<(u32, &'a Slot)> {
    let partition = surroundings.coverage.partition_of(id)?;
    Some((partition, walk.slot(surroundings.coverage.index, id)?))
}
