//! Converts between keyval's Raft messages and those of raft-rs. `*_in` converts to the raft-rs type, and `*_out` from it.
//!
//! The wire and the disk carry the plain types of `keyval_messages::election`, so protobuf never parses bytes from a socket or a file. A
//! membership change is stored as CBOR in the `context` of its entry. raft-rs reads its own encoding of the change (`data`) only once,
//! when the change is proposed.

use raft::eraftpb as lib;
use raft::prelude::ConfChangeV2;

use keyval_messages::election::{
    ElectionMessage, Entry, HardState, Membership, MembershipChange, MessageKind, Payload, Snapshot,
};
use keyval_types::{NodeId, Term};
use keyval_wire::codec;

pub(super) fn message_in(from: NodeId, to: NodeId, message: ElectionMessage) -> lib::Message {
    let mut converted = lib::Message::default();
    converted.set_msg_type(kind_in(message.kind));
    converted.from = from.0;
    converted.to = to.0;
    converted.term = message.term.0;
    converted.log_term = message.log_term;
    converted.index = message.index;
    converted.set_entries(message.entries.into_iter().map(entry_in).collect::<Vec<_>>().into());
    converted.commit = message.commit;
    converted.commit_term = message.commit_term;
    converted.reject = message.reject;
    converted.reject_hint = message.reject_hint;
    converted.context = message.context.into();
    converted.priority = message.priority;
    if let Some(snapshot) = message.snapshot {
        converted.set_snapshot(snapshot_in(*snapshot));
    }
    converted
}

/// Converts an outgoing message and returns it with its recipient. Returns `None` for kinds that are never sent to a peer.
pub(super) fn message_out(mut outgoing: lib::Message) -> Option<(NodeId, ElectionMessage)> {
    let kind = kind_out(outgoing.get_msg_type())?;
    let snapshot = (kind == MessageKind::Snapshot).then(|| Box::new(snapshot_out(&outgoing.take_snapshot())));
    let message = ElectionMessage {
        kind,
        term: Term(outgoing.term),
        log_term: outgoing.log_term,
        index: outgoing.index,
        entries: outgoing.take_entries().into_iter().map(|entry| entry_out(&entry)).collect(),
        commit: outgoing.commit,
        commit_term: outgoing.commit_term,
        snapshot,
        reject: outgoing.reject,
        reject_hint: outgoing.reject_hint,
        context: outgoing.context.to_vec(),
        priority: outgoing.priority,
    };
    Some((NodeId(outgoing.to), message))
}

pub(super) fn entry_in(entry: Entry) -> lib::Entry {
    let mut raft_entry = lib::Entry { index: entry.index, term: entry.term.0, ..Default::default() };
    match entry.payload {
        Payload::Empty => {}
        Payload::Command(data) => raft_entry.data = data.into(),
        Payload::Seats(change) => {
            raft_entry.set_entry_type(lib::EntryType::EntryConfChangeV2);
            raft_entry.context = change_bytes(&change).into();
        }
    }
    raft_entry
}

pub(super) fn entry_out(raft_entry: &lib::Entry) -> Entry {
    let payload = match raft_entry.get_entry_type() {
        lib::EntryType::EntryNormal if raft_entry.data.is_empty() => Payload::Empty,
        lib::EntryType::EntryNormal => Payload::Command(raft_entry.data.to_vec()),
        _ => Payload::Seats(change_of(raft_entry)),
    };
    Entry { index: raft_entry.index, term: Term(raft_entry.term), payload }
}

/// The membership change in an entry. raft-rs leaves a joint configuration by proposing an empty entry, which maps to the default change.
pub(super) fn change_of(raft_entry: &lib::Entry) -> MembershipChange {
    if raft_entry.context.is_empty() {
        return MembershipChange::default();
    }
    codec::decode(&raft_entry.context).expect("written by change_bytes, in this process")
}

