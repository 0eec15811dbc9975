//! The changes to the state of the scheduled backups, which travel to the commander and through the Raft log.

use keyval_types::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

/// A change to the state of the scheduled backups. A late or repeated one has no effect. The variants are numbered in the Raft log, so new ones go last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupChange {
    /// Sets or withdraws a node's plan.
    Register {
        /// The node and its current incarnation.
        process: (NodeId, Incarnation),
        /// None withdraws the plan.
        plan: Option<Plan>,
        /// The node's wall clock.
        wall_ms: u64,
    },
    /// Starts an attempt, if the previous one has ended.
    Start {
        /// The runner and its current incarnation.
        process: (NodeId, Incarnation),
        /// One more than the number of the previous attempt.
        number: u64,
        /// The attempt.
        attempt: Attempt,
    },
    /// Ends the running attempt with a backup.
    Complete {
        /// The number of the attempt.
        number: u64,
        /// The backup.
        backup: Completed,
    },
    /// Ends the running attempt without a backup.
    Fail {
        /// The number of the attempt.
        number: u64,
        /// What went wrong.
        failure: Failure,
    },
}

/// One node's `[backup]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A cron expression or an interval. It is stored as text, so that applying a command does not depend on the parser.
    pub schedule: String,
    /// A directory or `s3://BUCKET/PREFIX`.
    pub target: String,
    /// How many backups are kept.
    pub keep: usize,
}

/// An attempt that is running. All times here are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The name of the runner.
    pub node: String,
    /// The scheduled time after which the backup is named.
    pub scheduled_ms: u64,
    /// When the attempt began.
    pub started_ms: u64,
}

/// A complete and verified backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completed {
    /// The name of the node that took it.
    pub node: String,
    /// The path or URL to give to `keyval restore`.
    pub location: String,
    /// The scheduled time after which it is named.
    pub scheduled_ms: u64,
    /// The point in time that the data reflects.
    pub cut_ms: u64,
    /// How long the attempt took.
    pub duration_ms: u64,
    /// How long client writes were paused. None if an earlier attempt took the snapshot.
    pub paused_ms: Option<u64>,
    /// The number of keys.
    pub keys: u64,
    /// The size of the stored data.
    pub bytes: u64,
    /// What the backup lacks, also compared with earlier ones, and what is unsafe about its location.
    pub warnings: Vec<String>,
    /// Why older backups could not be deleted afterwards.
    pub retention_error: Option<String>,
}

/// The latest of the attempts that have failed since the last backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The name of the node that made the attempt.
    pub node: String,
    /// What went wrong.
    pub error: String,
    /// When the attempt ended.
    pub failed_ms: u64,
    /// When the next attempt is due.
    pub retry_ms: u64,
    /// How many attempts in a row have failed.
    pub count: u32,
}
