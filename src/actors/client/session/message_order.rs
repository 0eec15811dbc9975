//! Makes the messages of one connection reach every subscriber in the order in which the client sent them.
//!
//! A plain `PUBLISH` leaves from this node, and one in a transaction or script from the head of a range, before that head replies.
//! Commands with the same *origin* keep their order by themselves, and stay pipelined. A command with another origin first waits for
//! the replies to the earlier commands, and then for the broker to flush the node that their messages have left from.

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dispatch::pubsub::Command;
use keyval_dispatch::transaction::Routing;
use keyval_dispatch::{KeyMap, Spec, Work, keys};
use keyval_engine::commands::cross_range::{may_be_oversized, may_escape};
use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::client::CommandArgsVec;
use keyval_types::{NodeId, RangeId};

use super::Core;
use super::actor::Context;
use super::scripting::{Resume, Suspension};
use crate::actors::state::node::Node;
use crate::actors::state::pubsub::flushed;
use keyval_dispatch::transaction::Transaction;

/// Where the messages of a command leave from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// The client's node.
    Local(NodeId),
    /// A range, and its head when the command started.
    Head(RangeId, NodeId),
    /// Any node, because a coordinator may run the command.
    Unknown,
}

impl Origin {
    fn of_range(range: RangeId, dictionary: &Dictionary) -> Self {
        let head = dictionary.chains.get(usize::from(range.0)).and_then(|chain| chain.head());
        head.map_or(Self::Unknown, |head| Self::Head(range, head.node))
    }

    /// None if the node is unknown, or if the range has moved since the command started.
    fn node(self, dictionary: &Dictionary) -> Option<NodeId> {
        match self {
            Self::Local(node) => Some(node),
            Self::Head(range, node) => (Self::of_range(range, dictionary) == self).then_some(node),
            Self::Unknown => None,
        }
    }
}

/// What a session remembers of its messages.
#[derive(Debug, Default)]
pub(super) struct MessageOrder {
    /// The origin of all messages of the connection that may not have reached their subscribers' nodes yet.
    pending: Option<Origin>,
}

impl MessageOrder {
    /// Whether a script or `EXEC` for a range may bypass [`MessageOrder::admit`], and start from its raw bytes.
    pub fn is_kept_by(&self, call: Call<'_>, range: RangeId, (node, dictionary): (&Node, &Dictionary)) -> bool {
        self.pending.is_some() && self.continues(Origin::of_range(range, dictionary))
            || !node.scripts.publishers.may_publish(call.args, &dictionary.scripts)
    }

    /// Whether a command with this origin is known to publish behind the pending messages.
    fn continues(&self, origin: Origin) -> bool {
        origin != Origin::Unknown && self.pending == Some(origin)
    }

    /// The origin of the messages that a command with this origin could overtake.
    fn conflict(&self, origin: Origin) -> Option<Origin> {
        self.pending.filter(|_| !self.continues(origin))
    }

    /// Returns the arguments if a command may start. Otherwise suspends the session, and dispatches the command again once it cannot
    /// overtake the connection's earlier messages.
    #[inline]
    pub(super) fn admit(
        &mut self,
        core: &mut Core,
        transaction: &Transaction,
        spec: &Spec,
        arguments: CommandArgsVec,
        context: &mut Context,
    ) -> Option<CommandArgsVec> {
        let is_candidate = match spec.work {
            _ if transaction.is_open() => spec.name == "exec",
            Work::Data(_, command) => command.work.is_compound,
            Work::PubSub(Command::Publish { .. }) => true,
            _ => false,
        };
        if is_candidate {
            self.await_earlier_messages(core, transaction, spec, arguments, context)
        } else {
            Some(arguments)
        }
    }

    fn await_earlier_messages(
        &mut self,
        core: &mut Core,
        transaction: &Transaction,
        spec: &Spec,
        arguments: CommandArgsVec,
        context: &mut Context,
    ) -> Option<CommandArgsVec> {
        let Some((origin, dictionary)) = origin_of(core, transaction, spec, &arguments) else { return Some(arguments) };
        if let Some(earlier) = self.conflict(origin) {
            // A command that is dispatched again after another wait has passed this check before, and must not wait again.
            if core.has_caught_up {
                self.pending = Some(Origin::Unknown);
                return Some(arguments);
            }
            if !core.pipeline.batch.is_done() {
                core.suspension = Suspension::AfterBatch(Box::new(arguments));
                return None;
            }
            let source = earlier.node(dictionary);
            let is_same_node = source.is_some() && source == origin.node(dictionary);
            let now = core.node.now().instant;
            if !is_same_node
                && let Some(flush) = core.node.pubsub.with(|broker, effects| broker.flush(now, source, effects))
            {
                self.pending = None;
                let node = core.node.clone();
                let again = async move {
                    flushed(&node, flush).await;
                    Resume::Again(arguments)
                };
                core.suspend(again, context);
                return None;
            }
        }
        self.pending = Some(origin);
        Some(arguments)
    }
}

