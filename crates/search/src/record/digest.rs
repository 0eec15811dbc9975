//! Tells whether a write has changed any value that a record is made of.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU64;

use crate::budget::Budget;
use crate::definition::Definition;
use crate::document::{Document, FieldValue};
use crate::limits::MAX_DOCUMENT_BYTES;

/// A document that fits an index has fewer bytes in its fields, even if they are all vectors.
const MAX_DIGESTED_BYTES: usize = 16 * MAX_DOCUMENT_BYTES;
/// The units of a [`Budget`] for finding the values of a field.
const FIELD_WORK: usize = 100;

/// A hash of all values that a definition reads from a document. `None` if they are too large.
pub(crate) fn digest(definition: &Definition, document: &dyn Document, budget: &mut Budget) -> Option<NonZeroU64> {
    let fields = definition.fields.iter().map(|field| &field.identifier);
    let filtered = definition.filter.iter().flat_map(|filter| &filter.properties);
    let mut hasher = DefaultHasher::new();
    let mut bytes = 0;
    for identifier in fields.chain(filtered).chain(&definition.language_field).chain(&definition.score_field) {
        budget.spend(FIELD_WORK);
        add_values(&document.values(identifier), &mut hasher, &mut bytes);
        if bytes > MAX_DIGESTED_BYTES {
            return None;
        }
    }
    budget.spend(bytes);
    NonZeroU64::new(hasher.finish())
}

fn add_values(values: &[FieldValue<'_>], hasher: &mut DefaultHasher, bytes: &mut usize) {
    values.len().hash(hasher);
    for value in values {
        *bytes += if let FieldValue::Text(text) = value { text.len() } else { size_of::<f64>() };
        if *bytes > MAX_DIGESTED_BYTES {
            return;
        }
        std::mem::discriminant(value).hash(hasher);
        match value {
            FieldValue::Text(text) => text.hash(hasher),
            FieldValue::Number(number) => number.to_bits().hash(hasher),
            FieldValue::Boolean(truth) => truth.hash(hasher),
            FieldValue::Array(items) => add_values(items, hasher, bytes),
            FieldValue::Null | FieldValue::Object => {}
        }
    }
}
