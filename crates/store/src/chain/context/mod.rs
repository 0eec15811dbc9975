//! The state and limits that all ranges of a store share, and the context that a range gets for one step.

pub(crate) mod delays;
pub(crate) mod encoders;
pub(crate) mod flushed;
pub(super) mod garbage;
mod load;
mod replication;

use std::sync::Arc;
use std::time::Duration;

use super::alarms::Alarms;
use super::execution::{
    Cascades, Cleared, CommitLeases, ExpiryScheduler, GroupView, KeyTimes, Listeners, Memory, ReplyTo, ScriptState,
    TransactionCounters, Watches,
};
use super::indexes::Indexes;
use crate::large_transfers::LargeTransfers;
use crate::store::{Config, Effect, Outcomes};
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::Evidence;
use keyval_dictionary::redis_version::RedisVersion;
use keyval_engine::commands::{CallContext, ChangeLog, Options};
use keyval_engine::values::stream::NodeLimits;
use keyval_messages::request::Outcome;
use keyval_replication::{Environment, Resources};
use keyval_types::{FeatureLevel, Instant, Now, RangeId};

use delays::Delays;
use encoders::Encoders;
use flushed::Flushed;
use garbage::Garbage;
use keyval_engine::keyspace::Keyspace;
pub use keyval_replication::Limits;
use load::Load;

/// The state that all ranges of a store share.
#[derive(Clone, Debug)]
pub struct StoreContext {
    /// The node, its limits and the adopted dictionary.
    pub env: Environment,
    /// The queues and budgets that the shards' logs share.
    pub resources: Resources,
    /// The steps in which `~` trims a stream.
    stream_nodes: NodeLimits,
    follows_redis_8: bool,
    /// `client.park`.
    pub park: Duration,
    /// How keys map to ranges, by their databases and key groups.
    pub(crate) groups: GroupView,
    /// In a packed mesh: the keys that commands have used together, which a spread would separate.
    pub(crate) evidence: Evidence,
    /// The moving keys that are known to be absent at their sources.
    pub(crate) cleared: Cleared,
    /// The sessions whose further requests in this step are relocated.
    pub(crate) cascades: Cascades,
    /// The nodes that are busy moving a large value. Commands that wait for them do not time out.
    pub large_transfers: Arc<LargeTransfers>,
    /// Spreads the deletion of expired keys over time.
    pub expiry: ExpiryScheduler,
    /// What waits in the queues, and how much this step has read.
    pub load: Load,
    /// The store's memory use, and which other nodes are full.
    pub memory: Memory,
    /// Discarded keyspaces, which are freed a little at a time.
    pub garbage: Garbage,
    /// The keyspaces that flushes have replaced.
    pub(crate) flushed: Flushed,
    /// The codebooks for compression.
    pub(crate) encoders: Encoders,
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
}

impl StoreContext {
    /// The state of a store that has adopted no dictionary yet.
    pub fn new(config: &Config, limits: Limits) -> Self {
        Self {
            env: Environment::new((config.me, config.incarnation), limits),
            resources: Resources::default(),
            stream_nodes: NodeLimits::default(),
            follows_redis_8: false,
            park: config.park,
            groups: GroupView::default(),
            evidence: Evidence::default(),
            cleared: Cleared::default(),
            cascades: Cascades::default(),
            large_transfers: Arc::default(),
            expiry: ExpiryScheduler::default(),
            load: Load::default(),
            memory: Memory::default(),
            garbage: Garbage::default(),
            flushed: Flushed::default(),
            encoders: Encoders::default(),
            delays: Delays::default(),
            change_log: Some(Box::default()),
            entry_buffer: Vec::new(),
            commands_by_range: Vec::new(),
            watches: Watches::default(),
            waiter_bytes: 0,
            transactions: TransactionCounters::default(),
            commit_leases: CommitLeases::default(),
            key_times: KeyTimes::default(),
            listeners: Listeners::default(),
            indexes: Indexes::default(),
            scripts: ScriptState::default(),
            alarms: Alarms::default(),
            settling: Vec::new(),
        }
    }

    /// Takes over the settings of a new dictionary, before the ranges adopt their chains.
    pub fn adopt(&mut self, now: Instant, dictionary: &Arc<Dictionary>) {
        self.resources.replies.adopt(self.env.mesh.dictionary().map(Arc::as_ref), dictionary);
        self.env.adopt(now, dictionary);
        self.stream_nodes = NodeLimits::of(&dictionary.config);
        self.follows_redis_8 = RedisVersion::of(dictionary).major() >= 8;
        if dictionary.groups().version() != self.groups.version() {
            self.cleared = Cleared::default();
        }
        self.groups = GroupView::new(dictionary);
        self.indexes.adopt(dictionary);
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

    /// The engine options, such as the feature level and keyspace notifications, for a command that runs in `range`.
    #[inline]
    pub fn options(&self, range: RangeId) -> Options {
        let level =
            self.env.mesh.dictionary().map_or(FeatureLevel::OLDEST_LIVE, |dictionary| dictionary.feature_level());
        let events = self.env.mesh.dictionary().map(|dictionary| dictionary.config.keyspace_events);
        let events = events.filter(|events| events.is_enabled()).unwrap_or_default();
        let pinned = self.groups.pinned_database(range);
        Options {
            level,
            events,
            packed_bytes: self.env.limits.packed_bytes,
            pinned,
            stream_nodes: self.stream_nodes,
            defers_writes: true,
            follows_redis_8: self.follows_redis_8,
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

    /// Called before a range loses all its keys, by a flush or because its copy may have missed one.
    pub(crate) fn retire_encoder(&mut self, range: RangeId, keyspace: &Keyspace) {
        if !keyspace.is_empty() {
            self.shared.encoders.retire(self.shared.groups.database_of(range));
        }
    }

    #[inline]
    pub fn instant(&self) -> Instant {
        self.now.instant
    }
}
