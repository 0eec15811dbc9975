//! The parameters that tune a mechanism of Valkey which keyval lacks. Deployment scripts and test suites set them, so they are validated
//! and remembered. Only `activedefrag` has an effect.

use super::{INT_MAX, Parameter, count, remembered, size, values, yes_or_no};

pub(super) static PARAMETERS: &[Parameter] = &[
    // Memory management and background work
    remembered("activedefrag", "yes", flag),
    remembered("active-defrag-cycle-max", "25", between::<1, 99>),
    remembered("active-defrag-cycle-min", "1", between::<1, 99>),
    remembered("active-defrag-cycle-us", "500", between::<0, 100_000>),
    remembered("active-defrag-ignore-bytes", "104857600", size_from::<1>),
    remembered("active-defrag-max-scan-fields", "1000", between::<1, { i64::MAX }>),
    remembered("active-defrag-threshold-lower", "10", between::<0, 1000>),
    remembered("active-defrag-threshold-upper", "100", between::<0, 1000>),
    remembered("active-expire-effort", "1", between::<1, 10>),
    remembered("activerehashing", "yes", flag),
    remembered("jemalloc-bg-thread", "yes", flag),
    remembered("lazyfree-lazy-eviction", "yes", flag),
    remembered("lazyfree-lazy-expire", "no", flag),
    remembered("lazyfree-lazy-server-del", "yes", flag),
    remembered("lazyfree-lazy-user-del", "yes", flag),
    remembered("lazyfree-lazy-user-flush", "yes", flag),
    remembered("lfu-decay-time", "1", between::<0, INT_MAX>),
    remembered("lfu-log-factor", "10", between::<0, INT_MAX>),
    remembered("maxmemory-eviction-tenacity", "10", between::<0, 100>),
    remembered("maxmemory-samples", "16", between::<1, 64>),
    // Threads and sockets
    remembered("io-threads", "1", between::<1, 256>),
    remembered("max-new-connections-per-cycle", "10", between::<1, 1000>),
    remembered("max-new-tls-connections-per-cycle", "1", between::<1, 1000>),
    remembered("prefetch-batch-max-size", "16", between::<0, 128>),
    remembered("tcp-keepalive", "300", between::<0, INT_MAX>),
    remembered("tls-session-cache-size", "20480", between::<0, INT_MAX>),
    remembered("tls-session-cache-timeout", "300", between::<0, INT_MAX>),
    remembered("tls-session-caching", "yes", flag),
    // RDB and append-only files
    remembered("aof-load-truncated", "yes", flag),
    remembered("aof-rewrite-incremental-fsync", "yes", flag),
    remembered("aof-timestamp-enabled", "no", flag),
    remembered("aof-use-rdb-preamble", "yes", flag),
    remembered("auto-aof-rewrite-min-size", "67108864", size),
    remembered("auto-aof-rewrite-percentage", "100", between::<0, INT_MAX>),
    remembered("no-appendfsync-on-rewrite", "no", flag),
    remembered("rdb-del-sync-files", "no", flag),
    remembered("rdb-save-incremental-fsync", "yes", flag),
    remembered("rdbcompression", "yes", flag),
    remembered("stop-writes-on-bgsave-error", "yes", flag),
    remembered("rdb-version-check", "strict", |text| values::one_of(text, &["strict", "relaxed"])),
    remembered("sanitize-dump-payload", "no", |text| values::one_of(text, &["no", "yes", "clients"])),
    // Replication from a primary
    remembered("dual-channel-replication-enabled", "no", flag),
    remembered("min-replicas-max-lag", "10", between::<0, INT_MAX>),
    remembered("propagation-error-behavior", "ignore", |text| {
        values::one_of(text, &["ignore", "panic", "panic-on-replicas"])
    }),
    remembered("repl-backlog-size", "10485760", size_from::<1>),
    remembered("repl-backlog-ttl", "3600", count),
    remembered("repl-disable-tcp-nodelay", "no", flag),
    remembered("repl-diskless-load", "disabled", |text| {
        values::one_of(text, &["disabled", "on-empty-db", "swapdb", "flush-before-load"])
    }),
    remembered("repl-diskless-sync", "yes", flag),
    remembered("repl-diskless-sync-delay", "5", between::<0, INT_MAX>),
    remembered("repl-diskless-sync-max-replicas", "0", between::<0, INT_MAX>),
    remembered("repl-ping-replica-period", "10", between::<1, INT_MAX>),
    remembered("repl-timeout", "60", between::<1, INT_MAX>),
    remembered("replica-announced", "yes", flag),
    remembered("replica-ignore-disk-write-errors", "no", flag),
    remembered("replica-ignore-maxmemory", "yes", flag),
    remembered("replica-lazy-flush", "yes", flag),
    remembered("replica-priority", "100", between::<0, INT_MAX>),
    remembered("replica-read-only", "yes", flag),
    remembered("replica-serve-stale-data", "yes", flag),
    // The cluster bus, its failovers and its slot migrations
    remembered("cluster-allow-pubsubshard-when-down", "yes", flag),
    remembered("cluster-allow-reads-when-down", "no", flag),
    remembered("cluster-allow-replica-migration", "yes", flag),
    remembered("cluster-blacklist-ttl", "60", count),
    remembered("cluster-config-save-behavior", "sync", |text| values::one_of(text, &["sync", "best-effort"])),
    remembered("cluster-link-sendbuf-limit", "0", size),
    remembered("cluster-manual-failover-timeout", "5000", between::<1, INT_MAX>),
    remembered("cluster-migration-barrier", "1", between::<0, INT_MAX>),
    remembered("cluster-node-timeout", "15000", count),
    remembered("cluster-replica-no-failover", "no", flag),
    remembered("cluster-replica-validity-factor", "10", between::<0, INT_MAX>),
    remembered("cluster-require-full-coverage", "yes", flag),
    remembered("cluster-slot-migration-log-max-len", "1000", count),
    remembered("cluster-slot-stats-enabled", "no", flag),
    remembered("slot-migration-max-failover-repl-bytes", "0", size),
    // The log and the process
    remembered("crash-log-enabled", "yes", flag),
    remembered("crash-memcheck-enabled", "yes", flag),
    remembered("hide-user-data-from-log", "yes", flag),
    remembered("log-format", "legacy", |text| values::one_of(text, &["legacy", "logfmt", "json"])),
    remembered("log-timestamp-format", "legacy", |text| values::one_of(text, &["legacy", "iso8601", "milliseconds"])),
    remembered("loglevel", "notice", |text| {
        values::one_of(text, &["debug", "verbose", "notice", "warning", "nothing"])
    }),
    remembered("shutdown-timeout", "10", between::<0, INT_MAX>),
];

fn flag(text: &[u8]) -> Result<String, String> {
    values::boolean(text).map(yes_or_no)
}

fn between<const MIN: i64, const MAX: i64>(text: &[u8]) -> Result<String, String> {
    Ok(values::integer(text, MIN..=MAX)?.to_string())
}

fn size_from<const MIN: i64>(text: &[u8]) -> Result<String, String> {
    Ok(values::within(values::memory(text)?.into(), MIN..=i64::MAX)?.to_string())
}
