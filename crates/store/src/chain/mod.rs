//! A node's replica of one shard, which has two parts:
//!
//! - `replication` owns the shard's log: stamps, the backlog, leases, neighbours, transfers and the archive. It knows no command.
//! - `execution` owns the shard's keys and runs commands on them. It asks the log whether it may, appends its writes, and replies once
//!   they are clean.
//!
//! The first is the crate `keyval_replication`. Each opens with its protocol. `ShardReplica` holds both, and decides in which order they work during a step. `context` is the state
//! that the shards of a store share.

mod alarms;
pub(crate) mod context;
mod execution;
pub(crate) mod indexes;
mod watches;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_dictionary::Shard;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::chain::ChainFrame;
use keyval_messages::ownership::Chain;
use keyval_messages::watches::WatchHandover;
use keyval_types::{Incarnation, Instant, NodeId, Now, RangeId, ShardId, Stamp};

pub(super) use context::{Context, StoreContext};
use execution::Executor;
pub(super) use execution::RangeData;
pub(super) use execution::disk_faults::damage_text;
pub(crate) use execution::{Allowance, Limit, Memory, Policies, Pool, Pressure, Quota, ScriptState, Usage};
pub use execution::{FULL_LEVEL, RemovedKeys, ScriptJob};
pub(super) use execution::{Invocation, Operation, PendingRequest, ReplyTo, Status};
pub use keyval_engine::commands::scripting::kill_request;
pub(super) use keyval_replication::Dataset;
pub use keyval_replication::{Archiving, Limits, Progress, ReplicaSnapshot, TransferCounters, position_in};
use keyval_replication::{RangeMap, Replication};

/// This node's replica of one shard, or a fragment of one (`replication::regroup`).
#[derive(Clone, Debug)]
pub(super) struct ShardReplica {
    pub replication: Replication,
    pub executor: Executor,
    /// The watched keys that the head of this epoch has sent for a handover.
    received_watches: Option<WatchHandover>,
}

/// One range of a replica, with its shard's log.
#[derive(Clone, Copy)]
pub(super) struct RangeRef<'a> {
    pub replication: &'a Replication,
    pub data: &'a RangeData,
}

impl ShardReplica {
    fn new(replication: Replication, ranges: RangeMap<RangeData>) -> Self {
        Self { replication, executor: Executor::new(ranges), received_watches: None }
    }

    /// One range that was loaded from the archive. It serves nothing until its chain lists it.
    pub fn from_archive(range: RangeId, archived: ArchivedCopy, keyspace: Keyspace) -> Self {
        Self::new(Replication::from_archive(range, archived), RangeMap::new([(range, RangeData::new(range, keyspace))]))
    }

    /// Builds a shard's replica from all that this node has of its ranges, which may be nothing.
    /// `unloaded` has the ranges that are only in its archive. The caller adopts the shard's chain next.
    pub fn assemble(shard: &Shard, fragments: Vec<Self>, unloaded: Vec<(RangeId, Stamp)>, ctx: &mut Context) -> Self {
        let mut logs = Vec::new();
        let mut copies = BTreeMap::new();
        for Self { replication, executor, .. } in fragments {
            for (range, data) in executor.into_ranges(&replication, ctx).into_entries() {
                if replication.has_copy_of(range) {
                    copies.insert(range, data);
                } else {
                    data.free(ctx);
                }
            }
            logs.push(replication);
        }
        let (replication, keeps_role) = Replication::assemble(shard, logs, unloaded, ctx);
        if !keeps_role {
            copies.keys().for_each(|range| ctx.shared.watches.forget(*range));
        }
        let entry =
            |range: &RangeId| (*range, copies.remove(range).unwrap_or_else(|| RangeData::new(*range, Keyspace::new())));
        Self::new(replication, RangeMap::new(shard.ranges().iter().map(entry)))
    }

    /// Cuts the replica into one fragment for each shard that has some of its ranges. The clients
    /// that wait here try again at the heads of the new shards.
    pub fn into_fragments(self, shard_of: impl Fn(RangeId) -> ShardId, ctx: &mut Context) -> Vec<Self> {
        let ranges = self.executor.into_ranges(&self.replication, ctx);
        let logs = self.replication.into_fragments(&shard_of, ctx);
        logs.into_iter().zip(ranges.split_by(shard_of)).map(|(log, ranges)| Self::new(log, ranges)).collect()
    }

    /// Takes a fragment out of this store's accounts, before it moves to another worker.
    pub fn leave_store(&mut self, ctx: &mut Context) {
        assert!(!self.executor.has_waiting(), "{}: moves while clients wait", self.id());
        self.executor.ranges_mut().iter_mut().for_each(|data| data.leave_store(ctx));
        self.replication.leave_store(&mut ctx.shared.resources);
    }

    /// Adds a fragment that has come from another worker to this store's accounts.
    pub fn enter_store(&mut self, ctx: &mut Context) {
        self.replication.enter_store(&mut ctx.shared.resources);
        ctx.shared.indexes.may_lack_ranges = true;
        self.executor.ranges_mut().iter_mut().for_each(|data| data.update_memory_use(&self.replication, ctx.shared));
    }

