//! Collects the counters and gauges that `INFO` and the metrics report.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{LazyLock, OnceLock};

use keyval_control::availability::commander_lease_expired;
use keyval_dispatch::connection::Need;
use keyval_dispatch::statistics::LogKind;
use keyval_dispatch::view::NodeStats;

use crate::actors::runtime::sync::lock;
use crate::actors::state::activity::command_stats;
use crate::actors::state::node::Node;
use crate::actors::state::stats::WorkerStats;

pub fn facts(node: &Node) -> NodeStats {
    let (commands, bytes_in, bytes_out) = node.clients.traffic();
    let (connections, connections_refused) = node.clients.connection_counts();
    let [commands_per_second, bytes_in_per_second, bytes_out_per_second] = node.clients.rates();
    let (hits, misses) = node.activity.lookups();
    let (process, server) = (process_usage(), &node.server);
    let sum = |counter: fn(&WorkerStats) -> &AtomicU64| node.sum(counter);
    let allocator = node.resident.verdict().usage;
    NodeStats {
        uptime_s: node.now().instant.since(node.started).as_secs(),
        rss_bytes: process.rss_bytes,
        allocated_bytes: allocator.allocated as u64,
        fragmented_bytes: allocator.fragmented as u64,
        is_defragmenting: node.resident.is_defragmenting(),
        defragmentation_passes: node.resident.completed_passes.load(Relaxed),
        cpu_user_s: process.user_s,
        cpu_system_s: process.system_s,
        clients: node.clients.count() as u64,
        blocked_clients: node.clients.blocked() as u64,
        max_clients: server.max_clients() as u64,
        client_capacity: server.client_capacity as u64,
        idle_timeout_s: server.idle_timeout().map_or(0, |timeout| timeout.as_millis().div_ceil(1000) as u64),
        connections,
        connections_refused,
        client_bytes: node.clients.buffers.bytes() as u64,
        clients_evicted: node.clients.evicted(),
        pubsub: node.pubsub.with(|broker, _| broker.stats()),
        push_overflows: node.pubsub.overflows.load(Relaxed),
        commands,
        commands_per_second,
        bytes_in_per_second,
        bytes_out_per_second,
        hits,
        misses,
        acl_denials: lock(&node.activity.acl_denials).clone(),
        statistics: node.activity.logs.config(),
        peak_bytes: node.activity.peak_bytes.load(Relaxed),
        system_bytes: *SYSTEM_BYTES,
        pause: node.clients.pause.remaining(node.now().instant),
        bytes_in,
        bytes_out,
        keys: sum(|stats| &stats.keys),
        expiring: sum(|stats| &stats.expiring),
        by_database: std::array::from_fn(|number| keys_of_database(node, number)),
        used_bytes: used_bytes(node, allocator.allocated as u64),
        dataset_bytes: sum(|stats| &stats.dataset),
        held_bytes: sum(|stats| &stats.held),
        held_keys: sum(|stats| &stats.held_keys),
        expired: sum(|stats| &stats.expired),
        evicted: sum(|stats| &stats.evicted),
        unarchived_bytes: sum(|stats| &stats.unarchived),
        unarchived_changes: sum(|stats| &stats.unarchived_changes),
        archive_failing: node.archive_problem().is_some(),
        last_save_s: server.last_save_s.load(Relaxed),
        is_saving: server.is_saving.load(Relaxed),
        has_background_save_failed: server.has_background_save_failed.load(Relaxed),
        is_compacting: server.is_requesting_compaction.load(Relaxed) || server.is_compacting(node.now().instant),
        is_stopping: node.is_stopping(),
        entries_streamed: sum(|stats| &stats.entries_streamed),
        bytes_streamed: sum(|stats| &stats.bytes_streamed),
        writes_repaired: sum(|stats| &stats.writes_repaired),
        streamings: sum(|stats| &stats.streamings),
        recipes_sent: sum(|stats| &stats.recipes_sent),
        recipes_refused: sum(|stats| &stats.recipes_refused),
        errors: node.clients.errors(),
        commander_lease_expired: commander_lease_expired(&node.health.leases.get(), node.now().instant),
        ..NodeStats::default()
    }
}

/// The node statistics that a command such as `INFO` needs. Counters start at the last `CONFIG RESETSTAT`, unlike those of the
/// Prometheus metrics, which are never reset.
pub fn facts_since_reset(node: &Node, need: Need) -> NodeStats {
    let (mut facts, logs) = (facts(node), &node.activity.logs);
    match need {
        Need::Statistics => {
            facts.command_stats = command_stats(node);
            // Without an archive, no write is ever saved.
            facts.unarchived_changes += node.sum(|stats| &stats.volatile_writes);
        }
        Need::Logs => {
            facts.command_logs = LogKind::ALL.map(|kind| logs.command_log(kind));
            facts.latency_events = logs.latency_events();
        }
        _ => {}
    }
    facts.since(&lock(&node.server.stats_at_reset))
}

/// Runs `CONFIG RESETSTAT`: records the current counters as the baseline that `INFO` subtracts.
pub fn reset_stats(node: &Node) {
    let mut facts = facts(node);
    facts.command_stats = command_stats(node);
    node.activity.peak_bytes.store(facts.used_bytes, Relaxed);
    node.server.expired_fields_at_reset.store(node.sum(|stats| &stats.expired_fields), Relaxed);
    *lock(&node.server.stats_at_reset) = facts;
}

/// The memory of the host, from `/proc`. Zero on other systems.
pub static SYSTEM_BYTES: LazyLock<u64> = LazyLock::new(|| keyval_os::cgroup::host_memory("/".as_ref()).unwrap_or(0));

/// The memory of the data and the backlogs. They share long values, so their sum can exceed all allocations.
fn used_bytes(node: &Node, allocated: u64) -> u64 {
    let sum = node.sum(|stats| &stats.bytes);
    if allocated == 0 { sum } else { sum.min(allocated.max(node.sum(|stats| &stats.dataset))) }
}

fn keys_of_database(node: &Node, number: usize) -> (u64, u64) {
    let counters = node.stats.iter().map(|stats| &stats.by_database[number]);
    counters.fold((0, 0), |sum, (keys, expiring)| (sum.0 + keys.load(Relaxed), sum.1 + expiring.load(Relaxed)))
}

#[derive(Clone, Copy, Debug, Default)]
struct ProcessUsage {
    rss_bytes: u64,
    user_s: f64,
    system_s: f64,
}

/// The process's resident memory and CPU time, from `/proc`. Zeros on systems without it.
fn process_usage() -> ProcessUsage {
    static STAT: OnceLock<File> = OnceLock::new();
    // The file stays open, which saves each `INFO` several system calls.
    let open = || File::open("/proc/self/stat").ok().map(|file| STAT.get_or_init(|| file));
    let Some(file) = STAT.get().or_else(open) else { return ProcessUsage::default() };
    let mut buffer = [0; 1024];
    let length = file.read_at(&mut buffer, 0).unwrap_or(0);
    let stat = String::from_utf8_lossy(&buffer[..length]);
    // The process name is in parentheses and may contain anything, so count fields from its end.
    let fields: Vec<u64> = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_ascii_whitespace()
        .map(|field| field.parse().unwrap_or_default())
        .collect();
    let field = |index: usize| fields.get(index).copied().unwrap_or_default();
    // A tick is 10 ms on all supported Linux platforms.
    let seconds = |ticks: u64| ticks as f64 / 100.0;
    ProcessUsage {
        rss_bytes: field(21) * rustix::param::page_size() as u64,
        user_s: seconds(field(11)),
        system_s: seconds(field(12)),
    }
}
