//! The router's bookkeeping: submitted batches, sent messages, ordering queues, and the backoff of ranges and nodes.

use std::collections::{BTreeMap, BTreeSet, hash_map};
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::raw::{RawMessage, Retried};
use super::refusals::ParkReason;
use super::resending::Numbering;
use super::{MAX_MESSAGE_BYTES, MAX_MESSAGE_COMMANDS};
use keyval_messages::request::RangeRequest;
use keyval_types::{Incarnation, Instant, NodeId, RangeId};

/// The capacity that the hash table of per-session command queues keeps when it is empty.
const IDLE_CAPACITY: usize = 4_096;

/// Identifies a command. Ids sort in submission order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CommandId {
    pub batch: u64,
    pub index: u32,
}

/// Where a command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// The stores of this node.
    Here,
    /// Another node, in the incarnation that the dictionary lists.
    There(NodeId, Incarnation),
}

impl Destination {
    /// The destination's node. It is None for this node.
    pub fn node(self) -> Option<NodeId> {
        match self {
            Self::Here => None,
            Self::There(node, _) => Some(node),
        }
    }
}

/// The commands that a session submitted together.
#[derive(Debug)]
pub(super) struct SubmittedCommands {
    pub ticket: u64,
    pub session: u64,
    /// When the batch was submitted.
    pub since: Instant,
    /// The session no longer wants the commands run.
    pub is_withdrawn: bool,
    pub is_from_client_port: bool,
    pub commands: Vec<Entry>,
    pub unanswered: u32,
    /// From the first number that the router gives to a command of the batch: the hold on the low-water mark.
    pub hold: Option<u64>,
    /// For each range, the index of the first write that the router has given up on.
    pub failed: BTreeMap<RangeId, u32>,
    /// Present if the requests repeat raw commands.
    pub retried: Option<Retried>,
}

/// One of the [`SubmittedCommands`].
#[derive(Debug)]
pub(super) struct Entry {
    /// The client's command, without its number. None once it is answered.
    pub request: Option<RangeRequest>,
    /// Why the router last held the command back instead of sending it.
    pub park_reason: ParkReason,
    /// While the command is parked: its time in `Router::parked`.
    pub check_at: Instant,
    pub was_sent: bool,
    pub numbering: Numbering,
    /// A head has replied that the command must run as a transaction, and the coordinator does not have it yet.
    pub awaits_run: bool,
}

impl Entry {
    pub fn new(mut request: RangeRequest) -> Self {
        let numbering = Numbering::take_from(&mut request);
        Self {
            request: Some(request),
            park_reason: ParkReason::Moving,
            check_at: Instant(0),
            was_sent: false,
            numbering,
            awaits_run: false,
        }
    }
}

/// A message of commands that was sent to a head and still awaits some of their outcomes.
#[derive(Debug)]
pub(super) struct Sent {
    pub to: Destination,
    pub at: Instant,
    /// The message's requests. A slot is `None` once its outcome has arrived or is no longer awaited.
    pub slots: Vec<Option<CommandId>>,
    pub outstanding: u32,
    /// Present if the message has raw commands instead of requests. They are answered all at once.
    pub raw: Option<RawMessage>,
}

impl Sent {
    pub fn is_awaited(&self) -> bool {
        self.outstanding > 0 || self.raw.is_some()
    }
}

/// A message that is being assembled in the current step.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub id: u64,
    pub to: Destination,
    pub requests: Vec<RangeRequest>,
    pub slots: Vec<CommandId>,
    bytes: usize,
}

impl Outgoing {
    pub fn new(id: u64, to: Destination) -> Self {
        Self { id, to, requests: Vec::new(), slots: Vec::new(), bytes: 0 }
    }

    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.requests.len() < MAX_MESSAGE_COMMANDS && self.bytes + bytes <= MAX_MESSAGE_BYTES
    }

    pub fn add(&mut self, command: CommandId, request: RangeRequest, bytes: usize) {
        self.slots.push(command);
        self.requests.push(request);
        self.bytes += bytes;
    }
}

/// One session's outstanding commands for one range, which must be applied in order.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// How many of the commands are sent and await their outcome.
    pub in_flight: u32,
    /// The id of the single message that holds all in-flight commands.
    pub message_id: u64,
    /// The in-flight message has a read of this queue without a number. No numbered command may join it: after a loss the read would
    /// run again, and so behind that command, which is answered from the reply log.
    pub has_plain_read: bool,
    /// The commands that are held until they can be sent, in submission order.
    pub parked: BTreeSet<CommandId>,
    /// The commands that run as transactions, or wait to do so.
    pub diverted: BTreeSet<CommandId>,
    /// The latest command that may have been applied. Outcomes arrive in any order, so an earlier one may be diverted afterwards.
    pub last_applied: Option<CommandId>,
    /// The commands wait for a live transaction, and do not time out before this instant.
    pub extended_until: Instant,
    /// The head has no room for more commands that wait for locks, so this queue sends none before this instant.
    pub paused_until: Instant,
}

impl Queue {
    pub fn has_diverted_before(&self, command: CommandId) -> bool {
        self.diverted.first().is_some_and(|first| *first < command)
    }
}

/// Each session's queue of outstanding commands for each range. Empty queues are removed at the end of each step.
///
/// Most commands create a queue and remove it again, which a hash table does without allocating. The table cannot be iterated, so its
/// order does not affect determinism.
#[derive(Debug, Default)]
pub(super) struct Queues(FxHashMap<(RangeId, u64), Queue>);

impl Queues {
    pub fn get(&self, range: RangeId, session: u64) -> Option<&Queue> {
        self.0.get(&(range, session))
    }

    /// The queue of a range and session, created if there is none.
    pub fn get_or_create(&mut self, range: RangeId, session: u64) -> &mut Queue {
        self.0.entry((range, session)).or_default()
    }

    /// Removes those of the given queues that are empty.
    pub fn remove_empty(&mut self, queues: impl Iterator<Item = (RangeId, u64)>) {
        for queue in queues {
            if let hash_map::Entry::Occupied(queue) = self.0.entry(queue)
                && queue.get().in_flight == 0
                && queue.get().parked.is_empty()
                && queue.get().diverted.is_empty()
            {
                queue.remove();
            }
        }
        if self.0.is_empty() {
            self.0.shrink_to(IDLE_CAPACITY);
        }
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The retry backoff of a range.
#[derive(Debug, Default)]
pub(super) struct RangeState {
    /// The head refused a command, and is not tried again before this instant unless the chain changes.
    pub not_before: Option<Instant>,
    pub backoff: Duration,
    /// For the first range of a shard: until when each connection's raw commands travel alone.
    pub unshared_until: Instant,
}

/// The state of the link to another node.
#[derive(Debug, Default)]
pub(super) struct LinkState {
    /// Nothing is sent to the node before this instant.
    pub blocked_until: Option<Instant>,
    pub backoff: Duration,
    /// When the node was last reported to the failure detector (`heartbeat`) as unreachable.
    pub last_reported: Option<Instant>,
}

impl LinkState {
    pub fn is_blocked(&self) -> bool {
        self.blocked_until.is_some()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.blocked_until
    }
}
