//! Every command that a client can send: the full table, the commands that need no data, and the
//! routing of those that do.

pub use keyval_dispatch::deprecated::requests::{Plan, plan, plan_in};
pub use keyval_dispatch::{
    Ask, Brief, Executed, Fact, Flags, Join, KeyMap, KeyPlaces, Layout, Merge, Reach, Route, Scope, Spec, TABLE, Work,
    admit, brief, brief_at, brief_of, errors, execute, keys, lookup, resolve,
};
#[doc(hidden)]
pub use keyval_dispatch::{ClientTotals, Planner, info_with_totals};

/// Access control: logins, the session's check of each command, and the results of `ACL`
/// subcommands.
pub mod acl {
    pub use keyval_dispatch::acl::{
        AclAction, check, check_patterns, denied, denied_at_exec, describe_log, find_name, login_name, reaches_mesh,
        runs_alone,
    };
}

/// A blocking command on its client's node: the state machine that attempts it, waits, and attempts
/// it again.
pub mod blocking {
    pub use keyval_dispatch::blocking::{BlockingCommand, Config, Interruption, RECALL_WINDOW, WaiterId};
    pub use keyval_dispatch::deprecated::requests::{Effect, Input};
}

/// The `CLIENT` subcommands that control connections: `KILL`, `PAUSE`, `UNBLOCK`, `REPLY` and the
/// switches.
pub mod client_control {
    pub use keyval_dispatch::client_control::{Action, PauseMode, ReplyMode};
}

/// The lines of `CLIENT LIST` and `CLIENT INFO`.
#[doc(hidden)]
pub mod client_list {
    pub use keyval_dispatch::client_list::{ClientUsage, describe, info, list};
}

/// `CLUSTER`: presents the dictionary to Redis Cluster clients.
pub mod cluster {
    pub use keyval_dispatch::cluster::{head_address, host_and_port, node_hex};
}

/// The commands that concern only the connection: `HELLO`, `AUTH`, `PING`, `RESET`, `CLIENT` and
/// the like.
pub mod connection {
    pub use keyval_dispatch::connection::{CommandOutcome, Need, Ran, awaits_earlier_commands, describe, need, run};
}

/// `KEYS` and `RANDOMKEY`.
pub mod key_walk {
    pub use keyval_dispatch::deprecated::requests::Step;
    pub use keyval_dispatch::key_walk::{Goal, KeyWalk};
}

/// Counts the keys of every database for `INFO keyspace`, by asking the heads of the ranges that
/// `DBSIZE` would ask.
#[doc(hidden)]
pub mod keyspace_census {
    pub use keyval_dispatch::deprecated::requests::requests;
    pub use keyval_dispatch::keyspace_census::{KeyCounts, reports_keyspace};
}

/// `MESH`: the queries and orders of operators, which any node accepts on its client port.
pub mod mesh {
    pub use keyval_dispatch::mesh::deprecated::{
        View, answer, explain, has_new_events, locate, map, nodes, status, watch_reply,
    };
    pub use keyval_dispatch::mesh::{
        Answer, MAX_REPORT_ENTRIES, WATCH_PATIENCE, WATCH_TIMEOUT, check_reply, checked, has_news, order_reply,
        ordered, reported, reports_reply, verified, verify_reply, watched,
    };
    #[doc(hidden)]
    pub use keyval_dispatch::mesh::{
        MapReplicas, SavedGroup, SavedRule, SettingsReport, drop_warning, groups_reply, lists_groups, lists_memory,
        memory_reply,
    };
}

/// The pub/sub commands and `CLIENT TRACKING`, on the side of the connection.
pub mod pubsub {
    pub use keyval_dispatch::pubsub::{Command, Subscriptions, encode_push, encode_redirect_broken};

    /// `CLIENT TRACKING` and its companions: the options of a connection, and which of its
    /// commands' keys are tracked.
    pub mod tracking {
        #[doc(hidden)]
        pub use keyval_dispatch::pubsub::tracking::max_keys;
        pub use keyval_dispatch::pubsub::tracking::{Mode, Tracking, configure};
    }
}

/// `SCRIPT` and `FUNCTION`, and the session's part of `EVAL` and `FCALL`.
pub mod scripting {
    pub use keyval_dispatch::scripting::{Catalog, EvalCache, Handler, Preparation, Step, kill_requests};
}

/// What a session needs to serve Sentinel clients: the roles that it reports, and the commands that
/// need no login.
pub mod sentinel {
    #[doc(hidden)]
    pub use keyval_dispatch::sentinel::{
        Handshake, counts_as_use, first_use, is_probe, lists_replicas, narrow_subscription, primary_in_use, record_of,
        replica_role, standalone_refusal,
    };
    pub use keyval_dispatch::sentinel::{
        Roles, admit_unauthenticated, basis, is_discovery, pending_record, switch_message,
    };
}

/// `SAVE`, `BGSAVE`, `BGREWRITEAOF`, `LASTSAVE` and `SHUTDOWN`.
pub mod server {
    pub use keyval_dispatch::server::{ServerAction, runs_alone};
}

/// What a session needs to record commands for `INFO commandstats`, `SLOWLOG`, `COMMANDLOG`,
/// `LATENCY` and `MONITOR`.
#[doc(hidden)]
pub mod statistics {
    pub use keyval_dispatch::statistics::{
        BUCKETS, CommandId, CommandLog, CommandStats, Config, Excerpt, Histogram, LatencyEvent, LatencyEvents,
        LogEntry, LogKind, LogLimits, Outcome, Percentiles, ReplyKind, error_code, max_cheap_arguments, monitor_line,
        reply_bytes, request_bytes,
    };
}

/// `CLIENT MAINT_NOTIFICATIONS`: push frames that tell cluster clients which slots have a new head.
pub mod topology {
    pub use keyval_dispatch::topology::{Announcer, Notice};
}

/// `MULTI`, `EXEC` and `WATCH` on the side of the connection.
pub mod transaction {
    #[doc(hidden)]
    pub use keyval_dispatch::transaction::Remainder;
    pub use keyval_dispatch::transaction::{Continuation, Control, Routing, Step, Transaction};
}

/// The input of commands that a session answers by itself: plain data about the connection, the
/// node and the mesh.
pub mod view {
    pub use keyval_dispatch::view::{
        ClientInfo, ConnectionState, Door, Facts, Identity, KEYVAL_VERSION, NodeStats, PortKind, REDIS_VERSION, View,
        headed, headed_ranges,
    };
}