/// The origin of a `PUBLISH`, script or `EXEC`, with the dictionary that it follows from. None if the command cannot publish.
fn origin_of<'c>(
    core: &'c Core,
    transaction: &Transaction,
    spec: &Spec,
    arguments: &[Bytes],
) -> Option<(Origin, &'c Dictionary)> {
    let dictionary: &Dictionary = &core.connection.published.as_ref()?.dictionary;
    let publishers = &core.node.scripts.publishers;
    let may_publish = |arguments: &[Bytes]| publishers.may_publish(Args(&arg_list(arguments)), &dictionary.scripts);
    let range = match spec.work {
        Work::PubSub(_) => return Some((Origin::Local(core.node.me.id), dictionary)),
        Work::Data(_, command) if may_publish(arguments) => {
            range_of_script(core, Call { command, args: Args(&arg_list(arguments)) })
        }
        Work::Transaction(_) if transaction.commands().any(|(_, queued)| may_publish(queued)) => {
            range_of_transaction(core, transaction)
        }
        _ => return None,
    };
    Some((range.map_or(Origin::Unknown, |range| Origin::of_range(range, dictionary)), dictionary))
}

/// Whether one head runs every script and transaction, in the order of the connection.
fn is_one_shard(core: &Core) -> bool {
    let shards = core.connection.shards(&core.node);
    shards.is_some_and(|shards| shards.is_packed() && !shards.dictionary.groups().is_moving())
}

/// The range in which a script is expected to stay. A coordinator may run it while one of its keys moves.
fn range_of_script(core: &Core, call: Call<'_>) -> Option<RangeId> {
    let locator = core.connection.planner(&core.node).locator();
    if is_one_shard(core) {
        return Some(locator.range_of(call.first_key().unwrap_or_default()));
    }
    let range = match locator.map() {
        KeyMap::Pinned(range) => Some(range),
        KeyMap::Sharded(_) => {
            let mut places = call.keys().map(|key| locator.place_of(key));
            let shared = places.next().filter(|first| first.source.is_none() && places.all(|place| place == *first));
            shared.map(|place| place.range)
        }
    };
    range.filter(|_| core.connection.is_confined(&core.node, call.args, locator))
}

/// The range in which the open transaction is expected to stay.
fn range_of_transaction(core: &Core, transaction: &Transaction) -> Option<RangeId> {
    let planner = core.connection.planner(&core.node);
    let locator = planner.locator();
    let may_leave = |spec: &Spec, queued: &[Bytes]| {
        may_be_oversized(queued)
            || may_escape(queued) && !core.connection.is_confined(&core.node, Args(&arg_list(queued)), locator)
            || locator.is_moving() && keys(spec, queued).any(|key| locator.place_of(key).source.is_some())
    };
    let routing = Routing {
        layout: planner.layout,
        dictionary: core.connection.dictionary(),
        is_from_client_port: core.connection.is_on_client_port(),
    };
    if is_one_shard(core) && !transaction.commands().any(|(_, queued)| may_be_oversized(queued)) {
        return transaction.range(&routing).or(locator.ranges().next());
    }
    transaction.range(&routing).filter(|_| !transaction.commands().any(|(spec, queued)| may_leave(spec, queued)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_origin_follows_itself_without_a_wait() {
        let head = |range, node| Origin::Head(RangeId(range), NodeId(node));
        let origins = [Origin::Local(NodeId(1)), head(0, 1), head(0, 2), head(1, 1), Origin::Unknown];
        for next in origins {
            assert_eq!(MessageOrder::default().conflict(next), None);
            for earlier in origins {
                let waits = earlier != next || next == Origin::Unknown;
                assert_eq!(MessageOrder { pending: Some(earlier) }.conflict(next), waits.then_some(earlier));
            }
        }
    }
}
