//! What executes a command: the [`Work`] of a table entry, and the data that its variants hold.

use bytes::Bytes;
use keyval_broker::{Broker, Scope};
use keyval_engine::commands::scripting::{Clock, Sha};
use keyval_engine::commands::{DataCommand, Route};
use keyval_messages::client::Reply;
use keyval_messages::pubsub::Topic;
use keyval_messages::scripts::{ScriptChange, Scripts};

use crate::action::CommandOutcome;
use crate::view::{ConnectionState, View};

/// What executes a command.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// The client's session, without touching any data.
    Connection(fn(&mut ConnectionState, &View, &[Bytes]) -> CommandOutcome),
    /// The heads of ranges, by a handler of the data engine.
    Data(Route, &'static DataCommand),
    /// The heads of ranges, from their replication state (`keyval_store::chain::execution::follow`).
    Head(Route),
    /// The client's session, which scans the ranges in rounds.
    Walk(Goal),
    /// The node's handler of operator commands.
    Mesh,
    /// Nothing: the command has only subcommands.
    Subcommands,
    /// The connection's [`Transaction`](super::transaction::Transaction).
    Transaction(Control),
    /// The session, with the commander if the scripts change.
    Scripting(Handler),
    /// The session, with the node's broker.
    PubSub(Command),
}

/// What a walk looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Every key that matches a pattern.
    Matching,
    /// One key.
    Random,
}

/// The commands that control a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// `MULTI`.
    Multi,
    /// `EXEC`.
    Exec,
    /// `DISCARD`.
    Discard,
    /// `WATCH`.
    Watch,
    /// `UNWATCH`.
    Unwatch,
}

/// What a session asks of the broker.
#[derive(Clone, Copy, Debug)]
pub enum Command {
    /// `SUBSCRIBE`, `PSUBSCRIBE` or `SSUBSCRIBE`.
    Subscribe(Topic),
    /// `UNSUBSCRIBE`, `PUNSUBSCRIBE` or `SUNSUBSCRIBE`.
    Unsubscribe(Topic),
    /// `PUBLISH` or `SPUBLISH`.
    Publish {
        /// `SPUBLISH`.
        is_sharded: bool,
    },
    /// A subcommand of `PUBSUB`.
    Query(fn(&Broker, Scope, &[Bytes]) -> Reply),
    /// `CLIENT TRACKING`.
    Tracking,
    /// `MONITOR`.
    Monitor,
}

/// A subcommand of `SCRIPT` or `FUNCTION`.
pub type Handler = fn(&Catalog<'_>, &[Bytes]) -> Result<Step, Reply>;

/// What a node knows of scripts.
#[derive(Clone, Copy)]
pub struct Catalog<'a> {
    /// The committed scripts and libraries.
    pub scripts: &'a Scripts,
    /// Finds a source in the node's [`EvalCache`](crate::scripting::EvalCache).
    pub cached: &'a dyn Fn(Sha) -> Option<Bytes>,
    /// Bounds the time for checking a script or library.
    pub clock: Clock,
    /// The value of `redis.REDIS_VERSION_NUM` while a library loads.
    pub redis_version: u32,
}

/// What the session does for a subcommand.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Replies.
    Reply(Reply),
    /// Replies if the node has caught up with the commander since the command arrived. Otherwise it does so, and asks again.
    ReplyIfCurrent(Reply),
    /// Has the commander commit a change, and replies once this node knows it.
    Change(ScriptChange, Reply),
    /// Sends [`kill_requests`](crate::scripting::kill_requests).
    Kill,
}
