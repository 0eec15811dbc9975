//! Makes rows of the documents that match, and runs the first stage of the plan on them.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use super::inputs;
use super::snapshot::Snapshot;
use crate::budget::Budget;
use crate::document::{Document, LazyDocument};
use crate::error::Result;
use crate::pipeline::{DocumentVersion, Origin, Row, Sink, Usage, check_result_size};
use crate::query::{Evaluation, EvaluationState, Query, Scoring, TermStatistics};
use crate::record::Record;
use crate::value::Value;

#[derive(Debug)]
pub(super) struct Collector {
    query: Arc<Query>,
    pub scoring: Option<Arc<Scoring>>,
    /// The inputs up to this usage are loaded. Rows that lack others are partial.
    latest_usage: Usage,
    pub sink: Sink,
    /// The rows that have reached the sink, whether it has kept them or not.
    pub count: u64,
    suspended: Option<Box<Suspended>>,
    /// Reused for the next document unless the sink takes it.
    row: Row,
}

/// A live document that may match.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub key: &'a Bytes,
    pub record: &'a Record,
    pub version: DocumentVersion,
    /// See [`Evaluation::is_certain`].
    pub is_certain: bool,
}

/// A candidate whose check has outlasted a slice, as it was when the check began.
#[derive(Debug)]
struct Suspended {
    key: Bytes,
    record: Record,
    version: DocumentVersion,
    document: Option<Snapshot>,
    progress: EvaluationState,
}

impl Collector {
    pub fn new(query: Arc<Query>, statistics: &TermStatistics, loads_late: bool) -> Self {
        let plan = &query.plan;
        let scoring =
            plan.uses_scores().then(|| Arc::new(Scoring::new(query.scorer, query.condition.words.len(), statistics)));
        let latest_usage = if loads_late && plan.has_shown_inputs() { Usage::LaterStage } else { Usage::Shown };
        Self { query, scoring, latest_usage, sink: Sink::default(), count: 0, suspended: None, row: Row::default() }
    }

    /// With `KNN`, the greatest distance that can still enter the result.
    pub fn rank_limit(&self) -> f64 {
        match (self.query.condition.nearest, self.sink.threshold(&self.query.plan.stages[0].end)) {
            (Some(nearest), _) if nearest.count == 0 => f64::NEG_INFINITY,
            (Some(_), Some(Value::Number(rank))) => *rank,
            _ => f64::INFINITY,
        }
    }

    pub fn makes_partial_rows(&self) -> bool {
        self.latest_usage < Usage::Shown
    }

    /// Whether a candidate's record may not be enough for [`offer`](Self::offer).
    pub fn reads_documents(&self) -> bool {
        let Query { condition, plan, .. } = &*self.query;
        !condition.stored_fields.is_empty()
            || plan.inputs.iter().any(|input| input.usage.is_some_and(|usage| usage <= self.latest_usage))
            || plan.loads_all && !self.makes_partial_rows()
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        let suspended = self.suspended.as_deref().map_or(0, |suspended| {
            let document = suspended.document.as_ref().map_or(0, Snapshot::memory);
            suspended.record.size() + document + suspended.progress.memory()
        });
        self.sink.memory() + suspended
    }

    /// Whether the last candidate is unfinished. The budget has then been spent.
    pub fn is_busy(&self) -> bool {
        self.suspended.is_some() || !self.sink.is_settled()
    }

    /// Checks a candidate, and adds its row if it matches. The collector must not be busy.
    pub fn offer(&mut self, candidate: Candidate<'_>, document: LazyDocument<'_>, budget: &mut Budget) -> Result<()> {
        let mut progress = EvaluationState::default();
        if self.check(candidate, document, &mut progress, budget)?.is_ready() {
            return Ok(());
        }
        let document = match self.reads_documents().then(document).flatten() {
            Some(document) => Some(Snapshot::new(&self.query, self.latest_usage, document, budget)?),
            None => None,
        };
        let Candidate { key, record, version, .. } = candidate;
        let suspended = Suspended { key: key.clone(), record: record.clone(), version, document, progress };
        self.suspended = Some(Box::new(suspended));
        Ok(())
    }

