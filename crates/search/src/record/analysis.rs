//! Turns a document into a record and vectors, or says why it does not fit the schema.

use std::collections::BTreeMap;

use super::term::{self, Kind, Term};
use super::{Expiry, Record, encode_positions, encode_sort_value};
use crate::arguments::parse_float;
use crate::definition::{Definition, Field, FieldType, Filter, KeyType};
use crate::document::{Document, FieldValue};
use crate::error::{Error, Result, check_limit, printable};
use crate::geo::Point;
use crate::limits::MAX_DOCUMENT_BYTES;
use crate::pipeline::Missing;
use crate::text::{self, Language};
use crate::value::Value;
use crate::vector::VectorType;

/// Positions left free between the texts of an array, so that a small slop does not join them.
const POSITION_GAP: u32 = 100;
/// What a value counts for against [`MAX_DOCUMENT_BYTES`], apart from its text.
const VALUE_BYTES: usize = 8;

pub(crate) struct Analysis {
    pub record: Record,
    /// Each vector with the position of its field.
    pub vectors: Vec<(usize, Vec<f64>)>,
    /// The number of words, whatever their weights.
    words: usize,
}

impl Analysis {
    /// The units of a [`Budget`](crate::Budget) that the analysis took.
    pub fn work(&self) -> usize {
        let elements: usize = self.vectors.iter().map(|(_, vector)| vector.len()).sum();
        500 + 500 * self.record.len() + 200 * self.words + 4 * self.record.size() + 20 * elements
    }
}

impl Definition {
    /// Whether Chinese is the default language.
    pub fn is_chinese(&self) -> bool {
        self.language == Language::Chinese
    }

    pub(crate) fn may_have_chinese(&self) -> bool {
        self.is_chinese() || self.language_field.is_some()
    }

    /// Whether an index has this document: its key is covered, it passes the filter, and it fits
    /// the schema. `FT.DROPINDEX ... DD` deletes those.
    pub fn admits(&self, key: &[u8], document: &dyn Document) -> bool {
        matches!(analyze(self, key, document), Ok(Some(_)))
    }
}

/// Returns `None` for a key that the prefixes or the filter exclude.
pub(crate) fn analyze(definition: &Definition, key: &[u8], document: &dyn Document) -> Result<Option<Analysis>> {
    if !definition.covers(key) {
        return Ok(None);
    }
    if let Some(filter) = &definition.filter
        && !passes(definition, filter, key, document)?
    {
        return Ok(None);
    }
    let setting = |identifier: &Option<bytes::Bytes>| Some(first_value(document, identifier.as_ref()?));
    let language = setting(&definition.language_field).and_then(|name| Language::parse(&name.to_text()?).ok());
    let score = setting(&definition.score_field).and_then(|score| score.to_number()).filter(|score| score.is_finite());

    let mut analyzer = Analyzer { language: language.unwrap_or(definition.language), ..Analyzer::default() };
    for position in 0..definition.fields.len() {
        analyzer.add_field(definition, position, document)?;
    }
    let record = Record {
        table: Record::table(&analyzer.entries),
        words: analyzer.length,
        top_frequency: analyzer.frequencies.into_values().max().unwrap_or(0) as f32,
        score: score.unwrap_or(definition.score),
        expiry: Expiry::of(document),
    };
    Ok(Some(Analysis { record, vectors: analyzer.vectors, words: analyzer.words }))
}

fn passes(definition: &Definition, filter: &Filter, key: &[u8], document: &dyn Document) -> Result<bool> {
    let values = filter.properties.iter().map(|name| match definition.field(name) {
        _ if name == "__key" => Value::copy_of(key),
        Some((_, field)) => first_value(document, &field.identifier),
        None => first_value(document, name),
    });
    Ok(filter.expression.evaluate(&values.collect::<Vec<_>>(), Missing::Unknown, &mut 0)?.is_true())
}

