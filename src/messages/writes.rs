//! A compact encoding for consecutive writes of a shard, as sent down a chain.
//!
//! Most writes make one small change. These are packed into one buffer, in the encoding of [`crate::changes`], so that neither
//! sender nor receiver allocates for each. A write that is large, or has a [`ReplicatedCommand`], is stored *out of line* in a
//! separate list instead.
//!
//! Sequence numbers have no gaps, so they are not encoded. Each write is the increase of its epoch over the previous write's, its
//! number of changes, and then the changes. A count of zero stands for the next out-of-line write.
//!
//! The entries of the reply log that belong to the writes travel with them, in a buffer of their own. So does the head's version
//! of the table of key groups, and the [`Target`] of each write.

use std::slice::Iter;

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::chain::{Change, ChangeRef, ReplicatedCommand, Write};
use crate::changes::{LARGE_CHANGE_BYTES, max_encoded_len, put_change, put_number, take_change, take_number};
use crate::replies;
use keyval_types::{Epoch, RangeId, Sequence, Stamp};

/// Consecutive writes of one range, encoded. The epoch and sequence number of the write before the first are sent separately.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "UncheckedWrites")]
pub struct Writes {
    text: Bytes,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    apart: Vec<Write>,
    /// Entries of the range's reply log. They need feature level 9.
    #[serde(skip_serializing_if = "Bytes::is_empty")]
    replies: Bytes,
    /// The version of the head's table of key groups. Any but zero needs feature level 9.
    #[serde(skip_serializing_if = "is_zero")]
    groups: u64,
    /// The encoded [`Target`] of each write, which needs feature level 10. Empty if each is a
    /// whole write to the shard's first range.
    #[serde(skip_serializing_if = "Bytes::is_empty")]
    targets: Bytes,
}

/// The range that an entry of a shard's log changes, and what follows the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// A range of the shard.
    pub range: RangeId,
    /// Whether the entry is the last of its write.
    pub ending: Ending,
}

/// A write to several ranges is one log entry for each. No message ends between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The entry is the last or only one of its write.
    Complete = 0,
    /// The next entry belongs to the same write.
    Continued = 1,
    /// The entry has no changes, and is the last of its epoch: the shard is about to be split or
    /// merged.
    Seal = 2,
}

impl Target {
    const BYTES: usize = 3;

    /// A whole write to one range.
    #[inline]
    pub fn whole(range: RangeId) -> Self {
        Self { range, ending: Ending::Complete }
    }

