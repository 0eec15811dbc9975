//! The state and limits that all ranges of a store share, and the context that a range gets for one step.

pub(crate) mod deadline;
pub(crate) mod delays;
pub(crate) mod encoders;
pub(crate) mod flushed;
pub(super) mod garbage;
mod limits;
mod load;
mod mesh;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::alarms::Alarms;
use super::execution::{
    Cascades, Cleared, CommitLeases, ExpiryScheduler, GroupView, KeyTimes, Listeners, Memory, ReplyTo, ScriptState,
    TransactionCounters, Watches,
};
use super::indexes::Indexes;
use super::replication::replies::SharedReplies;
use super::replication::{ArchiveQueue, Budget, ExtendedBacklogs, HeldLeases, ReplicaReads, Window};
use crate::large_transfers::LargeTransfers;
use crate::store::{Config, Effect, Outcomes};
use keyval_control::dictionary::Dictionary;
use keyval_control::groups::Evidence;
use keyval_engine::commands::{CallContext, ChangeLog, Options};
use keyval_messages::pool::Pool;
use keyval_messages::request::Outcome;
use keyval_types::{FeatureLevel, Incarnation, Instant, NodeId, Now, RangeId};

use delays::Delays;
use encoders::Encoders;
use flushed::Flushed;
use garbage::Garbage;
use keyval_engine::keyspace::Keyspace;
pub use limits::Limits;
use load::Load;
use mesh::MeshView;

/// The smallest buffer for outgoing writes. It is small enough to still be in the CPU cache when it is reused.
const SEND_BUFFER_BYTES: usize = 8 << 10;

/// A range that holds a whole (pinned) database keeps this many times more recent writes, because it may take all writes of the mesh.
const PINNED_BACKLOG_FACTOR: usize = 16;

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

/// The state that all ranges of a store share.
#[derive(Clone, Debug)]
pub struct StoreContext {
    /// The id of the node that this store runs on.
    pub me: NodeId,
    /// This node's incarnation, which rises with each restart.
    pub incarnation: Incarnation,
    /// How long a command may wait in a queue before it is refused as not applied (`client.park`).
    pub park: Duration,
    /// The limits in force, including overrides by `CONFIG SET`.
    pub limits: Limits,
    /// The adopted dictionary and its settings.
    pub mesh: MeshView,
    /// How keys map to ranges, by their databases and key groups.
    pub(crate) groups: GroupView,
    /// In a packed mesh: the keys that commands have used together, which a spread would separate.
    pub(crate) evidence: Evidence,
    /// The moving keys that are known to be absent at their sources.
    pub(crate) cleared: Cleared,
    /// The sessions whose further requests in this step are relocated.
    pub(crate) cascades: Cascades,
    /// Whether replicas other than heads serve reads.
    pub replica_reads: ReplicaReads,
    /// The leases that this node holds.
    pub leases: HeldLeases,
    /// The nodes that are busy moving a large value. Commands that wait for them do not time out.
    pub large_transfers: Arc<LargeTransfers>,
    /// The peers whose links to this node are slow or unusable. Full copies come from others if possible.
    pub(crate) slow_peers: Arc<BTreeSet<NodeId>>,
    /// Limits the unacknowledged messages of full copies to joining replicas.
    pub window: Window,
    /// Limits the bandwidth of full copies.
    pub budget: Budget,
    /// Spreads the deletion of expired keys over time.
    pub expiry: ExpiryScheduler,
    /// What waits in the queues, and how much this step has read.
    pub load: Load,
    /// The store's memory use, and which other nodes are full.
    pub memory: Memory,
    /// Replaces [`Limits::backlog_bytes`] for a range that holds a whole (pinned) database or a key group.
    pub pinned_backlog_bytes: usize,
    /// The ranges whose backlogs exceed those limits for a mirror.
    pub(crate) extended_backlogs: ExtendedBacklogs,
    /// Counters of the keys and writes sent to other replicas.
    pub transfers: TransferCounters,
    /// Buffers for outgoing writes, which are reusable once the step's effects have been performed.
    pub sent: Pool,
    /// Discarded keyspaces, which are freed a little at a time.
    pub garbage: Garbage,
    /// The keyspaces that flushes have replaced.
    pub(crate) flushed: Flushed,
    /// The compression dictionaries.
    pub(crate) encoders: Encoders,
    /// See [`Options::max_decompressed_mib`].
    pub(crate) max_decompressed_mib: u16,
    /// See [`Options::max_staged_mib`].
    pub(crate) max_staged_mib: u8,
    /// What commands have recently waited for.
    pub(crate) delays: Delays,
    /// The changes of the command that is running. Empty between commands, and taken out during a commit.
    pub change_log: Option<Box<ChangeLog>>,
    /// The buffer in which a write to several ranges encodes one entry after the other.
    pub(crate) entry_buffer: Vec<u8>,
    /// How many data commands each range has run, by the range's number.
    pub commands_by_range: Vec<u64>,
    /// The keys under `WATCH`.
    pub watches: Watches,
    /// The memory taken by blocked clients in all ranges.
    pub waiter_bytes: usize,
    /// The logical clock and counters of cross-range transactions.
    pub(crate) transactions: TransactionCounters,
    /// The commits that recovery must leave to their coordinators for now.
    pub(crate) commit_leases: CommitLeases,
    /// When keys last changed, for reads across ranges.
    pub(crate) key_times: KeyTimes,
    /// The senders of numbered commands, and the size of the reply logs.
    pub(crate) replies: SharedReplies,
    /// The pub/sub subscribers and tracking clients that must be told of writes.
    pub(crate) listeners: Listeners,
    /// The search indexes of all ranges.
    pub(crate) indexes: Indexes,
    /// The state of running scripts.
    pub scripts: ScriptState,
    /// The ranges' timers.
    pub(crate) alarms: Alarms,
    /// A buffer for the ranges that a shard is settling.
    pub(crate) settling: Vec<RangeId>,
    /// The changes that are not yet durable in the archive.
    pub archive: ArchiveQueue,
    /// Until this instant, copies loaded from the archive are retained even if other nodes now hold their ranges.
    pub retain_until: Option<Instant>,
}

