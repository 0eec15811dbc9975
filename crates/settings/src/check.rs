//! Validates settings: their bounds, and the inequalities that leases depend on (docs/internals/protocol.md, "Times").

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use keyval_messages::ownership::{GiveUp, Role};
use keyval_types::SLOTS;

use super::replica_port::ReplicaListen;
use super::text::Text;
use super::{GroupSettings, ScriptSettings, Settings, SettingsError, address, keys};

/// More workers than this in one process bring no benefit.
pub(super) const MAX_WORKERS: usize = 256;

/// The heartbeat interval is a fifth of `failure_timeout`, and machines tick every 10 ms. A shorter timeout would suspect healthy nodes.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);
const MAX_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_PARK: Duration = Duration::from_secs(60);

/// Even healthy clocks of the same kind drift apart by some parts per million.
const MIN_DRIFT_PPM: u32 = 1_000;

const MAX_NAME_LENGTH: usize = 64;

/// The longest name in DNS, and so of a Kubernetes node.
const MAX_HOST_BYTES: usize = 253;

/// The smallest memory limit in bytes. A smaller one would be used up by the pages of nearly empty ranges.
pub const MIN_MEMORY: usize = 4 << 20;

type Verdict = Result<(), SettingsError>;

/// Checks every rule. `explicit` lists the keys that some source has set.
pub(super) fn check(settings: &Settings, explicit: &[&str]) -> Verdict {
    check_times(settings)?;
    check_node(settings, explicit)?;
    check_mesh(settings)?;
    check_memory(settings)?;
    check_clients(settings)?;
    check_groups(settings)?;
    check_scripts(settings)?;
    check_backup(settings)?;
    check_alerts(settings)?;
    check_tls(settings)?;
    check_ports(settings)
}

fn check_tls(settings: &Settings) -> Verdict {
    let tls = &settings.tls;
    for (key, is_set) in [("tls.key", tls.key.is_some()), ("tls.ca", tls.ca.is_some())] {
        require(settings, !is_set || tls.cert.is_some(), &[key], || "TLS stays off unless tls.cert is set too".into())?;
    }
    require(settings, !tls.require_client_cert || tls.ca.is_some(), &["tls.require_client_cert"], || {
        "needs tls.ca, against which client certificates are verified".into()
    })
}

fn check_times(settings: &Settings) -> Verdict {
    let timeout = settings.times.failure_timeout;
    require(settings, (MIN_TIMEOUT..=MAX_TIMEOUT).contains(&timeout), &["failure_timeout"], || {
        "must be from 100ms to 60s: heartbeats are sent at a fifth of this interval, and three must fit into it even if one \
         is late"
            .into()
    })?;
    let timing = settings.timing();
    let drift = ["failure_timeout", "clock_drift"];
    require(settings, timing.drift_ppm >= MIN_DRIFT_PPM, &["clock_drift"], || {
        "must be at least 0.1%: no two clocks run at the same rate".into()
    })?;
    // A replica that misses two heartbeats must still have its lease when the third arrives.
    let member = timing.for_lease_holder(timing.lease());
    require(settings, member >= timing.heartbeat_interval() * 3, &drift, || {
        format!(
            "a lease of {} would expire before it can be renewed after two lost heartbeats; reduce clock_drift",
            member.show()
        )
    })?;
    // A sole replica's lease must outlast a commander failover: the longest election on the slowest clock, plus one heartbeat
    // interval since the last renewal and one until the next request.
    let sole = timing.for_lease_holder(timing.sole_lease());
    let election = timing.for_grantor(timeout * 3 / 2) + timing.heartbeat_interval() * 3;
    require(settings, sole >= election, &drift, || {
        format!(
            "a sole replica's lease of {} would expire during an election, which takes up to {}; reduce clock_drift",
            sole.show(),
            election.show()
        )
    })?;
    require(settings, settings.times.node_expiry >= timing.voter_timeout(), &["node_expiry", "failure_timeout"], || {
        format!(
            "a node can leave the roster only after it has been replaced as a voter: must be at least {}",
            timing.voter_timeout().show()
        )
    })
}

