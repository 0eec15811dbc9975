//! The first send of a client's command: as raw bytes, in one message with the commands that other
//! connections have for the same shard. The router's main module describes the whole protocol.

mod commands;
mod retry;

use std::time::Duration;

use bytes::BytesMut;
use keyval_engine::commands::errors;
use keyval_engine::commands::signal::is_uncertain;
use keyval_faults::planted::{self, Bug};
use keyval_messages::batch::{BatchReplies, MAX_BATCH_COMMANDS, ReplyInfo};
use keyval_messages::batch::{CommandBatch, Numbering, Positions};
use keyval_messages::client::Reply;
use keyval_resp::Protocol;
use keyval_types::{Instant, NodeId, ShardId, Version};
use smallvec::{SmallVec, smallvec};

pub use commands::{RawCommand, RawCommands, RawReply};
pub(super) use retry::Retried;

use super::state::{Destination, Sent};
use super::{Action, Effect, MAX_MESSAGE_BYTES, Router, refusals};
pub use commands::ClientOptions;
use keyval_replication::exactly_once::{Attempt, WriteId, needs_numbers};

/// A store that declines a command declines the rest of the message too. So that the other
/// connections rarely pay for that, each gets messages of its own for this long afterwards.
const UNSHARED_AFTER_DECLINE: Duration = Duration::from_millis(500);

/// The commands of consecutive messages are cut from blocks of at least this size.
const BLOCK_BYTES: usize = 16 << 10;

/// The commands of several connections.
pub type RawLists = SmallVec<[Box<RawCommands>; 2]>;

/// The router's inputs about raw commands.
#[derive(Clone, Debug)]
pub enum RawInput {
    /// The commands that sessions have started since the last such input. A session submits at
    /// most one list for a shard, until that has come back as [`RawEffect::Answered`].
    Submit(RawLists),
    /// The replies to a message, from a peer or else from a store of this node.
    Replies(Option<NodeId>, BatchReplies),
    /// The worker's own connection to a node broke. It carries raw commands, but no requests.
    LinkDown(NodeId),
}

/// The router's effects about raw commands.
#[derive(Clone, Debug, PartialEq)]
pub enum RawEffect {
    /// Send commands to another node. A node with several routers makes the id unique across them.
    Send(NodeId, CommandBatch),
    /// Run commands on the store of this node that has the shard.
    Execute(ShardId, ClientOptions, CommandBatch),
    /// Return a list to its session. Every command in it has its reply.
    Answered(Box<RawCommands>),
    /// Log that a node's replies made no sense.
    InvalidReplies(NodeId),
}

/// The router's state for raw commands, apart from the messages in `Router::sent`.
#[derive(Debug, Default)]
pub(super) struct RawState {
    block: BytesMut,
    /// The lists whose next commands become requests at the end of this step.
    #[expect(clippy::vec_box, reason = "the boxes travel between sessions and the router")]
    pub to_retry: Vec<Box<RawCommands>>,
}

/// A message of raw commands that awaits its replies.
#[derive(Debug)]
pub(super) struct RawMessage {
    /// The connections' commands. There is at least one list, and all have the same `sharing_key`.
    lists: RawLists,
    /// Present if the message has writes, and the mesh numbers them.
    numbering: Option<Numbering>,
    hold: Option<u64>,
}

impl RawMessage {
    pub fn shard(&self) -> ShardId {
        self.lists[0].shard
    }

    fn commands(&self) -> usize {
        self.lists.iter().map(|list| list.commands.len()).sum()
    }

    fn is_pop_at(&self, position: usize) -> bool {
        self.lists.iter().flat_map(|list| &list.commands).nth(position).is_some_and(RawCommand::is_pop)
    }
}

/// Lists share a message only if this is the same. Reads travel apart from other connections'
/// writes, because the replies to a message wait until its writes are replicated.
fn sharing_key(list: &RawCommands) -> (ShardId, bool, bool, ClientOptions, Version) {
    (list.shard, list.writes, list.were_direct, list.client, list.dictionary.version)
}

impl Router {
    pub(super) fn on_raw(&mut self, now: Instant, input: RawInput, effects: &mut Vec<Effect>) {
        match input {
            RawInput::Submit(lists) => self.on_raw_submit(now, lists, effects),
            RawInput::Replies(peer, replies) => self.on_raw_replies(now, peer, replies, effects),
            RawInput::LinkDown(peer) => self.abandon_link(now, peer, |sent| sent.raw.is_some(), effects),
        }
    }

