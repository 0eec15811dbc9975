//! A node's settings. Each source overrides the previous ones: built-in defaults, a file, the environment, flags.
//!
//! `config/default.toml` is the reference, and explains every key at its default. An unknown key, an invalid value or an inconsistent
//! combination stops the node from starting, with one message that names the key and its source.
//!
//! `file` and `environment` read the sources, `keys` is the table of keys, `text` parses and formats values, `check` validates
//! combinations, and `address` finds the address that a node announces.
//!
//! Some settings are mesh-wide. The founding node's values are stored in the dictionary ([`Settings::mesh_settings`]), and those of a
//! joining node are ignored.

mod address;
mod check;
pub mod deprecated;
mod environment;
mod file;
mod keys;
mod log_level;
mod redis_conf;
mod secret_files;
mod sentinel;
mod statistics;
mod text;
mod tls;
mod units;

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use config::{Config, ConfigError, Map, Source, Value, ValueKind};
use keyval_messages::ownership::{Addresses, GiveUp, MeshSettings, NodeDescriptor, OnTotalLoss, ReplicationMode, Role};
use keyval_messages::statistics::Config as Statistics;
use keyval_types::{Eviction, Incarnation, NodeId, Timing, Version};

pub use check::MIN_MEMORY;
pub use keys::{Key, Scope, keys};
pub use keys::{check_value, normalize};
pub use sentinel::SentinelSettings;
pub use statistics::{CommandLogSettings, LatencySettings, statistics};
pub use text::show_size;
pub use tls::{TlsMode, TlsSettings, tls_files};
pub use units::parse_size;

/// The prefix of environment variables: `KEYVAL__NODE__NAME` sets `node.name`.
pub const PREFIX: &str = "KEYVAL";

/// All startup settings of a node. See config/default.toml.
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
    pub zone: String,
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
    pub protected: bool,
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

/// Why a node cannot start with these settings. One line; it names the key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read, or is not valid TOML.
    #[error("{path}: {why}")]
    File {
        /// The file's path.
        path: String,
        /// The I/O or syntax error.
        why: String,
    },
    /// There is no such key.
    #[error("{key} ({origin}): unknown setting; config/default.toml lists all settings{}", hint(.near))]
    UnknownKey {
        /// The key as the user wrote it.
        key: String,
        /// The file, the environment, or the flags.
        origin: String,
        /// A known key that the user may have meant.
        near: Option<&'static str>,
    },
    /// A value is invalid.
    #[error("{key} = {value:?} ({origin}): {why}")]
    BadValue {
        /// The key that has the invalid value.
        key: String,
        /// The value as the user wrote it, unless it is secret.
        value: String,
        /// The file, the environment, or the flags.
        origin: String,
        /// A description of the expected value.
        why: String,
    },
    /// The values are valid individually, but not together.
    #[error("{keys}: {why}")]
    Inconsistent {
        /// The keys with their values.
        keys: String,
        /// Why the values conflict, and how to fix that.
        why: String,
    },
}

fn hint(near: &Option<&'static str>) -> String {
    near.map(|near| format!(" (did you mean {near}?)")).unwrap_or_default()
}

/// The sources to load settings from.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// A TOML file.
    pub file: Option<PathBuf>,
    /// Environment variables to use. `None`: those of the process.
    pub environment: Option<Vec<(String, String)>>,
    /// Keys and values from `--set`. A later one overrides an earlier one.
    pub flags: Vec<(String, String)>,
}

impl Settings {
    /// Reads all sources and validates the result.
    ///
    /// # Errors
    /// When a source cannot be read, a key is unknown, or a value is invalid or inconsistent with others.
    pub fn load(sources: &Sources) -> Result<Self, SettingsError> {
        load_with_warnings(sources, &mut Vec::new())
    }

    fn from_written(written: Vec<(String, Written)>, warnings: &mut Vec<String>) -> Result<Self, SettingsError> {
        let mut settings = Self::default();
        let mut said = Vec::new();
        for (name, text) in written {
            let key = keys().iter().find(|key| key.name == name).ok_or_else(|| SettingsError::UnknownKey {
                near: keys::near(&name),
                key: name.clone(),
                origin: text.origin.clone(),
            })?;
            let bad = |why| {
                let value = if key.secret { "(hidden)".to_owned() } else { text.written.clone() };
                SettingsError::BadValue { key: name.clone(), value, origin: text.origin.clone(), why }
            };
            if text.is_list && !key.list {
                return Err(bad("expected one value, not a list".into()));
            }
            // Unlike a password, a URL cannot begin or end with white space.
            let written = if key.name == "archive.url" { text::clean(&text.written) } else { &text.written };
            if key.secret && written.ends_with(['\r', '\n']) {
                warnings.push(format!("{name} ({}) ends with a line break, which counts as part of it", text.origin));
            }
            (key.read)(&mut settings, written).map_err(bad)?;
            said.push(key.name);
        }
        secret_files::read(&mut settings)?;
        check::check(&settings, &said)?;
        Ok(settings)
    }

