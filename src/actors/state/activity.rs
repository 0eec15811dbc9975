//! A node's command statistics, and the reports that are made of them. No counter here is ever reset.
//!
//! - A client's command is counted once, on the node that the client is connected to.
//! - Hits, misses, hot keys, the load of ranges and the calls inside scripts are counted on the node that runs the command.

mod counters;
mod executions;
mod hot_keys;
mod logs;
mod prefix_history;
mod samples;
mod traces;
mod traffic;
mod transactions;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};

use keyval_dispatch::keyspace_census::KeyCounts;
use keyval_dispatch::statistics::{CommandId, CommandStats, Config, Histogram, LogEntry, LogKind};
use keyval_messages::activity::{Activity, HotKey, KeyName, LatencyBucket, RangeActivity, SlowCommand, escape};
use keyval_messages::node::traces::TracedCommand;
use keyval_messages::node::usage::{Traffic, UsageRequest};
use tokio::sync::mpsc::Sender;

use crate::actors::runtime::sync::lock;
use crate::actors::state::info;
use crate::actors::state::messages::Caller;
use crate::actors::state::node::Node;

pub use counters::WorkerActivity;
pub use executions::Executions;
pub use logs::Logs;
pub use prefix_history::{PREFIX_SAMPLE_INTERVAL, PrefixHistory};
pub use samples::{SLOW_NS, Samples};
pub use traces::{Traces, Untraced};
use traffic::RecentTraffic;
pub use transactions::TransactionCounters;

pub struct NodeActivity {
    /// The command counters and hot keys of each worker.
    pub workers: Vec<WorkerActivity>,
    pub logs: Logs,
    pub samples: Samples,
    pub traces: Traces,
    /// The slow writes of the archive, if clients wait for them.
    pub archive_writes: Executions,
    pub transactions: TransactionCounters,
    /// Denied logins and commands, by the reason in `ACL LOG`.
    pub acl_denials: Mutex<BTreeMap<&'static str, u64>>,
    pub key_counts: Mutex<KeyCounts>,
    /// The highest memory use of all stores together that was sampled, in bytes.
    pub peak_bytes: AtomicU64,
    pub prefix_history: Mutex<PrefixHistory>,
    traffic: Mutex<RecentTraffic>,
    /// The requests of other nodes, once a task serves them.
    pub usage_requests: OnceLock<Sender<(Caller, UsageRequest)>>,
}

impl NodeActivity {
    pub fn new(workers: usize, config: Config) -> Self {
        Self {
            workers: (0..workers).map(|_| WorkerActivity::default()).collect(),
            logs: Logs::new(config),
            archive_writes: Executions::default(),
            samples: Samples::default(),
            traces: Traces::default(),
            transactions: TransactionCounters::default(),
            acl_denials: Mutex::default(),
            key_counts: Mutex::default(),
            peak_bytes: AtomicU64::new(0),
            prefix_history: Mutex::default(),
            traffic: Mutex::default(),
            usage_requests: OnceLock::new(),
        }
    }

    /// The keyspace hits and misses.
    pub fn lookups(&self) -> (u64, u64) {
        self.workers.iter().map(WorkerActivity::lookups).fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1))
    }
}

/// This node's load and memory figures, for `MESH TOP`.
pub fn activity(node: &Node) -> Activity {
    let (facts, mut latency) = (info::facts(node), Histogram::default());
    command_stats(node).values().for_each(|stats| latency.add(&stats.histogram));
    Activity {
        uptime_ms: node.now().instant.since(node.started).as_millis() as u64,
        commands: facts.commands,
        errors: facts.errors.values().sum(),
        hits: facts.hits,
        misses: facts.misses,
        bytes_in: facts.bytes_in,
        bytes_out: facts.bytes_out,
        cpu_ms: ((facts.cpu_user_s + facts.cpu_system_s) * 1000.0).round() as u64,
        clients: facts.clients,
        blocked_clients: facts.blocked_clients,
        keys: facts.keys,
        memory_used_bytes: facts.used_bytes,
        memory_max_bytes: node.effective_settings().memory.max as u64,
        memory_resident_bytes: facts.rss_bytes,
        latency: latency.buckets().map(|(up_to_us, count)| LatencyBucket { up_to_us, count }).collect(),
        ranges: ranges(node),
    }
}

