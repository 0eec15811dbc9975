//! The sending side of forwarding in batches: the bundles that this worker's sessions have sent to other nodes.
//!
//! A bundle returns to its session exactly once: when all its replies have arrived, or when they no longer can. It is never sent
//! again. The session turns its declined commands into requests, for which the router finds the head (G25).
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

/// How often outstanding bundles are compared with the clock and the dictionary.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The table keeps room for this many bundles while it is empty.
const RETAINED_BUNDLES: usize = 256;

/// What a peer connection reports about forwarded bundles.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum BatchEvent {
    Replies(NodeId, BatchReplies),
    /// No byte of the batch with this id was written. It precedes the `LinkDown` of the same connection.
    NotSent(u64),
    LinkDown(NodeId),
}

/// Asks the store actor to call [`Worker::check_forwarded`] until no bundle is outstanding.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct WatchForwarded;

/// What the session knows of a bundle's commands.
#[derive(Clone, Copy, Debug)]
pub struct Contents {
    pub count: usize,
    /// Whether any of them may write.
    pub writes: bool,
    /// Whether the session may discard the replies to reads and dispatch them again.
    pub may_read_again: bool,
}

/// One worker's outstanding bundles.
#[derive(Default)]
pub(super) struct Forwarded {
    /// Keyed by ids that we choose, so the hash need not resist attacks.
    outstanding: RefCell<FxHashMap<u64, Outstanding>>,
    is_watched: Cell<bool>,
}

struct Outstanding {
    /// Its answers are [`Answer::Waiting`] until they arrive.
    bundle: Bundle,
    unanswered: usize,
    peer: Peer,
    deadline: Instant,
    /// For a bundle without writes: the version of the dictionary that routed it.
    routed_by: Option<Version>,
}

/// Why a bundle is given up.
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
    /// Sends a session's bundle to a peer.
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

    /// Gives up the bundles that are not worth waiting for. Returns whether any are left.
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
    /// The deadline is suspended during a large transfer, unless the peer is suspected.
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

    /// Whether the ranges of all commands have other heads.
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

/// Enters a part of the replies into their bundle, and returns how many commands it covers. None if it is invalid, and nothing changed.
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

/// Whether the lengths divide the bytes into pieces that end like replies, and there is a value for each other reply.
fn is_consistent(replies: &[ReplyInfo], mut encoded: &[u8], values: &[Reply]) -> bool {
    let are_framed = replies.iter().filter(|info| info.length > 0).all(|ReplyInfo { length, .. }| {
        encoded.split_off(..*length as usize).is_some_and(|reply| reply.ends_with(b"\r\n"))
    });
    are_framed && encoded.is_empty() && replies.iter().filter(|info| info.length == 0).count() == values.len()
}

#[cfg(test)]
mod tests;
