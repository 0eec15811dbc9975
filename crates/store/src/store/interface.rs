//! The configuration, inputs and effects of the store's state machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::recovery::Lookup;
use super::shards::Handoff;
use crate::chain::ScriptJob;
use crate::large_transfers::LargeTransfers;
use keyval_dictionary::{Adoption, Leases};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::{ChainFrame, ReplicaDigest};
use keyval_messages::cross_range::Overdue;
use keyval_messages::heartbeat::FullNodes;
use keyval_messages::ownership::CopyHealth;
use keyval_messages::pubsub::Announcement;
use keyval_messages::request::{Outcome, RangeRequest};
use keyval_messages::rewind::RewindFrame;
use keyval_messages::watches::WatchHandover;
use keyval_types::{Epoch, Incarnation, NodeId, RangeId, ShardId, Stamp};

/// The outcomes of consecutive commands of a batch. Replicated writes finish one by one, so a single outcome needs no allocation.
pub type Outcomes = SmallVec<[Outcome; 1]>;

/// The identity and fixed settings of a store.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The id of the node that this store runs on.
    pub me: NodeId,
    /// This node's incarnation, which rises with each restart.
    pub incarnation: Incarnation,
    /// The index of this store's worker, from 0.
    pub worker: usize,
    /// The number of workers. This store has the shards whose id is `worker` modulo `workers`.
    pub workers: usize,
    /// How long a reply may wait for its writes to replicate (`client.park`).
    pub park: Duration,
}

/// An input of the store's state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The store's deadline has passed.
    Timer,
    /// A newly committed dictionary, from the heartbeat state machine.
    Adopt(Arc<Adoption>),
    /// The leases that this node now holds, from the heartbeat state machine.
    Leases(Arc<Leases>),
    /// Commands to execute in order. Those for other stores' ranges are refused. One or more `Effect::Outcomes` follow.
    Batch {
        /// Identifies the batch. The sender chooses it.
        ticket: u64,
        /// The node whose router sent the batch. Together with a request's session id, it identifies a session in the mesh.
        from: NodeId,
        /// The commands, each with its range.
        requests: Vec<RangeRequest>,
    },
    /// A replication message from another replica.
    Peer {
        /// The node that sent the message.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The message, with its range and epoch.
        frame: ChainFrame,
    },
    /// The watched keys of a head that is handing its shard over.
    Watches {
        /// The node that sent them.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The keys, with their shard and epoch.
        handover: WatchHandover,
    },
    /// A message of a rewind, from another replica.
    Rewind {
        /// The node that sent the message.
        from: NodeId,
        /// The sender's incarnation.
        incarnation: Incarnation,
        /// The message, with its shard and epoch.
        frame: RewindFrame,
    },
    /// The data or bulk connection to a peer was established. The ranges in which that peer is a neighbour resynchronise.
    LinkUp(NodeId),
    /// The data or bulk connection to a peer broke. Unacknowledged messages may be lost.
    LinkDown(NodeId),
    /// Asks the head to stop accepting writes, so that the range can be handed over (guard G20 in docs/internals/protocol.md).
    Park {
        /// The range to hand over.
        range: RangeId,
        /// The epoch for which the request is valid.
        epoch: Epoch,
    },
    /// Asks the head to end the shard's log, so that the shard can be split or merged (guard S1).
    Seal {
        /// The id of the shard.
        shard: ShardId,
        /// The epoch for which the request is valid.
        epoch: Epoch,
    },
    /// Ranges from the store of another worker, from its [`Store::take_handoff`](super::Store::take_handoff).
    Handoff(Box<Handoff>),
    /// The nodes at their memory limit, with their usage in thousandths of it, from the heartbeat state machine.
    Full(Arc<FullNodes>),
    /// The peers whose links to this node are slow or unusable, from the heartbeat state machine.
    SlowPeers(Arc<BTreeSet<NodeId>>),
    /// Asks this store to confirm that it serves these ranges, before the commander removes another replica of them (guard G19).
    Vouch {
        /// Identifies the request. `Effect::Vouched` repeats it.
        id: u64,
        /// The ranges, each with the epoch in which it must be served.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// All batches of archive records up to this number are durable.
    Archived(u64),
    /// The process is about to exit: flush all changes to the archive now, and from here on acknowledge only durable writes.
    KeepNow,
    /// The archived copy of this range is damaged, and must be written again in full.
    KeepAnew(RangeId),
    /// Asks for the last write of this node's copies of ranges that have lost all their serving replicas.
    Recollect {
        /// Identifies the request. `Effect::Recollected` repeats it.
        id: u64,
        /// The ranges, each with its current epoch.
        ranges: Vec<(RangeId, Epoch)>,
    },
    /// A range was loaded from this node's archive after startup.
    Recalled {
        /// The range that was loaded.
        range: RangeId,
        /// The archived state and data. None if the copy is damaged.
        copy: Option<Box<(ArchivedCopy, Keyspace)>>,
    },
    /// The result of searching the shared archive for a range that has lost all its serving replicas.
    Salvaged {
        /// The range that was looked up.
        range: RangeId,
        /// The epoch in which the lookup was requested.
        epoch: Epoch,
        /// The archived state and data of a former replica. None if the archive has nothing newer than the local copy.
        copy: Option<Box<(ArchivedCopy, Keyspace)>>,
    },
    /// Asks the head to start comparing an interval of the range across its replicas.
    Count {
        /// The node that compares the results.
        asker: NodeId,
        /// Identifies the request. Each replica's `Effect::Counted` repeats it.
        id: u64,
        /// The range to compare.
        range: RangeId,
        /// The epoch for which the request is valid.
        epoch: Epoch,
        /// The position in the keyspace at which the interval starts.
        from: u64,
    },
    /// Which nodes are busy moving a large value. Commands that wait for them do not time out.
    LargeTransfers(Arc<LargeTransfers>),
    /// A long script from [`Store::take_script_job`](super::Store::take_script_job) has finished on its thread.
    ScriptFinished(Box<ScriptJob>),
    /// Hands all changes to the archive now, without waiting for the write-behind delay.
    FlushArchive,
}

