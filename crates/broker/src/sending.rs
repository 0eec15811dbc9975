//! Sends what arises at this node to the nodes with listeners, and keeps the messages for each until it has confirmed them.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_messages::node::BrokerMessage;
use keyval_messages::pubsub::{Addressee, Announcement, Interest, LogId, Publication, Topic, WritePosition};
use keyval_types::{Incarnation, Instant, NodeId, Sequence};

use super::backlog::{Backlog, Frame, MAX_BACKLOG_BYTES, Subscription};
use super::{Broker, Effect, MESSAGES, Scope};

/// Announcements for the same peer are batched into frames of up to this size. The messages of one write stay together.
const MAX_FRAME_BYTES: usize = 256 << 10;

/// A peer that returns later is not sent its messages, which would also reach the clients that have subscribed meanwhile.
const MAX_ABSENCE: Duration = Duration::from_secs(30);

/// The process of another node, while it may be running.
#[derive(Debug)]
struct Recipient {
    incarnation: Incarnation,
    backlog: Backlog,
    absent_since: Option<Instant>,
    /// The value of [`Sending::writes`] when its subscriptions were last known to be current.
    writes_when_heard: u64,
    /// For each log: the last write whose messages the replicas do not keep for it. It must learn of
    /// the writes up to there even if none of their messages match, or the next head would report a loss.
    unkept: BTreeMap<LogId, Sequence>,
}

impl Recipient {
    fn new(incarnation: Incarnation, writes: u64, now: Instant) -> Self {
        Self {
            incarnation,
            backlog: Backlog::default(),
            absent_since: Some(now),
            writes_when_heard: writes,
            unkept: BTreeMap::new(),
        }
    }

    fn must_learn_of(&mut self, write: WritePosition) -> bool {
        let Some(last) = self.unkept.get(&write.log).copied() else { return false };
        if last <= write.sequence {
            self.unkept.remove(&write.log);
        }
        true
    }
}

#[derive(Debug, Default)]
pub(super) struct Sending {
    recipients: BTreeMap<NodeId, Recipient>,
    last_frame: u64,
    /// The number of writes whose messages this node has announced.
    writes: u64,
}

impl Sending {
    /// Returns whether messages are kept for the peer.
    pub fn on_disconnected(&mut self, now: Instant, peer: NodeId) -> bool {
        let Some(recipient) = self.recipients.get_mut(&peer) else { return false };
        recipient.absent_since.get_or_insert(now);
        true
    }

    pub fn on_heard(&mut self, peer: NodeId) {
        if let Some(recipient) = self.recipients.get_mut(&peer) {
            recipient.writes_when_heard = self.writes;
        }
    }

    pub fn on_receipt(&mut self, (peer, incarnation): (NodeId, Incarnation), number: u64) {
        if let Some(recipient) = self.recipients.get_mut(&peer).filter(|it| it.incarnation == incarnation) {
            recipient.backlog.on_receipt(number);
        }
    }

    fn next_frame(&mut self) -> u64 {
        self.last_frame += 1;
        self.last_frame
    }
}

/// The frames for each peer, each with its size.
#[derive(Default)]
struct Frames(BTreeMap<NodeId, Vec<(usize, Vec<Announcement>)>>);

impl Frames {
    fn add(&mut self, peer: NodeId, announcement: Announcement) {
        let frames = self.0.entry(peer).or_default();
        let added = announcement.bytes();
        match frames.last_mut() {
            Some((bytes, frame)) if *bytes + added <= MAX_FRAME_BYTES => {
                *bytes += added;
                frame.push(announcement);
            }
            _ => frames.push((added, vec![announcement])),
        }
    }

    fn into_iter(self) -> impl Iterator<Item = (NodeId, Vec<Announcement>)> {
        self.0.into_iter().flat_map(|(peer, frames)| frames.into_iter().map(move |(_, frame)| (peer, frame)))
    }
}

impl Broker {
    /// Sends a message to its subscribers on all nodes. Returns their number.
    pub fn publish(&mut self, publication: Publication, effects: &mut Vec<Effect>) -> usize {
        let mut count = 0;
        let mut peers = Vec::new();
        for (pattern, listeners) in self.subscribers(publication.is_sharded, &publication.channel) {
            count += self.count(listeners, Scope::Mesh);
            peers.extend(listeners.nodes.keys());
            self.push_message(&publication, pattern, listeners, effects);
        }
        peers.sort_unstable();
        peers.dedup();
        for peer in peers {
            self.send_messages(peer, vec![Announcement::Published(publication.clone())], effects);
        }
        count
    }

