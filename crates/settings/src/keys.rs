//! The table of all setting keys, with each key's scope and how its value is parsed and shown.

use super::log_level::LogLevel;
use super::sentinel::ServiceNames;
use super::text::{self, Bytes, Fraction, Text, TimeLimit};
use super::{Settings, redis_conf};

/// A setting key.
pub struct Key {
    /// The full name, as in `section.name`.
    pub name: &'static str,
    /// Whether it belongs to the node or to the mesh.
    pub scope: Scope,
    /// Whether its value is never shown.
    pub secret: bool,
    /// Whether it holds a list.
    pub list: bool,
    /// Parses a value and stores it in the settings. The error describes what was expected.
    pub(super) read: fn(&mut Settings, &str) -> Result<(), String>,
    /// The value as it could be written in a file.
    pub(super) show: fn(&Settings) -> String,
}

/// Whether a setting applies to one node or to the whole mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Each node has its own.
    Node,
    /// The value of the node that founded the mesh applies to all nodes.
    Mesh,
    /// Fixed permanently when the mesh is founded.
    Founding,
}

macro_rules! keys {
    ($($scope:ident $name:literal $($place:ident).+ $(as $wrap:ident)?),* $(,)?) => {
        const KEYS: &[Key] = &[$(Key {
            name: $name,
            scope: Scope::$scope,
            secret: keys!(@secret $($place).+),
            list: keys!(@list $($place).+),
            read: |settings, text| {
                if let Some(is_off) = keys!(@off settings $($place).+) {
                    *is_off = text::clean(text).eq_ignore_ascii_case("off");
                    if *is_off {
                        return Ok(());
                    }
                }
                settings.$($place).+ = keys!(@read settings.$($place).+, text $(, $wrap)?)?;
                Ok(())
            },
            show: |settings| match keys!(@is_off settings $($place).+) {
                true => "off".into(),
                false => keys!(@show settings.$($place).+ $(, $wrap)?),
            },
        }),*];
    };
    (@off $settings:ident client.listen) => { Some(&mut $settings.client.is_off) };
    (@off $settings:ident cluster.listen) => { Some(&mut $settings.cluster.is_off) };
    (@off $settings:ident $($other:ident).+) => { None::<&mut bool> };
    (@is_off $settings:ident client.listen) => { $settings.client.is_off };
    (@is_off $settings:ident cluster.listen) => { $settings.cluster.is_off };
    (@is_off $settings:ident $($other:ident).+) => { false };
    (@read $default:expr, $text:ident) => { Text::read_with_default($text, &$default) };
    (@read $default:expr, $text:ident, $wrap:ident) => { $wrap::read($text).map($wrap::into) };
    (@show $value:expr) => { Text::show(&$value) };
    (@show $value:expr, $wrap:ident) => { $wrap::from($value.clone()).show() };
    (@secret client.password) => { true };
    (@secret mesh.secret) => { true };
    (@secret mesh.next_secret) => { true };
    (@secret mesh.previous_secret) => { true };
    (@secret archive.url) => { true };
    (@secret alerts.webhook) => { true };
    (@secret $($other:ident).+) => { false };
    (@list mesh.join) => { true };
    (@list backup.skip) => { true };
    (@list sentinel.names) => { true };
    (@list $($other:ident).+) => { false };
}

