//! What a session knows when it answers a command by itself: plain data, handed in by whoever runs the session.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_engine::resp::Protocol;
use keyval_machines::election::Published;
use keyval_messages::config::RuntimeConfig;
use keyval_messages::ownership::{Addresses, Member, Role, Standing};
use keyval_types::{Database, Eviction, Incarnation, MeshId, NodeId, Now, RangeId};

use super::client_control::{PauseMode, ReplyMode};
use super::pubsub::Subscriptions;
use super::pubsub::tracking::Tracking;
use super::statistics::{CommandLog, CommandStats, Config, LatencyEvents};

/// The version of Redis that we say we are, because clients' libraries decide by it what they may use.
pub const REDIS_VERSION: &str = "7.2.4";
/// Our own.
pub const KEYVAL_VERSION: &str = env!("CARGO_PKG_VERSION");

/// By which listener a client came in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Door {
    /// Any key to any node.
    Plain,
    /// For clients that know slots; what is misdirected is answered with `MOVED`.
    Cluster,
}

/// What a connection is, besides its socket. Changed by `HELLO`, `AUTH`, `CLIENT`, `RESET` and their like.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionState {
    /// Its number, unique in this life of the node.
    pub id: u64,
    /// The protocol of its replies.
    pub protocol: Protocol,
    /// Whether it may use commands: always, where no password is set.
    pub authenticated: bool,
    /// The user that it has logged in as. None is the default user.
    pub user: Option<bytes::Bytes>,
    /// The name it gave itself.
    pub name: String,
    /// The name of its library.
    pub library: String,
    /// That library's version.
    pub library_version: String,
    /// Whether it said that it would read from any holder.
    pub readonly: bool,
    /// The selected database.
    pub database: Database,
    /// The number of commands since `MULTI`, if a transaction is open.
    pub queued_commands: Option<usize>,
    /// The number of keys that it watches.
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
    /// Whether it waits in a blocking command. Set only in a [`ClientInfo`].
    pub is_blocked: bool,
    /// What it has subscribed to.
    pub subscriptions: Subscriptions,
    /// Set by `MONITOR`.
    pub is_monitor: bool,
    /// Set by `CLIENT TRACKING`.
    pub tracking: Option<Box<Tracking>>,
}

impl ConnectionState {
    /// A new connection to a node that does, or does not, ask for a password.
    pub fn new(id: u64, needs_password: bool) -> Self {
        Self { id, authenticated: !needs_password, ..Self::default() }
    }
}

/// What does not change while a node lives.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Its id.
    pub node: NodeId,
    /// Its life.
    pub incarnation: Incarnation,
    /// Its name.
    pub name: String,
    /// Drone or witness.
    pub role: Role,
    /// What it announces, each as `host:port`.
    pub addresses: Addresses,
    /// Its process id.
    pub process: u32,
    /// Bytes that keys and values may take; 0 where nothing bounds them.
    pub max_memory: u64,
    /// What gives way when they take more.
    pub eviction: Eviction,
    /// What clients must say, if they must.
    pub password: Option<String>,
    /// Its settings, by their keys in config/default.toml. Those that are secret are not told.
    pub settings: BTreeMap<String, String>,
}

/// What a session hands in with each command that it answers by itself.
#[derive(Clone, Debug)]
pub struct View {
    /// Who we are.
    pub me: Arc<Identity>,
    /// The committed state, corrected by what this node observes; none before a mesh is known.
    pub published: Option<Arc<Published>>,
    /// By which listener this client came in.
    pub door: Door,
    /// The time.
    pub now: Now,
    /// All clients of this node, where [`need`](super::connection::need) says so; else empty.
    pub clients: Vec<ClientInfo>,
    /// Counters and gauges of this process, where `need` says so; else none.
    pub facts: Option<Arc<Facts>>,
}

/// A client, as `CLIENT LIST` tells of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// What the connection is.
    pub state: ConnectionState,
    /// Its own address, `host:port`.
    pub address: String,
    /// The address it came to.
    pub door_address: String,
    /// Since when it is connected, in milliseconds since 1970.
    pub since_ms: u64,
    /// When it last sent a command.
    pub active_ms: u64,
    /// Its last command, as the table names it.
    pub command: String,
    /// Bytes that it sent and that are not yet carried out.
    pub input_bytes: usize,
    /// Bytes that it has not yet read.
    pub output_bytes: usize,
}

