//! The inputs and effects of the `Ownership` state machine, which manages the roster and the replicas of each range.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::election::Proposed;
use keyval_dictionary::Adoption;
use keyval_dictionary::groups::NodeLoad;
use keyval_messages::chain::ReplicaDigest;
use keyval_messages::events::Event;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::node::{CommanderMessage, Forecast, HealthProblem, MeshOrder, Proposal, ShardMessage};
use keyval_messages::ownership::{CopyHealth, NodeDescriptor, OwnershipMessage};
use keyval_messages::status::Verification;
use keyval_types::{Epoch, Incarnation, NodeId, RangeId, ShardId, Stamp, Version};

/// An input of the `Ownership` state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The instant that `Machine::deadline` returned has passed.
    Timer,
    /// A message from another node on the roster.
    Peer {
        /// The node that sent the message.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The message that the peer's `Ownership` state machine sent.
        message: OwnershipMessage,
    },
    /// A message from a node that takes this one for the commander.
    ForCommander {
        /// The node that sent the message.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The order or report.
        message: CommanderMessage,
    },
    /// The latest committed dictionary, term and commander, from the `heartbeat` state machine.
    Adopt(Arc<Adoption>),
    /// A node asks to join the mesh (see `JoinMessage`). Answered by `Effect::Answer`.
    Joining {
        /// The connection on which to answer.
        connection: u64,
        /// The joining node.
        candidate: NodeDescriptor,
    },
    /// The commander's failure detector suspects a node.
    Suspect {
        /// The suspected node.
        node: NodeId,
        /// The suspected incarnation.
        incarnation: Incarnation,
        /// The reason for the suspicion, for operators.
        evidence: String,
        /// The process appears to have exited, as opposed to being paused or partitioned.
        gone: bool,
        /// The node is reachable, but too unhealthy to do its work.
        heard: bool,
    },
    /// The commander's failure detector finds a node reachable.
    Alive {
        /// The reachable node.
        node: NodeId,
        /// The node's incarnation.
        incarnation: Incarnation,
        /// The problems that the node reports. Empty if it is healthy.
        ailing: Vec<HealthProblem>,
    },
    /// An incarnation has been silent for so long that it has stopped serving by its own clock, and may be declared dead (guard G24
    /// in docs/internals/protocol.md).
    Expired {
        /// The silent node.
        node: NodeId,
        /// The silent incarnation.
        incarnation: Incarnation,
        /// How long the node has been silent.
        silent_for: Duration,
    },
    /// One node cannot reach another, although the commander reaches both. Repeated while the partition lasts.
    Apart {
        /// The node that reports that it cannot reach the other.
        by: NodeId,
        /// The node that the reporter cannot reach.
        about: NodeId,
        /// The commander has reached both nodes for a while, so they are not just still reconnecting after one of them was
        /// isolated.
        lasting: bool,
    },
    /// The outcome of an `Effect::Propose`.
    Proposed {
        /// The id of the proposal.
        request: u64,
        /// Whether the proposed command was applied, was not appended, or has an unknown outcome.
        outcome: Proposed,
    },
    /// An operator submits an administrative request, such as a drain, at this node. Answered by `Effect::Ordered`.
    Order {
        /// The request id, which `Effect::Ordered` repeats.
        id: u64,
        /// The administrative request for the commander to carry out.
        order: MeshOrder,
    },
    /// A local store reports that a joining replica has received the whole range (guard G15).
    CaughtUp {
        /// The range that was copied.
        range: RangeId,
        /// The epoch of the chain in which the joining replica caught up.
        epoch: Epoch,
        /// The joining replica.
        joiner: NodeId,
        /// The joining replica's incarnation.
        incarnation: Incarnation,
        /// The size of the range on this node.
        bytes: u64,
    },
    /// A local store that heads a range has parked it: it has stopped executing requests and finished its pending writes, so it can
    /// hand over to a new head (guard G20).
    Parked {
        /// The range that is ready for a new head.
        range: RangeId,
        /// The epoch of the chain in which the head stopped executing requests.
        epoch: Epoch,
    },
    /// An operator at this node asks whether all replicas hold the same data. Answered by `Effect::Verified`.
    Verify {
        /// The request id, which `Effect::Verified` repeats.
        id: u64,
        /// The range whose replicas to compare. None compares those of all ranges.
        range: Option<RangeId>,
    },
    /// A local store reports the key count and digest of one interval of a range's keys, for a comparison of replicas.
    Counted {
        /// The node that compares the replicas' digests.
        asker: NodeId,
        /// The query id that `asker` chose.
        id: u64,
        /// This replica's key count and digest for the interval.
        counted: ReplicaDigest,
    },
    /// A local store reports the last write in its copy of each range that `Effect::Recollect` asked about.
    Recollected {
        /// The query id from `Effect::Recollect`.
        id: u64,
        /// For each range whose epoch the store knows: the last write of its complete copy, or None if it has no such copy.
        copies: Vec<(RangeId, Option<Stamp>)>,
        /// Which of these copies are intact, and which ranges are damaged.
        health: CopyHealth,
    },
    /// A local store reports which of the ranges in `Effect::Vouch` it serves.
    Vouched {
        /// The query id from `Effect::Vouch`.
        id: u64,
        /// The ranges that the store serves in the requested epoch.
        ranges: Vec<RangeId>,
    },
    /// Like [`Input::Verify`], but compares the replicas of a span of ranges. Ranges that do not exist are skipped.
    VerifyRanges {
        /// The request id, which `Effect::Verified` repeats.
        id: u64,
        /// The ids of the ranges whose replicas to compare.
        ranges: Range<u16>,
    },
    /// A local router has commands for a pinned (single-range) database whose range does not exist yet.
    CreateRange(RangeId),
    /// This node's load calls for this many workers with shards.
    WantWorkers(u16),
    /// A message about shards from another node on the roster.
    Shards {
        /// The node that sent the message.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The request or report.
        message: ShardMessage,
    },
    /// A local store that heads a shard has ended its log, and every replica has the last write
    /// (guards S1 and S2).
    Sealed {
        /// The id of the shard.
        shard: ShardId,
        /// The stamp of the last write.
        seal: Stamp,
    },
    /// A node, which may be this one, has reported its load to the commander.
    Load(NodeId, Box<NodeLoad>),
    /// From the `heartbeat` state machine: for the nodes that report it, the newest dictionary version whose replicas each has indexed.
    Indexed(BTreeMap<NodeId, Version>),
    /// From the failure detector on the commander: the peers whose links to this node are in doubt.
    Doubts(NodeId, Vec<NodeId>),
}

