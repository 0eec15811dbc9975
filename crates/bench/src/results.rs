//! The results file that `bench run` writes and `bench report` reads.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::machine::{Cores, Machine};

/// The results of one run. Parts that did not run are empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Results {
    /// Seconds since 1970.
    pub(super) at: u64,
    pub(super) date: String,
    pub(super) commit: String,
    /// Fewer and shorter rounds, smaller tables.
    pub(super) quick: bool,
    pub(super) rounds: usize,
    /// The length of a timed round.
    pub(super) seconds: f64,
    pub(super) machine: Machine,
    pub(super) cores: Cores,
    /// The version of each server that took part.
    pub(super) versions: BTreeMap<String, String>,
    /// Peers that are not installed here.
    pub(super) missing: Vec<String>,
    /// The comparisons of throughput and latency.
    pub(super) cases: Vec<Case>,
    pub(super) idle: Vec<Idle>,
    pub(super) memory: Vec<Memory>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) collections: Vec<CollectionMemory>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) resident: Vec<ResidentCopy>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) compressed: Vec<CompressedMemory>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cache_misses: Option<CacheMisses>,
    pub(super) stalls: Vec<Stall>,
    pub(super) moves: Vec<Move>,
    pub(super) failovers: Vec<Failover>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) large_copies: Vec<LargeCopy>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) recalls: Vec<Recall>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) growth: Vec<Growth>,
    /// Parts that could not be finished, and why.
    pub(super) failures: Vec<String>,
}

impl Results {
    /// The cases of one part.
    pub(super) fn cases_of(&self, part: &str) -> impl Iterator<Item = &Case> {
        self.cases.iter().filter(move |case| case.part == part)
    }
}

/// The median, minimum and maximum of several rounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Spread {
    pub(super) median: f64,
    pub(super) least: f64,
    pub(super) most: f64,
}

impl Spread {
    /// `figures` must not be empty.
    pub(super) fn of(mut figures: Vec<f64>) -> Self {
        figures.sort_by(f64::total_cmp);
        let (last, half) = (figures.len() - 1, figures.len() / 2);
        let median =
            if figures.len().is_multiple_of(2) { (figures[half - 1] + figures[half]) / 2.0 } else { figures[half] };
        Self { median, least: figures[0], most: figures[last] }
    }

    pub(super) fn divided_by(self, divisor: f64) -> Self {
        Self { median: self.median / divisor, least: self.least / divisor, most: self.most / divisor }
    }

    /// `dividend` over each figure.
    pub(super) fn inverse(self, dividend: f64) -> Self {
        Self { median: dividend / self.median, least: dividend / self.most, most: dividend / self.least }
    }
}

/// One load, with each server's results.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Case {
    /// The name of the part, such as "headline".
    pub(super) part: String,
    /// The workload, such as "GET".
    pub(super) what: String,
    pub(super) pipeline: usize,
    pub(super) connections: usize,
    /// Bytes of a value.
    pub(super) value: usize,
    /// Worker threads of keyval, or copies where these are varied.
    pub(super) workers: usize,
    pub(super) peers: BTreeMap<String, Figures>,
    /// keyval's figure over the peer's, round by round.
    pub(super) ratios: BTreeMap<String, Ratios>,
    /// The number of commands in a round, if rounds are not timed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) commands: Option<u32>,
    /// The error reply of each server that does not support the case.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) refused: BTreeMap<String, String>,
}

impl Case {
    /// The name that is printed, and that `--filter` matches.
    pub(super) fn title(&self) -> String {
        let Self { what, pipeline, connections, value, .. } = self;
        let workers = if self.workers > 1 { format!(" workers={}", self.workers) } else { String::new() };
        format!("{what} pipeline={pipeline} connections={connections} value={value}{workers}")
    }
}

/// How many of the nearest neighbours a server has found in a case of the part `search`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Recall {
    pub(super) what: String,
    pub(super) peer: String,
    pub(super) share: f64,
}

/// One server's results under a load.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Figures {
    /// The CPU time of the server's processes per command.
    pub(super) cpu_ns: Spread,
    /// Commands a second.
    pub(super) rate: Spread,
    /// Microseconds, from the write of a batch to each of its replies.
    pub(super) p50_us: Spread,
    pub(super) p99_us: Spread,
    pub(super) p999_us: Spread,
    /// The servers' CPU use, as a fraction of one core.
    pub(super) busy: Spread,
    /// The CPU time of the load generator per command.
    pub(super) client_ns: Spread,
    /// Commands that got an error reply, in all rounds. Only cross-range loads go on after one.
    #[serde(default)]
    pub(super) errors: u64,
    /// The servers' user-space instructions per command, if they were counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) instructions: Option<Spread>,
}

/// keyval's figure over a peer's.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ratios {
    pub(super) cpu: Spread,
    pub(super) rate: Spread,
    pub(super) p50: Spread,
    pub(super) p99: Spread,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) instructions: Option<Spread>,
}