/// What a process counts and measures, for `INFO`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Facts {
    /// Seconds since it started.
    pub uptime_s: u64,
    /// Bytes of memory that the operating system gave it.
    pub rss_bytes: u64,
    /// Bytes that keys, values and recent writes take, about.
    pub used_bytes: u64,
    /// Bytes that keys and values take, about.
    pub dataset_bytes: u64,
    /// Bytes that count toward the bound on memory.
    pub held_bytes: u64,
    /// Keys that take them: all that this node holds, whoever heads them.
    pub held_keys: u64,
    /// Seconds of processor time in user mode.
    pub cpu_user_s: f64,
    /// Seconds of processor time in the kernel.
    pub cpu_system_s: f64,
    /// Clients connected now.
    pub clients: u64,
    /// Those that wait in a blocking command.
    pub blocked_clients: u64,
    /// How many clients there may be.
    pub max_clients: u64,
    /// How many the open file limit allows.
    pub client_capacity: u64,
    /// After how many seconds an idle client is disconnected, rounded up. Zero for never.
    pub idle_timeout_s: u64,
    /// Bytes of commands and replies that are held for them.
    pub client_bytes: u64,
    /// Clients that were cut off because that was too much.
    pub clients_evicted: u64,
    /// Subscriptions and tracked keys.
    pub pubsub: keyval_machines::broker::Stats,
    /// Clients that were disconnected because their unread pushes exceeded the output limit.
    pub push_overflows: u64,
    /// Connections accepted since it started.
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
    /// Keys whose time had come.
    pub expired: u64,
    /// Keys that made room for others.
    pub evicted: u64,
    /// Keys in the ranges that this node heads.
    pub keys: u64,
    /// Those of them that have an end.
    pub expiring: u64,
    /// The part of `keys` and `expiring` that belongs to each database, by its number. Database 0 has the rest.
    pub by_database: [(u64, u64); Database::COUNT],
    /// Bytes of changes that the archive does not have yet.
    pub unarchived_bytes: u64,
    /// The number of those changes.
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
    /// Keys sent whole to joiners.
    pub entries_streamed: u64,
    /// Bytes of keys and values among them.
    pub bytes_streamed: u64,
    /// Writes sent to members that had missed them.
    pub writes_repaired: u64,
    /// Streamings of whole copies begun.
    pub streamings: u64,
    /// Writes sent as commands (`replication.mode = command`).
    pub recipes_sent: u64,
    /// Commands of others that would have made something else here: another version runs there, or a copy is damaged.
    pub recipes_refused: u64,
    /// Whether the node holds no lease from a commander.
    pub commander_lease_expired: bool,
    /// Error replies, by their code.
    pub errors: BTreeMap<String, u64>,
    /// Always empty.
    #[deprecated(note = "use `command_stats`")]
    pub per_command: BTreeMap<String, (u64, u64)>,
    /// The commands that were called or rejected, by their names in the table. Filled in for `Need::Statistics`.
    pub command_stats: BTreeMap<&'static str, CommandStats>,
    /// The command logs, by their kind. Filled in for `Need::Logs`.
    pub command_logs: [CommandLog; 3],
    /// Latency spikes. Filled in for `Need::Logs`.
    pub latency_events: LatencyEvents,
    /// The parameters of those three.
    pub statistics: Config,
    /// Reads that this node ran, and that found their key.
    pub hits: u64,
    /// Those that did not.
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

impl Facts {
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

    /// The memory limit in effect, in bytes. Zero is no limit.
    pub fn max_memory(&self) -> u64 {
        self.config().and_then(|config| config.max_memory).unwrap_or(self.me.max_memory)
    }

    /// The eviction policy in effect.
    pub fn eviction(&self) -> Eviction {
        self.config().and_then(|config| config.eviction).unwrap_or(self.me.eviction)
    }

    /// The mesh, if one is known.
    pub fn mesh(&self) -> Option<MeshId> {
        self.published.as_ref().map(|published| published.dictionary.mesh)
    }

    /// This node's place on the roster.
    pub fn member(&self) -> Option<&Member> {
        self.published.as_ref()?.dictionary.roster.get(&self.me.node)
    }

    /// The commander's plain door, if a commander and its address are known.
    pub fn commander(&self) -> Option<&str> {
        let published = self.published.as_ref()?;
        let member = published.dictionary.roster.get(&published.commander?)?;
        Some(&member.node.addresses.client).filter(|address| !address.is_empty()).map(String::as_str)
    }

    /// How this node stands, in the words of `HELLO`.
    pub fn state(&self) -> &'static str {
        let Some(published) = &self.published else { return "joining" };
        let standing = self.member().map(|member| member.standing);
        match standing {
            None if published.dictionary.gone.contains_key(&self.me.node) => "gone",
            None | Some(Standing::Joining) => "joining",
            Some(_) if published.commander.is_none() => "no commander",
            Some(Standing::Draining) => "draining",
            Some(Standing::Suspect) => "suspect",
            Some(Standing::Up) => "serving",
        }
    }
}

/// The ranges that a node heads, in order: what its cluster door speaks for. Those of a former life count as well, since clients ask this node
/// for them: they wait for their new head with the command, where an empty list would say that there is no key.
pub fn headed(published: &Published, node: NodeId) -> Vec<RangeId> {
    let ranges = published.dictionary.ranges();
    ranges.filter(|(_, chain)| chain.head().is_some_and(|head| head.node == node)).map(|(range, _)| range).collect()
}
