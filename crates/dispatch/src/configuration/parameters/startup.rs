//! Valkey's parameters for what a keyval node decides at its start. A script that changes one relies on the effect, as with a password or
//! an address, so it gets an error that names keyval's setting.

use super::{Getter, Kind, Parameter, setting, values, yes_or_no};
use crate::cluster::host_and_port;
use crate::view::View;

const ANNOUNCE: &str = "client.announce and cluster.announce";
const ARCHIVE: &str = "node.data_dir and the archive settings";
const JOIN: &str = "mesh.join and mesh.secret";
const SERVICE: &str = "the service manager";
const TLS: &str = "the tls settings";
const NOTHING: &str = "";

const fn derived(name: &'static str, get: Getter, instead: &'static str) -> Parameter {
    Parameter { name, kind: Kind::Derived(get, instead) }
}

const fn fixed(name: &'static str, value: &'static str, instead: &'static str) -> Parameter {
    Parameter { name, kind: Kind::Fixed(Some(value), instead) }
}

const fn secret(name: &'static str, instead: &'static str) -> Parameter {
    Parameter { name, kind: Kind::Fixed(None, instead) }
}

pub(super) static PARAMETERS: &[Parameter] = &[
    // Clients
    derived("bind", bind, "client.listen"),
    derived("unixsocket", |view| setting(view, "client.socket").into(), "client.socket"),
    derived("unixsocketperm", |view| setting(view, "client.socket_permissions").into(), "client.socket_permissions"),
    derived("client-output-buffer-limit", output_limits, "client.output_limit"),
    derived("client-query-buffer-limit", |view| bytes(view, "client.query_limit").to_string(), "client.query_limit"),
    derived("maxmemory-clients", |view| bytes(view, "client.memory_limit").to_string(), "client.memory_limit"),
    // Security
    secret("requirepass", "client.password or ACL SETUSER"),
    derived("aclfile", |view| setting(view, "acl.file").into(), "acl.file"),
    derived("tls-port", |view| if has_tls(view) { crate::info::port(view) } else { 0 }.to_string(), TLS),
    derived("tls-cert-file", |view| setting(view, "tls.cert").into(), "tls.cert"),
    derived("tls-key-file", |view| setting(view, "tls.key").into(), "tls.key"),
    derived("tls-ca-cert-file", |view| setting(view, "tls.ca").into(), "tls.ca"),
    derived(
        "tls-auth-clients",
        |view| yes_or_no(setting(view, "tls.require_client_cert") == "true"),
        "tls.require_client_cert",
    ),
    derived("tls-cluster", |view| yes_or_no(has_tls(view)), TLS),
    derived("tls-replication", |view| yes_or_no(has_tls(view)), TLS),
    fixed("tls-auth-clients-user", "off", TLS),
    fixed("tls-auto-reload-interval", "0", TLS),
    fixed("tls-ca-cert-dir", "", TLS),
    fixed("tls-ciphers", "", TLS),
    fixed("tls-ciphersuites", "", TLS),
    fixed("tls-client-cert-file", "", TLS),
    fixed("tls-client-key-file", "", TLS),
    fixed("tls-client-key-file-pass", "", TLS),
    fixed("tls-dh-params-file", "", TLS),
    fixed("tls-key-file-pass", "", TLS),
    fixed("tls-prefer-server-ciphers", "no", TLS),
    fixed("tls-protocols", "", TLS),
    // The mesh
    derived("availability-zone", |view| setting(view, "node.zone").into(), "node.zone"),
    derived("min-replicas-to-write", min_replicas, "replication.min_copies"),
    fixed("replicaof", "", JOIN),
    fixed("primaryauth", "", JOIN),
    fixed("primaryuser", "", JOIN),
    fixed("cluster-port", "0", "peer.listen"),
    fixed("cluster-announce-bus-port", "0", "peer.announce"),
    fixed("cluster-announce-human-nodename", "", "node.name"),
    fixed("cluster-announce-client-ipv4", "", ANNOUNCE),
    fixed("cluster-announce-client-ipv6", "", ANNOUNCE),
    fixed("cluster-announce-client-port", "0", ANNOUNCE),
    fixed("cluster-announce-client-tls-port", "0", ANNOUNCE),
    fixed("cluster-announce-hostname", "", ANNOUNCE),
    fixed("cluster-announce-ip", "", ANNOUNCE),
    fixed("cluster-announce-port", "0", ANNOUNCE),
    fixed("cluster-announce-tls-port", "0", ANNOUNCE),
    fixed("cluster-preferred-endpoint-type", "ip", ANNOUNCE),
    fixed("replica-announce-ip", "", ANNOUNCE),
    fixed("replica-announce-port", "0", ANNOUNCE),
    // Files
    fixed("appenddirname", "appendonlydir", ARCHIVE),
    fixed("appendfilename", "appendonly.aof", ARCHIVE),
    fixed("cluster-config-file", "nodes.conf", ARCHIVE),
    fixed("dbfilename", "dump.rdb", ARCHIVE),
    fixed("rdbchecksum", "yes", ARCHIVE),
    // The process
    fixed("aof-rewrite-cpulist", "", SERVICE),
    fixed("bgsave-cpulist", "", SERVICE),
    fixed("bio-cpulist", "", SERVICE),
    fixed("daemonize", "no", SERVICE),
    fixed("disable-thp", "no", SERVICE),
    fixed("logfile", "", SERVICE),
    fixed("oom-score-adj", "no", SERVICE),
    fixed("oom-score-adj-values", "0 200 800", SERVICE),
    fixed("pidfile", "", SERVICE),
    fixed("server-cpulist", "", SERVICE),
    fixed("supervised", "no", SERVICE),
    fixed("syslog-enabled", "no", SERVICE),
    fixed("syslog-facility", "local0", SERVICE),
    fixed("syslog-ident", "keyval", SERVICE),
    fixed("shutdown-on-sigint", "default", "node.on_term"),
    fixed("shutdown-on-sigterm", "default", "node.on_term"),
    // What keyval has no choice of
    fixed("always-show-logo", "no", NOTHING),
    fixed("bind-source-addr", "", NOTHING),
    fixed("cluster-databases", "16", NOTHING),
    fixed("enable-debug-command", "no", NOTHING),
    fixed("enable-module-command", "no", NOTHING),
    fixed("enable-protected-configs", "no", NOTHING),
    fixed("hash-seed", "", NOTHING),
    fixed("ignore-warnings", "", NOTHING),
    fixed("import-mode", "no", NOTHING),
    fixed("locale-collate", "", NOTHING),
    fixed("mptcp", "no", NOTHING),
    fixed("proc-title-template", "", NOTHING),
    fixed("rdma-bind", "", NOTHING),
    fixed("rdma-completion-vector", "-1", NOTHING),
    fixed("rdma-port", "0", NOTHING),
    fixed("rdma-rx-size", "1048576", NOTHING),
    fixed("repl-mptcp", "no", NOTHING),
    fixed("set-proc-title", "no", NOTHING),
    fixed("socket-mark-id", "0", NOTHING),
    fixed("tcp-backlog", "1024", NOTHING),
    fixed("unixsocketgroup", "", NOTHING),
];

fn bind(view: &View) -> String {
    host_and_port(setting(view, "client.listen")).map(|(host, _)| host.to_string()).unwrap_or_default()
}

fn has_tls(view: &View) -> bool {
    !setting(view, "tls.cert").is_empty()
}

/// A setting that is shown as a whole number of `B`, `KiB`, `MiB` or `GiB`.
fn bytes(view: &View, key: &str) -> u64 {
    values::memory(setting(view, key).replace("iB", "b").as_bytes()).unwrap_or(0)
}

/// The hard limit, the soft limit and its seconds, for each class of client. A client may exceed the limit with replies for as long as
/// it reads some every second, but not with messages.
fn output_limits(view: &View) -> String {
    let limit = bytes(view, "client.output_limit");
    format!("normal 0 {limit} 1 slave 0 0 0 pubsub {limit} 0 0")
}

/// Unlike `replication.min_copies`, it does not count the head.
fn min_replicas(view: &View) -> String {
    view.published.as_ref().map_or(0, |it| it.dictionary.settings.min_copies.saturating_sub(1)).to_string()
}
