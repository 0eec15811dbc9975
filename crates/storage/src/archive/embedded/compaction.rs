//! Compaction of one range: merges its logged changes (the tail) into its sorted run (the base), so that the log can be freed.
//!
//! The tail is read first and sorted in the order of the base. The old base is then streamed and merged with the newest change of each
//! key. So memory is bounded by the part of the tail being compacted, and the work can pause after any step. The range's stored state
//! does not change until the whole new base is on disk.

use bytes::Bytes;
use keyval_messages::chain::{Change, Value};
use keyval_messages::changes::Reader;
use keyval_types::RangeId;

use super::super::latest::{NetEffect, RecordKey, effect};
use super::super::piece::{Location, SegmentWriter};
use super::Sizes;
use super::catalog::{Base, RangeState};
use super::sorted_changes::{SortedChanges, hash};
use super::store::{Fault, Snapshot, damaged};

/// A compaction in progress.
#[derive(Debug)]
pub struct Compaction {
    pub range: RangeId,
    /// The range's base (its compacted, sorted data) when the compaction started.
    old: Base,
    /// The log locations of the changes that are being merged into the base.
    tail: Vec<Location>,
    /// How many pieces of `tail` have been read, from its end.
    read: usize,
    /// The logged changes that have been read from `tail` so far.
    tail_changes: SortedChanges,
    /// The redb key of the next piece of the old base to read.
    next: u64,
    /// The key hash that the merge has reached in the old base.
    hash: u64,
    /// The net effect of the logged changes on each key whose hash is `hash`, sorted by key.
    pending: Vec<(RecordKey, NetEffect)>,
    /// The part of the new base that is written so far.
    pub new: Base,
    segments: SegmentWriter,
}

impl Compaction {
    /// Starts a compaction of the range's current state.
    pub fn new(range: RangeId, stored: &RangeState, sizes: &Sizes) -> Self {
        let (old, new) = (stored.base, Base::before(stored.base.end));
        let mut segments = SegmentWriter::new(old.end, sizes.piece);
        segments.switch_range(range);
        let tail = stored.tail_prefix(stored.bytes().max(sizes.compaction)).to_vec();
        let (tail_changes, pending) = (SortedChanges::default(), Vec::new());
        Self { range, old, tail, read: 0, tail_changes, next: old.first, hash: 0, pending, new, segments }
    }

    /// How many of the range's uncompacted log entries this compaction merges.
    pub fn pieces(&self) -> usize {
        self.tail.len()
    }

    /// Whether the compaction's inputs are still current. They are not once the range has been reset.
    pub fn is_current(&self, stored: &RangeState) -> bool {
        self.old == stored.base && stored.tail.starts_with(&self.tail)
    }

    /// Continues until `budget` bytes are processed. Returns whether the new base is complete.
    pub fn step(&mut self, snapshot: &Snapshot, budget: &mut usize) -> Result<bool, Fault> {
        while *budget > 0 {
            if self.has_unread_changes() {
                let encoded = self.read_earlier(snapshot)?;
                spend(budget, encoded.len());
                self.tail_changes.push_earlier(encoded).ok_or_else(|| self.malformed())?;
                if !self.has_unread_changes() {
                    self.tail_changes.sort();
                }
            } else if self.next < self.old.end {
                let encoded = snapshot.base(self.range, self.next)?;
                spend(budget, encoded.len());
                self.merge(&encoded)?;
                self.next += 1;
            } else if self.tail_changes.peek().is_some() || !self.pending.is_empty() {
                spend(budget, self.write_pending());
                self.tail_changes.take(&mut self.pending);
            } else {
                self.new.end = self.segments.close();
                return Ok(true);
            }
        }
        if self.has_unread_changes() {
            self.tail_changes.sort_new();
        }
        Ok(false)
    }

    /// Takes the finished redb values of the new base, with their keys, for the caller to store.
    pub fn take(&mut self) -> Vec<(u64, Vec<u8>)> {
        let pieces = self.segments.take_full();
        self.new.bytes += pieces.iter().map(|(_, piece)| piece.len() as u64).sum::<u64>();
        pieces
    }

    /// A base of the legacy format is not sorted by hash, so it cannot be merged as a stream. It is
    /// sorted with the logged changes, as the oldest of them.
    fn has_unread_changes(&self) -> bool {
        self.read < self.tail.len() || self.old.is_legacy && self.next < self.old.end
    }

    /// Reads the newest piece of the unread changes.
    fn read_earlier(&mut self, snapshot: &Snapshot) -> Result<Bytes, Fault> {
        if self.read < self.tail.len() {
            self.read += 1;
            return snapshot.piece(self.range, self.tail[self.tail.len() - self.read]);
        }
        self.next += 1;
        snapshot.base(self.range, self.old.end - (self.next - self.old.first))
    }

    /// Merges one redb value of the old base with the logged changes to its keys, and to new keys that sort between them.
    fn merge(&mut self, encoded: &Bytes) -> Result<(), Fault> {
        let mut reader = Reader::new(&encoded[..]);
        while !reader.is_at_end() {
            let from = reader.offset();
            let old = reader.change_ref().ok_or_else(|| self.malformed())?;
            let key = old.key().ok_or_else(|| self.malformed())?;
            if self.tail_changes.drops(old) {
                continue;
            }
            self.advance_to(hash(key));
            match self.take_pending(key, old.is_element()) {
                None => self.segments.push_encoded(reader.since(from)),
                Some((_, NetEffect::Deleted)) => {}
                Some((key, NetEffect::Value(kind, value))) => self.segments.push(&Change::put(kind, key, value)),
                Some((key, NetEffect::Expiry(expires_ms))) => {
                    let Some((_, NetEffect::Value(kind, old))) = effect(old.to_change()) else {
                        return Err(self.malformed());
                    };
                    self.segments.push(&Change::put(kind, key, Value { expires_ms, ..old }));
                }
            }
        }
        Ok(())
    }

    /// Writes the changed keys whose hash is below `hash` to the new base, and loads those with exactly this hash into `pending`.
    fn advance_to(&mut self, hash: u64) {
        while self.hash < hash {
            self.write_pending();
            self.hash = match self.tail_changes.peek().filter(|next| *next <= hash) {
                Some(next) => {
                    self.tail_changes.take(&mut self.pending);
                    next
                }
                None => hash,
            };
        }
    }

    /// Takes this key's change from `pending`, leaving a deletion in its place so that the key is not written a second time.
    fn take_pending(&mut self, key: &[u8], is_element: bool) -> Option<(Bytes, NetEffect)> {
        let place = self
            .pending
            .binary_search_by(|(known, _)| (&known.bytes[..], known.is_element).cmp(&(key, is_element)))
            .ok()?;
        let (key, newest) = &mut self.pending[place];
        Some((key.bytes.clone(), std::mem::replace(newest, NetEffect::Deleted)))
    }

    /// Writes the keys left in `pending`, which the old base does not have, to the new base. Returns their size in bytes.
    fn write_pending(&mut self) -> usize {
        let mut bytes = 0;
        for (key, newest) in self.pending.drain(..) {
            bytes += key.bytes.len();
            if let NetEffect::Value(kind, value) = newest {
                bytes += value.data.len();
                self.segments.push(&Change::put(kind, key.bytes, value));
            }
        }
        bytes
    }

    fn malformed(&self) -> Fault {
        damaged(self.range, "it contains an entry that is not a key".into())
    }
}

fn spend(budget: &mut usize, bytes: usize) {
    // The fixed overhead makes empty pieces count against the budget too.
    *budget = budget.saturating_sub(bytes + 64);
}
