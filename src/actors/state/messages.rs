//! Messages between actors of different folders, other than the inputs of their state machines.

use std::ops::Range;
use std::sync::Arc;

use actix::Message;
use keyval_control::ownership::OrderError;
use keyval_dictionary::Published;
use keyval_dictionary::groups::{Evidence, MoveProgress, RangeLoad};
use keyval_dictionary::memory_rules::{Scope, ScopeUsage};
use keyval_messages::client::Reply;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::monitoring::ReportRequest;
use keyval_messages::node::MeshOrder;
use keyval_messages::ownership::NodeDescriptor;
use keyval_messages::request::RangeRequest;
use keyval_messages::status::Verification;
use keyval_messages::tasks::Task;
use keyval_types::{NodeId, RangeId};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use crate::actors::runtime::exit::Exit;

/// Asks the supervisor to exit the process.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct Shutdown {
    pub reason: String,
    pub exit: Exit,
}

/// Asks a store to reply with [`Healthy`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct HealthCheck;

/// A worker's reply to [`HealthCheck`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Healthy {
    pub worker: usize,
}

/// A new dictionary was published, so the roster may have changed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct RosterChanged(pub Arc<Published>);

/// The plan of which worker serves which client connection has changed.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct WorkersChanged;

/// A node asks to join the mesh.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct JoinRequest {
    pub candidate: NodeDescriptor,
    pub answer: oneshot::Sender<JoinAnswer>,
}

/// Asks the ownership actor to pass a request, such as a drain or a configuration change, to the commander.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct OrderRequest {
    pub order: MeshOrder,
    /// Receives the lines to show to the operator, or the reason for a refusal.
    pub answer: oneshot::Sender<Result<Vec<String>, OrderError>>,
}

/// Asks to compare the replicas of some ranges, or of all.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct VerifyRequest {
    pub ranges: Option<Range<u16>>,
    pub answer: oneshot::Sender<Result<Verification, String>>,
}

/// Where the response to a node's request goes.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub node: NodeId,
    /// Identifies the call at that node.
    pub id: u64,
}

/// Another node asks this one to run a task.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct TaskWanted {
    pub caller: Caller,
    pub task: Task,
}

/// Another node asks for this node's activity, slow log or hot keys.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReportWanted {
    pub caller: Caller,
    pub request: ReportRequest,
}

/// Requests on behalf of a client that are not ordered with its commands. The replies go to a channel, which closes after the last.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Query {
    /// The id of the client on whose behalf the requests are sent.
    pub client: u64,
    pub requests: Vec<RangeRequest>,
    /// Receives the replies, each with the index of its request in `requests`.
    pub reply_to: UnboundedSender<Vec<(u32, Reply)>>,
}

/// Asks a router what its worker knows about key groups.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct SampleGroups {
    /// Whether the coordinator hands over its evidence and clears it.
    pub takes_evidence: bool,
    pub answer: oneshot::Sender<GroupsSample>,
}

/// A worker's reply to [`SampleGroups`].
#[derive(Debug)]
pub struct GroupsSample {
    pub evidence: Evidence,
    /// The ranges that the worker heads.
    pub loads: Vec<RangeLoad>,
    /// The commands that other nodes have forwarded to its pinned and group ranges.
    pub forwarded: Vec<(RangeId, NodeId, u64)>,
    pub moves: Vec<(RangeId, MoveProgress)>,
    /// The memory of all its replicas, by scope.
    pub scopes: Vec<(Scope, ScopeUsage)>,
    /// The CPU time that the worker has used so far.
    pub cpu_us: u64,
}

/// Asks a gateway to stop accepting clients and to close its sessions. Each session keeps the receiver until its
/// commands are answered, or fails them when the value turns true.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct Close(pub tokio::sync::watch::Receiver<bool>);

/// Tells the sessions that the ACL users have changed, or that the node has just learned them.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct UsersChanged;