    /// The range in two big-endian bytes, and the ending in one.
    #[inline]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let [high, low] = self.range.0.to_be_bytes();
        [high, low, self.ending as u8]
    }

    #[inline]
    fn from_bytes([high, low, ending]: [u8; Self::BYTES]) -> Option<Self> {
        let ending = *[Ending::Complete, Ending::Continued, Ending::Seal].get(usize::from(ending))?;
        Some(Self { range: RangeId(u16::from_be_bytes([high, low])), ending })
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A deserialized [`Writes`] that has not been validated yet.
#[derive(Deserialize)]
struct UncheckedWrites {
    text: Bytes,
    #[serde(default)]
    apart: Vec<Write>,
    #[serde(default)]
    replies: Bytes,
    #[serde(default)]
    groups: u64,
    #[serde(default)]
    targets: Bytes,
}

/// A borrowed write, in any of its representations.
#[derive(Clone, Copy, Debug)]
pub enum WriteRef<'a> {
    /// A single change, which is the usual case.
    One(ChangeRef<'a>),
    /// Several encoded changes.
    Packed(&'a [u8]),
    /// A write that is held as a `Write` value, and not encoded in a buffer.
    Apart(&'a Write),
}

impl Writes {
    /// Combines a buffer that [`put_write`] has filled with the writes that it left out of the buffer, such as large ones.
    pub fn new(text: Bytes, apart: Vec<Write>) -> Self {
        Self { text, apart, replies: Bytes::new(), groups: 0, targets: Bytes::new() }
    }

    /// Adds the encoded [`Target`] of each write.
    #[must_use]
    pub fn with_targets(self, targets: Bytes) -> Self {
        Self { targets, ..self }
    }

    /// The encoded [`Target`] of each write, or nothing.
    #[inline]
    pub fn targets(&self) -> &[u8] {
        &self.targets
    }

    /// The range of each write, if they have targets.
    #[inline]
    pub fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.targets.as_chunks().0.iter().copied().filter_map(Target::from_bytes).map(|target| target.range)
    }

    /// Like [`Writes::iter_after`], with the target of each write in the shard that begins at this range.
    pub fn entries_after(
        &self,
        previous: Stamp,
        first_range: RangeId,
    ) -> impl Iterator<Item = (Stamp, Target, WriteRef<'_>)> {
        let mut targets = self.targets.as_chunks().0.iter().copied().filter_map(Target::from_bytes);
        self.iter_after(previous)
            .map(move |(stamp, write)| (stamp, targets.next().unwrap_or(Target::whole(first_range)), write))
    }

    /// Adds encoded entries of the reply log.
    #[must_use]
    pub fn with_replies(self, replies: Bytes) -> Self {
        Self { replies, ..self }
    }

    /// The encoded entries of the reply log.
    #[inline]
    pub fn replies(&self) -> &[u8] {
        &self.replies
    }

    /// Adds the version of the head's table of key groups.
    #[must_use]
    #[inline]
    pub fn with_groups_version(mut self, version: u64) -> Self {
        self.groups = version;
        self
    }

    /// The version of the head's table of key groups.
    #[inline]
    pub fn groups_version(&self) -> u64 {
        self.groups
    }

    /// Validates a buffer that contains all its writes inline. None if it is malformed.
    pub fn read(text: Bytes) -> Option<Self> {
        Self::read_with_replies(text, Bytes::new())
    }

    /// Like [`Writes::read`], with entries of the reply log.
    pub fn read_with_replies(text: Bytes, replies: Bytes) -> Option<Self> {
        Self::read_with_targets(text, replies, Bytes::new())
    }

    /// Like [`Writes::read_with_replies`], with the targets of the writes.
    pub fn read_with_targets(text: Bytes, replies: Bytes, targets: Bytes) -> Option<Self> {
        Self::try_from(UncheckedWrites { text, apart: Vec::new(), replies, groups: 0, targets }).ok()
    }

    /// The encoded buffer, if it contains all the writes. None if some are stored separately, such as large ones.
    pub fn inline_bytes(&self) -> Option<&Bytes> {
        self.apart.is_empty().then_some(&self.text)
    }

    /// Whether there are no writes.
    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// How many of the writes have a [`ReplicatedCommand`].
    pub fn recipes(&self) -> usize {
        self.apart.iter().filter(|write| write.recipe.is_some()).count()
    }

    /// The approximate size in bytes.
    pub fn bytes(&self) -> usize {
        let apart = self.apart.iter().flat_map(|write| &write.changes);
        self.text.len() + self.replies.len() + apart.map(|change| max_encoded_len(change.into())).sum::<usize>()
    }

    /// Iterates over the writes with their stamps (epoch and sequence number), given the stamp of the write before the first.
    pub fn iter_after(&self, previous: Stamp) -> impl Iterator<Item = (Stamp, WriteRef<'_>)> {
        let mut decoder = Decoder { rest: &self.text, apart: self.apart.iter(), last: previous };
        std::iter::from_fn(move || (!decoder.is_at_end()).then(|| decoder.next().expect("the writes were validated")))
    }
}

impl TryFrom<UncheckedWrites> for Writes {
    type Error = &'static str;

    fn try_from(unchecked: UncheckedWrites) -> Result<Self, Self::Error> {
        let UncheckedWrites { text, apart, replies, groups, targets } = unchecked;
        let mut decoder = Decoder { rest: &text, apart: apart.iter(), last: Stamp::default() };
        while !decoder.is_at_end() {
            decoder.next().ok_or("malformed writes")?;
        }
        if decoder.apart.len() > 0 {
            return Err("an out-of-line write that the buffer does not refer to");
        }
        if !replies::is_valid(&replies) {
            return Err("malformed replies");
        }
        if !targets.is_empty() && !are_targets(&targets, decoder.last.sequence.0) {
            return Err("malformed targets");
        }
        Ok(Self { text, apart, replies, groups, targets })
    }
}

/// Whether these are the targets of `count` entries, of which the last ends a write.
fn are_targets(encoded: &[u8], count: u64) -> bool {
    let mut targets = encoded.as_chunks().0.iter().copied().map(Target::from_bytes);
    encoded.len() as u64 == count * Target::BYTES as u64
        && targets.next_back().flatten().is_some_and(|last| last.ending != Ending::Continued)
        && targets.all(|target| target.is_some())
}

/// Decodes writes one by one, and computes the epoch and sequence number of each.
struct Decoder<'a> {
    rest: &'a [u8],
    apart: Iter<'a, Write>,
    last: Stamp,
}

impl<'a> Decoder<'a> {
    fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline(always)]
    fn next(&mut self) -> Option<(Stamp, WriteRef<'a>)> {
        let epoch = Epoch(self.last.epoch.0.saturating_add(take_number(&mut self.rest)?));
        let write = match take_number(&mut self.rest)? {
            0 => WriteRef::Apart(self.apart.next()?),
            1 => WriteRef::One(take_change(&mut self.rest)?),
            count => {
                let changes = self.rest;
                for _ in 0..count {
                    take_change(&mut self.rest)?;
                }
                WriteRef::Packed(&changes[..changes.len() - self.rest.len()])
            }
        };
        self.last = Stamp { epoch, sequence: Sequence(self.last.sequence.0.saturating_add(1)) };
        Some((self.last, write))
    }
}

