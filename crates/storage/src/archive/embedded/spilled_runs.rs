//! Merges the sorted runs that a compaction has written to disk because its changes exceed its buffer.
//!
//! A run has the net effect of some logged changes on each key, in the order of the keys' hashes. The
//! merge holds one small piece of each run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use bytes::{Buf, Bytes};
use keyval_messages::chain::Change;
use keyval_messages::changes::Reader;
use keyval_types::RangeId;

use super::super::latest::{Latest, NetEffect, RecordKey};
use super::sorted_changes::hash;
use super::store::{Fault, Snapshot, damaged};

#[derive(Debug)]
pub struct SpilledRuns {
    range: RangeId,
    /// A larger piece is a single large value, and is held only when its turn has come.
    piece_bytes: usize,
    /// The run with the newest changes is first.
    runs: Vec<Run>,
    /// The next hash of each unfinished run, with the run's index. Older runs come first among equals.
    heads: BinaryHeap<(Reverse<u64>, usize)>,
}

#[derive(Debug)]
struct Run {
    /// The redb keys of the pieces that are not in `rest`.
    pieces: Range<u64>,
    /// The unread changes of the current piece.
    rest: Bytes,
}

impl SpilledRuns {
    pub fn new(range: RangeId, piece_bytes: usize) -> Self {
        Self { range, piece_bytes, runs: Vec::new(), heads: BinaryHeap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The redb key after those of all runs.
    pub fn end(&self) -> Option<u64> {
        self.runs.last().map(|run| run.pieces.end)
    }

    /// Adds the run of the changes that precede all those added so far.
    pub fn push_earlier(&mut self, pieces: Range<u64>) {
        self.runs.push(Run { pieces, rest: Bytes::new() });
    }

    /// Begins the merge. The snapshot must have all runs.
    pub fn open(&mut self, snapshot: &Snapshot) -> Result<(), Fault> {
        (0..self.runs.len()).try_for_each(|index| self.find_head(index, snapshot))
    }

    /// The hash of the keys that `take` returns next, or `None` at the end.
    pub fn peek(&self) -> Option<u64> {
        self.heads.peek().map(|(hash, _)| hash.0)
    }

    /// Replaces `into` with the keys that have the next hash, in order, each with its net effect.
    pub fn take(&mut self, snapshot: &Snapshot, into: &mut Vec<(RecordKey, NetEffect)>) -> Result<(), Fault> {
        let hash = self.peek();
        let mut latest = Latest::default();
        while self.peek() == hash
            && let Some((_, index)) = self.heads.pop()
        {
            latest.push(self.next_change(index, snapshot)?);
            self.find_head(index, snapshot)?;
        }
        into.clear();
        into.extend(latest.keys);
        into.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        Ok(())
    }

    fn next_change(&mut self, index: usize, snapshot: &Snapshot) -> Result<Change, Fault> {
        self.fill(index, snapshot)?;
        let rest = &mut self.runs[index].rest;
        let mut reader = Reader::new(rest.clone());
        let change = reader.change().ok_or_else(|| malformed(self.range))?;
        rest.advance(reader.offset());
        Ok(change)
    }

    fn find_head(&mut self, index: usize, snapshot: &Snapshot) -> Result<(), Fault> {
        self.fill(index, snapshot)?;
        let run = &mut self.runs[index];
        if run.rest.is_empty() {
            run.rest = Bytes::new();
            return Ok(());
        }
        let key = Reader::new(&run.rest[..]).change_ref().and_then(|change| change.key());
        self.heads.push((Reverse(hash(key.ok_or_else(|| malformed(self.range))?)), index));
        if run.rest.len() > self.piece_bytes {
            run.rest = Bytes::new();
            run.pieces.start -= 1;
        }
        Ok(())
    }

    fn fill(&mut self, index: usize, snapshot: &Snapshot) -> Result<(), Fault> {
        let run = &mut self.runs[index];
        if run.rest.is_empty()
            && let Some(number) = run.pieces.next()
        {
            run.rest = snapshot.base(self.range, number)?;
        }
        Ok(())
    }
}

/// The error for stored changes that cannot be parsed.
pub fn malformed(range: RangeId) -> Fault {
    damaged(range, "it contains an entry that is not a key".into())
}