    /// Sends the messages and invalidations of this node's replicated writes to the listening clients on all nodes. A message
    /// never overtakes an invalidation.
    pub fn announce(&mut self, announcements: &[Announcement], effects: &mut Vec<Effect>) {
        let mut invalidations = Frames::default();
        let mut messages = Frames::default();
        for announcement in announcements {
            self.deliver(announcement, effects);
            match announcement {
                Announcement::Published(message) => {
                    let peers = self.messages_by_node(std::slice::from_ref(message)).into_keys();
                    peers.filter(|peer| *peer != self.me).for_each(|peer| messages.add(peer, announcement.clone()));
                }
                Announcement::Written(write, written) => self.add_write(*write, written, &mut messages),
                Announcement::Repeated(to, repeated) if *to == (self.me, self.incarnation) => {
                    self.deliver(repeated, effects);
                }
                Announcement::Repeated((peer, incarnation), repeated) => {
                    if self.sending.recipients.get(peer).is_some_and(|it| it.incarnation == *incarnation) {
                        self.sending.writes += 1;
                        messages.add(*peer, Announcement::clone(repeated));
                    }
                }
                _ => {
                    let peers = self.interested_nodes(announcement);
                    peers.into_iter().for_each(|peer| invalidations.add(peer, announcement.clone()));
                }
            }
        }
        effects.extend(
            invalidations.into_iter().map(|(peer, frame)| Effect::Respond(peer, BrokerMessage::Announce(frame))),
        );
        messages.into_iter().for_each(|(peer, frame)| self.send_messages(peer, frame, effects));
    }

    fn add_write(&mut self, write: WritePosition, messages: &[Publication], frames: &mut Frames) {
        self.sending.writes += 1;
        let mut by_node = self.messages_by_node(messages);
        by_node.remove(&self.me);
        for (peer, recipient) in &mut self.sending.recipients {
            if recipient.must_learn_of(write) {
                by_node.entry(*peer).or_default();
            }
        }
        for (peer, messages) in by_node {
            if self.sending.recipients.contains_key(&peer) {
                frames.add(peer, Announcement::Written(write, messages));
            } else {
                messages.into_iter().for_each(|message| frames.add(peer, Announcement::Published(message)));
            }
        }
    }

    /// The nodes for which the replicas must keep the messages of a write (guard G39 in docs/internals/protocol.md).
    pub fn addressees(&mut self, write: WritePosition, messages: &[Publication]) -> Vec<Addressee> {
        if self.sending.recipients.is_empty() {
            return Vec::new();
        }
        let mut by_node = self.messages_by_node(messages);
        let mut addressees = Vec::new();
        if let Some(messages) = by_node.remove(&self.me) {
            let confirmed = self.reception.last_write(write.log);
            addressees.push(Addressee { node: (self.me, self.incarnation), confirmed, messages: Some(messages) });
        }
        for (peer, recipient) in &mut self.sending.recipients {
            let is_away = recipient.absent_since.is_some() || !self.peers.mesh().up.contains(peer);
            let messages = match by_node.remove(peer) {
                None if !is_away => continue,
                // A peer that is away may have subscribed to the other messages.
                Some(matched) if is_away && (matched.len() < messages.len() || recipient.backlog.has_overflowed()) => {
                    None
                }
                matched => matched,
            };
            if messages.is_none() {
                recipient.unkept.insert(write.log, write.sequence);
            }
            let confirmed = recipient.backlog.confirmed(write.log);
            addressees.push(Addressee { node: (*peer, recipient.incarnation), confirmed, messages });
        }
        addressees
    }

    /// The messages that match the subscriptions of each node, including this one.
    fn messages_by_node(&self, messages: &[Publication]) -> BTreeMap<NodeId, Vec<Publication>> {
        let mut by_node: BTreeMap<NodeId, Vec<Publication>> = BTreeMap::new();
        let mut nodes = Vec::new();
        for message in messages {
            for (_, listeners) in self.subscribers(message.is_sharded, &message.channel) {
                nodes.extend(listeners.nodes.keys());
                nodes.extend((!listeners.clients.is_empty()).then_some(self.me));
            }
            nodes.sort_unstable();
            nodes.dedup();
            nodes.drain(..).for_each(|node| by_node.entry(node).or_default().push(message.clone()));
        }
        by_node
    }

