//! A node's current figures, for its page in the console. A newer node may add fields.

use keyval_dispatch::statistics::CommandStats;
use keyval_dispatch::view::KEYVAL_VERSION;
use keyval_settings::ArchiveMode;
use serde_json::{Value, json};

use super::sampler::highest;
use crate::actors::state::activity::command_stats;
use crate::actors::state::data_size;
use crate::actors::state::info;
use crate::actors::state::node::Node;

/// The most commands that are listed: those with the most calls.
const MAX_COMMANDS: usize = 50;

pub fn own(node: &Node) -> Value {
    let (facts, disk) = (info::facts(node), node.timeseries.disk.get());
    let archive = node.archive().map(|_| {
        json!({
            "mode": if node.settings.archive.mode == ArchiveMode::Through { "through" } else { "behind" },
            "shared": node.settings.archive.is_shared(),
            "bytes": disk.archive_bytes,
            "behind_bytes": facts.unarchived_bytes,
            "lag_ms": highest(node, |stats| &stats.archive_lag_ms),
            "problem": node.archive_problem(),
        })
    });
    json!({
        "version": KEYVAL_VERSION,
        "uptime_s": facts.uptime_s,
        "disk": {
            "used_bytes": disk.used_bytes,
            "total_bytes": disk.total_bytes,
            "problem": node.health.journal_error.get(),
        },
        "memory": data_size::of(node),
        "archive": archive,
        "clients": {
            "connected": facts.clients,
            "max": facts.max_clients,
            "blocked": facts.blocked_clients,
            "subscribed": facts.pubsub.subscribers,
            "buffer_bytes": facts.client_bytes,
            "refused": facts.connections_refused,
            "evicted": facts.clients_evicted,
        },
        "commands": commands(node),
    })
}

fn commands(node: &Node) -> Vec<Value> {
    let mut commands = Vec::from_iter(command_stats(node));
    commands.sort_by_key(|(_, stats)| std::cmp::Reverse(stats.calls));
    let describe = |(name, stats): (&str, CommandStats)| {
        json!({
            "name": name,
            "calls": stats.calls,
            "errors": stats.failed + stats.rejected,
            "total_us": stats.total_ns / 1000,
            "p50_us": stats.histogram.percentile_us(50.0),
            "p99_us": stats.histogram.percentile_us(99.0),
        })
    };
    commands.into_iter().take(MAX_COMMANDS).map(describe).collect()
}
