//! Receives a batch of raw commands that a peer has forwarded: splits it into one bundle per worker, and sends back their replies.
//!
//! Each worker replies for its own part. Whatever is not a data command for a range that this node heads is declined.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use keyval_engine::commands::{ArgList, Args, Call, KeyMap};
use keyval_engine::resp::borrow_arguments;
use keyval_engine::resp::{self, Protocol};
use keyval_machines::direct::MAX_ARGUMENTS;
use keyval_messages::client::Reply;
use keyval_messages::forwarding::{BatchMessage, BatchReplies, CommandBatch, MAX_BATCH_COMMANDS, ReplyInfo};
use keyval_messages::peer::PeerMessage;
use keyval_types::{Database, RangeId};
use keyval_wire::frame::DATA_LIMIT;
use smallvec::SmallVec;

use crate::actors::state::connections;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::{Outbox, SendError};
use crate::actors::store::bundle::{Answer, Bundle, ClientState, Cost, Origin};
use crate::actors::store::waiting::reply_too_long;

/// A longer reply is sent to the peer as a `Reply` value rather than as RESP bytes, so that the peer can write it to its client in
/// chunks.
pub(super) const MAX_ENCODED_BYTES: usize = 16 << 10;

/// Once the replies to one worker's share of a forwarded batch reach this size, its remaining commands are declined.
pub(super) const MAX_REPLY_BYTES: usize = 1 << 20;

/// Identifies the peer's batch that a worker's commands came from, so that their replies can be sent back.
#[derive(Debug)]
pub struct PeerOrigin {
    /// The send queue of the connection on which the batch arrived.
    pub outbox: Arc<Outbox>,
    pub id: u64,
    /// The position of each of this worker's commands in the peer's batch. Empty if the batch was not split.
    pub positions: Bytes,
    /// Whether the peer counts the keyspace hits and misses itself, so that they are returned with the replies.
    pub counts_lookups: bool,
}

/// A peer's batch of commands split by worker: each worker's number with its share.
pub type Parts = SmallVec<[(usize, Bundle); 1]>;

/// Splits a peer's batch of commands among the workers. `None` if it is invalid. With only one worker the commands are not parsed
/// here, so an invalid one is declined when it is reached.
pub fn divide(
    batch: &CommandBatch,
    outbox: &Arc<Outbox>,
    workers: usize,
    key_map: impl FnOnce(Database) -> Option<KeyMap>,
) -> Option<Parts> {
    let protocol = if batch.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    let client = ClientState { protocol, replica_reads: false, database: Database::new(batch.database.into())? };
    let bundle = |commands: Bytes, positions| {
        let origin =
            PeerOrigin { outbox: outbox.clone(), id: batch.id, positions, counts_lookups: batch.counts_lookups };
        // Guess the number and size of the replies from the commands' size, which usually avoids a reallocation.
        let capacity = (MAX_BATCH_COMMANDS.min(commands.len() / 32 + 1), MAX_ENCODED_BYTES.min(3 * commands.len()));
        Bundle::new(Origin::Peer(origin), client, commands, capacity)
    };
    if workers == 1 {
        return Some([(0, bundle(batch.commands.clone(), Bytes::new()))].into());
    }
    let parts = sort_by_worker(&batch.commands, key_map(client.database)?, workers)?.into_iter().enumerate();
    let parts = parts.filter(|(_, (commands, _))| !commands.is_empty());
    Some(parts.map(|(worker, (commands, positions))| (worker, bundle(commands.freeze(), positions.into()))).collect())
}

/// Each worker's commands, with their positions in `input`. `None` if there are too many, or if any of them needs the router.
fn sort_by_worker(mut input: &[u8], map: KeyMap, workers: usize) -> Option<Vec<(BytesMut, Vec<u8>)>> {
    let (mut parts, mut positions) = (vec![(BytesMut::new(), Vec::new()); workers], 0..MAX_BATCH_COMMANDS);
    while !input.is_empty() {
        let (range, length) = first_command(input, map)?;
        let (commands, part_positions) = &mut parts[range.worker(workers)];
        part_positions.push(u8::try_from(positions.next()?).ok()?);
        commands.extend_from_slice(&input[..length]);
        input = &input[length..];
    }
    Some(parts)
}

