//! The settings of release 0.2.0, with their defaults. These types are exported with public fields, so they gain none: a new setting
//! goes into [`AllSettings`](crate::AllSettings).

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use keyval_messages::ownership::{GiveUp, MeshSettings, OnTotalLoss, ReplicationMode, Role};
use keyval_messages::statistics::Config as Statistics;
use keyval_types::{Eviction, Timing};

use crate::{CommandLogSettings, LatencySettings, SentinelSettings, TlsSettings};

/// The startup settings of a node that release 0.2.0 has. See config/default.toml.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct Settings {
    pub node: NodeSettings,
    pub client: ClientSettings,
    pub acl: AclSettings,
    pub sentinel: SentinelSettings,
    pub cluster: PortSettings,
    pub console: PortSettings,
    /// `console.api`.
    pub console_api: bool,
    pub peer: PortSettings,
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
}

/// `[acl]`: users.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AclSettings {
    /// The path of the ACL file. Empty: none.
    pub file: String,
    /// Whether `/health` and `/metrics` need a user too.
    pub protect_monitoring: bool,
}

/// `[cluster]`, `[console]`, `[peer]`: the listening and announced addresses of a port.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "config/default.toml explains each")]
pub struct PortSettings {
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
        let listen_on = |port| PortSettings { listen: on_all(port), announce: String::new() };
        Self {
            node: NodeSettings::default(),
            client: ClientSettings::default(),
            acl: AclSettings::default(),
            sentinel: SentinelSettings::default(),
            cluster: listen_on(7234),
            console: listen_on(8234),
            console_api: true,
            // Without a secret the peer port is open to anyone, so it does not appear on a host's public IPv6 address unasked.
            peer: PortSettings { listen: (Ipv4Addr::UNSPECIFIED, 16234).into(), announce: String::new() },
            tls: TlsSettings::default(),
            mesh: MembershipSettings::default(),
            times: TimeSettings::default(),
            replication: ReplicationSettings::default(),
            databases: DatabaseSettings::default(),
            memory: MemorySettings::default(),
            archive: ArchiveSettings::default(),
            placement: PlacementSettings { budget: 8 << 20 },
            election: ElectionSettings::default(),
            chaos: ChaosSettings::default(),
            commandlog: (&statistics).into(),
            latency: (&statistics).into(),
            log: LogSettings::default(),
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
            park: Duration::from_millis(1500),
            password: Secret::default(),
            password_file: None,
            protected: crate::ProtectedMode::Loopback,
            max_clients: 10_000,
            output_limit: 1 << 30,
            query_limit: 1 << 30,
            memory_limit: 2 << 30,
            idle_timeout: None,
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
