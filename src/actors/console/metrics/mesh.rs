//! Metrics that exist once the node has joined a mesh: its data, replication, archive and view of the mesh.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use keyval_control::availability::Availability;
use keyval_dictionary::Published;
use keyval_dispatch::view::NodeStats;

use super::output::Output;
use crate::actors::state::data_size;
use crate::actors::state::node::Node;
use crate::actors::state::stats::WorkerStats;

pub fn encode(out: &mut Output<'_>, node: &Node, facts: &NodeStats) -> fmt::Result {
    let Some(published) = node.observed() else { return Ok(()) };
    data(out, node, facts)?;
    durability(out, node, facts)?;
    roster(out, node, &published)?;
    shards(out, node, &published)?;
    changes(out, node)?;
    availability(out, &Availability::new(&published, facts.commander_lease_expired))
}

fn data(out: &mut Output<'_>, node: &Node, facts: &NodeStats) -> fmt::Result {
    let memory = &node.effective_settings().memory;
    out.gauge("keys", "Keys in the ranges that this node heads.", facts.keys)?;
    out.gauge("keyspace_bytes", "Estimated size of the keys and values on this node.", facts.dataset_bytes)?;
    let size = data_size::of(node);
    out.gauge("keyspace_plain_bytes", "Size of the keys and values without compression.", size.plain_bytes)?;
    out.gauge("keyspace_compressible_bytes", "Estimated memory that compression could free.", size.compressible_bytes)?;
    out.gauge("memory_used_bytes", "Estimated memory used by keys, values and recent writes.", facts.used_bytes)?;
    out.gauge("memory_max_bytes", "Memory limit for keys and values; 0 means no limit.", memory.max)?;
    out.flag("memory_evicts", "1 if memory.policy or a memory rule evicts keys at the limit.", node.evicts())?;
    out.counter("keys_expired", "Expired keys deleted by this node.", facts.expired)?;
    out.counter("keys_evicted", "Keys evicted by this node.", facts.evicted)
}

fn durability(out: &mut Output<'_>, node: &Node, facts: &NodeStats) -> fmt::Result {
    let writes = node.sum(|stats| &stats.unreplicated_writes);
    let replication_lag = longest_s(node, |stats| &stats.replication_lag_ms);
    let archive_lag = longest_s(node, |stats| &stats.archive_lag_ms);
    out.gauge("replication_lag_writes", "Writes at this head that wait for their replicas.", writes)?;
    out.gauge("replication_lag_seconds", "How long the oldest of those writes has waited.", replication_lag)?;
    out.counter("replication_streamed_bytes", "Keys and values sent in full copies.", facts.bytes_streamed)?;
    let messages = node.sum(|stats| &stats.chain_messages);
    out.counter("replication_messages", "Messages sent to other replicas, each with any number of writes.", messages)?;
    out.gauge("flushed_bytes", "Memory of the flushed keys that can be restored.", node.sum(|it| &it.flushed_bytes))?;
    out.gauge("archive_behind_bytes", "Size of the changes not yet archived.", facts.unarchived_bytes)?;
    out.gauge("archive_lag_seconds", "Age of the oldest change not yet archived.", archive_lag)?;
    out.flag("archive_failing", "1 if the archive cannot be written.", facts.archive_failing)
}

/// The maximum of a per-worker millisecond gauge over all workers, in seconds.
fn longest_s(node: &Node, milliseconds: fn(&WorkerStats) -> &AtomicU64) -> f64 {
    let longest = node.stats.iter().map(|stats| milliseconds(stats).load(Ordering::Relaxed)).max();
    longest.unwrap_or_default() as f64 / 1000.0
}

fn roster(out: &mut Output<'_>, node: &Node, published: &Published) -> fmt::Result {
    let dictionary = &published.dictionary;
    let heads = dictionary.ranges().filter_map(|(_, chain)| chain.head());
    let headed = heads.filter(|head| (head.node, head.incarnation) == (node.me.id, node.me.incarnation)).count();
    out.gauge("term", "Latest election term known to this node.", published.term.0)?;
    out.gauge("dictionary_version", "Version of this node's dictionary.", dictionary.version.0)?;
    out.gauge("roster_nodes", "Nodes on the roster.", dictionary.roster.len())?;
    out.flag("commanding", "1 if this node is the commander.", published.commanding)?;
    out.gauge("ranges_headed", "Ranges that this node heads.", headed)
}

fn shards(out: &mut Output<'_>, node: &Node, published: &Published) -> fmt::Result {
    let dictionary = &published.dictionary;
    let heads = dictionary.shard_chains().filter_map(|(_, chain)| chain.head());
    let headed = heads.filter(|head| (head.node, head.incarnation) == (node.me.id, node.me.incarnation)).count();
    out.gauge("shards", "Shards in the mesh.", dictionary.shard_chains().count())?;
    out.gauge("shards_headed", "Shards that this node heads.", headed)?;
    out.flag("packed", "1 if all ranges belong in one shard.", dictionary.is_packed())
}

fn changes(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let (counters, pending) = (&node.mesh_counters, node.health.progress.get().map_or(0, |progress| progress.left));
    let (failovers, moves) = (counters.failovers.load(Ordering::Relaxed), counters.range_moves.load(Ordering::Relaxed));
    out.counter("range_failovers", "Ranges that got a new head because theirs failed.", failovers)?;
    out.counter("range_moves", "Ranges that were copied to another node, or handed over to a new head.", moves)?;
    out.gauge("range_moves_pending", "Ranges that still have to be repaired or moved.", pending)?;
    node.health.clocks.get().offset_ms.map_or(Ok(()), |offset_ms| {
        out.gauge(
            "clock_offset_seconds",
            "How far this node's clock is ahead of the commander's.",
            offset_ms as f64 / 1e3,
        )
    })
}

fn availability(out: &mut Output<'_>, availability: &Availability<'_>) -> fmt::Result {
    let (unserved, short) = (availability.unserved_ranges(), availability.under_replicated_ranges());
    out.gauge("ranges_unserved", "Ranges that no node serves.", unserved)?;
    out.gauge("ranges_under_replicated", "Ranges with too few reachable replicas.", short)?;
    out.gauge("nodes_unreachable", "Nodes on the roster that do not respond.", availability.unreachable_nodes())
}