    fn on_raw_submit(&mut self, now: Instant, mut lists: RawLists, effects: &mut Vec<Effect>) {
        lists.sort_by_key(|list| sharing_key(list));
        let mut lists = lists.into_iter().peekable();
        while let Some(mut first) = lists.next() {
            assert!(!first.commands.is_empty(), "a session submits no empty list");
            let Some(to) = self.raw_destination(now, &first) else {
                if first.were_direct && now >= first.since + self.config.park {
                    first.give_up(&errors::uncertain());
                }
                self.raw.to_retry.push(first);
                continue;
            };
            let is_shared = self.range_state(first.shard.first_range()).unshared_until <= now;
            let key = sharing_key(&first);
            let mut commands = first.commands.len();
            let mut bytes = first.bytes.len();
            let mut together: RawLists = smallvec![first];
            while let Some(next) = lists.next_if(|next| {
                let has_room = commands + next.commands.len() <= MAX_BATCH_COMMANDS
                    && bytes + next.bytes.len() <= MAX_MESSAGE_BYTES;
                is_shared && has_room && sharing_key(next) == key
            }) {
                commands += next.commands.len();
                bytes += next.bytes.len();
                together.push(next);
            }
            self.send_raw(now, to, together, bytes, effects);
        }
    }

    /// Where a list can be sent as it is. None if its commands must become requests.
    fn raw_destination(&mut self, now: Instant, list: &RawCommands) -> Option<Destination> {
        // Under another dictionary, the commands may no longer be in one shard.
        if list.were_direct || self.dictionary()?.version != list.dictionary.version {
            return None;
        }
        if list.client.replica_reads && !list.writes && self.is_read_here(list.shard.first_range()) {
            return Some(Destination::Here);
        }
        match self.decide(now, list.shard.first_range()) {
            Action::Send(to) => Some(to),
            Action::Park(_) => None,
        }
    }

    fn send_raw(&mut self, now: Instant, to: Destination, lists: RawLists, bytes: usize, effects: &mut Vec<Effect>) {
        self.last_message += 1;
        let id = self.last_message;
        let mut message = RawMessage { lists, numbering: None, hold: None };
        let RawCommands { shard, client, writes, ref dictionary, .. } = *message.lists[0];
        let groups = if writes { dictionary.groups().version() } else { 0 };
        if writes && needs_numbers(dictionary) {
            self.number_raw(to, &mut message);
        }
        let block = &mut self.raw.block;
        if !block.try_reclaim(bytes) {
            *block = BytesMut::with_capacity(bytes.max(BLOCK_BYTES));
        }
        message.lists.iter().for_each(|list| block.extend_from_slice(&list.bytes));
        let batch = CommandBatch {
            id,
            database: client.database.number() as u8,
            is_resp3: client.protocol == Protocol::Resp3,
            counts_lookups: false,
            commands: block.split().freeze(),
            groups,
            numbering: message.numbering,
        };
        effects.push(Effect::Raw(match to {
            Destination::Here => {
                let replica_reads = client.replica_reads && !writes;
                RawEffect::Execute(shard, ClientOptions { replica_reads, ..client }, batch)
            }
            Destination::There(node, _) => RawEffect::Send(node, batch),
        }));
        self.sent.insert(id, Sent { to, at: now, slots: Vec::new(), outstanding: 0, raw: Some(message) });
    }

    /// Gives each position of a message with writes a number (guard G28 in docs/internals/protocol.md).
    fn number_raw(&mut self, to: Destination, message: &mut RawMessage) {
        let count = message.commands();
        let dictionary = &message.lists[0].dictionary;
        message.hold = (!planted::is(Bug::LowWaterEarly)).then(|| self.numbers.hold());
        let low_water = self.numbers.low_water();
        let number = self.numbers.take(count as u64);
        let first =
            WriteId { sender: self.sender, number, low_water, version: dictionary.version, attempt: Attempt::First };

        let is_remote = to != Destination::Here;
        // A reply from this node's own store is never lost, so no read is repeated there.
        let numbers_reads = is_remote && !planted::is(Bug::ReadNotNumbered);
        let reads = if numbers_reads { reads_before_writes(&message.lists) } else { Positions::default() };
        message.numbering = Some(Numbering { first, is_from_tail: false, reads });
    }

    fn on_raw_replies(&mut self, now: Instant, peer: Option<NodeId>, replies: BatchReplies, effects: &mut Vec<Effect>) {
        let is_awaited = |sent: &Sent| sent.raw.is_some() && sent.to.node() == peer;
        if !self.sent.get(&replies.id).is_some_and(is_awaited) {
            return;
        }
        let Sent { at, raw, .. } = self.sent.remove(&replies.id).expect("the entry was just looked up");
        let message = raw.expect("the message has raw commands");
        let count = message.commands();
        if !replies.positions.is_empty() || !is_consistent(&replies, count) {
            let peer = peer.expect("this node's own replies are valid");
            effects.push(Effect::Raw(RawEffect::InvalidReplies(peer)));
            return self.on_raw_lost(now, at, message, &refusals::link_broke(&self.name(peer)), effects);
        }
        // A connection whose pop was declined backs off by itself.
        if replies.replies.len() < count && !message.is_pop_at(replies.replies.len()) {
            self.range_state(message.shard().first_range()).unshared_until = now + UNSHARED_AFTER_DECLINE;
        }

        let BatchReplies { replies, encoded, values, .. } = replies;
        let may_resend = now < at + self.config.park;
        let mut replies = replies.into_iter();
        let mut values = values.into_iter();
        let mut end = 0;
        self.end_raw(message, effects, |command, number| {
            let Some(ReplyInfo { length, nanos, .. }) = replies.next() else { return };
            command.nanos = nanos;
            if length > 0 {
                end += length as usize;
                command.reply = Some(RawReply::Encoded(encoded.slice(end - length as usize..end)));
                return;
            }
            let reply = values.next().expect("the values were counted");
            // The head has run the write, but has lost the shard or timed out before all replicas had it.
            if command.writes && is_uncertain(&reply) && may_resend && number.is_some() {
                command.number = number;
            } else {
                command.answer(reply);
            }
        });
    }

