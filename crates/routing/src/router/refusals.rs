//! The router's error replies. docs/errors.md lists the codes, which must not change because clients act on them.
//!
//! Many clients retry on `TRYAGAIN` and `CLUSTERDOWN`, so these are sent only if nothing of the command was applied. No client knows
//! `UNCERTAIN`, so none retries on it.

use super::{CommandId, Destination, Router};
use keyval_dictionary::Dictionary;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_types::{NodeId, RangeId};

/// Why the router holds (parks) a command instead of sending it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParkReason {
    /// The range is moving to another head.
    Moving,
    /// The head still owns the range, but held the command until it timed out, without applying it.
    Held,
    /// The queues of the head are full.
    Busy,
    /// The head cannot be reached.
    Unreachable,
    /// The command has a number, and the outcome of its last send is unknown.
    Lost,
    /// An earlier command of the same session and range must complete first.
    Order,
}

/// The approximate memory that a request takes, in bytes.
pub(super) fn bytes_of(request: &RangeRequest) -> usize {
    64 + request.contents().iter().map(|word| word.len() + 32).sum::<usize>()
}

pub(super) fn too_many_parked() -> Reply {
    Reply::error("TRYAGAIN too many commands are held at this node; nothing was applied")
}

/// The error for a script that first turns out to need other ranges after a later command for its range has already run.
pub(super) fn script_overtaken() -> Reply {
    Reply::error(
        "TRYAGAIN the script used a key that it did not declare, and a later command of this pipeline ran first; nothing was applied",
    )
}

/// The reply to a write that was sent on a connection that then broke.
pub(super) fn link_broke(name: &str) -> Reply {
    Reply::error(format!(
        "UNCERTAIN the link to {name} broke before it replied; the command may or may not have been applied"
    ))
}

/// The reply to a write that timed out.
pub(super) fn unanswered(name: &str) -> Reply {
    Reply::error(format!("UNCERTAIN {name} did not reply in time; the command may or may not have been applied"))
}

/// The reply to a write whose head could not tell whether all replicas have it.
pub(super) fn unconfirmed() -> Reply {
    Reply::error(
        "UNCERTAIN not all replicas confirmed in time (see keyval ctl status); the command may or may not have been applied",
    )
}

/// The reply to a write whose head was declared dead.
pub(super) fn head_lost(name: &str) -> Reply {
    Reply::error(format!("UNCERTAIN {name} was lost before it replied; the command may or may not have been applied"))
}

impl Router {
    /// The error for a command that the router has held until its deadline without getting it applied.
    pub(super) fn refusal(&self, command: CommandId) -> Reply {
        let range = self.request(command).range();
        let write = self.request(command).write;
        let reason = self.entry(command).park_reason;
        let Some(adoption) = &self.adoption else {
            return Reply::error("CLUSTERDOWN this node has no dictionary yet; nothing was applied");
        };
        let slots = describe(range, &adoption.published.dictionary);
        if self.route(range).is_none() {
            let commander = if adoption.published.commander.is_none() { ", and no commander is known" } else { "" };
            return Reply::error(format!("CLUSTERDOWN no node serves {slots} now{commander}; nothing was applied"));
        }
        if adoption.published.commander.is_none() {
            return Reply::error(format!(
                "CLUSTERDOWN no commander is known that could assign {slots}; nothing was applied"
            ));
        }
        if write && reason == ParkReason::Held && adoption.published.dictionary.paused.is_some() {
            return Reply::error(
                "TRYAGAIN writes are paused by an operator (keyval ctl resume or MESH RESUME resumes them); nothing was applied",
            );
        }
        let cause = match reason {
            ParkReason::Moving => "are moving to another head",
            ParkReason::Order => "timed out on an earlier command of this connection",
            ParkReason::Held => "could not be served by their head in time",
            ParkReason::Busy => "are headed by a node whose queues are full",
            ParkReason::Unreachable | ParkReason::Lost => "are headed by a node that cannot be reached",
        };
        Reply::error(format!("TRYAGAIN {slots} {cause}; nothing was applied"))
    }

    /// The receiver of a message, for error messages.
    pub(super) fn name_of(&self, to: Destination) -> String {
        to.node().map_or_else(|| "this node's store".to_owned(), |node| self.name(node))
    }

    /// A node's name, for error messages.
    pub(super) fn name(&self, node: NodeId) -> String {
        let member = self.dictionary().and_then(|known| known.member(node));
        member.map_or_else(|| format!("node {node}"), |member| member.node.name.clone())
    }
}

/// Describes the keys of a range, for error messages.
fn describe(range: RangeId, dictionary: &Dictionary) -> String {
    if let Some(database) = dictionary.pinned_database(range) {
        return format!("the keys of database {database}");
    }
    if dictionary.is_group_range(range) {
        let group = dictionary.groups().of_range(range);
        return group
            .map_or_else(|| "the keys of a former group".to_owned(), |it| format!("the keys of group {}", it.name));
    }
    let (first, last) = range.slots(dictionary.sharded_ranges().max(1));
    format!("slots {first}-{last}")
}
