//! Batches of client commands that a node forwards as the client sent them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::client::Reply;
use crate::request::is_default;
use crate::write_id::WriteId;

/// A batch of commands or of replies, sent between the node that a client is connected to and the head of the commands' keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BatchMessage {
    /// Client commands, forwarded to the node that heads their ranges.
    Commands(CommandBatch),
    /// The head's replies, sent on the connection that brought the commands.
    Replies(BatchReplies),
    /// Coordinates eviction between the stores of two nodes. It may be lost.
    Memory(MemoryMessage),
}

/// Commands of one or more clients, to be run in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandBatch {
    /// Matches replies to this batch. The sender never reuses an id.
    pub id: u64,
    /// The database that the clients have chosen with `SELECT`.
    pub database: u8,
    /// Whether the replies are encoded in RESP3 rather than RESP2.
    pub is_resp3: bool,
    /// Always false. A head of 0.6.0 requires the field.
    pub counts_lookups: bool,
    /// The commands as the client sent them: complete RESP arrays, concatenated.
    pub commands: Bytes,
    /// For a batch with writes: the version of the key groups by which the sender has found the ranges. Otherwise zero.
    pub groups: u64,
    /// Present if the batch has writes, and the mesh numbers them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub numbering: Option<Numbering>,
}

/// The numbers of a batch's commands. Each position has the next number, and every write uses its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Numbering {
    /// The id of the first command.
    pub first: WriteId,
    /// Always false. A head ignores it in the batches of 0.7.0, and replies as usual.
    pub is_from_tail: bool,
    /// The reads that a write to their range follows. Repeated, they could see that write.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reads: Positions,
}

impl Numbering {
    /// The id of the command at a position, if it is numbered.
    #[inline]
    pub fn id_at(&self, position: u8, writes: bool) -> Option<WriteId> {
        let number = self.first.number + u64::from(position);
        (writes || self.reads.contains(position)).then_some(WriteId { number, ..self.first })
    }
}

/// A set of positions in a batch, as a bitmap with the lowest bit first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Positions(pub [u8; MAX_BATCH_COMMANDS / 8]);

impl Positions {
    /// Adds a position.
    pub fn insert(&mut self, position: u8) {
        self.0[usize::from(position / 8)] |= 1 << (position % 8);
    }

    #[inline]
    fn contains(&self, position: u8) -> bool {
        self.0[usize::from(position / 8)] & 1 << (position % 8) != 0
    }
}

/// The most commands in one [`CommandBatch`].
pub const MAX_BATCH_COMMANDS: usize = 256;

/// A message about memory limits from one store to others, of the same node or of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryMessage {
    /// The worker whose store it is for. None for all workers.
    pub worker: Option<usize>,
    /// The encoded content, which only stores read.
    pub payload: Bytes,
}

impl MemoryMessage {
    /// The workers that get the message on a node that has this many.
    pub fn recipients(&self, workers: usize) -> std::ops::Range<usize> {
        self.worker.map_or(0..workers, |worker| worker..worker.saturating_add(1).min(workers))
    }
}

/// The replies of one worker thread on the head's node, which gets the commands of a batch that are for its ranges. It ran the first
/// `replies.len()` of those, and none of the others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BatchReplies {
    /// The id of the batch.
    pub id: u64,
    /// The index in the batch of each command that this worker got, one byte each. Empty if it got the whole batch.
    pub positions: Bytes,
    /// The reply length and statistics of each command that ran, in order.
    pub replies: Vec<ReplyInfo>,
    /// The encoded replies, concatenated.
    pub encoded: Bytes,
    /// The replies that are not in `encoded`: errors, which the client's node counts, and long replies, which that node encodes only
    /// as fast as the client reads.
    pub values: Vec<Reply>,
}

/// Describes one reply of [`BatchReplies`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplyInfo {
    /// The reply's length in `BatchReplies::encoded`. Zero means that the reply is the next item of `BatchReplies::values` instead.
    pub length: u32,
    /// How long the command ran in nanoseconds, or zero if it is too cheap to time.
    pub nanos: u64,
    /// The command's keyspace hits and misses, if the batch set `counts_lookups`.
    pub lookups: (u32, u32),
}
