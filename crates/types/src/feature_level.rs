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

    /// Lets nodes forward client commands to each other in batches.
    pub const BATCHED_FORWARDING: Self = Self(8);

    /// Adds cross-range transactions, with their requests and stored records. It arrived together with the level above.
    pub const CROSS_RANGE: Self = Self::BATCHED_FORWARDING;

    /// Lets a range recover from the archive of a restarted replica while another replica stays silent.
    pub const UNATTENDED_RECOVERY: Self = Self(9);

    /// Lets cross-range transactions run steps ahead, commit in groups, stage large values, and read without locks. It arrived
    /// together with the level above.
    pub const LARGE_TRANSACTIONS: Self = Self::UNATTENDED_RECOVERY;

    /// Lets nodes number their writes and replicate the replies, so that a lost write can be sent again. It also lets a node wait
    /// until published messages have arrived. It arrived together with the levels above.
    pub const EXACTLY_ONCE: Self = Self::UNATTENDED_RECOVERY;

    /// Adds the string and stream commands and options of Redis 8, with released entries, the time index and idempotent producers in
    /// stored streams. It arrived together with the levels above.
    #[doc(hidden)]
    pub const REDIS_8: Self = Self::UNATTENDED_RECOVERY;

    /// Adds key groups, and moves database 0 between its pinned and its sharded ranges. It arrived together with the levels above.
    pub const KEY_GROUPS: Self = Self::UNATTENDED_RECOVERY;

    /// Lets a node list, kill and unblock the clients of the others. It arrived together with the levels above.
    #[doc(hidden)]
    pub const MESH_CLIENTS: Self = Self::UNATTENDED_RECOVERY;

    /// Stores the release whose defaults a mesh keeps, and lets it be raised.
    #[doc(hidden)]
    pub const COMPATIBILITY: Self = Self(10);

    /// Lets an operator's key group absorb learned ones. It arrived together with the level above.
    #[doc(hidden)]
    pub const ABSORBED_GROUPS: Self = Self::COMPATIBILITY;

    /// Gives every message between nodes and every Raft command a type of its own. It arrived together with the levels above.
    #[doc(hidden)]
    pub const TYPED_MESSAGES: Self = Self::COMPATIBILITY;

    /// Lets several ranges share one log, and such shards split and merge. It arrived together with the levels above.
    #[doc(hidden)]
    pub const SHARDS: Self = Self::COMPATIBILITY;

    /// Lets a cross-range transaction commit in one round, and a coordinator send each shard its requests in batches. It arrived
    /// together with the levels above.
    #[doc(hidden)]
    pub const PARALLEL_COMMIT: Self = Self::COMPATIBILITY;

    /// Lets each worker of a node have its own data connection to each peer. It arrived together with the levels above.
    #[doc(hidden)]
    pub const WORKER_LINKS: Self = Self::COMPATIBILITY;

    /// Lets a coordinator take the place of its first blocked client in a head's line. It arrived together with the levels above.
    #[doc(hidden)]
    pub const ORDERED_WAITERS: Self = Self::COMPATIBILITY;

    /// Lets a transaction count a range's keys without locking them. It arrived together with the levels above.
    #[doc(hidden)]
    pub const UNLOCKED_COUNTS: Self = Self::COMPATIBILITY;

    /// Lets a source serve reads of the keys that have yet to move. It arrived together with the levels above.
    #[doc(hidden)]
    pub const READS_AT_SOURCES: Self = Self::COMPATIBILITY;

    /// Adds search indexes. It arrived together with the levels above.
    #[doc(hidden)]
    pub const SEARCH: Self = Self::COMPATIBILITY;

    /// Adds the shards' logs for continuous backups, overrides of node settings, and the reports of
    /// nodes and mirrors. It arrived together with the levels above.
    #[doc(hidden)]
    pub const OPERATIONS: Self = Self::COMPATIBILITY;

    /// Lets the dictionary choose each shard's worker, so that a mesh uses only as many as its load needs.
    #[doc(hidden)]
    pub const ACTIVE_WORKERS: Self = Self(11);

    /// Makes incidents of flushes and of the problems in status. It arrived together with the level above.
    #[doc(hidden)]
    pub const PROBLEM_INCIDENTS: Self = Self::ACTIVE_WORKERS;

    /// The level of the previous release, which is the lowest at which a mesh serves. A commander
    /// raises an older mesh to it before anything else.
    #[doc(hidden)]
    pub const OLDEST_LIVE: Self = Self(12);

    /// Adds the parameter `redis-version` and the compatibility 0.5. It arrived together with the levels above.
    #[doc(hidden)]
    pub const REDIS_VERSION: Self = Self::ACTIVE_WORKERS;

    /// Adds `FT.TAGVALS`, and allows more search indexes. It arrived together with the levels above.
    #[doc(hidden)]
    pub const EXTENDED_SEARCH: Self = Self::ACTIVE_WORKERS;

    /// Lets a node ask where its peers connect from. It arrived together with the levels above.
    #[doc(hidden)]
    pub const PEER_ORIGINS: Self = Self::ACTIVE_WORKERS;

    /// Records planned stops in the dictionary. It arrived together with the levels above.
    #[doc(hidden)]
    pub const PLANNED_STOPS: Self = Self::ACTIVE_WORKERS;

    /// Stores one intent for each shard, and lets scripts run on fetched keys. It arrived together with the levels above.
    #[doc(hidden)]
    pub const SHARD_INTENTS: Self = Self::ACTIVE_WORKERS;

    /// Lets nodes report how well work gets through to their peers, and records slow nodes in the dictionary.
    #[doc(hidden)]
    pub const PARTIAL_FAILURES: Self = Self(12);

    /// Makes an incident of each flush, and records what the webhook has posted. It arrived together with the level above.
    #[doc(hidden)]
    pub const ALERTS: Self = Self::PARTIAL_FAILURES;

    /// Keeps a small hash packed when its fields expire, and replicates a change of a field's expiry
    /// as its command. It arrived together with the levels above.
    #[doc(hidden)]
    pub const PACKED_EXPIRIES: Self = Self::PARTIAL_FAILURES;

    /// Drops a large collection with one record, and replicates its copy as the command. It arrived
    /// together with the levels above.
    #[doc(hidden)]
    pub const WHOLE_COLLECTIONS: Self = Self::PARTIAL_FAILURES;

    /// Lets one request for all keys cover consecutive ranges of a shard. It arrived together with
    /// the levels above.
    #[doc(hidden)]
    pub const RANGE_RUNS: Self = Self::PARTIAL_FAILURES;

    /// Lets a coordinator count the hits of a read across shards. It arrived together with the levels above.
    #[doc(hidden)]
    pub const SNAPSHOT_LOOKUPS: Self = Self::PARTIAL_FAILURES;

    /// Allows search indexes with `LANGUAGE chinese`. It arrived together with the levels above.
    #[doc(hidden)]
    pub const CHINESE_INDEXES: Self = Self::PARTIAL_FAILURES;

    /// Allows one value of `memory.compress` for all nodes. It arrived together with the levels above.
    #[doc(hidden)]
    pub const COMPRESSION: Self = Self::PARTIAL_FAILURES;

    /// Part of level 13: the report of a follower's progress may say why it has failed.
    #[doc(hidden)]
    pub const FOLLOWER_FAILURES: Self = Self::SLOW_DISKS;

    /// Part of level 13: an archive has the marks that keep older tools from misreading it.
    #[doc(hidden)]
    pub const MARKED_ARCHIVES: Self = Self::SLOW_DISKS;

    /// Part of level 13: a request on all keys may cover ranges of a shard that are not consecutive.
    #[doc(hidden)]
    pub const SHARD_RUNS: Self = Self::SLOW_DISKS;

    /// Part of level 13: the nodes of a large mesh ask each other to watch the links that are in use.
    #[doc(hidden)]
    pub const WATCHED_LINKS: Self = Self::SLOW_DISKS;

    /// Part of level 13: replicas keep the reply to a pop until its sender gives up, so any node may send one.
    #[doc(hidden)]
    pub const FORWARDED_POPS: Self = Self::SLOW_DISKS;

    /// Part of level 13: a coordinator may ask for a small collection whole, with its names in one string.
    #[doc(hidden)]
    pub const WHOLE_OPERANDS: Self = Self::SLOW_DISKS;

    /// Part of level 13: a prepare is numbered, and a head answers one in doubt from the reply log without running it.
    #[doc(hidden)]
    pub const RECALLED_PREPARES: Self = Self::SLOW_DISKS;

    /// Lets nodes report their replica ports and the closing of their ports, and ask each other for the figures of `INFO`.
    #[doc(hidden)]
    pub const STEADY_ENDPOINTS: Self = Self::SLOW_DISKS;

    /// Part of level 13: nodes ask each other for the prefixes of their keys and the traffic of their clients.
    #[doc(hidden)]
    pub const USAGE_REPORTS: Self = Self::SLOW_DISKS;

    /// Lets nodes report how long their disks take to sync, and lets a full copy bypass a slow replica.
    #[doc(hidden)]
    pub const SLOW_DISKS: Self = Self(13);

    /// Part of level 14: a handshake may be refused with `Protected` or `SecretRequired`.
    pub const PROTECTED_PEERS: Self = Self::HOSTS;

    /// Records each node's host in the dictionary, as a failure domain below the zone.
    pub const HOSTS: Self = Self(14);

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
