//! The entries of one shard, in one buffer and in their wire form.
//!
//! The buffer is trimmed only when it is full, and is at most half full afterwards. So each entry is read a constant number of times on
//! average, even while a low-water mark stands still.
//!
//! # Invariants
//!
//! - The entries are in the order of their sequence numbers.
//! - The entry of a write in flight stays, because a successor may still need it. An entry beyond
//!   the last write has no write yet, and may never get one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use keyval_messages::replies::{ReplyEntry, StoredReply, entries};
use keyval_types::{Sequence, Stamp};

use super::sender_of;
use super::senders::Senders;
use crate::exactly_once::Sender;
use crate::log::InFlight;

const MIN_CAPACITY: usize = 512;

/// A buffer beyond this capacity shrinks once it is nearly empty.
const MAX_IDLE_CAPACITY: usize = 16 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct ReplyLog {
    /// The entries, in the order of their sequences.
    text: Vec<u8>,
    /// No entry has a higher sequence.
    last: Sequence,
    /// Where the entries that were last forwarded end: no entry before this offset has a higher sequence.
    cursor: (Sequence, usize),
    /// The highest evicted number of each sender, until its low-water mark passes that.
    floors: BTreeMap<Sender, u64>,
    /// Finds an entry by sender and write number. Only resent writes need it, so it is built on the
    /// first lookup, and dropped when the entries' offsets change.
    index: Option<Box<Index>>,
}

#[derive(Clone, Debug, Default)]
struct Index {
    /// The offset of each entry, by sender and number.
    offsets: BTreeMap<Sender, BTreeMap<u64, usize>>,
    /// The entries from this offset on are not indexed yet.
    end: usize,
}

impl ReplyLog {
    /// The entries of sealed logs, for a log that begins at `base` (guard S9). An entry behind its
    /// seal is for a read that only the head knows of, and travels with the first write.
    pub fn merge(parents: &[(Self, Stamp)], base: Sequence) -> Self {
        let mut merged = Self::default();
        // The halves of a split have the same entries.
        let mut seen = BTreeSet::new();
        for sequence in [base, base.next()] {
            for (parent, seal) in parents {
                for (entry, _) in entries(&parent.text) {
                    let is_turn = (entry.sequence <= seal.sequence) == (sequence == base);
                    if is_turn && seen.insert((sender_of(&entry), entry.number)) {
                        ReplyEntry { sequence, ..entry }.put(&mut merged.text);
                        merged.last = sequence;
                    }
                }
            }
        }
        for (sender, floor) in parents.iter().flat_map(|(parent, _)| &parent.floors) {
            let known = merged.floors.entry(*sender).or_default();
            *known = (*known).max(*floor);
        }
        merged
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// Appends an entry.
    #[inline]
    pub(super) fn push(&mut self, entry: &ReplyEntry<'_>, in_flight: InFlight, senders: &Senders) {
        self.make_room(entry.max_encoded_len(), in_flight, senders);
        entry.put(&mut self.text);
        self.last = entry.sequence;
    }

    /// The entry of a command.
    pub(super) fn find(&mut self, sender: &Sender, number: u64) -> Option<StoredReply<'_>> {
        let index = self.index.get_or_insert_default();
        for (entry, length) in entries(&self.text[index.end..]) {
            index.offsets.entry(sender_of(&entry)).or_default().insert(entry.number, index.end);
            index.end += length;
        }
        let offset = *index.offsets.get(sender)?.get(&number)?;
        ReplyEntry::read(&self.text[offset..]).map(|(entry, _)| entry.reply)
    }