    /// The mesh-wide settings that apply if this node founds a mesh.
    pub fn mesh_settings(&self) -> MeshSettings {
        MeshSettings {
            ranges: self.mesh.ranges,
            timing: self.timing(),
            factor: self.replication.factor,
            min_copies: self.replication.min_copies,
            mode: self.replication.mode,
            on_total_loss: self.replication.on_total_loss,
            give_up: self.replication.give_up,
            repair_after: self.replication.repair_after,
            voters: self.election.voters,
            node_expiry: self.times.node_expiry,
            wait_for_members: self.archive.wait_for_members,
            read_any: self.replication.read_any.then_some(Version(0)),
            read_any_until: None,
            pin_zero: self.databases.pin_zero,
        }
    }

    /// The inverse of [`Settings::mesh_settings`]: lists a mesh's settings as keys and values.
    pub fn mesh_entries(settings: &MeshSettings) -> Vec<(&'static str, String)> {
        let mut all = Self::default();
        all.mesh.ranges = settings.ranges;
        all.times = TimeSettings {
            failure_timeout: settings.timing.failure_timeout,
            clock_drift: settings.timing.drift_ppm,
            node_expiry: settings.node_expiry,
        };
        all.replication = ReplicationSettings {
            factor: settings.factor,
            min_copies: settings.min_copies,
            mode: settings.mode,
            read_any: settings.read_any.is_some(),
            on_total_loss: settings.on_total_loss,
            give_up: settings.give_up,
            repair_after: settings.repair_after,
        };
        all.archive.wait_for_members = settings.wait_for_members;
        all.databases.pin_zero = settings.pin_zero;
        all.election.voters = settings.voters;
        let shared = keys().iter().filter(|key| key.scope != Scope::Node);
        shared.map(|key| (key.name, (key.show)(&all))).collect()
    }

    /// The local settings that the mesh's own override, each as key, local value and effective value.
    pub fn overridden_by_mesh(&self, settings: &MeshSettings) -> Vec<(&'static str, String, String)> {
        let (own, usual) = (Self::mesh_entries(&self.mesh_settings()), Self::mesh_entries(&MeshSettings::default()));
        let all = own.into_iter().zip(usual).zip(Self::mesh_entries(settings));
        let differs = all.filter(|((own, usual), holds)| own != usual && own != holds);
        differs.map(|(((key, said), _), (_, holds))| (key, said, holds)).collect()
    }

    /// Whether the node listens on a wildcard address, but no address was found that other hosts could dial.
    pub fn announces_only_loopback(&self) -> bool {
        address::is_out_of_reach(self.peer.listen, &self.peer.announce, &self.addresses().peer)
    }

    /// Whether `mesh.join` or the given known peers include an address on another host.
    pub fn has_remote_peers(&self, known: &[String]) -> bool {
        self.mesh.join.iter().chain(known).any(|address| !address::is_loopback_address(address))
    }

    /// The timeouts derived from `failure_timeout`. Once a node has joined a mesh, it uses the mesh's instead.
    pub fn timing(&self) -> Timing {
        Timing { failure_timeout: self.times.failure_timeout, drift_ppm: self.times.clock_drift }
    }

    /// The description of this node that is sent to a mesh when joining.
    pub fn candidate(&self, id: NodeId, incarnation: Incarnation) -> NodeDescriptor {
        NodeDescriptor {
            id,
            incarnation,
            name: self.name(id),
            addresses: self.addresses(),
            zone: self.node.zone.clone(),
            // A witness stores no data.
            weight: if self.node.role == Role::Witness { 0 } else { self.node.weight },
            role: self.node.role,
            archives: self.archive.mode != ArchiveMode::Off && self.node.role == Role::Drone,
            shares: self.archive.is_shared() && self.node.role == Role::Drone,
        }
    }

    /// The node's display name: `node.name`, else the host name, else one derived from the id.
    pub fn name(&self, id: NodeId) -> String {
        let host = || address::host_name().filter(|name| check::is_name(name));
        let by_id = || format!("node-{:06x}", id.0 & 0xff_ffff);
        if self.node.name.is_empty() { host().unwrap_or_else(by_id) } else { self.node.name.clone() }
    }

