//! The state and limits that all ranges of a store share, and the context that a range gets for one step.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::queue::Session;
use super::{
    ArchiveQueue, Archiving, Budget, ExpiryScheduler, Garbage, Listeners, Memory, ScriptState, TransactionCounters,
    Watches, Window,
};
use crate::dictionary::Dictionary;
use crate::heartbeat::Leases;
use crate::large_transfers::LargeTransfers;
use crate::store::{Effect, Outcomes};
use keyval_engine::commands::{ChangeLog, Options};
use keyval_messages::chain::COPIED;
use keyval_messages::client::Outcome;
use keyval_messages::ownership::{MeshSettings, Pause, ReplicationMode};
use keyval_messages::pool::Pool;
use keyval_types::{
    Eviction, FeatureLevel, Incarnation, Instant, KeyspaceEvents, NodeId, Now, RangeId, Timing, Version,
};

/// A pinned range keeps this many times more recent writes than a sharded one, because it may take all writes of the mesh.
const PINNED_BACKLOG_FACTOR: usize = 16;

/// A store's limits on memory, queues, transfers and the work done in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of recent writes that each range keeps, so that a returning replica can catch up without a full copy.
    pub backlog_bytes: usize,
    /// The number of recent writes that each range keeps.
    pub backlog_writes: usize,
    /// Bytes of writes not yet on all replicas, beyond which a head holds back new writes.
    pub dirty_bytes: usize,
    /// Bytes of writes buffered for a joiner during a full copy. Beyond this, the copy restarts.
    pub streaming_bytes: usize,
    /// Bytes of one chunk of a full copy, and of the writes in one `Forward` message. A single value may be larger.
    pub chunk_bytes: usize,
    /// Unacknowledged messages (*parts*) of one range's full copy.
    pub parts_a_range: u32,
    /// Unacknowledged parts of all ranges that move to one node. Under-replicated ranges get the same number again. Parts that clients
    /// may be waiting for are exempt, and so is one part of each transfer that has started.
    pub parts_a_joiner: u32,
    /// Unacknowledged parts to all joiners of a store.
    pub parts_a_store: u32,
    /// Bytes per second for copying fully replicated ranges; under-replicated ones get more. None for no limit.
    pub moving: Option<u64>,
    /// Commands, and replies, that may wait in one range, so that a stalled range cannot fill the store's queues.
    pub waiting_a_range: usize,
    /// Commands and replies that may wait in the whole store.
    pub waiting: usize,
    /// Bytes of commands that may wait in the whole store.
    pub waiting_bytes: usize,
    /// Bytes of values read in one step, beyond which commands that would copy more are refused as busy and must be resent.
    pub read_a_step: usize,
    /// The number of expired keys, expired fields or orphaned elements that a range deletes in one step.
    pub keys_a_step: usize,
    /// A collection is packed into its key's record while its elements take at most this many bytes.
    pub packed_bytes: usize,
    /// Bytes that keys and values may take, with the pages that hold them.
    pub memory: usize,
    /// The eviction policy, which applies when this node or another replica of a range reaches its memory limit.
    pub eviction: Eviction,
    /// Keys of dropped copies that are freed in one step.
    pub freed_a_step: usize,
    /// The keys, and bytes, that are hashed in one step when replicas are compared.
    pub counted_a_step: (usize, usize),
    /// Whether there is an archive, and whether replies wait for it.
    pub archiving: Archiving,
    /// Whether all nodes share that archive, so that it can restore a range that has lost all its replicas.
    pub shared: bool,
    /// Bytes not yet durable in the archive, beyond which writes wait for it.
    pub unarchived_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            backlog_bytes: 8 << 20,
            backlog_writes: 10_000,
            dirty_bytes: 8 << 20,
            streaming_bytes: 64 << 20,
            chunk_bytes: 64 << 10,
            parts_a_range: 4,
            parts_a_joiner: 16,
            parts_a_store: 64,
            moving: Some(8 << 20),
            waiting_a_range: 8_192,
            waiting: 65_536,
            waiting_bytes: 64 << 20,
            read_a_step: 16 << 20,
            keys_a_step: 256,
            packed_bytes: COPIED,
            memory: usize::MAX,
            eviction: Eviction::No,
            freed_a_step: 512,
            counted_a_step: (1_024, 256 << 10),
            archiving: Archiving::Off,
            shared: false,
            unarchived_bytes: 64 << 20,
        }
    }
}

