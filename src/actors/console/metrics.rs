//! Renders the node's metrics in the Prometheus text format.

use std::fmt::Write;
use std::sync::atomic::Ordering;

use keyval_machines::availability::Availability;

use crate::actors::state::info::facts;
use crate::actors::state::node::Node;
use crate::actors::state::security::tls_status;

pub fn render(node: &Node) -> String {
    let facts = facts(node);
    let published = node.observed();
    let mut text = String::new();
    let mut metric = |name: &str, kind: &str, help: &str, value: f64| {
        let _ = write!(text, "# HELP keyval_{name} {help}\n# TYPE keyval_{name} {kind}\nkeyval_{name} {value}\n");
    };
    metric("uptime_seconds", "gauge", "Time since the process started.", facts.uptime_s as f64);
    metric("memory_resident_bytes", "gauge", "Resident set size.", facts.rss_bytes as f64);
    metric("cpu_seconds_total", "counter", "User and system CPU time.", facts.cpu_user_s + facts.cpu_system_s);
    metric("clients", "gauge", "Connected clients.", facts.clients as f64);
    metric("client_buffer_bytes", "gauge", "Memory used by client buffers.", facts.client_bytes as f64);
    metric(
        "clients_evicted_total",
        "counter",
        "Clients disconnected by client.memory_limit.",
        facts.clients_evicted as f64,
    );
    metric("connections_total", "counter", "Client connections accepted.", facts.connections as f64);
    metric("connections_refused_total", "counter", "Client connections refused.", facts.connections_refused as f64);
    metric("commands_total", "counter", "Commands received from clients.", facts.commands as f64);
    metric("client_bytes_in_total", "counter", "Bytes received from clients.", facts.bytes_in as f64);
    metric("client_bytes_out_total", "counter", "Bytes sent to clients.", facts.bytes_out as f64);
    if let Some(tls) = &node.tls {
        let expiry = tls_status(tls).expires_at as f64;
        metric("tls_certificate_expiry_timestamp_seconds", "gauge", "When the certificate in use expires.", expiry);
        let is_stale = f64::from(u8::from(tls.reload_error.get().is_some()));
        metric("tls_reload_failed", "gauge", "1 if the TLS files on disk cannot be used, else 0.", is_stale);
        let failures = tls.failed_handshakes.load(Ordering::Relaxed) as f64;
        metric("tls_handshake_failures_total", "counter", "Inbound TLS handshakes that failed.", failures);
    }
    let Some(published) = published else { return text };
    let dictionary = &published.dictionary;
    let me = (node.me.id, node.me.incarnation);
    let heads = dictionary.ranges().filter_map(|(_, chain)| chain.head());
    let headed = heads.filter(|head| (head.node, head.incarnation) == me).count();
    metric("keys", "gauge", "Keys in the ranges that this node heads.", facts.keys as f64);
    metric(
        "keyspace_bytes",
        "gauge",
        "Estimated size of the keys and values on this node.",
        facts.dataset_bytes as f64,
    );
    metric(
        "memory_used_bytes",
        "gauge",
        "Estimated memory used by keys, values and recent writes.",
        facts.used_bytes as f64,
    );
    metric(
        "memory_max_bytes",
        "gauge",
        "Memory limit for keys and values; 0 means no limit.",
        node.effective_settings().memory.max as f64,
    );
    metric("keys_expired_total", "counter", "Expired keys deleted by this node.", facts.expired as f64);
    metric("keys_evicted_total", "counter", "Keys evicted by this node.", facts.evicted as f64);
    metric("archive_behind_bytes", "gauge", "Size of the changes not yet archived.", facts.unarchived_bytes as f64);
    metric("term", "gauge", "Latest election term known to this node.", published.term.0 as f64);
    metric("dictionary_version", "gauge", "Version of this node's dictionary.", dictionary.version.0 as f64);
    metric("roster_nodes", "gauge", "Nodes on the roster.", dictionary.roster.len() as f64);
    metric(
        "commanding",
        "gauge",
        "1 if this node is the commander, else 0.",
        f64::from(u8::from(published.commanding)),
    );
    metric("ranges_headed", "gauge", "Ranges that this node heads.", headed as f64);
    let availability = Availability::new(&published, facts.commander_lease_expired);
    for (name, help, count) in [
        ("ranges_unserved", "Ranges that no node serves.", availability.unserved_ranges()),
        ("ranges_under_replicated", "Ranges with too few reachable replicas.", availability.under_replicated_ranges()),
        ("nodes_unreachable", "Nodes on the roster that do not respond.", availability.unreachable_nodes()),
    ] {
        metric(name, "gauge", help, count as f64);
    }
    text
}
