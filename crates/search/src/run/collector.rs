//! Makes rows of the documents that match, and runs the first stage of the plan on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::arguments::parse_float;
use crate::budget::Budget;
use crate::definition::KeyType;
use crate::document::{Document, FieldValue, LazyDocument};
use crate::error::Result;
use crate::pipeline::{End, Origin, Rank, Row, Sink, check_result_size};
use crate::query::{Evaluation, Query, Scoring, TermStatistics};
use crate::record::{self, Record};
use crate::value::Value;

/// The units of a [`Budget`] for reading a value from a document, apart from its bytes.
const READ_WORK: usize = 700;

#[derive(Debug)]
pub(super) struct Collector {
    query: Arc<Query>,
    scoring: Option<Scoring>,
    pub sink: Sink,
    /// The rows that have reached the sink, whether it has kept them or not.
    pub count: u64,
    /// Whether the plan reads anything from the documents of the rows that the sink keeps.
    has_deferred_inputs: bool,
    /// The partition of each row in the sink that still lacks those inputs. Most rows are pushed
    /// out again, so they are loaded late, but always within the slice in which they matched.
    unloaded: BTreeMap<Rank, u32>,
    /// Reused for the next document unless the sink takes it.
    row: Row,
}

impl Collector {
    pub fn new(query: Arc<Query>, statistics: &TermStatistics) -> Self {
        let plan = &query.plan;
        let scoring = plan.uses_scores().then(|| Scoring::new(query.scorer, query.condition.words.len(), statistics));
        let has_deferred_inputs = plan.loads_all || plan.inputs.iter().any(|input| input.is_deferred);
        Self {
            query,
            scoring,
            sink: Sink::default(),
            count: 0,
            has_deferred_inputs,
            unloaded: BTreeMap::new(),
            row: Row::default(),
        }
    }

    /// With `KNN`, the greatest rank that can still enter the result.
    pub fn rank_limit(&self) -> f64 {
        match (self.query.condition.nearest, self.sink.threshold(&self.query.plan.stages[0].end)) {
            (Some(nearest), _) if nearest.count == 0 => f64::NEG_INFINITY,
            (Some(_), Some(Value::Number(rank))) => *rank,
            _ => f64::INFINITY,
        }
    }

    pub fn unloaded_rows(&self) -> usize {
        self.unloaded.len()
    }

    /// Checks a live document, and adds its row if it matches.
    pub fn offer(
        &mut self,
        partition: u32,
        key: &Bytes,
        record: &Record,
        document: LazyDocument<'_>,
        rank_bound: Option<f64>,
        budget: &mut Budget,
    ) -> Result<()> {
        let query = &*self.query;
        // The closure shortens the lifetime of the document to that of the other references.
        let document = &|| document();
        let mut evaluation = Evaluation {
            definition: &query.definition,
            condition: &query.condition,
            scoring: self.scoring.as_ref(),
            key,
            record,
            document,
            rank_bound,
            distances: SmallVec::new(),
            work: 60,
        };
        let is_match = fill_row(query, &mut evaluation, self.rank_limit(), &mut self.row)?;
        let mut work = evaluation.work;
        drop(evaluation);
        let stage = &query.plan.stages[0];
        if is_match && stage.process(&mut self.row, &mut work)? {
            self.count += 1;
            if self.sink.admits(&stage.end, &self.row, key) {
                let row = Row { key: key.clone(), ..std::mem::take(&mut self.row) };
                if let (End::Arrange { keys, .. }, true) = (&stage.end, self.has_deferred_inputs) {
                    self.unloaded.insert(Rank::new(keys, &row, 0), partition);
                }
                if let Some(dropped) = self.sink.add(&stage.end, row, 0, &mut work)? {
                    self.unloaded.remove(&dropped);
                }
            }
        }
        budget.spend(work);
        Ok(())
    }

    /// Loads the deferred inputs of the rows that lack them. `read` calls its last argument with
    /// the document of a partition and a key, if there is one.
    pub fn load(
        &mut self,
        read: impl Fn(u32, &[u8], &mut dyn FnMut(&dyn Document)),
        budget: &mut Budget,
    ) -> Result<()> {
        let query = &*self.query;
        while let Some((rank, partition)) = self.unloaded.pop_first() {
            let mut exists = false;
            let size = self.sink.complete(&rank, |row| {
                read(partition, &row.key.clone(), &mut |document| {
                    load_row(query, document, row);
                    exists = true;
                });
                exists
            })?;
            self.count -= u64::from(!exists);
            budget.spend(READ_WORK * (1 + query.plan.inputs.len()) + 4 * size);
        }
        Ok(())
    }
}

