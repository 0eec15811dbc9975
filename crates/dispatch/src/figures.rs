//! The figures that `INFO` reports, and how those of several nodes become those of one server.
//!
//! - Counters and clients are added up. A counter keeps what a node has counted before it failed.
//! - A client is refused when its own node is full, so `connected_clients` is the same part of
//!   `maxclients` as on the fullest node.
//! - Memory is that of one copy of the data. A write is refused when any node that stores its key is
//!   full, so `used_memory` is the same part of `maxmemory` as on the fullest node.
//! - The rest, and the fields that only keyval has, stay those of the asked node.

use std::collections::BTreeMap;

use keyval_control::data_size::DataSize;
use keyval_dictionary::Dictionary;
use keyval_messages::node::figures::{CommandFigures, NodeFigures};
use keyval_messages::pubsub::Topic;
use keyval_types::NodeId;

use crate::measurements::{CommandStats, Histogram};
use crate::view::NodeStats;

/// The reasons of `ACL LOG`.
const DENIALS: [&str; 5] = ["auth", "command", "key", "channel", "database"];

/// The gauges of the `Clients` section that [`NodeStats`] does not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientTotals {
    /// Clients that watch a key.
    pub watching: usize,
    /// Clients in a blocking command that has a timeout.
    pub with_timeout: usize,
    /// The distinct keys that clients wait for.
    pub blocking_keys: usize,
    /// Those of `blocking_keys` whose deletion ends a wait.
    pub needed_keys: usize,
}

/// What the sections of `INFO` are written from.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// Most counters and gauges.
    pub facts: NodeStats,
    /// Further gauges of the clients.
    pub totals: ClientTotals,
    /// None leaves out the fields about compression.
    pub size: Option<DataSize>,
    /// The memory limit in effect, in bytes. Zero is no limit.
    pub max_memory: u64,
    /// Fields of hashes that were deleted because they expired.
    pub expired_fields: u64,
}

/// How a number of the mesh follows from those of its nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// The sum over the nodes that are up.
    Sum,
    /// The sum over all nodes that have been asked, in all their lives.
    Counter,
    Max,
    /// It follows from other numbers.
    Derived,
    /// That of the fullest node, scaled to one copy of the data.
    Memory,
}

/// A number in [`Figures`], with the name under which it travels.
struct Number {
    name: &'static str,
    rule: Rule,
    get: fn(&Figures) -> u64,
    set: fn(&mut Figures, u64),
}

macro_rules! numbers {
    ($($rule:ident $name:literal: |$figures:ident| $place:expr;)*) => {
        #[allow(clippy::unnecessary_cast)]
        const NUMBERS: &[Number] = &[$(Number {
            name: $name,
            rule: Rule::$rule,
            get: |$figures| $place as u64,
            set: |$figures, number| $place = number as _,
        }),*];
    };
}

numbers! {
    Memory "used": |it| it.facts.used_bytes;
    Memory "limit": |it| it.max_memory;
    Memory "held": |it| it.facts.held_bytes;
    Memory "dataset": |it| it.facts.dataset_bytes;
    Memory "peak": |it| it.facts.peak_bytes;
    Memory "rss": |it| it.facts.rss_bytes;
    Memory "allocated": |it| it.facts.allocated_bytes;
    Memory "fragmented": |it| it.facts.fragmented_bytes;
    Memory "system": |it| it.facts.system_bytes;
    Sum "client_bytes": |it| it.facts.client_bytes;
    Sum "clients": |it| it.facts.clients;
    Derived "max_clients": |it| it.facts.max_clients;
    Sum "blocked": |it| it.facts.blocked_clients;
    Sum "watching": |it| it.totals.watching;
    Sum "with_timeout": |it| it.totals.with_timeout;
    Sum "blocking_keys": |it| it.totals.blocking_keys;
    Sum "needed_keys": |it| it.totals.needed_keys;
    Sum "trackers": |it| it.facts.pubsub.trackers;
    Sum "subscribers": |it| it.facts.pubsub.subscribers;
    Sum "tracked_keys": |it| it.facts.pubsub.tracked_keys;
    Sum "tracked_items": |it| it.facts.pubsub.tracked_items;
    Sum "channels": |it| it.facts.pubsub.names[Topic::Channel as usize];
    Sum "patterns": |it| it.facts.pubsub.names[Topic::Pattern as usize];
    Sum "shard_channels": |it| it.facts.pubsub.names[Topic::ShardChannel as usize];
    Sum "prefixes": |it| it.facts.pubsub.names[Topic::Prefix as usize];
    Counter "connections": |it| it.facts.connections;
    Counter "refused": |it| it.facts.connections_refused;
    Counter "commands": |it| it.facts.commands;
    Sum "command_rate": |it| it.facts.commands_per_second;
    Counter "bytes_in": |it| it.facts.bytes_in;
    Counter "bytes_out": |it| it.facts.bytes_out;
    Sum "rate_in": |it| it.facts.bytes_in_per_second;
    Sum "rate_out": |it| it.facts.bytes_out_per_second;
    Counter "expired": |it| it.facts.expired;
    Counter "expired_fields": |it| it.expired_fields;
    Counter "evicted": |it| it.facts.evicted;
    Counter "clients_evicted": |it| it.facts.clients_evicted;
    Counter "push_overflows": |it| it.facts.push_overflows;
    Counter "hits": |it| it.facts.hits;
    Counter "misses": |it| it.facts.misses;
    Max "unarchived": |it| it.facts.unarchived_changes;
}

