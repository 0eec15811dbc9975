//! Compaction of one range: merges its logged changes (the tail) into its sorted run (the base), so that the log can be freed.
//!
//! The tail is read first and sorted in the order of the base. Whenever it fills the buffer, that is
//! written to disk as a sorted run (`spilled_runs`). The old base is then streamed and merged with the
//! newest change of each key. So the memory does not depend on the size of the range, and the work can
//! pause after any step. The range's stored state does not change until the whole new base is on disk.
//!
//! The runs take the redb keys after the old base, and the new base those after the runs. So runs are
//! deleted like the old base if the compaction finishes, and like the new one if it does not.

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef, Value};
use keyval_messages::changes::Reader;
use keyval_types::RangeId;

use super::super::latest::{NetEffect, RecordKey, effect};
use super::super::piece::{Location, SegmentWriter};
use super::Sizes;
use super::catalog::{Base, RangeState};
use super::sorted_changes::{SortedChanges, hash};
use super::spilled_runs::{SpilledRuns, malformed};
use super::store::{Fault, Snapshot};

/// A compaction may always merge this many runs, even if their pieces exceed a tiny buffer.
const MIN_RUNS: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Reading logged changes into the buffer.
    Reading,
    /// Writing the buffer to a run.
    Spilling,
    /// All runs are written, but only a later snapshot has them.
    Spilled,
    /// Writing the new base.
    Merging,
}

/// A compaction in progress.
#[derive(Debug)]
pub struct Compaction {
    pub range: RangeId,
    sizes: Sizes,
    phase: Phase,
    /// The range's base (its compacted, sorted data) when the compaction started.
    old: Base,
    /// The log locations of the changes that are being merged into the base.
    tail: Vec<Location>,
    /// How many pieces of `tail` have been read, from its end.
    read: usize,
    /// The logged changes that have been read from `tail`, and are in no run.
    tail_changes: SortedChanges,
    /// Empty if the whole tail fits the buffer. Otherwise the merge finds all changes here.
    runs: SpilledRuns,
    /// The redb key of the next piece of the old base to read.
    next: u64,
    /// The records of the last piece of the old base that are not merged yet.
    unmerged: Bytes,
    /// The key hash that the merge has reached in the old base.
    hash: u64,
    /// The net effect of the logged changes on each key whose hash is `hash`, sorted by key.
    pending: Vec<(RecordKey, NetEffect)>,
    /// The part of the new base that is written so far.
    pub new: Base,
    /// Writes the runs, and then the new base.
    segments: SegmentWriter,
}

impl Compaction {
    /// Starts a compaction of the range's current state.
    pub fn new(range: RangeId, stored: &RangeState, sizes: &Sizes) -> Self {
        let mut segments = SegmentWriter::new(stored.base.end, sizes.segment);
        segments.switch_range(range);
        // The merge holds a piece of each run, and those must fit the buffer too.
        let max_runs = (sizes.compaction / sizes.segment as u64).max(MIN_RUNS);
        let tail_bytes = stored.bytes().clamp(sizes.compaction, sizes.compaction.saturating_mul(max_runs));
        Self {
            range,
            sizes: *sizes,
            phase: Phase::Reading,
            old: stored.base,
            tail: stored.tail_prefix(tail_bytes).to_vec(),
            read: 0,
            tail_changes: SortedChanges::default(),
            runs: SpilledRuns::new(range, sizes.segment),
            next: stored.base.first,
            unmerged: Bytes::new(),
            hash: 0,
            pending: Vec::new(),
            new: Base::before(stored.base.end),
            segments,
        }
    }

    /// The first redb key that the compaction writes.
    pub fn first_key(&self) -> u64 {
        self.old.end
    }

    /// How many of the range's uncompacted log entries this compaction merges.
    pub fn pieces(&self) -> usize {
        self.tail.len()
    }

    /// Whether the compaction's inputs are still current. They are not once the range has been reset.
    pub fn is_current(&self, stored: &RangeState) -> bool {
        self.old == stored.base && stored.tail.starts_with(&self.tail)
    }

    /// Continues until `budget` bytes are processed. Returns whether the new base is complete. The
    /// snapshot must have all that [`Compaction::take`] has returned.
    pub fn step(&mut self, snapshot: &Snapshot, budget: &mut usize) -> Result<bool, Fault> {
        while *budget > 0 {
            match self.phase {
                Phase::Reading => self.read_some(snapshot, budget)?,
                Phase::Spilling => self.spill_some(budget),
                Phase::Spilled => {
                    self.runs.open(snapshot)?;
                    self.begin_merge();
                }
                Phase::Merging if !self.unmerged.is_empty() => self.merge(snapshot, budget)?,
                Phase::Merging if self.next < self.old.end => {
                    self.unmerged = snapshot.base(self.range, self.next)?;
                    self.next += 1;
                    spend(budget, self.unmerged.len());
                }
                Phase::Merging if self.next_changed_hash().is_some() || !self.pending.is_empty() => {
                    spend(budget, self.write_pending());
                    self.load_pending(snapshot)?;
                }
                Phase::Merging => {
                    self.new.end = self.segments.close();
                    return Ok(true);
                }
            }
        }
        if self.phase == Phase::Reading {
            self.tail_changes.sort_new();
        }
        Ok(false)
    }

