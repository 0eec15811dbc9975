//! `INFO` and `TIME`. `INFO` has those of Valkey's fields for which keyval has a true value, and a few of its own.

use std::fmt::Write;

use bytes::Bytes;

use super::action::CommandOutcome;
use super::clearance::{Clearance, public_error_counts};
use super::cluster::host_and_port;
use super::cluster::roles::{Roles, endpoint};
use super::figures::{ClientTotals, Figures};
use super::measurements::CommandStats;
use super::spec::{DEFAULTS, Flags, Spec, Work};
use super::state::PauseMode;
use super::view::{ConnectionState, KEYVAL_VERSION, NodeStats, PortKind, View};
use keyval_control::data_size::DataSize;
use keyval_dictionary::memory_rules::Scope;
use keyval_engine::commands::groups::public_name;
use keyval_messages::client::Reply;
use keyval_messages::ownership::Member;
use keyval_messages::pubsub::Topic;
use keyval_types::Database;

const FLAGS: Flags = Flags::LOADING.and(Flags::STALE);

/// This family's part of the table.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "info",
        arity: -1,
        flags: FLAGS,
        categories: &["dangerous"],
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        summary: "Returns information and statistics about the mesh, or with the section NODE about this node.",
        work: Work::Connection(|state, view, arguments| {
            info_with_totals(state, view, arguments, ClientTotals::default()).into()
        }),
        ..DEFAULTS
    },
    Spec {
        name: "time",
        arity: 1,
        flags: FLAGS.and(Flags::FAST),
        tips: &["nondeterministic_output"],
        since: "2.6.0",
        summary: "Returns this node's Unix time in seconds and microseconds.",
        work: Work::Connection(time),
        ..DEFAULTS
    },
];

/// What the sections are written from.
struct Input<'a> {
    view: &'a View,
    facts: &'a NodeStats,
    totals: ClientTotals,
    size: Option<&'a DataSize>,
    max_memory: u64,
    expired_fields: u64,
    /// The database that the client has selected.
    database: Database,
    /// Whether the client's user has [`Clearance::Restricted`].
    is_restricted: bool,
}

type Section = fn(&Input<'_>, &mut String);

/// Each section's name, whether it is among the default ones, and its writer.
const SECTIONS: [(&str, bool, Section); 14] = [
    ("Server", true, server),
    ("Clients", true, clients),
    ("Memory", true, memory),
    ("Persistence", true, persistence),
    ("Stats", true, stats),
    ("Replication", true, replication),
    ("CPU", true, cpu),
    ("Modules", true, |_, text| text.push_str(&super::modules::info())),
    ("Commandstats", false, command_stats),
    ("Errorstats", true, error_stats),
    ("Latencystats", false, latency_stats),
    ("Cluster", true, cluster),
    ("Keyspace", true, keyspace),
    ("Mesh", true, mesh),
];

/// Whether the arguments of `INFO` select a section.
fn selects(arguments: &[Bytes], section: &str, is_default: bool) -> bool {
    let has = |name: &str| arguments[1..].iter().any(|argument| argument.eq_ignore_ascii_case(name.as_bytes()));
    let names_no_section = arguments[1..].iter().all(|argument| is_node_option(argument));
    has(section) || has("all") || has("everything") || is_default && (names_no_section || has("default"))
}

fn is_node_option(argument: &[u8]) -> bool {
    argument.eq_ignore_ascii_case(b"node")
}

/// Whether the client collects `INFO` from every node, and adds the figures up.
fn is_node_monitor(state: &ConnectionState) -> bool {
    state.name == "redis_exporter"
}

/// What an `INFO` on the client port needs from the other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InfoRequest {
    /// Whether it describes the asked node alone.
    pub is_for_node: bool,
    /// Whether it has a section with figures of other nodes, besides the key counts.
    pub needs_peers: bool,
    /// Whether it has the statistics of each command.
    pub needs_commands: bool,
}

