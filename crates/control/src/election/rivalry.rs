//! Two corrections to the pre-votes of raft-rs. Each saves a term, which costs several syncs (guard H8 in docs/internals/protocol.md).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use keyval_messages::election::{ElectionMessage, MessageKind};
use keyval_types::NodeId;
use raft::{Raft, StateRole};

use super::storage::RaftStorage;

/// Of two nodes whose pre-votes cross, the one with the lower priority, or else the higher id, gives up. Both might win theirs,
/// and split the votes. The sender's log must be as new as this node's.
pub(super) fn yield_to_rival(raft: &mut Raft<RaftStorage>, from: NodeId, message: &ElectionMessage) {
    let is_rival = message.kind == MessageKind::RequestPreVote
        && raft.state == StateRole::PreCandidate
        && message.term.0 == raft.term + 1;
    if is_rival && (message.priority, Reverse(from.0)) > (raft.priority, Reverse(raft.id)) {
        let term = raft.term;
        raft.become_follower(term, raft::INVALID_ID);
    }
}

/// Call this before raft-rs handles a vote, with all other nodes that have voted for this one in its term. A slow disk may have
/// delayed the vote until the pre-vote for the next term, in which raft-rs would ignore it. If it completes a majority, the node
/// returns to the election that it has won.
pub(super) fn count_late_vote(raft: &mut Raft<RaftStorage>, vote: &ElectionMessage, others: &BTreeSet<NodeId>) {
    if raft.state != StateRole::PreCandidate || vote.reject || vote.term.0 != raft.term {
        return;
    }
    let voters = others.iter().map(|node| node.0).chain([raft.id]).collect();
    if raft.prs().has_quorum(&voters) {
        raft.state = StateRole::Candidate;
        raft.mut_prs().reset_votes();
        voters.into_iter().for_each(|voter| raft.mut_prs().record_vote(voter, true));
    }
}
