//! The input of commands that a session answers by itself: plain data about the connection, the node and the mesh.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_dictionary::Published;
use keyval_dictionary::memory_rules::{MemoryRules, Scope};
use keyval_dictionary::redis_version::RedisVersion;
use keyval_messages::config::RuntimeConfig;
use keyval_messages::ownership::{Addresses, Member, MemberState, Role};
use keyval_messages::statistics::Config;
use keyval_resp::Protocol;
use keyval_types::{Database, Eviction, Incarnation, MeshId, NodeId, Now, RangeId};

use super::measurements::{CommandLog, CommandStats, LatencyEvents};
use super::state::{PauseMode, ReplyMode, Subscriptions, Tracking};

/// The version of keyval.
pub const KEYVAL_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The port that a client connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PortKind {
    /// The client port, which accepts any key and forwards it.
    Plain,
    /// The cluster port, which answers `MOVED` for the keys of other nodes.
    Cluster,
}

/// The state of a connection, as changed by commands such as `HELLO`, `AUTH`, `CLIENT` and `RESET`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionState {
    /// The client id, unique among the running nodes of the mesh.
    pub id: u64,
    /// The protocol in which replies are encoded.
    pub protocol: Protocol,
    /// Whether the client may run commands. Always true if no password is set.
    pub authenticated: bool,
    /// The user that the client has logged in as. None is the default user.
    pub user: Option<bytes::Bytes>,
    /// Set by `CLIENT SETNAME`.
    pub name: String,
    /// Set by `CLIENT SETINFO LIB-NAME`.
    pub library: String,
    /// Set by `CLIENT SETINFO LIB-VER`.
    pub library_version: String,
    /// Set by `READONLY`: any replica may serve the client's reads.
    pub readonly: bool,
    /// The selected database.
    pub database: Database,
    /// The number of commands since `MULTI`, if a transaction is open.
    pub queued_commands: Option<usize>,
    /// The number of keys under `WATCH`.
    pub watched_keys: usize,
    /// Set by `CLIENT REPLY`.
    pub reply_mode: ReplyMode,
    /// Set by `CLIENT NO-EVICT`.
    pub no_evict: bool,
    /// Set by `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// Set by `CLIENT MAINT_NOTIFICATIONS`.
    pub wants_topology: bool,
    /// Set by `CLIENT CAPA redirect`.
    pub accepts_redirects: bool,
    /// Whether the client is waiting in a blocking command. Set only in a [`ClientInfo`].
    pub is_blocked: bool,
    /// The numbers of the client's subscriptions.
    pub subscriptions: Subscriptions,
    /// Set by `MONITOR`.
    pub is_monitor: bool,
    /// Set by `CLIENT TRACKING`.
    pub tracking: Option<Box<Tracking>>,
}

impl ConnectionState {
    /// The state of a new connection.
    pub fn new(id: u64, needs_password: bool) -> Self {
        Self { id, authenticated: !needs_password, ..Self::default() }
    }
}

/// The properties of a node that are fixed at its start.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// Distinguishes this run of the node from earlier ones.
    pub incarnation: Incarnation,
    /// The node's name.
    pub name: String,
    /// Drone or witness.
    pub role: Role,
    /// The addresses that the node announces, each as `host:port`.
    pub addresses: Addresses,
    /// The process id.
    pub process: u32,
    /// The configured limit on keys and values, in bytes. Zero is no limit.
    pub max_memory: u64,
    /// The configured eviction policy.
    pub eviction: Eviction,
    /// The password of the default user, if one is configured.
    pub password: Option<String>,
    /// The node's settings, by their keys in config/default.toml. Secrets are hidden.
    pub settings: BTreeMap<String, String>,
}

/// What a session passes to each command that it answers by itself.
#[derive(Clone, Debug)]
pub struct View {
    /// This node.
    pub me: Arc<Identity>,
    /// The committed state, corrected by what this node observes; none before a mesh is known.
    pub published: Option<Arc<Published>>,
    /// The port that this client connected to.
    pub door: PortKind,
    /// The current time.
    pub now: Now,
    /// The clients of this node, if [`need`](super::connection::need) requests them. Otherwise empty.
    pub clients: Vec<ClientInfo>,
    /// The counters and gauges of this process, if `need` requests them.
    pub facts: Option<Arc<NodeStats>>,
}

/// A client, as `CLIENT LIST` reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// The state of the connection.
    pub state: ConnectionState,
    /// The client's address, as `host:port`.
    pub address: String,
    /// The local address that the client connected to.
    pub door_address: String,
    /// When the client connected, in Unix milliseconds.
    pub since_ms: u64,
    /// When the client last sent a command, in Unix milliseconds.
    pub active_ms: u64,
    /// The table's name of the client's last command.
    pub command: String,
    /// Bytes received and not yet executed.
    pub input_bytes: usize,
    /// Bytes of replies not yet sent.
    pub output_bytes: usize,
}