/// The changes of a write that have not been iterated over yet.
#[derive(Clone)]
enum RemainingChanges<'a> {
    One(Option<ChangeRef<'a>>),
    Packed(&'a [u8]),
    Apart(Iter<'a, Change>),
}

impl<'a> Iterator for RemainingChanges<'a> {
    type Item = ChangeRef<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<ChangeRef<'a>> {
        match self {
            Self::One(change) => change.take(),
            Self::Packed([]) => None,
            Self::Packed(rest) => take_change(rest),
            Self::Apart(changes) => changes.next().map(ChangeRef::from),
        }
    }
}

impl<'a> WriteRef<'a> {
    /// The write's changes, in order.
    #[inline(always)]
    pub fn changes(self) -> impl Iterator<Item = ChangeRef<'a>> + Clone {
        match self {
            Self::One(change) => RemainingChanges::One(Some(change)),
            Self::Packed(text) => RemainingChanges::Packed(text),
            Self::Apart(write) => RemainingChanges::Apart(write.changes.iter()),
        }
    }

    /// The command that reproduces the write, if it has one.
    pub fn recipe(self) -> Option<&'a ReplicatedCommand> {
        if let Self::Apart(write) = self { write.recipe.as_ref() } else { None }
    }

    /// Converts the borrowed write to an owned `Write`.
    pub fn to_write(self) -> Write {
        if let Self::Apart(write) = self {
            return write.clone();
        }
        Write { changes: self.changes().map(ChangeRef::to_change).collect(), recipe: None }
    }

    /// Whether the write is stored outside the encoded buffer, because it has a large change, a [`ReplicatedCommand`], or no changes.
    #[inline]
    pub fn is_out_of_line(self) -> bool {
        let is_large = |change: ChangeRef<'_>| change.data_bytes() >= LARGE_CHANGE_BYTES;
        match self {
            Self::One(change) => is_large(change),
            Self::Packed(_) => false,
            Self::Apart(Write { changes, recipe }) => {
                recipe.is_some() || changes.is_empty() || changes.iter().map(ChangeRef::from).any(is_large)
            }
        }
    }

    /// How many bytes [`put_write`] appends at most.
    #[inline]
    pub fn max_encoded_len(self) -> usize {
        let changes = match self {
            _ if self.is_out_of_line() => 0,
            Self::One(change) => max_encoded_len(change),
            Self::Packed(text) => text.len(),
            Self::Apart(write) => write.changes.iter().map(|change| max_encoded_len(change.into())).sum(),
        };
        2 * 10 + changes
    }
}

