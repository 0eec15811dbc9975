//! Samples the counters that the workers keep anyway, so that a command costs nothing more.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix_rt::time::sleep;
use keyval_dispatch::statistics::Histogram;
use keyval_dispatch::view::NodeStats;
use keyval_types::Instant;

use super::{exchange, now_ms};
use crate::actors::runtime::sync::lock;
use crate::actors::state::activity::command_stats;
use crate::actors::state::info;
use crate::actors::state::node::Node;
use crate::actors::state::stats::WorkerStats;
use crate::actors::state::timeseries::{Gauge, Point, Rate, SAMPLE_INTERVAL_MS};

/// A rate over a shorter time would show as a false peak.
const MIN_INTERVAL_MS: u64 = SAMPLE_INTERVAL_MS / 4;

/// The node's cumulative counters at one instant.
struct Reading {
    at: Instant,
    facts: NodeStats,
    latency: Histogram,
}

impl Reading {
    fn take(node: &Node) -> Self {
        let mut latency = Histogram::default();
        command_stats(node).values().for_each(|stats| latency.add(&stats.histogram));
        Self { at: node.now().instant, facts: info::facts(node), latency }
    }

    fn counter(&self, rate: Rate) -> f64 {
        let facts = &self.facts;
        match rate {
            Rate::Commands => facts.commands as f64,
            Rate::Errors => facts.errors.values().sum::<u64>() as f64,
            Rate::Hits => facts.hits as f64,
            Rate::Misses => facts.misses as f64,
            Rate::BytesIn => facts.bytes_in as f64,
            Rate::BytesOut => facts.bytes_out as f64,
            Rate::Cpu => facts.cpu_user_s + facts.cpu_system_s,
            Rate::Connections => facts.connections as f64,
            Rate::Evicted => facts.evicted as f64,
        }
    }
}

/// Samples at the end of each slot of the wall clock, so that all nodes measure the same two seconds.
pub async fn run(node: Arc<Node>) {
    let mut before = Reading::take(&node);
    loop {
        let wait_ms = SAMPLE_INTERVAL_MS - (now_ms(&node) + MIN_INTERVAL_MS) % SAMPLE_INTERVAL_MS + MIN_INTERVAL_MS;
        sleep(Duration::from_millis(wait_ms)).await; // deliberate delay: until the slot ends
        let after = Reading::take(&node);
        record(&node, &sample(&node, &before, &after));
        before = after;
    }
}

fn record(node: &Node, sample: &Point) {
    let (now_ms, published) = (now_ms(node), node.published());
    let mut store = lock(&node.timeseries.store);
    store.expire(now_ms);
    store.set_name(node.me.id, &node.me.name);
    for member in published.iter().flat_map(|published| published.dictionary.roster.values()) {
        store.set_name(member.node.id, &member.node.name);
    }
    let batch = store.record(node.me.id, now_ms.saturating_sub(SAMPLE_INTERVAL_MS / 2), sample);
    drop(store);
    exchange::broadcast(node, batch);
}

fn sample(node: &Node, before: &Reading, after: &Reading) -> Point {
    let (facts, disk) = (&after.facts, node.timeseries.disk.get());
    let seconds = after.at.since(before.at).as_secs_f64();
    let mut latency = after.latency.clone();
    latency.subtract(&before.latency);
    let gauge = |gauge: Gauge| match gauge {
        Gauge::MedianLatency => latency.percentile_us(50.0),
        Gauge::P99Latency => latency.percentile_us(99.0),
        Gauge::MemoryUsed => facts.used_bytes,
        Gauge::MemoryResident => facts.rss_bytes,
        Gauge::Keys => facts.keys,
        Gauge::Clients => facts.clients,
        Gauge::BlockedClients => facts.blocked_clients,
        Gauge::DiskUsed => disk.used_bytes,
        Gauge::DiskTotal => disk.total_bytes,
        Gauge::ArchiveSize => disk.archive_bytes,
        Gauge::ArchiveBehind => facts.unarchived_bytes,
        Gauge::ArchiveLag => highest(node, |stats| &stats.archive_lag_ms),
        Gauge::ReplicationLag => highest(node, |stats| &stats.replication_lag_ms),
    };
    Point::sample(|rate| (after.counter(rate) - before.counter(rate)) / seconds, gauge)
}

/// The maximum of a gauge over all workers.
pub fn highest(node: &Node, gauge: fn(&WorkerStats) -> &AtomicU64) -> u64 {
    node.stats.iter().map(|stats| gauge(stats).load(Ordering::Relaxed)).max().unwrap_or_default()
}
