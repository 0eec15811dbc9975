//! Tracks the bundles that one worker has forwarded to other nodes.
//!
//! A bundle returns to its pipeline exactly once: when all its replies have arrived, or when they no longer can. It is never sent
//! again. Its declined and lost commands become requests, for which the router finds the head (guard G25 in docs/internals/protocol.md).
//!
//! - A bundle of which no byte was written is declined.
//! - A bundle is *lost* under the router's rules: its connection breaks, its head is lost, or it times out. Its outcome is unknown.
//! - A bundle of reads is also given up when the dictionary changes, so that it follows a failover at once.
//! - A single write to a range whose tail is this node may be answered by that replica instead of the head. So it is lost when the
//!   range's chain changes, or when the replica cannot answer (guard G33).

use std::time::Duration;

use keyval_control::dictionary::Dictionary;
use keyval_engine::commands::tally::Lookups;
use keyval_machines::forwarding::{GRACE, TailReply, is_head_lost};
use keyval_machines::store::Config;
use keyval_messages::batch::CommandBatch;
use keyval_messages::client::Reply;
use keyval_messages::forwarding::{BatchReplies, ReplyInfo};
use keyval_messages::ownership::MemberState;
use keyval_resp::Protocol;
use keyval_types::{Instant, NodeId, Version};
use rustc_hash::FxHashMap;

use crate::bundle::{Answer, Bundle, Cost, Loss, OwnTail, ranges_of};
use crate::routes::Peer;

/// How often the driver must call [`Forwarded::check`] while bundles are unanswered.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The capacity to which the table of unanswered bundles shrinks when it is empty.
const RETAINED_BUNDLES: usize = 256;

/// A tail knows a write only by its number. So the id of a bundle that it may answer derives from that number plus this offset, which
/// the count of the other bundles never reaches.
const TAIL_OFFSET: u64 = 1 << 54;

/// The bundles that one worker has forwarded, and that are not fully answered yet. `T` is the address of a pipeline.
#[derive(Debug)]
pub struct Forwarded<T> {
    config: Config,
    last_number: u64,
    /// By id. This node chooses the ids, so the fast hash need not resist collision attacks.
    outstanding: FxHashMap<u64, Outstanding<T>>,
}

#[derive(Debug)]
struct Outstanding<T> {
    to: T,
    /// The forwarded commands. Each one's answer is `Answer::Waiting` until the peer's reply arrives.
    bundle: Bundle,
    unanswered: usize,
    peer: Peer,
    deadline: Instant,
    /// For a bundle of only reads, the dictionary version that routed it. The reads are retried as soon as the version changes.
    routed_by: Option<Version>,
}

/// A bundle that goes back to its pipeline.
#[derive(Debug)]
pub struct Returned<T> {
    /// The address of the pipeline.
    pub to: T,
    /// The bundle, with the replies that have arrived.
    pub bundle: Bundle,
    /// The node that it was forwarded to.
    pub peer: NodeId,
}

impl<T> Returned<T> {
    /// Whether the failure detector should learn that the peer could not be reached.
    pub fn is_peer_unreachable(&self) -> bool {
        matches!(self.bundle.loss, Some(Loss::LinkDown | Loss::Timeout))
    }

    /// Whether the peer's replies made no sense.
    pub fn has_invalid_replies(&self) -> bool {
        self.bundle.loss == Some(Loss::InvalidReplies)
    }
}

/// The worker that sent the batch with this id.
pub fn sender_of(id: u64, workers: usize) -> usize {
    (id % workers as u64) as usize
}

impl<T> Forwarded<T> {
    /// The table for the worker whose store has this configuration.
    pub fn new(config: Config) -> Self {
        Self { config, last_number: 0, outstanding: FxHashMap::default() }
    }

    /// Takes a new value of `client.park`, for the batches that are sent from now on.
    pub fn set_park(&mut self, park: Duration) {
        self.config.park = park;
    }