fn ranges(node: &Node) -> Vec<RangeActivity> {
    let mut ranges = Vec::new();
    for worker in &node.activity.workers {
        let counts = lock(&worker.commands_by_range);
        let all = counts.iter().zip(0..).map(|(commands, range)| RangeActivity { range, commands: *commands });
        ranges.extend(all.filter(|range| range.commands > 0));
    }
    ranges.sort_unstable_by_key(|range| range.range);
    ranges
}

/// The statistics of each command and subcommand that was called or rejected, by its name in the table.
pub fn command_stats(node: &Node) -> BTreeMap<&'static str, CommandStats> {
    let sum = |id: CommandId| {
        let mut stats = CommandStats::default();
        node.activity.workers.iter().for_each(|worker| worker.add_to(id, &mut stats));
        (!stats.is_empty()).then(|| (id.name(), stats))
    };
    let is_counted = |id: &CommandId| node.activity.workers.iter().any(|worker| worker.has_counted(*id));
    CommandId::all().filter(is_counted).filter_map(sum).collect()
}

/// The newest entries of the slow log, newest first.
pub fn slow_commands(node: &Node, count: usize) -> Vec<TracedCommand> {
    let describe = |(id, entry): (u64, &LogEntry)| {
        let mut entry = TracedCommand::new(slow_command(id, entry), node.activity.traces.get(id));
        node.activity.logs.add_waiters(&mut entry);
        entry
    };
    node.activity.logs.command_log(LogKind::Slow).entries().take(count).map(describe).collect()
}

pub fn slow_command(id: u64, entry: &LogEntry) -> SlowCommand {
    SlowCommand {
        id,
        at_ms: entry.at_ms,
        duration_us: entry.value,
        arguments: entry.arguments.iter().map(|argument| escape(argument)).collect(),
        client: entry.client.clone(),
        client_name: entry.client_name.clone(),
    }
}

/// The keys on which this node has recently run the most commands, the most used first. A key is cut off after 256 bytes.
pub fn hot_keys(node: &Node, count: usize) -> Vec<HotKey> {
    let (now, mut keys) = (node.now().instant, Vec::new());
    for worker in &node.activity.workers {
        keys.extend(lock(&worker.hot_keys).rates(now).map(|(database, key, rate)| (database, key.to_vec(), rate)));
    }
    keys.sort_by(|one, other| other.2.total_cmp(&one.2));
    let describe = |(database, key, commands_per_second): (u8, Vec<u8>, f64)| HotKey {
        database,
        key: KeyName::new(&key),
        commands_per_second,
    };
    keys.into_iter().take(count).map(describe).collect()
}

/// The commands of this node's clients in the last minute.
pub fn traffic(node: &Node) -> Traffic {
    let mut traffic = lock(&node.activity.traffic);
    count_traffic(node, &mut traffic);
    traffic.report(node.now().instant)
}

fn count_traffic(node: &Node, traffic: &mut RecentTraffic) {
    let commands = command_stats(node).into_iter().map(|(name, stats)| (name, (stats.calls, stats.total_ns)));
    traffic.add(node.now().instant, node.clients.take_commands_by_sender(), commands.collect());
}

/// Samples the traffic rates and the peak memory use. Called at each health check.
pub fn sample(node: &Node) {
    let now = node.now().instant;
    node.clients.measure(now);
    let mut traffic = lock(&node.activity.traffic);
    if traffic.is_due(now) {
        count_traffic(node, &mut traffic);
    }
    node.activity.peak_bytes.fetch_max(node.sum(|stats| &stats.bytes), Ordering::Relaxed);
}
