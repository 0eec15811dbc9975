//! The counters that each worker publishes for `INFO` and metrics.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use keyval_types::{Database, Instant};

use crate::actors::state::health::Latest;

/// One worker's statistics. Written by that worker and read by any thread.
#[derive(Debug, Default)]
pub struct WorkerStats {
    /// Since when the oldest unanswered write of the worker's clients has been seen waiting.
    pub oldest_waiting_write: Latest<Option<Instant>>,
    /// Keys in the ranges that this node heads.
    pub keys: AtomicU64,
    /// How many of `keys` have an expiry.
    pub expiring: AtomicU64,
    /// For each database that is pinned to a single range, indexed by its number: its share of `keys` and of `expiring`.
    pub by_database: [(AtomicU64, AtomicU64); Database::COUNT],
    /// Estimated memory use of the store.
    pub bytes: AtomicU64,
    /// The part of `bytes` that keys and values take.
    pub dataset: AtomicU64,
    /// Bytes that count toward `memory.max`.
    pub held: AtomicU64,
    /// The plain size of the values that are compressed.
    pub compressed_plain_bytes: AtomicU64,
    /// The memory that those values take.
    pub compressed_stored_bytes: AtomicU64,
    /// About how much of `held` compression has yet to free, or would free if it were on. It comes
    /// from a sample, which is taken once the data takes half of a limit.
    pub compressible_bytes: AtomicU64,
    /// The memory of the flushed keys that are kept. It is no part of `bytes` or `held`.
    pub flushed_bytes: AtomicU64,
    /// The Unix times of the flushes whose keys are kept, in milliseconds.
    pub kept_flushes_ms: Mutex<BTreeSet<u64>>,
    /// Keys in all replicas on this worker.
    pub held_keys: AtomicU64,
    pub expired: AtomicU64,
    pub expired_fields: AtomicU64,
    pub evicted: AtomicU64,
    /// Commands that have waited for a cross-range transaction.
    pub lock_waits: AtomicU64,
    /// Checks of a request against the locks of cross-range transactions.
    pub lock_operations: AtomicU64,
    /// Requests that the heads have received from coordinators.
    pub transaction_requests: AtomicU64,
    /// Replicated writes that the heads have made to prepare and end cross-range transactions.
    pub transaction_writes: AtomicU64,
    /// The memory of the search indexes.
    pub index_bytes: AtomicU64,
    /// Written keys that are still to be indexed.
    pub index_queue: AtomicU64,
    /// The newest dictionary version whose replicas the worker has indexed.
    pub indexed_version: AtomicU64,
    /// The parts of searches that are running.
    pub search_jobs: AtomicU64,
    /// How often commands, replicated writes or replies have passed between this worker and another, outside the router.
    pub thread_changes: AtomicU64,
    /// The client connections that this worker serves.
    pub connections: AtomicU64,
    /// Bytes of changes that are not archived yet.
    pub unarchived: AtomicU64,
    /// The number of changes that are not archived yet.
    pub unarchived_changes: AtomicU64,
    /// The number of writes, on a node without an archive.
    pub volatile_writes: AtomicU64,
    /// The age of the oldest change that is not archived yet.
    pub archive_lag_ms: AtomicU64,
    /// Writes at this worker's heads that not all replicas have confirmed yet.
    pub unreplicated_writes: AtomicU64,
    /// The age of the oldest write that not all replicas have confirmed yet.
    pub replication_lag_ms: AtomicU64,
    /// Keys sent to new replicas in full syncs.
    pub entries_streamed: AtomicU64,
    /// Bytes of keys and values sent in full syncs.
    pub bytes_streamed: AtomicU64,
    /// Messages sent to other replicas: writes, acknowledgements and parts of full syncs.
    pub chain_messages: AtomicU64,
    /// Writes resent to replicas that had missed them.
    pub writes_repaired: AtomicU64,
    /// How many full syncs (copies of a whole range to a new replica) were started.
    pub streamings: AtomicU64,
    /// Writes replicated as commands instead of values.
    pub recipes_sent: AtomicU64,
    /// Replicated commands refused because they would have given a different result here.
    pub recipes_refused: AtomicU64,
}
