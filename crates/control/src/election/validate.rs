//! Validates a peer's message before raft-rs sees it.
//!
//! raft-rs panics when one of its invariants is broken, and a faulty peer must not be able to cause that. An impossible message is dropped
//! without a reply. A message which proves that this node has lost data it acknowledged is fatal, and the node must exit.

use std::collections::BTreeSet;

use super::storage;
use keyval_messages::election::{ElectionMessage, Entry, Membership, MessageKind, Snapshot};
use keyval_types::{NodeId, Version};

/// The largest accepted term or index. No real counter comes near it, and the sum of two cannot overflow.
const MAX_NUMBER: u64 = 1 << 56;
/// The size limit for a Raft message's `context`. Every valid context (a ReadIndex id or a campaign type) is shorter.
const MAX_CONTEXT_BYTES: usize = 64;

/// The local Raft state that a message is checked against.
pub(super) struct LocalState<'a> {
    pub me: NodeId,
    pub term: u64,
    pub commander: u64,
    pub is_leader: bool,
    pub committed: u64,
    pub last: u64,
    pub version: Version,
    pub term_at: &'a dyn Fn(u64) -> Option<u64>,
}

/// Why a message is not passed to raft-rs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The message is impossible or not meant for this node, and is dropped.
    Refused(&'static str),
    /// The message shows that this node's state cannot be trusted. The node exits with this reason.
    Fatal(String),
}

use Rejection::{Fatal, Refused};

/// Checks whether a message is safe to pass to raft-rs.
pub(super) fn check(from: NodeId, message: &ElectionMessage, local: &LocalState<'_>) -> Result<(), Rejection> {
    if from == local.me || from.0 == 0 {
        return Err(Refused("not sent by another node"));
    }
    check_numbers(message)?;
    if message.snapshot.is_some() != (message.kind == MessageKind::Snapshot) {
        return Err(Refused("an unexpected snapshot"));
    }
    if !message.entries.is_empty() && message.kind != MessageKind::Append {
        return Err(Refused("unexpected records"));
    }
    match message.kind {
        MessageKind::Append => check_append(message, local),
        MessageKind::Heartbeat => check_heartbeat(message, local),
        MessageKind::Snapshot => {
            message.snapshot.as_ref().map_or(Ok(()), |received| check_snapshot(received, message, local))
        }
        MessageKind::AppendResponse if !message.reject && local.is_leader && message.index > local.last => {
            Err(Refused("acknowledges entries that were not sent"))
        }
        MessageKind::TimeoutNow if message.term.0 != local.term || from.0 != local.commander => {
            Err(Refused("an election requested by a node that is not the commander"))
        }
        _ => Ok(()),
    }
}

fn check_numbers(message: &ElectionMessage) -> Result<(), Rejection> {
    let numbers =
        [message.term.0, message.log_term, message.index, message.commit, message.commit_term, message.reject_hint];
    if numbers.iter().any(|number| *number > MAX_NUMBER) {
        return Err(Refused("a number out of range"));
    }
    if message.term.0 == 0 {
        return Err(Refused("no term"));
    }
    if message.context.len() > MAX_CONTEXT_BYTES {
        return Err(Refused("a context that is too long"));
    }
    Ok(())
}

fn check_append(message: &ElectionMessage, local: &LocalState<'_>) -> Result<(), Rejection> {
    if message.term.0 < local.term {
        return Ok(());
    }
    if local.is_leader && message.term.0 == local.term {
        return Err(Refused("another commander in this term"));
    }
    // raft-rs reports term 0 for an index outside its log, so a `log_term` of 0 would match there.
    if (message.index == 0) != (message.log_term == 0) {
        return Err(Refused("a log position without a term"));
    }
    let (mut index, mut term) = (message.index, message.log_term);
    for Entry { index: next, term: of, .. } in &message.entries {
        if *next != index + 1 || of.0 < term || of.0 > message.term.0 {
            return Err(Refused("records out of order"));
        }
        (index, term) = (*next, of.0);
        if *next <= local.committed && (local.term_at)(*next).is_some_and(|mine| mine != of.0) {
            return Err(Fatal(format!(
                "record {next} is committed here with another term than the commander's: this data directory and the mesh \
                 contradict each other; start this node with an empty data directory to join as a new one"
            )));
        }
    }
    Ok(())
}

fn check_heartbeat(message: &ElectionMessage, local: &LocalState<'_>) -> Result<(), Rejection> {
    if message.term.0 < local.term {
        return Ok(());
    }
    if local.is_leader && message.term.0 == local.term {
        return Err(Refused("another commander in this term"));
    }
    // A heartbeat's commit index never exceeds what this node has durably acknowledged to that leader.
    if message.commit > local.last {
        return Err(Fatal(format!(
            "this node had acknowledged the log up to record {}, and now has {}: its data directory is an older copy or lost \
             what was synced; start it with an empty data directory to join as a new one",
            message.commit, local.last
        )));
    }
    Ok(())
}

fn check_snapshot(received: &Snapshot, message: &ElectionMessage, local: &LocalState<'_>) -> Result<(), Rejection> {
    if message.term.0 < local.term {
        return Ok(());
    }
    if local.is_leader && message.term.0 == local.term {
        return Err(Refused("another commander in this term"));
    }
    if received.index == 0 || received.index > MAX_NUMBER || received.term > message.term || received.term.0 == 0 {
        return Err(Refused("a snapshot without a valid log position"));
    }
    if !is_valid_membership(&received.seats) {
        return Err(Refused("an inconsistent set of voters"));
    }
    let (dictionary, _) = storage::read_snapshot(&received.data).map_err(|error| {
        Fatal(format!("{error}; the commander runs another version? Upgrade this node; nothing here was changed"))
    })?;
    if received.index > local.committed && dictionary.version < local.version {
        return Err(Fatal(format!(
            "an operator recovered the mesh at dictionary version {}, but this node has version {}: start it with \
             an empty data directory to join as a new one",
            dictionary.version, local.version
        )));
    }
    Ok(())
}

/// Whether a configuration satisfies the invariants of joint consensus.
pub(super) fn is_valid_membership(seats: &Membership) -> bool {
    let set = |nodes: &[NodeId]| nodes.iter().copied().collect::<BTreeSet<NodeId>>();
    let (voters, learners) = (set(&seats.voters), set(&seats.learners));
    let (outgoing, next) = (set(&seats.outgoing), set(&seats.learners_next));
    let all = [&seats.voters, &seats.learners, &seats.outgoing, &seats.learners_next];
    let sets = [&voters, &learners, &outgoing, &next];
    !voters.is_empty()
        && all.iter().zip(sets).all(|(listed, set)| listed.len() == set.len() && !set.contains(&NodeId(0)))
        && learners.is_disjoint(&voters)
        && learners.is_disjoint(&outgoing)
        && next.is_subset(&outgoing)
        && next.is_disjoint(&voters)
        && (!outgoing.is_empty() || (next.is_empty() && !seats.auto_leave))
}
