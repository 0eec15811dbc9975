//! The pub/sub commands and `CLIENT TRACKING`, on the side of the connection. The node's [`Broker`] has the subscriptions.

mod pushes;
mod table;
pub mod tracking;

use bytes::Bytes;
use keyval_broker::{Broker, Scope};
use keyval_engine::commands::glob;
use keyval_messages::client::Reply;
use keyval_messages::pubsub::Topic;
use keyval_resp::Protocol;

use super::spec::{Flags, Spec, Work};
pub use super::state::Subscriptions;
use super::view::ConnectionState;
pub use super::work::Command;
pub use pushes::{encode_push, encode_redirect_broken};
pub(super) use table::COMMANDS;

impl Subscriptions {
    /// Counts the subscriptions of a client.
    pub fn of(broker: &Broker, client: u64) -> Self {
        let [channels, patterns, shard_channels] =
            [Topic::Channel, Topic::Pattern, Topic::ShardChannel].map(|topic| broker.count_of(client, topic) as u32);
        Self { channels, patterns, shard_channels }
    }

    /// Whether the connection has any subscription.
    #[inline]
    pub fn any(self) -> bool {
        self.channels | self.patterns | self.shard_channels != 0
    }
}

impl ConnectionState {
    /// Whether the connection is a RESP2 subscriber, which could not tell most replies from messages.
    #[inline]
    pub fn only_listens(&self) -> bool {
        self.subscriptions.any() && self.protocol == Protocol::Resp2
    }
}

/// Refuses a command that a RESP2 subscriber may not send.
pub(super) fn check_subscriber(state: &ConnectionState, spec: &Spec) -> Result<(), Reply> {
    let is_subscription = matches!(spec.work, Work::PubSub(Command::Subscribe(_) | Command::Unsubscribe(_)));
    if !state.only_listens() || is_subscription || matches!(spec.name, "ping" | "quit" | "reset") {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        spec.name
    )))
}

/// Refuses a data command of a monitor, in Valkey's words.
pub(super) fn check_monitor(state: &ConnectionState, spec: &Spec) -> Result<(), Reply> {
    match state.is_monitor && (spec.writes() || spec.flags.has(Flags::READONLY)) {
        true => Err(Reply::error("ERR Replica can't interact with the keyspace")),
        false => Ok(()),
    }
}

/// `PUBSUB CHANNELS [pattern]`
fn channels(broker: &Broker, topic: Topic, scope: Scope, arguments: &[Bytes]) -> Reply {
    match &arguments[2..] {
        [] => Reply::Array(broker.names(topic, scope).cloned().map(Reply::Bulk).collect()),
        [pattern] if pattern.len() > glob::LONGEST => glob::too_long().into(),
        [pattern] => Reply::Array(broker.names_matching(topic, scope, pattern).into_iter().map(Reply::Bulk).collect()),
        _ => Reply::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
            String::from_utf8_lossy(&arguments[1])
        )),
    }
}

/// `PUBSUB NUMSUB [channel ...]`
fn subscribers(broker: &Broker, topic: Topic, scope: Scope, arguments: &[Bytes]) -> Reply {
    let pair = |name: &Bytes| [Reply::Bulk(name.clone()), Reply::Integer(broker.listeners(topic, name, scope) as i64)];
    Reply::Array(arguments[2..].iter().flat_map(pair).collect())
}
