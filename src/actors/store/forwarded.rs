//! Tracks the bundles (batches of raw commands) that this worker's sessions have forwarded to other nodes.
//!
//! A bundle returns to its session exactly once: when all its replies have arrived, or when they no longer can. It is never sent
//! again. The session turns its declined commands into requests, for which the router finds the head (guard G25 in docs/protocol.md).
//!
//! - A bundle of which no byte was written is declined.
//! - A bundle is *lost* if its connection breaks, its peer is declared dead or is suspected and replaced, or it times out. Its
//!   outcome is unknown.
//! - A bundle of reads is also given up when the dictionary changes, so that it follows a failover at once.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use actix::Message;
use keyval_engine::commands::KeyMap;
use keyval_engine::commands::tally::Lookups;
use keyval_engine::resp::Protocol;
use keyval_machines::dictionary::Dictionary;
use keyval_machines::forwarding::{GRACE, head_lost, link_broke, unanswered};
use keyval_machines::heartbeat;
use keyval_messages::client::Reply;
use keyval_messages::forwarding::{BatchMessage, BatchReplies, CommandBatch, ReplyInfo};
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::ownership::MemberState;
use keyval_messages::peer::PeerMessage;
use keyval_types::{Instant, NodeId, Version};
use rustc_hash::FxHashMap;

use crate::actors::runtime::mailbox::{deliver, offer};
use crate::actors::store::bundle::{Answer, Bundle, Cost, Loss};
use crate::actors::store::peer_bundles::first_command;
use crate::actors::store::routes::Peer;
use crate::actors::store::worker::Worker;

/// How often unanswered forwarded commands are checked for a timeout or a failover.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The capacity to which the table of unanswered forwarded batches shrinks when it is empty.
const RETAINED_BUNDLES: usize = 256;

/// What a peer connection reports about batches of commands that were forwarded over it.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum BatchEvent {
    Replies(NodeId, BatchReplies),
    /// No byte of the batch with this id was written. It precedes the `LinkDown` of the same connection.
    NotSent(u64),
    LinkDown(NodeId),
}

/// Asks the store actor to check the forwarded commands for timeouts and failovers periodically, until all are answered.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct WatchForwarded;

/// What the sending session knows about a batch of commands that it forwards to another node.
#[derive(Clone, Copy, Debug)]
pub struct Contents {
    pub count: usize,
    /// Whether any of the commands may write.
    pub writes: bool,
    /// Whether the session may discard the replies to reads and run them again. The peer then leaves hits and misses for it to count.
    pub may_read_again: bool,
}

/// The batches of commands that one worker has forwarded to other nodes, and that are not fully answered yet.
#[derive(Default)]
pub(super) struct Forwarded {
    /// The unanswered batches by id. This node chooses the ids, so the fast hash need not resist collision attacks.
    outstanding: RefCell<FxHashMap<u64, Outstanding>>,
    is_watched: Cell<bool>,
}

struct Outstanding {
    /// The forwarded commands. Each one's answer is `Answer::Waiting` until the peer's reply arrives.
    bundle: Bundle,
    unanswered: usize,
    peer: Peer,
    deadline: Instant,
    /// For a batch of only reads, the dictionary version that routed it. The reads are retried as soon as the version changes.
    routed_by: Option<Version>,
}

/// Why a worker stops waiting for the replies to commands that it forwarded to a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    LinkDown,
    PeerDead,
    NewDictionary,
    Timeout,
    InvalidReplies,
}

/// The worker that sent the batch with this id.
pub fn sender_of(id: u64, workers: usize) -> usize {
    (id % workers as u64) as usize
}

