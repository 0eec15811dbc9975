//! Breakpoints for a run: a watch stops it right after a node sends or receives a given message, or proposes a given change.

use std::time::Duration;

use super::World;
use crate::network::Host;
use crate::node::Proposal;
use crate::trace::variant_name;
use keyval_dictionary::Dictionary;
use keyval_messages::chain::ChainMessage;
use keyval_messages::node::{ControlMessage, NodeMessage, ShardMessage};
use keyval_messages::ownership::{Command, OwnershipMessage};
use keyval_types::{NodeId, RangeId, ShardId};

/// The kind of event that a watch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchAction {
    /// The node has handed a message to the network.
    Says,
    /// The node has received and handled a message.
    Hears,
    /// The node has proposed a change as commander.
    Proposes,
}

/// An event at which the run should stop.
#[derive(Clone, Debug)]
pub struct Watch {
    /// The name of the watched node, or None for any node.
    by: Option<String>,
    action: WatchAction,
    name: String,
    peer: Option<String>,
    range: Option<RangeId>,
    seen: Option<WatchHit>,
}

/// Where the message or proposal at which the run stopped has occurred.
#[derive(Clone, Copy, Debug)]
pub struct WatchHit {
    /// The host of the node that sent, received or proposed it.
    pub host: Host,
    /// The node at the other end of the message. For a proposal, the proposing node itself.
    pub peer: NodeId,
    /// The range that the message is about.
    pub range: Option<RangeId>,
}

/// What a message or a proposal is about.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject {
    Range(RangeId),
    /// All ranges of the shard with this id.
    Shard(ShardId),
}

impl Subject {
    fn id(self) -> RangeId {
        match self {
            Self::Range(range) => range,
            Self::Shard(shard) => shard.first_range(),
        }
    }

    fn includes(self, range: RangeId, dictionary: Option<&Dictionary>) -> bool {
        match (self, dictionary) {
            (Self::Shard(id), Some(dictionary)) => id == dictionary.shard_of(range),
            _ => self.id() == range,
        }
    }
}

impl Watch {
    /// Watches the node named `by` for a message or proposal named `word`, optionally only with one peer or about one range.
    pub fn new(by: String, action: WatchAction, word: String, with: Option<String>, range: Option<RangeId>) -> Self {
        Self { by: Some(by), action, name: word, peer: with, range, seen: None }
    }

    /// Watches all nodes for a message with this name.
    pub fn anywhere(action: WatchAction, word: &str) -> Self {
        Self { by: None, action, name: word.into(), peer: None, range: None, seen: None }
    }

    fn is_about(&self, word: &str, subject: Option<Subject>, dictionary: Option<&Dictionary>) -> bool {
        let includes = |range| subject.is_some_and(|subject| subject.includes(range, dictionary));
        self.name.eq_ignore_ascii_case(word) && self.range.is_none_or(includes)
    }
}

impl World {
    /// Sets or clears the breakpoint: the message or proposal at which the run should stop.
    pub fn watch(&mut self, watch: Option<Watch>) {
        self.watched = watch;
    }

    /// Whether the message or proposal that the breakpoint waits for has occurred.
    pub fn has_seen(&self) -> bool {
        self.watched.as_ref().is_some_and(|watch| watch.seen.is_some())
    }

    /// Runs until just after the message or proposal that `watch` describes. None if it does not occur within `within`.
    pub fn wait_for(&mut self, watch: Watch, within: Duration) -> Option<WatchHit> {
        self.watch(Some(watch));
        self.until_event(within, Self::has_seen);
        self.watched.take()?.seen
    }

    pub(super) fn watch_message(&mut self, action: WatchAction, ends: (Host, NodeId), message: &NodeMessage) {
        self.watch_exchange(action, ends, || name_and_subject(message));
    }

    pub(super) fn watch_exchange(
        &mut self,
        action: WatchAction,
        (host, peer): (Host, NodeId),
        name: impl FnOnce() -> (String, Option<Subject>),
    ) {
        let Some(watch) = self.watched_by(host, action) else { return };
        let is_with = watch.peer.as_ref().is_none_or(|name| *name == self.name(peer));
        let (word, subject) = name();
        if is_with && watch.is_about(&word, subject, self.newest_dictionary()) {
            self.see(WatchHit { host, peer, range: subject.map(Subject::id) });
        }
    }

