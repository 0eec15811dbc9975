//! A node's settings. Each source overrides the previous ones: built-in defaults, a file, the environment, flags.
//!
//! `config/default.toml` is the reference, and explains every key at its default. An unknown key, an invalid value or an inconsistent
//! combination stops the node from starting, with one message that names the key and its source.
//!
//! [`Settings`] holds every setting, and `sections` says how to add one. `load` merges what `file` and
//! `environment` read, `keys` is the table of keys, `text` parses and formats values, `check` validates combinations, and `address`
//! finds the address that a node announces. `memory` sizes the buffers, and `container` fits the limits into a cgroup's.
//!
//! Some settings are mesh-wide. The founding node's values are stored in the dictionary ([`Settings::mesh_settings`]), and those of a
//! joining node are ignored.

mod address;
mod backup;
mod check;
mod container;
mod environment;
mod error;
mod file;
mod given;
mod keys;
mod load;
mod log_level;
mod memory;
mod park;
mod protected;
mod redis_conf;
mod replica_port;
mod secret_files;
mod sections;
mod sentinel;
mod socket;
mod statistics;
mod text;
mod tls;
mod units;
mod values;

use std::net::SocketAddr;

use keyval_dictionary::spread::Spread;
use keyval_messages::ownership::{Addresses, MeshSettings, NodeDescriptor, Role};
use keyval_types::{Incarnation, NodeId, Timing, Version};

pub use backup::{BackupSettings, Skipped};
pub use check::MIN_MEMORY;
pub use container::{Container, MemoryWarning};
pub use error::SettingsError;
pub use given::GivenKeys;
pub use keys::{Key, Scope, keys};
pub use keys::{check_value, normalize};
pub use keyval_client::{read_optional_secret, read_secret};
pub use load::{Sources, load_with_log_format, load_with_warnings};
pub use memory::Buffers;
pub use park::park_for_failover;
pub use protected::ProtectedMode;
pub use sections::{
    AclSettings, AlertSettings, ArchiveMode, ArchiveSettings, ChaosSettings, ClientSettings, ClusterSettings,
    ConsoleSettings, DatabaseSettings, ElectionSettings, LogFormat, LogSettings, MembershipSettings, MemorySettings,
    NodeSettings, OnTerm, PeerSettings, PlacementSettings, ReplicationSettings, Secret, Settings, TimeSettings,
};
pub use sentinel::{Discovery, SentinelSettings};
pub use socket::SocketPermissions;
pub use statistics::{CommandLogSettings, LatencySettings, statistics};
pub use text::show_size;
pub use tls::{TlsMode, TlsSettings, tls_files};
pub use units::parse_size;
pub use values::{
    GroupSettings, Ordering, RecoverySettings, ReportScope, ScriptSettings, WebhookFormat, WorkerThreshold,
};

/// The prefix of environment variables: `KEYVAL__NODE__NAME` sets `node.name`.
pub const PREFIX: &str = "KEYVAL";

impl Settings {
    /// Reads all sources and validates the result.
    ///
    /// # Errors
    /// When a source cannot be read, a key is unknown, or a value is invalid or inconsistent with others.
    pub fn load(sources: &Sources) -> Result<Self, SettingsError> {
        load_with_warnings(sources, &mut Vec::new())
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
        let mut all = Settings::default();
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
        // The dictionary stores `placement.spread` apart.
        let shared = keys().iter().filter(|key| key.scope != Scope::Node && key.name != Spread::KEY);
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
            host: if self.node.host.is_empty() { host_name().unwrap_or_default() } else { self.node.host.clone() },
            // A witness stores no data.
            weight: if self.node.role == Role::Witness { 0 } else { self.node.weight },
            role: self.node.role,
            archives: self.archive.mode != ArchiveMode::Off && self.node.role == Role::Drone,
            shares: self.archive.is_shared() && self.node.role == Role::Drone,
        }
    }

    /// The node's display name: `node.name`, else the host name, else one derived from the id.
    pub fn name(&self, id: NodeId) -> String {
        let by_id = || format!("node-{:06x}", id.0 & 0xff_ffff);
        if self.node.name.is_empty() { host_name().unwrap_or_else(by_id) } else { self.node.name.clone() }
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

    /// Replaces one setting with the value that an operator has set for all nodes.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let key = keys().iter().find(|key| key.name == name).ok_or("there is no such setting")?;
        (key.read)(self, value)
    }
}

fn host_name() -> Option<String> {
    address::host_name().filter(|name| check::is_name(name))
}

/// `peer.listen`, with `0.0.0.0` widened to `[::]` if peers can reach this node only over IPv6.
pub fn peer_listen_address(settings: &Settings) -> SocketAddr {
    address::widened(settings.peer.listen, &settings.peer.announce, &settings.mesh.join)
}

#[cfg(test)]
mod tests;