/// The counters and gauges of a process, for `INFO`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeStats {
    /// Seconds since the process started.
    pub uptime_s: u64,
    /// The resident memory of the process.
    pub rss_bytes: u64,
    /// All live allocations of the process, up to a second ago.
    pub allocated_bytes: u64,
    /// The free space in the pages that hold them.
    pub fragmented_bytes: u64,
    /// Whether the workers are moving the data to release that space.
    pub is_defragmenting: bool,
    /// How often a worker has moved all its data.
    pub defragmentation_passes: u64,
    /// The approximate memory of keys, values and recent writes.
    pub used_bytes: u64,
    /// The approximate memory of keys and values.
    pub dataset_bytes: u64,
    /// Bytes that count toward the memory limit.
    pub held_bytes: u64,
    /// The keys in all replicas on this node, whichever node is their head.
    pub held_keys: u64,
    /// Seconds of processor time in user mode.
    pub cpu_user_s: f64,
    /// Seconds of processor time in the kernel.
    pub cpu_system_s: f64,
    /// Clients connected now.
    pub clients: u64,
    /// Clients that are waiting in a blocking command.
    pub blocked_clients: u64,
    /// The limit on connected clients.
    pub max_clients: u64,
    /// The number of clients that the open file limit allows.
    pub client_capacity: u64,
    /// After how many seconds an idle client is disconnected, rounded up. Zero for never.
    pub idle_timeout_s: u64,
    /// Bytes of commands and replies that are buffered for clients.
    pub client_bytes: u64,
    /// Clients that were disconnected to keep `client_bytes` within its limit.
    pub clients_evicted: u64,
    /// Subscriptions and tracked keys.
    pub pubsub: keyval_broker::Stats,
    /// Clients that were disconnected because their unread pushes exceeded the output limit.
    pub push_overflows: u64,
    /// Connections accepted since the process started.
    pub connections: u64,
    /// Connections refused.
    pub connections_refused: u64,
    /// Commands answered.
    pub commands: u64,
    /// Commands in the last second.
    pub commands_per_second: u64,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients.
    pub bytes_out: u64,
    /// Keys deleted because they expired.
    pub expired: u64,
    /// Keys evicted to stay within the memory limit.
    pub evicted: u64,
    /// Keys in the ranges that this node heads.
    pub keys: u64,
    /// How many of `keys` have an expiry.
    pub expiring: u64,
    /// The part of `keys` and `expiring` that belongs to each database, by its number. Database 0 has the rest.
    pub by_database: [(u64, u64); Database::COUNT],
    /// Bytes of changes that the archive does not have yet.
    pub unarchived_bytes: u64,
    /// The number of changes that the archive does not have yet.
    pub unarchived_changes: u64,
    /// Whether the archive is failing or stalled.
    pub archive_failing: bool,
    /// When a `SAVE` or `BGSAVE` last succeeded, or else when the process started, in Unix seconds.
    pub last_save_s: u64,
    /// Whether a `BGSAVE` is under way.
    pub is_saving: bool,
    /// Whether a `BGSAVE` has failed, and no save has succeeded since.
    pub has_background_save_failed: bool,
    /// Whether a `BGREWRITEAOF` is under way.
    pub is_compacting: bool,
    /// Whether the process is shutting down.
    pub is_stopping: bool,
    /// Keys sent to joining replicas in full copies.
    pub entries_streamed: u64,
    /// The bytes of keys and values in `entries_streamed`.
    pub bytes_streamed: u64,
    /// Writes resent to replicas that had missed them.
    pub writes_repaired: u64,
    /// Full copies of a range that this node has started to send.
    pub streamings: u64,
    /// Writes sent as commands (`replication.mode = command`).
    pub recipes_sent: u64,
    /// Replicated commands that gave another result here than on the head, because versions differ or a replica is damaged.
    pub recipes_refused: u64,
    /// Whether the node holds no lease from a commander.
    pub commander_lease_expired: bool,
    /// Error replies, by their code.
    pub errors: BTreeMap<String, u64>,
    /// The commands that were called or rejected, by their names in the table. Filled in for `Need::Statistics`.
    pub command_stats: BTreeMap<&'static str, CommandStats>,
    /// The command logs, by their kind. Filled in for `Need::Logs`.
    pub command_logs: [CommandLog; 3],
    /// Latency spikes. Filled in for `Need::Logs`.
    pub latency_events: LatencyEvents,
    /// The parameters of the command statistics, the command logs and the latency monitor.
    pub statistics: Config,
    /// Reads that this node ran, and that found their key.
    pub hits: u64,
    /// Reads that this node ran, and that did not find their key.
    pub misses: u64,
    /// Denied logins and commands, by the reason in `ACL LOG`.
    pub acl_denials: BTreeMap<&'static str, u64>,
    /// Bytes from clients in the last second.
    pub bytes_in_per_second: u64,
    /// Bytes to clients in the last second.
    pub bytes_out_per_second: u64,
    /// The highest sample of `used_bytes`.
    pub peak_bytes: u64,
    /// The memory of the host. Zero if unknown.
    pub system_bytes: u64,
    /// The `CLIENT PAUSE` in effect, and its remaining milliseconds.
    pub pause: Option<(PauseMode, u64)>,
}

