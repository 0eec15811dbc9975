//! Receives a batch of raw commands that a peer has forwarded: splits it into one bundle per worker, and encodes their replies.
//!
//! Each worker replies for its own part. Whatever is not a data command for a range that this node heads is declined.

use bytes::{Bytes, BytesMut};
use keyval_control::dictionary::Dictionary;
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::signal::error_text;
use keyval_machines::store::Store;
use keyval_messages::batch::CommandBatch;
use keyval_messages::client::Reply;
use keyval_messages::forwarding::{BatchReplies, MAX_BATCH_COMMANDS, ReplyInfo};
use keyval_messages::write_id::Attempt;
use keyval_resp::{self as resp, Protocol};
use keyval_types::{Database, NodeId};
use smallvec::SmallVec;

use super::{Answer, Bundle, Settings, first_command, ranges_of};
use crate::shards::may_have_regrouped;

/// A longer reply is sent to the peer as a `Reply` value rather than as RESP bytes, so that the peer can write it to its client in
/// chunks.
pub(super) const MAX_ENCODED_BYTES: usize = 16 << 10;

/// Once the replies to one worker's share of a forwarded batch reach this size, its remaining commands are declined.
pub(super) const MAX_REPLY_BYTES: usize = 1 << 20;

/// Which commands of a peer's batch a bundle has.
#[derive(Debug)]
pub(super) struct PeerPart {
    id: u64,
    /// The node that has sent the batch.
    pub from: NodeId,
    /// The position of each command in the peer's batch. Empty if the batch was not split.
    pub positions: Bytes,
    pub is_left_to_tail: bool,
}

/// A peer's batch of commands split by worker: each worker's number with its share.
pub type PeerBundles = SmallVec<[(usize, Bundle); 1]>;

/// Splits a peer's batch of commands among the workers. If it is invalid, returns the reply that none of them has run. `store`, which
/// is that of any worker, finds their ranges. If one worker has all shards, the commands are not parsed here, so an invalid one is
/// declined when it is reached.
pub fn divide(
    from: NodeId,
    batch: &CommandBatch,
    workers: usize,
    store: Option<&Store>,
) -> Result<PeerBundles, BatchReplies> {
    let declined = || BatchReplies { id: batch.id, ..BatchReplies::default() };
    if batch.numbering.is_some_and(|numbering| numbering.first.attempt != Attempt::First) {
        return Err(declined());
    }
    let protocol = if batch.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
    let database = Database::new(batch.database.into()).ok_or_else(declined)?;
    let settings =
        Settings { protocol, replica_reads: false, database, spans_shards: true, counts_lookups: batch.counts_lookups };
    let bundle = |commands: Bytes, positions| {
        let part = PeerPart { id: batch.id, from, positions, is_left_to_tail: false };
        Bundle { peer: Some(part), numbering: batch.numbering, groups: batch.groups, ..Bundle::new(settings, commands) }
    };
    let dictionary = store.and_then(|store| store.dictionary());
    if dictionary.map_or(workers, |known| known.workers_with_shards(workers)) == 1 {
        return Ok([(0, bundle(batch.commands.clone(), Bytes::new()))].into());
    }
    let commands = &batch.commands;
    let locator = store.and_then(|store| store.locator_for(database, true)).filter(|_| !commands.is_empty());
    if let Some(worker) =
        locator.zip(dictionary).and_then(|(locator, known)| only_worker(commands, locator, known, workers))
    {
        return Ok([(worker, bundle(commands.clone(), Bytes::new()))].into());
    }
    let parts = locator
        .zip(dictionary)
        .and_then(|(locator, dictionary)| sort_by_worker(commands, locator, dictionary, workers));
    let parts = parts.ok_or_else(declined)?.into_iter().enumerate().filter(|(_, (commands, _))| !commands.is_empty());
    let bundles: PeerBundles =
        parts.map(|(worker, (commands, positions))| (worker, bundle(commands.freeze(), positions.into()))).collect();
    let may_part_shard = bundles.len() > 1 && store.is_some_and(|store| may_have_other_shards(batch, database, store));
    if may_part_shard { Err(declined()) } else { Ok(bundles) }
}

/// Whether the sender of a batch with writes may have taken some of its ranges for one shard, which
/// they are not here. It relies on one worker to keep their commands in order.
fn may_have_other_shards(batch: &CommandBatch, database: Database, store: &Store) -> bool {
    let Some((numbering, dictionary)) = batch.numbering.zip(store.dictionary()) else { return false };
    let routed_by = numbering.first.version;
    if routed_by == dictionary.version {
        return false;
    }
    let is_regrouped = |range| may_have_regrouped(dictionary, range, routed_by);
    routed_by > dictionary.version || ranges_of(&batch.commands, dictionary.locator(database)).any(is_regrouped)
}

/// The worker of all commands. `None` if they have several, or if any of them needs the router.
fn only_worker(mut input: &[u8], locator: Locator<'_>, dictionary: &Dictionary, workers: usize) -> Option<usize> {
    let mut only = None;
    while !input.is_empty() {
        let (range, length) = first_command(input, locator)?;
        let worker = dictionary.worker_of(range, workers);
        if *only.get_or_insert(worker) != worker {
            return None;
        }
        input = &input[length..];
    }
    only
}

/// Each worker's commands, with their positions in `input`. `None` if there are too many, or if any of them needs the router.
fn sort_by_worker(
    mut input: &[u8],
    locator: Locator<'_>,
    dictionary: &Dictionary,
    workers: usize,
) -> Option<Vec<(BytesMut, Vec<u8>)>> {
    let (mut parts, mut positions) = (vec![(BytesMut::new(), Vec::new()); workers], 0..MAX_BATCH_COMMANDS);
    while !input.is_empty() {
        let (range, length) = first_command(input, locator)?;
        let (commands, part_positions) = &mut parts[dictionary.worker_of(range, workers)];
        part_positions.push(u8::try_from(positions.next()?).ok()?);
        commands.extend_from_slice(&input[..length]);
        input = &input[length..];
    }
    Some(parts)
}

impl Bundle {
    /// The message with the replies, for a bundle from [`divide`]. None of them may still be waiting for replication.
    pub fn take_replies(&mut self) -> BatchReplies {
        let protocol = self.settings.protocol;
        let PeerPart { id, positions, .. } = self.peer.take().expect("a peer has sent the bundle");
        let mut replies = Vec::with_capacity(self.answers.len());
        let mut values = Vec::new();
        let mut output = Interleaved { original: std::mem::take(&mut self.encoded), taken: 0, merged: BytesMut::new() };
        for (answer, cost) in self.answers.drain(..) {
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
        self.encoded = output.finish();
        BatchReplies { id, positions, replies, encoded: self.encoded.split().freeze(), values }
    }
}

fn is_relayed_as_bytes(reply: &Reply) -> bool {
    error_text(reply).is_none() && reply.bulk_bytes().max(reply.footprint()) <= MAX_ENCODED_BYTES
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

    fn finish(self) -> BytesMut {
        if self.merged.is_empty() { self.original } else { self.merged }
    }
}
