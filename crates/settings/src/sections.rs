//! The sections of a node's settings, with their defaults.
//!
//! A new setting needs a field and a default here, a line in the table of `keys`, and a paragraph in config/default.toml. Its bounds go
//! into `check`.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use keyval_dictionary::spread::Spread;
use keyval_messages::ownership::{GiveUp, MeshSettings, OnTotalLoss, ReplicationMode, Role};
use keyval_messages::statistics::Config as Statistics;
use keyval_types::{CompressionMode, Eviction, Timing};

use crate::replica_port::ReplicaListen;
use crate::{
    BackupSettings, CommandLogSettings, Container, Discovery, GivenKeys, GroupSettings, LatencySettings, Ordering,
    RecoverySettings, ReportScope, ScriptSettings, SentinelSettings, SocketPermissions, TlsSettings, WebhookFormat,
    WorkerThreshold,
};

/// The settings of a node. See config/default.toml.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct Settings {
    pub node: NodeSettings,
    pub client: ClientSettings,
    pub acl: AclSettings,
    pub sentinel: SentinelSettings,
    pub cluster: ClusterSettings,
    pub console: ConsoleSettings,
    pub peer: PeerSettings,
    pub tls: TlsSettings,
    pub mesh: MembershipSettings,
    pub times: TimeSettings,
    pub replication: ReplicationSettings,
    pub databases: DatabaseSettings,
    pub memory: MemorySettings,
    pub archive: ArchiveSettings,
    pub placement: PlacementSettings,
    pub election: ElectionSettings,
    pub chaos: ChaosSettings,
    pub commandlog: CommandLogSettings,
    pub latency: LatencySettings,
    pub log: LogSettings,
    pub groups: GroupSettings,
    pub scripts: ScriptSettings,
    pub backup: BackupSettings,
    pub recovery: RecoverySettings,
    pub alerts: AlertSettings,
    /// The memory limit that the settings were fitted into, if there is one. It is no setting.
    pub container: Option<Container>,
    /// The keys that were set explicitly. It is no setting.
    pub given: GivenKeys,
}

/// `[node]`: this node's identity and resources.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct NodeSettings {
    /// Empty: the host's name.
    pub name: String,
    pub role: Role,
    pub data_dir: PathBuf,
    pub share_data_dir: bool,
    pub zone: String,
    /// Empty: the host's name.
    pub host: String,
    pub weight: u32,
    /// None: one for each processor but one.
    pub workers: Option<usize>,
    pub on_term: OnTerm,
    pub grace: Duration,
    pub activate_workers_at: WorkerThreshold,
    pub linger: Duration,
    /// Zero: a stop is always taken for a restart.
    pub return_within: Duration,
    pub rejoin_after_drop: bool,
    pub drained_file: Option<PathBuf>,
}

/// `[client]`: the client port, and limits for clients of both the client port and the cluster port.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct ClientSettings {
    pub listen: SocketAddr,
    /// Empty: found by [`Settings::addresses`].
    pub announce: String,
    pub park: Duration,
    pub password: Secret,
    pub password_file: Option<PathBuf>,
    pub protected: crate::ProtectedMode,
    pub max_clients: usize,
    /// In bytes.
    pub output_limit: usize,
    /// In bytes.
    pub query_limit: usize,
    /// In bytes.
    pub memory_limit: usize,
    /// None: never.
    pub idle_timeout: Option<Duration>,
    /// `client.listen` is "off". That address is then unused.
    pub is_off: bool,
    pub socket: Option<PathBuf>,
    pub socket_permissions: SocketPermissions,
    pub extended_redis_compatibility: bool,
    pub ordering: Ordering,
    pub discovery: Discovery,
    pub list_scope: ReportScope,
    pub info_scope: ReportScope,
}

/// `[acl]`: users.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AclSettings {
    /// The path of the ACL file. Empty: none.
    pub file: String,
    /// Whether `/health` and `/metrics` need a user too.
    pub protect_monitoring: bool,
}

/// `[cluster]`: the cluster port and the replica port.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct ClusterSettings {
    pub listen: SocketAddr,
    pub announce: String,
    /// `cluster.listen` is "off". That address is then unused.
    pub is_off: bool,
    pub replica_listen: ReplicaListen,
    pub replica_announce: String,
    pub all_keyspace_events: bool,
}