/// Returns whether the document matches, and if so sets the columns that the first stage needs.
fn fill_row(query: &Query, evaluation: &mut Evaluation<'_>, rank_limit: f64, row: &mut Row) -> Result<bool> {
    let Some(score) = evaluation.score() else { return Ok(false) };
    let rank = match query.condition.nearest.map(|nearest| evaluation.rank(nearest.clause, rank_limit)) {
        Some(None) => return Ok(false),
        rank => rank.flatten(),
    };
    row.values.clear();
    let mut bytes = 0;
    for input in query.plan.inputs.iter().filter(|input| !input.is_deferred) {
        let value = match &input.origin {
            Origin::Key => Value::copy_of(evaluation.key),
            Origin::Score => Value::number(score),
            Origin::Rank => rank.map_or(Value::Null, Value::number),
            Origin::Distance(clause) => {
                let found = evaluation.distances.iter().find(|(matched, _)| matched == clause);
                found.map_or(Value::Null, |(_, distance)| Value::number(*distance))
            }
            Origin::SortValue(field) if query.definition.fields[*field].is_sortable() => {
                evaluation.work += 100;
                evaluation.record.sort_value(*field)
            }
            origin => {
                let Some(document) = (evaluation.document)() else { return Ok(false) };
                evaluation.work += READ_WORK;
                read_value(query, origin, document)
            }
        };
        bytes += value.size();
        check_result_size(bytes)?;
        row.set(input.column, value);
    }
    evaluation.work += bytes;
    Ok(true)
}

/// Stops once the row is too large for a result, which the sink then refuses.
fn load_row(query: &Query, document: &dyn Document, row: &mut Row) {
    let mut bytes = 0;
    for input in query.plan.inputs.iter().filter(|input| input.is_deferred) {
        row.set(input.column, read_value(query, &input.origin, document));
        bytes += row.get(input.column).size();
        if check_result_size(bytes).is_err() {
            return;
        }
    }
    if query.plan.loads_all {
        row.fields = match query.definition.key_type {
            KeyType::Hash => document.fields(),
            KeyType::Json => {
                Vec::from_iter(read_json(query, b"$", false, document).to_text().map(|json| ("$".into(), json)))
            }
        };
    }
}

fn read_value(query: &Query, origin: &Origin, document: &dyn Document) -> Value {
    match origin {
        Origin::SortValue(field) => {
            record::sort_value(query.definition.key_type, &query.definition.fields[*field], document)
        }
        Origin::Stored { identifier, is_number } => match query.definition.key_type {
            KeyType::Hash => parsed(first_text(identifier, document), *is_number),
            KeyType::Json => read_json(query, identifier, *is_number, document),
        },
        Origin::Key | Origin::Score | Origin::Distance(_) | Origin::Rank => Value::Null,
    }
}

fn parsed(value: Value, is_number: bool) -> Value {
    match value {
        Value::Text(text) if is_number => parse_float(&text).map_or(Value::Text(text), Value::number),
        value => value,
    }
}

fn first_text(identifier: &[u8], document: &dyn Document) -> Value {
    if let Some(FieldValue::Text(text)) = document.values(identifier).first() {
        Value::copy_of(text)
    } else {
        Value::Null
    }
}

/// The first match of a path: a string without its quotes, a boolean as a digit, and any other
/// value as JSON.
fn read_json(query: &Query, path: &[u8], is_number: bool, document: &dyn Document) -> Value {
    let matches = document.json(path);
    let Some(first) = matches.first() else { return Value::Null };
    match &first[..] {
        _ if query.plan.wraps_json => Value::Text([b"[", &matches.join(&b',')[..], b"]"].concat().into()),
        [b'"', ..] => first_text(path, document),
        b"true" | b"false" => Value::boolean(first == "true"),
        b"null" => Value::Null,
        _ => parsed(Value::Text(first.clone()), is_number),
    }
}