#[derive(Default)]
struct Analyzer {
    language: Language,
    entries: BTreeMap<Term, Vec<u8>>,
    vectors: Vec<(usize, Vec<f64>)>,
    /// Positions run through all text fields.
    next_position: u32,
    words: usize,
    /// The sum of the weights of the words.
    length: u32,
    /// That sum for each word.
    frequencies: BTreeMap<Vec<u8>, u64>,
    bytes: usize,
}

impl Analyzer {
    fn add_field(&mut self, definition: &Definition, position: usize, document: &dyn Document) -> Result<()> {
        let field = &definition.fields[position];
        let values = document.values(&field.identifier);
        if field.indexes_missing() && values.iter().all(|value| *value == FieldValue::Null) {
            self.add_term(Kind::Missing.term(position, &[]));
        }
        if let Some(vector_type) = field.vector() {
            for vector in vectors(vector_type, definition.key_type, &values)? {
                self.count(vector.len().max(64))?;
                self.vectors.push((position, vector));
            }
            return Ok(());
        }

        let mut words = BTreeMap::new();
        for value in scalars(&values) {
            self.count(VALUE_BYTES + if let FieldValue::Text(text) = value { text.len() } else { 0 })?;
            match (&field.kind, value) {
                (FieldType::Text { .. }, FieldValue::Text(text)) => self.add_text(definition, field, text, &mut words),
                _ => self.add_value(definition.key_type, position, field, value)?,
            }
        }
        self.add_words(position, field, words);
        if field.is_sortable()
            && let Some(payload) = encode_sort_value(&sort_value(definition.key_type, field, document))
        {
            self.entries.insert(Kind::SortValue.term(position, &[]), payload);
        }
        Ok(())
    }

    fn add_value(&mut self, key_type: KeyType, position: usize, field: &Field, value: &FieldValue<'_>) -> Result<()> {
        let invalid = |what: &str, text: &[u8]| Error::invalid(format!("Invalid {what}: '{}'", printable(text)));
        let number_term = |number| Kind::Number.term(position, &term::encode_number(number));
        let tag_term = |tag: &[u8]| Kind::Tag.term(position, &text::normalize(tag, field.is_case_sensitive()));
        let terms = match (&field.kind, value) {
            (FieldType::Tag { separator }, FieldValue::Text(text)) => {
                // Without a separator, a JSON string is one tag, with all its spaces.
                let tags = text.split(|byte| Some(*byte) == *separator);
                let tags = tags.map(|tag| if separator.is_some() { tag.trim_ascii() } else { tag });
                tags.filter(|tag| !tag.is_empty() || field.indexes_empty()).map(tag_term).collect()
            }
            (FieldType::Tag { .. }, FieldValue::Boolean(truth)) => vec![tag_term(truth.to_string().as_bytes())],
            (FieldType::Numeric, FieldValue::Number(number)) if !number.is_nan() => vec![number_term(*number)],
            (FieldType::Numeric, FieldValue::Text(text)) if key_type == KeyType::Hash => {
                vec![number_term(parse_float(text).ok_or_else(|| invalid("numeric value", text))?)]
            }
            (FieldType::Geo, FieldValue::Text(text)) => {
                let point = Point::parse(text).ok_or_else(|| invalid("geo string", text))?;
                vec![Kind::Point.term(position, &term::encode_point(point))]
            }
            _ => {
                let name = printable(&field.name);
                return Err(Error::invalid(format!("Invalid JSON type for {} field `{name}`", field.type_name())));
            }
        };
        if field.is_indexed() {
            terms.into_iter().for_each(|term| self.add_term(term));
        }
        Ok(())
    }

    fn add_text(
        &mut self,
        definition: &Definition,
        field: &Field,
        text: &[u8],
        words: &mut BTreeMap<Vec<u8>, Vec<u32>>,
    ) {
        if !field.is_indexed() {
            return;
        }
        // Between two fields, one free position keeps a phrase from continuing.
        self.next_position += if words.is_empty() { 1 } else { POSITION_GAP };
        let empty = (text.is_empty() && field.indexes_empty()).then(Vec::new);
        for word in text::words(text).filter(|word| !definition.is_stop_word(word)).chain(empty) {
            let parts = if self.language == Language::Chinese { text::chinese_parts(&word) } else { Vec::new() };
            for (position, part) in (self.next_position..).zip(&parts) {
                words.entry(part.to_vec()).or_default().push(position);
            }
            let count = parts.len().max(1) as u32;
            // Patterns still find the whole run.
            words.entry(word).or_default().push(self.next_position);
            self.next_position += count;
            self.words += count as usize;
            self.length = self.length.saturating_add(field.weight().saturating_mul(count));
        }
    }