keys! {
    Founding "clock_drift" times.clock_drift as Fraction,
    Mesh "failure_timeout" times.failure_timeout,
    Mesh "node_expiry" times.node_expiry,
    Node "node.name" node.name,
    Node "node.role" node.role,
    Node "node.data_dir" node.data_dir,
    Node "node.share_data_dir" node.share_data_dir,
    Node "node.zone" node.zone,
    Node "node.host" node.host,
    Node "node.weight" node.weight,
    Node "node.workers" node.workers,
    Node "node.activate_workers_at" node.activate_workers_at as Fraction,
    Node "node.on_term" node.on_term,
    Node "node.grace" node.grace,
    Node "node.linger" node.linger,
    Node "node.return_within" node.return_within,
    Node "node.rejoin_after_drop" node.rejoin_after_drop,
    Node "node.drained_file" node.drained_file,
    Node "client.listen" client.listen,
    Node "client.announce" client.announce,
    Node "client.socket" client.socket,
    Node "client.socket_permissions" client.socket_permissions,
    Node "client.park" client.park,
    Node "client.password" client.password,
    Node "client.password_file" client.password_file,
    Node "client.protected" client.protected,
    Node "client.extended_redis_compatibility" client.extended_redis_compatibility,
    Node "client.max_clients" client.max_clients,
    Node "client.output_limit" client.output_limit as Bytes,
    Node "client.query_limit" client.query_limit as Bytes,
    Node "client.memory_limit" client.memory_limit as Bytes,
    Node "client.idle_timeout" client.idle_timeout,
    Node "client.ordering" client.ordering,
    Node "client.discovery" client.discovery,
    Node "client.list_scope" client.list_scope,
    Node "client.info_scope" client.info_scope,
    Node "acl.file" acl.file,
    Node "acl.protect_monitoring" acl.protect_monitoring,
    Node "sentinel.names" sentinel.names as ServiceNames,
    Node "sentinel.open_discovery" sentinel.open_discovery,
    Node "cluster.listen" cluster.listen,
    Node "cluster.announce" cluster.announce,
    Node "cluster.replica_listen" cluster.replica_listen,
    Node "cluster.replica_announce" cluster.replica_announce,
    Node "cluster.all_keyspace_events" cluster.all_keyspace_events,
    Node "console.listen" console.listen,
    Node "console.announce" console.announce,
    Node "console.api" console.api,
    Node "peer.listen" peer.listen,
    Node "peer.announce" peer.announce,
    Node "tls.cert" tls.cert,
    Node "tls.key" tls.key,
    Node "tls.ca" tls.ca,
    Node "tls.mode" tls.mode,
    Node "tls.require_client_cert" tls.require_client_cert,
    Node "mesh.join" mesh.join,
    Node "mesh.found" mesh.found,
    Node "mesh.found_needs_all" mesh.found_needs_all,
    Node "mesh.secret" mesh.secret,
    Node "mesh.secret_file" mesh.secret_file,
    Node "mesh.next_secret" mesh.next_secret,
    Node "mesh.next_secret_file" mesh.next_secret_file,
    Node "mesh.previous_secret" mesh.previous_secret,
    Node "mesh.previous_secret_file" mesh.previous_secret_file,
    Node "mesh.secret_optional" mesh.secret_optional,
    Founding "mesh.ranges" mesh.ranges,
    Mesh "replication.factor" replication.factor,
    Mesh "replication.min_copies" replication.min_copies,
    Mesh "replication.mode" replication.mode,
    Mesh "replication.read_any" replication.read_any,
    Mesh "replication.on_total_loss" replication.on_total_loss,
    Mesh "replication.give_up" replication.give_up,
    Mesh "replication.repair_after" replication.repair_after,
    Mesh "databases.pin_zero" databases.pin_zero,
    Node "memory.max" memory.max as Bytes,
    Node "memory.policy" memory.policy,
    Node "memory.compress" memory.compress,
    Node "groups.auto" groups.auto,
    Node "groups.max_learned" groups.max_learned,
    Node "groups.max_bytes" groups.max_bytes as Bytes,
    Node "scripts.time_limit" scripts.time_limit as TimeLimit,
    Node "scripts.memory_limit" scripts.memory_limit as Bytes,
    Node "archive.mode" archive.mode,
    Node "archive.url" archive.url,
    Node "archive.url_file" archive.url_file,
    Node "archive.window" archive.window,
    Mesh "archive.wait_for_members" archive.wait_for_members,
    Node "backup.schedule" backup.schedule,
    Node "backup.target" backup.target,
    Node "backup.first_at_once" backup.first_at_once,
    Node "backup.keep" backup.keep,
    Node "backup.keep_hourly" backup.keep_hourly,
    Node "backup.keep_daily" backup.keep_daily,
    Node "backup.keep_weekly" backup.keep_weekly,
    Node "backup.time_zone" backup.time_zone,
    Node "backup.continuous" backup.continuous,
    Node "backup.skip" backup.skip,
    Node "recovery.keep_flushed" recovery.keep_flushed,
    Node "alerts.webhook" alerts.webhook,
    Node "alerts.format" alerts.format,
    Node "placement.budget" placement.budget as Bytes,
    Node "placement.follow_clients" placement.follow_clients,
    Mesh "placement.spread" placement.spread,
    Mesh "election.voters" election.voters,
    Node "chaos.commander_max_beacons" chaos.commander_max_beacons,
    Node "commandlog.slower_than" commandlog.slower_than,
    Node "commandlog.slow_max_len" commandlog.slow_max_len,
    Node "commandlog.request_larger_than" commandlog.request_larger_than as Bytes,
    Node "commandlog.large_request_max_len" commandlog.large_request_max_len,
    Node "commandlog.reply_larger_than" commandlog.reply_larger_than as Bytes,
    Node "commandlog.large_reply_max_len" commandlog.large_reply_max_len,
    Node "latency.monitor_threshold" latency.monitor_threshold,
    Node "latency.tracking" latency.tracking,
    Node "latency.percentiles" latency.percentiles,
    Node "log.level" log.level as LogLevel,
    Node "log.format" log.format,
}

/// All keys.
pub fn keys() -> &'static [Key] {
    KEYS
}

/// Checks one value of a known key.
pub fn check_value(name: &str, value: &str) -> Result<(), String> {
    let key = KEYS.iter().find(|key| key.name == name).expect("a key of the table");
    (key.read)(&mut Settings::default(), value)
}

/// A value of a mesh-wide setting in the lower case that a running mesh expects. An invalid value is left for the mesh to refuse.
pub fn normalize(name: &str, value: &str) -> String {
    let is_valid = KEYS
        .iter()
        .any(|key| key.name == name && key.scope != Scope::Node && (key.read)(&mut Settings::default(), value).is_ok());
    if is_valid { text::clean(value).to_lowercase() } else { value.to_owned() }
}

/// The key that an unknown name probably means: by its name in Redis, by a similar spelling, or in another section.
pub(super) fn near(name: &str) -> Option<&'static str> {
    let name = name.to_lowercase();
    let last = name.rsplit('.').next()?;
    let similar = || {
        let (distance, key) = KEYS.iter().map(|key| (strsim::levenshtein(&name, key.name), key.name)).min()?;
        (distance <= 1 + key.len() / 5).then_some(key)
    };
    let elsewhere = || {
        let mut found = KEYS.iter().map(|key| key.name).filter(|key| key.rsplit('.').next() == Some(last));
        found.next().filter(|_| found.next().is_none())
    };
    redis_conf::matching_setting(&name)
        .or_else(similar)
        .or_else(elsewhere)
        .or_else(|| redis_conf::matching_setting(last))
}
