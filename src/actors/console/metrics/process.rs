//! Metrics about the process and its connections.

use std::fmt;
use std::sync::atomic::Ordering;

use keyval_dispatch::view::{KEYVAL_VERSION, NodeStats};

use super::output::Output;
use crate::actors::state::node::Node;
use crate::actors::state::security::tls_status;

pub fn encode(out: &mut Output<'_>, node: &Node, facts: &NodeStats) -> fmt::Result {
    out.info("node_info", "The node's name and version.", &[("name", &node.me.name), ("version", KEYVAL_VERSION)])?;
    out.gauge("uptime_seconds", "Time since the process started.", facts.uptime_s)?;
    out.gauge("memory_resident_bytes", "Resident set size.", facts.rss_bytes)?;
    out.gauge("memory_allocated_bytes", "All live allocations.", facts.allocated_bytes)?;
    out.gauge("memory_fragmented_bytes", "Free space in the pages of live allocations.", facts.fragmented_bytes)?;
    out.counter("defragmentation_passes", "Times that a worker has moved all its data.", facts.defragmentation_passes)?;
    out.counter("cpu_seconds", "User and system CPU time.", facts.cpu_user_s + facts.cpu_system_s)?;
    workers(out, node)?;
    clients(out, facts)?;
    secrets(out, node)?;
    tls(out, node)
}

fn workers(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    out.gauge("workers_active", "Workers that may have connections or shards.", node.workers_in_use())?;
    let names: Vec<String> = (0..node.workers).map(|worker| worker.to_string()).collect();
    let counts = node.stats.iter().map(|stats| stats.connections.load(Ordering::Relaxed) as f64);
    let series = names.iter().map(|name| [("worker", name.as_str())]).zip(counts);
    out.gauges("worker_connections", "Client connections that a worker serves.", series)
}

fn clients(out: &mut Output<'_>, facts: &NodeStats) -> fmt::Result {
    out.gauge("clients", "Connected clients.", facts.clients)?;
    out.gauge("clients_blocked", "Clients in a blocking command.", facts.blocked_clients)?;
    out.gauge("clients_subscribed", "Clients with a subscription.", facts.pubsub.subscribers)?;
    out.gauge("client_buffer_bytes", "Memory used by client buffers.", facts.client_bytes)?;
    out.counter("clients_evicted", "Clients disconnected by client.memory_limit.", facts.clients_evicted)?;
    out.counter("connections", "Client connections accepted.", facts.connections)?;
    out.counter("connections_refused", "Client connections refused.", facts.connections_refused)?;
    out.counter("client_bytes_in", "Bytes received from clients.", facts.bytes_in)?;
    out.counter("client_bytes_out", "Bytes sent to clients.", facts.bytes_out)
}

fn secrets(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let secrets = &node.secrets;
    let awaited = node.secret_rotation().map_or(0, |progress| progress.awaited()) as u64;
    let closed = secrets.closed_links.load(Ordering::Relaxed);
    out.flag("secret_rotating", "1 if this node accepts more than one mesh secret.", secrets.is_rotating())?;
    out.gauge("secret_rotation_awaited_nodes", "Peers that hold back the next step of the rotation.", awaited)?;
    out.flag(
        "secret_reload_failed",
        "1 if the mesh secret files cannot be used.",
        secrets.reload_error.get().is_some(),
    )?;
    out.counter("secret_connections_closed", "Peer connections closed because their secret was removed.", closed)
}

fn tls(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let Some(tls) = &node.tls else { return Ok(()) };
    let (expiry, failures) = (tls_status(tls).expires_at, tls.failed_handshakes.load(Ordering::Relaxed));
    out.gauge("tls_certificate_expiry_timestamp_seconds", "When the certificate in use expires.", expiry)?;
    out.flag("tls_reload_failed", "1 if the TLS files on disk cannot be used.", tls.reload_error.get().is_some())?;
    out.counter("tls_handshake_failures", "Inbound TLS handshakes that failed.", failures)
}