    /// Adds the words of a field, with their stems and sounds.
    fn add_words(&mut self, position: usize, field: &Field, words: BTreeMap<Vec<u8>, Vec<u32>>) {
        let mut derived: BTreeMap<Term, Vec<u32>> = BTreeMap::new();
        for (word, positions) in words {
            let stem = field.is_stemmed().then(|| self.language.stem(&word)).flatten();
            let sound = field.is_phonetic().then(|| text::sound(&word)).flatten();
            for (kind, form) in [(Kind::Stem, stem), (Kind::Sound, sound)] {
                if let Some(form) = form {
                    derived.entry(kind.term(position, &form)).or_default().extend(&positions);
                }
            }
            self.entries.insert(Kind::Word.term(position, &word), encode_positions(&positions));
            *self.frequencies.entry(word).or_default() += positions.len() as u64 * u64::from(field.weight());
        }
        for (term, mut positions) in derived {
            positions.sort_unstable();
            self.entries.insert(term, encode_positions(&positions));
        }
    }

    fn add_term(&mut self, term: Term) {
        self.entries.insert(term, Vec::new());
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        check_limit("The size of the indexed values", self.bytes, MAX_DOCUMENT_BYTES)
    }
}

/// The values of a field, with arrays replaced by their items, and without nulls.
pub(crate) fn scalars<'a, 'b>(values: &'a [FieldValue<'b>]) -> impl Iterator<Item = &'a FieldValue<'b>> {
    let items = values.iter().flat_map(|value| match value {
        FieldValue::Array(items) => &items[..],
        other => std::slice::from_ref(other),
    });
    items.filter(|value| **value != FieldValue::Null)
}

fn first_value(document: &dyn Document, identifier: &[u8]) -> Value {
    match scalars(&document.values(identifier)).next() {
        Some(FieldValue::Text(text)) => Value::copy_of(text),
        Some(FieldValue::Number(number)) => Value::number(*number),
        Some(FieldValue::Boolean(truth)) => Value::boolean(*truth),
        _ => Value::Null,
    }
}

/// The value by which a field sorts and groups: the first, if it has several. As in Redis, a JSON
/// string keeps its case.
pub(crate) fn sort_value(key_type: KeyType, field: &Field, document: &dyn Document) -> Value {
    match first_value(document, &field.identifier) {
        value if field.kind == FieldType::Numeric => value.to_number().map_or(Value::Null, Value::number),
        Value::Text(text) if key_type == KeyType::Hash && field.sorts_in_lower_case() => {
            Value::Text(text::fold(&text).into())
        }
        value => value,
    }
}

/// The vectors among the values of a field: a blob in a hash, or arrays of numbers in JSON.
pub(crate) fn vectors(vector_type: &VectorType, key_type: KeyType, values: &[FieldValue<'_>]) -> Result<Vec<Vec<f64>>> {
    let decode = |value: &FieldValue<'_>| match value {
        FieldValue::Text(blob) if key_type == KeyType::Hash => vector_type.decode_blob(blob),
        FieldValue::Array(items) => vector_type.decode_numbers(items),
        _ => Err(Error::invalid("Invalid JSON type for a VECTOR field")),
    };
    match values {
        [FieldValue::Number(_), ..] => Ok(vec![vector_type.decode_numbers(values)?]),
        [FieldValue::Array(items)] if matches!(items.first(), Some(FieldValue::Array(_))) => {
            scalars(values).map(decode).collect()
        }
        _ => values.iter().filter(|value| **value != FieldValue::Null).map(decode).collect(),
    }
}
