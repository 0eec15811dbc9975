//! What the simulator exchanges with a process: its configuration, its inputs and its effects.

use std::sync::Arc;
use std::time::Duration;

use keyval_control::{election, heartbeat, joining, ownership};
use keyval_dictionary::Published;
use keyval_dictionary::history::History;
use keyval_faults::sites::SiteState;
use keyval_messages::archive::Record;
use keyval_messages::election::JournalWrite;
use keyval_messages::events::Event;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::node::NodeMessage;
use keyval_messages::ownership::{Chain, MeshSettings, NodeDescriptor};
use keyval_messages::pubsub::{Announcement, Publication};
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Response;
use keyval_messages::status::Verification;
use keyval_store::store::Limits;
use keyval_store::{router, store};
use keyval_types::{MeshId, NodeId, RangeId};

use super::control::Proposal;

/// The configuration of a process.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Whether to drop the events that this node reports for the mesh's history, so that they cause no messages or disk writes.
    pub loses_observations: bool,
    /// The identity that the node presents when it joins.
    pub candidate: NodeDescriptor,
    /// The settings with which the node would found a mesh. They also apply until it joins one.
    pub settings: MeshSettings,
    /// The addresses to which the node sends join requests.
    pub join: Vec<String>,
    /// Whether the node founds a mesh if none of its join addresses belongs to one (`mesh.found`).
    pub found: bool,
    /// The number of workers, each with one store.
    pub workers: usize,
    /// How long a command may be held while its range is unavailable.
    pub park: Duration,
    /// The size limits of the stores.
    pub limits: Limits,
    /// The seed for the random generators of the process's state machines.
    pub seed: u64,
    /// The fault injection sites that are enabled in this process.
    pub luck: SiteState,
}

/// Identifies one state machine of a process, for example to stall it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MachineId {
    /// The state machine that looks for a mesh to join.
    Joining,
    /// The state machine that runs Raft.
    Election,
    /// The state machine that detects failures and grants leases.
    Heartbeat,
    /// The state machine that plans changes to the dictionary.
    Ownership,
    /// The state machine that holds the replicas of the worker with this index.
    Store(usize),
    /// The router: the state machine that forwards client commands to the heads of their ranges.
    Door,
}

/// An input for one of the state machines of a simulated process.
#[derive(Clone, Debug)]
pub(crate) enum NodeInput {
    /// An input for the joining state machine, which looks for a mesh.
    Joining(joining::Input),
    /// An input for the election state machine, which runs Raft.
    Election(election::Input),
    /// An input for the heartbeat state machine, which detects failures and grants leases.
    Heartbeat(heartbeat::Input),
    /// An input for the ownership state machine, which plans changes to the dictionary.
    Ownership(ownership::Input),
    /// An input for the store (the state machine that holds replicas) of the worker with this index.
    Store(usize, store::Input),
    /// An input for the router, which forwards client commands to the heads of their ranges.
    Router(router::Input),
}

/// An effect that leaves the process, or that the simulator observes.
#[derive(Debug)]
pub(crate) enum Output {
    /// Sends a message to a peer, on the connection lane (control, data or bulk) for its type.
    Send(NodeId, NodeMessage),
    /// Sends a reply on the connection with this id.
    SendBack(u64, NodeMessage),
    /// Writes to the Raft journal.
    Persist(JournalWrite),
    /// Time a sync on the disk.
    ProbeDisk,
    /// Writes to the archive: the worker, the number of the write, and its records.
    Archive(usize, u64, Vec<Record>),
    /// Writes a frame at an offset of a worker's ring.
    Ring(usize, u64, Vec<u8>),
    /// A store of this node is about to get a request of a coordinator.
    Coordinating(Box<RangeRequest>),
    /// Loads these ranges from the node's archive for a worker's store.
    Recall(usize, Vec<RangeId>),
    /// Looks up these ranges in the shared archive for a worker's store.
    Salvage(usize, Vec<store::Lookup>),
    /// Sends a join request to this address.
    Ask(String),
    /// Founds a new mesh.
    Found,
    /// The node has joined this mesh.
    Joined(MeshId, MeshSettings),
    /// Answers the join request on the connection with this id.
    JoinAnswer(u64, JoinAnswer),
    /// Replies to a client's command: the id of its pipelined batch, the command's index in that batch, and the reply.
    Answer(u64, u32, Response),
    /// Replies to the operator command with this id.
    Ordered(u64, Result<Vec<String>, String>),
    /// Replies to the operator's request to compare replicas with this id.
    Verified(u64, Result<Verification, String>),
    /// The node has published a new committed state.
    Published(Arc<Published>),
    /// The node has proposed this Raft command as commander.
    Proposed(Proposal),
    /// This node, as coordinator of a cross-range transaction, sends a request to the head on the given node, which may be itself.
    Requested(NodeId, RangeRequest),
    /// A store on this node receives a request from the given node, which coordinates a cross-range transaction.
    Received(NodeId, RangeRequest),
    /// A store has executed a command as head of this range under this chain, and is replying now.
    Executed(RangeId, Arc<Chain>),
    /// A store has served a read of this range under this chain, although it is not the head.
    Read(RangeId, Arc<Chain>),
    /// A store sends out the pub/sub messages and keyspace notifications that writes to this range caused, under this chain.
    Announced(RangeId, Arc<Chain>, Vec<Announcement>),
    /// The subscriber with this id receives a message.
    Delivered(u64, Publication),
    /// The node closes the connection of the subscriber with this id.
    Disconnected(u64),
    /// The node reports an event for operators, such as an election.
    Note(Event),
    /// The node publishes the mesh's replicated event history, as far as it has applied it.
    History(Arc<History>),
    /// A log message from a node that has not joined a mesh yet.
    Say(String),
    /// The process exits for this reason.
    End(String),
    /// The process exits for this reason, and restarts with the same disk.
    BeginAgain(String),
}
