//! An in-memory copy of the records that are in the write-ahead log but not yet in redb.
//!
//! Clients wait for each write to the log, so records are only appended here. They are sorted once, at the checkpoint.

use std::collections::BTreeMap;
use std::ops::Range;

use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::changes::ChangeSegment;
use keyval_types::{Epoch, RangeId};

/// A record without its changes.
#[derive(Clone, Copy, Debug)]
pub struct RecordHeader {
    pub range: RangeId,
    pub copy: Option<ArchivedCopy>,
    /// Whether the record discards all earlier data of the range.
    pub resets: bool,
}

/// A record's header with some of its encoded changes.
pub type Fragment<'a> = (RecordHeader, ChangeSegment<'a>);

/// The lowest epoch still accepted for each range that was reset or moved to a later epoch. None of these ranges is damaged.
pub type Fences = BTreeMap<RangeId, Epoch>;

/// The contents of the write-ahead log.
#[derive(Debug, Default)]
pub struct WalBuffer {
    headers: Vec<(RecordHeader, Range<usize>)>,
    encoded: Vec<u8>,
    /// The lowest accepted epochs that the buffered records have set. They override those in the catalog.
    pub fences: Fences,
}

impl RecordHeader {
    pub fn of(record: &Record) -> Self {
        Self {
            range: record.range,
            copy: record.copy,
            resets: record.copy.is_none() || record.changes.starts_with_clear(),
        }
    }
}

/// Splits a record into its runs of encoded changes, each with the record's header. Yields at least one.
pub fn fragments(record: &Record) -> impl Iterator<Item = Fragment<'_>> {
    // The changes of a dropped copy are irrelevant.
    let (header, mut texts) = (RecordHeader::of(record), record.changes.segments().filter(|_| record.copy.is_some()));
    let first = (header, texts.next().unwrap_or(ChangeSegment::Small(&[])));
    std::iter::once(first).chain(texts.map(move |encoded| (RecordHeader { resets: false, ..header }, encoded)))
}

impl WalBuffer {
    /// Appends records.
    pub fn add(&mut self, records: &[Record]) {
        records.iter().flat_map(fragments).for_each(|(header, encoded)| {
            let encoded = encoded.encoded();
            self.headers.push((header, self.encoded.len()..self.encoded.len() + encoded.len()));
            self.encoded.extend_from_slice(&encoded);
        });
    }

    /// All fragments, oldest first.
    pub fn fragments(&self) -> impl Iterator<Item = Fragment<'_>> {
        self.headers.iter().map(|(header, encoded)| (*header, ChangeSegment::Small(&self.encoded[encoded.clone()])))
    }

    pub fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }

    /// The size of the encoded changes.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Empties the buffer after a checkpoint, keeping its allocations.
    pub fn clear(&mut self) {
        self.headers.clear();
        self.encoded.clear();
        self.fences.clear();
    }
}