fn number(peer: &NodeFigures, name: &str) -> u64 {
    peer.numbers.get(name).copied().unwrap_or(0)
}

/// The counters that are no [`Number`].
const CPU_COUNTERS: [&str; 2] = ["user_us", "system_us"];

/// What a node knows of the others.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    /// The last answer of each, with the statistics of commands from the last that had them.
    last: BTreeMap<NodeId, NodeFigures>,
    up: Vec<NodeId>,
    /// By how much their counters have risen from answer to answer.
    gained: NodeFigures,
}

impl Peers {
    /// Takes a node's answer.
    pub fn record(&mut self, node: NodeId, mut new: NodeFigures) {
        let mut old = self.last.remove(&node).unwrap_or_default();
        let gained = &mut self.gained;
        let counters = NUMBERS.iter().filter(|entry| entry.rule == Rule::Counter).map(|entry| entry.name);
        for name in counters.chain(CPU_COUNTERS) {
            add(gained.numbers.entry(name.into()).or_default(), gain(number(&old, name), number(&new, name)));
        }
        add_gains(&mut gained.errors, &old.errors, &new.errors);
        add_gains(&mut gained.denials, &old.denials, &new.denials);
        for (name, command) in &new.commands {
            let before = old.commands.remove(name).unwrap_or_default();
            add_command_gains(gained.commands.entry(name.clone()).or_default(), &before, command);
        }
        new.commands.append(&mut old.commands);
        self.last.insert(node, new);
    }

    /// Only these nodes count in the gauges.
    pub fn set_up(&mut self, up: Vec<NodeId>, dictionary: &Dictionary) {
        self.last.retain(|node, _| dictionary.roster.contains_key(node));
        self.up = up;
    }

    /// Starts the counters from zero, as the nodes that are up are about to.
    pub fn reset(&mut self) {
        self.gained = NodeFigures::default();
        self.last.retain(|node, _| !self.up.contains(node));
    }
}

/// A counter that has fallen has started from zero, because its node has restarted.
fn gain(old: u64, new: u64) -> u64 {
    new.checked_sub(old).unwrap_or(new)
}

fn add_gains<K: Clone + Ord>(sums: &mut BTreeMap<K, u64>, old: &BTreeMap<K, u64>, new: &BTreeMap<K, u64>) {
    for (key, count) in new {
        add(sums.entry(key.clone()).or_default(), gain(old.get(key).copied().unwrap_or(0), *count));
    }
}

fn add_command_gains(sum: &mut CommandFigures, old: &CommandFigures, new: &CommandFigures) {
    add(&mut sum.calls, gain(old.calls, new.calls));
    add(&mut sum.total_ns, gain(old.total_ns, new.total_ns));
    add(&mut sum.rejected, gain(old.rejected, new.rejected));
    add(&mut sum.failed, gain(old.failed, new.failed));
    let buckets = |command: &CommandFigures| command.latencies.iter().copied().collect::<BTreeMap<_, _>>();
    let mut latencies = buckets(sum);
    add_gains(&mut latencies, &buckets(old), &buckets(new));
    sum.latencies = latencies.into_iter().collect();
}

impl Figures {
    /// The form in which other nodes get the figures.
    pub fn to_message(&self) -> NodeFigures {
        let facts = &self.facts;
        let converted = [
            ("archive_failing", facts.archive_failing.into()),
            ("user_us", (facts.cpu_user_s * 1e6) as u64),
            ("system_us", (facts.cpu_system_s * 1e6) as u64),
        ];
        let numbers = NUMBERS.iter().map(|number| (number.name, (number.get)(self))).chain(converted);
        let command = |stats: &CommandStats| CommandFigures {
            calls: stats.calls,
            total_ns: stats.total_ns,
            rejected: stats.rejected,
            failed: stats.failed,
            latencies: stats.histogram.buckets().collect(),
        };
        NodeFigures {
            numbers: numbers.filter(|(_, value)| *value > 0).map(|(name, value)| (name.into(), value)).collect(),
            errors: facts.errors.clone(),
            denials: facts.acl_denials.iter().map(|(reason, count)| ((*reason).into(), *count)).collect(),
            commands: facts.command_stats.iter().map(|(name, stats)| ((*name).into(), command(stats))).collect(),
        }
    }

