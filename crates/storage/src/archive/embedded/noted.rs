//! What stands in the pad and not yet in the store, kept in mind as it came.
//!
//! Somebody waits for each note, so nothing is sorted or looked up for it. That is done once, when the store takes them all.

use std::collections::BTreeMap;
use std::ops::Range;

use keyval_messages::archive::{Archived, Record};
use keyval_messages::changes::Text;
use keyval_types::{Epoch, RangeId};

/// What a record says of its copy, beside its changes.
#[derive(Clone, Copy, Debug)]
pub struct Word {
    pub range: RangeId,
    pub copy: Option<Archived>,
    /// Whether nothing counts that was before it.
    pub begins: bool,
}

/// A word, with some whole changes.
pub type Line<'a> = (Word, Text<'a>);

/// The fences of ranges that have begun anew or come to another epoch. None of these is lost.
pub type Fences = BTreeMap<RangeId, Epoch>;

/// All that stands in the pad.
#[derive(Debug, Default)]
pub struct Noted {
    words: Vec<(Word, Range<usize>)>,
    text: Vec<u8>,
    /// Of other ranges holds what the store says.
    pub fences: Fences,
}

impl Word {
    pub fn of(record: &Record) -> Self {
        Self { range: record.range, copy: record.copy, begins: record.copy.is_none() || record.changes.is_anew() }
    }
}

/// A record in one line or more.
pub fn lines(record: &Record) -> impl Iterator<Item = Line<'_>> {
    // Nothing matters of a copy that is gone.
    let (word, mut texts) = (Word::of(record), record.changes.texts().filter(|_| record.copy.is_some()));
    let first = (word, texts.next().unwrap_or(Text::Small(&[])));
    std::iter::once(first).chain(texts.map(move |text| (Word { begins: false, ..word }, text)))
}

impl Noted {
    /// Adds these behind the others.
    pub fn add(&mut self, records: &[Record]) {
        records.iter().flat_map(lines).for_each(|(word, text)| {
            let text = text.written();
            self.words.push((word, self.text.len()..self.text.len() + text.len()));
            self.text.extend_from_slice(&text);
        });
    }

    /// All of it, in its order.
    pub fn lines(&self) -> impl Iterator<Item = Line<'_>> {
        self.words.iter().map(|(word, text)| (*word, Text::Small(&self.text[text.clone()])))
    }

    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// How many bytes its changes are.
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// The store has it. Its memory is for the next.
    pub fn clear(&mut self) {
        self.words.clear();
        self.text.clear();
        self.fences.clear();
    }
}
