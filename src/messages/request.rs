//! What a router asks of the head of a range, and what comes of it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keyval_types::{Address, Epoch, Incarnation, RangeId};
use serde::{Deserialize, Serialize};

use crate::client::{CommandArgs, Reply};
use crate::response::{Rejection, Response};
use crate::write_id::WriteId;

/// One request for the head of a range, or for the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeRequest {
    /// The range of the request's keys, or the coordinator if no range can run it by itself.
    #[serde(rename = "range")]
    pub to: Address,
    /// A command's name and arguments. Empty if the operation runs no command.
    pub words: CommandArgs,
    /// Whether the request may change a key. If so, it is sent again after an unknown outcome only if that cannot apply it twice.
    pub write: bool,
    /// Identifies the client's session on its node. The router fills it in. A head keeps the order of each session's requests.
    pub session: u64,
    /// Present if the request is numbered, so that a head runs it at most once.
    #[serde(default, skip_serializing_if = "is_default")]
    pub id: Option<WriteId>,
    /// For a request on all keys of its range: the version of the key groups by which it was planned. Otherwise zero.
    #[serde(default, skip_serializing_if = "is_default")]
    pub groups: u64,
    /// Whether the client has `CLIENT NO-TOUCH` on, so that its reads leave the LRU and LFU data alone.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_no_touch: bool,
    /// What the receiver is to do.
    #[serde(default, skip_serializing_if = "is_default")]
    pub operation: RangeOperation,
    /// Whether the command may use every range of the shard, and not only its own. An `EXEC` then has
    /// the form of one for a coordinator.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spans_shard: bool,
    /// For a request on all keys: the number of ranges after its own in its shard that it covers too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub following: u16,
    /// The [`run_digest`] of all those ranges, by which a head notices that its shard has changed. Any
    /// but zero needs feature level 13.
    #[serde(default, skip_serializing_if = "is_default")]
    pub run_digest: u32,
    /// For a script or transaction of a cluster port or replica port: the ranges of its primary, in order. Its
    /// commands on all keys see only their slots. Only the coordinator of the same node reads this.
    #[serde(skip)]
    pub visible_ranges: Option<Arc<Vec<RangeId>>>,
}

/// Identifies some ranges, given in ascending order. Zero if they are consecutive.
pub fn run_digest(ranges: impl ExactSizeIterator<Item = RangeId> + DoubleEndedIterator + Clone) -> u32 {
    let ends = ranges.clone().next().zip(ranges.clone().next_back());
    if ends.is_none_or(|(first, last)| usize::from(last.0 - first.0) + 1 == ranges.len()) {
        return 0;
    }
    // FNV-1a.
    ranges.fold(0x811c_9dc5_u32, |hash, range| (hash ^ u32::from(range.0)).wrapping_mul(0x0100_0193)).max(1)
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl RangeRequest {
    /// A request that runs a command.
    pub fn command(to: impl Into<Address>, words: CommandArgs, write: bool) -> Self {
        Self::new(to, RangeOperation::Command, words, write)
    }

    /// A request that belongs to no session yet.
    pub fn new(to: impl Into<Address>, operation: RangeOperation, words: CommandArgs, write: bool) -> Self {
        Self {
            to: to.into(),
            words,
            write,
            session: 0,
            id: None,
            groups: 0,
            is_no_touch: false,
            operation,
            spans_shard: false,
            following: 0,
            run_digest: 0,
            visible_ranges: None,
        }
    }

    /// A request whose operation runs no command.
    pub fn without_command(to: impl Into<Address>, operation: RangeOperation, write: bool) -> Self {
        Self::new(to, operation, CommandArgs::default(), write)
    }

    /// The request for a step of a blocking command, without that command.
    pub fn blocking(to: impl Into<Address>, waiter: WaiterId, step: BlockingStep) -> Self {
        Self::without_command(to, RangeOperation::Blocking(waiter, step), false)
    }

    /// The request for [`BlockingStep::Join`].
    pub fn join(to: impl Into<Address>, waiter: WaiterId, command: CommandArgs) -> Self {
        Self { words: command, ..Self::blocking(to, waiter, BlockingStep::Join) }
    }

    /// The byte strings that make up the request's size.
    #[inline]
    pub fn contents(&self) -> &[Bytes] {
        match &self.operation {
            RangeOperation::Participant(payload)
            | RangeOperation::Batch(_, payload)
            | RangeOperation::Search(payload)
            | RangeOperation::Log(payload) => std::slice::from_ref(payload),
            RangeOperation::Pull(keys) => keys,
            _ => &self.words,
        }
    }

    /// The range of a request that is not for the coordinator. Routers and stores get no others.
    #[inline]
    pub fn range(&self) -> RangeId {
        debug_assert!(!self.is_spanning(), "{self:?} is for the coordinator");
        self.to.id()
    }

    /// Whether the request is for the coordinator.
    #[inline]
    pub fn is_spanning(&self) -> bool {
        matches!(self.to, Address::Coordinator(_))
    }

    /// Whether the request runs a transaction.
    #[inline]
    pub fn is_exec(&self) -> bool {
        self.words.first().is_some_and(|name| name == "EXEC")
    }

    /// The same request, as planned by this version of the key groups.
    pub fn planned_by(self, groups: u64) -> Self {
        Self { groups, ..self }
    }
}

/// The kinds of [`RangeRequest`]. Only the first comes from a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeOperation {
    /// Runs the command.
    #[default]
    Command,
    /// Never sent. It keeps the numbers of the later variants.
    RetiredOnce,
    /// One step of a blocking command.
    Blocking(WaiterId, BlockingStep),
    /// A request of a cross-range transaction's coordinator. Holds the engine's `ParticipantRequest` in CBOR.
    Participant(Bytes),
    /// Never sent, likewise.
    RetiredAged,
    /// Lists the keys that must leave the range for another. It waits for the intents on such keys.
    ListMoving {
        /// Zero, or where the previous listing has ended.
        cursor: u64,
        /// The most keys to look at.
        count: usize,
    },
    /// Replies with the number of keys, and the number of those with an expiry.
    KeyCount,
    /// Moves these keys to their destinations, and replies with the number that it has moved. A head
    /// moves only keys within its shard. A coordinator moves any.
    Pull(Vec<Bytes>),
    /// For a coordinator: counts the keys of these sharded ranges' slots, in groups or not.
    CountSlots(Vec<RangeId>),
    /// What a coordinator asks of the range's shard for any number of transactions, in the encoding of the engine's
    /// `cross_range::batch`.
    Batch(BatchKind, Bytes),
    /// Runs a read of one moving key, at its destination or at a source that still has it.
    ReadMoving {
        /// The sender's version of the key groups.
        groups: u64,
    },
    /// A shard's part of a search, as the store's `search::ShardRequest` in CBOR.
    Search(Bytes),
    /// A [`LogRequest`](crate::shard_log::LogRequest) for the range's shard, in CBOR.
    Log(Bytes),
}

