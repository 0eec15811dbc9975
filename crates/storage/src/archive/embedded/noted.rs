//! An in-memory copy of the records that are in the write-ahead log but not yet in redb.
//!
//! Clients wait for each write to the log, so records are only appended here. They are sorted once, at the checkpoint.

use std::collections::BTreeMap;
use std::ops::Range;

use keyval_messages::archive::{Archived, Record};
use keyval_messages::changes::Text;
use keyval_types::{Epoch, RangeId};

/// A record without its changes.
#[derive(Clone, Copy, Debug)]
pub struct Word {
    pub range: RangeId,
    pub copy: Option<Archived>,
    /// Whether the record discards all earlier data of the range.
    pub begins: bool,
}

/// A record's header with some of its encoded changes.
pub type Line<'a> = (Word, Text<'a>);

/// The fences of ranges that were reset or moved to a later epoch. None of these ranges is damaged.
pub type Fences = BTreeMap<RangeId, Epoch>;

/// The contents of the write-ahead log.
#[derive(Debug, Default)]
pub struct Noted {
    words: Vec<(Word, Range<usize>)>,
    text: Vec<u8>,
    /// Overrides the catalog's fences for these ranges.
    pub fences: Fences,
}

impl Word {
    pub fn of(record: &Record) -> Self {
        Self { range: record.range, copy: record.copy, begins: record.copy.is_none() || record.changes.is_anew() }
    }
}

/// Splits a record into one or more fragments.
pub fn lines(record: &Record) -> impl Iterator<Item = Line<'_>> {
    // The changes of a dropped copy are irrelevant.
    let (word, mut texts) = (Word::of(record), record.changes.texts().filter(|_| record.copy.is_some()));
    let first = (word, texts.next().unwrap_or(Text::Small(&[])));
    std::iter::once(first).chain(texts.map(move |text| (Word { begins: false, ..word }, text)))
}

impl Noted {
    /// Appends records.
    pub fn add(&mut self, records: &[Record]) {
        records.iter().flat_map(lines).for_each(|(word, text)| {
            let text = text.written();
            self.words.push((word, self.text.len()..self.text.len() + text.len()));
            self.text.extend_from_slice(&text);
        });
    }

    /// All fragments, oldest first.
    pub fn lines(&self) -> impl Iterator<Item = Line<'_>> {
        self.words.iter().map(|(word, text)| (*word, Text::Small(&self.text[text.clone()])))
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// The size of the encoded changes.
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// Empties the buffer after a checkpoint, keeping its allocations.
    pub fn clear(&mut self) {
        self.words.clear();
        self.text.clear();
        self.fences.clear();
    }
}