fn check_node(settings: &Settings, explicit: &[&str]) -> Verdict {
    let node = &settings.node;
    let witness = node.role == Role::Witness;
    require(
        settings,
        !(witness && explicit.contains(&"node.weight") && node.weight > 0),
        &["node.role", "node.weight"],
        || "a witness holds no data, so it has no weight; remove node.weight".into(),
    )?;
    require(settings, witness || (1..=10_000).contains(&node.weight), &["node.weight"], || {
        "must be from 1 to 10000; the default is 100".into()
    })?;
    require(
        settings,
        node.workers.is_none_or(|workers| (1..=MAX_WORKERS).contains(&workers)),
        &["node.workers"],
        || format!("must be from 1 to {MAX_WORKERS}, or \"auto\""),
    )?;
    for (key, name) in [("node.name", &node.name), ("node.zone", &node.zone)] {
        require(settings, name.is_empty() || is_name(name), &[key], || {
            format!("must be at most {MAX_NAME_LENGTH} letters and digits, with any of . _ - between them")
        })?;
    }
    let is_host = node.host.len() <= MAX_HOST_BYTES && node.host.chars().all(is_name_letter);
    require(settings, is_host, &["node.host"], || {
        format!("must be at most {MAX_HOST_BYTES} letters and digits, with any of . _ - between them")
    })?;
    let spans = [
        ("node.grace", node.grace),
        ("node.linger", settings.node.linger),
        ("node.return_within", settings.node.return_within),
    ];
    for (key, span) in spans {
        require(settings, span <= Duration::from_secs(3600), &[key], || "must be at most 1h".into())?;
    }
    Ok(())
}

fn check_mesh(settings: &Settings) -> Verdict {
    let ranges = settings.mesh.ranges;
    require(settings, ranges.is_power_of_two() && (16..=SLOTS).contains(&ranges), &["mesh.ranges"], || {
        format!("must be a power of two from 16 to {SLOTS}")
    })?;
    let replication = &settings.replication;
    require(settings, (1..=9).contains(&replication.factor), &["replication.factor"], || "must be from 1 to 9".into())?;
    let copies = ["replication.min_copies", "replication.factor"];
    require(settings, (1..=replication.factor).contains(&replication.min_copies), &copies, || {
        "replication.min_copies must be from 1 to replication.factor".into()
    })?;
    if let GiveUp::After(span) = replication.give_up {
        let least = settings.timing().sole_lease();
        require(settings, span >= least, &["replication.give_up", "failure_timeout"], || {
            format!("a node cannot be given up while its lease may still be valid: must be at least {}", least.show())
        })?;
        require(settings, span < settings.times.node_expiry, &["replication.give_up", "node_expiry"], || {
            "replication.give_up must be shorter than node_expiry".into()
        })?;
    }
    require(settings, (1..=15).contains(&settings.election.voters), &["election.voters"], || {
        "must be from 1 to 15: each additional voter slows down commits, and five tolerate the loss of two".into()
    })
}

fn check_memory(settings: &Settings) -> Verdict {
    let max = settings.memory.max;
    require(settings, max == 0 || max >= MIN_MEMORY, &["memory.max"], || {
        "must be at least 4MiB, or 0 for no limit".into()
    })
}

fn check_clients(settings: &Settings) -> Verdict {
    let client = &settings.client;
    require(settings, client.park <= MAX_PARK, &["client.park"], || "must be at most 60s".into())?;
    require(settings, client.max_clients > 0, &["client.max_clients"], || "must be at least 1".into())?;
    require(settings, client.query_limit >= 64 << 10, &["client.query_limit"], || "must be at least 64KiB".into())?;
    require(settings, client.memory_limit >= 1 << 20, &["client.memory_limit"], || "must be at least 1MiB".into())?;
    require(settings, client.output_limit >= 1 << 20, &["client.output_limit"], || "must be at least 1MiB".into())
}

fn check_groups(settings: &Settings) -> Verdict {
    let most = GroupSettings::MAX_LEARNED;
    require(settings, settings.groups.max_learned <= most, &["groups.max_learned"], || {
        format!("must be at most {most}")
    })
}

