//! Plain data that crosses a boundary: between nodes, between actors, or to and from the disk.

/// What each node reports about its traffic.
pub mod activity {
    pub use keyval_messages::activity::{
        Activity, HotKey, KeyName, KeyReport, LargeKey, LatencyBucket, NodeReport, RangeActivity, Reports, SlowCommand,
        escape,
    };
}

/// The records that a node writes to its archive, and the archive's metadata about each range.
pub mod archive {
    pub use keyval_messages::archive::{Archived, ArchivedCopy, Record};
}

/// Replication of one range between the members of its chain.
pub mod chain {
    pub use keyval_messages::chain::{
        COPIED, ChainFrame, ChainMessage, Change, ChangeRef, Contents, Counted, DataRef, IntervalDigest,
        MAX_COPIED_BYTES, Recipe, RecordKind, ReplicaDigest, ReplicatedCommand, Value, Write,
    };
}

/// Packs many changes into byte buffers, so that a small change needs no allocation of its own.
pub mod changes {
    pub use keyval_messages::changes::{
        ChangeSegment, Changes, LARGE, LARGE_CHANGE_BYTES, Reader, Text, max_encoded_len, most_bytes, prefix_within,
        put_change, put_number, read_all, whole_within,
    };
}

/// Client requests and replies, independent of the port that they use, and the messages that
/// forward them between nodes.
pub mod client {
    pub use keyval_messages::client::{
        CommandArgs, CommandArgsVec, NotApplied, Outcome, RelayMessage, Reply, Request, WordList, Words,
    };
}

/// The parameters that `CONFIG SET` changes for the whole mesh.
pub mod config {
    pub use keyval_messages::config::{ConfigChange, RuntimeConfig};
}

/// The identifiers of cross-range transactions, and the records that heads store for them.
#[doc(hidden)]
pub mod cross_range {
    pub use keyval_messages::cross_range::{
        AttemptId, Decision, Ending, Intent, LockSet, LockToken, Overdue, ParticipantReply, ParticipantRequest,
        REQUEST_NAME, Report, Step, StepResult,
    };
}

/// Raft's messages, log entries and durable state.
pub mod election {
    pub use keyval_messages::election::{
        ElectionMessage, Entry, HardState, JournalWrite, Membership, MembershipChange, MessageKind, Payload, Recovered,
        Save, Seats, SeatsChange, Snapshot,
    };
}

/// Events: what happened to the mesh and why.
pub mod events {
    pub use keyval_messages::events::{Event, EventKind, Observation, Observations};
}

/// The requests and replies of `MESH FOLLOW`, with which a client such as a backup copies a range
/// without joining its chain.
pub mod follow {
    pub use keyval_messages::follow::{
        FollowPosition, FollowReply, Followed, HeadPosition, Headed, Place, follow_command, question,
    };
}

/// Batches of client commands that a node forwards as the client sent them, and the replies as the
/// client receives them.
#[doc(hidden)]
pub mod forwarding {
    pub use keyval_messages::forwarding::{
        BatchMessage, BatchReplies, CommandBatch, MAX_BATCH_COMMANDS, MemoryMessage, ReplyInfo,
    };
}

/// Heartbeats, lease grants, probes and failure reports.
pub mod heartbeat {
    pub use keyval_messages::heartbeat::{
        ARCHIVE_FAILED, AskId, Beacon, FailureReason, Full, FullNodes, Grant, HeartbeatMessage, HeartbeatPayload,
        LeaseRequestId, Levels, MemoryLevels, Progress, Silence,
    };
}

/// The messages with which a new node asks to join a mesh.
pub mod joining {
    pub use keyval_messages::joining::{JoinAnswer, JoinMessage};
}

/// Messages between nodes that serve operators only.
pub mod monitoring {
    pub use keyval_messages::monitoring::{MonitoringMessage, ReportRequest};
}

/// Administrative orders, which any node accepts and forwards to the commander.
pub mod orders {
    pub use keyval_messages::orders::Order;
}

/// The records of the dictionary, the Raft commands that change them, and the messages about them
/// between nodes and the commander.
pub mod ownership {
    pub use keyval_messages::ownership::{
        Addresses, Applied, Candidate, Cause, Chain, Command, Former, FormerReplica, Franchise, GiveUp, Holder,
        HolderState, Member, MemberState, MeshSettings, NodeDescriptor, OnTotalLoss, Order, OwnershipMessage, Part,
        Pause, PlacementOverrides, Replica, ReplicaState, ReplicationMode, Role, SetChain, Standing, VoterPreference,
    };
}

/// The peer protocol: the handshake, and the envelope for all messages after it.
pub mod peer {
    pub use keyval_messages::peer::{
        Answer, Credentials, Greeting, HandshakeReply, Lane, MAGIC, PROTOCOL, PeerKey, PeerMessage, PeerRefusal, Proof,
    };
}

/// A bump allocator for short-lived byte buffers.
pub mod pool {
    pub use keyval_messages::pool::Pool;
}

/// Pub/sub and cache invalidation between nodes.
pub mod pubsub {
    pub use keyval_messages::pubsub::{Announcement, Interest, PubSubMessage, Publication, Topic};
}

/// The encoding of a range's reply log, in memory and on its way down a chain (guard G28 in
/// docs/internals/protocol.md).
#[doc(hidden)]
pub mod replies {
    pub use keyval_messages::replies::{ReplyEntry, StoredReply, entries, mark_for_tail};
}

/// The scripts and function libraries of a mesh, and the changes to them.
pub mod scripts {
    pub use keyval_messages::scripts::{Function, Library, RestorePolicy, Script, ScriptChange, ScriptFlags, Scripts};
}

/// The parameters of the command logs and of latency tracking.
#[doc(hidden)]
pub mod statistics {
    pub use keyval_messages::statistics::{Config, LogLimits, Percentiles};
}

/// The replies of the `MESH` commands, which `keyval ctl` reads as JSON in a bulk string.
pub mod status {
    pub use keyval_messages::status::{
        ArchiveCheck, ArchiveChecked, ArchiveDamage, Commander, Compared, ComparisonResult, EventStatus, Explanation,
        FeatureLevelStatus, Head, HolderCompared, HolderStatus, Location, Map, NodeCounts, NodeName, NodeStatus, Nodes,
        OrderDone, PinnedDatabase, Problem, RangeCompared, RangeComparison, RangeCounts, ReplicaComparison,
        ReplicaStatus, Run, Status, TlsStatus, Verification, WatchReply, Watched,
    };
}

/// Work that one node asks of others on behalf of a client.
pub mod tasks {
    pub use keyval_messages::tasks::Task;
}

/// A compact encoding for consecutive writes of a range, as sent down a chain.
pub mod writes {
    pub use keyval_messages::writes::{WriteRef, Writes, changes_of, put_write};
}
