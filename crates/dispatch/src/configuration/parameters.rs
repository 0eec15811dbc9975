//! The parameters that `CONFIG` knows under Valkey's names.

mod startup;
mod tuning;

use keyval_acl::ChannelDefault;
use keyval_acl::log::Log;
use keyval_dictionary::redis_version::RedisVersion;
use keyval_engine::commands::scripting::ScriptLimits;
use keyval_engine::values::stream::NodeLimits;
use keyval_messages::config::ConfigChange;
use keyval_messages::statistics::{Config, Percentiles};

use super::values;
use crate::measurements::LogKind;
use crate::pubsub::tracking;
use crate::view::{NodeStats, PortKind, View};

pub(super) const IMMUTABLE: &str = "can't set immutable config";

const INT_MAX: i64 = i32::MAX as i64;

/// Parameters with a second name, besides those with `listpack` in theirs.
const ALIASES: &[(&str, &str)] = &[
    ("aof-rewrite-cpulist", "aof_rewrite_cpulist"),
    ("bgsave-cpulist", "bgsave_cpulist"),
    ("bio-cpulist", "bio_cpulist"),
    ("server-cpulist", "server_cpulist"),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
    ("cluster-replica-no-failover", "cluster-slave-no-failover"),
    ("cluster-replica-validity-factor", "cluster-slave-validity-factor"),
    ("min-replicas-max-lag", "min-slaves-max-lag"),
    ("min-replicas-to-write", "min-slaves-to-write"),
    ("repl-ping-replica-period", "repl-ping-slave-period"),
    ("replica-announce-ip", "slave-announce-ip"),
    ("replica-announce-port", "slave-announce-port"),
    ("replica-ignore-maxmemory", "slave-ignore-maxmemory"),
    ("replica-lazy-flush", "slave-lazy-flush"),
    ("replica-priority", "slave-priority"),
    ("replica-read-only", "slave-read-only"),
    ("replica-serve-stale-data", "slave-serve-stale-data"),
    ("replicaof", "slaveof"),
];

pub(super) struct Parameter {
    name: &'static str,
    kind: Kind,
}

type Getter = fn(&View) -> String;

/// Returns a value as `CONFIG GET` reports it, or the reason why it is invalid.
type Validator = fn(&[u8]) -> Result<String, String>;

