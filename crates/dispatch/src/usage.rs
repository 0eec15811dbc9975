//! `OBJECT` and `MEMORY`. The subcommands that inspect a key are in the data engine.

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::action::{CommandOutcome, ServerAction};
use super::help::{HELP, help};
use super::memory_doctor::doctor;
use super::spec::{DEFAULTS, Flags, Spec, Work, data_subcommand};
use super::view::{ConnectionState, NodeStats, View};

const REPORT: Spec = Spec {
    arity: 2,
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    since: "4.0.0",
    ..DEFAULTS
};

pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "object",
        arity: -2,
        group: "generic",
        since: "2.2.3",
        summary: "A container for commands that inspect a key.",
        complexity: "See the subcommands",
        subcommands: OBJECT,
        ..DEFAULTS
    },
    Spec {
        name: "memory",
        arity: -2,
        since: "4.0.0",
        summary: "A container for memory diagnostics.",
        complexity: "See the subcommands",
        subcommands: MEMORY,
        ..DEFAULTS
    },
];

const OBJECT: &[Spec] = &[
    data_subcommand("object|encoding"),
    data_subcommand("object|freq"),
    data_subcommand("object|idletime"),
    data_subcommand("object|refcount"),
    Spec {
        name: "object|help",
        categories: &["keyspace"],
        since: "6.2.0",
        work: Work::Connection(|_, _, _| help(OBJECT)),
        ..HELP
    },
];

const MEMORY: &[Spec] = &[
    data_subcommand("memory|usage"),
    Spec {
        name: "memory|stats",
        summary: "Returns details of this node's memory usage.",
        work: Work::Connection(stats),
        ..REPORT
    },
    Spec {
        name: "memory|doctor",
        summary: "Reports this node's memory problems.",
        work: Work::Connection(|_, view, _| {
            doctor(view, view.facts.as_deref().unwrap_or(&NodeStats::default())).into()
        }),
        ..REPORT
    },
    Spec {
        name: "memory|malloc-stats",
        flags: Flags::LOADING,
        summary: "Replies that it is not supported. Use INFO memory.",
        work: Work::Connection(|_, _, _| Reply::text("Stats not supported for the current allocator").into()),
        ..REPORT
    },
    Spec {
        name: "memory|purge",
        flags: Flags::LOADING,
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        summary: "Starts to defragment this node's memory, and returns its free pages to the system.",
        work: Work::Connection(|_, _, _| ServerAction::PurgeMemory.then(Reply::ok())),
        ..REPORT
    },
    Spec { name: "memory|help", since: "4.0.0", work: Work::Connection(|_, _, _| help(MEMORY)), ..HELP },
];

fn stats(_: &mut ConnectionState, view: &View, _: &[Bytes]) -> CommandOutcome {
    let none = NodeStats::default();
    let facts = view.facts.as_deref().unwrap_or(&none);
    let number = |name: &str, value: u64| (Reply::text(name), Reply::Integer(value as i64));
    let part = |name: &str, value: f64| (Reply::text(name), Reply::Double(value));
    let (used, rss) = (facts.used_bytes, facts.rss_bytes);
    Reply::Map(vec![
        number("peak.allocated", facts.peak_bytes.max(used)),
        number("total.allocated", used),
        number("replication.backlog", used.saturating_sub(facts.dataset_bytes)),
        number("clients.normal", facts.client_bytes),
        number("keys.count", facts.keys),
        number("keys.bytes-per-key", facts.held_bytes.checked_div(facts.held_keys).unwrap_or(0)),
        number("dataset.bytes", facts.dataset_bytes),
        part("dataset.percentage", facts.dataset_bytes as f64 * 100.0 / used.max(1) as f64),
        number("maxmemory", view.max_memory()),
        number("allocator.resident", rss),
        part("fragmentation", rss as f64 / used.max(1) as f64),
        number("fragmentation.bytes", rss.saturating_sub(used)),
    ])
    .into()
}
