//! Publishes a worker's statistics for `INFO` and metrics.
//!
//! Counting visits every range. So a worker counts at a health check only if its memory use has changed or a second has
//! passed, and otherwise when one of its own clients asks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use keyval_engine::keyspace::Keyspace;
use keyval_os::allocator::anonymous_resident_bytes;
use keyval_store::search::index_usage;
use keyval_store::store::{RemovedKeys, Store, TransferCounters, compression};
use keyval_types::{Database, Instant, RangeId};

use crate::actors::store::worker::Worker;

const MAX_AGE: Duration = Duration::from_secs(1);

/// Clients' requests for statistics within this time, as in a pipeline, share one recount of the keys unless memory use has changed.
const MAX_AGE_FOR_CLIENT: Duration = Duration::from_millis(1);

/// When the worker last recounted its keys and memory, and its memory use then.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counted {
    at: Instant,
    held: usize,
}

impl Worker {
    /// Publishes this worker's statistics, recounting its keys if the last count is stale. Called at each health check.
    pub fn count_if_due(&self) {
        self.count_transfers();
        self.count_transactions();
        self.count_indexes();
        self.count_if_older_than(MAX_AGE);
    }

    fn count_indexes(&self) {
        let stats = &self.node.stats[self.number];
        let usage = index_usage(&self.store());
        stats.index_bytes.store(usage.bytes as u64, Ordering::Relaxed);
        stats.index_queue.store(usage.queued_keys as u64, Ordering::Relaxed);
        stats.search_jobs.store(usage.jobs as u64, Ordering::Relaxed);
        if let Some(version) = usage.indexed_version {
            stats.indexed_version.store(version.0, Ordering::Relaxed);
        }
    }

    fn count_transactions(&self) {
        let (stats, store) = (&self.node.stats[self.number], self.store());
        stats.lock_waits.store(store.lock_waits(), Ordering::Relaxed);
        stats.lock_operations.store(store.lock_operations(), Ordering::Relaxed);
        stats.transaction_writes.store(store.transaction_writes(), Ordering::Relaxed);
        stats.transaction_requests.store(store.transaction_requests(), Ordering::Relaxed);
    }

    /// Brings this worker's key and memory counts up to date, before one of its clients reads them with a command such as `INFO`.
    pub fn count_now(&self) {
        self.count_if_older_than(MAX_AGE_FOR_CLIENT);
    }

    fn count_if_older_than(&self, max_age: Duration) {
        self.node.stats[self.number].volatile_writes.store(self.store().volatile_writes(), Ordering::Relaxed);
        let Counted { at, held } = self.counted.get();
        let has_changed = held != self.store().used_bytes();
        if has_changed || self.node.now().instant.since(at) >= max_age {
            self.count();
        }
    }

    fn count_transfers(&self) {
        let stats = &self.node.stats[self.number];
        let TransferCounters { entries_streamed, writes_repaired, streamings, recipes_sent, recipes_refused, .. } =
            self.store().transfers();
        stats.entries_streamed.store(entries_streamed, Ordering::Relaxed);
        stats.writes_repaired.store(writes_repaired, Ordering::Relaxed);
        stats.streamings.store(streamings, Ordering::Relaxed);
        stats.recipes_sent.store(recipes_sent, Ordering::Relaxed);
        stats.recipes_refused.store(recipes_refused, Ordering::Relaxed);
    }

    fn count(&self) {
        let Some(published) = self.node.published() else { return };
        let machine = self.store();
        self.counted.set(Counted { at: self.node.now().instant, held: machine.used_bytes() });
        let me = (self.node.me.id, self.node.me.incarnation);
        let heads = |range: &RangeId| {
            let chain = published.dictionary.chains.get(usize::from(range.0));
            chain.and_then(|chain| chain.head()).is_some_and(|head| (head.node, head.incarnation) == me)
        };
        let headed = machine.ranges().filter(heads).filter_map(|range| machine.keyspace(range));
        let (keys, expiring) =
            headed.fold((0, 0), |(keys, expiring), keyspace| (keys + keyspace.len(), expiring + keyspace.expiring()));
        let stats = &self.node.stats[self.number];
        stats.keys.store(keys as u64, Ordering::Relaxed);
        stats.expiring.store(expiring as u64, Ordering::Relaxed);
        for (number, (keys, expiring)) in stats.by_database.iter().enumerate() {
            let database = Database::new(number as i64).expect("one counter per database");
            let range = database.pinned_range(published.dictionary.sharded_ranges());
            let keyspace = machine.keyspace(range).filter(|_| heads(&range));
            keys.store(keyspace.map_or(0, Keyspace::len) as u64, Ordering::Relaxed);
            expiring.store(keyspace.map_or(0, Keyspace::expiring) as u64, Ordering::Relaxed);
        }
        stats.bytes.store(machine.memory() as u64, Ordering::Relaxed);
        stats.dataset.store(machine.dataset() as u64, Ordering::Relaxed);
        stats.held.store(machine.used_bytes() as u64, Ordering::Relaxed);
        if self.node.resident.verdict().is_near_limit {
            self.node.resident.at_last_count.store(anonymous_resident_bytes(), Ordering::Relaxed);
        }
        let compressed = compression::sizes(&machine);
        stats.compressed_plain_bytes.store(compressed.plain as u64, Ordering::Relaxed);
        stats.compressed_stored_bytes.store(compressed.stored as u64, Ordering::Relaxed);
        stats.compressible_bytes.store(compression::compressible_bytes(&machine) as u64, Ordering::Relaxed);
        let held_keys = machine.ranges().map(|range| machine.keys(range)).sum::<usize>();
        stats.held_keys.store(held_keys as u64, Ordering::Relaxed);
        let RemovedKeys { expired, evicted } = machine.removed_keys();
        stats.expired.store(expired, Ordering::Relaxed);
        stats.expired_fields.store(machine.expired_fields(), Ordering::Relaxed);
        stats.evicted.store(evicted, Ordering::Relaxed);
        self.sample_lags(&machine);
    }

    fn sample_lags(&self, machine: &Store) {
        let (now, stats, mut lags) = (self.node.now().instant, &self.node.stats[self.number], self.lags.borrow_mut());
        let (writes, replication) = lags.sample_replication(now, machine.shard_commit_points());
        let archived = machine.archived_changes();
        let archive = lags.archive.sample(now, archived + machine.unarchived_changes(), archived);
        stats.unreplicated_writes.store(writes, Ordering::Relaxed);
        stats.replication_lag_ms.store(replication.as_millis() as u64, Ordering::Relaxed);
        stats.archive_lag_ms.store(archive.as_millis() as u64, Ordering::Relaxed);
    }
}
