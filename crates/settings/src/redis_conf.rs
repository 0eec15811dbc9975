//! Recognizes a redis.conf, and names the settings that match its directives.

/// Common directives, each with the matching setting if there is one.
const DIRECTIVES: &[(&str, Option<&str>)] = &[
    ("aclfile", Some("acl.file")),
    ("appendfsync", Some("archive.mode")),
    ("appendonly", Some("archive.mode")),
    ("bind", Some("client.listen")),
    ("busy-reply-threshold", Some("scripts.time_limit")),
    ("client-output-buffer-limit", Some("client.output_limit")),
    ("client-query-buffer-limit", Some("client.query_limit")),
    ("cluster-announce-hostname", Some("cluster.announce")),
    ("cluster-announce-ip", Some("cluster.announce")),
    ("cluster-announce-port", Some("cluster.announce")),
    ("cluster-enabled", None),
    ("cluster-node-timeout", Some("failure_timeout")),
    ("cluster-port", Some("peer.listen")),
    ("daemonize", None),
    ("databases", None),
    ("dbfilename", None),
    ("dir", Some("node.data_dir")),
    ("extended-redis-compatibility", Some("client.extended_redis_compatibility")),
    ("include", None),
    ("io-threads", Some("node.workers")),
    ("latency-monitor-threshold", Some("latency.monitor_threshold")),
    ("latency-tracking", Some("latency.tracking")),
    ("logfile", None),
    ("loglevel", Some("log.level")),
    ("lua-time-limit", Some("scripts.time_limit")),
    ("masterauth", Some("mesh.secret")),
    ("maxclients", Some("client.max_clients")),
    ("maxmemory", Some("memory.max")),
    ("maxmemory-clients", Some("client.memory_limit")),
    ("maxmemory-policy", Some("memory.policy")),
    ("min-replicas-to-write", Some("replication.min_copies")),
    ("pidfile", None),
    ("port", Some("client.listen")),
    ("primaryauth", Some("mesh.secret")),
    ("protected-mode", Some("client.protected")),
    ("replicaof", Some("mesh.join")),
    ("requirepass", Some("client.password")),
    ("save", Some("archive.mode")),
    ("sentinel", None),
    ("slaveof", Some("mesh.join")),
    ("slowlog-log-slower-than", Some("commandlog.slower_than")),
    ("slowlog-max-len", Some("commandlog.slow_max_len")),
    ("tcp-keepalive", None),
    ("timeout", Some("client.idle_timeout")),
    ("tls-auth-clients", Some("tls.require_client_cert")),
    ("tls-ca-cert-file", Some("tls.ca")),
    ("tls-cert-file", Some("tls.cert")),
    ("tls-key-file", Some("tls.key")),
    ("tls-port", Some("client.listen")),
    ("unixsocket", Some("client.socket")),
    ("unixsocketperm", Some("client.socket_permissions")),
];

fn find(name: &str) -> Option<(&'static str, Option<&'static str>)> {
    DIRECTIVES.iter().copied().find(|(directive, _)| super::text::is_same_name(name, directive))
}

/// The setting that matches a Redis directive.
pub(super) fn matching_setting(directive: &str) -> Option<&'static str> {
    find(directive)?.1
}

/// The error message for a file that is not TOML, if it has Redis directives. It shows no values, which may be passwords.
pub(super) fn explain(text: &str) -> Option<String> {
    let mut found: Vec<_> = text.lines().filter_map(directive_of).collect();
    found.sort_unstable();
    found.dedup();
    if found.is_empty() {
        return None;
    }
    let matches = found.iter().filter_map(|(name, setting)| Some(format!("{name} is {}; ", (*setting)?)));
    Some(format!(
        "this looks like a redis.conf, but keyval's settings are TOML: {}`keyval config from-redis FILE` converts it",
        matches.collect::<String>()
    ))
}

fn directive_of(line: &str) -> Option<(&'static str, Option<&'static str>)> {
    let (name, value) = line.trim().split_once(char::is_whitespace)?;
    find(name).filter(|_| !value.trim_start().starts_with('='))
}
