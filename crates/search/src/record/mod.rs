//! A document as a query sees it: its terms, in order.
//!
//! A record decides whether a document matches, and with which score, with or without an index.

mod analysis;
mod digest;
pub(crate) mod term;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use analysis::{Analysis, analyze, scalars, sort_value, vectors};
pub(crate) use digest::digest;
use term::{Kind, Term};

use crate::document::Document;
use crate::value::Value;

/// The terms of a document, each with a payload: the positions of a word, or a sort value.
/// Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// One allocation: the offset of each entry and of the end, as `u32`, then the entries. An
    /// entry is the length of its term as `u16`, the term, and the payload.
    table: Arc<[u8]>,
    /// The length of the document: the sum of the weights of its words, without stop words.
    pub words: u32,
    /// The greatest weighted frequency of a word.
    pub top_frequency: f32,
    pub score: f64,
    pub expiry: Expiry,
}

/// When a key and its next field expire. `u64::MAX` stands for never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expiry {
    pub key: u64,
    next_field: u64,
}

impl Expiry {
    pub fn of(document: &dyn Document) -> Self {
        Self {
            key: document.expires_at().unwrap_or(u64::MAX),
            next_field: document.next_field_expiry().unwrap_or(u64::MAX),
        }
    }

    /// The terms under which the inverted index lists a document with these times.
    pub fn terms(self) -> impl Iterator<Item = Term> {
        let instants = [(Kind::Expiry, self.key), (Kind::FieldExpiry, self.next_field)];
        instants.into_iter().filter(|(_, at)| *at != u64::MAX).map(|(kind, at)| kind.instant(at))
    }
}

impl Record {
    fn table(entries: &BTreeMap<Term, Vec<u8>>) -> Arc<[u8]> {
        let mut offset = 4 * (entries.len() + 1);
        let size: usize = entries.iter().map(|(term, payload)| 2 + term.len() + payload.len()).sum();
        let mut table = Vec::with_capacity(offset + size);
        for (term, payload) in entries {
            table.extend((offset as u32).to_le_bytes());
            offset += 2 + term.len() + payload.len();
        }
        table.extend((offset as u32).to_le_bytes());
        for (term, payload) in entries {
            table.extend((term.len() as u16).to_le_bytes());
            table.extend_from_slice(term);
            table.extend_from_slice(payload);
        }
        table.into()
    }

    fn offset(&self, position: usize) -> usize {
        u32::from_le_bytes(self.table.as_chunks().0[position]) as usize
    }

    /// The number of terms.
    pub fn len(&self) -> usize {
        self.offset(0) / 4 - 1
    }

    /// A term and its payload.
    pub fn entry(&self, position: usize) -> (&[u8], &[u8]) {
        let entry = &self.table[self.offset(position)..self.offset(position + 1)];
        entry[2..].split_at(usize::from(u16::from_le_bytes([entry[0], entry[1]])))
    }

    /// The terms from `start` on, with their payloads.
    pub fn entries_from(&self, start: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> + use<'_> {
        (self.position_of(start)..self.len()).map(|position| self.entry(position))
    }

    /// The position of the first term from `start` on.
    pub fn position_of(&self, start: &[u8]) -> usize {
        let mut unknown = 0..self.len();
        while !unknown.is_empty() {
            let middle = unknown.start.midpoint(unknown.end);
            if self.entry(middle).0 < start {
                unknown.start = middle + 1;
            } else {
                unknown.end = middle;
            }
        }
        unknown.start
    }

    pub fn payload(&self, term: &[u8]) -> Option<&[u8]> {
        self.entries_from(term).next().filter(|(found, _)| *found == term).map(|(_, payload)| payload)
    }

    /// The terms under which the inverted index lists the document, apart from those of its expiry.
    /// Each has the number of its positions, which is zero unless it is a form of a word.
    pub fn posted_terms(&self) -> impl Iterator<Item = (&[u8], usize)> {
        let posted = self.entries_from(&[]).filter(|(term, _)| !Kind::SortValue.is_kind_of(term));
        posted.map(|(term, payload)| (term, frequency(payload)))
    }

    /// The most positions that one term has. Unlike `top_frequency`, it covers stems and sounds.
    pub fn top_count(&self) -> usize {
        self.posted_terms().map(|(_, count)| count).max().unwrap_or(0)
    }

    /// The value of a `SORTABLE` field.
    pub fn sort_value(&self, field: usize) -> Value {
        match self.payload(&Kind::SortValue.term(field, &[])) {
            Some([b'$', text @ ..]) => Value::copy_of(text),
            Some([b'#', number @ ..]) => number.try_into().map(term::decode_number).map_or(Value::Null, Value::Number),
            _ => Value::Null,
        }
    }

    /// The tags of a field, as a list.
    pub fn tags(&self, field: usize) -> Value {
        let prefix = Kind::Tag.term(field, &[]);
        let entries = self.entries_from(&prefix).take_while(|(tag, _)| tag.starts_with(&prefix));
        Value::List(entries.map(|(tag, _)| Value::copy_of(term::value(tag))).collect())
    }

    /// Bytes on the heap.
    pub fn size(&self) -> usize {
        self.table.len()
    }
}

fn encode_sort_value(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Text(text) => Some([b"$", &text[..]].concat()),
        Value::Number(number) => Some([&b"#"[..], &term::encode_number(*number)].concat()),
        Value::List(_) | Value::Null => None,
    }
}

/// Encodes ascending positions as their differences, seven bits to a byte.
fn encode_positions(positions: &[u32]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(positions.len() + 1);
    let mut previous = 0;
    for position in positions {
        let mut difference = position - previous;
        while difference >= 0x80 {
            payload.push(difference as u8 | 0x80);
            difference >>= 7;
        }
        payload.push(difference as u8);
        previous = *position;
    }
    payload
}

/// The positions in the payload of a word.
pub(crate) fn positions(payload: &[u8]) -> impl Iterator<Item = u32> {
    payload.split_inclusive(|byte| *byte < 0x80).scan(0, |position, bytes| {
        *position += bytes.iter().rev().fold(0, |difference, byte| difference << 7 | u32::from(byte & 0x7f));
        Some(*position)
    })
}

/// The number of positions in the payload of a word.
pub(crate) fn frequency(payload: &[u8]) -> usize {
    payload.iter().filter(|byte| **byte < 0x80).count()
}
