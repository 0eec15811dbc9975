//! Finds the largest keys and prefixes in the ranges that this node heads.
//!
//! A scan runs only on request, so commands pay nothing for it. Each worker scans its own ranges in short steps and serves clients
//! in between. Like `SCAN`, it sees every key that exists throughout.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use keyval_control::prefixes::PrefixTable;
use keyval_dispatch::mesh::MAX_REPORT_ENTRIES;
use keyval_engine::keyspace::{Entry, Keyspace};
use keyval_engine::values::StoredValue;
use keyval_messages::activity::{KeyName, LargeKey};
use keyval_messages::node::usage::KeyTotals;
use keyval_types::RangeId;
use tokio::sync::oneshot;

use crate::actors::state::key_scans::Findings;
use crate::actors::state::node::Node;
use crate::actors::store::worker::Worker;

const KEYS_PER_STEP: usize = 2048;

/// Visiting a range uses up at least this much of `KEYS_PER_STEP`, so that a step over many empty ranges stays short.
const MIN_KEYS_PER_RANGE: usize = 8;

const PAUSE_BETWEEN_STEPS: Duration = Duration::from_millis(1);

/// How long a request waits for a scan before it returns the previous result.
const MAX_WAIT: Duration = Duration::from_millis(400);

/// A longer key is truncated to this many bytes in the report.
const MAX_KEY_BYTES: usize = 256;

const KEPT: usize = MAX_REPORT_ENTRIES as usize;

/// The latest findings, and whether a scan is still under way. Starts one unless the last result is recent and `rescan` is false.
pub async fn findings(node: &Arc<Node>, rescan: bool) -> (Arc<Findings>, bool) {
    let finished = node.key_scans.finished.notified();
    if node.key_scans.request(node.now().instant, rescan) {
        actix_rt::spawn(scan_node(node.clone()));
    }
    if node.key_scans.is_scanning() {
        let _ = timeout(MAX_WAIT, finished).await;
    }
    node.key_scans.latest()
}

async fn scan_node(node: Arc<Node>) {
    loop {
        let began = node.now().instant;
        let mut all = Findings::default();
        let mut prefixes = PrefixTable::default();
        for result in (0..node.workers).map(|worker| start_scan(&node, worker)).collect::<Vec<_>>() {
            let found = result.await.unwrap_or_default();
            all.large.extend(found.large);
            all.ranges += found.ranges;
            prefixes.merge(&found.prefixes);
        }
        all.large.sort_by_key(|key| Reverse(key.bytes));
        all.large.truncate(KEPT);
        all.prefixes = prefixes.finish();
        if !node.key_scans.finish(all, began, node.now().instant) {
            return;
        }
    }
}

fn start_scan(node: &Arc<Node>, worker: usize) -> oneshot::Receiver<Findings> {
    let (done, result) = oneshot::channel();
    let mut scan = Scan {
        node: node.clone(),
        worker,
        range: 0,
        cursor: 0,
        largest: Vec::new(),
        prefixes: PrefixTable::default(),
        ranges: 0,
    };
    node.actors().threads[worker].spawn(async move {
        while scan.step().is_some() {
            sleep(PAUSE_BETWEEN_STEPS).await; // deliberate delay: pacing
        }
        let _ = done.send(Findings { large: scan.largest, prefixes: scan.prefixes.finish(), ranges: scan.ranges });
    });
    result
}

/// One worker's part of a scan.
struct Scan {
    node: Arc<Node>,
    worker: usize,
    /// The range in which the scan continues, at `cursor`.
    range: u16,
    cursor: u64,
    /// The largest keys found so far, largest first.
    largest: Vec<LargeKey>,
    prefixes: PrefixTable,
    ranges: u32,
}

impl Scan {
    /// Examines the next keys. Returns `None` at the end.
    fn step(&mut self) -> Option<()> {
        let (worker, published) = (Worker::find(&self.node, self.worker)?, self.node.published()?);
        let (store, dictionary, wall_ms) = (worker.store(), &published.dictionary, self.node.now().wall_ms);
        let mut budget = KEYS_PER_STEP;
        while budget > 0 {
            let (range, chain) = (RangeId(self.range), dictionary.chains.get(usize::from(self.range))?);
            let is_own = dictionary.worker_for(range, self.node.workers) == self.worker
                && chain.head().is_some_and(|head| head.node == self.node.me.id);
            let mut next = None;
            if let Some(keyspace) = is_own.then(|| store.keyspace(range)).flatten() {
                let database = dictionary.pinned_database(range).map_or(0, |database| database.number() as u8);
                let page = keyspace.scan(self.cursor, budget);
                budget = budget.saturating_sub(page.entries.len().max(MIN_KEYS_PER_RANGE));
                let live = page.entries.into_iter().filter(|entry| !entry.is_expired(wall_ms));
                live.for_each(|entry| self.examine(keyspace, entry, database));
                next = page.next;
                self.ranges += u32::from(next.is_none());
            }
            (self.range, self.cursor) = next.map_or((self.range + 1, 0), |cursor| (self.range, cursor));
        }
        Some(())
    }

    fn examine(&mut self, keyspace: &Keyspace, entry: Entry<'_>, database: u8) {
        let smallest = self.largest.get(KEPT - 1).map_or(0, |key| key.bytes);
        let bytes = keyspace.usage(entry.key()).map_or(0, |usage| usage.bytes) as u64;
        let persistent_keys = u64::from(entry.expires_ms.is_none());
        let totals = KeyTotals { keys: 1, bytes, persistent_keys, persistent_bytes: bytes * persistent_keys };
        self.prefixes.add(database, entry.key(), totals);
        if bytes > smallest {
            let (key, length) = (entry.key(), StoredValue::of(keyspace, entry).length() as u64);
            let (key, truncated) = (KeyName::new(&key[..key.len().min(MAX_KEY_BYTES)]), key.len() > MAX_KEY_BYTES);
            let found = LargeKey { database, key, truncated, kind: entry.kind().name().into(), bytes, length };
            self.largest.insert(self.largest.partition_point(|key| key.bytes >= bytes), found);
            self.largest.truncate(KEPT);
        }
    }
}