/// The range and byte length of the command at the front of `input`. `None` unless it is a complete, single-range data command.
pub(super) fn first_command(input: &[u8], map: KeyMap) -> Option<(RangeId, usize)> {
    let mut args = ArgList::new();
    let length = borrow_arguments(input, MAX_ARGUMENTS, &mut args)?;
    Some((map.range_of(Call::new(Args(&args))?.routing_key_in(map)?), length))
}

/// Reports that no command of a batch has run.
pub fn decline(id: u64, outbox: &Outbox) {
    send(outbox, BatchReplies { id, ..BatchReplies::default() });
}

impl PeerOrigin {
    /// Sends one worker's replies back to the peer. None of them may still be waiting for replication.
    pub(super) fn reply(
        self,
        answers: impl ExactSizeIterator<Item = (Answer, Cost)>,
        encoded: BytesMut,
        (protocol, node): (Protocol, &Node),
    ) {
        let (mut replies, mut values) = (Vec::with_capacity(answers.len()), Vec::new());
        let mut output = Interleaved { original: encoded, taken: 0, merged: BytesMut::new() };
        for (answer, cost) in answers {
            let length = match answer {
                Answer::Encoded(span) => output.take_until(span.end),
                Answer::Value(reply) if is_relayed_as_bytes(&reply) => output.insert(&reply, protocol),
                Answer::Value(reply) => {
                    values.push(reply);
                    0
                }
                Answer::Waiting | Answer::Declined => unreachable!("a worker answers the commands that it has run"),
            };
            replies.push(ReplyInfo {
                length: length as u32,
                nanos: cost.nanos,
                lookups: (cost.lookups.hits, cost.lookups.misses),
            });
        }
        // Copying large values into the frame takes time, so suspend the timeouts of the commands that wait for this node.
        node.record_progress(values.iter().map(|reply| reply.bulk_bytes().max(reply.footprint())).sum());
        let Self { outbox, id, positions, .. } = self;
        send(&outbox, BatchReplies { id, positions, replies, encoded: output.finish(), values });
    }
}

fn is_relayed_as_bytes(reply: &Reply) -> bool {
    !matches!(reply, Reply::Error(_)) && reply.bulk_bytes().max(reply.footprint()) <= MAX_ENCODED_BYTES
}

/// Merges replies that are encoded late, such as those that waited for replication, into the buffer of those encoded during
/// execution. Copies nothing if there are none.
struct Interleaved {
    original: BytesMut,
    /// How much of `original` precedes the next reply.
    taken: usize,
    /// The output so far. It stays empty, and `original` is the output, until the first reply is inserted.
    merged: BytesMut,
}

impl Interleaved {
    /// Passes on the already encoded reply that ends at offset `end` of `original`, and returns its length.
    fn take_until(&mut self, end: usize) -> usize {
        let start = std::mem::replace(&mut self.taken, end);
        if !self.merged.is_empty() {
            self.merged.extend_from_slice(&self.original[start..end]);
        }
        end - start
    }

    /// Encodes a reply after those passed on so far, and returns its length.
    fn insert(&mut self, reply: &Reply, protocol: Protocol) -> usize {
        if self.merged.is_empty() && self.taken == self.original.len() {
            self.merged = std::mem::take(&mut self.original);
        } else if self.merged.is_empty() {
            self.merged.extend_from_slice(&self.original[..self.taken]);
        }
        let start = self.merged.len();
        resp::encode(reply, protocol, &mut self.merged);
        self.merged.len() - start
    }

    fn finish(self) -> Bytes {
        if self.merged.is_empty() { self.original } else { self.merged }.freeze()
    }
}

/// Sends replies to the peer, replacing one that is too long for a frame with an error. Any other failure means that the connection
/// is gone, and the peer then reports the outcome as unknown.
fn send(outbox: &Outbox, replies: BatchReplies) {
    let may_fit = replies.values.iter().map(Reply::bulk_bytes).sum::<usize>() <= DATA_LIMIT;
    let message = PeerMessage::Batch(BatchMessage::Replies(replies));
    if may_fit && connections::push(outbox, &message) != Err(SendError::TooLong) {
        return;
    }
    // Only the last reply can be too long, because execution stops once the replies exceed `MAX_REPLY_BYTES`.
    if let PeerMessage::Batch(BatchMessage::Replies(mut replies)) = message
        && let Some(last) = replies.values.last_mut()
    {
        *last = reply_too_long();
        let _ = connections::push(outbox, &PeerMessage::Batch(BatchMessage::Replies(replies)));
    }
}