/// Appends the encoding of a write. `epochs` is the increase of its epoch over the previous write's.
pub fn put_write(text: &mut impl BufMut, epochs: u64, write: WriteRef<'_>) {
    put_counted_write(text, epochs, write, write.changes().count());
}

/// Like [`put_write`], for a caller that knows the number of changes.
#[inline(always)]
pub fn put_counted_write(text: &mut impl BufMut, epochs: u64, write: WriteRef<'_>, count: usize) {
    put_number(text, epochs);
    if write.is_out_of_line() {
        return put_number(text, 0);
    }
    put_number(text, count as u64);
    match write {
        WriteRef::One(change) => put_change(text, change),
        WriteRef::Packed(changes) => text.put_slice(changes),
        WriteRef::Apart(write) => write.changes.iter().for_each(|change| put_change(text, change.into())),
    }
}

/// Strips the epoch increase and the change count from one write that [`put_write`] encoded inline, and returns its encoded changes.
#[inline]
pub fn changes_of(mut write: &[u8]) -> &[u8] {
    take_number(&mut write).and(take_number(&mut write)).expect("this process encoded the buffer");
    write
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::chain::Value;

    /// Serializes and deserializes the writes, as if sent to another node.
    fn round_trip(writes: &Writes) -> Result<Writes, serde_json::Error> {
        serde_json::from_slice(&serde_json::to_vec(writes)?)
    }

    fn any_write() -> impl Strategy<Value = Write> {
        let key = || vec(any::<u8>(), 0..9).prop_map(Bytes::from);
        let value =
            (prop_oneof![20 => 0..90_usize, 1 => LARGE_CHANGE_BYTES - 9..LARGE_CHANGE_BYTES + 9], any::<Option<u64>>());
        let value = value.prop_map(|(length, expires_ms)| Value { data: vec![7; length].into(), expires_ms });
        let change = prop_oneof![
            10 => (key(), value).prop_map(|(key, value)| Change::Put(key, value)),
            2 => key().prop_map(Change::Delete),
            2 => (key(), any::<Option<u64>>()).prop_map(|(key, end)| Change::Expire(key, end)),
            1 => Just(Change::Clear),
        ];
        let recipe = (vec(key(), 0..3), any::<u64>(), any::<u64>());
        let recipe = recipe.prop_map(|(words, wall_ms, digest)| ReplicatedCommand { words, wall_ms, digest });
        let changes = prop_oneof![9 => vec(change.clone(), 1..2), 3 => vec(change, 0..5)];
        (changes, prop::option::weighted(0.1, recipe)).prop_map(|(changes, recipe)| Write { changes, recipe })
    }

    proptest! {
        #[test]
        fn writes_round_trip(batch in vec((0..3_u64, any_write()), 0..30)) {
            let (mut text, mut apart) = (Vec::new(), Vec::new());
            let previous = Stamp { epoch: Epoch(4), sequence: Sequence(9) };
            let (mut last, mut sent) = (previous, Vec::new());
            for (epochs, write) in &batch {
                let here = WriteRef::Apart(write);
                let before = text.len();
                put_write(&mut text, *epochs, here);
                prop_assert!(text.len() - before <= here.max_encoded_len());
                if here.is_out_of_line() {
                    apart.push(write.clone());
                }
                last = Stamp { epoch: Epoch(last.epoch.0 + epochs), sequence: last.sequence.next() };
                sent.push((last, write.clone()));
            }
            let writes = Writes::new(text.into(), apart);
            let writes = round_trip(&writes).expect("valid writes");
            let received: Vec<_> = writes.iter_after(previous).map(|(stamp, write)| (stamp, write.to_write())).collect();
            prop_assert_eq!(received, sent);
        }

        #[test]
        fn arbitrary_bytes_decode_to_writes_or_are_refused(text in vec(0..9_u8, 0..40), apart in vec(any_write(), 0..3)) {
            let unchecked = Writes::new(text.into(), apart);
            if let Ok(writes) = round_trip(&unchecked) {
                let apart = writes.iter_after(Stamp::default()).filter(|(_, write)| matches!(write, WriteRef::Apart(_)));
                prop_assert_eq!(apart.count(), unchecked.apart.len());
            }
        }
    }
}