    /// Continues with the last candidate.
    pub fn resume(&mut self, budget: &mut Budget) -> Result<()> {
        let Some(mut suspended) = self.suspended.take() else {
            return self.sink.settle(&self.query.plan.stages[0].end, budget);
        };
        let Suspended { key, record, version, document, progress } = &mut *suspended;
        let candidate = Candidate { key, record, version: *version, is_certain: false };
        let document = document.as_ref().map(|snapshot| snapshot as &dyn Document);
        if self.check(candidate, &|| document, progress, budget)?.is_pending() {
            check_result_size(progress.memory())?;
            self.suspended = Some(suspended);
        }
        Ok(())
    }

    fn check(
        &mut self,
        candidate: Candidate<'_>,
        document: LazyDocument<'_>,
        progress: &mut EvaluationState,
        budget: &mut Budget,
    ) -> Result<Poll<()>> {
        let query = &*self.query;
        let rank_limit = self.rank_limit();
        let mut evaluation = Evaluation {
            definition: &query.definition,
            condition: &query.condition,
            scoring: self.scoring.as_deref(),
            key: candidate.key,
            record: candidate.record,
            // The closure shortens the lifetime of the document to that of the other references.
            document: &|| document(),
            is_certain: candidate.is_certain,
            progress,
            budget: budget.for_document(),
        };
        let score = evaluation.score();
        let is_match =
            score.map(|score| score.is_some_and(|it| fill_row(query, &mut evaluation, it, rank_limit, &mut self.row)));
        budget.spend(60 + evaluation.budget.spent());
        if is_match == Poll::Ready(true) {
            self.add_row(candidate, document, budget)?;
        }
        Ok(is_match.map(drop))
    }

    /// Loads what the row of a match needs from its document, and runs the first stage on it.
    fn add_row(&mut self, candidate: Candidate<'_>, document: LazyDocument<'_>, budget: &mut Budget) -> Result<()> {
        let query = &*self.query;
        let stage = &query.plan.stages[0];
        // Returns false if the document is missing.
        let load = |usage: Usage, row: &mut Row, budget: &mut Budget| {
            let has_inputs =
                query.plan.inputs_for(usage).next().is_some() || usage == Usage::Shown && query.plan.loads_all;
            if !has_inputs || usage > self.latest_usage {
                return Ok(true);
            }
            let Some(document) = document() else { return Ok(false) };
            inputs::load(query, usage, document, row, budget).map(|()| true)
        };
        let mut work = 0;
        let passes = load(Usage::FirstStage, &mut self.row, budget)? && stage.process(&mut self.row, &mut work)?;
        if passes && self.sink.admits(&stage.end, &self.row, candidate.key) {
            let mut row = std::mem::take(&mut self.row);
            row.key = candidate.key.clone();
            row.version = candidate.version;
            row.is_partial = self.latest_usage < Usage::Shown;
            if load(Usage::LaterStage, &mut row, budget)? && load(Usage::Shown, &mut row, budget)? {
                self.count += 1;
                self.sink.add(&stage.end, row, 0, &mut work)?;
            }
        } else {
            self.count += u64::from(passes);
        }
        budget.spend(work);
        self.sink.settle(&stage.end, budget)
    }
}

/// Sets the columns that need no stored document. Returns false if `KNN` excludes the row.
fn fill_row(query: &Query, evaluation: &mut Evaluation<'_>, score: f64, rank_limit: f64, row: &mut Row) -> bool {
    let rank = match query.condition.nearest.map(|nearest| evaluation.distance_within(nearest.clause, rank_limit)) {
        Some(None) => return false,
        rank => rank.flatten(),
    };
    row.values.clear();
    for input in query.plan.inputs.iter().filter(|input| input.usage.is_none()) {
        let value = match &input.origin {
            Origin::Key => Value::copy_of(evaluation.key),
            Origin::Score => Value::number(score),
            Origin::Rank => rank.map_or(Value::Null, Value::number),
            Origin::Distance(clause) => evaluation.progress.distance(*clause).map_or(Value::Null, Value::number),
            Origin::SortValue(field) => evaluation.record.sort_value(*field),
            Origin::Tags(field) => evaluation.record.tags(*field),
            Origin::Stored { .. } | Origin::TextScore | Origin::Similarity => Value::Null,
        };
        evaluation.budget.spend(30 + value.size());
        row.set(input.column, value);
    }
    true
}
