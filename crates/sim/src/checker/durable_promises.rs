//! A Raft message promises only what is durable. When a node sends a vote, an acknowledgement or a commander's message, its disk
//! already has the term, the vote and the entries, so a restart cannot undo them.
//!
//! A commander may commit an entry that only other voters have on disk. A sole voter cannot, so whatever it reports as committed
//! must be on its own disk.

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_messages::election::{ElectionMessage, MessageKind, Recovered};

/// Checks that the term, vote and entries that a Raft message vouches for are already on the sender's disk.
#[derive(Debug, Default)]
pub struct DurablePromises;

impl Checker for DurablePromises {
    fn name(&self) -> &'static str {
        "durable_promises"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Said { node, message, stable, reached, alone } = fact else { return Ok(()) };
        missing_from_disk(message, stable, *reached, *alone).map_or(Ok(()), |lack| {
            let ElectionMessage { kind, term, index, commit, .. } = message;
            Err(format!(
                "{node:?} sends {kind:?} in term {term} of record {index}, commit {commit}, but its disk has {lack}"
            ))
        })
    }
}

/// Describes the sender's disk if it lacks the term, vote or entries that the message vouches for.
fn missing_from_disk(message: &ElectionMessage, stable: &Recovered, reached: u64, alone: bool) -> Option<String> {
    use MessageKind::{Append, AppendResponse, Heartbeat, RequestVote, RequestVoteResponse};
    let grants = matches!(message.kind, AppendResponse | RequestVoteResponse) && !message.reject;
    let leads = matches!(message.kind, Append | Heartbeat);
    if !grants && !leads && message.kind != RequestVote {
        return None;
    }
    // One sync may cover both an acknowledged entry and its replacement from a later term. The older acknowledgement is then sent
    // late, as if the network had delayed it. It was true in its own term, so compare it with the log of that term.
    let last = if stable.hard.term > message.term { reached } else { stable.last_index() };
    if stable.hard.term < message.term {
        return Some(format!("term {}", stable.hard.term));
    }
    if message.kind == RequestVoteResponse && stable.hard.term == message.term && stable.hard.vote.is_none() {
        return Some("no vote".into());
    }
    let promised = match message.kind {
        AppendResponse => message.index,
        Append | Heartbeat if alone => message.commit,
        _ => 0,
    };
    (last < promised).then(|| format!("records up to {last}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::election::{Entry, HardState, Payload};
    use keyval_types::{NodeId, Term};

    fn message(kind: MessageKind, term: u64, index: u64, commit: u64) -> ElectionMessage {
        ElectionMessage {
            kind,
            term: Term(term),
            log_term: 0,
            index,
            entries: Vec::new(),
            commit,
            commit_term: 0,
            snapshot: None,
            reject: false,
            reject_hint: 0,
            context: Vec::new(),
            priority: 0,
        }
    }

    #[test]
    fn a_promise_that_is_not_durable_is_found() {
        let entries = (1..=4).map(|index| Entry { index, term: Term(2), payload: Payload::Empty }).collect();
        let hard = HardState { term: Term(5), vote: None, commit: 4 };
        let stable = Recovered { hard, snapshot: None, entries };
        let send = |kind, term, index, commit, alone| {
            let message = message(kind, term, index, commit);
            let fact = Fact::Said { node: NodeId(1), message: &message, stable: &stable, reached: 6, alone };
            DurablePromises.observe(Time(0), &fact)
        };
        assert_eq!(send(MessageKind::AppendResponse, 5, 4, 0, false), Ok(()));
        assert!(send(MessageKind::AppendResponse, 5, 5, 0, false).unwrap_err().contains("records up to 4"));
        // A message of an older term is compared with the log as of that term.
        assert_eq!(send(MessageKind::AppendResponse, 4, 6, 0, false), Ok(()));
        assert!(send(MessageKind::AppendResponse, 4, 7, 0, false).unwrap_err().contains("records up to 6"));
        assert!(send(MessageKind::RequestVoteResponse, 5, 0, 0, false).unwrap_err().contains("no vote"));
        assert!(send(MessageKind::RequestVote, 6, 0, 0, false).unwrap_err().contains("term 5"));
        assert_eq!(send(MessageKind::Append, 5, 4, 9, false), Ok(()));
        assert!(send(MessageKind::Append, 5, 4, 9, true).unwrap_err().contains("records up to 4"));
    }
}
