//! The receiving side of forwarding in batches: turns a peer's batch into one bundle per worker, and sends their replies.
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

/// A longer string travels as a value, so that the client's node can write it in pieces.
pub(super) const MAX_ENCODED_BYTES: usize = 16 << 10;

/// Once the replies of a bundle are this long, its other commands are declined.
pub(super) const MAX_REPLY_BYTES: usize = 1 << 20;

/// The batch that a bundle is a part of.
#[derive(Debug)]
pub struct PeerOrigin {
    /// The connection that brought it.
    pub outbox: Arc<Outbox>,
    pub id: u64,
    /// As in [`BatchReplies::positions`].
    pub positions: Bytes,
    /// As in [`CommandBatch::counts_lookups`].
    pub counts_lookups: bool,
}

/// The bundles of a batch, each with its worker.
pub type Parts = SmallVec<[(usize, Bundle); 1]>;

/// Divides a batch among the workers. None if it is invalid. A single worker finds that out as it reads the commands.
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
        // A guess that spares most bundles a reallocation.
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

/// Each worker's commands, and their positions. None if there are too many, or any is not fit for direct execution.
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

/// The range and the length of the command at the front of `input`, if it is fit for direct execution.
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
    /// Sends the answers of a bundle, none of which waits.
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
        // The values are about to be copied into a frame.
        node.record_progress(values.iter().map(|reply| reply.bulk_bytes().max(reply.footprint())).sum());
        let Self { outbox, id, positions, .. } = self;
        send(&outbox, BatchReplies { id, positions, replies, encoded: output.finish(), values });
    }
}

fn is_relayed_as_bytes(reply: &Reply) -> bool {
    !matches!(reply, Reply::Error(_)) && reply.bulk_bytes().max(reply.footprint()) <= MAX_ENCODED_BYTES
}

/// Inserts the replies that had to wait between those that were encoded in place. Copies nothing if there are none.
struct Interleaved {
    original: BytesMut,
    /// How much of `original` precedes the next reply.
    taken: usize,
    /// Everything up to the next reply, once one was inserted.
    merged: BytesMut,
}

impl Interleaved {
    /// Returns the length of the reply that ends there.
    fn take_until(&mut self, end: usize) -> usize {
        let start = std::mem::replace(&mut self.taken, end);
        if !self.merged.is_empty() {
            self.merged.extend_from_slice(&self.original[start..end]);
        }
        end - start
    }

    /// Returns the length of the reply.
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

/// After any other error than an oversized frame the connection is gone, and the peer reports the outcome as unknown.
fn send(outbox: &Outbox, replies: BatchReplies) {
    let may_fit = replies.values.iter().map(Reply::bulk_bytes).sum::<usize>() <= DATA_LIMIT;
    let message = PeerMessage::Batch(BatchMessage::Replies(replies));
    if may_fit && connections::push(outbox, &message) != Err(SendError::TooLong) {
        return;
    }
    // Only the last reply of a bundle can be that long.
    if let PeerMessage::Batch(BatchMessage::Replies(mut replies)) = message
        && let Some(last) = replies.values.last_mut()
    {
        *last = reply_too_long();
        let _ = connections::push(outbox, &PeerMessage::Batch(BatchMessage::Replies(replies)));
    }
}