impl InfoRequest {
    /// The request that these arguments make.
    pub fn of(state: &ConnectionState, arguments: &[Bytes]) -> Self {
        if is_node_monitor(state) || arguments[1..].iter().any(|it| is_node_option(it)) {
            return Self { is_for_node: true, ..Self::default() };
        }
        let needs_commands = ["commandstats", "latencystats"].iter().any(|section| selects(arguments, section, false));
        let shared = ["clients", "memory", "persistence", "stats", "cpu", "errorstats"];
        let needs_peers = needs_commands || shared.iter().any(|section| selects(arguments, section, true));
        Self { is_for_node: false, needs_peers, needs_commands }
    }
}

/// Whether a command is an `INFO` with the keyspace section.
pub fn reports_keyspace(spec: &Spec, arguments: &[Bytes]) -> bool {
    spec.name == "info" && selects(arguments, "keyspace", true)
}

/// Runs `INFO`.
pub fn info_with_totals(state: &ConnectionState, view: &View, arguments: &[Bytes], totals: ClientTotals) -> Reply {
    let facts = view.facts.as_deref().cloned().unwrap_or_default();
    info_from(state, view, arguments, &Figures { facts, totals, max_memory: view.max_memory(), ..Figures::default() })
}

/// Runs `INFO` on figures that may be those of the whole mesh.
pub fn info_from(state: &ConnectionState, view: &View, arguments: &[Bytes], figures: &Figures) -> Reply {
    let input = Input {
        view,
        facts: &figures.facts,
        totals: figures.totals,
        size: figures.size.as_ref(),
        max_memory: figures.max_memory,
        expired_fields: figures.expired_fields,
        database: state.database,
        is_restricted: view.user(state.user_name()).is_none_or(|user| Clearance::of(&user) == Clearance::Restricted),
    };
    let mut text = String::new();
    for (name, is_default, write) in SECTIONS {
        if selects(arguments, name, is_default) {
            if !text.is_empty() {
                text += "\r\n";
            }
            text += &format!("# {name}\r\n");
            write(&input, &mut text);
        }
    }
    Reply::Verbatim(text)
}

fn time(_: &mut ConnectionState, view: &View, _: &[Bytes]) -> CommandOutcome {
    let millis = view.now.wall_ms;
    let micros = millis % 1000 * 1000;
    Reply::Array(vec![Reply::text((millis / 1000).to_string()), Reply::text(micros.to_string())]).into()
}

/// Writes `key:value` lines.
macro_rules! lines {
    ($text:expr, $($key:literal: $value:expr),+ $(,)?) => {
        $( write!($text, concat!($key, ":{}\r\n"), $value).expect("text takes everything"); )+
    };
}

fn server(&Input { view, facts, .. }: &Input<'_>, text: &mut String) {
    let mode = if view.door == PortKind::Plain { "standalone" } else { "cluster" };
    lines!(text,
        "redis_version": view.redis_version(),
        "keyval_version": KEYVAL_VERSION,
        "redis_mode": mode,
        "server_mode": mode,
        "os": std::env::consts::OS,
        "arch_bits": usize::BITS,
        "process_id": view.me.process,
        "run_id": format_args!("{:024x}{:016x}", view.me.incarnation.0, view.me.node.0),
        "tcp_port": port(view),
        "server_time_usec": view.now.wall_ms * 1000,
        "uptime_in_seconds": facts.uptime_s,
        "uptime_in_days": facts.uptime_s / 86_400,
        "hz": 10,
        "executable": "keyval",
        "config_file": "",
        "availability_zone": view.me.settings.get("node.zone").map_or("", String::as_str).escape_debug(),
    );
}

pub(super) fn port(view: &View) -> u16 {
    let addresses = &view.me.addresses;
    let address = if view.door == PortKind::Plain { &addresses.client } else { &addresses.cluster };
    host_and_port(address).map_or(0, |(_, port)| port)
}

fn clients(&Input { facts, totals, .. }: &Input<'_>, text: &mut String) {
    lines!(text,
        "connected_clients": facts.clients,
        "cluster_connections": 0,
        "maxclients": facts.max_clients,
        "blocked_clients": facts.blocked_clients,
        "tracking_clients": facts.pubsub.trackers,
        "pubsub_clients": facts.pubsub.subscribers,
        "watching_clients": totals.watching,
        "clients_in_timeout_table": totals.with_timeout,
        "total_blocking_keys": totals.blocking_keys,
        "total_blocking_keys_on_nokey": totals.needed_keys,
        "paused_reason": facts.pause.map_or("none", |_| "client_pause"),
        "paused_actions": facts.pause.map_or("none", |(mode, _)| if mode == PauseMode::All { "all" } else { "write" }),
        "paused_timeout_milliseconds": facts.pause.map_or(0, |(_, left_ms)| left_ms),
    );
}