    /// Whether no bundle is unanswered.
    pub fn is_empty(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Tracks a bundle of the pipeline at `to`, and returns the message to send to the peer. `version` is that of the worker's dictionary.
    pub fn forward(
        &mut self,
        (to, mut bundle): (T, Bundle),
        peer: Peer,
        now: Instant,
        version: Version,
    ) -> CommandBatch {
        self.last_number += 1;
        let id = self.id_of(bundle.own_tail.map_or(self.last_number, |tail| TAIL_OFFSET + tail.number));
        let (settings, contents, commands) = (bundle.settings, bundle.contents, bundle.commands.clone());
        let Bundle { groups, numbering, .. } = bundle;
        bundle.answers.resize_with(contents.count, || (Answer::Waiting, Cost::default()));
        let (deadline, routed_by) = (now + self.config.park + GRACE, (!contents.writes).then_some(version));
        self.outstanding.insert(id, Outstanding { to, bundle, unanswered: contents.count, peer, deadline, routed_by });
        let (database, is_resp3) = (settings.database.number() as u8, settings.protocol == Protocol::Resp3);
        CommandBatch { id, database, is_resp3, counts_lookups: settings.counts_lookups, commands, groups, numbering }
    }

    fn id_of(&self, number: u64) -> u64 {
        number * self.config.workers as u64 + self.config.worker as u64
    }

    /// No byte of the batch with this id was written. This must precede [`Forwarded::on_link_down`] for the same connection.
    pub fn on_not_sent(&mut self, id: u64) -> Option<Returned<T>> {
        let mut unsent = self.outstanding.remove(&id)?;
        unsent.bundle.answers.clear();
        Some(unsent.finish(None))
    }

    /// Takes the replies of one of the peer's workers. Returns the bundle if it has all, or if they are invalid.
    pub fn on_replies(&mut self, from: NodeId, replies: BatchReplies) -> Option<Returned<T>> {
        let id = replies.id;
        let outstanding = self.outstanding.get_mut(&id).filter(|outstanding| outstanding.peer.node == from)?;
        let answered = take_replies(&mut outstanding.bundle, replies);
        outstanding.unanswered -= answered.unwrap_or(0);
        if outstanding.unanswered > 0 && answered.is_some() {
            return None;
        }
        Some(self.outstanding.remove(&id)?.finish(answered.is_none().then_some(Loss::InvalidReplies)))
    }

    /// Takes what a replica of this node has for a write of this worker. Returns the bundle, unless that was given up before.
    pub fn on_tail_reply(&mut self, TailReply { number, reply, .. }: TailReply) -> Option<Returned<T>> {
        let id = (number < TAIL_OFFSET).then(|| self.id_of(TAIL_OFFSET + number))?;
        let mut outstanding = self.outstanding.remove(&id)?;
        let Some(reply) = reply else { return Some(outstanding.finish(Some(Loss::TailSilent))) };
        outstanding.bundle.answers[0].0 = Answer::Value(reply);
        Some(outstanding.finish(None))
    }

    /// Gives up all bundles for a peer whose connection has broken.
    pub fn on_link_down(&mut self, peer: NodeId) -> Vec<Returned<T>> {
        self.give_up(|outstanding| (outstanding.peer.node == peer).then_some(Loss::LinkDown))
    }

    /// Gives up the bundles that have timed out, or whose head is lost. The timeout is suspended while the node transfers a large
    /// value, unless the peer is suspected of having failed.
    pub fn check(&mut self, dictionary: &Dictionary, now: Instant, has_large_transfer: bool) -> Vec<Returned<T>> {
        let lost = self.give_up(|outstanding| outstanding.loss(dictionary, now, has_large_transfer));
        if self.outstanding.is_empty() {
            self.outstanding.shrink_to(RETAINED_BUNDLES);
        }
        lost
    }

    fn give_up(&mut self, loss: impl Fn(&Outstanding<T>) -> Option<Loss>) -> Vec<Returned<T>> {
        let mut lost: Vec<_> = self.outstanding.iter().filter_map(|(id, it)| Some((*id, loss(it)?))).collect();
        // The order of the table must not show.
        lost.sort_unstable_by_key(|(id, _)| *id);
        lost.into_iter().filter_map(|(id, loss)| Some(self.outstanding.remove(&id)?.finish(Some(loss)))).collect()
    }
}

impl<T> Outstanding<T> {
    fn finish(mut self, loss: Option<Loss>) -> Returned<T> {
        self.bundle.loss = loss;
        Returned { to: self.to, bundle: self.bundle, peer: self.peer.node }
    }

    fn loss(&self, dictionary: &Dictionary, now: Instant, has_large_transfer: bool) -> Option<Loss> {
        let Peer { node, incarnation } = self.peer;
        let is_suspect = || dictionary.member(node).is_none_or(|member| member.standing == MemberState::Suspect);
        let locator = dictionary.locator(self.bundle.settings.database);
        let ranges = ranges_of(&self.bundle.commands, locator);
        let has_new_chain = |OwnTail { range, version, .. }| {
            dictionary.chains.get(usize::from(range.0)).is_none_or(|chain| chain.changed > version)
        };
        match () {
            () if is_head_lost(dictionary, (node, incarnation), ranges) => Some(Loss::HeadLost),
            () if now >= self.deadline && (!has_large_transfer || is_suspect()) => Some(Loss::Timeout),
            () if self.routed_by.is_some_and(|version| version != dictionary.version) => Some(Loss::NewDictionary),
            () if self.bundle.own_tail.is_some_and(has_new_chain) => Some(Loss::TailSilent),
            () => None,
        }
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