    /// The id of the shard, or the first range of a fragment.
    #[inline]
    pub fn id(&self) -> ShardId {
        self.replication.id()
    }

    #[inline(always)]
    pub fn range(&self, range: RangeId) -> Option<RangeRef<'_>> {
        Some(RangeRef { replication: &self.replication, data: self.executor.range(range)? })
    }

    /// Adopts a newer committed chain. Returns whether the copy is still needed.
    pub fn adopt(&mut self, chain: &Arc<Chain>, promises: &BTreeMap<NodeId, Instant>, ctx: &mut Context) -> bool {
        let generation = self.replication.chain().generation;
        let Some(tenure) = self.replication.adopt(&mut self.executor, chain, promises, ctx) else { return true };
        self.executor.begin_epoch(&self.replication, tenure, ctx);
        let has_taken_over = self.replication.is_head() && chain.generation == generation;
        if let Some(handover) = self.received_watches.take().filter(|_| has_taken_over) {
            watches::import(handover, ctx);
        }
        self.replication.is_needed(&ctx.shared.env)
    }

    /// Handles a replication message from another node.
    #[inline]
    pub fn on_frame(&mut self, from: NodeId, incarnation: Incarnation, frame: ChainFrame, ctx: &mut Context) {
        self.replication.on_frame(&mut self.executor, (from, incarnation), frame, ctx);
    }

    /// Resynchronises with a neighbour after a new link.
    pub fn link_up(&mut self, node: NodeId, ctx: &mut Context) {
        self.replication.link_up(&mut self.executor, node, ctx);
    }

    pub fn link_down(&mut self, node: NodeId, ctx: &mut Context) {
        self.replication.link_down(&mut self.executor, node, ctx);
    }

    /// Whether new leases, or the expiry of an earlier head's, could unblock anything.
    pub fn waits_for_leases(&self) -> bool {
        self.executor.has_waiting() || self.replication.commit_waits_for_leases()
    }

    /// Whether this replica can evict keys now.
    pub fn may_evict(&mut self, ctx: &Context) -> bool {
        self.replication.is_head() && self.replication.accepts_writes(ctx)
    }

    /// Does all work that the store's latest input has unblocked, sends the resulting messages in batches, and sets the timers.
    pub fn settle(&mut self, ctx: &mut Context) {
        // A fragment has no clients, and assembling its shard touches all ranges.
        if self.replication.membership().is_fragment() {
            return;
        }
        let mut due = std::mem::take(&mut ctx.shared.settling);
        loop {
            self.settle_once(&mut due, ctx);
            due.clear();
            if !self.executor.has_due_work() {
                break;
            }
        }
        ctx.shared.settling = due;
    }

    /// `due` is a buffer for the ranges that were touched.
    fn settle_once(&mut self, due: &mut Vec<RangeId>, ctx: &mut Context) {
        let Self { replication, executor, .. } = self;
        executor.begin_step(replication, due, ctx);
        replication.advance(executor, ctx);
        let before = replication.applied();
        executor.run_waiting(replication, due, ctx);
        replication.seal_if_requested(ctx);
        if replication.applied() != before {
            // The new writes must also go to a joining replica that is receiving a full copy, and may exceed the buffer for it.
            replication.send_parts(executor, ctx);
        }
        replication.forward_in_batches(executor, ctx);
        // Timeouts come before `report_parked`: an overdue reply may be all that keeps the head from being ready for a handover.
        executor.finish_step(replication, due, ctx);
        let has_waiting_replies = executor.waiting_replies() > 0;
        replication.report_parked(has_waiting_replies, watches::send_to_replicas, ctx);
        replication.finish_step(executor, ctx);
        executor.wake_by(replication.next_deadline(executor.has_waiting(), has_waiting_replies, ctx), ctx);
    }

    /// Leaves a chain that no longer exists, and fails its held requests and unsent replies.
    pub fn abandon(&mut self, ctx: &mut Context) {
        self.replication.abandon(ctx);
        self.executor.abandon(&self.replication, ctx);
    }

    /// Destroys the replica, once the node is not a member and the copy is no longer needed.
    pub fn free(self, ctx: &mut Context) {
        self.executor.into_ranges(&self.replication, ctx).into_entries().for_each(|(_, data)| data.free(ctx));
        self.replication.free(ctx);
    }

    /// A snapshot of a range's state.
    pub fn inspect(&self, range: RangeId, now: Now, shared: &StoreContext) -> ReplicaSnapshot {
        ReplicaSnapshot {
            len: self.executor.keyspace(range).len(),
            digest: self.executor.keyspace(range).digest(),
            held: self.executor.held_requests(range),
            waiting: self.executor.waiting_replies(),
            ..self.replication.inspect(now.instant, &shared.env)
        }
    }
}

impl<'a> RangeRef<'a> {
    #[inline]
    pub fn id(self) -> RangeId {
        self.data.id()
    }

    #[inline]
    pub fn keyspace(self) -> &'a Keyspace {
        self.data.keyspace()
    }
}