    fn send_messages(&mut self, peer: NodeId, announcements: Vec<Announcement>, effects: &mut Vec<Effect>) {
        let number = self.sending.next_frame();
        let message = match self.sending.recipients.get_mut(&peer) {
            Some(recipient) => recipient.backlog.push(Frame { number, announcements }),
            None => BrokerMessage::Announce(announcements),
        };
        if self.peers.is_listening(peer) {
            self.flushes.note_message(peer);
            effects.push(Effect::Respond(peer, message));
        }
        self.shorten_backlog(peer, MAX_BACKLOG_BYTES);
    }

    fn shorten_backlog(&mut self, peer: NodeId, max_bytes: usize) {
        while let Some(frame) = self.sending.recipients.get_mut(&peer).and_then(|it| it.backlog.pop_beyond(max_bytes)) {
            let matched = self.matched_subscriptions(peer, &frame);
            self.sending.recipients.get_mut(&peer).expect("it had the frame").backlog.give_up(&frame, matched);
        }
    }

    fn matched_subscriptions(&self, peer: NodeId, frame: &Frame) -> Vec<Subscription> {
        let mut matched = Vec::new();
        for topic in MESSAGES.into_iter().filter(|_| frame.has_forgotten()) {
            let of_peer = self.listeners[topic as usize].iter().filter(|(_, it)| it.nodes.contains_key(&peer));
            matched.extend(of_peer.map(|(name, _)| (topic, name.clone())));
        }
        for Publication { is_sharded, channel, .. } in frame.messages() {
            let of_peer = self.subscribers(*is_sharded, channel).filter(|(_, it)| it.nodes.contains_key(&peer));
            matched.extend(of_peer.map(|(pattern, _)| match pattern {
                Some(pattern) => (Topic::Pattern, pattern.clone()),
                None if *is_sharded => (Topic::ShardChannel, channel.to_vec().into()),
                None => (Topic::Channel, channel.to_vec().into()),
            }));
        }
        matched
    }

    /// Begins and ends the backlogs as processes start and die. A connected peer may be newer than the dictionary.
    pub(super) fn update_backlogs(&mut self, now: Instant) {
        let alive = self.peers.mesh().alive.clone();
        let has_ended = |peer: &NodeId, recipient: &mut Recipient| {
            !self.peers.is_listening(*peer) && alive.get(peer).is_none_or(|listed| *listed > recipient.incarnation)
        };
        let ended: Vec<_> = self.sending.recipients.extract_if(.., has_ended).collect();
        ended.into_iter().for_each(|(peer, _)| self.drop_interests(peer, &Topic::ALL));
        for (peer, incarnation) in alive.into_iter().filter(|(peer, _)| *peer != self.me) {
            let mut recipient = Recipient::new(incarnation, self.sending.writes, now);
            if let Some(connected) = self.peers.listening_incarnation(peer) {
                recipient = Recipient { incarnation: connected, absent_since: None, ..recipient };
            }
            self.sending.recipients.entry(peer).or_insert(recipient);
        }
    }

    /// Sends a peer that has just connected all that it may lack (guard G40). This node still has its earlier subscriptions.
    pub(super) fn resume_backlog(
        &mut self,
        now: Instant,
        (peer, incarnation): (NodeId, Incarnation),
        interests: &[Interest],
        effects: &mut Vec<Effect>,
    ) {
        let writes = self.sending.writes;
        if self.peers.mesh().alive.is_empty() {
            return;
        }
        let known = self.sending.recipients.get(&peer).filter(|it| it.incarnation == incarnation);
        // Nothing was kept for a process that the dictionary has declared dead, or does not list yet.
        if known.is_none() {
            self.sending.recipients.insert(peer, Recipient::new(incarnation, 0, now));
            self.drop_interests(peer, &Topic::ALL);
        } else if known.and_then(|it| it.absent_since).is_some_and(|since| now.since(since) > MAX_ABSENCE) {
            self.shorten_backlog(peer, 0);
        }
        let number = self.sending.next_frame();
        let recipient = self.sending.recipients.get_mut(&peer).expect("it was just found");
        recipient.absent_since = None;
        let mut unknown = Vec::new();
        if recipient.writes_when_heard < writes {
            for Interest { topic, name, .. } in interests.iter().filter(|it| MESSAGES.contains(&it.topic)) {
                let was_known =
                    self.listeners[*topic as usize].get(name).is_some_and(|it| it.nodes.contains_key(&peer));
                unknown.extend((!was_known).then(|| (*topic, name.clone())));
            }
        }
        if !planted::is(Bug::FramesNotResent) {
            effects.extend(recipient.backlog.resend(unknown, number).into_iter().map(|it| Effect::Respond(peer, it)));
        }
    }
}
