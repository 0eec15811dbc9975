//! The inputs and effects of the ownership machine.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::election::Proposed;
use crate::heartbeat::Adoption;
use keyval_messages::chain::ReplicaDigest;
use keyval_messages::events::Event;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Command, NodeDescriptor, Order, OwnershipMessage};
use keyval_messages::status::Verification;
use keyval_types::{Epoch, Incarnation, NodeId, RangeId, Stamp, Version};

/// An input of the ownership machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The machine's deadline has passed.
    Timer,
    /// A message from another node on the roster.
    Peer {
        /// The sender.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The message.
        message: OwnershipMessage,
    },
    /// The latest committed dictionary, term and commander, from the heartbeat machine.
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
        ailing: Vec<String>,
    },
    /// An incarnation has been silent for so long that it may be declared dead (G24).
    Expired {
        /// The silent node.
        node: NodeId,
        /// The silent incarnation.
        incarnation: Incarnation,
        /// How long it has been silent.
        silent_for: Duration,
    },
    /// One node cannot reach another, although the commander reaches both. Repeated while the partition lasts.
    Apart {
        /// The reporting node.
        by: NodeId,
        /// The node that the reporter cannot reach.
        about: NodeId,
        /// Both nodes have been reachable for a while, so the report is not the aftermath of one of them being isolated.
        lasting: bool,
    },
    /// The outcome of an `Effect::Propose`.
    Proposed {
        /// The id of the proposal.
        request: u64,
        /// Whether it was applied.
        outcome: Proposed,
    },
    /// An operator submits an order at this node. Answered by `Effect::Ordered`.
    Order {
        /// The id to use in the answer.
        id: u64,
        /// The order.
        order: Order,
    },
    /// A local store reports that a joining replica has received the whole range (G15).
    CaughtUp {
        /// The range that was copied.
        range: RangeId,
        /// The chain's epoch.
        epoch: Epoch,
        /// The joining replica.
        joiner: NodeId,
        /// The joining replica's incarnation.
        incarnation: Incarnation,
        /// The size of the range on this node.
        bytes: u64,
    },
    /// A local store reports that it has parked a range, and so is ready to hand over as its head (G20).
    Parked {
        /// The parked range.
        range: RangeId,
        /// The chain's epoch.
        epoch: Epoch,
    },
    /// An operator at this node asks whether all replicas hold the same data. Answered by `Effect::Verified`.
    Verify {
        /// The id to use in the answer.
        id: u64,
        /// The range to compare. None compares all.
        range: Option<RangeId>,
    },
    /// A local store reports the key count and digest of one interval of a range.
    Counted {
        /// The node that runs the comparison.
        asker: NodeId,
        /// That node's id for the query.
        id: u64,
        /// The count and digest.
        counted: ReplicaDigest,
    },
    /// A local store's answer to `Effect::Recollect`.
    Recollected {
        /// The id of the query.
        id: u64,
        /// For each range whose epoch the store knows: the last write of its complete copy, or None if it has no such copy.
        copies: Vec<(RangeId, Option<Stamp>)>,
    },
    /// A local store's answer to `Effect::Vouch`.
    Vouched {
        /// The id of the query.
        id: u64,
        /// The ranges that the store serves in the requested epoch.
        ranges: Vec<RangeId>,
    },
    /// Like [`Input::Verify`], for those of these ranges that exist.
    VerifyRanges {
        /// The id to use in the answer.
        id: u64,
        /// The numbers of the ranges.
        ranges: Range<u16>,
    },
    /// A local router has commands for a pinned range that does not exist.
    CreateRange(RangeId),
}

/// An effect of the ownership machine.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a message to a node on the roster. The message may be lost.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: OwnershipMessage,
    },
    /// Ask the election machine to append a command to the Raft log.
    Propose {
        /// The id that `Input::Proposed` returns with the outcome.
        request: u64,
        /// The command to append.
        command: Command,
    },
    /// Ask the election machine to transfer leadership.
    StepDown {
        /// The successor. None picks the most suitable voter.
        to: Option<NodeId>,
    },
    /// Ask the election machine to continue as the only voter from this dictionary version, because a majority of voters is lost.
    TakeOver(Version),
    /// Answer a join request.
    Answer {
        /// The connection on which the request arrived.
        connection: u64,
        /// The answer.
        answer: JoinAnswer,
    },
    /// Answer an order that was submitted at this node.
    Ordered {
        /// The id from `Input::Order`.
        id: u64,
        /// The output lines for the operator, or the reason for the failure.
        result: Result<Vec<String>, String>,
    },
    /// Ask the local store that heads a range to park it in preparation for a hand-over (G20).
    Park {
        /// The range to park.
        range: RangeId,
        /// The chain's epoch.
        epoch: Epoch,
    },
    /// Ask all local stores which of these ranges they serve (G19).
    Vouch {
        /// The id of the query.
        id: u64,
        /// The ranges, each with the epoch to confirm.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// Ask all local stores for the last write in their copies of these ranges.
    Recollect {
        /// The id of the query.
        id: u64,
        /// The ranges, each with its current epoch.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// Ask the local store that heads a range to have every replica report the digest of one interval.
    Count {
        /// The node that runs the comparison.
        asker: NodeId,
        /// That node's id for the query.
        id: u64,
        /// The range to compare.
        range: RangeId,
        /// The chain's epoch.
        epoch: Epoch,
        /// The scan position at which the interval starts.
        from: u64,
    },
    /// Report the result of a replica comparison to an operator at this node.
    Verified {
        /// The id from `Input::Verify` or `Input::VerifyRanges`.
        id: u64,
        /// The result, or the reason why the comparison was refused.
        result: Result<Verification, String>,
    },
    /// Report the progress of the current repair or rebalance to the heartbeat machine, which passes it on to all nodes.
    Moves {
        /// The ranges that have reached their planned replicas since the moves began.
        done: u32,
        /// The ranges that are still moving.
        left: u32,
    },
    /// Record an event for operators.
    Note(Event),
    /// The mesh has declared this incarnation dead (G24), so it cannot hold ranges any more. The process must restart with the same
    /// data directory, the next incarnation and empty memory. The text is the reason.
    BeginAgain(String),
}
