//! A copy of what a query reads from a document, for a check that takes several slices.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::inputs::{READ_WORK, is_read_whole};
use crate::budget::Budget;
use crate::definition::KeyType;
use crate::document::{Document, FieldValue};
use crate::error::Result;
use crate::pipeline::{Origin, Usage, check_result_size};
use crate::query::Query;

/// Starting over after each write instead would never end on a key that is written often.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    values: BTreeMap<Bytes, Vec<FieldValue<'static>>>,
    json: BTreeMap<Bytes, Vec<Bytes>>,
    fields: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

impl Snapshot {
    /// Has the values of the condition, and the inputs up to the usage `latest`.
    pub fn new(query: &Query, latest: Usage, document: &dyn Document, budget: &mut Budget) -> Result<Self> {
        let schema = &query.definition.fields;
        let is_json = query.definition.key_type == KeyType::Json;
        let mut snapshot = Self::default();
        for field in &query.condition.stored_fields {
            snapshot.copy(&schema[*field].identifier, false, document)?;
        }
        for input in query.plan.inputs.iter().filter(|input| input.usage.is_some_and(|usage| usage <= latest)) {
            match &input.origin {
                Origin::Stored { identifier, .. } => snapshot.copy(identifier, is_json, document)?,
                Origin::SortValue(field) => {
                    let field = &schema[*field];
                    snapshot.copy(&field.identifier, is_read_whole(query, field, document), document)?;
                }
                _ => {}
            }
        }
        if query.plan.loads_all && latest == Usage::Shown {
            if is_json {
                snapshot.copy(&Bytes::from_static(b"$"), true, document)?;
            } else {
                snapshot.fields = document.fields();
                snapshot.bytes += snapshot.fields.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
            }
        }
        budget.spend(READ_WORK * snapshot.values.len() + snapshot.bytes);
        Ok(snapshot)
    }

    fn copy(&mut self, identifier: &Bytes, needs_json: bool, document: &dyn Document) -> Result<()> {
        if !self.values.contains_key(identifier) {
            self.values.insert(identifier.clone(), owned(document.values(identifier), &mut self.bytes));
        }
        if needs_json && !self.json.contains_key(identifier) {
            let matches = document.json(identifier);
            self.bytes += matches.iter().map(Bytes::len).sum::<usize>();
            self.json.insert(identifier.clone(), matches);
        }
        check_result_size(self.bytes)
    }

    /// Bytes of memory.
    pub fn memory(&self) -> usize {
        self.bytes
    }
}

fn owned(values: Vec<FieldValue<'_>>, bytes: &mut usize) -> Vec<FieldValue<'static>> {
    *bytes += size_of_val(&values[..]);
    let copies = values.into_iter().map(|value| match value {
        FieldValue::Text(text) => {
            *bytes += text.len();
            FieldValue::Text(Cow::Owned(text.into_owned()))
        }
        FieldValue::Array(items) => FieldValue::Array(owned(items, bytes)),
        FieldValue::Number(number) => FieldValue::Number(number),
        FieldValue::Boolean(truth) => FieldValue::Boolean(truth),
        FieldValue::Null => FieldValue::Null,
        FieldValue::Object => FieldValue::Object,
    });
    copies.collect()
}

impl Document for Snapshot {
    fn values(&self, identifier: &[u8]) -> Vec<FieldValue<'_>> {
        self.values.get(identifier).cloned().unwrap_or_default()
    }

    fn json(&self, path: &[u8]) -> Vec<Bytes> {
        self.json.get(path).cloned().unwrap_or_default()
    }

    fn fields(&self) -> Vec<(Bytes, Bytes)> {
        self.fields.clone()
    }
}
