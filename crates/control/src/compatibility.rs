//! The release whose defaults a mesh uses, and the table of the defaults that releases have changed.
//!
//! An upgrade changes no default. A mesh begins with the defaults of the release that founds it, and keeps
//! them until an operator sets `compatibility`. A value that an operator has set always applies.
//!
//! - From feature level 10 on, the dictionary stores the value.
//! - Below that level it follows from the level, because each earlier release had a level of its own. The
//!   command that commits level 10 keeps the value that the mesh had until then.
//!
//! To change a default in a new release, add a variant and a row in [`CHANGED_DEFAULTS`].

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use keyval_messages::config::RuntimeConfig;
use keyval_types::FeatureLevel;
use serde::{Deserialize, Serialize};

use crate::dictionary::Dictionary;
use crate::redis_version::RedisVersion;

/// A release that changed defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Compatibility {
    /// Releases 0.1.0 and 0.2.0.
    #[serde(rename = "0.2")]
    V0_2,
    /// Release 0.3.0.
    #[serde(rename = "0.3")]
    V0_3,
    /// Release 0.4.0.
    #[serde(rename = "0.4")]
    V0_4,
    /// Release 0.5.0.
    #[serde(rename = "0.5")]
    V0_5,
    /// Release 0.6.0.
    #[serde(rename = "0.6")]
    V0_6,
    /// Release 0.7.0.
    #[default]
    #[serde(rename = "0.7")]
    V0_7,
}

impl Compatibility {
    /// The name of the mesh-wide setting.
    pub const KEY: &str = "compatibility";

    /// All values, oldest first.
    pub const ALL: [Self; 6] = [Self::V0_2, Self::V0_3, Self::V0_4, Self::V0_5, Self::V0_6, Self::V0_7];

    /// The value of a new mesh.
    pub const NEWEST: Self = Self::V0_7;

    /// The value in effect in a mesh.
    pub fn of(dictionary: &Dictionary) -> Self {
        dictionary.compatibility
    }

    /// The value of a mesh that is founded at this feature level.
    pub(crate) fn of_level(level: FeatureLevel) -> Self {
        if level >= FeatureLevel::SLOW_DISKS {
            Self::V0_7
        } else if level >= FeatureLevel::PARTIAL_FAILURES {
            Self::V0_6
        } else if level >= FeatureLevel::REDIS_VERSION {
            Self::V0_5
        } else if level >= FeatureLevel::COMPATIBILITY {
            Self::V0_4
        } else if level >= FeatureLevel::KEY_GROUPS {
            Self::V0_3
        } else {
            Self::V0_2
        }
    }

    /// The feature level at which every node can read the value from the dictionary.
    pub(crate) fn required_level(self) -> FeatureLevel {
        match self {
            Self::V0_2 | Self::V0_3 | Self::V0_4 => FeatureLevel::COMPATIBILITY,
            Self::V0_5 => FeatureLevel::REDIS_VERSION,
            Self::V0_6 => FeatureLevel::PARTIAL_FAILURES,
            Self::V0_7 => FeatureLevel::SLOW_DISKS,
        }
    }

    /// The value as an operator writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::V0_2 => "0.2",
            Self::V0_3 => "0.3",
            Self::V0_4 => "0.4",
            Self::V0_5 => "0.5",
            Self::V0_6 => "0.6",
            Self::V0_7 => "0.7",
        }
    }

    /// The defaults that later releases have changed, and that a mesh with this value keeps.
    pub fn kept_defaults(self) -> impl Iterator<Item = &'static ChangedDefault> {
        CHANGED_DEFAULTS.iter().filter(move |change| change.release > self)
    }

    /// The defaults that differ between two values, in either direction.
    pub fn differences(self, other: Self) -> impl Iterator<Item = &'static ChangedDefault> {
        self.min(other).kept_defaults().filter(move |change| change.release <= self.max(other))
    }
}

impl fmt::Display for Compatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Compatibility {
    type Err = String;

    /// Also accepts a release's full version, such as `0.3.0` or `v0.3.1`.
    fn from_str(text: &str) -> Result<Self, String> {
        let version = text.trim().trim_start_matches(['v', 'V']);
        let is_patch = |rest: &str| rest.strip_prefix('.').is_some_and(|patch| patch.parse::<u16>().is_ok());
        let is_named =
            |value: &Self| version.strip_prefix(value.name()).is_some_and(|it| it.is_empty() || is_patch(it));
        Self::ALL.into_iter().find(is_named).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            format!("{} must be one of {names}, not {}", Self::KEY, text.escape_debug())
        })
    }
}

/// What a changed default belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A key of a node's settings.
    Setting,
    /// A parameter of `CONFIG SET`.
    Parameter,
    /// A behaviour without a setting. The code that it concerns compares the mesh's value itself.
    Behaviour,
}

