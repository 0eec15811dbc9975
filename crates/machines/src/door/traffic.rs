//! The router's bookkeeping: submitted batches, sent messages, ordering queues, and the backoff of ranges and nodes.

use std::collections::{BTreeSet, hash_map};
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::refusals::Why;
use super::resending::Resendable;
use super::{CARRY, CARRY_BYTES};
use keyval_messages::client::Request;
use keyval_types::{Incarnation, Instant, NodeId, RangeId};

/// The capacity that the table of queues keeps when it is empty.
const USUAL: usize = 4_096;

/// Identifies a command. Ids sort in submission order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Which {
    pub batch: u64,
    pub place: u32,
}

/// Where a command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The stores of this node.
    Here,
    /// Another node, in the incarnation that the dictionary lists.
    There(NodeId, Incarnation),
}

/// Where a command would go now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    To(Destination),
    /// The dictionary lists no live head.
    Nobody,
}

/// The commands that a session submitted together.
#[derive(Debug)]
pub(super) struct Batch {
    pub ticket: u64,
    pub session: u64,
    /// Commands that are parked at or after this instant are refused.
    pub end: Instant,
    pub passes_on: bool,
    pub commands: Vec<Entry>,
    pub open: u32,
    /// Set if the only command is a transaction that may be resent.
    pub resendable: Option<Box<Resendable>>,
}

/// One command of a [`Batch`].
#[derive(Debug)]
pub(super) struct Entry {
    /// None once the command is answered.
    pub request: Option<Request>,
    /// Why the command was last parked.
    pub why: Why,
}

impl Entry {
    pub fn new(request: Request) -> Self {
        Self { request: Some(request), why: Why::Moving }
    }
}

/// A message that was sent and has outstanding outcomes.
#[derive(Debug)]
pub(super) struct Sent {
    pub to: Destination,
    pub at: Instant,
    /// The message's commands. A slot is `None` once its outcome has arrived or is no longer awaited.
    pub slots: Vec<Option<Which>>,
    pub open: u32,
}

/// A message that is being assembled in the current step.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub id: u64,
    pub to: Destination,
    pub requests: Vec<Request>,
    pub slots: Vec<Which>,
    bytes: usize,
}

impl Outgoing {
    pub fn new(id: u64, to: Destination) -> Self {
        Self { id, to, requests: Vec::new(), slots: Vec::new(), bytes: 0 }
    }

    pub fn takes(&self, bytes: usize) -> bool {
        self.requests.len() < CARRY && self.bytes + bytes <= CARRY_BYTES
    }

    pub fn add(&mut self, which: Which, request: Request, bytes: usize) {
        self.slots.push(which);
        self.requests.push(request);
        self.bytes += bytes;
    }
}

/// One session's outstanding commands for one range, which must be applied in order.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// How many of the commands are sent and await their outcome.
    pub flying: u32,
    /// The id of the single message that holds all in-flight commands.
    pub carry: u64,
    /// The command in that message may be resent, so no other joins it.
    pub is_exclusive: bool,
    /// The parked commands, in submission order.
    pub parked: BTreeSet<Which>,
}

/// All queues, by range and session. Empty ones are removed at the end of each step.
///
/// Most commands create a queue and remove it again, which a hash table does without allocating. The table cannot be iterated, so its
/// order does not affect determinism.
#[derive(Debug, Default)]
pub(super) struct Lines(FxHashMap<(RangeId, u64), Line>);

impl Lines {
    pub fn get(&self, range: RangeId, session: u64) -> Option<&Line> {
        self.0.get(&(range, session))
    }

    /// The queue of a range and session, created if there is none.
    pub fn of(&mut self, range: RangeId, session: u64) -> &mut Line {
        self.0.entry((range, session)).or_default()
    }

    /// Removes those of the given queues that are empty.
    pub fn end(&mut self, lines: impl Iterator<Item = (RangeId, u64)>) {
        for line in lines {
            if let hash_map::Entry::Occupied(line) = self.0.entry(line)
                && line.get().flying == 0
                && line.get().parked.is_empty()
            {
                line.remove();
            }
        }
        if self.0.is_empty() {
            self.0.shrink_to(USUAL);
        }
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The cached route and the backoff of a range.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    /// The route in the adopted dictionary, filled in on first use.
    pub route: Option<Route>,
    /// The head refused a command, and is not tried again before this instant unless the chain changes.
    pub not_before: Option<Instant>,
    pub pause: Duration,
}

/// The state of the link to another node.
#[derive(Debug, Default)]
pub(super) struct Path {
    /// Nothing is sent to the node before this instant.
    pub blocked: Option<Instant>,
    pub pause: Duration,
    /// The link broke recently, so clients are not redirected to the node before this instant.
    pub unsettled: Option<Instant>,
    /// When the node was last reported to the heartbeat machine as unreachable.
    pub told: Option<Instant>,
}

impl Path {
    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.blocked.into_iter().chain(self.unsettled).min()
    }
}
