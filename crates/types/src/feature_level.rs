//! Feature levels: which commands and formats a mesh may use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of commands, messages and stored formats. Each level includes all lower ones.
///
/// A mesh uses a level only after the commander has committed it, which it does once every node supports it. Level `n`
/// is peer protocol version `n + 2`, so the handshake both reports and enforces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

/// Peer protocol versions 1 and 2 were never released.
const PROTOCOL_OFFSET: u16 = 2;

impl FeatureLevel {
    /// What release 0.1.0 supports.
    pub const BASE: Self = Self(1);

    /// The first level that the Raft log and its snapshots record.
    pub const RECORDED: Self = Self(2);

    /// Lets a removed node rejoin under its name, adds transfer notices between nodes, and allows the PostgreSQL archive to
    /// migrate its schema.
    pub const REJOINING: Self = Self(3);

    /// Adds the data types besides strings, their commands, and the stored formats that hold them.
    pub const DATA_TYPES: Self = Self(4);

    /// Adds transactions, scripts, blocking commands, pub/sub and pinned databases.
    pub const TRANSACTIONS: Self = Self(5);

    /// Adds users and ACL rules, and the stored key with which peers authenticate each other.
    pub const SECURITY: Self = Self(6);

    /// Adds the replicated event history, clock comparison in heartbeats, and the reports of `MESH TOP` and its relatives.
    pub const OBSERVABILITY: Self = Self(7);

    /// Adds key groups, scheduled backups, incidents, and recovery from one replica's archive.
    pub const KEY_GROUPS: Self = Self(9);

    /// Lets several ranges share one log, and such shards split and merge.
    pub const SHARDS: Self = Self(10);

    /// Part of level 10: the dictionary stores `compatibility`.
    pub const COMPATIBILITY: Self = Self::SHARDS;

    /// Part of level 10: an operator's key group may absorb learned ones.
    pub const ABSORBED_GROUPS: Self = Self::SHARDS;

    /// Part of level 10: every Raft command has a type of its own.
    pub const TYPED_MESSAGES: Self = Self::SHARDS;

    /// Part of level 10: search indexes.
    pub const SEARCH: Self = Self::SHARDS;

    /// Part of level 10: overrides of node settings, and the reports of nodes and mirrors.
    pub const OPERATIONS: Self = Self::SHARDS;

    /// Lets the dictionary choose each shard's worker, so that a mesh uses only as many as its load needs.
    pub const ACTIVE_WORKERS: Self = Self(11);

    /// Part of level 11: incidents of flushes and of the problems in status.
    pub const PROBLEM_INCIDENTS: Self = Self::ACTIVE_WORKERS;

    /// Part of level 11: more search indexes.
    pub const EXTENDED_SEARCH: Self = Self::ACTIVE_WORKERS;

    /// Part of level 11: the dictionary records planned stops.
    pub const PLANNED_STOPS: Self = Self::ACTIVE_WORKERS;

    /// Records slow nodes in the dictionary.
    pub const PARTIAL_FAILURES: Self = Self(12);

    /// Part of level 12: an incident for each flush, and a record of what the webhook has posted.
    pub const ALERTS: Self = Self::PARTIAL_FAILURES;

    /// Part of level 12: one value of `memory.compress` for all nodes.
    pub const COMPRESSION: Self = Self::PARTIAL_FAILURES;

    /// Records the nodes' replica ports, and the closing of their ports.
    pub const STEADY_ENDPOINTS: Self = Self(13);

    /// Part of level 13: the report of a follower's progress may say why it has failed.
    pub const FOLLOWER_FAILURES: Self = Self::STEADY_ENDPOINTS;

    /// Part of level 13: an archive has the marks that keep older tools from misreading it.
    pub const MARKED_ARCHIVES: Self = Self::STEADY_ENDPOINTS;

    /// The level of the previous release, which is the lowest at which a mesh serves. A commander
    /// raises an older mesh to it before anything else. So only code that replays a log or opens
    /// stored data asks for a lower one.
    pub const OLDEST_LIVE: Self = Self::STEADY_ENDPOINTS;

    /// Records each node's host in the dictionary, as a failure domain below the zone.
    pub const HOSTS: Self = Self(14);

    /// Part of level 14: a handshake may be refused with `Protected` or `SecretRequired`.
    pub const PROTECTED_PEERS: Self = Self::HOSTS;

    /// Part of level 14: a coordinator applies an intent only once it is durable.
    pub const DURABLE_INTENTS: Self = Self::HOSTS;

    /// Part of level 14: a recovery fetches damaged ranges from other replicas, and records whether it has lost anything.
    pub const RECOVERY_VERDICTS: Self = Self::HOSTS;

    /// Part of level 14: the attempts of blocking commands are numbered, and have no receipts.
    pub const NUMBERED_POPS: Self = Self::HOSTS;

    /// Part of level 14: a heartbeat may report writes that wait, and a drained node's unsettled commands.
    pub const WAITING_REPORTS: Self = Self::HOSTS;

    /// Part of level 14: a split or merge records in which generation each range last restarted.
    pub const OWN_GENERATIONS: Self = Self::HOSTS;

    /// Part of level 14: a node may ask another to pause or disconnect all its clients.
    pub const CLIENT_CONTROL: Self = Self::HOSTS;

    /// Part of level 14: published messages travel with their writes, and are sent again after a failover or on a new connection.
    pub const KEPT_MESSAGES: Self = Self::HOSTS;

    /// Part of level 14: a mirror may have the heads finish their transactions for a cut.
    pub const MIRROR_CUTS: Self = Self::HOSTS;

    /// Part of level 14: the slot map of cluster clients is independent of the heads.
    pub const SLOT_OWNERS: Self = Self::HOSTS;

    /// The highest level that this build supports. Raise it with any change that a build of the current level would
    /// misread.
    pub const HIGHEST: Self = Self::HOSTS;

    /// The peer protocol version of this level.
    pub const fn protocol_version(self) -> u16 {
        self.0.saturating_add(PROTOCOL_OFFSET)
    }

    /// The level of a peer protocol version.
    pub const fn of_protocol_version(version: u16) -> Self {
        Self(version.saturating_sub(PROTOCOL_OFFSET))
    }
}

/// A command that a mesh accepts only from some feature level on.
pub trait GatedCommand {
    /// The command's name in error replies.
    fn name(&self) -> &str;

    /// The level that the mesh must have committed.
    fn level(&self) -> FeatureLevel;
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
