//! The frames of messages that one peer has not confirmed yet (guard G40 in docs/internals/protocol.md).
//!
//! The oldest frames are given up when the backlog is full. What remains of them is which
//! subscriptions they have matched, so that the peer can disconnect exactly those subscribers.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use keyval_messages::node::BrokerMessage;
use keyval_messages::pubsub::{Announcement, LogId, Publication, Topic, WritePosition};
use keyval_types::Sequence;

/// The limit on the frames of one peer.
pub(super) const MAX_BACKLOG_BYTES: usize = 8 << 20;

/// A receipt is requested after this many bytes, so a quiet peer sends hardly any.
const RECEIPT_BYTES: usize = 64 << 10;

/// About the memory of a message, besides its channel and its text.
const MESSAGE_BYTES: usize = 128;

/// A channel or pattern to which a peer subscribes.
pub(super) type Subscription = (Topic, Bytes);

#[derive(Debug)]
pub(super) struct Frame {
    pub number: u64,
    pub announcements: Vec<Announcement>,
}

impl Frame {
    pub fn messages(&self) -> impl Iterator<Item = &Publication> {
        self.announcements.iter().flat_map(|announcement| match announcement {
            Announcement::Published(message) => std::slice::from_ref(message),
            Announcement::Written(_, messages) => messages,
            _ => &[],
        })
    }

    /// Whether the frame says that messages of unknown channels were lost.
    pub fn has_forgotten(&self) -> bool {
        self.announcements.iter().any(|announcement| matches!(announcement, Announcement::Forgotten(_)))
    }

    fn writes(&self) -> impl Iterator<Item = WritePosition> {
        self.announcements.iter().filter_map(|announcement| match announcement {
            Announcement::Written(write, _) | Announcement::Forgotten(write) => Some(*write),
            _ => None,
        })
    }

    fn bytes(&self) -> usize {
        let messages: usize = self.messages().map(|message| MESSAGE_BYTES + message.bytes()).sum();
        messages + MESSAGE_BYTES * self.announcements.len()
    }

    fn to_message(&self, wants_receipt: bool) -> BrokerMessage {
        BrokerMessage::Messages { number: self.number, wants_receipt, announcements: self.announcements.clone() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// The size of the frames since the last one that asked for a receipt.
    unasked_bytes: usize,
    /// For each subscription: the last frame that has matched it, among those that were given up.
    missed: BTreeMap<Subscription, u64>,
    /// For each log: the last write in those frames, and the number of its frame.
    missed_writes: BTreeMap<LogId, (Sequence, u64)>,
    /// For each log: the last write whose frame the peer has confirmed.
    confirmed: BTreeMap<LogId, Sequence>,
}

impl Backlog {
    /// Keeps a frame, and returns it as it is sent.
    pub fn push(&mut self, frame: Frame) -> BrokerMessage {
        let bytes = frame.bytes();
        self.bytes += bytes;
        self.unasked_bytes += bytes;
        let wants_receipt = self.unasked_bytes >= RECEIPT_BYTES;
        if wants_receipt {
            self.unasked_bytes = 0;
        }
        let message = frame.to_message(wants_receipt);
        self.frames.push_back(frame);
        message
    }

    /// Removes the oldest frame if the backlog exceeds this size. The caller must [give it up](Self::give_up).
    pub fn pop_beyond(&mut self, max_bytes: usize) -> Option<Frame> {
        let frame = self.frames.pop_front_if(|_| self.bytes > max_bytes)?;
        self.bytes -= frame.bytes();
        Some(frame)
    }

    pub fn give_up(&mut self, frame: &Frame, matched: Vec<Subscription>) {
        self.missed.extend(matched.into_iter().map(|subscription| (subscription, frame.number)));
        for write in frame.writes() {
            let last = self.missed_writes.entry(write.log).or_default();
            *last = (last.0.max(write.sequence), frame.number);
        }
    }

    /// Whether the peer has yet to confirm messages of writes that were given up.
    pub fn has_overflowed(&self) -> bool {
        !self.missed_writes.is_empty()
    }

    pub fn confirmed(&self, log: LogId) -> Sequence {
        self.confirmed.get(&log).copied().unwrap_or_default()
    }

    pub fn on_receipt(&mut self, number: u64) {
        self.missed.retain(|_, frame| *frame > number);
        self.missed_writes.retain(|_, (_, frame)| *frame > number);
        while let Some(frame) = self.frames.pop_front_if(|frame| frame.number <= number) {
            self.bytes -= frame.bytes();
            for write in frame.writes() {
                let confirmed = self.confirmed.entry(write.log).or_default();
                *confirmed = write.sequence.max(*confirmed);
            }
        }
    }

    /// What a new connection begins with. The subscribers of `unknown` may have missed any message so far. `next_number` is that of
    /// a further frame, whose receipt confirms it all.
    pub fn resend(&mut self, unknown: Vec<Subscription>, next_number: u64) -> Vec<BrokerMessage> {
        let last = Frame { number: next_number, announcements: Vec::new() };
        self.give_up(&last, unknown);
        let subscriptions: Vec<_> =
            self.missed.iter().map(|((topic, name), frame)| (*topic, name.clone(), *frame)).collect();
        let writes =
            self.missed_writes.iter().map(|(log, (sequence, _))| WritePosition { log: *log, sequence: *sequence });
        let mut messages = Vec::new();
        if !subscriptions.is_empty() || self.has_overflowed() {
            messages.push(BrokerMessage::Missed { subscriptions, writes: writes.collect() });
        }
        messages.extend(self.frames.iter().map(|frame| frame.to_message(false)));
        if !messages.is_empty() {
            messages.push(last.to_message(true));
        }
        messages
    }
}