/// What the `Ownership` state machine asks its actor to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a message to a node on the roster. The message may be lost.
    Send {
        /// The node to send the message to.
        to: NodeId,
        /// The message for the peer's `Ownership` state machine.
        message: OwnershipMessage,
    },
    /// Send an order or report to the commander. The message may be lost.
    SendToCommander {
        /// The commander, which is another node.
        to: NodeId,
        /// The order or report.
        message: CommanderMessage,
    },
    /// Ask the `election` state machine to append a proposal to the Raft log.
    Propose {
        /// The id that `Input::Proposed` returns with the outcome.
        request: u64,
        /// The change to append.
        proposal: Proposal,
    },
    /// Ask the `election` state machine to transfer leadership.
    StepDown {
        /// The successor. None picks the most suitable voter.
        to: Option<NodeId>,
    },
    /// Ask the `election` state machine to continue as the only voter from this dictionary version, because a majority of voters is
    /// lost.
    TakeOver(Version),
    /// Answer a join request.
    Answer {
        /// The connection on which the request arrived.
        connection: u64,
        /// Whether the joining node is admitted, refused, redirected or told to retry.
        answer: JoinAnswer,
    },
    /// Answer an operator's request (`Input::Order`) that was submitted at this node.
    Ordered {
        /// The id from `Input::Order`.
        id: u64,
        /// The output lines for the operator, or the reason for the failure.
        result: Result<Vec<String>, OrderError>,
    },
    /// Ask the local store that heads a range to park it: to stop executing requests and finish pending writes, so that another
    /// replica can become head (guard G20).
    Park {
        /// The range whose head is about to change.
        range: RangeId,
        /// The epoch of the chain that this request applies to.
        epoch: Epoch,
    },
    /// Ask the local store that heads a shard to end its log, for a split or merge (guard S1).
    Seal {
        /// The id of the shard.
        shard: ShardId,
        /// The epoch of the chain that this request applies to.
        epoch: Epoch,
    },
    /// Send a message about shards to another node. The message may be lost.
    SendShards {
        /// The node to send the message to.
        to: NodeId,
        /// The request or report.
        message: ShardMessage,
    },
    /// Ask all local stores which of these ranges they serve. The commander needs that confirmation before it drops another replica
    /// (guard G19).
    Vouch {
        /// The query id, which `Input::Vouched` repeats.
        id: u64,
        /// The ranges, each with the epoch to confirm.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// Ask all local stores for the last write in their copies of these ranges.
    Recollect {
        /// The query id, which `Input::Recollected` repeats.
        id: u64,
        /// The ranges, each with its current epoch.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// Ask the local store that heads a range to have every replica report the digest of one interval of its keys.
    Count {
        /// The node that compares the replicas' digests.
        asker: NodeId,
        /// The query id that `asker` chose.
        id: u64,
        /// The range whose replicas to compare.
        range: RangeId,
        /// The epoch of the chain whose replicas are compared.
        epoch: Epoch,
        /// The scan cursor at which the interval of keys starts.
        from: u64,
    },
    /// Report the result of a replica comparison to an operator at this node.
    Verified {
        /// The id from `Input::Verify` or `Input::VerifyRanges`.
        id: u64,
        /// The result, or the reason why the comparison was refused.
        result: Result<Verification, String>,
    },
    /// Report the progress of the current repair or rebalance to the `heartbeat` state machine, which passes it on to all nodes.
    Moves {
        /// The ranges that have reached their planned replicas since the moves began.
        done: u32,
        /// The ranges that are still moving.
        left: u32,
    },
    /// Report the commander's new forecast to the `heartbeat` state machine, which passes it on to all nodes. None if it is empty.
    Forecast(Option<Arc<Forecast>>),
    /// Record an event for operators.
    Note(Event),
    /// The mesh has declared this incarnation dead (guard G24), so it cannot hold ranges any more. The process must restart with
    /// the same data directory, the next incarnation and empty memory. The text is the reason.
    BeginAgain(String),
}

/// Why an order has failed, with the explanation for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderError {
    /// The order was examined and refused.
    Refused(String),
    /// No commander has answered.
    Unanswered(String),
}

impl fmt::Display for OrderError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Refused(why) | Self::Unanswered(why)) = self;
        formatter.write_str(why)
    }
}