/// Encodes a membership change for the `context` of its entry.
pub(super) fn change_bytes(change: &MembershipChange) -> Vec<u8> {
    if change.leaves_joint() { Vec::new() } else { codec::encode(change) }
}

pub(super) fn change_in(change: &MembershipChange) -> ConfChangeV2 {
    let mut change_in = ConfChangeV2::default();
    let of = |nodes: &[NodeId], kind| {
        nodes.iter().map(|node| raft_single(*node, kind)).collect::<Vec<lib::ConfChangeSingle>>()
    };
    let mut changes = of(&change.voters, lib::ConfChangeType::AddNode);
    changes.extend(of(&change.learners, lib::ConfChangeType::AddLearnerNode));
    changes.extend(of(&change.gone, lib::ConfChangeType::RemoveNode));
    change_in.set_changes(changes.into());
    change_in
}

fn raft_single(node: NodeId, kind: lib::ConfChangeType) -> lib::ConfChangeSingle {
    let mut single = lib::ConfChangeSingle { node_id: node.0, ..Default::default() };
    single.set_change_type(kind);
    single
}

pub(super) fn seats_in(seats: &Membership) -> lib::ConfState {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<u64>>();
    let mut state = lib::ConfState::default();
    state.set_voters(ids(&seats.voters));
    state.set_learners(ids(&seats.learners));
    state.set_voters_outgoing(ids(&seats.outgoing));
    state.set_learners_next(ids(&seats.learners_next));
    state.auto_leave = seats.auto_leave;
    state
}

