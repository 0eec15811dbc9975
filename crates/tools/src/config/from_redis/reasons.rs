//! Why a directive of Redis or Valkey has no setting.

use keyval_types::glob;

use super::report::Verdict::{self, NoEquivalent, Review, Unnecessary};
use super::syntax::Directive;

/// For directives without a setting: the report section, patterns of directive names, and the explanation. The first match counts.
const REASONS: &[(Verdict, &str, &str)] = &[
    (Review, "include", "No file matches this pattern here, so nothing was included."),
    (Review, "loadmodule", "keyval has no modules. docs/commands.md lists its commands."),
    (
        Review,
        "replicaof",
        "keyval cannot follow a Redis primary, so this node is independent and accepts writes. Nodes replicate each other \
         once they form a mesh (mesh.join).",
    ),
    (Review, "unixsocketgroup", "The socket gets the group of its directory if that has the setgid bit (chmod g+s)."),
    (Review, "tls-key-file-pass", "keyval needs the key without a passphrase: `openssl pkey -in KEY -out NEW_KEY`"),
    (Review, "tls-ca-cert-dir", "keyval reads CA certificates only from the one file tls.ca."),
    (
        Review,
        "tls-protocols tls-ciphers tls-ciphersuites",
        "keyval always accepts TLS 1.2 and 1.3 with modern ciphers.",
    ),
    (Review, "tls-auth-clients-user", "A client certificate does not log a user in. Clients must send AUTH."),
    (NoEquivalent, "tls-client-*", "A node presents tls.cert to its peers too."),
    (Unnecessary, "tls-replication tls-cluster", "TLS covers the peer port too."),
    (Unnecessary, "tls-*", "keyval chooses its TLS parameters, and reloads changed certificates (docs/security.md)."),
    (NoEquivalent, "rdma-* mptcp socket-mark-id bind-source-addr", "keyval uses plain TCP sockets."),
    (Unnecessary, "tcp-* max-new-*", "keyval sets its socket options itself."),
    (
        NoEquivalent,
        "acl-pubsub-default",
        "Converted users keep their channels. For users that you add later, set it with CONFIG SET.",
    ),
    (NoEquivalent, "acllog-max-len", "Set it with CONFIG SET, which is durable."),
    (
        NoEquivalent,
        "enable-*",
        "keyval has no DEBUG or modules, and CONFIG SET changes no path. Use ACL rules for the rest.",
    ),
    (Unnecessary, "masterauth masteruser", "Nodes authenticate each other with mesh.secret (docs/security.md)."),
    (Unnecessary, "dbfilename", "keyval writes no dump file. Load an existing one with `keyval ctl import FILE`."),
    (
        Unnecessary,
        "append* aof-[lrtu]* auto-aof-* no-appendfsync-* rdb* stop-writes-on-bgsave-error sanitize-dump-payload",
        "The archive takes the place of RDB and AOF files, and compacts itself (docs/persistence.md).",
    ),
    (
        NoEquivalent,
        "cluster-node-timeout",
        "failure_timeout is similar, but its default of 500ms suits most networks: a failover takes twice that.",
    ),
    (NoEquivalent, "*-announce-*port cluster-announce-*", "Set cluster.announce or client.announce to host:port."),
    (
        Unnecessary,
        "repl-* replica-* min-replicas-max-lag dual-channel-* propagation-error-behavior import-mode",
        "The mesh replicates and fails over by itself. replication.factor sets the number of copies.",
    ),
    (Unnecessary, "cluster-* slot-migration-*", "The mesh places and moves slots by itself (docs/concepts.md)."),
    (
        Unnecessary,
        "daemonize supervised pidfile set-proc-title proc-title-template always-show-logo",
        "keyval stays in the foreground. Run it under a service manager (docs/install.md).",
    ),
    (
        NoEquivalent,
        "logfile syslog-* log-* hide-user-data-from-log crash-*",
        "keyval logs to standard error: see [log].",
    ),
    (NoEquivalent, "shutdown-*", "A node always hands over and syncs its archive before it exits, within node.grace."),
    (NoEquivalent, "*cpulist oom-score-adj*", "Set this in the service manager."),
    (
        Unnecessary,
        "io-threads* prefetch-* events-per-io-thread lookahead",
        "keyval uses more cores as its load grows: see node.workers.",
    ),
    (Unnecessary, "stream-node-*", "It only decides the steps in which `~` trims a stream. CONFIG SET changes that."),
    (
        Unnecessary,
        "*-max-listpack-* set-max-intset-entries list-compress-depth hll-sparse-max-bytes",
        "keyval chooses its own encodings.",
    ),
    (
        Unnecessary,
        "hz dynamic-hz active* lazyfree-* jemalloc-* disable-thp hash-seed ignore-warnings",
        "This tunes Redis's own memory management and background work.",
    ),
    (NoEquivalent, "array-* vset-* key-memory-*", "keyval does not have this feature of Redis 8."),
    (NoEquivalent, "stream-idmp-*", "Set it for each stream with XCFGSET (docs/commands.md)."),
    (NoEquivalent, "maxmemory-* lfu-*", "Eviction has no settings besides memory.policy (docs/memory.md)."),
    (NoEquivalent, "lua-*", "Scripts have no such option (docs/scripts.md)."),
    (NoEquivalent, "proto-max-bulk-len", "This limit is fixed (docs/clients.md)."),
    (NoEquivalent, "tracking-table-max-keys", "Set it once with CONFIG SET, which the mesh keeps (docs/pubsub.md)."),
    (NoEquivalent, "locale-collate", "keyval compares bytes."),
];

const UNKNOWN: &str = "This directive is unknown, and was ignored. Check its spelling.";

pub(super) fn of(directive: &Directive) -> (Verdict, &'static str) {
    if directive.name == "replicaof" && directive.list().is_ok_and(|it| it.join(" ").eq_ignore_ascii_case("no one")) {
        return (Unnecessary, "Every node accepts writes.");
    }
    if directive.text() == Ok("") {
        return (Unnecessary, "The value is empty.");
    }
    let matches = |pattern: &str| glob::matches(pattern.as_bytes(), directive.name.as_bytes());
    let found = REASONS.iter().find(|(_, patterns, _)| patterns.split(' ').any(matches));
    found.map_or((Review, UNKNOWN), |(verdict, _, reason)| (*verdict, *reason))
}
