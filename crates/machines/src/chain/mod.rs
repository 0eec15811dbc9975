//! A node's replica of one range, which has two parts:
//!
//! - `replication` owns the log: stamps, the backlog, leases, neighbours, transfers and the archive. It knows no command.
//! - `execution` owns the keys, and runs commands on them. It asks the log whether it may, appends its writes, and replies once they are clean.
//!
//! Each opens with its protocol. `RangeReplica` holds both, and decides in which order they work during a step. `context` is the state
//! that the ranges of a store share.

mod context;
mod execution;
pub(crate) mod replication;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::chain::{ChainFrame, Change};
use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, Instant, NodeId, Now, RangeId, Sequence};

pub(super) use context::{Context, StoreContext};
pub use context::{Limits, TransferCounters};
use execution::Execution;
pub(crate) use execution::{Allowance, Debt, Limit, Memory, Policies, Pool, Pressure, Quota, ScriptState, Usage};
pub(super) use execution::{
    DECISION_LIFETIME, Invocation, Operation, PendingRequest, ReplyTo, Status, split_aged_reply,
};
pub use execution::{FULL_LEVEL, RECEIPT_LIFETIME, RemovedKeys, ScriptJob, kill_request};
pub(super) use replication::AccessKind;
pub use replication::{Archiving, Progress, ReplicaSnapshot, position_in};
use replication::{Dataset, Replication};

pub use crate::deprecated::chain::*;
use crate::exactly_once::WriteId;

/// This node's replica of one range.
#[derive(Clone, Debug)]
pub(super) struct RangeReplica {
    pub replication: Replication,
    pub execution: Execution,
}

impl RangeReplica {
    /// An empty replica that has adopted no chain yet.
    pub fn new(range: RangeId) -> Self {
        Self { replication: Replication::new(range), execution: Execution::new(range, Keyspace::new()) }
    }

    /// A replica loaded from the archive at startup. It serves nothing until its chain lists it.
    pub fn from_archive(range: RangeId, archived: ArchivedCopy, keyspace: Keyspace) -> Self {
        Self { replication: Replication::from_archive(range, archived), execution: Execution::new(range, keyspace) }
    }

    #[inline]
    pub fn range(&self) -> RangeId {
        self.replication.range()
    }

    /// The range's list of replicas, from the newest dictionary that this replica has processed.
    pub fn chain(&self) -> &Arc<Chain> {
        self.replication.chain()
    }

    #[inline]
    pub fn keyspace(&self) -> &Keyspace {
        self.execution.keyspace()
    }

    /// The approximate memory of the replica, including its backlog.
    pub fn bytes(&self) -> usize {
        self.keyspace().bytes() + self.keyspace().orphan_bytes() + self.replication.backlog_bytes()
    }

    /// A snapshot of the replica's state.
    pub fn inspect(&self, now: Now, shared: &StoreContext) -> ReplicaSnapshot {
        ReplicaSnapshot {
            len: self.keyspace().len(),
            digest: self.keyspace().digest(),
            held: self.execution.held_commands(),
            waiting: self.execution.waiting_replies(),
            ..self.replication.inspect(now.instant, shared)
        }
    }

    /// Adopts a newer committed chain. Returns whether the copy is still needed.
    pub fn adopt(&mut self, chain: &Arc<Chain>, promises: &BTreeMap<NodeId, Instant>, ctx: &mut Context) -> bool {
        let Some(tenure) = self.replication.adopt(&mut self.execution, chain, promises, ctx) else { return true };
        self.execution.begin_epoch(&self.replication, tenure, ctx);
        self.replication.is_needed(ctx)
    }

    /// Handles a replication message from another node.
    pub fn on_frame(&mut self, from: NodeId, incarnation: Incarnation, frame: ChainFrame, ctx: &mut Context) {
        self.replication.on_frame(&mut self.execution, from, incarnation, frame, ctx);
    }

    /// Resynchronises with a neighbour after a new link.
    pub fn link_up(&mut self, node: NodeId, ctx: &mut Context) {
        self.replication.link_up(&mut self.execution, node, ctx);
    }

