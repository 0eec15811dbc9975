//! What somebody waits for to happen, so that all stands still right after it: a node says or hears something, or asks for a
//! change as commander.

use std::time::Duration;

use super::World;
use crate::network::Host;
use crate::trace::first_word;
use keyval_messages::chain::ChainMessage;
use keyval_messages::client::Request;
use keyval_messages::cross_range::ParticipantRequest;
use keyval_messages::ownership::{Command, OwnershipMessage};
use keyval_messages::peer::PeerMessage;
use keyval_types::{NodeId, RangeId};
use keyval_wire::codec;

/// What a node does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
    /// It has said it: the network has it.
    Says,
    /// It has heard it, and done what follows.
    Hears,
    /// It has asked for it, as commander.
    Proposes,
}

/// Something that is waited for.
#[derive(Clone, Debug)]
pub struct Watch {
    /// None for any node.
    by: Option<String>,
    deed: Deed,
    word: String,
    with: Option<String>,
    range: Option<RangeId>,
    seen: Option<Sighting>,
}

/// Where a watched event has happened.
#[derive(Clone, Copy, Debug)]
pub struct Sighting {
    /// The node that was watched.
    pub host: Host,
    /// The other end of the message, or the node itself.
    pub peer: NodeId,
    /// The range that the message is about.
    pub range: Option<RangeId>,
}

impl Watch {
    /// A node, by name, does something, in a word; to or from this one, and about this range, if it matters.
    pub fn new(by: String, deed: Deed, word: String, with: Option<String>, range: Option<RangeId>) -> Self {
        Self { by: Some(by), deed, word, with, range, seen: None }
    }

    /// Any node sends or receives a message with this name.
    pub fn anywhere(deed: Deed, word: &str) -> Self {
        Self { by: None, deed, word: word.into(), with: None, range: None, seen: None }
    }

    fn is_about(&self, word: &str, range: Option<RangeId>) -> bool {
        self.word.eq_ignore_ascii_case(word) && self.range.is_none_or(|wanted| range == Some(wanted))
    }
}

impl World {
    /// From now on this is looked out for.
    pub fn watch(&mut self, watch: Option<Watch>) {
        self.watched = watch;
    }

    /// Whether what is looked out for has happened.
    pub fn has_seen(&self) -> bool {
        self.watched.as_ref().is_some_and(|watch| watch.seen.is_some())
    }

    /// Lets time pass until just after an event, but for no longer than `within`.
    pub fn wait_for(&mut self, watch: Watch, within: Duration) -> Option<Sighting> {
        self.watch(Some(watch));
        self.until_event(within, Self::has_seen);
        self.watched.take()?.seen
    }

    pub(super) fn watch_message(&mut self, deed: Deed, ends: (Host, NodeId), message: &PeerMessage) {
        self.watch_exchange(deed, ends, || word_of(message));
    }

    /// Looks at a coordinator's request.
    pub(super) fn watch_request(&mut self, deed: Deed, ends: (Host, NodeId), request: &Request) {
        self.watch_exchange(deed, ends, || {
            let payload: ParticipantRequest = codec::decode(&request.words[1]).expect("a coordinator has encoded it");
            (first_word(&payload), Some(request.range))
        });
    }

    fn watch_exchange(
        &mut self,
        deed: Deed,
        (host, peer): (Host, NodeId),
        name: impl FnOnce() -> (String, Option<RangeId>),
    ) {
        let Some(watch) = self.watched_by(host, deed) else { return };
        let is_with = watch.with.as_ref().is_none_or(|name| *name == self.name(peer));
        let (word, range) = name();
        if is_with && watch.is_about(&word, range) {
            self.see(Sighting { host, peer, range });
        }
    }

    pub(super) fn on_proposed(&mut self, host: Host, command: &Command) {
        let Some(watch) = self.watched_by(host, Deed::Proposes) else { return };
        let is_meant = match command {
            Command::SetChains(changes) => {
                changes.iter().any(|change| watch.is_about(&first_word(&change.cause), Some(change.range)))
            }
            command => watch.is_about(&first_word(command), None),
        };
        if is_meant {
            self.see(Sighting {
                host,
                peer: self.places[host.0].node.as_ref().expect("it is watched").me().0,
                range: None,
            });
        }
    }

    fn watched_by(&self, host: Host, deed: Deed) -> Option<&Watch> {
        let me = self.places[host.0].node.as_ref()?.me().0;
        self.watched
            .as_ref()
            .filter(|watch| watch.deed == deed && watch.by.as_ref().is_none_or(|by| *by == self.name(me)))
    }

    fn see(&mut self, sighting: Sighting) {
        self.watched.iter_mut().for_each(|watch| _ = watch.seen.get_or_insert(sighting));
    }
}

/// What a message is called, and the range it is about.
fn word_of(message: &PeerMessage) -> (String, Option<RangeId>) {
    match message {
        PeerMessage::Election(message) => (first_word(&message.kind), None),
        PeerMessage::Heartbeat(message) => (first_word(message), None),
        PeerMessage::Ownership(message) => {
            let range = match message {
                OwnershipMessage::CaughtUp { range, .. }
                | OwnershipMessage::Parked { range, .. }
                | OwnershipMessage::Park { range, .. } => Some(*range),
                _ => None,
            };
            (first_word(message), range)
        }
        PeerMessage::Chain(frame) => match &frame.message {
            // Said when nothing is to be forwarded.
            ChainMessage::Forward { writes, .. } if writes.is_empty() => ("comparison".into(), Some(frame.range)),
            message => (first_word(message), Some(frame.range)),
        },
        PeerMessage::Relay(message) => (first_word(message), None),
        PeerMessage::Monitoring(message) => (first_word(message), None),
        PeerMessage::Batch(message) => (first_word(message), None),
        PeerMessage::PubSub(message) => (first_word(message), None),
    }
}
