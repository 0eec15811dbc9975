//! A worker's set of shard replicas. The store hands each input to the shards that it concerns, then *settles* each of them once.
//!
//! Settling does the work that the input has unblocked, and sends the forwards, acknowledgements and replies of the whole step together. So
//! batches form without a timer. An idle store has no deadline.
//!
//! `now` must be read after the input was taken from the mailbox. Nothing else changes the store, so a value read in a step is the
//! value at that instant, and leases that are valid at `now` cover it however long the reply takes (guard G11 in docs/internals/protocol.md).
//!
//! `direct` executes commands between steps, and `frames` takes replication frames there. `prefetch` warms the CPU cache, `eviction` frees
//! memory, `recovery` loads the archive, `pending_joins` finds out whether that is worth it, and `salvage` replaces what is damaged. `ring`
//! hands writes to the kernel, `search` runs queries, and `shards` follows splits and merges.

pub mod compression;
mod config;
mod databases;
pub(crate) mod direct;
mod eviction;
mod frames;
mod interface;
mod listeners;
mod log;
mod pending_joins;
mod prefetch;
mod recovery;
mod replicas;
mod ring;
mod salvage;
mod scripts;
pub(crate) mod search;
mod shards;
mod statistics;
pub mod upkeep;

#[cfg(test)]
mod blocked_clients_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Machine;
use crate::chain::{Context, Dataset, PendingRequest, RangeRef, ReplyTo, ShardReplica, StoreContext};
use compression::Compression;
pub use config::{set_own_limits, set_queue_limits};
use eviction::Evictor;
pub use interface::{Config, Effect, Input, Outcomes};
use keyval_dictionary::{Adoption, Leases};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::Record;
use keyval_messages::chain::Change;
use keyval_messages::changes::Changes;
use keyval_messages::ownership::Chain;
use keyval_messages::pool::Pool;
use keyval_messages::request::{NotApplied, RangeOperation, RangeRequest};
use keyval_messages::rewind::{RewindFrame, RewindMessage};
pub use keyval_replication::Replay;
use keyval_replication::{Replication, earliest};
use keyval_types::{Epoch, Incarnation, Instant, NodeId, Now, RangeId, ShardId, Stamp, Version};
use pending_joins::PendingJoins;
pub use prefetch::{KeyLocation, PREFETCH_GROUP};
pub use recovery::Lookup;
use recovery::{PendingLoads, SharedLookup};
use replicas::Replicas;
use salvage::Salvage;
use search::Searches;
use shards::Custody;
pub use shards::Handoff;

pub use crate::chain::{
    Archiving, FULL_LEVEL, Limits, Progress, RemovedKeys, ReplicaSnapshot, ScriptJob, TransferCounters, kill_request,
};

/// The total backlog of all ranges of a store, in bytes. A returning replica catches up from the backlog.
const BACKLOG_BYTES: usize = 256 << 20;

/// The smallest buffer for archive records, in bytes.
const ARCHIVE_BUFFER_BYTES: usize = 64 << 10;

/// The state machine that holds one worker's shard replicas.
#[derive(Clone, Debug)]
pub struct Store {
    pub(crate) config: Config,
    /// This worker's shards of which the node is a member or keeps a copy.
    replicas: Replicas,
    /// Which ranges this worker has received from others or handed over.
    custody: Custody,
    /// The newest dictionary adopted, with the leases that this node had granted by then.
    adoption: Option<Arc<Adoption>>,
    /// The state that the ranges share.
    pub(crate) shared: StoreContext,
    /// An equal share of the node's own limits for each worker, without overrides by `CONFIG SET`.
    limits: Limits,
    /// The memory limit of the node's container, in bytes.
    container_limit: Option<usize>,
    /// This store's part in keeping nodes within their memory limits.
    evictor: Evictor,
    compression: Compression,
    /// The ranges that the current input has affected. Their shards are settled at the end of the step.
    touched: Vec<RangeId>,
    /// The ranges that are still to be loaded from the archive.
    pending_loads: PendingLoads,
    /// The shards that this node is to join once those are loaded.
    pending_joins: PendingJoins,
    /// The lookups in a shared archive, for shards that have lost all their replicas.
    shared_lookups: BTreeMap<ShardId, SharedLookup>,
    /// The ranges that could not be loaded, and that the archive still has.
    damaged: BTreeSet<RangeId>,
    /// The searches for such ranges on other nodes.
    salvages: BTreeMap<ShardId, Salvage>,
    /// The node has every write that this incarnation and the later ones have acknowledged.
    intact_since: Incarnation,
    /// Buffers for the next batch of archive records.
    archive_buffers: Pool,
    /// Inputs that wait for a long script to return the keyspace that it has borrowed.
    deferred: Vec<Input>,
    /// The running queries on the search indexes.
    searches: Searches,
}