    /// Takes the finished redb values, with their keys, for the caller to store.
    pub fn take(&mut self) -> Vec<(u64, Vec<u8>)> {
        let pieces = self.segments.take_full();
        if self.phase == Phase::Merging {
            self.new.bytes += pieces.iter().map(|(_, piece)| piece.len() as u64).sum::<u64>();
        }
        pieces
    }

    fn read_some(&mut self, snapshot: &Snapshot, budget: &mut usize) -> Result<(), Fault> {
        // A tail is cut at the buffer's size, but only after a whole append, and needs an index. That
        // little more is not worth a run.
        let is_full = self.tail_changes.memory() as u64 >= self.sizes.compaction + self.sizes.compaction / 4;
        if self.has_unread_changes() && !is_full {
            let encoded = self.read_earlier(snapshot)?;
            spend(budget, encoded.len());
            return self.tail_changes.push_earlier(encoded).ok_or_else(|| malformed(self.range));
        }
        self.tail_changes.sort();
        if self.has_unread_changes() || !self.runs.is_empty() {
            self.phase = Phase::Spilling;
        } else {
            self.begin_merge();
        }
        Ok(())
    }

    fn spill_some(&mut self, budget: &mut usize) {
        if self.tail_changes.peek().is_some() {
            self.tail_changes.take(&mut self.pending);
            for (key, effect) in self.pending.drain(..) {
                let change = effect.into_change(key);
                spend(budget, ChangeRef::from(&change).data_bytes());
                self.segments.push(&change);
            }
            return;
        }
        self.runs.push_earlier(self.runs.end().unwrap_or(self.old.end)..self.segments.close());
        self.tail_changes.clear();
        if self.has_unread_changes() {
            self.phase = Phase::Reading;
        } else {
            self.phase = Phase::Spilled;
            *budget = 0;
        }
    }

    fn begin_merge(&mut self) {
        self.new = Base::before(self.segments.close());
        self.segments = SegmentWriter::new(self.new.first, self.sizes.piece);
        self.segments.switch_range(self.range);
        self.phase = Phase::Merging;
    }

    fn next_changed_hash(&self) -> Option<u64> {
        self.tail_changes.peek().or(self.runs.peek())
    }

    /// Replaces `pending` with the changed keys that have the next hash.
    fn load_pending(&mut self, snapshot: &Snapshot) -> Result<(), Fault> {
        if self.runs.is_empty() {
            self.tail_changes.take(&mut self.pending);
            return Ok(());
        }
        self.runs.take(snapshot, &mut self.pending)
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

    /// Merges `unmerged` with the logged changes to its keys, and to new keys that sort between them.
    /// There can be any number of those, so it may stop at the budget.
    fn merge(&mut self, snapshot: &Snapshot, budget: &mut usize) -> Result<(), Fault> {
        let encoded = std::mem::take(&mut self.unmerged);
        let mut reader = Reader::new(&encoded[..]);
        while !reader.is_at_end() {
            let from = reader.offset();
            let old = reader.change_ref().ok_or_else(|| malformed(self.range))?;
            let key = old.key().ok_or_else(|| malformed(self.range))?;
            if self.tail_changes.drops(old) {
                continue;
            }
            if !self.advance_to(hash(key), snapshot, budget)? {
                self.unmerged = encoded.slice(from..);
                break;
            }
            match self.take_pending(key, old.is_element()) {
                None => self.segments.push_encoded(reader.since(from)),
                Some((_, NetEffect::Deleted)) => {}
                Some((key, NetEffect::Value(kind, value))) => {
                    *budget = budget.saturating_sub(value.data.len().saturating_sub(reader.offset() - from));
                    self.segments.push(&Change::put(kind, key, value));
                }
                Some((key, NetEffect::Expiry(expires_ms))) => {
                    let Some((_, NetEffect::Value(kind, old))) = effect(old.to_change()) else {
                        return Err(malformed(self.range));
                    };
                    self.segments.push(&Change::put(kind, key, Value { expires_ms, ..old }));
                }
            }
        }
        Ok(())
    }

    /// Writes the changed keys whose hash is below `hash` to the new base, and loads those with exactly this hash into `pending`.
    /// Returns false if the budget ends before that.
    fn advance_to(&mut self, hash: u64, snapshot: &Snapshot, budget: &mut usize) -> Result<bool, Fault> {
        while self.hash < hash {
            if *budget == 0 {
                return Ok(false);
            }
            *budget = budget.saturating_sub(self.write_pending());
            self.hash = match self.next_changed_hash().filter(|next| *next <= hash) {
                Some(next) => {
                    self.load_pending(snapshot)?;
                    next
                }
                None => hash,
            };
        }
        Ok(true)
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
}

fn spend(budget: &mut usize, bytes: usize) {
    // The fixed overhead makes empty pieces count against the budget too.
    *budget = budget.saturating_sub(bytes + 64);
}