/// What the items of a [`RangeOperation::Batch`] are. A coordinator sends its batches in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BatchKind {
    /// Ends transactions, or asks about them. It may be sent again.
    Resolve,
    /// Stores intents. It runs at most once.
    Prepare,
    /// Reads keys without locks, and reports for how long they have been unchanged.
    Snapshot,
    /// Copies small values without locks, for scripts to run on. Needs feature level 11.
    Fetch,
}

/// Names one blocking command among those of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WaiterId {
    /// The incarnation of the client's node.
    pub incarnation: Incarnation,
    /// The client id.
    pub client: u64,
    /// The number of the command's first attempt. The numbers of a client's attempts rise.
    pub first_attempt: u64,
}

/// What a session or a coordinator asks of the head for a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockingStep {
    /// Runs the request's command, or puts the waiter in line. Holds the attempt's number.
    Attempt(u64),
    /// Puts the waiter in line without running the request's command, which a coordinator does instead.
    Join,
    /// Replies when it is the waiter's turn, or after this time.
    Await(#[serde(with = "keyval_types::span")] Duration),
    /// Takes the waiter out of line.
    Leave,
    /// Only 0.7.0 sends it, to ask for the lost result of an attempt.
    Recall(u64),
    /// Like `Join`, at the place in line that the coordinator's first client would have.
    JoinFor(FirstClient),
}

/// The client that has waited longest among those that a coordinator has in line for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstClient {
    /// Tells the client from the coordinator's others.
    pub number: u64,
    /// For how long the client has waited.
    #[serde(with = "keyval_types::span")]
    pub waited: Duration,
}

/// Forwards requests from the node that a client is connected to, to the head of their range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RelayMessage {
    /// A batch of requests to execute in order. Every request gets an outcome.
    Carry {
        /// Identifies the batch on this link. The sender never reuses it.
        id: u64,
        /// The forwarded requests, in the order in which to execute them.
        requests: Vec<RangeRequest>,
    },
    /// The outcomes of a batch, in the order of its requests. They may be split over several messages.
    Carried {
        /// The id of the batch.
        id: u64,
        /// The index, within the batch, of the request that `outcomes[0]` belongs to.
        from: u32,
        /// One outcome per request.
        outcomes: Vec<Outcome>,
    },
}

/// The outcome of a request at the node that it was routed to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The request was executed, or failed with an error that is meant for the client.
    Replied(Reply),
    /// The request was certainly not applied, and may be resent.
    NotApplied(NotApplied),
    /// The head ordered the write, but was removed from the chain before all replicas had it. It may or may not take effect.
    Uncertain,
    /// The request was not applied, and must not be resent as it is.
    Rejected(Rejection),
}

impl From<Response> for Outcome {
    #[inline]
    fn from(response: Response) -> Self {
        match response {
            Response::Reply(reply) => Self::Replied(reply),
            Response::Rejected(rejection) => Self::Rejected(rejection),
        }
    }
}

/// Why a node did not execute a request. In every case the request had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotApplied {
    /// The node is not the range's head. Carries the newest epoch of the range that the node knows.
    NotHead(Epoch),
    /// The node is the head, but has held the request for as long as it may. The router sends it again.
    Held,
    /// The node's queues are full.
    Busy,
    /// The request waits for a transaction that is advancing. The router gives it more time, and sends it again at once.
    Locked,
    /// Like `Locked`, but the head has no room for the request, so the router holds it for a while first.
    LockedNoRoom,
}
