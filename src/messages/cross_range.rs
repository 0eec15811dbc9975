//! What the coordinator of a cross-range transaction and the heads of its ranges exchange, and what the heads store. Feature level 8.
//!
//! A [`ParticipantRequest`] travels as the client request `TXN payload`, and its [`ParticipantReply`] as a bulk string. Both are CBOR.
//! `TXN` is in no command table, so a client cannot send it. docs/protocol.md has the guards T1 to T14.

use std::time::Duration;

use bytes::Bytes;
use keyval_types::{Epoch, Incarnation, NodeId, RangeId};
use serde::{Deserialize, Serialize};

use crate::chain::Change;
use crate::client::Reply;
use crate::pubsub::Publication;

/// The first argument of a request that carries a [`ParticipantRequest`].
pub const REQUEST_NAME: &[u8] = b"TXN";

/// Names one attempt to run a transaction. A restart is a new attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AttemptId {
    /// The coordinator's node.
    pub node: NodeId,
    /// The incarnation of that node.
    pub incarnation: Incarnation,
    /// The coordinator's worker.
    pub worker: u64,
    /// Rises with each attempt of the coordinator.
    pub serial: u64,
}

impl AttemptId {
    /// The name of the attempt's intent or decision.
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

/// Proves that a head still has the locks and the changes that its last reply reported. Each [`ParticipantRequest::Run`] replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockToken {
    /// The epoch in which the head issued it.
    pub epoch: Epoch,
    /// Rises with each token of the head's store.
    pub serial: u64,
}

/// A request to the head of a range that takes part in a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ParticipantRequest {
    /// Locks the keys of the steps and runs them. Their changes stay private to the attempt.
    Run {
        /// The attempt.
        id: AttemptId,
        /// The transaction's start on a logical clock. The lower one wins a conflict, and restarts keep it.
        priority: u64,
        /// None in the attempt's first request to this range.
        token: Option<LockToken>,
        /// The steps, in order.
        steps: Vec<Step>,
    },
    /// Extends the lease on the attempt's locks.
    Renew(AttemptId),
    /// Confirms and releases the locks of a transaction that only reads, and deletes the keys that it found expired.
    Validate(AttemptId, LockToken),
    /// Replicates the locks and the changes as an [`Intent`].
    Prepare {
        /// The attempt.
        id: AttemptId,
        /// The last token.
        token: LockToken,
        /// The range that will hold the decision.
        primary: RangeId,
    },
    /// The commit point: applies the changes of the primary range, and stores the decision in the same write.
    Commit {
        /// The attempt.
        id: AttemptId,
        /// The last token.
        token: LockToken,
        /// The ranges that have an intent.
        others: Vec<RangeId>,
    },
    /// Asks the primary range for the decision. An undecided attempt is aborted if its lease has ended.
    Status {
        /// The attempt.
        id: AttemptId,
        /// Aborts an undecided attempt whatever its lease. Only its coordinator asks for that.
        is_final: bool,
    },
    /// Applies the attempt's intent, if the range still has it.
    Apply(AttemptId),
    /// Drops the attempt's locks and its intent.
    Abort(AttemptId),
    /// Deletes decisions whose intents have all been applied.
    Forget(Vec<AttemptId>),
}

/// A part of a transaction that concerns one range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Runs a data command.
    Command {
        /// The name and the arguments.
        arguments: Vec<Bytes>,
        /// A full range refuses the transaction.
        needs_memory: bool,
        /// A script has called it, which matters to statistics and `MONITOR`.
        is_scripted: bool,
    },
    /// Runs a data command for its reply alone, and undoes its changes.
    Probe(Vec<Bytes>),
    /// Replies 1 if a key is unchanged since the `WATCH` that got this token, and otherwise 0.
    Unchanged(Bytes, LockToken),
    /// Returns the records of a key.
    Export {
        /// The key.
        key: Bytes,
        /// False if only the existence and the expiry matter.
        with_value: bool,
    },
    /// Returns the records of all keys.
    ExportAll,
    /// Makes changes that were computed elsewhere.
    Write {
        /// Their collection ids are placeholders.
        changes: Vec<Change>,
        /// Their notifications.
        messages: Vec<Publication>,
        /// A full range refuses the transaction.
        needs_memory: bool,
    },
}

/// The result of a [`Step`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StepResult {
    /// A command's reply.
    Reply(Reply),
    /// The puts that recreate the exported keys. Their collection ids are placeholders.
    Records(Vec<Change>),
}

/// The reply to a [`ParticipantRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ParticipantReply {
    /// The steps have run.
    Ran {
        /// For the next request.
        token: LockToken,
        /// One for each step.
        results: Vec<StepResult>,
        /// Whether the attempt has changes or messages in this range.
        writes: bool,
        /// The highest priority value that the head has seen.
        clock: u64,
        /// How long the request waited for locks, if it did.
        #[serde(with = "optional_span")]
        waited: Option<Duration>,
    },
    /// The request has been carried out. For `Commit` and `Status`, the attempt has committed.
    Done,
    /// The head does not have the attempt's locks, so the attempt cannot commit.
    Lost,
    /// The attempt is undecided, and its lease has not ended.
    Pending,
    /// Writes are paused, and nothing was done.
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

/// The keys of a range that an attempt has locked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockSet {
    /// These keys, whether they exist or not.
    Keys(std::collections::BTreeSet<Bytes>),
    /// Every key.
    All,
}

/// The stored part of a prepared attempt in one range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Intent {
    /// The range that holds the decision.
    pub primary: RangeId,
    /// The keys that wait for the decision.
    pub locks: LockSet,
    /// What a commit applies. The ids of new collections are placeholders.
    pub changes: Vec<Change>,
    /// What a commit publishes.
    pub messages: Vec<Publication>,
}

/// The stored record that an attempt has committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The ranges that had an intent.
    pub others: Vec<RangeId>,
}

/// A record that its coordinator should have removed by now. The head hands it to a coordinator of its own node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Overdue {
    /// An intent.
    Intent {
        /// The attempt.
        id: AttemptId,
        /// The range of the intent.
        range: RangeId,
        /// The range of the decision.
        primary: RangeId,
    },
    /// A decision.
    Decision {
        /// The attempt.
        id: AttemptId,
        /// The range of the decision.
        range: RangeId,
        /// The ranges that may still have an intent.
        others: Vec<RangeId>,
    },
}

/// The statistics of one cross-range transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The ranges of its last attempt.
    pub ranges: u32,
    /// How often it was rolled back and run again.
    pub restarts: u32,
    /// How many of its requests waited for a lock.
    pub waits: u32,
    /// The sum of those waits.
    pub waited: Duration,
    /// How it ended.
    pub ending: Ending,
}

/// How a cross-range transaction ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ending {
    /// It took effect, or only read.
    Committed,
    /// It had no effect.
    #[default]
    Aborted,
    /// Its coordinator could not learn the decision.
    Uncertain,
}
