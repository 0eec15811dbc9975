//! A node's replica of one shard, which has two parts:
//!
//! - `replication` owns the shard's log: stamps, the backlog, leases, neighbours, transfers and the archive. It knows no command.
//! - Each range has an `execution`, which owns its keys and runs commands on them. It asks the log whether it may, appends its writes,
//!   and replies once they are clean.
//!
//! Each opens with its protocol. `ShardReplica` holds both, and decides in which order they work during a step. `context` is the state
//! that the shards of a store share.

mod alarms;
pub(crate) mod context;
mod execution;
pub(crate) mod indexes;
mod ranges;
pub(crate) mod replication;
mod watches;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_control::dictionary::Shard;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::chain::ChainFrame;
use keyval_messages::client::Reply;
use keyval_messages::ownership::Chain;
use keyval_messages::watches::WatchHandover;
use keyval_types::{Incarnation, Instant, NodeId, Now, RangeId};

pub(super) use context::{Context, StoreContext};
pub use context::{Limits, TransferCounters};
use execution::Execution;
pub(crate) use execution::{Allowance, Limit, Memory, Policies, Pool, Pressure, Quota, ScriptState, Usage};
pub(super) use execution::{DECISION_LIFETIME, Invocation, Operation, PendingRequest, ReplyTo, Status};
pub use execution::{FULL_LEVEL, RemovedKeys, ScriptJob};
pub use keyval_engine::commands::blocking::RECEIPT_LIFETIME;
pub use keyval_engine::commands::scripting::kill_request;
use ranges::{Ranges, Siblings};
pub(super) use replication::AccessKind;
use replication::Replication;
use replication::range_map::RangeMap;
pub use replication::{Archiving, Progress, ReplicaSnapshot, position_in};

pub use crate::deprecated::chain::*;
use crate::exactly_once::WriteId;

/// This node's replica of one shard, or a fragment of one (`replication::regroup`).
#[derive(Clone, Debug)]
pub(super) struct ShardReplica {
    pub replication: Replication,
    pub ranges: Ranges,
    /// The watched keys that the head of this epoch has sent for a handover.
    received_watches: Option<WatchHandover>,
}

/// One range of a replica, with its shard's log.
pub(super) struct RangeMut<'a> {
    pub replication: &'a mut Replication,
    pub execution: &'a mut Execution,
}

/// Like [`RangeMut`], for reading.
#[derive(Clone, Copy)]
pub(super) struct RangeRef<'a> {
    pub replication: &'a Replication,
    pub execution: &'a Execution,
}

impl ShardReplica {
    fn new(replication: Replication, executions: RangeMap<Execution>) -> Self {
        Self { replication, ranges: Ranges::new(executions), received_watches: None }
    }

    /// One range that was loaded from the archive. It serves nothing until its chain lists it.
    pub fn from_archive(range: RangeId, archived: ArchivedCopy, keyspace: Keyspace) -> Self {
        let executions = RangeMap::new([(range, Execution::new(range, keyspace))]);
        Self::new(Replication::from_archive(range, archived), executions)
    }

    /// Builds a shard's replica from all that this node has of its ranges, which may be nothing.
    /// The caller adopts the shard's chain next.
    pub fn assemble(shard: &Shard, fragments: Vec<Self>, ctx: &mut Context) -> Self {
        let mut logs = Vec::new();
        let mut executions = BTreeMap::new();
        for Self { replication, ranges, .. } in fragments {
            for (range, mut execution) in ranges.executions.into_entries() {
                if replication.has_copy_of(range) {
                    executions.insert(range, execution);
                } else {
                    execution.abandon(&replication, ctx);
                    ctx.shared.alarms.cancel(&mut execution);
                    execution.free(ctx);
                }
            }
            logs.push(replication);
        }
        let (replication, keeps_role) = Replication::assemble(shard, logs, ctx);
        if !keeps_role {
            executions.values_mut().for_each(|execution| execution.abandon(&replication, ctx));
        }
        let execution = |range: &RangeId| {
            (*range, executions.remove(range).unwrap_or_else(|| Execution::new(*range, Keyspace::new())))
        };
        Self::new(replication, RangeMap::new(shard.ranges().iter().map(execution)))
    }

    /// Cuts the replica into one fragment for each shard that has some of its ranges.
    pub fn into_fragments(self, shard_of: impl Fn(RangeId) -> RangeId, ctx: &mut Context) -> Vec<Self> {
        let logs = self.replication.into_fragments(&shard_of, ctx);
        let parts = logs.into_iter().zip(self.ranges.executions.split_by(shard_of));
        parts.map(|(replication, executions)| Self::new(replication, executions)).collect()
    }