    /// Makes these figures of one node those of its mesh. `table_name` finds a command's name in the table.
    pub fn add_peers(
        &mut self,
        peers: &Peers,
        dictionary: &Dictionary,
        table_name: impl Fn(&str) -> Option<&'static str>,
    ) {
        let up = peers.up.iter().filter_map(|node| peers.last.get(node));
        let gained = &peers.gained;
        let own_clients = (self.facts.clients, self.facts.max_clients);
        self.merge_memory(up.clone(), dictionary);
        for entry in NUMBERS {
            let own = (entry.get)(self);
            let others = up.clone().map(|peer| number(peer, entry.name));
            match entry.rule {
                Rule::Sum => (entry.set)(self, others.fold(own, u64::saturating_add)),
                Rule::Counter => (entry.set)(self, own.saturating_add(number(gained, entry.name))),
                Rule::Max => (entry.set)(self, others.fold(own, u64::max)),
                Rule::Derived | Rule::Memory => {}
            }
        }

        let facts = &mut self.facts;
        let clients =
            up.clone().map(|peer| (number(peer, "clients"), number(peer, "max_clients"))).chain([own_clients]);
        let limits = clients.filter_map(|(count, limit)| limit.saturating_mul(facts.clients).checked_div(count));
        facts.max_clients = limits.min().unwrap_or(facts.max_clients);
        facts.archive_failing |= up.clone().any(|peer| number(peer, "archive_failing") > 0);
        facts.cpu_user_s += number(gained, "user_us") as f64 / 1e6;
        facts.cpu_system_s += number(gained, "system_us") as f64 / 1e6;
        for (code, count) in &gained.errors {
            add(facts.errors.entry(code.clone()).or_default(), *count);
        }
        for reason in DENIALS {
            add(facts.acl_denials.entry(reason).or_default(), gained.denials.get(reason).copied().unwrap_or(0));
        }
        for (name, command) in &gained.commands {
            if let Some(name) = table_name(name) {
                add_command(facts.command_stats.entry(name).or_default(), command);
            }
        }
    }

    fn merge_memory<'a>(&mut self, peers: impl Iterator<Item = &'a NodeFigures> + Clone, dictionary: &Dictionary) {
        // Among nodes without a limit, the largest counts as the fullest.
        let fullness = |used: u64, limit: u64| ((u128::from(used) << 20).checked_div(limit.into()).unwrap_or(0), used);
        let of_peer = |peer: &NodeFigures| fullness(number(peer, "used"), number(peer, "limit"));
        let total = peers.clone().map(|peer| number(peer, "used")).fold(self.facts.used_bytes, u64::saturating_add);
        let own = fullness(self.facts.used_bytes, self.max_memory);
        let fullest = peers.max_by_key(|peer| of_peer(peer)).filter(|peer| of_peer(peer) > own);
        let fullest_used = fullest.map_or(self.facts.used_bytes, |peer| number(peer, "used"));
        let scale = if dictionary.is_packed() {
            1.0
        } else {
            let copies = usize::from(dictionary.settings.factor).clamp(1, dictionary.drones().count().max(1));
            (total as f64 / copies as f64 / fullest_used.max(1) as f64).max(1.0)
        };
        for entry in NUMBERS.iter().filter(|entry| entry.rule == Rule::Memory) {
            let bytes = fullest.map_or_else(|| (entry.get)(self), |peer| number(peer, entry.name));
            (entry.set)(self, if scale > 1.0 { (bytes as f64 * scale) as u64 } else { bytes });
        }
    }
}

fn add(sum: &mut u64, count: u64) {
    *sum = sum.saturating_add(count);
}

fn add_command(stats: &mut CommandStats, command: &CommandFigures) {
    add(&mut stats.calls, command.calls);
    add(&mut stats.total_ns, command.total_ns);
    add(&mut stats.rejected, command.rejected);
    add(&mut stats.failed, command.failed);
    for (bound_us, count) in &command.latencies {
        add(&mut stats.histogram.0[Histogram::bucket(bound_us.saturating_mul(1000))], *count);
    }
}