/// `[console]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct ConsoleSettings {
    pub listen: SocketAddr,
    pub announce: String,
    pub api: bool,
}

/// `[alerts]`.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct AlertSettings {
    pub webhook: Secret,
    pub format: WebhookFormat,
}

/// `[peer]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct PeerSettings {
    pub listen: SocketAddr,
    /// Empty: found by [`Settings::addresses`].
    pub announce: String,
}

/// `[mesh]`: how this node finds and joins its mesh.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct MembershipSettings {
    /// Each as host:port.
    pub join: Vec<String>,
    pub found: bool,
    pub found_needs_all: bool,
    pub secret: Secret,
    pub secret_file: Option<PathBuf>,
    pub next_secret: Secret,
    pub next_secret_file: Option<PathBuf>,
    pub previous_secret: Secret,
    pub previous_secret_file: Option<PathBuf>,
    pub secret_optional: bool,
    pub ranges: u16,
}

/// The timing settings, which are top-level keys outside any section.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct TimeSettings {
    pub failure_timeout: Duration,
    /// In parts per million.
    pub clock_drift: u32,
    pub node_expiry: Duration,
}

/// `[replication]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct ReplicationSettings {
    pub factor: u8,
    pub min_copies: u8,
    pub mode: ReplicationMode,
    pub read_any: bool,
    pub on_total_loss: OnTotalLoss,
    pub give_up: GiveUp,
    pub repair_after: Duration,
}

/// `[databases]`.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct DatabaseSettings {
    pub pin_zero: bool,
}

/// `[memory]`.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct MemorySettings {
    /// In bytes; 0: no bound.
    pub max: usize,
    pub policy: Eviction,
    pub compress: CompressionMode,
}

/// `[archive]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct ArchiveSettings {
    pub mode: ArchiveMode,
    /// Empty: in the data directory.
    pub url: Secret,
    pub url_file: Option<PathBuf>,
    pub window: Duration,
    pub wait_for_members: Duration,
}

/// `[placement]`.
#[derive(Clone, Debug, PartialEq)]
pub struct PlacementSettings {
    /// In bytes a second.
    pub budget: usize,
    /// Only the commander's value counts.
    pub follow_clients: bool,
    /// Only the value of the node that founds the mesh counts.
    pub spread: Spread,
}

/// `[election]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct ElectionSettings {
    pub voters: u8,
}

/// `[chaos]`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChaosSettings {
    /// The commander steps down after this many heartbeats, to exercise failover. 0: never.
    pub commander_max_beacons: u32,
}

/// `[log]`.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct LogSettings {
    pub level: String,
    pub format: LogFormat,
}

/// What a node does on SIGTERM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnTerm {
    /// The node stops but stays in the roster, because it is expected to return.
    Restart,
    /// The node leaves the roster.
    Leave,
}

/// Whether there is an archive, and whether writes wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveMode {
    /// Nothing is archived.
    Off,
    /// Writes are archived asynchronously, and wait only if the archive falls behind.
    Behind,
    /// A write is acknowledged only after it is archived.
    Through,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Time, level, module and message, coloured on a terminal.
    Text,
    /// Without time and module, for a log collector that adds its own.
    Plain,
    /// One JSON object per line.
    Json,
}

/// A string that is hidden in debug output.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl Secret {
    /// Whether the secret is not empty.
    pub fn is_set(&self) -> bool {
        !self.0.is_empty()
    }

    /// The secret's bytes.
    pub fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "(set)" } else { "(none)" })
    }
}