impl StoreContext {
    /// The state of a store that has adopted no dictionary yet.
    pub fn new(config: &Config, limits: Limits) -> Self {
        Self {
            me: config.me,
            incarnation: config.incarnation,
            park: config.park,
            limits,
            mesh: MeshView::default(),
            groups: GroupView::default(),
            evidence: Evidence::default(),
            cleared: Cleared::default(),
            cascades: Cascades::default(),
            replica_reads: ReplicaReads::default(),
            leases: HeldLeases::default(),
            large_transfers: Arc::default(),
            slow_peers: Arc::default(),
            window: Window::default(),
            budget: Budget::default(),
            expiry: ExpiryScheduler::default(),
            load: Load::default(),
            memory: Memory::default(),
            pinned_backlog_bytes: limits.backlog_bytes,
            extended_backlogs: ExtendedBacklogs::default(),
            transfers: TransferCounters::default(),
            sent: Pool::new(SEND_BUFFER_BYTES),
            garbage: Garbage::default(),
            flushed: Flushed::default(),
            encoders: Encoders::default(),
            max_decompressed_mib: 0,
            max_staged_mib: u8::MAX,
            delays: Delays::default(),
            change_log: Some(Box::default()),
            entry_buffer: Vec::new(),
            commands_by_range: Vec::new(),
            watches: Watches::default(),
            waiter_bytes: 0,
            transactions: TransactionCounters::default(),
            commit_leases: CommitLeases::default(),
            key_times: KeyTimes::default(),
            replies: SharedReplies::default(),
            listeners: Listeners::default(),
            indexes: Indexes::default(),
            scripts: ScriptState::default(),
            alarms: Alarms::default(),
            settling: Vec::new(),
            archive: ArchiveQueue::default(),
            retain_until: None,
        }
    }

    /// Takes over the settings of a new dictionary, before the ranges adopt their chains.
    pub fn adopt(&mut self, now: Instant, dictionary: &Arc<Dictionary>) {
        self.replies.adopt(self.mesh.dictionary().map(Arc::as_ref), dictionary);
        self.mesh = MeshView::new(dictionary);
        if dictionary.groups().version() != self.groups.version() {
            self.cleared = Cleared::default();
        }
        self.groups = GroupView::new(dictionary);
        self.indexes.adopt(dictionary);
        self.replica_reads.adopt(now, &dictionary.settings);
        self.leases.invalidate_caches();
    }

    #[inline]
    pub fn change_log(&mut self) -> &mut ChangeLog {
        self.change_log.as_mut().expect("no commit is under way")
    }