impl NodeStats {
    /// These facts with the counters that `CONFIG RESETSTAT` resets reduced by their values in `earlier`.
    pub fn since(mut self, earlier: &Self) -> Self {
        for (counter, before) in [
            (&mut self.connections, earlier.connections),
            (&mut self.connections_refused, earlier.connections_refused),
            (&mut self.clients_evicted, earlier.clients_evicted),
            (&mut self.commands, earlier.commands),
            (&mut self.bytes_in, earlier.bytes_in),
            (&mut self.bytes_out, earlier.bytes_out),
            (&mut self.expired, earlier.expired),
            (&mut self.evicted, earlier.evicted),
            (&mut self.hits, earlier.hits),
            (&mut self.misses, earlier.misses),
            (&mut self.push_overflows, earlier.push_overflows),
        ] {
            *counter = counter.saturating_sub(before);
        }
        subtract_counts(&mut self.errors, &earlier.errors);
        subtract_counts(&mut self.acl_denials, &earlier.acl_denials);
        self.command_stats.retain(|name, stats| {
            earlier.command_stats.get(name).into_iter().for_each(|earlier| stats.subtract(earlier));
            !stats.is_empty()
        });
        self
    }
}

fn subtract_counts<K: Ord>(counts: &mut BTreeMap<K, u64>, earlier: &BTreeMap<K, u64>) {
    counts.retain(|key, count| {
        *count = count.saturating_sub(earlier.get(key).copied().unwrap_or(0));
        *count > 0
    });
}

impl View {
    /// What `CONFIG SET` has set, if a mesh is known.
    pub fn config(&self) -> Option<&RuntimeConfig> {
        self.published.as_ref().map(|published| &published.dictionary.config)
    }

    /// The Redis version that the mesh reports.
    pub(crate) fn redis_version(&self) -> RedisVersion {
        self.published.as_ref().map(|published| RedisVersion::of(&published.dictionary)).unwrap_or_default()
    }

    /// The parameter that overrides `client.extended_redis_compatibility`.
    pub(crate) const EXTENDED_COMPATIBILITY: &'static str = "extended-redis-compatibility";

    /// Whether `HELLO` gives `redis` as the server's name, which some libraries require for client-side caching.
    pub(crate) fn calls_itself_redis(&self) -> bool {
        match self.config().and_then(|config| config.remembered.get(Self::EXTENDED_COMPATIBILITY)).map(String::as_str) {
            Some("yes") => true,
            Some("no") => false,
            _ => self.me.settings.get("client.extended_redis_compatibility").is_some_and(|value| value == "true"),
        }
    }

    /// The memory limit in effect, in bytes. Zero is no limit.
    pub fn max_memory(&self) -> u64 {
        self.config().and_then(|config| config.max_memory).unwrap_or(self.me.max_memory)
    }

    /// The eviction policy in effect for a database.
    pub(crate) fn eviction_in(&self, database: Database) -> Eviction {
        let default = self.eviction();
        self.memory_rules().map_or(default, |rules| rules.policy_of(Scope::Database(database), default))
    }

    /// Whether the policy of any database or key group evicts.
    pub(crate) fn evicts(&self) -> bool {
        let default = self.eviction();
        self.memory_rules().map_or(default.evicts(), |rules| rules.evicts(default))
    }

    /// The memory rules, if there are any.
    pub(crate) fn memory_rules(&self) -> Option<&MemoryRules> {
        Some(self.published.as_ref()?.dictionary.memory_rules()).filter(|rules| !rules.is_empty())
    }

    /// The eviction policy in effect where no memory rule sets one.
    pub fn eviction(&self) -> Eviction {
        self.config().and_then(|config| config.eviction).unwrap_or(self.me.eviction)
    }

    /// The mesh, if one is known.
    pub fn mesh(&self) -> Option<MeshId> {
        self.published.as_ref().map(|published| published.dictionary.mesh)
    }

    /// This node's entry in the roster.
    pub fn member(&self) -> Option<&Member> {
        self.published.as_ref()?.dictionary.roster.get(&self.me.node)
    }

    /// The address of the commander's client port, if it is known.
    pub fn commander(&self) -> Option<&str> {
        let published = self.published.as_ref()?;
        let member = published.dictionary.roster.get(&published.commander?)?;
        Some(&member.node.addresses.client).filter(|address| !address.is_empty()).map(String::as_str)
    }

    /// The `state` field of `HELLO`.
    pub fn state(&self) -> &'static str {
        let Some(published) = &self.published else { return "joining" };
        let standing = self.member().map(|member| member.standing);
        match standing {
            None if published.dictionary.gone.contains_key(&self.me.node) => "gone",
            None | Some(MemberState::Joining) => "joining",
            Some(_) if published.commander.is_none() => "no commander",
            Some(MemberState::Draining) => "draining",
            Some(MemberState::Suspect) => "suspect",
            Some(MemberState::Up) => "serving",
        }
    }
}

/// The ranges that a node heads, in order.
pub fn headed_ranges(published: &Published, node: NodeId) -> Vec<RangeId> {
    let ranges = published.dictionary.ranges();
    ranges.filter(|(_, chain)| chain.head().is_some_and(|head| head.node == node)).map(|(range, _)| range).collect()
}