fn check_scripts(settings: &Settings) -> Verdict {
    let scripts = settings.scripts;
    let is_measurable = scripts.time_limit.is_none_or(|limit| limit >= Duration::from_millis(1));
    require(settings, is_measurable, &["scripts.time_limit"], || "must be at least 1ms, or 0 for no limit".into())?;
    require(settings, scripts.memory_limit >= ScriptSettings::MIN_MEMORY, &["scripts.memory_limit"], || {
        "must be at least 16MiB".into()
    })
}

fn check_backup(settings: &Settings) -> Verdict {
    settings.backup.fault().map_or(Ok(()), |(key, why)| require(settings, false, &[key], || why))
}

fn check_alerts(settings: &Settings) -> Verdict {
    let url = settings.alerts.webhook.0.to_ascii_lowercase();
    let is_url =
        ["http://", "https://"].iter().any(|scheme| url.strip_prefix(scheme).is_some_and(|rest| !rest.is_empty()));
    require(settings, url.is_empty() || is_url, &["alerts.webhook"], || "expected an http:// or https:// URL".into())
}

const NOT_CONCRETE: &str = "must be one address that others can reach: host or host:port, and not 0.0.0.0";

fn check_ports(settings: &Settings) -> Verdict {
    require(settings, !settings.client.is_off || settings.client.socket.is_some(), &["client.listen"], || {
        "needs client.socket, or no client could connect".into()
    })?;
    let mut doors: Vec<(&str, &str, SocketAddr, &str)> = vec![
        ("client.listen", "client.announce", settings.client.listen, &settings.client.announce),
        ("cluster.listen", "cluster.announce", settings.cluster.listen, &settings.cluster.announce),
        ("console.listen", "console.announce", settings.console.listen, &settings.console.announce),
        ("peer.listen", "peer.announce", settings.peer.listen, &settings.peer.announce),
    ];
    // Settings that were valid before the replica port existed stay so. If its default port is taken, the node runs without it.
    if let ReplicaListen::At(listen) = settings.cluster.replica_listen {
        doors.push(("cluster.replica_listen", "cluster.replica_announce", listen, &settings.cluster.replica_announce));
    }
    let announce = &settings.cluster.replica_announce;
    require(settings, announce.is_empty() || address::is_concrete(announce), &["cluster.replica_announce"], || {
        NOT_CONCRETE.into()
    })?;
    let mut taken: BTreeMap<u16, Vec<(&str, SocketAddr)>> = BTreeMap::new();
    let is_off = |key: &str| match key {
        "client.listen" => settings.client.is_off,
        "cluster.listen" => settings.cluster.is_off,
        _ => false,
    };
    for (listen_key, announce_key, listen, announce) in doors.into_iter().filter(|(key, ..)| !is_off(key)) {
        require(settings, listen.port() != 0, &[listen_key], || {
            "needs a fixed port, because other nodes must know it in advance".into()
        })?;
        require(settings, announce.is_empty() || address::is_concrete(announce), &[announce_key], || {
            NOT_CONCRETE.into()
        })?;
        let others = taken.entry(listen.port()).or_default();
        let clash = others.iter().find(|(_, other)| {
            other.ip() == listen.ip() || other.ip().is_unspecified() || listen.ip().is_unspecified()
        });
        if let Some((other, _)) = clash {
            return require(settings, false, &[other, listen_key], || "two listeners cannot use the same port".into());
        }
        others.push((listen_key, listen));
    }
    Ok(())
}

/// Whether the text is a valid node name. Names are printed in tables, events and `CLIENT` lists.
pub(super) fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().count() <= MAX_NAME_LENGTH && name.chars().all(is_name_letter)
}

fn is_name_letter(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '.' | '_' | '-')
}

fn require(settings: &Settings, holds: bool, names: &[&str], why: impl FnOnce() -> String) -> Verdict {
    if holds {
        return Ok(());
    }
    let shown = |name: &&str| {
        let key = keys().iter().find(|key| key.name == *name).expect("a key of the table");
        format!("{name} = {:?}", (key.show)(settings))
    };
    Err(SettingsError::Inconsistent { keys: names.iter().map(shown).collect::<Vec<_>>().join(", "), why: why() })
}
