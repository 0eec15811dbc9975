//! The figures of one node from which another builds `INFO` for the whole mesh.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Asks a node for its [`NodeFigures`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetFigures {
    /// Whether the statistics of each command are wanted.
    pub with_commands: bool,
    /// Whether the node first restarts its counters, for `CONFIG RESETSTAT`.
    pub resets: bool,
}

/// What a node has counted since its last `CONFIG RESETSTAT`, and its gauges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFigures {
    /// The plain numbers by name, so that a newer node may add some. A missing one is zero.
    pub numbers: BTreeMap<String, u64>,
    /// Error replies, by their code.
    pub errors: BTreeMap<String, u64>,
    /// Denied logins and commands, by their reason.
    pub denials: BTreeMap<String, u64>,
    /// By the name of the command.
    pub commands: BTreeMap<String, CommandFigures>,
}

/// The statistics of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandFigures {
    /// The calls that ran, including the failed ones.
    pub calls: u64,
    /// Their total time in nanoseconds.
    pub total_ns: u64,
    /// The calls that were refused before they ran.
    pub rejected: u64,
    /// The calls that ran and replied with an error.
    pub failed: u64,
    /// The upper bound in microseconds and the count of each latency bucket that is not empty.
    pub latencies: Vec<(u64, u64)>,
}
