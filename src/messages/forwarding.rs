//! Batches of client commands that a node forwards as the client sent them, and the replies as the client receives them.
//!
//! These messages need `FeatureLevel::BATCHED_FORWARDING`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::client::Reply;

/// The most commands in one [`CommandBatch`].
pub const MAX_BATCH_COMMANDS: usize = 256;

/// Between the node that a client is connected to and the head of its keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BatchMessage {
    /// To the head.
    Commands(CommandBatch),
    /// From the head, on the connection that brought the commands.
    Replies(BatchReplies),
}

/// Commands of one client, to be run in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandBatch {
    /// Never used again by the sender.
    pub id: u64,
    /// The selected database.
    pub database: u8,
    /// Whether the replies are encoded in RESP3 rather than RESP2.
    pub is_resp3: bool,
    /// Whether the sender counts the hits and misses instead of the head, because it may discard replies and read again.
    pub counts_lookups: bool,
    /// Complete RESP arrays, concatenated.
    pub commands: Bytes,
}

/// What one worker of the head did with its part of a batch. It ran the first `replies.len()` commands, and none of the others.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BatchReplies {
    /// The id of the batch.
    pub id: u64,
    /// The position in the batch of each command of this part, one byte each. Empty if the part is the whole batch.
    pub positions: Bytes,
    /// One for each command that ran.
    pub replies: Vec<ReplyInfo>,
    /// The encoded replies, concatenated.
    pub encoded: Bytes,
    /// The other replies: errors, which the client's node counts, and long ones, which it encodes as the client reads them.
    pub values: Vec<Reply>,
}

/// Describes one reply of [`BatchReplies`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplyInfo {
    /// Its length in `encoded`, or zero for the next of `values`.
    pub length: u32,
    /// How long the command ran in nanoseconds, or zero if it is too cheap to time.
    pub nanos: u64,
    /// Its hits and misses, if the sender counts them.
    pub lookups: (u32, u32),
}
