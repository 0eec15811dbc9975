//! What the coordinator of a cross-range transaction and the heads of its ranges exchange, and what the heads store. Feature level 8.
//!
//! A [`ParticipantRequest`] travels as the client request `TXN payload`, and its [`ParticipantReply`] as a bulk string. Both are CBOR.
//! `TXN` is in no command table, so a client cannot send it. docs/protocol.md lists the safety rules (guards T1 to T14).

use std::time::Duration;

use bytes::Bytes;
use keyval_types::{Epoch, Incarnation, NodeId, RangeId};
use serde::{Deserialize, Serialize};

use crate::chain::Change;
use crate::client::Reply;
use crate::pubsub::Publication;

/// The first argument of a request that carries a [`ParticipantRequest`].
pub const REQUEST_NAME: &[u8] = b"TXN";

/// Identifies one attempt to run a cross-range transaction. A transaction that is rolled back and rerun gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AttemptId {
    /// The node on which the transaction's coordinator runs.
    pub node: NodeId,
    /// The incarnation of the coordinator's node, which differs after each restart.
    pub incarnation: Incarnation,
    /// The index of the worker thread on which the coordinator runs.
    pub worker: u64,
    /// A counter that rises with each transaction attempt that the coordinator starts.
    pub serial: u64,
}

impl AttemptId {
    /// Encodes the id as the key under which a range stores this attempt's prepared changes or commit record.
    pub fn to_name(self) -> Vec<u8> {
        [self.node.0, self.incarnation.0, self.worker, self.serial].map(u64::to_be_bytes).concat()
    }

    /// The inverse of [`AttemptId::to_name`].
    pub fn from_name(name: &[u8]) -> Option<Self> {
        let (&[node, incarnation, worker, serial], []) = name.as_chunks() else { return None };
        let [node, incarnation, worker, serial] = [node, incarnation, worker, serial].map(u64::from_be_bytes);
        Some(Self { node: NodeId(node), incarnation: Incarnation(incarnation), worker, serial })
    }
}

/// Issued by a head with each reply to [`ParticipantRequest::Run`]. The coordinator sends it back in its next request, so that the
/// head can check that it still has the locks and uncommitted changes of that reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockToken {
    /// The range's epoch when the head issued the token.
    pub epoch: Epoch,
    /// A counter that rises with each token that the head's worker issues.
    pub serial: u64,
}

/// A request to the head of a range that takes part in a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ParticipantRequest {
    /// Locks the keys of the steps and runs them. Until it commits, only this transaction attempt sees their changes.
    Run {
        /// The transaction attempt that the steps belong to.
        id: AttemptId,
        /// The transaction's start time on a logical clock, unchanged when it is rerun. In a lock conflict the lower value, which is
        /// the older transaction, wins (wound-wait).
        priority: u64,
        /// The token from the head's previous reply. None in the transaction attempt's first request to this range.
        token: Option<LockToken>,
        /// The operations to run in this range, in order.
        steps: Vec<Step>,
    },
    /// Extends the lease after which the head may release this transaction attempt's locks.
    Renew(AttemptId),
    /// Ends a read-only transaction: checks that it still holds its locks, releases them, and deletes the keys that it found expired.
    Validate(AttemptId, LockToken),
    /// Phase one of two-phase commit: replicates the transaction's locks and uncommitted changes in this range as an [`Intent`].
    Prepare {
        /// The transaction attempt to prepare.
        id: AttemptId,
        /// The token from the head's last reply, which proves that the locks were held throughout.
        token: LockToken,
        /// The primary range, which will store the record of whether the transaction committed.
        primary: RangeId,
    },
    /// The commit point, sent to the transaction's primary range: applies its changes there, and stores the commit record in the
    /// same write.
    Commit {
        /// The transaction attempt to commit.
        id: AttemptId,
        /// The token from the head's last reply, which proves that the locks were held throughout.
        token: LockToken,
        /// The transaction's other ranges, which have prepared their changes.
        others: Vec<RangeId>,
    },
    /// Asks the primary range whether a transaction attempt committed. An undecided one is aborted if the lease on its locks has
    /// expired.
    Status {
        /// The transaction attempt whose outcome is requested.
        id: AttemptId,
        /// If true, an undecided transaction attempt is aborted even while its lock lease is valid. Only its own coordinator sets this.
        is_final: bool,
    },
    /// Phase two of two-phase commit: applies the changes that the transaction attempt prepared in this range, unless already done.
    Apply(AttemptId),
    /// Releases a transaction attempt's locks, and discards any changes that it prepared in this range.
    Abort(AttemptId),
    /// Deletes the commit records of transactions whose prepared changes all ranges have applied.
    Forget(Vec<AttemptId>),
}