impl Machine for Store {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.shared.load.start_step();
        self.shared.cascades.start_step();
        let input = if self.shared.scripts.lent.is_empty() { input } else { self.unless_deferred(input) };
        self.shared.delays.is_after_archive = matches!(input, Input::Archived(_));
        match input {
            Input::Timer => self.shared.watches.trim(now.instant),
            Input::Adopt(adoption) => self.on_adopt(now, adoption, effects),
            Input::Leases(leases) => self.on_leases(leases),
            Input::Batch { ticket, from, requests } => self.on_batch(now, (ticket, from), requests, effects),
            Input::Peer { from, incarnation, frame } if self.pending_joins.is_empty() => {
                self.on_frame(now, (from, incarnation), frame, effects);
            }
            Input::Peer { from, incarnation, frame } => {
                self.on_frame_while_loading(now, (from, incarnation), frame, effects);
            }
            Input::Watches { from, incarnation, handover } => {
                let shard = handover.shard;
                self.with(now, shard, effects, |replica, ctx| replica.on_watches((from, incarnation), handover, ctx));
            }
            Input::Rewind { from, incarnation, frame } => {
                self.on_rewind_frame(now, (from, incarnation), frame, effects)
            }
            Input::LinkUp(node) => self.at_neighbours(now, node, effects, ShardReplica::link_up),
            Input::LinkDown(node) => {
                self.at_neighbours(now, node, effects, ShardReplica::link_down);
                self.drop_waiters_of(now, node, effects);
            }
            Input::Park { range, epoch } => self.with(now, range, effects, |replica, _| {
                // A handover request for another epoch is stale, and is ignored (guard G20).
                if replica.replication.epoch() == epoch {
                    replica.replication.park();
                }
            }),
            Input::Seal { shard, epoch } => self.with(now, shard, effects, |replica, _| {
                if replica.replication.epoch() == epoch {
                    replica.replication.request_seal();
                }
            }),
            Input::Handoff(handoff) => self.on_handoff(now, *handoff, effects),
            Input::Full(full) => self.shared.memory.on_full(full, self.config.me),
            Input::SlowPeers(peers) => {
                self.shared.env.slow_peers = peers;
                let joiners = self.replicas.shards_mut().filter(|replica| !replica.replication.serves());
                self.touched.extend(joiners.map(|replica| replica.id().first_range()));
            }
            Input::LargeTransfers(transfers) => self.shared.large_transfers = transfers,
            Input::Vouch { id, ranges } => self.confirm_serving(id, &ranges, effects),
            Input::Archived(number) => self.on_archived(number),
            Input::ScriptFinished(job) => self.on_script_finished(now, *job, effects),
            Input::KeepNow => self.prepare_shutdown(now),
            Input::FlushArchive => self.shared.resources.archive.flush_now(now.instant),
            Input::KeepAnew(range) => self
                .with(now, range, effects, |replica, ctx| replica.replication.rearchive(&replica.executor, range, ctx)),
            Input::Recollect { id, ranges } => self.report_copies(now, id, &ranges, effects),
            Input::Recalled { range, copy } => self.on_loaded(now, range, copy.map(|copy| *copy), effects),
            Input::Salvaged { range, epoch, copy } => {
                self.on_shared_copy(now, (range, epoch), copy.map(|copy| *copy), effects);
            }
            Input::Count { asker, id, range, epoch, from } => {
                self.with(now, range, effects, |replica, ctx| {
                    replica.replication.start_verification(&replica.executor, range, (asker, id), epoch, from, ctx)
                });
            }
        }
        self.read_archive(effects);
        self.ask_sources(now, effects);
        self.fire_timers(now);
        self.drop_obsolete_copies(now, effects);
        if self.has_search_work() {
            self.advance_searches(now, effects);
        }
        self.compress_growth(now.instant);
        self.settle_within_limits(now, effects);
        if self.has_search_work() {
            self.schedule_searches(now.instant);
        }
        if self.shared.resources.replies.is_sweep_due() {
            let logs = self.replicas.shards_mut().map(|replica| &mut replica.replication);
            Replication::sweep_replies(logs, &mut self.shared.resources.replies);
        }
        self.flush_archive(now, effects);
        self.shared.garbage.free_some(now.instant, self.limits.freed_a_step);
        compression::finish_reads(self);
        #[cfg(feature = "planted")]
        self.shared.env.leases.finish_step(now.instant);
    }

    fn deadline(&self) -> Option<Instant> {
        earliest([
            self.shared.alarms.first(),
            self.shared.garbage.deadline(),
            self.shared.resources.budget.deadline(),
            self.shared.resources.archive.deadline(),
            self.shared.watches.deadline(),
            self.shared.env.retain_until,
            self.evictor.deadline(),
            self.pending_loads.deadline(),
            self.pending_joins.deadline(),
            self.search_deadline(),
        ])
    }
}