fn memory(&Input { view, facts, size, max_memory, database, is_restricted, .. }: &Input<'_>, text: &mut String) {
    let scripts = view.published.as_ref().map(|published| published.dictionary.scripts.clone()).unwrap_or_default();
    let peak = facts.peak_bytes.max(facts.used_bytes);
    let percent = |part: u64, whole: u64| format!("{:.2}%", part as f64 * 100.0 / whole.max(1) as f64);
    lines!(text,
        "used_memory": facts.used_bytes,
        "used_memory_human": human(facts.used_bytes),
        "used_memory_rss": facts.rss_bytes,
        "used_memory_rss_human": human(facts.rss_bytes),
        "used_memory_peak": peak,
        "used_memory_peak_human": human(peak),
        "used_memory_peak_perc": percent(facts.used_bytes, peak),
        "used_memory_overhead": facts.used_bytes.saturating_sub(facts.dataset_bytes),
        "used_memory_dataset": facts.dataset_bytes,
        "used_memory_dataset_perc": percent(facts.dataset_bytes, facts.used_bytes),
        "total_system_memory": facts.system_bytes,
        "total_system_memory_human": human(facts.system_bytes),
        "number_of_cached_scripts": scripts.scripts.len(),
        "number_of_functions": scripts.libraries.values().map(|library| library.functions.len()).sum::<usize>(),
        "number_of_libraries": scripts.libraries.len(),
        "maxmemory": max_memory,
        "maxmemory_human": human(max_memory),
        // Job queues read this to warn if their keys may be evicted.
        "maxmemory_policy": view.eviction_in(database).name(),
        // The replication backlog, and memory that is being freed.
        "mem_not_counted_for_evict": facts.used_bytes.saturating_sub(facts.held_bytes),
        "mem_clients_normal": facts.client_bytes,
        "mem_fragmentation_ratio": format_args!("{:.2}", facts.rss_bytes as f64 / facts.used_bytes.max(1) as f64),
        "mem_fragmentation_bytes": facts.rss_bytes.saturating_sub(facts.used_bytes),
        "mem_allocator": "jemalloc",
        "allocator_allocated": facts.allocated_bytes,
        "allocator_active": facts.allocated_bytes + facts.fragmented_bytes,
        "allocator_frag_ratio": format_args!("{:.2}", 1.0 + facts.fragmented_bytes as f64 / facts.allocated_bytes.max(1) as f64),
        "allocator_frag_bytes": facts.fragmented_bytes,
        "active_defrag_running": u8::from(facts.is_defragmenting),
    );
    if let Some(size) = size {
        lines!(text,
            "memory_compress": size.compress,
            "used_memory_dataset_plain": size.plain_bytes,
            "used_memory_compressible": size.compressible_bytes,
        );
    }
    memory_rules(view, is_restricted, text);
}

/// Writes nothing in a mesh without memory rules.
fn memory_rules(view: &View, is_restricted: bool, text: &mut String) {
    let (Some(published), Some(rules)) = (&view.published, view.memory_rules()) else { return };
    lines!(text, "memory_default_policy": view.eviction().name(), "memory_evicts": u8::from(view.evicts()));
    for (scope, rule) in rules.iter() {
        let name = match scope {
            Scope::Database(database) => format!("db{database}"),
            Scope::Group(range) => {
                let name = published.dictionary.groups().of_range(range).map_or("", |group| group.name.as_str());
                let name = if is_restricted { public_name(name, range) } else { name.to_owned() };
                // Clients split a line at these characters.
                format!("group_{}", name.replace([':', ',', '=', '#'], "_"))
            }
        };
        let (policy, limit) = (rules.policy_of(scope, view.eviction()).name(), rule.limit.unwrap_or(0));
        *text += &format!("memory_rule_{name}:policy={policy},limit={limit}\r\n");
    }
}

