//! The requests and replies with which a continuous backup reads the shards' logs, and a mirror takes its cuts. They need feature level 10.
//!
//! The backup sends `MESH LOG` to one node, which sends a [`LogRequest`] to the head of each shard.

use crate::changes::{Reader, put_number};
use bytes::Bytes;
use keyval_types::{RangeId, Sequence, Stamp};
use serde::{Deserialize, Serialize};

/// What a node asks of a shard's head.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogRequest {
    /// The reply is [`LogWrites`].
    Read(Vec<Cursor>),
    /// One of the two rounds of a cut. The reply is a [`ShardPosition`].
    Mark {
        /// Whether the head makes no write until the next mark, which must follow within milliseconds.
        holds: bool,
    },
    /// Has the head refuse prepares until the end of the next cut, for a short time at most. The reply is whether it has no
    /// intents left. Needs feature level 14.
    Drain,
}

/// Which writes to a range a follower wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The range.
    pub range: RangeId,
    /// The last write that the follower has. With None, it only asks whether the range is served.
    pub after: Option<Stamp>,
    /// The range has no further write up to this entry of its shard, so the head need not search there.
    pub scanned: Stamp,
    /// The last write that is wanted.
    pub until: Option<Stamp>,
    /// Whether only the records of transactions are wanted, which other ranges depend on.
    pub skips_keys: bool,
}

/// The writes that follow some cursors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogWrites {
    /// For each range that has advanced: its [`LoggedWrites`], and its new position.
    pub writes: Vec<(RangeId, Bytes, Stamp)>,
    /// The ranges whose heads have replied, with their next [`Cursor::scanned`].
    pub served: Vec<(Stamp, Vec<RangeId>)>,
    /// The ranges whose writes have left the backlog, so that they must be copied again.
    pub overrun: Vec<RangeId>,
    /// Whether some writes did not fit.
    pub has_more: bool,
    /// The number of ranges in the mesh.
    pub range_count: usize,
}

impl LogWrites {
    /// Adds the reply of another shard.
    pub fn extend(&mut self, other: Self) {
        self.writes.extend(other.writes);
        self.served.extend(other.served);
        self.overrun.extend(other.overrun);
        self.has_more |= other.has_more;
        self.range_count = self.range_count.max(other.range_count);
    }
}

/// Iterates over consecutive writes to one range. Each is its sequence number as a varint, the length
/// of its changes in four little-endian bytes, and those changes in the packed encoding.
#[derive(Clone, Copy, Debug)]
pub struct LoggedWrites<'a>(pub &'a [u8]);

impl LoggedWrites<'_> {
    /// Begins a write. The caller appends its changes, and passes the result to [`Self::end`].
    #[inline]
    pub fn begin(buffer: &mut Vec<u8>, sequence: Sequence) -> usize {
        put_number(buffer, sequence.0);
        buffer.extend_from_slice(&[0; 4]);
        buffer.len()
    }

    /// Completes the write whose changes begin at `start`.
    #[inline]
    pub fn end(buffer: &mut [u8], start: usize) {
        let length = u32::try_from(buffer.len() - start).expect("a write fits into a frame");
        buffer[start - 4..start].copy_from_slice(&length.to_le_bytes());
    }
}

impl<'a> Iterator for LoggedWrites<'a> {
    type Item = (Sequence, &'a [u8]);

    /// Malformed bytes end the iteration, and stay in the iterator.
    fn next(&mut self) -> Option<Self::Item> {
        let mut reader = Reader::new(self.0);
        let sequence = Sequence(reader.number()?);
        let (length, rest) = self.0[reader.offset()..].split_first_chunk::<4>()?;
        let (changes, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        self.0 = rest;
        Some((sequence, changes))
    }
}

/// The end of a shard's log. All replicas have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPosition {
    /// The last entry.
    pub applied: Stamp,
    /// The last write to each range.
    pub stamps: Vec<(RangeId, Stamp)>,
    /// The number of ranges in the head's dictionary. No key has moved from this shard to a later one.
    pub range_count: usize,
}

/// The last writes of some ranges at one instant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The cut has every write to these ranges that was acknowledged before this Unix time.
    pub wall_ms: u64,
    /// It lacks the ranges whose heads did not reply in time.
    pub stamps: Vec<(RangeId, Stamp)>,
    /// The number of ranges in the mesh.
    pub range_count: usize,
}

/// What a mirror asks of a range at a cut, unless the range has had no further write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysRequest {
    /// The last write that the mirror has.
    pub applied: Stamp,
    /// The argument of `MESH FOLLOW range KEYS`.
    pub request: Bytes,
}

/// The reply to `MESH LOG KEYS`, whose argument has a [`KeysRequest`] for each range in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysAtCut {
    /// The last write of each range, at an instant at which no transaction was prepared. Empty if there was no such instant.
    pub stamps: Vec<Stamp>,
    /// The replies to the requests. They are valid even without `stamps`.
    pub responses: Vec<(RangeId, Bytes)>,
    /// How long the cut has held up some writes.
    pub duration_us: u64,
}
