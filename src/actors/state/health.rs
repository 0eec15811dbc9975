//! What this node knows of its own and its peers' health, for heartbeats, `MESH STATUS` and `/health`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyval_control::heartbeat::Clocks;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Leases;
use keyval_messages::heartbeat::{FullNodes, Progress};
use keyval_messages::node::{Forecast, HealthProblem};
use keyval_messages::status::Problem;
use keyval_types::{Instant, MeshId, NodeId, Version};

use crate::actors::runtime::sync::lock;
use crate::actors::state::other_meshes::OtherMeshes;

/// An operation of the archive, such as the end of a compaction, may sync this often.
const MAX_SYNCS_PER_OPERATION: u32 = 4;

/// A value that one thread replaces and any thread reads.
#[derive(Debug, Default)]
pub struct Latest<T>(Mutex<T>);

impl<T: Clone> Latest<T> {
    pub fn get(&self) -> T {
        lock(&self.0).clone()
    }

    pub fn set(&self, value: T) {
        *lock(&self.0) = value;
    }
}

#[derive(Default)]
pub struct Health {
    /// The problems of each node, including this one.
    pub problems: Latest<BTreeMap<NodeId, Vec<HealthProblem>>>,
    /// Whether this node's commands keep failing, or its writes wait.
    pub service_problems: Latest<Vec<HealthProblem>>,
    /// Whether this node's latest read of its own was served.
    pub is_serving: AtomicBool,
    /// Describes the workers that do not respond.
    pub stalled_workers: Latest<Vec<String>>,
    /// The longest sync of the journal or the archive since the last health check, in microseconds.
    longest_sync_us: AtomicU64,
    /// How long a sync takes, if the disk is slow, and otherwise zero.
    pub slow_sync: Latest<Duration>,
    /// The leases that this node holds.
    pub leases: Latest<Arc<Leases>>,
    /// The progress of range moves, if any are known to be under way.
    pub progress: Latest<Option<Progress>>,
    /// What the commander expects from the nodes' loads, if anything.
    pub forecast: Latest<Option<Arc<Forecast>>>,
    /// The nodes that are out of memory, with their fill level in thousandths.
    pub full: Latest<Arc<FullNodes>>,
    /// How wall clocks compare with the commander's. `offset_ms` is this node's.
    pub clocks: Latest<Clocks>,
    /// The newest dictionary version whose replicas all running nodes have indexed, if the mesh has search indexes.
    pub indexed_version: Latest<Option<Version>>,
    /// Other meshes that have keys in the shared archive database and no longer write to it.
    pub idle_meshes: Latest<Vec<MeshId>>,
    pub other_meshes: OtherMeshes,
    /// The Unix times between which the continuous backup last had a gap, if this node has seen one end.
    pub backup_log_gap: Latest<Option<(u64, u64)>>,
    /// The location of a backup that this node could not read at its last check, and why.
    pub unreadable_backup: Latest<Option<(String, String)>>,
    /// Why the journal cannot be written.
    pub journal_error: Latest<Option<String>>,
    /// Why the archive cannot be written.
    pub archive_error: Latest<Option<String>>,
    /// When the archive operation in progress started, for detecting a stall. A large one is dated later by its expected duration.
    pub archive_busy_since: Latest<Option<Instant>>,
}

impl Health {
    /// The status problem while a replica may not be ready to answer queries.
    pub fn indexing_problem(&self, dictionary: &Dictionary) -> Option<Problem> {
        dictionary.indexes().iter().next()?;
        let indexed = self.indexed_version.get().unwrap_or(Version(0));
        dictionary.chains.iter().any(|chain| chain.changed > indexed).then(|| Problem {
            code: "ranges-indexing".into(),
            grave: false,
            what: "new replicas are indexing their keys for search".into(),
            doing: "the current heads answer queries meanwhile".into(),
        })
    }

    pub fn record_sync(&self, took: Duration) {
        self.longest_sync_us.fetch_max(took.as_micros() as u64, Ordering::Relaxed);
    }

    /// The longest sync since the last call, including an operation of the archive that is still running.
    pub fn take_longest_sync(&self, now: Instant) -> Duration {
        let running = self.archive_busy_since.get().map(|since| now.since(since)).unwrap_or_default();
        running.max(Duration::from_micros(self.longest_sync_us.swap(0, Ordering::Relaxed)))
    }

    /// The archive's error, or a warning if its current operation has taken `timeout` longer than the disk explains.
    pub fn archive_problem(&self, now: Instant, timeout: Duration) -> Option<String> {
        let timeout = timeout + self.slow_sync.get() * MAX_SYNCS_PER_OPERATION;
        self.archive_error.get().or_else(|| {
            let stalled = self.archive_busy_since.get().map(|since| now.since(since)).filter(|span| *span > timeout)?;
            Some(format!("the archive has been stalled for {:.1} s; check its disk", stalled.as_secs_f32()))
        })
    }
}