    /// Sends a fragment's clients to the next worker, and takes it out of this store's accounts.
    pub fn leave_store(&mut self, ctx: &mut Context) {
        for execution in self.ranges.executions.values_mut() {
            ctx.shared.alarms.cancel(execution);
            execution.leave_store(&self.replication, ctx);
        }
        self.replication.leave_store(ctx);
    }

    /// Adds a fragment that has come from another worker to this store's accounts.
    pub fn enter_store(&mut self, ctx: &mut Context) {
        self.replication.enter_store(ctx);
        ctx.shared.indexes.may_lack_ranges = true;
        self.for_each_range(|range| range.execution.update_memory_use(range.replication, ctx.shared));
    }

    /// The id of the shard, or the first range of a fragment.
    #[inline]
    pub fn id(&self) -> RangeId {
        self.replication.id()
    }

    #[inline(always)]
    pub fn range(&self, range: RangeId) -> Option<RangeRef<'_>> {
        Some(RangeRef { replication: &self.replication, execution: self.ranges.executions.get(range)? })
    }

    #[inline(always)]
    pub fn range_mut(&mut self, range: RangeId) -> Option<RangeMut<'_>> {
        Some(RangeMut { replication: &mut self.replication, execution: self.ranges.executions.get_mut(range)? })
    }

    /// Like [`ShardReplica::range_mut`], with the other ranges.
    #[inline]
    pub fn split(&mut self, range: RangeId) -> Option<(RangeMut<'_>, Siblings<'_>)> {
        let (execution, siblings) = self.ranges.split(range)?;
        Some((RangeMut { replication: &mut self.replication, execution }, siblings))
    }

    pub fn for_each_range(&mut self, mut visit: impl FnMut(RangeMut<'_>)) {
        for execution in self.ranges.executions.values_mut() {
            visit(RangeMut { replication: &mut self.replication, execution });
        }
    }

    /// Adopts a newer committed chain. Returns whether the copy is still needed.
    pub fn adopt(&mut self, chain: &Arc<Chain>, promises: &BTreeMap<NodeId, Instant>, ctx: &mut Context) -> bool {
        let generation = self.replication.chain().generation;
        let Some(tenure) = self.replication.adopt(&mut self.ranges, chain, promises, ctx) else { return true };
        self.for_each_range(|range| range.execution.begin_epoch(range.replication, tenure, ctx));
        let has_taken_over = self.replication.is_head() && chain.generation == generation;
        if let Some(handover) = self.received_watches.take().filter(|_| has_taken_over) {
            watches::import(handover, ctx);
        }
        self.ranges.touch_all();
        self.replication.is_needed(ctx)
    }

    /// Handles a replication message from another node.
    #[inline]
    pub fn on_frame(&mut self, from: NodeId, incarnation: Incarnation, frame: ChainFrame, ctx: &mut Context) {
        self.replication.on_frame(&mut self.ranges, from, incarnation, frame, ctx);
    }

    /// Resynchronises with a neighbour after a new link.
    pub fn link_up(&mut self, node: NodeId, ctx: &mut Context) {
        self.replication.link_up(&mut self.ranges, node, ctx);
    }

    pub fn link_down(&mut self, node: NodeId, ctx: &mut Context) {
        self.replication.link_down(&mut self.ranges, node, ctx);
    }

    /// Whether new leases, or the expiry of an earlier head's, could unblock anything.
    pub fn waits_for_leases(&self) -> bool {
        self.ranges.has_waiting() || self.replication.commit_waits_for_leases()
    }

    /// Does all work that the store's latest input has unblocked, sends the resulting messages in batches, and sets the timers.
    pub fn settle(&mut self, ctx: &mut Context) {
        // A fragment's clients wait until the shard is assembled, which touches all ranges.
        if self.replication.is_fragment() {
            return;
        }
        let mut due = std::mem::take(&mut ctx.shared.settling);
        loop {
            self.ranges.take_due(&mut due);
            self.settle_ranges(&due, ctx);
            due.clear();
            if !self.ranges.has_touched() {
                break;
            }
        }
        ctx.shared.settling = due;
    }

    fn settle_ranges(&mut self, due: &[RangeId], ctx: &mut Context) {
        let Self { replication, ranges, .. } = self;
        due.iter().for_each(|range| ranges.executions[*range].update_memory_use(replication, ctx.shared));
        replication.advance(ranges, ctx);
        ranges.send_replies(replication, ctx);
        let before = replication.applied();
        for range in due {
            let (execution, mut siblings) = ranges.split(*range).expect("the shard has the range");
            execution.reply_and_clean_up(replication, ctx);
            let locks_deadline = execution.run_waiting(replication, &mut siblings, ctx);
            ctx.shared.alarms.wake_by(execution, locks_deadline);
        }
        replication.seal_if_requested(ctx);
        if replication.applied() != before {
            // The new writes must also go to a joining replica that is receiving a full copy, and may exceed the buffer for it.
            replication.send_parts(ranges, ctx);
        }
        replication.forward_in_batches(ranges, ctx);
        ranges.announce(due, replication, ctx);
        // Timeouts come before `report_parked`: an overdue reply may be all that keeps the head from being ready for a handover.
        for range in due {
            let execution = &mut ranges.executions[*range];
            execution.time_out(replication, ctx);
            let deadline = execution.next_deadline(replication, ctx);
            ctx.shared.alarms.wake_by(execution, deadline);
            ranges.note_waiting(*range);
        }
        let has_waiting_replies = ranges.has_waiting_replies();
        replication.report_parked(has_waiting_replies, watches::send_to_replicas, ctx);
        replication.finish_step(ranges, ctx);
        let deadline = replication.next_deadline(ranges.has_waiting(), has_waiting_replies, ctx);
        ctx.shared.alarms.wake_by(&mut ranges.executions[replication.id()], deadline);
    }

    /// Leaves a chain that no longer exists, and fails its queued commands and unsent replies.
    pub fn abandon(&mut self, ctx: &mut Context) {
        self.replication.abandon(ctx);
        self.for_each_range(|range| range.execution.abandon(range.replication, ctx));
    }

    /// Destroys the replica, once the node is not a member and the copy is no longer needed.
    pub fn free(self, ctx: &mut Context) {
        for (_, mut execution) in self.ranges.executions.into_entries() {
            ctx.shared.alarms.cancel(&mut execution);
            execution.free(ctx);
        }
        self.replication.free(ctx);
    }
}