    /// All entries, in the order of their sequences.
    pub(super) fn entries(&self) -> impl Iterator<Item = ReplyEntry<'_>> {
        entries(&self.text).map(|(entry, _)| entry)
    }

    /// The highest number of each sender that is not kept.
    pub(super) fn floors(&self) -> &BTreeMap<Sender, u64> {
        &self.floors
    }

    /// Treats an entry as evicted at once.
    pub(super) fn skip(&mut self, entry: &ReplyEntry<'_>) {
        raise_floor(&mut self.floors, entry);
    }

    /// Whether the entry of a command may have been evicted.
    pub(super) fn is_at_or_below_floor(&self, sender: &Sender, number: u64) -> bool {
        self.floors.get(sender).is_some_and(|floor| number <= *floor)
    }

    /// Whether [`ReplyLog::copy`] would certainly append nothing.
    #[inline]
    pub fn has_nothing_after(&self, previous: Sequence) -> bool {
        self.last <= previous && self.floors.is_empty()
    }

    /// Appends the floors, and the entries of the writes after `previous` up to `last`.
    pub fn copy(&mut self, previous: Sequence, last: Sequence, buffer: &mut BytesMut) {
        for (&Sender { node, incarnation, source }, &number) in &self.floors {
            let (sequence, reply) = (Sequence(0), StoredReply::Floor);
            ReplyEntry { sequence, node, incarnation, source, number, low_water: 0, reply }.put(buffer);
        }
        let start = self.offset_after(previous, if self.cursor.0 <= previous { self.cursor.1 } else { 0 });
        let end = self.offset_after(last, start);
        self.cursor = (last, end);
        buffer.extend_from_slice(&self.text[start..end]);
    }

    /// Takes over what a predecessor has copied for the writes after `previous`, as far as those have been applied.
    pub(super) fn receive(&mut self, text: &[u8], previous: Sequence, in_flight: InFlight, senders: &mut Senders) {
        let (mut start, mut end, mut first, mut last) = (0, 0, previous.next(), Sequence(0));
        for (entry, length) in entries(text).take_while(|(entry, _)| entry.sequence <= in_flight.applied) {
            end += length;
            if matches!(entry.reply, StoredReply::Floor) {
                raise_floor(&mut self.floors, &entry);
                start = end;
            } else {
                senders.raise_low_water(sender_of(&entry), entry.low_water);
                (first, last) = (first.min(entry.sequence), entry.sequence);
            }
        }
        // A former head may have entries for a write that it never made, and a joiner receives the whole log more than once.
        if self.last >= first {
            self.last = Sequence(first.0 - 1);
            self.retain(|entry, _| entry.sequence < first);
        }
        if start < end {
            self.make_room(end - start, in_flight, senders);
            self.text.extend_from_slice(&text[start..end]);
            self.last = last;
        }
    }

    /// Drops the entries and floors of the commands that will never run again (guard G29 in docs/internals/protocol.md).
    pub(super) fn trim(&mut self, in_flight: InFlight, senders: &Senders) {
        self.floors.retain(|sender, floor| !senders.is_finished(sender, *floor));
        self.retain(|entry, _| {
            in_flight.contains(entry.sequence) || !senders.is_finished(&sender_of(entry), entry.number)
        });
    }

    /// Evicts the oldest entries, until the log is no larger than `limit`.
    pub(super) fn evict(&mut self, in_flight: InFlight, limit: usize) {
        let mut excess = self.text.len().saturating_sub(limit);
        if excess == 0 {
            return;
        }
        let mut floors = std::mem::take(&mut self.floors);
        self.retain(|entry, length| {
            let stays = excess == 0 || in_flight.contains(entry.sequence);
            if !stays {
                excess = excess.saturating_sub(length);
                raise_floor(&mut floors, entry);
            }
            stays
        });
        self.floors = floors;
    }

    /// The offset of the first entry after a write. The search begins at the offset `from`.
    #[inline]
    fn offset_after(&self, sequence: Sequence, from: usize) -> usize {
        if self.last <= sequence {
            return self.text.len();
        }
        let earlier = entries(&self.text[from..]).take_while(|(entry, _)| entry.sequence <= sequence);
        from + earlier.map(|(_, length)| length).sum::<usize>()
    }

    #[inline]
    fn make_room(&mut self, bytes: usize, in_flight: InFlight, senders: &Senders) {
        if self.text.capacity() - self.text.len() < bytes {
            self.trim(in_flight, senders);
            let capacity = (2 * (self.text.len() + bytes)).max(MIN_CAPACITY);
            self.text.reserve_exact(capacity - self.text.len());
        }
    }

    /// Keeps the entries that `keep` accepts. It also gets the length of each.
    fn retain(&mut self, mut keep: impl FnMut(&ReplyEntry<'_>, usize) -> bool) {
        let (mut read, mut kept) = (0, 0);
        while let Some((entry, length)) = ReplyEntry::read(&self.text[read..]) {
            if keep(&entry, length) {
                if kept < read {
                    self.text.copy_within(read..read + length, kept);
                }
                kept += length;
            }
            read += length;
        }
        self.text.truncate(kept);
        (self.cursor, self.index) = ((Sequence(0), 0), None);
        if self.text.capacity() > MAX_IDLE_CAPACITY.max(8 * kept) {
            self.text.shrink_to(MAX_IDLE_CAPACITY.max(4 * kept));
        }
    }
}

fn raise_floor(floors: &mut BTreeMap<Sender, u64>, entry: &ReplyEntry<'_>) {
    let floor = floors.entry(sender_of(entry)).or_default();
    *floor = entry.number.max(*floor);
}
