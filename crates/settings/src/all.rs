//! All settings of a node, including those that came after release 0.2.0.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::time::Duration;

use keyval_control::compatibility::Compatibility;
use keyval_control::spread::Spread;
use keyval_types::CompressionMode;

use crate::replica_port::ReplicaListen;
use crate::{BackupSettings, Container, Discovery, Key, Secret, Settings, SocketPermissions, keys};

/// The released [`Settings`], whose shape is fixed, and all later ones. It dereferences to the former, so that code reads any setting
/// as `settings.section.key`. The `keyval` crate does not export this type.
///
/// A new setting needs a field and a default here, a line in the table of `keys`, and a paragraph in config/default.toml. Its bounds go
/// into `check`. A new section is a struct, and a new key of a released section is a field named `section_key`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AllSettings {
    /// The settings of release 0.2.0.
    pub released: Settings,
    /// `node.activate_workers_at`.
    pub node_activate_workers_at: WorkerThreshold,
    /// `node.linger`.
    pub node_linger: Duration,
    /// `node.return_within`. Zero: a stop is always taken for a restart.
    pub node_return_within: Duration,
    /// `client.socket`.
    pub client_socket: Option<PathBuf>,
    /// `client.socket_permissions`.
    pub client_socket_permissions: SocketPermissions,
    /// `client.extended_redis_compatibility`.
    pub client_extended_redis_compatibility: bool,
    /// `client.multi_key`.
    pub client_multi_key: MultiKey,
    /// `client.ordering`.
    pub client_ordering: Ordering,
    /// `client.discovery`.
    pub client_discovery: Discovery,
    /// `cluster.all_keyspace_events`.
    pub cluster_all_keyspace_events: bool,
    /// `cluster.replica_listen`.
    pub cluster_replica_listen: ReplicaListen,
    /// `cluster.replica_announce`.
    pub cluster_replica_announce: String,
    /// `client.list_scope`.
    pub client_list_scope: ReportScope,
    /// `client.info_scope`.
    pub client_info_scope: ReportScope,
    /// `mesh.next_secret`.
    pub mesh_next_secret: Secret,
    /// `mesh.next_secret_file`.
    pub mesh_next_secret_file: Option<PathBuf>,
    /// `mesh.previous_secret`.
    pub mesh_previous_secret: Secret,
    /// `mesh.previous_secret_file`.
    pub mesh_previous_secret_file: Option<PathBuf>,
    /// `mesh.secret_optional`.
    pub mesh_secret_optional: bool,
    /// `memory.compress`.
    pub memory_compress: CompressionMode,
    /// `placement.follow_clients`. Only the commander's value counts.
    pub placement_follow_clients: OnByDefault,
    /// `placement.spread`. Only the value of the node that founds the mesh counts.
    pub placement_spread: Spread,
    /// `[groups]`.
    pub groups: GroupSettings,
    /// `[scripts]`.
    pub scripts: ScriptSettings,
    /// `[backup]`.
    pub backup: BackupSettings,
    /// `[recovery]`.
    pub recovery: RecoverySettings,
    /// `alerts.webhook`.
    pub alerts_webhook: Secret,
    /// `alerts.format`.
    pub alerts_format: WebhookFormat,
    /// `client.listen` is "off". The address in `client` is then unused.
    pub is_client_port_off: bool,
    /// `cluster.listen` is "off". The address in `cluster` is then unused.
    pub is_cluster_port_off: bool,
    /// The memory limit that the settings were fitted into, if there is one. It is no setting.
    pub container: Option<Container>,
    /// The release whose defaults these settings have. The mesh decides it, so it is no setting of a node.
    pub compatibility: Compatibility,
    /// The keys that were set explicitly. It is no setting.
    pub given: crate::GivenKeys,
}

