//! What a handler returns to the session: a reply, and perhaps an action that only the session can perform.

use keyval_acl::UserEdit;
use keyval_messages::client::Reply;
use keyval_messages::config::ConfigChange;
use keyval_messages::node::clients::ControlClients;
use keyval_types::NodeId;

use crate::measurements::{LatencyEvent, LogKind};
use crate::replica_wait::Wait;

/// The outcome of a command that the session answers by itself.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandOutcome {
    /// The reply, to be encoded in the protocol that the connection has *after* the command.
    pub reply: Reply,
    /// Whether to close the connection once the reply is written.
    pub close: bool,
    /// What the session must also do to the node or to other connections.
    pub action: Option<Action>,
}

impl From<Reply> for CommandOutcome {
    fn from(reply: Reply) -> Self {
        Self { reply, close: false, action: None }
    }
}

pub(super) fn ran(result: Result<Reply, Reply>) -> CommandOutcome {
    result.unwrap_or_else(|error| error).into()
}

/// What a command asks of the node or of its other connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Closes the connections with these ids.
    Kill(Vec<u64>),
    /// Acts on the users.
    Acl(AclAction),
    /// Ends the blocking command of the connection with this id.
    Unblock(u64, Interruption),
    /// Acts on the node or the mesh.
    Server(ServerAction),
    /// Replaces the reply with one that waits for more replicas or syncs, if the command may block.
    Wait(Wait),
}

/// Why a command ends without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// Its timeout has passed, or `CLIENT UNBLOCK` has ended it like that.
    Timeout,
    /// `CLIENT UNBLOCK ... ERROR`.
    Error,
    /// The connection is closing. The client gets no reply.
    Close,
}

/// What a command asks of this node or of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerAction {
    /// Commits the changes. The reply waits until they are in effect.
    Configure(Vec<ConfigChange>),
    /// Like `Configure`, for the changes that replace this node as the primary of Sentinel clients.
    FailOver(NodeId, Vec<ConfigChange>),
    /// Begins or ends a pause of the clients. The reply waits until that is in effect.
    Pause(ControlClients),
    /// Restarts the counters of `INFO` from zero.
    ResetStats,
    /// Empties one of this node's command logs.
    ResetCommandLog(LogKind),
    /// Forgets this node's latency spikes of these events.
    ResetLatency(Vec<LatencyEvent>),
    /// Syncs the archives of these nodes. The reply waits for that.
    Save(Vec<NodeId>),
    /// Like `Save`, but replies at once.
    SaveInBackground(Vec<NodeId>),
    /// Starts a full compaction of the archives of these nodes.
    Compact(Vec<NodeId>),
    /// Stops this node as SIGTERM does. There is no reply.
    ShutDown,
    /// Defragments this node's memory and releases its free pages, in the background.
    PurgeMemory,
}

impl ServerAction {
    /// The outcome of a command that has this reply if the action succeeds.
    pub(super) fn then(self, reply: Reply) -> CommandOutcome {
        CommandOutcome { action: Some(Action::Server(self)), ..reply.into() }
    }
}

/// The part of an `ACL` subcommand that needs the node or the commander. The last two replace the handler's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AclAction {
    /// Commits a change to the revision of the handler's view.
    Edit(UserEdit),
    /// Replaces the users with those of the ACL file.
    Load,
    /// Writes this text to the ACL file.
    Save(Vec<u8>),
    /// Empties the log.
    ResetLog,
    /// Replies with at most this many entries of the log.
    ReadLog(usize),
    /// Replies with this many random hexadecimal digits.
    GeneratePassword(usize),
}