    #[inline(always)]
    pub fn count_command(&mut self, range: RangeId) {
        let index = usize::from(range.0);
        if index >= self.commands_by_range.len() {
            self.commands_by_range.resize(index + 1, 0);
        }
        self.commands_by_range[index] += 1;
    }

    /// How many bytes and how many writes the backlog of a shard with these ranges may keep.
    #[inline]
    pub fn backlog_limits(&self, ranges: &[RangeId]) -> (usize, usize) {
        let is_pinned = |range: &RangeId| self.groups.is_pinned(*range);
        let has_pinned = ranges.last().is_some_and(is_pinned);
        let sharded = if has_pinned { ranges.partition_point(|range| !is_pinned(range)) } else { ranges.len() };
        let pinned = usize::from(has_pinned);
        let bytes =
            self.limits.backlog_bytes.saturating_mul(sharded).saturating_add(pinned * self.pinned_backlog_bytes);
        (bytes, self.limits.backlog_writes.saturating_mul(sharded + pinned * PINNED_BACKLOG_FACTOR))
    }

    /// The engine options, such as the feature level and keyspace notifications, for a command that runs in `range`.
    #[inline]
    pub fn options(&self, range: RangeId) -> Options {
        let level = self.mesh.dictionary().map_or(FeatureLevel::OLDEST_LIVE, |dictionary| dictionary.feature_level());
        let events = self.mesh.dictionary().map(|dictionary| dictionary.config.keyspace_events);
        let events = events.filter(|events| events.is_enabled()).unwrap_or_default();
        let pinned = self.groups.pinned_database(range);
        let stream_nodes = self.mesh.stream_nodes();
        Options {
            level,
            events,
            packed_bytes: self.limits.packed_bytes,
            pinned,
            stream_nodes,
            defers_writes: true,
            follows_redis_8: self.mesh.follows_redis_8(),
            max_decompressed_mib: self.max_decompressed_mib,
            max_staged_mib: self.max_staged_mib,
        }
    }
}

/// What a range gets while the store handles one input: the time, the store's shared state, and the effects to append to.
pub struct Context<'a> {
    pub now: Now,
    pub shared: &'a mut StoreContext,
    pub effects: &'a mut Vec<Effect>,
    /// How many commands of the current batch are unanswered, including this one. A capacity hint.
    pub expected: usize,
}

impl Context<'_> {
    /// Emits a command's outcome. Consecutive outcomes of one batch share an effect.
    pub fn answer(&mut self, ReplyTo { ticket, place, .. }: ReplyTo, outcome: Outcome) {
        if let Some(Effect::Outcomes { ticket: last, from, outcomes }) = self.effects.last_mut()
            && *last == ticket
            && *from as usize + outcomes.len() == place as usize
        {
            outcomes.push(outcome);
            return;
        }
        let mut outcomes = Outcomes::with_capacity(self.expected);
        outcomes.push(outcome);
        self.effects.push(Effect::Outcomes { ticket, from: place, outcomes });
    }

    /// What any command runs with in this range.
    #[inline(always)]
    pub fn call_context<'c>(&self, range: RangeId) -> CallContext<'c> {
        let options = self.shared.options(range);
        CallContext {
            now: self.now,
            options,
            counts_reads: self.shared.memory.counts_reads(),
            ..CallContext::default()
        }
    }

    /// Takes the keys that a flush has removed from a range.
    pub fn keep_flushed(&mut self, range: RangeId, keyspace: Keyspace) {
        self.retire_encoder(range, &keyspace);
        self.shared.flushed.add(range, keyspace, self.now, &mut self.shared.garbage);
    }

    /// Called before a range's keys are replaced by those of another replica. A flush that is not
    /// committed by then may never have reached that replica.
    pub(crate) fn before_replacement(&mut self, range: RangeId, keyspace: &Keyspace) {
        self.retire_encoder(range, keyspace);
        self.shared.flushed.forget_count(range);
    }

    /// Called before a range loses all its keys, by a flush or because its copy may have missed one.
    pub(crate) fn retire_encoder(&mut self, range: RangeId, keyspace: &Keyspace) {
        if !keyspace.is_empty() {
            self.shared.encoders.retire(self.shared.groups.database_of(range));
        }
    }

    pub fn instant(&self) -> Instant {
        self.now.instant
    }
}