impl AllSettings {
    /// Every key with its value, as it could be written in a file; secrets are hidden.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let shown = |key: &Key| if key.secret { "(hidden)".to_owned() } else { (key.show)(self) };
        keys().iter().map(|key| (key.name, shown(key))).collect()
    }

    /// Replaces one setting with the value that an operator has set for all nodes.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let key = keys().iter().find(|key| key.name == name).ok_or("there is no such setting")?;
        (key.read)(self, value)
    }
}

impl From<Settings> for AllSettings {
    fn from(released: Settings) -> Self {
        Self { released, ..Self::default() }
    }
}

impl Deref for AllSettings {
    type Target = Settings;

    #[inline]
    fn deref(&self) -> &Settings {
        &self.released
    }
}

impl DerefMut for AllSettings {
    fn deref_mut(&mut self) -> &mut Settings {
        &mut self.released
    }
}

/// The part of a core from which a worker counts as saturated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerThreshold {
    /// In parts per million.
    pub ppm: u32,
}

impl WorkerThreshold {
    /// All workers are active, whatever the load.
    pub const NONE: Self = Self { ppm: 0 };

    /// The part of a core. None if all workers are always active.
    pub fn fraction(self) -> Option<f64> {
        (self != Self::NONE).then(|| f64::from(self.ppm) / 1e6)
    }
}

impl Default for WorkerThreshold {
    fn default() -> Self {
        Self { ppm: 750_000 }
    }
}

/// A switch that is on unless it is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnByDefault {
    /// Its value.
    pub is_on: bool,
}

impl Default for OnByDefault {
    fn default() -> Self {
        Self { is_on: true }
    }
}

/// How the client port runs `MGET`, `MSET`, `DEL` and their like when the keys lie in several ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MultiKey {
    /// As one atomic operation.
    #[default]
    Atomic,
    /// As an independent command for each range.
    Split,
}

/// The receiver for which the posts to `alerts.webhook` are made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WebhookFormat {
    /// Any program: the whole incident.
    #[default]
    Keyval,
    /// An incoming webhook of Slack, or of a service that imitates it.
    Slack,
    /// `/api/v2/alerts` of Prometheus's Alertmanager.
    Alertmanager,
}

/// Which nodes a command such as `CLIENT LIST` or `INFO` covers on the client port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReportScope {
    /// Every node.
    #[default]
    Mesh,
    /// The asked node.
    Node,
}

/// The order in which the client port runs the pipelined commands of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ordering {
    /// Values are written before the references to them, and both before the signals.
    #[default]
    Causal,
    /// Each command starts when all earlier ones are answered.
    Strict,
    /// Only the commands for one range keep their order.
    Slot,
}

/// `[groups]`. Only the commander's values count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// Whether key groups are learned.
    pub auto: bool,
    /// The most learned groups.
    pub max_learned: usize,
    /// The size at which a learned group is dissolved. Zero: the memory limits decide.
    pub max_bytes: usize,
}

impl GroupSettings {
    /// The highest `max_learned`, which leaves room for operators' groups.
    pub const MAX_LEARNED: usize = 48;
}

impl Default for GroupSettings {
    fn default() -> Self {
        Self { auto: true, max_learned: 32, max_bytes: 0 }
    }
}

/// `[recovery]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoverySettings {
    /// How long flushed keys are kept. Zero: not at all.
    pub keep_flushed: Duration,
}

impl Default for RecoverySettings {
    fn default() -> Self {
        Self { keep_flushed: Duration::from_secs(600) }
    }
}

/// `[scripts]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptSettings {
    /// None: no limit. Never zero.
    pub time_limit: Option<Duration>,
    /// In bytes.
    pub memory_limit: usize,
}

impl ScriptSettings {
    /// The lowest `memory_limit`, which is what a script may use on a worker.
    pub const MIN_MEMORY: usize = 16 << 20;
}

impl Default for ScriptSettings {
    fn default() -> Self {
        Self { time_limit: Some(Duration::from_secs(5)), memory_limit: 256 << 20 }
    }
}