/// Monotonic counters of what was sent to other replicas, for tests and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transfers {
    /// Keys sent in full copies.
    pub entries_streamed: u64,
    /// Bytes of keys and values sent in full copies.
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
    /// This node.
    pub me: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// How long a command is held before it is refused as not applied.
    pub park: Duration,
    /// The limits in force, including overrides by `CONFIG SET`.
    pub limits: Limits,
    /// The mesh's heartbeat, lease and failure timing.
    pub timing: Timing,
    /// How many replicas must be serving for a write to be accepted.
    pub min_copies: usize,
    /// The replication factor.
    pub factor: usize,
    /// The nodes that are leaving the mesh.
    pub leavers: BTreeSet<NodeId>,
    /// Whether writes are replicated as values or as commands.
    pub mode: ReplicationMode,
    /// The dictionary version since which any serving replica may answer reads. None if only heads do.
    pub read_any: Option<Version>,
    /// The dictionary version that last switched replica reads off.
    pub read_any_until: Option<Version>,
    /// Until this instant, a replica that does not know that replica reads are off may still serve them.
    pub read_until: Instant,
    /// Clients' writes are paused in the whole mesh.
    pub paused: Option<Pause>,
    /// The dictionary version adopted.
    pub version: Version,
    /// The leases that this node holds.
    pub leases: Arc<Leases>,
    /// The nodes that are busy with a large value.
    pub large_transfers: Arc<LargeTransfers>,
    /// Incremented whenever the ranges' cached lease expiries become stale.
    pub round: u64,
    /// Limits the unacknowledged parts of full copies.
    pub window: Window,
    /// Limits the bandwidth of full copies.
    pub budget: Budget,
    /// Spreads the deletion of expired keys over time.
    pub expiry: ExpiryScheduler,
    /// The number of waiting commands and replies, and the bytes of the commands.
    pub waiting: (usize, usize),
    /// Bytes of values read for replies in this step, whether those were sent or are waiting.
    pub read_bytes: usize,
    /// Bytes of memory that those replies do not share with the keyspace.
    pub copied_bytes: usize,
    /// The sessions that had a command refused as busy in this step, each with the range. Their later commands must not overtake it.
    pub refused: BTreeSet<(Session, RangeId)>,
    /// The store's memory use, and which other nodes are full.
    pub memory: Memory,
    /// The ranges from this number on are pinned.
    pub sharded_ranges: usize,
    /// Whether database 0 is pinned.
    pub pin_zero: bool,
    /// Whether the reads of the running command leave idle times and access frequencies alone.
    pub is_no_touch: bool,
    /// The value of `notify-keyspace-events`.
    pub keyspace_events: KeyspaceEvents,
    /// The ranges that database 0 would use otherwise. They refuse commands on keys.
    pub unused_ranges: Range<u16>,
    /// Replaces [`Limits::backlog_bytes`] for a pinned range.
    pub pinned_backlog_bytes: usize,
    /// The newest dictionary adopted.
    pub dictionary: Option<Arc<Dictionary>>,
    /// Replication counters.
    pub transfers: Transfers,
    /// Buffers for outgoing writes, which are reusable once the step's effects have been performed.
    pub sent: Pool,
    /// Copies to be freed.
    pub garbage: Garbage,
    /// The changes of the command that is running. Empty between commands, and taken out during a commit.
    pub change_log: Option<Box<ChangeLog>>,
    /// How many data commands each range has run, by the range's number.
    pub commands_by_range: Vec<u64>,
    /// The keys under `WATCH`.
    pub watches: Watches,
    /// The memory taken by blocked clients in all ranges.
    pub waiter_bytes: usize,
    /// The logical clock and counters of cross-range transactions.
    pub(crate) transactions: TransactionCounters,
    /// Set by a running coordinator request that finds it must wait.
    pub is_declined: bool,
    /// The subscribers and tracking clients that writes are announced to.
    pub(crate) listeners: Listeners,
    /// The state of running scripts.
    pub scripts: ScriptState,
    /// The changes that are not yet durable in the archive.
    pub archive: ArchiveQueue,
    /// Until this instant, copies loaded from the archive are retained even if other nodes now hold their ranges.
    pub retain_until: Option<Instant>,
    /// The instant of the previous step.
    #[cfg(feature = "planted")]
    pub step_before: Instant,
}

impl StoreContext {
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

    /// Whether a range holds a pinned database.
    #[inline]
    pub fn is_pinned(&self, range: RangeId) -> bool {
        usize::from(range.0) >= self.sharded_ranges
    }

    /// How many bytes and how many writes the backlog of a range may keep.
    #[inline]
    pub fn backlog_limits(&self, range: RangeId) -> (usize, usize) {
        match self.is_pinned(range) {
            true => (self.pinned_backlog_bytes, self.limits.backlog_writes.saturating_mul(PINNED_BACKLOG_FACTOR)),
            false => (self.limits.backlog_bytes, self.limits.backlog_writes),
        }
    }

    /// The options of a command's transaction in a range.
    #[inline]
    pub fn options(&self, range: RangeId) -> Options {
        let level = self.dictionary.as_ref().map_or(FeatureLevel::BASE, |dictionary| dictionary.feature_level());
        let events = self.dictionary.as_ref().map(|dictionary| dictionary.config.keyspace_events);
        let events = events.filter(|events| events.is_enabled()).unwrap_or_default();
        Options {
            level,
            events,
            packed_bytes: self.limits.packed_bytes,
            pinned: range.pinned_database(self.sharded_ranges),
        }
    }

    /// Adopts the setting for replica reads. When they are switched off, other nodes may go on serving them for one more lease.
    pub fn adopt_replica_reads(&mut self, now: Instant, settings: &MeshSettings) {
        if self.read_any_until != settings.read_any_until {
            self.read_until = now + self.timing.giver(self.timing.lease());
        }
        (self.read_any, self.read_any_until) = (settings.read_any, settings.read_any_until);
    }

    /// Whether any node may be serving replica reads at this instant, even one with an outdated dictionary.
    pub fn may_have_replica_reads(&self, now: Instant) -> bool {
        self.read_any.is_some() || now < self.read_until
    }

    /// A node's name, for error messages.
    pub fn name_of(&self, node: NodeId) -> String {
        self.dictionary.as_ref().map_or_else(|| node.to_string(), |dictionary| dictionary.name_of(node))
    }
}

/// What a range gets for one step: the time, the store's shared state, and the list of effects to append to.
pub struct Context<'a> {
    pub now: Now,
    pub shared: &'a mut StoreContext,
    pub effects: &'a mut Vec<Effect>,
    /// How many commands of the current batch are unanswered, including this one. A capacity hint.
    pub expected: usize,
}

impl Context<'_> {
    /// Emits a command's outcome. Consecutive outcomes of one batch share an effect.
    pub fn answer(&mut self, ticket: u64, place: u32, outcome: Outcome) {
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

    pub fn instant(&self) -> Instant {
        self.now.instant
    }
}