impl Store {
    /// A store that holds nothing yet, and knows no dictionary.
    pub fn new(config: Config) -> Self {
        Self::with_limits(config, Limits::default())
    }

    /// Like [`Store::new`], with the given limits.
    pub fn with_limits(config: Config, limits: Limits) -> Self {
        assert!(config.worker < config.workers, "{config:?}");
        Self {
            config,
            replicas: Replicas::default(),
            custody: Custody::default(),
            adoption: None,
            shared: StoreContext::new(&config, limits),
            limits,
            container_limit: None,
            evictor: Evictor::new(&config),
            compression: Compression::default(),
            touched: Vec::new(),
            pending_loads: PendingLoads::default(),
            pending_joins: PendingJoins::default(),
            shared_lookups: BTreeMap::new(),
            damaged: BTreeSet::new(),
            salvages: BTreeMap::new(),
            intact_since: config.incarnation,
            archive_buffers: Pool::new(ARCHIVE_BUFFER_BYTES),
            deferred: Vec::new(),
            searches: Searches::default(),
        }
    }

    /// The internal state of a range, for tests that compare states.
    #[cfg(test)]
    pub(crate) fn internals(&self, range: RangeId) -> (&StoreContext, Option<&ShardReplica>) {
        (&self.shared, self.replicas.shard(range))
    }

    /// A snapshot of a replica's state. None if this node neither is a member nor keeps a copy.
    pub fn inspect(&self, range: RangeId, now: Now) -> Option<ReplicaSnapshot> {
        self.replicas.shard(range).map(|replica| replica.inspect(range, now, &self.shared))
    }

    /// The chain of a range as this store knows it. None if this node neither is a member nor keeps a copy.
    pub fn chain(&self, range: RangeId) -> Option<&Arc<Chain>> {
        self.replica(range).map(|replica| replica.replication.chain())
    }

    /// The replication progress of a range's shard. None if this node neither is a member nor keeps a copy.
    pub fn progress(&self, range: RangeId) -> Option<Progress> {
        self.replica(range).map(|replica| replica.replication.progress(range))
    }

    /// The stamp with which a range is archived. None if this node has no copy of it.
    pub fn stamp_of(&self, range: RangeId) -> Option<Stamp> {
        self.replica(range).map(|replica| replica.replication.log().stamp_of(range))
    }