/// A part of a transaction that concerns one range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Runs a data command.
    Command {
        /// The command's name and arguments.
        arguments: Vec<Bytes>,
        /// Whether the command needs memory, so that the transaction is refused if the range is at its memory limit.
        needs_memory: bool,
        /// Whether a Lua script called the command, which matters to statistics and `MONITOR`.
        is_scripted: bool,
    },
    /// Runs a data command for its reply alone, and undoes its changes.
    Probe(Vec<Bytes>),
    /// Replies 1 if a key is unchanged since the `WATCH` that got this token, and otherwise 0.
    Unchanged(Bytes, LockToken),
    /// Returns the stored records of a key, including its collection elements, so that it can be recreated elsewhere.
    Export {
        /// The key to export.
        key: Bytes,
        /// Whether to export the value too. False if only the key's existence and expiry are needed.
        with_value: bool,
    },
    /// Returns the stored records of every key in the range.
    ExportAll,
    /// Applies changes that the coordinator supplies, instead of running a command.
    Write {
        /// The changes to apply. New collections have placeholder ids in them, which the head replaces with unused ids of its range.
        changes: Vec<Change>,
        /// The keyspace notifications to publish when the changes commit.
        messages: Vec<Publication>,
        /// Whether the changes need memory, so that the transaction is refused if the range is at its memory limit.
        needs_memory: bool,
    },
}

/// The result of a [`Step`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepResult {
    /// A command's reply.
    Reply(Reply),
    /// The changes that recreate the exported keys. Their collection ids are placeholders, since a real id is valid in one range only.
    Records(Vec<Change>),
}

/// The reply to a [`ParticipantRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ParticipantReply {
    /// The head has locked the keys and run the steps of a `Run` request.
    Ran {
        /// The token that the coordinator must send with its next request to this range.
        token: LockToken,
        /// One result for each step of the request, in order.
        results: Vec<StepResult>,
        /// Whether the transaction has uncommitted changes or pub/sub messages in this range.
        writes: bool,
        /// The highest transaction start time (`priority`) that the head has seen. The coordinator advances its logical clock to it.
        clock: u64,
        /// How long the request waited for locks, if it did.
        #[serde(with = "optional_span")]
        waited: Option<Duration>,
    },
    /// The request has been carried out. In reply to `Commit` and `Status`, it means that the transaction has committed.
    Done,
    /// The head does not hold the transaction attempt's locks, so that attempt cannot commit.
    Lost,
    /// The transaction attempt has neither committed nor aborted, and the lease on its locks is still valid.
    Pending,
    /// Client writes are paused in the mesh, so the head did not carry out the request.
    Paused,
    /// The transaction must fail with this error.
    Refused(Reply),
}

/// [`keyval_types::span`] for an optional duration.
mod optional_span {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    #[serde(transparent)]
    struct Span(#[serde(with = "keyval_types::span")] Duration);

    pub fn serialize<S: Serializer>(span: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        span.map(Span).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::<Span>::deserialize(deserializer)?.map(|span| span.0))
    }
}

/// The keys of a range that a transaction attempt has locked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockSet {
    /// The listed keys are locked, whether they exist or not.
    Keys(std::collections::BTreeSet<Bytes>),
    /// Every key of the range is locked.
    All,
}

/// What a range stores for a transaction that is prepared but not yet committed or aborted: its locks and its changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Intent {
    /// The primary range, which stores the record of whether the transaction committed.
    pub primary: RangeId,
    /// The keys that stay locked until the transaction commits or aborts.
    pub locks: LockSet,
    /// The changes to apply if the transaction commits. New collections have placeholder ids until then.
    pub changes: Vec<Change>,
    /// The pub/sub messages to publish if the transaction commits.
    pub messages: Vec<Publication>,
}

/// The commit record of a transaction, stored in its primary range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The transaction's other ranges, which prepared changes and must apply them.
    pub others: Vec<RangeId>,
}

/// A stored transaction record that the original coordinator should have cleaned up by now. The head that finds it asks a coordinator
/// on its own node to finish the transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Overdue {
    /// Prepared changes that have been neither applied nor discarded.
    Intent {
        /// The transaction attempt that prepared the changes.
        id: AttemptId,
        /// The range that stores the prepared changes.
        range: RangeId,
        /// The primary range, which knows whether the transaction committed.
        primary: RangeId,
    },
    /// A commit record that has not been deleted, so some ranges may not have applied the transaction yet.
    Decision {
        /// The transaction attempt that committed.
        id: AttemptId,
        /// The range that stores the commit record.
        range: RangeId,
        /// The ranges that may not have applied their prepared changes yet.
        others: Vec<RangeId>,
    },
}

/// The statistics of one cross-range transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of ranges that the transaction's last attempt used.
    pub ranges: u32,
    /// How often the transaction was rolled back and run again.
    pub restarts: u32,
    /// How many of the transaction's requests waited for a lock.
    pub waits: u32,
    /// The total time that the transaction's requests waited for locks.
    pub waited: Duration,
    /// Whether the transaction committed, aborted, or ended with an unknown outcome.
    pub ending: Ending,
}

/// How a cross-range transaction ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// The transaction took effect, or was read-only and completed.
    Committed,
    /// The transaction had no effect.
    #[default]
    Aborted,
    /// The coordinator could not learn whether the transaction committed.
    Uncertain,
}