    /// The addresses at which others reach this node's ports: the `announce` setting, else the listening address. A wildcard is
    /// replaced by the source address of the host's outgoing route.
    pub fn addresses(&self) -> Addresses {
        let peer = peer_listen_address(self);
        let announced = |listen, announce| address::announced(listen, announce, &self.mesh.join, peer.is_ipv6());
        Addresses {
            peer: announced(peer, &self.peer.announce),
            client: announced(self.client.listen, &self.client.announce),
            cluster: announced(self.cluster.listen, &self.cluster.announce),
            console: announced(self.console.listen, &self.console.announce),
        }
    }

    /// The number of worker threads. The default leaves one processor for the control plane, the disk and the kernel. A command that
    /// crosses workers costs twice as much as one that does not (measured on two processors), so a small machine has a single worker.
    pub fn workers(&self) -> usize {
        let others = || std::thread::available_parallelism().map_or(1, |all| usize::from(all).saturating_sub(1).max(1));
        self.node.workers.unwrap_or_else(others).min(check::MAX_WORKERS)
    }

    /// Every key with its value, as it could be written in a file; secrets are hidden.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let shown = |key: &Key| if key.secret { "(hidden)".to_owned() } else { (key.show)(self) };
        keys().iter().map(|key| (key.name, shown(key))).collect()
    }
}

/// Like [`Settings::load`], and reports input that is valid but probably not what the user meant.
pub fn load_with_warnings(sources: &Sources, warnings: &mut Vec<String>) -> Result<Settings, SettingsError> {
    Settings::from_written(collect(sources, warnings)?, warnings)
}

/// Like [`load_with_warnings`]. It also returns the log format if other settings are wrong, so that the error can be logged in it.
pub fn load_with_log_format(
    sources: &Sources,
    warnings: &mut Vec<String>,
) -> (Result<Settings, SettingsError>, Option<LogFormat>) {
    let written = collect(sources, warnings);
    let format = match &written {
        Ok(written) => log_format(written),
        Err(_) => {
            let without_file = Sources { file: None, ..sources.clone() };
            collect(&without_file, &mut Vec::new()).ok().and_then(|written| log_format(&written))
        }
    };
    (written.and_then(|written| Settings::from_written(written, warnings)), format)
}

/// `peer.listen`, with `0.0.0.0` widened to `[::]` if peers can reach this node only over IPv6.
pub fn peer_listen_address(settings: &Settings) -> SocketAddr {
    address::widened(settings.peer.listen, &settings.peer.announce, &settings.mesh.join)
}

/// A value as the user wrote it, with its source.
struct Written {
    written: String,
    is_list: bool,
    origin: String,
}

/// The values of one source, by their dotted names.
#[derive(Clone, Debug)]
struct Layer(Map<String, Value>);

impl Source for Layer {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        Ok(self.0.clone())
    }
}

/// The values of all sources, by key. A later source overrides an earlier one.
fn collect(sources: &Sources, warnings: &mut Vec<String>) -> Result<Vec<(String, Written)>, SettingsError> {
    let mut builder = Config::builder();
    if let Some(path) = &sources.file {
        builder = builder.add_source(Layer(file::read(path)?));
    }
    builder = builder.add_source(Layer(environment::read(sources.environment.as_deref(), warnings)?));
    for (key, value) in &sources.flags {
        builder = builder.set_override(key, value.as_str()).map_err(|_| SettingsError::UnknownKey {
            key: key.clone(),
            origin: "flags".into(),
            near: keys::near(key),
        })?;
    }
    let config =
        builder.build().map_err(|error| SettingsError::File { path: "settings".into(), why: error.to_string() })?;
    let mut found = Vec::new();
    flatten(String::new(), config.cache, &mut found);
    found.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(found)
}

fn log_format(written: &[(String, Written)]) -> Option<LogFormat> {
    let key = keys().iter().find(|key| key.name == "log.format")?;
    let (_, text) = written.iter().find(|(name, _)| name == key.name)?;
    let mut settings = Settings::default();
    (key.read)(&mut settings, &text.written).ok().map(|()| settings.log.format)
}

fn flatten(name: String, value: Value, found: &mut Vec<(String, Written)>) {
    let origin = value.origin().unwrap_or("flags").to_owned();
    let (written, is_list) = match value.kind {
        ValueKind::Table(table) => {
            for (key, value) in table {
                let name = if name.is_empty() { key } else { format!("{name}.{key}") };
                flatten(name, value, found);
            }
            return;
        }
        ValueKind::Array(values) => {
            (values.iter().map(|value| value.kind.to_string()).collect::<Vec<_>>().join(","), true)
        }
        kind => (kind.to_string(), false),
    };
    found.push((name, Written { written, is_list, origin }));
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
            zone: String::new(),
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
            protected: true,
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

#[cfg(test)]
mod tests;