/// Converts a Raft configuration, sorting each set by node id.
pub(super) fn seats_out(state: &lib::ConfState) -> Membership {
    let nodes = |ids: &[u64]| {
        let mut nodes: Vec<NodeId> = ids.iter().map(|id| NodeId(*id)).collect();
        nodes.sort();
        nodes
    };
    Membership {
        voters: nodes(&state.voters),
        learners: nodes(&state.learners),
        outgoing: nodes(&state.voters_outgoing),
        learners_next: nodes(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}

pub(super) fn snapshot_in(snapshot: Snapshot) -> lib::Snapshot {
    let mut raft_snapshot = lib::Snapshot::default();
    let metadata = raft_snapshot.mut_metadata();
    metadata.index = snapshot.index;
    metadata.term = snapshot.term.0;
    metadata.set_conf_state(seats_in(&snapshot.seats));
    raft_snapshot.data = snapshot.data.into();
    raft_snapshot
}

pub(super) fn snapshot_out(raft_snapshot: &lib::Snapshot) -> Snapshot {
    let metadata = raft_snapshot.get_metadata();
    Snapshot {
        index: metadata.index,
        term: Term(metadata.term),
        seats: seats_out(metadata.get_conf_state()),
        data: raft_snapshot.data.to_vec(),
    }
}

pub(super) fn hard_in(hard: HardState) -> lib::HardState {
    let vote = hard.vote.map_or(raft::INVALID_ID, |node| node.0);
    lib::HardState { term: hard.term.0, vote, commit: hard.commit, ..Default::default() }
}

pub(super) fn hard_out(hard: &lib::HardState) -> HardState {
    HardState { term: Term(hard.term), vote: node(hard.vote), commit: hard.commit }
}

/// Converts a raft-rs node id, where 0 means "no node".
pub(super) fn node(id: u64) -> Option<NodeId> {
    (id != raft::INVALID_ID).then_some(NodeId(id))
}

fn kind_in(kind: MessageKind) -> lib::MessageType {
    use lib::MessageType as Lib;
    match kind {
        MessageKind::Append => Lib::MsgAppend,
        MessageKind::AppendResponse => Lib::MsgAppendResponse,
        MessageKind::RequestVote => Lib::MsgRequestVote,
        MessageKind::RequestVoteResponse => Lib::MsgRequestVoteResponse,
        MessageKind::RequestPreVote => Lib::MsgRequestPreVote,
        MessageKind::RequestPreVoteResponse => Lib::MsgRequestPreVoteResponse,
        MessageKind::Snapshot => Lib::MsgSnapshot,
        MessageKind::Heartbeat => Lib::MsgHeartbeat,
        MessageKind::HeartbeatResponse => Lib::MsgHeartbeatResponse,
        MessageKind::TimeoutNow => Lib::MsgTimeoutNow,
    }
}

fn kind_out(kind: lib::MessageType) -> Option<MessageKind> {
    use lib::MessageType as Lib;
    Some(match kind {
        Lib::MsgAppend => MessageKind::Append,
        Lib::MsgAppendResponse => MessageKind::AppendResponse,
        Lib::MsgRequestVote => MessageKind::RequestVote,
        Lib::MsgRequestVoteResponse => MessageKind::RequestVoteResponse,
        Lib::MsgRequestPreVote => MessageKind::RequestPreVote,
        Lib::MsgRequestPreVoteResponse => MessageKind::RequestPreVoteResponse,
        Lib::MsgSnapshot => MessageKind::Snapshot,
        Lib::MsgHeartbeat => MessageKind::Heartbeat,
        Lib::MsgHeartbeatResponse => MessageKind::HeartbeatResponse,
        Lib::MsgTimeoutNow => MessageKind::TimeoutNow,
        // These are local to raft-rs, or forward a follower's request to the leader, which keyval never asks for.
        Lib::MsgHup
        | Lib::MsgBeat
        | Lib::MsgPropose
        | Lib::MsgUnreachable
        | Lib::MsgSnapStatus
        | Lib::MsgCheckQuorum
        | Lib::MsgTransferLeader
        | Lib::MsgReadIndex
        | Lib::MsgReadIndexResp => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// raft-rs leaves a joint configuration by proposing an empty entry, which must convert to the empty change.
    #[test]
    fn leaving_a_joint_configuration_is_an_empty_entry() {
        let mut proposed_by_the_library = lib::Entry::default();
        proposed_by_the_library.set_entry_type(lib::EntryType::EntryConfChangeV2);
        let ours = entry_out(&proposed_by_the_library);
        assert_eq!(ours.payload, Payload::Seats(MembershipChange::default()));
        // The empty entry also survives encoding, decoding and the conversion back to the raft-rs type.
        let decoded: Entry = codec::decode(&codec::encode(&ours)).unwrap();
        let back = entry_in(decoded);
        assert_eq!(back.get_entry_type(), lib::EntryType::EntryConfChangeV2);
        assert!(change_in(&change_of(&back)).leave_joint());
    }

    #[test]
    fn messages_and_snapshots_round_trip_through_raft_rs() {
        let change = MembershipChange { voters: vec![NodeId(7)], learners: vec![NodeId(3)], ..Default::default() };
        let entries = vec![
            Entry { index: 4, term: Term(2), payload: Payload::Empty },
            Entry { index: 5, term: Term(2), payload: Payload::Command(vec![1, 2, 3]) },
            Entry { index: 6, term: Term(3), payload: Payload::Seats(change) },
        ];
        let seats = Membership { voters: vec![NodeId(1), NodeId(2)], learners: vec![NodeId(3)], ..Default::default() };
        let message = ElectionMessage {
            kind: MessageKind::Append,
            term: Term(3),
            log_term: 2,
            index: 3,
            entries,
            commit: 5,
            commit_term: 2,
            snapshot: None,
            reject: true,
            reject_hint: 9,
            context: vec![1],
            priority: 4,
        };
        let through = message_out(message_in(NodeId(1), NodeId(2), message.clone()));
        assert_eq!(through, Some((NodeId(2), message)));
        let snapshot = Snapshot { index: 9, term: Term(3), seats, data: vec![5; 10] };
        assert_eq!(snapshot_out(&snapshot_in(snapshot.clone())), snapshot);
    }
}