impl Worker {
    /// Sends a session's raw commands to a peer, and tracks them until they are answered. If they cannot be sent, they return declined.
    pub fn forward(&self, mut bundle: Bundle, peer: Peer, contents: Contents, now: Instant) {
        let Contents { count, writes, may_read_again: counts_lookups } = contents;
        let id = self.waiting.next_ticket() * self.node.workers as u64 + self.number as u64;
        let (database, is_resp3) = (bundle.client.database.number() as u8, bundle.client.protocol == Protocol::Resp3);
        let batch = CommandBatch { id, database, is_resp3, counts_lookups, commands: bundle.commands.clone() };
        if self.node.connections.send(peer.node, PeerMessage::Batch(BatchMessage::Commands(batch))).is_err() {
            return bundle.send_back(&self.node);
        }
        bundle.answers.resize_with(count, || (Answer::Waiting, Cost::default()));
        let deadline = now + self.node.settings.client.park + GRACE;
        let routed_by = (!writes).then(|| self.store().version());
        let outstanding = Outstanding { bundle, unanswered: count, peer, deadline, routed_by };
        self.forwarded.outstanding.borrow_mut().insert(id, outstanding);
        if !self.forwarded.is_watched.replace(true) {
            deliver(&self.stores[self.number], WatchForwarded);
        }
    }

    pub fn on_batch_event(&self, event: BatchEvent) {
        match event {
            BatchEvent::Replies(from, replies) => self.on_replies(from, replies),
            BatchEvent::NotSent(id) => {
                let Some(mut unsent) = self.forwarded.outstanding.borrow_mut().remove(&id) else { return };
                unsent.bundle.answers.clear();
                unsent.bundle.send_back(&self.node);
            }
            BatchEvent::LinkDown(peer) => self.give_up(|it| (it.peer.node == peer).then_some(Cause::LinkDown)),
        }
    }

    fn on_replies(&self, from: NodeId, replies: BatchReplies) {
        let (mut all, id) = (self.forwarded.outstanding.borrow_mut(), replies.id);
        let Some(outstanding) = all.get_mut(&id).filter(|outstanding| outstanding.peer.node == from) else { return };
        let answered = take_replies(&mut outstanding.bundle, replies);
        outstanding.unanswered -= answered.unwrap_or(0);
        if outstanding.unanswered > 0 && answered.is_some() {
            return;
        }
        let outstanding = all.remove(&id).expect("it was just found");
        if answered.is_some() {
            return outstanding.bundle.send_back(&self.node);
        }
        tracing::warn!(peer = %self.node.name_of(from), "received invalid replies to forwarded commands");
        self.lose(outstanding, Cause::InvalidReplies);
    }

    /// Stops waiting for forwarded commands that have timed out, or whose peer or route is gone. Returns whether any still wait.
    pub(super) fn check_forwarded(&self) -> bool {
        let (now, dictionary) = (self.node.now().instant, self.store().dictionary().cloned());
        if let Some(dictionary) = dictionary {
            let has_large_transfer = self.node.has_large_transfer();
            self.give_up(|outstanding| outstanding.cause_to_give_up(&dictionary, now, has_large_transfer));
        }
        let mut outstanding = self.forwarded.outstanding.borrow_mut();
        if outstanding.is_empty() {
            outstanding.shrink_to(RETAINED_BUNDLES);
        }
        self.forwarded.is_watched.set(!outstanding.is_empty());
        !outstanding.is_empty()
    }

    fn give_up(&self, cause: impl Fn(&Outstanding) -> Option<Cause>) {
        let (mut all, mut unreachable) = (self.forwarded.outstanding.borrow_mut(), Vec::new());
        for (_, outstanding) in all.extract_if(|_, outstanding| cause(outstanding).is_some()) {
            let (cause, peer) = (cause(&outstanding).expect("it was just found"), outstanding.peer.node);
            if matches!(cause, Cause::LinkDown | Cause::Timeout) && !unreachable.contains(&peer) {
                unreachable.push(peer);
                offer(&self.node.actors().heartbeat, heartbeat::Input::Unreachable(peer, FailureReason::Unreachable));
            }
            self.lose(outstanding, cause);
        }
    }

