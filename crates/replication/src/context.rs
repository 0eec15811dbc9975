//! What a log gets from its store in each step: the time, the node's state, the resources that all
//! logs of the store share, and a way to emit effects.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyval_dictionary::Dictionary;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::{ChainFrame, ReplicaDigest};
use keyval_messages::pool::Pool;
use keyval_messages::rewind::RewindFrame;
use keyval_types::{Epoch, Incarnation, Instant, NodeId, Now, RangeId, ShardId, Stamp};

use crate::archive::ArchiveQueue;
use crate::authority::{HeldLeases, ReplicaReads};
use crate::downstream::{Budget, Window};
use crate::followers::ExtendedBacklogs;
use crate::limits::Limits;
use crate::mesh::MeshView;
use crate::replies::SharedReplies;

/// The smallest buffer for outgoing writes. It is small enough to still be in the CPU cache when it is reused.
const SEND_BUFFER_BYTES: usize = 8 << 10;

/// A range that holds a whole (pinned) database keeps this many times more recent writes, because it may take all writes of the mesh.
const PINNED_BACKLOG_FACTOR: usize = 16;

/// One process of a node: its id and its incarnation.
pub type Peer = (NodeId, Incarnation);

/// The store, while it handles one input.
pub trait Context {
    /// The time of this step.
    fn now(&self) -> Now;

    /// The state of the node, which a log only reads.
    fn env(&self) -> &Environment;

    /// What the logs of the store share.
    fn resources(&self) -> &Resources;

    /// The same, to take or return a share.
    fn resources_mut(&mut self) -> &mut Resources;

    /// Appends an effect to those of the store.
    fn emit(&mut self, effect: Effect);

    /// Takes keys that are no longer needed, and frees their memory incrementally.
    fn discard(&mut self, keyspace: Keyspace);

    /// Called before a range's keys are replaced by those of another replica.
    fn before_replacement(&mut self, range: RangeId, keyspace: &Keyspace);

    /// Called when a range's keys have changed by other means than a write.
    fn reindex(&mut self, range: RangeId);

    /// Whether this node or another is at a memory limit, or just below it.
    fn is_memory_scarce(&self) -> bool;

    /// The bytes that must be freed to leave some room in every memory limit that covers a range.
    fn memory_excess(&self, range: RangeId) -> usize;

    /// The monotonic part of [`Context::now`].
    #[inline(always)]
    fn instant(&self) -> Instant {
        self.now().instant
    }
}

/// What a log asks of its store. Each is described by the store's effect of the same name.
#[derive(Debug)]
#[expect(missing_docs)]
pub enum Effect {
    Send { to: NodeId, frame: ChainFrame },
    SendRewind { to: NodeId, frame: RewindFrame },
    CaughtUp { range: RangeId, epoch: Epoch, joiner: NodeId, incarnation: Incarnation, bytes: u64 },
    Parked { range: RangeId, epoch: Epoch },
    Sealed { shard: ShardId, seal: Stamp },
    Counted { asker: NodeId, id: u64, counted: ReplicaDigest },
}

/// What the store knows about its node and the mesh.
#[derive(Clone, Debug)]
pub struct Environment {
    /// The id of the node that the store runs on.
    pub me: NodeId,
    /// This node's incarnation, which rises with each restart.
    pub incarnation: Incarnation,
    /// The limits in force, including overrides by `CONFIG SET`.
    pub limits: Limits,
    /// Replaces [`Limits::backlog_bytes`] for a range that holds a whole (pinned) database or a key group.
    pub pinned_backlog_bytes: usize,
    /// The adopted dictionary and its settings.
    pub mesh: MeshView,
    /// Whether replicas other than heads serve reads.
    pub replica_reads: ReplicaReads,
    /// The leases that this node holds.
    pub leases: HeldLeases,
    /// The peers whose links to this node are slow or unusable. Full copies come from others if possible.
    pub slow_peers: Arc<BTreeSet<NodeId>>,
    /// Until this instant, copies loaded from the archive are retained even if other nodes now hold their ranges.
    pub retain_until: Option<Instant>,
}

impl Environment {
    /// The state of a node that has adopted no dictionary yet.
    pub fn new((me, incarnation): Peer, limits: Limits) -> Self {
        Self {
            me,
            incarnation,
            limits,
            pinned_backlog_bytes: limits.backlog_bytes,
            mesh: MeshView::default(),
            replica_reads: ReplicaReads::default(),
            leases: HeldLeases::default(),
            slow_peers: Arc::default(),
            retain_until: None,
        }
    }

    /// Takes over the settings of a new dictionary, before the logs adopt their chains.
    pub fn adopt(&mut self, now: Instant, dictionary: &Arc<Dictionary>) {
        self.mesh = MeshView::new(dictionary);
        self.replica_reads.adopt(now, &dictionary.settings);
        self.leases.invalidate_caches();
    }

    /// How many bytes and how many writes the backlog of a shard with these ranges may keep.
    #[inline]
    pub(crate) fn backlog_limits(&self, ranges: &[RangeId]) -> (usize, usize) {
        let is_pinned = |range: &RangeId| self.mesh.is_pinned(*range);
        let has_pinned = ranges.last().is_some_and(is_pinned);
        let sharded = if has_pinned { ranges.partition_point(|range| !is_pinned(range)) } else { ranges.len() };
        let pinned = usize::from(has_pinned);
        let bytes =
            self.limits.backlog_bytes.saturating_mul(sharded).saturating_add(pinned * self.pinned_backlog_bytes);
        (bytes, self.limits.backlog_writes.saturating_mul(sharded + pinned * PINNED_BACKLOG_FACTOR))
    }
}

/// The queues and budgets that all logs of a store share.
#[derive(Clone, Debug)]
pub struct Resources {
    /// Limits the unacknowledged messages of full copies to joining replicas.
    pub window: Window,
    /// Limits the bandwidth of full copies.
    pub budget: Budget,
    /// The ranges whose backlogs exceed their limits for a mirror.
    pub(crate) extended_backlogs: ExtendedBacklogs,
    /// Counters of the keys and writes sent to other replicas.
    pub transfers: TransferCounters,
    /// Buffers for outgoing writes, which are reusable once the step's effects have been performed.
    pub(crate) sent: Pool,
    /// A reusable buffer for the encoding of one small change.
    pub(crate) encoded_change: Vec<u8>,
    /// The senders of numbered commands, and the size of the reply logs.
    pub replies: SharedReplies,
    /// The changes that are not yet durable in the archive.
    pub archive: ArchiveQueue,
}

impl Default for Resources {
    fn default() -> Self {
        Self {
            window: Window::default(),
            budget: Budget::default(),
            extended_backlogs: ExtendedBacklogs::default(),
            transfers: TransferCounters::default(),
            sent: Pool::new(SEND_BUFFER_BYTES),
            encoded_change: Vec::new(),
            replies: SharedReplies::default(),
            archive: ArchiveQueue::default(),
        }
    }
}

/// Monotonic counters of what was sent to other replicas, for tests and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferCounters {
    /// Keys sent in full copies and rewinds.
    pub entries_streamed: u64,
    /// Bytes of keys and values sent in full copies and rewinds.
    pub bytes_streamed: u64,
    /// Writes sent from the backlog to replicas that had missed them.
    pub writes_repaired: u64,
    /// Full copies started.
    pub streamings: u64,
    /// Writes replicated as commands instead of their resulting values.
    pub recipes_sent: u64,
    /// Replicated commands that gave a different result here, so that their values were requested instead.
    pub recipes_refused: u64,
}