pub(super) fn human(bytes: u64) -> String {
    let units = [(1u64 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    match units.into_iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{:.2}{unit}", bytes as f64 / size as f64),
        None => format!("{bytes}B"),
    }
}

fn persistence(&Input { view, facts, .. }: &Input<'_>, text: &mut String) {
    let status = if facts.archive_failing { "err" } else { "ok" };
    // Some clients wait while `loading` is 1, so it is set only while the node can serve nothing.
    lines!(text,
        "loading": u8::from(view.published.is_none()),
        "async_loading": 0,
        "rdb_changes_since_last_save": facts.unarchived_changes,
        "rdb_bgsave_in_progress": u8::from(facts.is_saving),
        "rdb_last_save_time": facts.last_save_s,
        "rdb_last_bgsave_status": if facts.has_background_save_failed { "err" } else { status },
        "aof_enabled": 0,
        "aof_rewrite_in_progress": u8::from(facts.is_compacting),
        "aof_last_write_status": status,
        "archive_behind_bytes": facts.unarchived_bytes,
    );
}

fn stats(&Input { facts, expired_fields, .. }: &Input<'_>, text: &mut String) {
    let denials = |reason| facts.acl_denials.get(reason).copied().unwrap_or(0);
    lines!(text,
        "total_connections_received": facts.connections,
        "total_commands_processed": facts.commands,
        "instantaneous_ops_per_sec": facts.commands_per_second,
        "total_net_input_bytes": facts.bytes_in,
        "total_net_output_bytes": facts.bytes_out,
        "instantaneous_input_kbps": format_args!("{:.2}", facts.bytes_in_per_second as f64 / 1024.0),
        "instantaneous_output_kbps": format_args!("{:.2}", facts.bytes_out_per_second as f64 / 1024.0),
        "rejected_connections": facts.connections_refused,
        "expired_keys": facts.expired,
        // Valkey's name, and Redis's.
        "expired_fields": expired_fields,
        "expired_subkeys": expired_fields,
        "evicted_keys": facts.evicted,
        "evicted_clients": facts.clients_evicted,
        "keyspace_hits": facts.hits,
        "keyspace_misses": facts.misses,
        "pubsub_channels": facts.pubsub.names[Topic::Channel as usize],
        "pubsub_patterns": facts.pubsub.names[Topic::Pattern as usize],
        "pubsubshard_channels": facts.pubsub.names[Topic::ShardChannel as usize],
        "tracking_total_keys": facts.pubsub.tracked_keys,
        "tracking_total_items": facts.pubsub.tracked_items,
        "tracking_total_prefixes": facts.pubsub.names[Topic::Prefix as usize],
        "client_output_buffer_limit_disconnections": facts.push_overflows,
        "total_error_replies": facts.errors.values().sum::<u64>(),
        "acl_access_denied_auth": denials("auth"),
        "acl_access_denied_cmd": denials("command"),
        "acl_access_denied_key": denials("key"),
        "acl_access_denied_channel": denials("channel"),
        "acl_access_denied_db": denials("database"),
    );
}

fn replication(&Input { view, facts, .. }: &Input<'_>, text: &mut String) {
    let roles = Roles::of_port(view);
    let offset = roles.as_ref().map_or(0, Roles::offset);
    match roles.as_ref().and_then(Roles::own_primary) {
        Some(primary) => replica_role(primary, offset, text),
        None => primary_role(roles.as_ref(), text),
    }
    lines!(text,
        "master_failover_state": "no-failover",
        "master_replid": format_args!("{:040x}", view.mesh().map_or(0, |mesh| mesh.0)),
        "master_repl_offset": offset,
        "second_repl_offset": -1,
        "repl_backlog_active": 0,
        // What this node has sent to other replicas since it started.
        "chain_entries_streamed": facts.entries_streamed,
        "chain_bytes_streamed": facts.bytes_streamed,
        "chain_writes_repaired": facts.writes_repaired,
        "chain_streamings": facts.streamings,
        "chain_commands_sent": facts.recipes_sent,
        // Replicated commands that this node could not reproduce, and for which it requested the values.
        "chain_commands_refused": facts.recipes_refused,
    );
}

fn primary_role(roles: Option<&Roles<'_>>, text: &mut String) {
    let replicas = roles.map(Roles::connected_replicas).unwrap_or_default();
    let offset = roles.map_or(0, Roles::offset);
    lines!(text, "role": "master", "connected_slaves": replicas.len());
    for (index, replica) in replicas.iter().enumerate() {
        let (host, port) = host_and_port(replica.address).unwrap_or_default();
        *text += &format!("slave{index}:ip={host},port={port},state=online,offset={offset},lag=0\r\n");
    }
}

fn replica_role(primary: &Member, offset: i64, text: &mut String) {
    let (host, port) = endpoint(primary);
    lines!(text,
        "role": "slave",
        "master_host": host,
        "master_port": port,
        "master_link_status": if primary.serves() { "up" } else { "down" },
        "master_sync_in_progress": 0,
        "slave_repl_offset": offset,
        "slave_read_only": 1,
        "connected_slaves": 0,
    );
}

fn cpu(&Input { facts, .. }: &Input<'_>, text: &mut String) {
    lines!(text,
        "used_cpu_sys": format_args!("{:.6}", facts.cpu_system_s),
        "used_cpu_user": format_args!("{:.6}", facts.cpu_user_s),
    );
}

fn command_stats(&Input { facts, .. }: &Input<'_>, text: &mut String) {
    for (name, CommandStats { calls, total_ns, rejected, failed, .. }) in &facts.command_stats {
        let (micros, each) = (total_ns / 1000, *total_ns as f64 / 1000.0 / (*calls).max(1) as f64);
        *text += &format!(
            "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={each:.2},rejected_calls={rejected},failed_calls={failed}\r\n"
        );
    }
}

fn latency_stats(&Input { facts, .. }: &Input<'_>, text: &mut String) {
    let percentiles = &facts.statistics.percentiles.0;
    for (name, stats) in facts.timed_commands().filter(|_| !percentiles.is_empty()) {
        let field = |percent: &f64| format!("p{percent}={}.000", stats.histogram.percentile_us(*percent));
        *text += &format!(
            "latency_percentiles_usec_{name}:{}\r\n",
            percentiles.iter().map(field).collect::<Vec<_>>().join(",")
        );
    }
}

fn error_stats(&Input { facts, is_restricted, .. }: &Input<'_>, text: &mut String) {
    let counts = match is_restricted {
        true => public_error_counts(&facts.errors),
        false => facts.errors.iter().map(|(code, count)| (code.as_str(), *count)).collect(),
    };
    for (code, count) in counts {
        *text += &format!("errorstat_{code}:count={count}\r\n");
    }
}

fn cluster(&Input { view, .. }: &Input<'_>, text: &mut String) {
    lines!(text, "cluster_enabled": u8::from(view.door == PortKind::Cluster));
}

fn keyspace(&Input { facts, .. }: &Input<'_>, text: &mut String) {
    let mut counts = facts.by_database;
    // The counters are not read at one instant.
    counts[0] = counts[1..].iter().fold((facts.keys, facts.expiring), |(keys, expiring), other| {
        (keys.saturating_sub(other.0), expiring.saturating_sub(other.1))
    });
    for (number, (keys, expiring)) in counts.into_iter().enumerate().filter(|(_, (keys, _))| *keys > 0) {
        *text += &format!("db{number}:keys={keys},expires={expiring},avg_ttl=0\r\n");
    }
}

fn mesh(&Input { view, .. }: &Input<'_>, text: &mut String) {
    let published = view.published.as_deref();
    lines!(text,
        "node_id": view.me.node,
        "node_name": view.me.name,
        "node_incarnation": view.me.incarnation,
        "mesh_id": view.mesh().map(|mesh| mesh.to_string()).unwrap_or_default(),
        "term": published.map_or(0, |published| published.term.0),
        "commander": view.commander().unwrap_or_default(),
        "dictionary_version": published.map_or(0, |published| published.dictionary.version.0),
        "state": view.state(),
    );
}
