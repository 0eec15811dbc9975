//! Raft's messages, log entries and durable state.
//!
//! These are keyval's own types. The Raft library's types stay inside `keyval_control::election`, so that the wire and disk formats do not
//! depend on it.

use std::fmt;

use serde::{Deserialize, Serialize};

use keyval_types::{NodeId, Term};

/// A Raft message between two nodes on the roster. Fields with default values are omitted, because most messages are nearly empty
/// heartbeats.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ElectionMessage {
    /// Which Raft request or response this is.
    pub kind: MessageKind,
    /// The sender's term (zero for some local kinds).
    pub term: Term,
    /// Term of the log entry at `index`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub log_term: u64,
    /// A log index, whose meaning depends on the kind.
    #[serde(default, skip_serializing_if = "is_default")]
    pub index: u64,
    /// Entries to append.
    #[serde(default, skip_serializing_if = "is_default")]
    pub entries: Vec<Entry>,
    /// The sender's commit index.
    #[serde(default, skip_serializing_if = "is_default")]
    pub commit: u64,
    /// Term of the entry at `commit`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub commit_term: u64,
    /// A snapshot for a follower that is too far behind. It is boxed so that all other messages stay small.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshot: Option<Box<Snapshot>>,
    /// Whether the sender rejects the request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reject: bool,
    /// The index from which a rejecting follower suggests to continue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reject_hint: u64,
    /// An opaque id that followers echo, with which the leader confirms through a quorum that it still leads (Raft's ReadIndex).
    #[serde(default, with = "bytes_as_blob", skip_serializing_if = "is_default")]
    pub context: Vec<u8>,
    /// How many nodes the sender is in contact with, as a tie-breaker in elections. Zero if not given.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i64,
}

/// Whether a field can be omitted, because a missing field deserializes to this value.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl ElectionMessage {
    /// Whether the message goes over the connection for bulk data, as snapshots do so that they do not delay heartbeats.
    pub fn is_bulk(&self) -> bool {
        self.snapshot.is_some()
    }
}

/// The kinds of Raft messages that are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the names are those of Raft's messages")]
pub enum MessageKind {
    Append,
    AppendResponse,
    RequestVote,
    RequestVoteResponse,
    RequestPreVote,
    RequestPreVoteResponse,
    Snapshot,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
}

/// An entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's log index.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: Term,
    /// The entry's content.
    pub payload: Payload,
}

/// The content of a log entry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// The no-op entry that begins a term.
    Empty,
    /// A command for the dictionary, encoded by `wire`.
    Command(#[serde(with = "bytes_as_blob")] Vec<u8>),
    /// A change of voters and learners.
    Seats(MembershipChange),
}

/// A Raft membership change. Changing more than one voter takes two steps (joint consensus), between which both the old and the new
/// majority must agree. An empty change is the second step, after which only the new majority counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// The nodes that become voters.
    pub voters: Vec<NodeId>,
    /// The nodes that become learners.
    pub learners: Vec<NodeId>,
    /// The nodes that are removed.
    pub gone: Vec<NodeId>,
    /// Why the membership changes, as one line for an operator.
    pub why: String,
}

impl MembershipChange {
    /// Whether this is the second step, which leaves joint consensus.
    pub fn leaves_joint(&self) -> bool {
        self.voters.is_empty() && self.learners.is_empty() && self.gone.is_empty()
    }
}

/// A Raft snapshot: the dictionary and the membership as of one log index.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The index of the last entry that the snapshot includes.
    pub index: u64,
    /// The term of the last entry that the snapshot includes.
    pub term: Term,
    /// The voters and learners as of the snapshot's last entry.
    pub seats: Membership,
    /// The encoded dictionary.
    #[serde(with = "bytes_as_blob")]
    pub data: Vec<u8>,
}

/// The Raft membership. While `outgoing` is not empty, a quorum needs a majority of both sets of voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The nodes that vote. During joint consensus, those of the new configuration.
    pub voters: Vec<NodeId>,
    /// The nodes that receive the log but do not vote.
    pub learners: Vec<NodeId>,
    /// During joint consensus, the voters of the old configuration.
    pub outgoing: Vec<NodeId>,
    /// The outgoing voters that become learners when joint consensus ends.
    pub learners_next: Vec<NodeId>,
    /// Whether joint consensus ends automatically.
    pub auto_leave: bool,
}

impl Membership {
    /// Whether the node is a voter in the new or the outgoing configuration.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }
}

/// Raft's hard state. It must be durable before any message that depends on it is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// The candidate that this node voted for in that term.
    pub vote: Option<NodeId>,
    /// The commit index.
    pub commit: u64,
}

/// One atomic write to the journal, which stores Raft's state on disk. Writes become durable in the order of their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalWrite {
    /// Identifies the write. Consecutive writes have consecutive numbers.
    pub number: u64,
    /// The new hard state, if it changed.
    pub hard: Option<HardState>,
    /// A snapshot. If the log has the snapshot's last entry (same index and term), the entries up to it are dropped. Otherwise
    /// the log has diverged, and all entries are dropped.
    pub snapshot: Option<Snapshot>,
    /// Entries to append. Existing entries at or after the first one's index are removed first.
    pub entries: Vec<Entry>,
}

/// The contents of the journal when a node starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// The stored term, vote and commit index.
    pub hard: HardState,
    /// The newest snapshot.
    pub snapshot: Option<Snapshot>,
    /// The entries after the snapshot, without gaps.
    pub entries: Vec<Entry>,
}

impl Recovered {
    /// The last log index.
    pub fn last_index(&self) -> u64 {
        let in_snapshot = || self.snapshot.as_ref().map(|taken| taken.index);
        self.entries.last().map(|entry| entry.index).or_else(in_snapshot).unwrap_or(0)
    }

    /// Applies one write. This defines the meaning of [`JournalWrite`] for every journal implementation.
    pub fn apply(&mut self, save: &JournalWrite) {
        if let Some(hard) = save.hard {
            self.hard = hard;
        }
        if let Some(snapshot) = &save.snapshot {
            let reached = self.entries.iter().any(|entry| entry.index == snapshot.index && entry.term == snapshot.term);
            self.entries.retain(|entry| reached && entry.index > snapshot.index);
            self.snapshot = Some(snapshot.clone());
        }
        if let Some(first) = save.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend(save.entries.iter().cloned());
        }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("Empty"),
            Self::Command(data) => write!(f, "Command({} bytes)", data.len()),
            Self::Seats(change) => {
                write!(f, "Seats(voters {:?}, learners {:?}, gone {:?})", change.voters, change.learners, change.gone)
            }
        }
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Snapshot {{ index: {}, term: {}, seats: {:?}, {} bytes }}",
            self.index,
            self.term,
            self.seats,
            self.data.len()
        )
    }
}

/// Serializes byte vectors as CBOR byte strings instead of arrays of numbers.
mod bytes_as_blob {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(data: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(data)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        Bytes::deserialize(deserializer).map(Vec::from)
    }
}