    fn lose(&self, Outstanding { mut bundle, peer, .. }: Outstanding, cause: Cause) {
        let name = self.node.name_of(peer.node);
        let uncertain = match cause {
            Cause::LinkDown | Cause::InvalidReplies => link_broke(&name),
            Cause::PeerDead => head_lost(&name),
            Cause::NewDictionary | Cause::Timeout => unanswered(&name),
        };
        bundle.loss = Some(Box::new(Loss { uncertain, may_resend_reads: cause != Cause::Timeout }));
        bundle.send_back(&self.node);
    }
}

impl Outstanding {
    /// Why to stop waiting for the peer's replies, if at all. The timeout is suspended while a large value is in transit, unless the
    /// peer is suspected of having failed.
    fn cause_to_give_up(&self, dictionary: &Dictionary, now: Instant, has_large_transfer: bool) -> Option<Cause> {
        let Peer { node, incarnation } = self.peer;
        let is_suspect = || dictionary.member(node).is_none_or(|member| member.standing == MemberState::Suspect);
        match () {
            () if dictionary.is_dead(node, incarnation) => Some(Cause::PeerDead),
            () if is_suspect() && self.is_peer_replaced(dictionary) => Some(Cause::PeerDead),
            () if now >= self.deadline && (!has_large_transfer || is_suspect()) => Some(Cause::Timeout),
            () if self.routed_by.is_some_and(|version| version != dictionary.version) => Some(Cause::NewDictionary),
            () => None,
        }
    }

    /// Whether every forwarded command's range now has a head other than the peer that it was sent to.
    fn is_peer_replaced(&self, dictionary: &Dictionary) -> bool {
        let map =
            KeyMap::of_database(self.bundle.client.database, dictionary.sharded_ranges(), dictionary.settings.pin_zero);
        let mut commands = &self.bundle.commands[..];
        while let Some((range, length)) = first_command(commands, map) {
            let head = dictionary.chains.get(usize::from(range.0)).and_then(|chain| chain.head());
            if head.is_none_or(|head| head.node == self.peer.node) {
                return false;
            }
            commands = &commands[length..];
        }
        true
    }
}

/// Stores one part of a peer's replies in the bundle, and returns how many commands it covers. Returns `None`, and changes nothing,
/// if the part is invalid.
fn take_replies(bundle: &mut Bundle, part: BatchReplies) -> Option<usize> {
    let BatchReplies { positions, replies, encoded, values, .. } = part;
    let count = if positions.is_empty() { bundle.answers.len() } else { positions.len() };
    let position = |index: usize| positions.get(index).map_or(index, |position| usize::from(*position));
    let is_open = |index| matches!(bundle.answers.get(position(index)), Some((Answer::Waiting, _)));
    let are_open = positions.is_sorted_by(|one, next| one < next) && (0..count).all(is_open);
    if !are_open || replies.len() > count || !is_consistent(&replies, &encoded, &values) {
        return None;
    }
    let (mut end, mut values) = (bundle.encoded.len(), values.into_iter());
    bundle.encoded.extend_from_slice(&encoded);
    for index in 0..count {
        let Some(&ReplyInfo { length, nanos, lookups: (hits, misses) }) = replies.get(index) else {
            bundle.answers[position(index)].0 = Answer::Declined;
            continue;
        };
        end += length as usize;
        let answer = match length {
            0 => Answer::Value(values.next().expect("they were counted")),
            _ => Answer::Encoded(end - length as usize..end),
        };
        bundle.answers[position(index)] = (answer, Cost { nanos, lookups: Lookups { hits, misses } });
    }
    Some(count)
}

/// Validates a peer's replies: the nonzero lengths must split `encoded` into pieces that end in CRLF, and each zero length must have
/// an entry in `values`.
fn is_consistent(replies: &[ReplyInfo], mut encoded: &[u8], values: &[Reply]) -> bool {
    let are_framed = replies.iter().filter(|info| info.length > 0).all(|ReplyInfo { length, .. }| {
        encoded.split_off(..*length as usize).is_some_and(|reply| reply.ends_with(b"\r\n"))
    });
    are_framed && encoded.is_empty() && replies.iter().filter(|info| info.length == 0).count() == values.len()
}

#[cfg(test)]
mod tests;