    /// Whether a message to another node is not worth waiting for under the current dictionary. If the
    /// shard's chain has changed, reads should follow it at once.
    /// Numbered writes follow a new head, because the link to the old one may be the reason for it.
    pub(super) fn is_outdated(&self, message: &RawMessage, to: NodeId) -> bool {
        let list = &message.lists[0];
        let chain = self.chain(list.shard.first_range());
        let has_changed = chain.is_none_or(|chain| chain.changed > list.dictionary.version);
        let has_new_head = chain.and_then(|chain| chain.head()).is_some_and(|head| head.node != to);
        let is_resent = message.numbering.is_some() && has_new_head;
        has_changed && (!list.writes || is_resent)
    }

    /// Handles a message whose replies will never come. Its writes get `error`, unless they can be resent.
    pub(super) fn on_raw_lost(
        &mut self,
        now: Instant,
        sent_at: Instant,
        mut message: RawMessage,
        error: &Reply,
        effects: &mut Vec<Effect>,
    ) {
        let is_repeatable = message.numbering.is_some() || !message.lists[0].writes;
        if is_repeatable && now < sent_at + self.config.park {
            return self.end_raw(message, effects, |command, number| command.number = number);
        }
        message.lists.iter_mut().for_each(|list| list.give_up(error));
        self.end_raw(message, effects, |_, _| {});
    }

    /// Ends a message. `settle` gets each command with its number, and stores its reply, or else the
    /// number if the command is in doubt. A list that is not answered completely is retried.
    pub(super) fn end_raw(
        &mut self,
        RawMessage { lists, numbering, hold }: RawMessage,
        effects: &mut Vec<Effect>,
        mut settle: impl FnMut(&mut RawCommand, Option<u64>),
    ) {
        let mut positions = 0..=u8::MAX;
        for mut list in lists {
            for command in &mut list.commands {
                let position = positions.next().expect("a message has at most 256 commands");
                let id = numbering.as_ref().and_then(|numbering| numbering.id_at(position, command.writes));
                settle(command, id.map(|id| id.number));
            }
            if list.unanswered().next().is_none() {
                effects.push(Effect::Raw(RawEffect::Answered(list)));
                continue;
            }
            if let Some(first_in_doubt) = list.commands.iter().find_map(|command| command.number) {
                list.first_id = numbering.map(|numbering| numbering.first);
                list.hold = hold.map(|_| self.numbers.hold_issued(first_in_doubt));
            }
            self.raw.to_retry.push(list);
        }
        if let Some(hold) = hold {
            self.numbers.release(hold);
        }
    }

    /// Iterates over all lists of raw commands that the router holds.
    fn raw_lists(&self) -> impl Iterator<Item = &RawCommands> {
        let sent = self.sent.values().filter_map(|sent| sent.raw.as_ref()).flat_map(|message| &message.lists);
        let retried = self.batches.values().filter_map(|batch| Some(&batch.retried.as_ref()?.list));
        sent.chain(retried).chain(&self.raw.to_retry).map(Box::as_ref)
    }
}

/// The positions of the reads that a write of their connection follows. Repeated, they could see it.
fn reads_before_writes(lists: &[Box<RawCommands>]) -> Positions {
    let mut reads = Positions::default();
    let mut start = 0;
    for list in lists {
        let last_write = list.commands.iter().rposition(|command| command.writes).unwrap_or(0);
        for (index, command) in list.commands[..last_write].iter().enumerate() {
            if !command.writes {
                reads.insert((start + index) as u8);
            }
        }
        start += list.commands.len();
    }
    reads
}

/// Validates the replies to `count` commands. The nonzero lengths must cut the encoded replies into
/// pieces that end in CRLF, and each zero length must have its value.
fn is_consistent(BatchReplies { replies, encoded, values, .. }: &BatchReplies, count: usize) -> bool {
    let mut rest = &encoded[..];
    let are_framed = replies.iter().filter(|info| info.length > 0).all(|ReplyInfo { length, .. }| {
        rest.split_off(..*length as usize).is_some_and(|reply| reply.ends_with(b"\r\n"))
    });
    let value_count = replies.iter().filter(|info| info.length == 0).count();
    replies.len() <= count && are_framed && rest.is_empty() && value_count == values.len()
}