enum Kind {
    /// It takes effect on every node.
    Effective(Getter, fn(&View, &[u8]) -> Result<ConfigChange, String>),
    /// It is stored as text, and has no effect unless a node reads it from the dictionary. The text here is its default.
    Remembered(&'static str, Validator),
    /// It takes effect on every node, and is stored as text under this name, which an alias shares.
    Statistic(&'static str, fn(&Config) -> String, Validator),
    /// A limit of scripts, which is stored like a statistic.
    Script(&'static str, Validator),
    /// It can only be set to the value that it has.
    ReadOnly(Getter),
    /// It is read-only, and follows from the setting that the text names.
    Derived(Getter, &'static str),
    /// It is read-only, with this value unless that is secret. The text names what to use instead, or is empty.
    Fixed(Option<&'static str>, &'static str),
}

const fn remembered(name: &'static str, default: &'static str, validate: Validator) -> Parameter {
    Parameter { name, kind: Kind::Remembered(default, validate) }
}

const fn read_only(name: &'static str, get: Getter) -> Parameter {
    Parameter { name, kind: Kind::ReadOnly(get) }
}

const fn statistic(name: &'static str, get: fn(&Config) -> String, validate: Validator) -> Parameter {
    Parameter { name, kind: Kind::Statistic(name, get, validate) }
}

/// The threshold of the log `LogKind::ALL[KIND]`.
const fn log_threshold<const KIND: usize>() -> Parameter {
    statistic(
        Config::THRESHOLDS[KIND],
        |config| config.logs[KIND].threshold.map_or_else(|| "-1".into(), |threshold| threshold.to_string()),
        |text| Ok(values::integer(text, -1..=i64::MAX)?.to_string()),
    )
}

const fn log_length<const KIND: usize>() -> Parameter {
    statistic(Config::LENGTHS[KIND], |config| config.logs[KIND].max_len.to_string(), count)
}

/// Every parameter. If two have the same name, the first counts.
pub(super) fn all() -> impl Iterator<Item = &'static Parameter> {
    PARAMETERS.iter().chain(tuning::PARAMETERS).chain(startup::PARAMETERS)
}

static PARAMETERS: &[Parameter] = &[
    Parameter {
        name: "maxmemory",
        kind: Kind::Effective(
            |view| view.max_memory().to_string(),
            |_, text| unless_default(text, values::memory).map(ConfigChange::MaxMemory),
        ),
    },
    Parameter {
        name: "maxmemory-policy",
        kind: Kind::Effective(
            |view| view.eviction().name().into(),
            |_, text| unless_default(text, values::eviction).map(ConfigChange::Eviction),
        ),
    },
    Parameter {
        name: "notify-keyspace-events",
        kind: Kind::Effective(
            |view| view.config().map(|config| config.keyspace_events.to_string()).unwrap_or_default(),
            |_, text| values::keyspace_events(text).map(ConfigChange::KeyspaceEvents),
        ),
    },
    Parameter {
        name: "timeout",
        kind: Kind::Effective(
            |view| fact(view, |facts| facts.idle_timeout_s),
            |_, text| {
                unless_default(text, |text| Ok(values::integer(text, 0..=INT_MAX)? as u32))
                    .map(ConfigChange::IdleTimeout)
            },
        ),
    },
    Parameter {
        name: "maxclients",
        kind: Kind::Effective(
            |view| fact(view, |facts| facts.max_clients),
            |view, text| unless_default(text, |text| max_clients(view, text)).map(ConfigChange::MaxClients),
        ),
    },
    Parameter { name: "slowlog-log-slower-than", ..log_threshold::<{ LogKind::Slow as usize }>() },
    Parameter { name: "slowlog-max-len", ..log_length::<{ LogKind::Slow as usize }>() },
    log_threshold::<{ LogKind::Slow as usize }>(),
    log_length::<{ LogKind::Slow as usize }>(),
    log_threshold::<{ LogKind::LargeRequest as usize }>(),
    log_length::<{ LogKind::LargeRequest as usize }>(),
    log_threshold::<{ LogKind::LargeReply as usize }>(),
    log_length::<{ LogKind::LargeReply as usize }>(),
    statistic(Config::LATENCY_THRESHOLD, |config| config.latency_threshold_ms.to_string(), count),
    statistic(
        Config::LATENCY_TRACKING,
        |config| yes_or_no(config.tracks_latency),
        |text| Ok(values::boolean(text)?.to_string()),
    ),
    statistic(
        Config::PERCENTILES,
        |config| config.percentiles.to_string(),
        |text| Ok(String::from_utf8_lossy(text).parse::<Percentiles>()?.to_string()),
    ),
    Parameter { name: "lua-time-limit", kind: Kind::Script(ScriptLimits::TIME_PARAMETER, count) },
    Parameter { name: ScriptLimits::TIME_PARAMETER, kind: Kind::Script(ScriptLimits::TIME_PARAMETER, count) },
    Parameter {
        name: ScriptLimits::MEMORY_PARAMETER,
        kind: Kind::Script(ScriptLimits::MEMORY_PARAMETER, |text| {
            Ok(values::within(values::memory(text)?.into(), ScriptLimits::MIN_MEMORY as i64..=i64::MAX)?.to_string())
        }),
    },
    remembered(tracking::MAX_KEYS_PARAMETER, tracking::DEFAULT_MAX_KEYS, count),
    remembered(NodeLimits::BYTES_PARAMETER, "4096", size),
    remembered(NodeLimits::ENTRIES_PARAMETER, "100", count),
    remembered(Log::LENGTH_PARAMETER, "128", count),
    remembered(ChannelDefault::PARAMETER, "resetchannels", |text| {
        values::one_of(text, &["allchannels", "resetchannels"])
    }),
    remembered(RedisVersion::PARAMETER, RedisVersion::DEFAULT, |text| {
        Ok(String::from_utf8_lossy(text).parse::<RedisVersion>()?.to_string())
    }),
    Parameter {
        name: View::EXTENDED_COMPATIBILITY,
        kind: Kind::Effective(
            |view| yes_or_no(view.calls_itself_redis()),
            |_, text| {
                let value = unless_default(text, values::boolean)?.map_or_else(|| "default".into(), yes_or_no);
                Ok(ConfigChange::Remember { name: View::EXTENDED_COMPATIBILITY.into(), value })
            },
        ),
    },
    remembered("save", "", values::save_points),
    remembered("hz", "10", |text| Ok(values::integer(text, 0..=INT_MAX)?.clamp(1, 500).to_string())),
    remembered("hash-max-listpack-entries", "512", count),
    remembered("hash-max-listpack-value", "64", size),
    remembered("hll-sparse-max-bytes", "3000", size),
    remembered("list-compress-depth", "0", |text| Ok(values::integer(text, 0..=INT_MAX)?.to_string())),
    remembered("list-max-listpack-size", "-2", |text| Ok(values::integer(text, -INT_MAX - 1..=INT_MAX)?.to_string())),
    remembered("set-max-intset-entries", "512", count),
    remembered("set-max-listpack-entries", "128", count),
    remembered("set-max-listpack-value", "64", count),
    remembered("zset-max-listpack-entries", "128", count),
    remembered("zset-max-listpack-value", "64", size),
    read_only("appendfsync", |_| "no".into()),
    read_only("appendonly", |_| "no".into()),
    read_only("cluster-enabled", |view| yes_or_no(view.door == PortKind::Cluster)),
    read_only("databases", |_| keyval_types::Database::COUNT.to_string()),
    read_only("dir", |view| setting(view, "node.data_dir").into()),
    read_only("port", |view| crate::info::port(view).to_string()),
    read_only("protected-mode", |view| yes_or_no(setting(view, "client.protected") != "false")),
    read_only("proto-max-bulk-len", |_| "536870912".into()),
];

impl Parameter {
    /// Its name, and any older one. Sets never had the encoding `ziplist`.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let has_alias = self.name.contains("listpack") && !self.name.starts_with("set-");
        let listed = ALIASES.iter().find(|(name, _)| *name == self.name).map(|(_, alias)| (*alias).to_owned());
        let alias = has_alias.then(|| self.name.replace("listpack", "ziplist")).or(listed);
        std::iter::once(self.name.to_owned()).chain(alias)
    }

    /// The value that undoes a change.
    pub fn unset_value(&self) -> &'static str {
        match self.kind {
            Kind::Remembered(default, _) => default,
            _ if self.name == "notify-keyspace-events" => "",
            _ => "default",
        }
    }

    /// Whether `CONFIG GET` leaves it out.
    pub fn is_secret(&self) -> bool {
        matches!(self.kind, Kind::Fixed(None, _))
    }

    pub fn value(&self, view: &View) -> String {
        match self.kind {
            Kind::Effective(get, _) | Kind::ReadOnly(get) | Kind::Derived(get, _) => get(view),
            Kind::Fixed(value, _) => value.unwrap_or_default().into(),
            Kind::Statistic(_, get, _) => view.facts.as_ref().map(|facts| get(&facts.statistics)).unwrap_or_default(),
            Kind::Script(stored, _) => {
                let own = ScriptLimits::default().with_parameters(&view.me.settings);
                let values = view.config().map_or(own, |config| own.overridden_by(config)).parameters();
                values.into_iter().find(|(name, _)| *name == stored).map(|(_, value)| value).unwrap_or_default()
            }
            Kind::Remembered(default, _) => {
                let stored = view.config().and_then(|config| config.remembered.get(self.name));
                stored.map_or(default, String::as_str).into()
            }
        }
    }

    /// What setting this value changes, or the reason why it is refused.
    pub fn change(&self, view: &View, text: &[u8]) -> Result<Option<ConfigChange>, String> {
        match self.kind {
            Kind::Effective(_, parse) => parse(view, text).map(Some),
            Kind::Remembered(_, validate) => {
                Ok(Some(ConfigChange::Remember { name: self.name.into(), value: validate(text)? }))
            }
            Kind::Statistic(name, _, validate) | Kind::Script(name, validate) => {
                let value = unless_default(text, validate)?.unwrap_or_else(|| "default".into());
                Ok(Some(ConfigChange::Remember { name: name.into(), value }))
            }
            Kind::ReadOnly(_) | Kind::Derived(..) | Kind::Fixed(Some(_), _) if self.has_value(view, text) => Ok(None),
            Kind::ReadOnly(_) | Kind::Fixed(_, "") => Err(IMMUTABLE.into()),
            Kind::Derived(_, instead) | Kind::Fixed(_, instead) => Err(format!("{IMMUTABLE}; use {instead}")),
        }
    }

    /// A size may be written with a unit.
    fn has_value(&self, view: &View, text: &[u8]) -> bool {
        let value = self.value(view);
        let is_same_size = !text.is_empty() && values::memory(text).is_ok_and(|bytes| bytes.to_string() == value);
        is_same_size || text.eq_ignore_ascii_case(value.as_bytes())
    }
}

/// None for `default`, which returns each node to its own setting.
fn unless_default<T>(text: &[u8], parse: impl FnOnce(&[u8]) -> Result<T, String>) -> Result<Option<T>, String> {
    (!text.eq_ignore_ascii_case(b"default")).then(|| parse(text)).transpose()
}

fn max_clients(view: &View, text: &[u8]) -> Result<u32, String> {
    let count = values::integer(text, 1..=u32::MAX.into())? as u32;
    match view.facts.as_ref().map(|facts| facts.client_capacity) {
        Some(capacity) if u64::from(count) > capacity => Err(format!(
            "The operating system is not able to handle the specified number of clients, try with {capacity}"
        )),
        _ => Ok(count),
    }
}

fn count(text: &[u8]) -> Result<String, String> {
    Ok(values::integer(text, 0..=i64::MAX)?.to_string())
}

fn size(text: &[u8]) -> Result<String, String> {
    Ok(values::within(values::memory(text)?.into(), 0..=i64::MAX)?.to_string())
}

fn fact(view: &View, read: fn(&NodeStats) -> u64) -> String {
    view.facts.as_deref().map_or(0, read).to_string()
}

fn setting<'a>(view: &'a View, key: &str) -> &'a str {
    view.me.settings.get(key).map_or("", String::as_str)
}

fn yes_or_no(is_set: bool) -> String {
    if is_set { "yes" } else { "no" }.into()
}