/// An effect that the store's state machine asks its actor to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// The outcomes of some commands of a batch. Every command gets exactly one outcome.
    Outcomes {
        /// The `ticket` of the `Input::Batch` that brought the commands.
        ticket: u64,
        /// The index in the batch of the first outcome here.
        from: u32,
        /// The outcomes of consecutive commands.
        outcomes: Outcomes,
    },
    /// Sends a message to another replica. Messages on one link stay in order, and are lost only if the link breaks.
    Send {
        /// The node to send the message to.
        to: NodeId,
        /// The message, with its range and epoch.
        frame: ChainFrame,
    },
    /// Sends the watched keys of a shard to a replica that may become its head, ahead of later replication messages.
    SendWatches {
        /// The node to send them to.
        to: NodeId,
        /// The keys, with their shard and epoch.
        handover: WatchHandover,
    },
    /// Sends a message of a rewind to another replica. It is lost only if the link breaks.
    SendRewind {
        /// The node to send the message to.
        to: NodeId,
        /// The message, with its shard and epoch.
        frame: RewindFrame,
    },
    /// Tells the commander that a joining replica has caught up, and that writes now wait for its acknowledgements (guard G15).
    CaughtUp {
        /// The range that the joining replica has loaded.
        range: RangeId,
        /// The epoch for which the report is valid.
        epoch: Epoch,
        /// The node that has caught up.
        joiner: NodeId,
        /// The incarnation of the node that has caught up.
        incarnation: Incarnation,
        /// The size of the range on this node.
        bytes: u64,
    },
    /// The node's memory use in thousandths of its limit, as this store knows it, which heartbeats carry to the other nodes.
    Filled(u16),
    /// Tells the commander that the head has stopped accepting writes and all are replicated, so the range can be handed over
    /// (guard G20).
    Parked {
        /// The range that can be handed over.
        range: RangeId,
        /// The epoch for which the report is valid.
        epoch: Epoch,
    },
    /// Tells the commander that the head accepts no more writes in this epoch, and that every replica has all writes in its memory
    /// and its archive (guards S1 and S2). Repeated every heartbeat until the epoch changes.
    Sealed {
        /// The id of the shard.
        shard: ShardId,
        /// The stamp of the last write, which is of the current epoch.
        seal: Stamp,
    },
    /// The response to `Input::Vouch`: which of the requested ranges this store serves.
    Vouched {
        /// The id of the `Input::Vouch` that this answers.
        id: u64,
        /// The requested ranges that this store serves.
        ranges: Vec<RangeId>,
    },
    /// The response to `Input::Recollect`: how recent this node's copies are, for the ranges whose epoch matches here.
    Recollected {
        /// The id of the `Input::Recollect` that this answers.
        id: u64,
        /// Each range with the last write of its copy, or None if there is no complete copy.
        copies: Vec<(RangeId, Option<Stamp>)>,
        /// Which of these copies are intact, and which ranges are damaged.
        health: CopyHealth,
    },
    /// Writes records to the archive. The actor responds with `Archived` once they are durable.
    Archive {
        /// The number of the batch, counted from 1.
        number: u64,
        /// What changed, range by range.
        records: Vec<Record>,
        /// Whether replies to clients are waiting for this batch.
        is_awaited: bool,
    },
    /// Loads these ranges from the archive, in this order. The actor responds with `Recalled` for each.
    Recall(Vec<RangeId>),
    /// These ranges of an earlier `Recall` need not be loaded any more. A `Recalled` for one of them is ignored.
    CancelRecall(Vec<RangeId>),
    /// Searches the shared archive for these ranges. The actor responds with `Salvaged` for each.
    Salvage(Vec<Lookup>),
    /// This replica's digest of an interval of its keyspace, for the node that compares the replicas.
    Counted {
        /// The node that requested the comparison.
        asker: NodeId,
        /// The id of the `Input::Count` that started the comparison.
        id: u64,
        /// The digest, with the last write that it reflects.
        counted: ReplicaDigest,
    },
    /// The node lets writes wait for the mesh to spread, so their timeouts must be suspended for
    /// another while.
    SuspendTimeouts,
    /// Hands the broker a range's pub/sub messages and cache invalidations, whose writes are now on all replicas.
    Announce(RangeId, Vec<Announcement>),
    /// Asks the worker's coordinator to finish a cross-range transaction whose own coordinator has left records behind.
    Overdue(Overdue),
}