    /// The size of the largest backlog among the shards, in bytes.
    pub fn largest_backlog(&self) -> usize {
        self.replicas.shards().map(|replica| replica.replication.log().backlog_bytes()).max().unwrap_or(0)
    }

    /// Whether this node may reply as the head of a range at this instant. That holds for at most one node of the mesh.
    pub fn may_reply(&self, range: RangeId, now: Now) -> bool {
        self.replica(range).is_some_and(|replica| replica.replication.may_reply_at(now.instant, &self.shared.env))
    }

    /// Whether this node may serve reads of a range at this instant without being its head.
    pub fn serves_replica_reads(&self, range: RangeId, now: Now) -> bool {
        self.replica(range)
            .is_some_and(|replica| replica.replication.serves_replica_reads_at(now.instant, &self.shared.env))
    }

    /// A digest of all keys and values of a range.
    pub fn digest(&self, range: RangeId) -> Option<u64> {
        self.keyspace(range).map(Keyspace::digest)
    }

    /// The number of keys in this node's copy of a range, whether or not it serves.
    pub fn keys(&self, range: RangeId) -> usize {
        self.keyspace(range).map_or(0, Keyspace::len)
    }

    /// The ranges of which this store has a replica or a leftover copy.
    pub fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.replicas.ranges().map(RangeRef::id)
    }

    /// The keys and values of a replica, for checkers.
    pub fn keyspace(&self, range: RangeId) -> Option<&Keyspace> {
        self.replica(range).map(RangeRef::keyspace)
    }

    /// Corrupts a copy without replicating the change, as a flipped bit or a bug would. For scenarios that test the detection of that.
    pub fn tamper(&mut self, range: RangeId, change: &Change) {
        self.replicas
            .shard_mut(range)
            .into_iter()
            .for_each(|replica| replica.executor.keyspace_mut(range).apply(change));
    }

    /// Counters of what was sent to other replicas.
    pub fn transfers(&self) -> TransferCounters {
        self.shared.resources.transfers
    }

    /// Bytes of changes that the archive does not have yet.
    pub fn unarchived(&self) -> usize {
        self.shared.resources.archive.bytes()
    }

    /// The number of changes that the archive does not have yet.
    pub fn unarchived_changes(&self) -> u64 {
        self.shared.resources.archive.changes()
    }

    /// The number of writes since this store started, if it has no archive.
    pub fn volatile_writes(&self) -> u64 {
        self.shared.resources.archive.volatile_writes
    }

    /// The number of changes that the archive has synced since this store started.
    pub fn archived_changes(&self) -> u64 {
        self.shared.resources.archive.archived_changes()
    }

    /// How many cross-range transactions hold in-memory locks here, counted once for each range. Prepared ones do not count.
    pub fn lock_holders(&self) -> usize {
        self.replicas.shards().map(|replica| replica.executor.lock_holders()).sum()
    }

    /// How many commands have waited for the locks of a cross-range transaction, without being part of one.
    pub fn lock_waits(&self) -> u64 {
        self.shared.transactions.waits
    }

    /// How often a request has been checked against the locks of cross-range transactions, on arrival or while it waited.
    pub fn lock_operations(&self) -> u64 {
        self.shared.transactions.lock_operations
    }

    /// How many requests this store's heads have received from the coordinators of cross-range transactions.
    pub fn transaction_requests(&self) -> u64 {
        self.shared.transactions.requests
    }

    /// How many replicated writes this store's heads have made to prepare and end cross-range transactions.
    pub fn transaction_writes(&self) -> u64 {
        self.shared.transactions.writes
    }

    /// The numbers of expired and evicted keys.
    pub fn removed_keys(&self) -> RemovedKeys {
        self.shared.memory.gone()
    }

    /// How many fields of hashes this store's heads have deleted because they expired.
    pub fn expired_fields(&self) -> u64 {
        self.shared.memory.expired_fields()
    }

    /// The bytes that count toward the memory limit: all keys and values in this store.
    pub fn used_bytes(&self) -> usize {
        self.shared.memory.held()
    }

    /// The approximate memory of keys and values, including those still to be freed but excluding the backlogs.
    pub fn dataset(&self) -> usize {
        let keyspaces = self.replicas.ranges().map(RangeRef::keyspace);
        let held = keyspaces.map(|keyspace| keyspace.bytes() + keyspace.orphan_bytes()).sum::<usize>();
        let old = self.replicas.ranges().map(|range| range.replication.copy().old_bytes(range.id())).sum::<usize>();
        held + old + self.shared.garbage.bytes() + self.shared.indexes.memory()
    }

    /// The approximate memory of all ranges, including the backlogs and what is still to be freed.
    pub fn memory(&self) -> usize {
        self.dataset() + self.replicas.shards().map(|replica| replica.replication.log().backlog_bytes()).sum::<usize>()
    }

    /// The version of the newest dictionary that this store has processed.
    pub fn version(&self) -> Version {
        self.shared.env.mesh.version()
    }

    /// The number of waiting commands and replies.
    pub fn waiting(&self) -> usize {
        self.shared.load.waiting()
    }

    #[inline]
    pub(crate) fn replica(&self, range: RangeId) -> Option<RangeRef<'_>> {
        self.replicas.range(range)
    }

    /// Acts on the replica of the shard that has this range.
    fn with(
        &mut self,
        now: Now,
        range: impl Into<RangeId>,
        effects: &mut Vec<Effect>,
        act: impl FnOnce(&mut ShardReplica, &mut Context),
    ) {
        let range = range.into();
        let Some(replica) = self.replicas.shard_mut(range) else { return };
        act(replica, &mut Context { now, shared: &mut self.shared, effects, expected: 1 });
        self.touched.push(range);
    }

    pub(crate) fn take_flush_counts(&mut self) -> BTreeMap<RangeId, (u64, usize)> {
        self.shared.flushed.take_counts(|range| self.replicas.shard(range).map(|replica| &replica.replication))
    }

    fn at_neighbours(
        &mut self,
        now: Now,
        node: NodeId,
        effects: &mut Vec<Effect>,
        act: impl Fn(&mut ShardReplica, NodeId, &mut Context),
    ) {
        for replica in self.replicas.shards_mut().filter(|replica| replica.replication.is_neighbour(node)) {
            act(replica, node, &mut Context { now, shared: &mut self.shared, effects, expected: 1 });
            self.touched.push(replica.id().first_range());
        }
    }

    /// Drops the blocked clients of a node whose link broke, so that they hold up no others.
    fn drop_waiters_of(&mut self, now: Now, node: NodeId, effects: &mut Vec<Effect>) {
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        for ShardReplica { replication, executor, .. } in
            self.replicas.shards_mut().filter(|it| it.executor.has_waiters())
        {
            executor.release_waiters(replication, |caller| caller.node == node, &mut ctx);
            self.touched.push(replication.id().first_range());
        }
    }

    fn on_batch(
        &mut self,
        now: Now,
        (ticket, from): (u64, NodeId),
        requests: Vec<RangeRequest>,
        effects: &mut Vec<Effect>,
    ) {
        let count = requests.len();
        let mut requests = requests.into_iter();
        let mut last_writer = None;
        for place in 0..count {
            if place % PREFETCH_GROUP == 0 {
                self.prefetch_requests(requests.as_slice());
            }
            let request = requests.next().expect("the loop runs once per request");
            let range = request.range();
            let mut ctx = Context { now, shared: &mut self.shared, effects, expected: count - place };
            let mut pending =
                PendingRequest::new(ReplyTo { ticket, place: place as u32, since: now.instant }, from, request);
            pending.follows_write = last_writer == Some(pending.request.session);
            if pending.request.write {
                last_writer = Some(pending.request.session);
            }
            if pending.is_over_step_limit(ctx.shared) {
                pending.refuse_with_queue(NotApplied::Busy, &mut ctx);
                continue;
            }
            let replica =
                self.replicas.shard_mut(range).filter(|replica| !replica.replication.membership().is_fragment());
            let Some(ShardReplica { replication, executor, .. }) = replica else {
                let chain = self.adoption.as_ref().and_then(|adoption| chain_of(adoption, range));
                pending.refuse(NotApplied::NotHead(chain.map(|chain| chain.epoch).unwrap_or_default()), &mut ctx);
                continue;
            };
            match pending.request.operation {
                _ if !replication.is_head() => {
                    if executor.execute_request(replication, &mut pending, &mut ctx).is_err() {
                        pending.refuse_with_queue(NotApplied::NotHead(replication.epoch()), &mut ctx);
                    }
                }
                RangeOperation::Search(_) => {
                    self.on_search(now, pending, effects);
                    continue;
                }
                RangeOperation::Log(_) => {
                    self.on_log_request(now, &pending, effects);
                    continue;
                }
                _ => executor.submit(replication, pending, &mut ctx),
            }
            if executor.is_unsettled() && self.touched.last() != Some(&replication.id().first_range()) {
                self.touched.push(replication.id().first_range());
            }
        }
    }

    fn on_rewind_frame(
        &mut self,
        now: Now,
        sender: (NodeId, Incarnation),
        frame: RewindFrame,
        effects: &mut Vec<Effect>,
    ) {
        let chain = (frame.shard, frame.epoch);
        match frame.message {
            RewindMessage::ReadRange { range, after } => self.on_read_range(sender.0, chain, (range, after), effects),
            RewindMessage::RangePart(part) => self.on_range_part(now, sender.0, chain, *part, effects),
            _ => self.with(now, frame.shard, effects, |replica, ctx| {
                replica.replication.on_rewind_frame(&mut replica.executor, sender, frame, ctx);
            }),
        }
    }

    /// Adopts a new dictionary. Ranges whose chain is the same allocation as before are skipped.
    fn on_adopt(&mut self, now: Now, adoption: Arc<Adoption>, effects: &mut Vec<Effect>) {
        let dictionary = Arc::clone(&adoption.published.dictionary);
        // Adoptions arrive in version order. The same version is repeated when only the commander has changed.
        if dictionary.version < self.shared.env.mesh.version() {
            return;
        }
        let before = self.adoption.replace(Arc::clone(&adoption));
        let before = before.as_ref().map(|before| &*before.published.dictionary);
        if before.is_none() && self.replicas.shards().next().is_some() {
            self.extend_retention(now);
        }
        if let Some(before) = before {
            self.drop_forgotten_ranges(now, (before, &dictionary), effects);
        }
        self.adopt_limits(&dictionary);
        self.share_backlog(&dictionary);
        let groups_before = self.shared.groups.version();
        self.shared.adopt(now.instant, &dictionary);
        self.adopt_memory_rules(now, &dictionary);
        let mut ranges = self.accept_handoffs(now, effects);
        ranges.extend(dictionary.changed_ranges(before).map(|(range, _)| range));
        ranges.extend((dictionary.chains.len()..before.map_or(0, |it| it.chains.len())).map(|it| RangeId(it as u16)));
        self.adopt_ranges(now, &ranges, effects);
        if self.shared.groups.version() != groups_before {
            self.on_groups_changed(now, effects);
        }
        self.touched.extend(self.replicas.stalled());
    }

    fn on_leases(&mut self, leases: Arc<Leases>) {
        self.shared.env.leases.replace(leases);
        self.touched.extend(self.replicas.stalled());
    }

    /// Reports which of these shards this incarnation serves in exactly the given epoch, before the commander removes another
    /// replica (guard G19).
    fn confirm_serving(&mut self, id: u64, ranges: &[(RangeId, Epoch)], effects: &mut Vec<Effect>) {
        let serves = |(range, epoch): &&(RangeId, Epoch)| {
            self.replica(*range)
                .is_some_and(|replica| replica.replication.serves() && replica.replication.epoch() == *epoch)
        };
        let ranges = ranges.iter().filter(serves).map(|(range, _)| *range).collect();
        effects.push(Effect::Vouched { id, ranges });
    }

    fn prepare_shutdown(&mut self, now: Now) {
        if self.limits.archiving != Archiving::Off {
            (self.limits.archiving, self.shared.env.limits.archiving) = (Archiving::Through, Archiving::Through);
        }
        self.shared.resources.archive.flush_now(now.instant);
    }

    fn on_archived(&mut self, number: u64) {
        let was_full = self.shared.resources.archive.is_full(&self.shared.env.limits);
        let settled = self.shared.resources.archive.settle(number);
        for (range, place) in settled {
            let Some(replica) = self.replicas.shard_mut(range) else { continue };
            replica.replication.on_archived(place);
            self.touched.push(range);
        }
        if was_full && !self.shared.resources.archive.is_full(&self.shared.env.limits) {
            self.touched.extend(self.replicas.shards().map(|replica| replica.id().first_range()));
        }
    }

    fn flush_archive_now(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.shared.resources.archive.flush_now(now.instant);
        self.flush_archive(now, effects);
    }

    /// Hands the unflushed changes to the archive, if a flush is due.
    fn flush_archive(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let Some((gone, changed)) = self.shared.resources.archive.take(now.instant) else { return };
        let mut records: Vec<Record> =
            gone.into_iter().map(|range| Record { range, copy: None, changes: Changes::default() }).collect();
        let (mut copies, mut snapshot_bytes) = (Vec::with_capacity(changed.len()), 0);
        self.archive_buffers.reserve(self.shared.resources.archive.unflushed_bytes());
        records.reserve(changed.len());
        for range in changed {
            // A replica that was dropped since it changed already has a deletion record.
            let Some(ShardReplica { replication, executor, .. }) = self.replicas.shard_mut(range) else { continue };
            let taken = replication.take_archive_records(
                executor,
                now.instant,
                &self.limits,
                &mut self.archive_buffers,
                &mut records,
            );
            let Some((position, more)) = taken else { continue };
            snapshot_bytes += more;
            copies.push((range, position));
        }
        let number = self.shared.resources.archive.record_batch(copies, snapshot_bytes);
        let is_awaited = self.shared.resources.archive.take_awaited();
        effects.push(Effect::Archive { number, records, is_awaited });
    }

    /// Schedules `settle` for the ranges whose timers have fired.
    fn fire_timers(&mut self, now: Now) {
        while let Some(range) = self.shared.alarms.pop_due(now.instant) {
            if let Some(data) = self.replicas.range_mut(range) {
                data.alarm = None;
            }
            self.touched.push(range);
        }
    }

    fn settle(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.settle_touched(now, effects);
        // Confirmations may have freed flow-control room, so let the full copies that were waiting for it continue.
        while let Some(range) = self.shared.resources.window.next_range(&self.shared.env.limits) {
            self.touched.push(range);
            self.settle_touched(now, effects);
        }
        while let Some(range) = self.shared.resources.budget.next_range(now.instant) {
            self.touched.push(range);
            self.settle_touched(now, effects);
        }
    }

    fn settle_touched(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut touched = std::mem::take(&mut self.touched);
        touched.retain_mut(|range| {
            let Some(replica) = self.replicas.shard_mut(*range) else { return false };
            replica.executor.touch(*range);
            *range = replica.id().first_range();
            true
        });
        touched.dedup();
        touched.sort_unstable();
        touched.dedup();
        for id in touched.drain(..) {
            let Some(replica) = self.replicas.shard_mut(id) else { continue };
            replica.settle(&mut Context { now, shared: &mut self.shared, effects, expected: 1 });
        }
        self.touched = touched;
    }
}

fn chain_of(adoption: &Adoption, range: RangeId) -> Option<&Arc<Chain>> {
    adoption.published.dictionary.chains.get(range.0 as usize)
}
