//! Folding: what was appended of a range goes into its base, and takes no room of its own any more.
//!
//! The tail is read first, and the newest that it says of each key is sorted as the base is. Then the old base is read in its order and
//! written again with that in its place, as one merges sorted lists. So memory is bounded by what is folded of the tail, and any step can be
//! the last for now. Nothing that is held changes until the whole new base is on disk.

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

/// A fold under way.
#[derive(Debug)]
pub struct Fold {
    pub range: RangeId,
    /// What it began with.
    old: Base,
    tail: Vec<Place>,
    /// How much of the tail is read.
    read: usize,
    heard: Heard,
    /// The next piece of the old base.
    next: u64,
    /// The hash that the old base has come to.
    hash: u64,
    /// What the tail says of keys with this hash, in their order.
    at_hand: Vec<(RecordKey, Newest)>,
    /// The new base up to here.
    pub new: Base,
    sheets: Sheets,
}

impl Fold {
    /// Begins with the range as it is.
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

    /// Whether this is still what the range is made of. Not so once it has begun anew.
    pub fn is_of(&self, held: &Held) -> bool {
        self.old == held.base && held.tail.starts_with(&self.tail)
    }

    /// Goes on until the budget of bytes is used up. Says whether the new base is complete.
    pub fn step(&mut self, reading: &Reading, budget: &mut usize) -> Result<bool, Fault> {
        while *budget > 0 {
            if self.old.is_old && self.next < self.old.end {
                // It has another order: so it is heard as if it had been appended first.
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

    /// What is written since the last time, to be put into the store.
    pub fn take(&mut self) -> Vec<(u64, Vec<u8>)> {
        let pieces = self.sheets.take_full();
        self.new.bytes += pieces.iter().map(|(_, piece)| piece.len() as u64).sum::<u64>();
        pieces
    }

    /// Gives how much it was.
    fn hear(&mut self, text: Bytes) -> Result<usize, Fault> {
        let length = text.len();
        self.heard.hear(text).ok_or_else(|| self.strange())?;
        Ok(length)
    }

    /// A piece of the old base, with what the tail says of its keys, and of those that belong between them.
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

    /// Writes what is said of keys before this hash, and takes what is said of those that have it.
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

    /// What the tail says of this key, which is not written once more then.
    fn take_at_hand(&mut self, key: &[u8], is_element: bool) -> Option<(Bytes, Newest)> {
        let place = self
            .at_hand
            .binary_search_by(|(known, _)| (&known.bytes[..], known.is_element).cmp(&(key, is_element)))
            .ok()?;
        let (key, newest) = &mut self.at_hand[place];
        Some((key.bytes.clone(), std::mem::replace(newest, Newest::Gone)))
    }

    /// Keys that the old base does not have. Gives how much that is.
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
    // What is read costs something even where it holds nothing.
    *budget = budget.saturating_sub(bytes + 64);
}