    pub fn link_down(&mut self, node: NodeId, ctx: &mut Context) {
        self.replication.link_down(&mut self.execution, node, ctx);
    }

    /// Corrupts this copy, for tests: the change is neither replicated nor archived.
    pub fn tamper(&mut self, change: &Change) {
        self.execution.keyspace_mut().apply(change);
    }

    /// Archives the whole copy again, because the archive has lost it.
    pub fn rearchive(&mut self, ctx: &mut Context) {
        self.replication.rearchive(&self.execution, ctx);
    }

    /// Leaves the reply to the tail, if that is safe. The write must be the last command that ran, and its reply must be waiting.
    pub fn leave_reply_to_tail(&mut self, id: &WriteId, ctx: &mut Context) -> bool {
        let is_left = !self.execution.has_announcements() && self.replication.leave_reply_to_tail(id, ctx);
        if is_left {
            self.execution.forget_last_reply(ctx);
        }
        is_left
    }

    /// Whether this replica can evict keys now.
    pub fn may_evict(&mut self, ctx: &Context) -> bool {
        self.replication.is_head() && self.replication.accepts_writes(ctx)
    }

    /// Whether this head waits for a write to reach all replicas.
    pub fn is_replicating(&self, sequence: Sequence) -> bool {
        self.replication.is_head() && self.replication.clean() < sequence
    }

    /// Whether new leases, or the expiry of an earlier head's, could unblock anything.
    pub fn waits_for_leases(&self) -> bool {
        self.execution.has_waiting() || self.replication.commit_waits_for_leases()
    }

    /// Does all work that the store's latest input has unblocked, and sends the resulting messages in batches. Returns the next deadline.
    pub fn settle(&mut self, ctx: &mut Context) -> Option<Instant> {
        let Self { replication, execution } = self;
        execution.update_memory_use(replication, ctx.shared);
        replication.advance(execution, ctx);
        execution.reply_and_clean_up(replication, ctx);
        let before = replication.applied();
        let locks_deadline = execution.run_waiting(replication, ctx);
        if replication.applied() != before {
            // The new writes must also go to a joining replica that is receiving a full copy, and may exceed the buffer for it.
            replication.send_parts(execution, ctx);
        }
        replication.forward(execution, ctx);
        // Timeouts come before `report_parked`: an overdue reply may be all that keeps the head from being ready for a handover.
        execution.announce_and_time_out(replication, ctx);
        let has_waiting_replies = execution.waiting_replies() > 0;
        replication.report_parked(has_waiting_replies, ctx);
        replication.finish_step(execution, ctx);
        let log_deadline = replication.next_deadline(execution.has_waiting(), has_waiting_replies, ctx);
        [log_deadline, execution.next_deadline(replication, ctx), locks_deadline].into_iter().flatten().min()
    }

    /// Leaves a chain that no longer exists, and fails its queued commands and unsent replies.
    pub fn abandon(&mut self, ctx: &mut Context) {
        self.replication.abandon(ctx);
        self.execution.abandon(&self.replication, ctx);
    }

    /// Destroys the replica, once the node is not a member and the copy is no longer needed.
    pub fn free(self, ctx: &mut Context) {
        self.execution.free(ctx);
        self.replication.free(ctx);
    }

    /// Prefetches the fields that this kind of access needs into the CPU cache, without reading any.
    #[inline(always)]
    pub fn prefetch(&self, access: AccessKind) {
        self.replication.prefetch(access);
        self.execution.prefetch(access);
    }

    /// Prefetches the backlog, the reply log and the lists of unacknowledged writes. For a replicated or archived write, call it after `prefetch`.
    #[inline]
    pub fn prefetch_lists(&self) {
        self.replication.prefetch_logs();
        self.prefetch_dirty();
    }

    /// Prefetches the dirty keys and waiting replies, which an acknowledgement updates.
    #[inline]
    pub fn prefetch_dirty(&self) {
        self.replication.prefetch_dirty();
        if self.replication.is_head() {
            self.execution.prefetch_replies();
        }
    }
}