/// A default that a release has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangedDefault {
    /// The first release with the new default.
    pub release: Compatibility,
    /// What kind of name `name` is.
    pub subject: Subject,
    /// The setting, parameter or behaviour.
    pub name: &'static str,
    /// The default of the earlier releases.
    pub before: &'static str,
    /// The default from `release` on.
    pub after: &'static str,
    /// What the new default does to clients and data.
    pub effect: &'static str,
}

/// Every changed default, oldest first.
pub const CHANGED_DEFAULTS: &[ChangedDefault] = &[
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "memory.max",
        before: "0B",
        after: "auto",
        effect: "A node in a container gets about half of its memory limit. If it holds more, it evicts keys or refuses writes.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "client.memory_limit",
        before: "2GiB",
        after: "auto",
        effect: "In a container, clients are disconnected once their buffers take an eighth of its memory limit.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "scripts.memory_limit",
        before: "256MiB",
        after: "auto",
        effect: "In a container, a script is stopped at a sixteenth of its memory limit.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Behaviour,
        name: "memory-overcommitted",
        before: "logged",
        after: "in status",
        effect: "Status reports a node whose settings do not fit into its container.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "client.discovery",
        before: "all",
        after: "auto",
        effect: "rueidis, valkey-go and StackExchange.Redis find a standalone server on the client port. Give them the cluster \
                 ports or Sentinel first, or they do not fail over. ROLE reports replicas to Sentinel clients.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "cluster.all_keyspace_events",
        before: "true",
        after: "false",
        effect: "A subscriber on the cluster port gets the keyspace notifications of its node's slots only.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "client.list_scope",
        before: "node",
        after: "mesh",
        effect: "CLIENT LIST, KILL and UNBLOCK on the client port cover the clients of all nodes.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "client.multi_key",
        before: "split",
        after: "atomic",
        effect: "MGET, MSET, DEL and their like are atomic across ranges, and slower.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "client.ordering",
        before: "slot",
        after: "causal",
        effect: "Pushes and deletions in a pipeline wait for the writes before them, which slows such pipelines.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Behaviour,
        name: "a stalled client",
        before: "closed after 30s",
        after: "stays connected",
        effect: "A client that stops in the middle of a command or reply is closed only by client.idle_timeout.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "groups.auto",
        before: "false",
        after: "true",
        effect: "The mesh learns key groups and moves their keys, which cluster clients can notice.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Setting,
        name: "placement.follow_clients",
        before: "false",
        after: "true",
        effect: "Heads move to the node of their clients, and Sentinel's primary can change without a failure.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Parameter,
        name: "stream-node-max-bytes",
        before: "0",
        after: "4096",
        effect: "Trimming with ~ keeps fewer surplus entries in a stream of large entries.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Parameter,
        name: "tracking-table-max-keys",
        before: "600000",
        after: "1000000",
        effect: "Client-side caching can take up to 256MiB on each node.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Behaviour,
        name: "the format of `ctl export`",
        before: "JSON Lines",
        after: "by the file's name",
        effect: "Without a flag, a name that ends in .rdb or .cbor gets that format, and .gz and .aof are refused.",
    },
    ChangedDefault {
        release: Compatibility::V0_3,
        subject: Subject::Behaviour,
        name: "`keyval migrate`",
        before: "data only",
        after: "also users",
        effect: "A migration copies the source's users and notify-keyspace-events too.",
    },
    ChangedDefault {
        release: Compatibility::V0_4,
        subject: Subject::Setting,
        name: "client.park",
        before: "1.5s",
        after: "auto",
        effect: "A command waits up to three failure timeouts for a failover, if that is longer than 1.5s.",
    },
    ChangedDefault {
        release: Compatibility::V0_4,
        subject: Subject::Behaviour,
        name: "CLUSTER INFO of go-redis",
        before: "answered",
        after: "refused",
        effect: "JuiceFS finds a standalone server on the client port. A volume that it formatted there before has the key \
                 names of a cluster: give it the cluster port first.",
    },
    ChangedDefault {
        release: Compatibility::V0_4,
        subject: Subject::Setting,
        name: "recovery.keep_flushed",
        before: "0s",
        after: "10m",
        effect: "Flushed keys stay in spare memory for ten minutes, so that `keyval restore --flushed` can bring them back.",
    },
    ChangedDefault {
        release: Compatibility::V0_5,
        subject: Subject::Parameter,
        name: RedisVersion::PARAMETER,
        before: "7.2.4",
        after: "8.4.0",
        effect: "Libraries use the commands of Redis 8, so redis-om lets fields expire. For a missing index, FT.INFO says \
                 \"no such index\".",
    },
    ChangedDefault {
        release: Compatibility::V0_5,
        subject: Subject::Behaviour,
        name: "the ACL categories of FT.*",
        before: "by their flags",
        after: "as in Redis 8",
        effect: "@read and @write no longer cover FT.INFO, FT.CREATE, FT.ALTER and the alias commands, whether a rule allows or \
                 denies them. FT._LIST and FT.CONFIG are in @admin.",
    },
    ChangedDefault {
        release: Compatibility::V0_6,
        subject: Subject::Behaviour,
        name: "a packed mesh with cluster clients",
        before: "stays packed",
        after: "spreads",
        effect: "With placement.spread = auto, the mesh spreads once most commands come through the cluster port. Work on \
                 several slots then costs more on the client port.",
    },
    ChangedDefault {
        release: Compatibility::V0_6,
        subject: Subject::Behaviour,
        name: "the names of alerts",
        before: "KeyvalIncident",
        after: "by their kind",
        effect: "With alerts.format = alertmanager, routes and silences for the alertname KeyvalIncident no longer match.",
    },
    ChangedDefault {
        release: Compatibility::V0_6,
        subject: Subject::Parameter,
        name: "activedefrag",
        before: "no",
        after: "yes",
        effect: "Workers spend up to a tenth of their time on moving data, while a tenth of the memory is fragmented.",
    },
    ChangedDefault {
        release: Compatibility::V0_6,
        subject: Subject::Behaviour,
        name: "a node near its container's limit",
        before: "may be killed",
        after: "counts as full",
        effect: "At 90 % of its container's memory limit, a node evicts keys or refuses writes, whatever memory.max is.",
    },
    ChangedDefault {
        release: Compatibility::V0_6,
        subject: Subject::Setting,
        name: "memory.compress",
        before: "off",
        after: "auto",
        effect: "From half of a memory limit on, idle values are compressed. More data then fits, and needs more disk space.",
    },
    ChangedDefault {
        release: Compatibility::V0_7,
        subject: Subject::Behaviour,
        name: "the replies of FT.* to GLIDE",
        before: "maps",
        after: "arrays",
        effect: "GLIDE's search functions work in RESP3. A program that sends FT.* as a custom command gets the replies of RESP2.",
    },
    ChangedDefault {
        release: Compatibility::V0_7,
        subject: Subject::Behaviour,
        name: "the chains of a spread mesh",
        before: "any number",
        after: "few per drone",
        effect: "A mesh that has grown copies up to half of its replicas once, within placement.budget. Commands then cost less.",
    },
    ChangedDefault {
        release: Compatibility::V0_7,
        subject: Subject::Behaviour,
        name: "the roles that cluster clients see",
        before: "by the layout",
        after: "fixed",
        effect: "Every cluster port is a primary, and each drone opens a replica port, by default 9234, which cluster clients \
                 must be able to reach. Restart the cluster clients of a packed mesh after the change.",
    },
    ChangedDefault {
        release: Compatibility::V0_7,
        subject: Subject::Setting,
        name: "client.info_scope",
        before: "node",
        after: "mesh",
        effect: "INFO on the client port describes the whole mesh. A monitor that adds up all nodes must ask for `INFO node`, \
                 unless it is redis_exporter.",
    },
];

