//! Walks the candidates of a query without `KNN`, and only counts those that cannot enter the page.
//!
//! That needs a *certain* match: the postings decide the condition, and the document has not been
//! written since they were read. Every other document is checked against its record.

use std::task::Poll;

use super::visitor::{Surroundings, Visitor};
use crate::budget::Budget;
use crate::error::Result;
use crate::index::{Batch, Bounder, ScoreBound, Walk};
use crate::offsets::Offsets;
use crate::pipeline::{End, Expression, Origin, RowStep, Sink};
use crate::query::Query;
use crate::value::Value;

/// What tells whether a certain match could enter the first stage's sink.
#[derive(Debug)]
pub(super) enum Pruning {
    /// Only its row.
    Off,
    /// Its key, since the stage does not sort.
    ByKey,
    ByScore {
        bound: ScoreBound,
        breaks_ties_by_key: bool,
    },
}

impl Pruning {
    pub fn new(query: &Query, walk: &Walk) -> Self {
        let stage = &query.plan.stages[0];
        let End::Arrange { keys, .. } = &stage.end else { return Self::Off };
        // Any other step may drop the row, or fail on it.
        let only_copies = |step: &RowStep| matches!(step, RowStep::Apply { expression: Expression::Property(_), .. });
        let has_surplus = walk.candidates() > stage.end.capacity() as u64;
        if !walk.is_exact() || !has_surplus || !stage.steps.iter().all(only_copies) {
            return Self::Off;
        }
        let Some(first) = keys.first() else { return Self::ByKey };
        let input = query.plan.inputs.iter().find(|input| input.column == first.property.column);
        if first.descending && input.is_some_and(|input| input.origin == Origin::Score) {
            Self::ByScore { bound: ScoreBound::new(&query.condition), breaks_ties_by_key: keys.len() == 1 }
        } else {
            Self::Off
        }
    }

    /// Counts or visits the documents of the walk. Returns true at its end.
    pub fn step(
        &mut self,
        query: &Query,
        walk: &mut Walk,
        visitor: &mut Visitor,
        surroundings: Surroundings<'_>,
        budget: &mut Budget,
    ) -> Result<bool> {
        let coverage = surroundings.coverage;
        let end = &query.plan.stages[0].end;
        if surroundings.source.is_selective() {
            *self = Self::Off;
        }
        if let Self::ByScore { bound, .. } = self {
            match bound.prepare(coverage.index, &query.condition, walk.candidates(), budget) {
                Poll::Pending => return Ok(false),
                Poll::Ready(false) => *self = Self::Off,
                Poll::Ready(true) => {}
            }
        }
        let is_on = !matches!(self, Self::Off);
        if is_on
            && end.capacity() == 0
            && let Some(count) = walk.count(coverage)
        {
            visitor.collector.count += count;
            return Ok(true);
        }
        let scoring = visitor.collector.scoring.clone();
        let bounder = match (&*self, scoring.as_deref()) {
            (Self::ByScore { bound, .. }, Some(scoring)) => Some(Bounder::new(coverage.index, bound, scoring, budget)),
            _ => None,
        };
        let mut pruner = Pruner { pruning: self, end, bounder };
        while let Some(batch) = walk.next_batch(coverage.index, budget) {
            let matches = if is_on { coverage.within(batch.block, batch.certain, budget) } else { Offsets::default() };
            let uncovered = if is_on { batch.certain - matches } else { Offsets::default() };
            let mut excluded = pruner.begin(&batch, matches, &visitor.collector.sink, budget);
            let mut last = u8::MAX;
            for offset in (batch.offsets - uncovered - excluded).iter() {
                if matches.contains(offset) && pruner.excludes(&batch, offset, &visitor.collector.sink, budget) {
                    excluded.insert(offset);
                    continue;
                }
                let id = batch.first_id + u32::from(offset);
                visitor.visit(walk, id, batch.certain.contains(offset), surroundings, budget)?;
                if budget.is_spent() {
                    last = offset;
                    break;
                }
            }
            visitor.collector.count += (excluded - Offsets::starting_at(u32::from(last) + 1)).len() as u64;
            walk.pass(&batch, last);
            if budget.is_spent() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        if let Self::ByScore { bound, .. } = self { bound.memory() } else { 0 }
    }
}

/// Applies a [`Pruning`] to the batches of one slice.
struct Pruner<'a> {
    pruning: &'a Pruning,
    end: &'a End,
    bounder: Option<Bounder<'a>>,
}

impl Pruner<'_> {
    /// Begins a batch with these certain matches. Returns some that cannot enter, all at once.
    fn begin(&mut self, batch: &Batch<'_>, matches: Offsets, sink: &Sink, budget: &mut Budget) -> Offsets {
        if self.end.capacity() == 0 {
            return matches;
        }
        let Some(bounder) = &mut self.bounder else { return Offsets::default() };
        let (alike, bound) = bounder.read(batch, matches, budget);
        match sink.threshold(self.end) {
            Some(Value::Number(least)) if bound < *least => alike,
            _ => Offsets::default(),
        }
    }

    /// Whether one of those matches cannot enter.
    fn excludes(&self, batch: &Batch<'_>, offset: u8, sink: &Sink, budget: &mut Budget) -> bool {
        let Some(last_key) = sink.last_key(self.end) else { return false };
        let mut loses_tie = || {
            budget.spend(100);
            batch.block.slot(offset).is_some_and(|slot| slot.key > *last_key)
        };
        match (self.pruning, &self.bounder, sink.threshold(self.end)) {
            (Pruning::ByKey, ..) => loses_tie(),
            (Pruning::ByScore { breaks_ties_by_key, .. }, Some(bounder), Some(Value::Number(least))) => {
                if bounder.rough_bound(offset) < *least {
                    return true;
                }
                let bound = bounder.bound(batch, offset);
                bound < *least || bound == *least && *breaks_ties_by_key && loses_tie()
            }
            _ => false,
        }
    }
}
