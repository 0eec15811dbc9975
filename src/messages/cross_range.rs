//! The identifiers of cross-range transactions, and the records that heads store for them. Feature level 8.
//!
//! The requests and replies between a coordinator and the heads are internal to the engine (`commands::cross_range`).

use std::time::Duration;

use bytes::Bytes;
use keyval_types::{Epoch, Incarnation, NodeId, RangeId};
use serde::{Deserialize, Serialize};

use crate::chain::Change;
use crate::pubsub::Publication;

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

/// Issued by a head each time it runs steps of a transaction. The coordinator sends it back in its next request, so that the
/// head can check that it still has the locks and uncommitted changes of that reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockToken {
    /// The range's epoch when the head issued the token.
    pub epoch: Epoch,
    /// A counter that rises with each token that the head's worker issues.
    pub serial: u64,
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