/// The parameters of `CONFIG SET`, with the mesh's old defaults for those that are not set.
pub fn effective_config(dictionary: &Dictionary) -> Cow<'_, RuntimeConfig> {
    let mut config = Cow::Borrowed(&dictionary.config);
    for change in dictionary.compatibility.kept_defaults().filter(|change| change.subject == Subject::Parameter) {
        config.to_mut().remembered.entry(change.name.to_owned()).or_insert_with(|| change.before.to_owned());
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_in_the_usual_forms_of_a_version() {
        for text in ["0.3", "0.3.0", "v0.3.12", " 0.3\n"] {
            assert_eq!(text.parse(), Ok(Compatibility::V0_3), "{text:?}");
        }
        for text in ["", "0.30", "0.3.", "0.8", "3", "0.3.x"] {
            let error = text.parse::<Compatibility>().unwrap_err();
            assert!(error.contains("one of 0.2, 0.3, 0.4, 0.5, 0.6, 0.7"), "{error}");
        }
    }

    #[test]
    fn the_differences_are_those_of_the_releases_in_between() {
        let releases = |from: Compatibility, to| {
            let mut releases: Vec<_> = from.differences(to).map(|change| change.release).collect();
            releases.dedup();
            releases
        };
        let [second, third, fourth, fifth, ..] = Compatibility::ALL;
        assert_eq!(releases(second, third), [third]);
        assert_eq!(releases(fourth, second), [third, fourth]);
        assert_eq!(releases(fourth, fifth), [fifth]);
        assert!(releases(third, third).is_empty());
        assert_eq!(Compatibility::NEWEST.kept_defaults().count(), 0);
    }
}
