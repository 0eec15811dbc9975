//! Compaction of one range: merges its logged changes (the tail) into its sorted run (the base), so that the log can be freed.
//!
//! The tail is read first and sorted in the order of the base. The old base is then streamed and merged with the newest change of each
//! key. So memory is bounded by the part of the tail being compacted, and the work can pause after any step. The range's stored state
//! does not change until the whole new base is on disk.

use bytes::Bytes;

use super::super::latest::{Newest, RecordKey, effect};
use super::super::piece::{Place, Sheets};
use super::Sizes;
use super::held::{Base, Held};
use super::newest::{Heard, hash};
use super::store::{Fault, Reading, damaged};
use keyval_messages::chain::{Change, Value};
use keyval_messages::changes::Reader;
use keyval_types::RangeId;

/// A compaction in progress.
#[derive(Debug)]
pub struct Fold {
    pub range: RangeId,
    /// The range's base when the compaction started.
    old: Base,
    /// The pieces of the tail that are being compacted.
    tail: Vec<Place>,
    /// How many pieces of `tail` have been read.
    read: usize,
    /// The changes read from the tail.
    heard: Heard,
    /// The next piece of the old base.
    next: u64,
    /// The key hash that the merge has reached in the old base.
    hash: u64,
    /// The tail's net effect on the keys with that hash, sorted by key.
    at_hand: Vec<(RecordKey, Newest)>,
    /// The part of the new base that is written so far.
    pub new: Base,
    sheets: Sheets,
}

impl Fold {
    /// Starts a compaction of the range's current state.
    pub fn new(range: RangeId, held: &Held, sizes: &Sizes) -> Self {
        let (old, new) = (held.base, Base::before(held.base.end));
        let mut sheets = Sheets::new(old.end, sizes.piece);
        sheets.turn_to(range);
        let tail = held.first_of_tail(held.bytes().max(sizes.fold)).to_vec();
        let (heard, at_hand) = (Heard::default(), Vec::new());
        Self { range, old, tail, read: 0, heard, next: old.first, hash: 0, at_hand, new, sheets }
    }

    /// How many pieces of the tail the new base contains.
    pub fn pieces(&self) -> usize {
        self.tail.len()
    }

    /// Whether the compaction's inputs are still current. They are not once the range has been reset.
    pub fn is_of(&self, held: &Held) -> bool {
        self.old == held.base && held.tail.starts_with(&self.tail)
    }

    /// Continues until `budget` bytes are processed. Returns whether the new base is complete.
    pub fn step(&mut self, reading: &Reading, budget: &mut usize) -> Result<bool, Fault> {
        while *budget > 0 {
            if self.old.is_old && self.next < self.old.end {
                // A base of the legacy format is not sorted by hash, so it is treated as the start of the tail.
                spend(budget, self.hear(reading.base(self.range, self.next)?)?);
                self.next += 1;
            } else if let Some(place) = self.tail.get(self.read).copied() {
                spend(budget, self.hear(reading.piece(self.range, place)?)?);
                self.read += 1;
                if self.read == self.tail.len() {
                    self.heard.sort();
                }
            } else if self.next < self.old.end {
                let text = reading.base(self.range, self.next)?;
                spend(budget, text.len());
                self.merge(&text)?;
                self.next += 1;
            } else if self.heard.peek().is_some() || !self.at_hand.is_empty() {
                spend(budget, self.write_at_hand());
                self.heard.take(&mut self.at_hand);
            } else {
                self.new.end = self.sheets.close();
                return Ok(true);
            }
        }
        if self.read < self.tail.len() {
            self.heard.sort_some();
        }
        Ok(false)
    }

    /// Takes the pieces produced since the last call, for the caller to store.
    pub fn take(&mut self) -> Vec<(u64, Vec<u8>)> {
        let pieces = self.sheets.take_full();
        self.new.bytes += pieces.iter().map(|(_, piece)| piece.len() as u64).sum::<u64>();
        pieces
    }

    /// Adds encoded changes to those to be merged, and returns their size in bytes.
    fn hear(&mut self, text: Bytes) -> Result<usize, Fault> {
        let length = text.len();
        self.heard.hear(text).ok_or_else(|| self.strange())?;
        Ok(length)
    }

    /// Merges one piece of the old base with the tail's changes to its keys and to new keys between them.
    fn merge(&mut self, text: &Bytes) -> Result<(), Fault> {
        let mut reader = Reader::new(&text[..]);
        while !reader.is_at_end() {
            let from = reader.place();
            let old = reader.change_here().ok_or_else(|| self.strange())?;
            let key = old.key().ok_or_else(|| self.strange())?;
            self.go_to(hash(key));
            match self.take_at_hand(key, old.is_element()) {
                None => self.sheets.push_written(reader.since(from)),
                Some((_, Newest::Gone)) => {}
                Some((key, Newest::Value(kind, value))) => self.sheets.push(&Change::put(kind, key, value)),
                Some((key, Newest::End(expires_ms))) => {
                    let Some((_, Newest::Value(kind, old))) = effect(old.to_change()) else {
                        return Err(self.strange());
                    };
                    self.sheets.push(&Change::put(kind, key, Value { expires_ms, ..old }));
                }
            }
        }
        Ok(())
    }

    /// Writes the tail's keys that sort before `hash`, and makes those with exactly this hash pending.
    fn go_to(&mut self, hash: u64) {
        while self.hash < hash {
            self.write_at_hand();
            self.hash = match self.heard.peek().filter(|next| *next <= hash) {
                Some(next) => {
                    self.heard.take(&mut self.at_hand);
                    next
                }
                None => hash,
            };
        }
    }

    /// Takes the pending change of this key, so that it is not written a second time.
    fn take_at_hand(&mut self, key: &[u8], is_element: bool) -> Option<(Bytes, Newest)> {
        let place = self
            .at_hand
            .binary_search_by(|(known, _)| (&known.bytes[..], known.is_element).cmp(&(key, is_element)))
            .ok()?;
        let (key, newest) = &mut self.at_hand[place];
        Some((key.bytes.clone(), std::mem::replace(newest, Newest::Gone)))
    }

    /// Writes the pending keys, which the old base does not have. Returns their size in bytes.
    fn write_at_hand(&mut self) -> usize {
        let mut bytes = 0;
        for (key, newest) in self.at_hand.drain(..) {
            bytes += key.bytes.len();
            if let Newest::Value(kind, value) = newest {
                bytes += value.data.len();
                self.sheets.push(&Change::put(kind, key.bytes, value));
            }
        }
        bytes
    }

    fn strange(&self) -> Fault {
        damaged(self.range, "it contains an entry that is not a key".into())
    }
}

fn spend(budget: &mut usize, bytes: usize) {
    // The fixed overhead makes empty pieces count against the budget too.
    *budget = budget.saturating_sub(bytes + 64);
}