impl Default for Settings {
    fn default() -> Self {
        let statistics = Statistics::default();
        Self {
            node: NodeSettings::default(),
            client: ClientSettings::default(),
            acl: AclSettings::default(),
            sentinel: SentinelSettings::default(),
            cluster: ClusterSettings {
                listen: on_all(7234),
                announce: String::new(),
                is_off: false,
                replica_listen: ReplicaListen::default(),
                replica_announce: String::new(),
                all_keyspace_events: false,
            },
            console: ConsoleSettings { listen: on_all(8234), announce: String::new(), api: true },
            // Without a secret the peer port is open to anyone, so it does not appear on a host's public IPv6 address unasked.
            peer: PeerSettings { listen: (Ipv4Addr::UNSPECIFIED, 16234).into(), announce: String::new() },
            tls: TlsSettings::default(),
            mesh: MembershipSettings::default(),
            times: TimeSettings::default(),
            replication: ReplicationSettings::default(),
            databases: DatabaseSettings::default(),
            memory: MemorySettings::default(),
            archive: ArchiveSettings::default(),
            placement: PlacementSettings { budget: 8 << 20, follow_clients: true, spread: Spread::default() },
            election: ElectionSettings::default(),
            chaos: ChaosSettings::default(),
            commandlog: (&statistics).into(),
            latency: (&statistics).into(),
            log: LogSettings::default(),
            groups: GroupSettings::default(),
            scripts: ScriptSettings::default(),
            backup: BackupSettings::default(),
            recovery: RecoverySettings::default(),
            alerts: AlertSettings::default(),
            container: None,
            given: GivenKeys::default(),
        }
    }
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            name: String::new(),
            role: Role::Drone,
            data_dir: "./keyval-data".into(),
            share_data_dir: false,
            zone: String::new(),
            host: String::new(),
            weight: 100,
            workers: None,
            on_term: OnTerm::Restart,
            grace: Duration::from_secs(8),
            activate_workers_at: WorkerThreshold::default(),
            linger: Duration::ZERO,
            return_within: Duration::ZERO,
            rejoin_after_drop: false,
            drained_file: None,
        }
    }
}

impl Default for ClientSettings {
    fn default() -> Self {
        Self {
            listen: on_all(6234),
            announce: String::new(),
            park: Duration::from_secs(30),
            password: Secret::default(),
            password_file: None,
            protected: crate::ProtectedMode::Loopback,
            max_clients: 10_000,
            output_limit: 1 << 30,
            query_limit: 1 << 30,
            memory_limit: 2 << 30,
            idle_timeout: None,
            is_off: false,
            socket: None,
            socket_permissions: SocketPermissions::default(),
            extended_redis_compatibility: false,
            ordering: Ordering::default(),
            discovery: Discovery::default(),
            list_scope: ReportScope::default(),
            info_scope: ReportScope::default(),
        }
    }
}

impl Default for MembershipSettings {
    fn default() -> Self {
        Self {
            join: Vec::new(),
            found: false,
            found_needs_all: false,
            secret: Secret::default(),
            secret_file: None,
            next_secret: Secret::default(),
            next_secret_file: None,
            previous_secret: Secret::default(),
            previous_secret_file: None,
            secret_optional: false,
            ranges: MeshSettings::default().ranges,
        }
    }
}

impl Default for TimeSettings {
    fn default() -> Self {
        let Timing { failure_timeout, drift_ppm } = Timing::default();
        Self { failure_timeout, clock_drift: drift_ppm, node_expiry: MeshSettings::default().node_expiry }
    }
}

impl Default for ReplicationSettings {
    fn default() -> Self {
        let MeshSettings { factor, min_copies, mode, read_any, on_total_loss, give_up, repair_after, .. } =
            MeshSettings::default();
        Self { factor, min_copies, mode, read_any: read_any.is_some(), on_total_loss, give_up, repair_after }
    }
}

impl ArchiveSettings {
    /// Whether all drones share one archive in a database.
    pub fn is_shared(&self) -> bool {
        self.mode != ArchiveMode::Off && !self.url.0.is_empty()
    }
}

impl Default for ArchiveSettings {
    fn default() -> Self {
        let wait_for_members = MeshSettings::default().wait_for_members;
        Self {
            mode: ArchiveMode::Behind,
            url: Secret::default(),
            url_file: None,
            window: Duration::from_millis(200),
            wait_for_members,
        }
    }
}

impl Default for ElectionSettings {
    fn default() -> Self {
        Self { voters: MeshSettings::default().voters }
    }
}

impl Default for LogSettings {
    fn default() -> Self {
        Self { level: "info".into(), format: LogFormat::Text }
    }
}

fn on_all(port: u16) -> SocketAddr {
    (Ipv6Addr::UNSPECIFIED, port).into()
}