/// The cost of idle connections beside active ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Idle {
    pub(super) peer: String,
    pub(super) connections: usize,
    /// The resident memory per idle connection.
    pub(super) bytes_each: f64,
    /// The GETs per second of 50 connections, without and with the idle ones.
    pub(super) rate_without: f64,
    pub(super) rate_with: f64,
    /// The server's time for one command, nanoseconds.
    pub(super) cpu_ns_without: f64,
    pub(super) cpu_ns_with: f64,
    /// CPU time with the idle connections over that without, round by round. None in runs whose rounds did not alternate.
    pub(super) cpu_ratio: Option<Spread>,
}

/// Memory at one moment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Memory {
    pub(super) peer: String,
    /// The stage of the benchmark, such as "filled".
    pub(super) moment: String,
    pub(super) keys: u64,
    /// Bytes of a value; a key has 16.
    pub(super) value: usize,
    pub(super) expiry: bool,
    /// Resident memory beyond that of the empty server, less keys and values, for each key.
    pub(super) overhead: f64,
    /// Resident memory beyond that of the empty server.
    pub(super) bytes: u64,
}

/// The memory of one large collection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CollectionMemory {
    pub(super) peer: String,
    /// The collection, such as "list, 16-byte elements".
    pub(super) what: String,
    pub(super) elements: u32,
    /// Resident memory beyond that of the empty server.
    pub(super) bytes: u64,
}

/// The resident memory of an idle process that holds one copy of the data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ResidentCopy {
    pub(super) peer: String,
    /// What was last done to the keys.
    pub(super) moment: String,
    /// The number of keys that were written.
    pub(super) keys: u32,
    pub(super) bytes: u64,
}

/// The resident memory of an idle mesh that compresses, and of one Valkey with the same data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CompressedMemory {
    pub(super) what: String,
    pub(super) count: u32,
    /// The two nodes that hold a copy, together.
    pub(super) copies_bytes: u64,
    /// The third node.
    pub(super) spare_bytes: u64,
    pub(super) valkey_bytes: Option<u64>,
}

/// The part of the reads that a full cache has missed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct CacheMisses {
    pub(super) keyval: f64,
    pub(super) valkey: Option<f64>,
}

/// The latency of GETs while the keyspace grows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stall {
    pub(super) peer: String,
    pub(super) keys: u64,
    /// Writes a second meanwhile.
    pub(super) rate: f64,
    pub(super) asked: u64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    pub(super) longest_us: f64,
    /// The longest write stall that occurred at the same key count in this and every earlier round. Stalls caused by growth recur,
    /// and noise does not. None in the first round.
    pub(super) recurring_us: Option<f64>,
    /// The recurring stall for each thousand keys, in nanoseconds.
    #[serde(skip)]
    pub(super) recurring: Vec<u64>,
}

/// One server's results for a command that copies a large value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LargeCopy {
    /// The command, such as "COPY within a range".
    pub(super) what: String,
    pub(super) peer: String,
    pub(super) elements: u32,
    /// From the command to its reply.
    pub(super) seconds: Spread,
    /// The longest wait of a client that writes other keys meanwhile.
    pub(super) longest_wait_ms: Spread,
    /// The error replies to that client, in all rounds.
    pub(super) errors: u64,
}

/// The measurement of one drone joining.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Move {
    pub(super) budget: String,
    /// The data in the mesh, in values of 1 KiB.
    pub(super) held_mb: f64,
    /// The data sent to the joiner and between the other nodes.
    pub(super) moved_mb: f64,
    pub(super) seconds: f64,
    pub(super) rate_mb_s: f64,
    /// The rates of a plain TCP copy and of Redis Cluster in the same round. Only for unthrottled moves.
    pub(super) bare_mb_s: Option<f64>,
    pub(super) redis_mb_s: Option<f64>,
    /// The p99 of GET during the move, and before it.
    pub(super) p99_us: f64,
    pub(super) p99_before_us: f64,
}

/// One server at one size. The times are the CPU of all its processes for one command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Growth {
    pub(super) peer: String,
    pub(super) nodes: u16,
    pub(super) chains: usize,
    pub(super) set_ns: f64,
    /// The part of that which the busiest process takes.
    pub(super) busiest_set_ns: f64,
    pub(super) pipelined_set_ns: f64,
    /// The part of a core that an idle node takes.
    pub(super) idle_share: f64,
    /// For a single client on a client port. None for Valkey.
    pub(super) get_ns: Option<f64>,
    pub(super) info_ns: Option<f64>,
}

/// One failure of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Failover {
    /// The longest time in which no write of one key was acknowledged.
    pub(super) gap_s: f64,
    /// From the failure until the mesh had settled with the node back, including its downtime.
    pub(super) well_after_s: f64,
    #[serde(default)]
    pub(super) fault: Fault,
    /// Absent in results of release 0.1.0.
    pub(super) role: Option<Role>,
}

/// How a node fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Fault {
    /// SIGKILL, which closes its connections.
    #[default]
    Kill,
    /// SIGSTOP, which leaves them open.
    Freeze,
}

/// Which node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Commander,
    Drone,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_count_is_the_mean_of_the_middle_two() {
        assert_eq!(Spread::of(vec![3.0, 1.0, 2.0]), Spread { median: 2.0, least: 1.0, most: 3.0 });
        assert_eq!(Spread::of(vec![4.0, 1.0, 2.0, 3.0]).median, 2.5);
    }
}
