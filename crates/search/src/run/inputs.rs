//! Reads the values that a plan needs from a stored document.

use crate::arguments::parse_float;
use crate::budget::Budget;
use crate::definition::{Field, FieldType, KeyType};
use crate::document::{Document, FieldValue};
use crate::error::Result;
use crate::pipeline::{Origin, Row, Usage, check_result_size};
use crate::query::Query;
use crate::record;
use crate::value::Value;

/// The units of a [`Budget`] for reading a value from a document, apart from its bytes.
pub(super) const READ_WORK: usize = 700;

/// Sets the columns that have this usage, and with [`Usage::Shown`] the fields of `LOAD *`.
pub(super) fn load(
    query: &Query,
    usage: Usage,
    document: &dyn Document,
    row: &mut Row,
    budget: &mut Budget,
) -> Result<()> {
    let mut bytes = 0;
    for input in query.plan.inputs_for(usage) {
        let value = read_value(query, &input.origin, document);
        budget.spend(READ_WORK + value.size());
        bytes += value.size();
        check_result_size(bytes)?;
        row.set(input.column, value);
    }
    if usage == Usage::Shown && query.plan.loads_all {
        row.fields = match query.definition.key_type {
            KeyType::Hash => document.fields(),
            KeyType::Json => {
                Vec::from_iter(read_json(query, b"$", false, document).to_text().map(|json| ("$".into(), json)))
            }
        };
        budget.spend(READ_WORK + 4 * row.size());
    }
    Ok(())
}

fn read_value(query: &Query, origin: &Origin, document: &dyn Document) -> Value {
    match origin {
        Origin::SortValue(field) => {
            let field = &query.definition.fields[*field];
            if is_read_whole(query, field, document) {
                read_json(query, &field.identifier, false, document)
            } else {
                record::sort_value(query.definition.key_type, field, document)
            }
        }
        Origin::Stored { identifier, is_number } => match query.definition.key_type {
            KeyType::Hash => parsed(first_text(identifier, document), *is_number),
            KeyType::Json => read_json(query, identifier, *is_number, document),
        },
        _ => Value::Null,
    }
}

/// Whether a field that a step names is an array of strings. As in Redis, its value is then that of `LOAD`, not the first string.
pub(super) fn is_read_whole(query: &Query, field: &Field, document: &dyn Document) -> bool {
    if query.definition.key_type == KeyType::Hash || field.kind == FieldType::Numeric || field.is_sortable() {
        return false;
    }
    match &document.values(&field.identifier)[..] {
        [FieldValue::Array(_), ..] => true,
        matches => matches.len() > 1 && query.plan.wraps_json,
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
