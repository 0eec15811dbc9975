//! What becomes of the documents that match: rows, which pass through stages.
//!
//! A stage computes and filters each row on its own, and then collects the rows in a sink, which
//! sorts or groups them. Two sinks of the same stage can be merged. So every worker runs the first
//! stage on its own documents, and the client's node merges those sinks and runs the other stages.
//! `FT.SEARCH` is a plan with one stage. `KNN` puts another before all others.

mod calendar;
mod expression;
mod functions;
mod property;
mod reducer;
mod sink;
mod sum;

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use expression::Expression;
pub(crate) use property::{Missing, Property};
pub(crate) use reducer::Reducer;
pub(crate) use sink::{Item, Sink};

use crate::error::{Result, check_limit};
use crate::limits::MAX_RESULT_BYTES;
use crate::value::Value;

#[derive(Debug)]
pub(crate) struct Plan {
    /// The columns that a worker fills from a document.
    pub inputs: Vec<Input>,
    /// `LOAD *`, or a search without `RETURN`.
    pub loads_all: bool,
    /// Dialect 3: a JSONPath gives the array of all its matches.
    pub wraps_json: bool,
    /// Never empty, and the last one arranges.
    pub stages: Vec<Stage>,
    /// The name and the column of each property in the reply.
    pub outputs: Vec<(Bytes, usize)>,
}

impl Plan {
    pub fn uses_scores(&self) -> bool {
        self.inputs.iter().any(|input| input.origin == Origin::Score)
    }

    pub fn inputs_for(&self, usage: Usage) -> impl Iterator<Item = &Input> {
        self.inputs.iter().filter(move |input| input.usage == Some(usage))
    }

    /// Whether the reply has anything from the documents that no stage reads.
    pub fn has_shown_inputs(&self) -> bool {
        self.loads_all || self.inputs_for(Usage::Shown).next().is_some()
    }
}

#[derive(Debug)]
pub(crate) struct Input {
    pub column: usize,
    pub origin: Origin,
    /// `None` if the value does not come from the stored document.
    pub usage: Option<Usage>,
}

/// What first needs a value of a document. The later that is, the fewer documents are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    FirstStage,
    LaterStage,
    /// Only the reply.
    Shown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Key,
    Score,
    /// Of the vector clause at this position.
    Distance(usize),
    /// The distance of `KNN`, as the key of its stage.
    Rank,
    /// The score in the text query of `FT.HYBRID`.
    TextScore,
    /// The score in its vector query.
    Similarity,
    /// Of the field at this position.
    SortValue(usize),
    /// The list of the indexed tags of the field at this position.
    Tags(usize),
    /// A hash field or a JSONPath. With `is_number`, a number is read as one, not as its text.
    Stored {
        identifier: Bytes,
        is_number: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Stage {
    pub missing: Missing,
    pub steps: Vec<RowStep>,
    pub end: End,
}

#[derive(Debug)]
pub(crate) enum RowStep {
    Apply { expression: Expression, column: usize },
    Filter(Expression),
}

#[derive(Debug)]
pub(crate) enum End {
    /// Sorts by the keys, skips `offset` rows and keeps `count`. Rows with equal keys keep their
    /// order, which at first is that of the documents' keys.
    Arrange { keys: Vec<SortKey>, offset: usize, count: Option<usize> },
    /// Its rows have a column for each key, then one for each reducer.
    Group { keys: Vec<usize>, reducers: Vec<Reducer> },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SortKey {
    pub property: Property,
    pub descending: bool,
}

impl SortKey {
    /// A key for a column of a document.
    pub fn new(column: usize, descending: bool) -> Self {
        Self { property: Property::of_document(column), descending }
    }

    /// What a row is sorted by.
    fn read(self, row: &Row) -> Cow<'_, Value> {
        match self.property.read(&row.values) {
            value if value.is_null() && self.property.missing == Missing::Least => {
                Cow::Owned(Value::Number(f64::NEG_INFINITY))
            }
            value => value,
        }
    }
}

impl Stage {
    /// Runs the steps on a row, and returns whether it passes the filters.
    pub fn process(&self, row: &mut Row, work: &mut usize) -> Result<bool> {
        let mut computed = 0;
        let mut passes = true;
        for step in &self.steps {
            match step {
                _ if !passes => break,
                RowStep::Apply { expression, column } => {
                    let value = expression.evaluate(&row.values, self.missing, &mut computed)?;
                    row.set(*column, value);
                }
                RowStep::Filter(expression) => {
                    passes = expression.evaluate(&row.values, self.missing, &mut computed)?.is_true()
                }
            }
        }
        *work += computed;
        Ok(passes)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Empty for a group.
    pub key: Bytes,
    /// Columns beyond the end are `Null`.
    pub values: Vec<Value>,
    /// The whole document, if the plan loads it.
    pub fields: Vec<(Bytes, Bytes)>,
    /// Whether the row lacks `fields` and the inputs that are only [shown](Usage::Shown).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// Known only on the worker that has made the row.
    #[serde(skip)]
    pub version: DocumentVersion,
}

/// Tells one write of an indexed document from all others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DocumentVersion {
    pub id: u32,
    /// The version of the index that the write gave.
    pub changed: u64,
}

impl Row {
    pub fn get(&self, column: usize) -> &Value {
        self.values.get(column).unwrap_or(&Value::Null)
    }

    pub fn set(&mut self, column: usize, value: Value) {
        if self.values.len() <= column {
            self.values.resize(column + 1, Value::Null);
        }
        self.values[column] = value;
    }

    /// Bytes of memory.
    pub fn size(&self) -> usize {
        let fields = self.fields.iter().map(|(name, value)| 2 * size_of::<Bytes>() + name.len() + value.len());
        self.key.len() + self.values.iter().map(Value::size).chain(fields).sum::<usize>()
    }
}

pub(crate) fn check_result_size(bytes: usize) -> Result<()> {
    check_limit("The size of the result in bytes", bytes, MAX_RESULT_BYTES)
}