impl RangeMut<'_> {
    /// Leaves the reply to the tail, if that is safe. The write must be the last command that ran, and its reply must be waiting.
    pub fn leave_reply_to_tail(&mut self, id: &WriteId, ctx: &mut Context) -> bool {
        let is_left = !self.execution.has_announcements() && self.replication.leave_reply_to_tail(id, ctx);
        if is_left {
            self.execution.forget_last_reply(ctx);
        }
        is_left
    }

    /// Sends a reply that may reflect any write so far, once those are clean (guard G11). The caller must have the shard settled.
    pub fn reply_when_clean(&mut self, to: ReplyTo, reply: Reply, ctx: &mut Context) {
        self.execution.reply_when_clean(self.replication, to, reply, ctx);
    }

    /// Whether this replica can evict keys now.
    pub fn may_evict(&mut self, ctx: &Context) -> bool {
        self.replication.is_head() && self.replication.accepts_writes(ctx)
    }
}

impl<'a> RangeRef<'a> {
    #[inline]
    pub fn keyspace(self) -> &'a Keyspace {
        self.execution.keyspace()
    }

    /// A snapshot of the range's state.
    pub fn inspect(self, now: Now, shared: &StoreContext) -> ReplicaSnapshot {
        ReplicaSnapshot {
            len: self.keyspace().len(),
            digest: self.keyspace().digest(),
            held: self.execution.held_commands(),
            waiting: self.execution.waiting_replies(),
            ..self.replication.inspect(now.instant, shared)
        }
    }

    /// Prefetches the fields that this kind of access needs into the CPU cache, without reading any.
    #[inline(always)]
    pub fn prefetch(self, access: AccessKind) {
        self.replication.prefetch(access);
        self.execution.prefetch(access);
    }

    /// Prefetches the backlog, the reply log and the lists of unacknowledged writes. For a replicated or archived write, call it after `prefetch`.
    #[inline]
    pub fn prefetch_lists(self) {
        self.replication.prefetch_logs();
        self.prefetch_dirty();
    }

    /// Prefetches the dirty keys and waiting replies, which an acknowledgement updates.
    #[inline]
    pub fn prefetch_dirty(self) {
        self.replication.prefetch_dirty();
        if self.replication.is_head() {
            self.execution.prefetch_replies();
        }
    }
}
