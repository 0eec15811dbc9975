//! Recognizes the clients that guess the kind of server, so that the client port can give each the answer that works for it.
//!
//! The client port answers the discovery commands of both Cluster and Sentinel, which no Redis server does. A client that is told its
//! mode never notices. One that probes would take the first answer for the kind of server.

use keyval_messages::client::Reply;
use keyval_resp::Protocol;

use crate::spec::Spec;
use crate::view::ConnectionState;

/// Valkey's text, which older releases of rueidis compare in full.
const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";

/// Libraries that enter cluster mode if they get a slot map, by their `LIB-NAME`. `valkey` is valkey-go, a fork of rueidis.
const PROBING_LIBRARIES: [&str; 3] = ["SE.Redis", "rueidis", "valkey"];

/// The error that a standalone server gives, if the command is one that reveals a cluster or a sentinel.
pub fn standalone_refusal(spec: &Spec) -> Option<Reply> {
    if is_cluster_probe(spec) {
        return Some(Reply::error(NO_CLUSTER));
    }
    let refusal =
        || Reply::error("ERR unknown command 'SENTINEL': this port is a standalone server (client.discovery)");
    super::is_discovery(spec).then(refusal)
}

/// Whether the client sends this command to guess the kind of server. All of these clients announce their names first.
pub fn is_probe(state: &ConnectionState, spec: &Spec) -> bool {
    if is_cluster_probe(spec) {
        return probes_for_cluster(state);
    }
    // The other subcommands stay, because a client that is configured for Sentinel needs them.
    spec.name == "sentinel|masters" && is_redis_insight(state)
}

/// Whether this is go-redis asking for `CLUSTER INFO`, from which programs such as JuiceFS guess the kind of server. Its cluster
/// client sends only `CLUSTER SLOTS` to the address that it was given.
///
/// Before 9.1, go-redis negotiates RESP3 and announces no name. So does `valkey-cli -3`, but only
/// go-redis `opens_in_lower_case`.
pub fn is_go_redis_probe(state: &ConnectionState, spec: &Spec, opens_in_lower_case: bool) -> bool {
    let is_early_release = state.library.is_empty() && state.protocol == Protocol::Resp3 && opens_in_lower_case;
    spec.name == "cluster|info" && (is_early_release || library(state) == "go-redis")
}

/// Whether the client reads the search replies of RESP2 in either protocol, because valkey-search has no others.
pub fn reads_search_arrays(state: &ConnectionState) -> bool {
    state.library.starts_with("Glide")
}

/// Whether the command shows that the mesh has a Sentinel client. StackExchange.Redis sends `SENTINEL MASTERS` to every data node.
pub fn counts_as_use(state: &ConnectionState, spec: &Spec) -> bool {
    super::is_discovery(spec) && !(spec.name == "sentinel|masters" && probes_for_cluster(state))
}

fn is_cluster_probe(spec: &Spec) -> bool {
    matches!(spec.name, "cluster|slots" | "cluster|shards" | "cluster|nodes" | "cluster|info")
}

fn probes_for_cluster(state: &ConnectionState) -> bool {
    // StackExchange.Redis appends `-suffix` for each framework that uses it. Its releases without `CLIENT SETINFO` are known by their
    // default connection name, `host(SE.Redis-v2.6.66)`.
    let is_stack_exchange = state.library.starts_with("SE.Redis-") || state.name.contains("(SE.Redis-v");
    is_stack_exchange || PROBING_LIBRARIES.contains(&library(state)) || is_redis_insight(state)
}

fn is_redis_insight(state: &ConnectionState) -> bool {
    state.name.starts_with("redisinsight")
}

/// The client's `LIB-NAME`, without the `(details)` that frameworks append.
pub(crate) fn library(state: &ConnectionState) -> &str {
    state.library.split('(').next().unwrap_or_default()
}

/// How far a connection's first commands match those with which StackExchange.Redis checks a sentinel.
///
/// That client announces no name to a sentinel, and requires `INFO` to report one. It sends `SENTINEL MASTERS` and `INFO` to data
/// nodes too, but only after `CLIENT` and `CONFIG` commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Handshake {
    /// The client has sent at most `AUTH` and `HELLO`.
    #[default]
    Start,
    /// Then it has sent `SENTINEL MASTERS`.
    AskedForPrimaries,
    /// Then it has sent `INFO`. This is final.
    ExpectsSentinel,
    /// It has sent anything else. This is final.
    Other,
}

impl Handshake {
    /// Takes note of a command. A command that is dispatched again changes nothing.
    #[inline]
    pub fn advance(&mut self, spec: &Spec) {
        if matches!(self, Self::Other | Self::ExpectsSentinel) {
            return;
        }
        *self = match (*self, spec.name) {
            (Self::Start, "auth" | "hello") => Self::Start,
            (_, "sentinel|masters") => Self::AskedForPrimaries,
            (Self::AskedForPrimaries, "info") => Self::ExpectsSentinel,
            _ => Self::Other,
        };
    }

    /// Adapts a reply to a client that expects a sentinel.
    pub fn adapt(self, spec: &Spec, reply: Reply) -> Reply {
        if self != Self::ExpectsSentinel {
            return reply;
        }
        match reply {
            Reply::Verbatim(text) if spec.name == "info" => {
                Reply::Verbatim(text.replace("_mode:standalone\r\n", "_mode:sentinel\r\n"))
            }
            reply => reply,
        }
    }
}