    pub(super) fn on_proposed(&mut self, host: Host, proposal: &Proposal) {
        let Some(watch) = self.watched_by(host, WatchAction::Proposes) else { return };
        let dictionary = self.newest_dictionary();
        let is_meant = match proposal {
            Proposal::Command(Command::SetChains(changes)) => changes.iter().any(|change| {
                watch.is_about(
                    &variant_name(&change.cause),
                    Some(Subject::Shard(ShardId::starting_at(change.range))),
                    dictionary,
                )
            }),
            Proposal::Command(command) => watch.is_about(&variant_name(command), None, dictionary),
            proposal => watch.is_about(&variant_name(proposal), None, dictionary),
        };
        if is_meant {
            self.see(WatchHit {
                host,
                peer: self.places[host.0].node.as_ref().expect("a watched node is running").me().0,
                range: None,
            });
        }
    }

    fn watched_by(&self, host: Host, action: WatchAction) -> Option<&Watch> {
        let me = self.places[host.0].node.as_ref()?.me().0;
        self.watched
            .as_ref()
            .filter(|watch| watch.action == action && watch.by.as_ref().is_none_or(|by| *by == self.name(me)))
    }

    fn see(&mut self, sighting: WatchHit) {
        self.watched.iter_mut().for_each(|watch| _ = watch.seen.get_or_insert(sighting));
    }
}

/// The name of a message, and what it is about.
fn name_and_subject(message: &NodeMessage) -> (String, Option<Subject>) {
    match message {
        NodeMessage::Control(ControlMessage::Election(message)) => (variant_name(&message.kind), None),
        NodeMessage::Control(ControlMessage::Heartbeat(message)) => (variant_name(message), None),
        NodeMessage::Control(ControlMessage::Ownership(message)) => {
            let shard = match message {
                OwnershipMessage::CaughtUp { range, .. }
                | OwnershipMessage::Parked { range, .. }
                | OwnershipMessage::Park { range, .. } => Some(Subject::Shard(ShardId::starting_at(*range))),
                _ => None,
            };
            (variant_name(message), shard)
        }
        NodeMessage::Control(ControlMessage::Commander(message)) => (variant_name(message), None),
        NodeMessage::Control(ControlMessage::Shards(message)) => match message {
            ShardMessage::Seal { shard, .. } | ShardMessage::Sealed { shard, .. } => {
                (variant_name(message), Some(Subject::Shard(*shard)))
            }
            ShardMessage::Workers(_) => (variant_name(message), None),
        },
        NodeMessage::Control(message) => (variant_name(message), None),
        NodeMessage::Chain(frame) => match &frame.message {
            // A `Forward` without writes gets its own name, so that a scenario that waits for `forward` stops only at real writes.
            ChainMessage::Forward { writes, .. } if writes.is_empty() => {
                ("comparison".into(), Some(Subject::Shard(ShardId::starting_at(frame.range))))
            }
            message @ (ChainMessage::Chunk { .. }
            | ChainMessage::Piece { .. }
            | ChainMessage::Records { .. }
            | ChainMessage::ElementPiece { .. }
            | ChainMessage::Mark { .. }) => (variant_name(message), Some(Subject::Range(frame.range))),
            message => (variant_name(message), Some(Subject::Shard(ShardId::starting_at(frame.range)))),
        },
        NodeMessage::Relay(message) => (variant_name(message), None),
        NodeMessage::Service(message) => (variant_name(message), None),
        NodeMessage::Batch(message) => (variant_name(message), None),
        NodeMessage::Broker(message) => (variant_name(message), None),
        NodeMessage::KeepAlive(_) => (variant_name(message), None),
        NodeMessage::Rewind(frame) => (variant_name(&frame.message), Some(Subject::Shard(frame.shard))),
        NodeMessage::Watches(handover) => (variant_name(message), Some(Subject::Shard(handover.shard))),
    }
}
