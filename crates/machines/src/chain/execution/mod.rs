//! Executes the commands of one range of a replica. It owns the keys, and everything that clients wait for or hold: queues, locks, watches and scripts.
//!
//! It sends nothing to other replicas, and knows neither their progress nor the leases. It asks [`Replication`] whether it may reply or write,
//! hands it each write, and learns from it which writes are clean. Comments cite the guards of docs/internals/protocol.md.
//!
//! # A command
//!
//! A request is decoded once (`request`), and then takes four steps (`execute`):
//!
//! 1. **Admit.** The replica must be the head and hold its leases. A write also needs enough replicas, room in the log, and memory (`memory`).
//!    A resent command is answered from the reply log. The command's keys must belong here (`groups`), and must not be locked.
//! 2. **Run.** The handler works on the keyspace, and leaves its changes in a change log, from which they can be rolled back.
//! 3. **Commit.** The changes become one write. It passes the commit hook (`commit`), and is appended to the replicated log, as values or as
//!    the command itself (`command_replay`).
//! 4. **Reply.** The reply leaves at once if it reflects only clean writes. Otherwise it waits until they are clean (`queue`), and so do the
//!    messages that the command has published (`announce`).
//!
//! So commands run at once and in order, and see each other's writes before those are replicated. Only their replies wait. A command that
//! cannot be admitted has had no effect. It is *held* in the range's queue, and tried again in a later step until its time is up.
//!
//! A command may also use the other ranges of its shard (`shard`). It takes the same steps, and is still one write.
//!
//! # Commands that span steps
//!
//! A blocked client waits in line for its keys (`blocking`). `WATCH` is a table of keys that have not changed (`watch`). A cross-range
//! transaction holds locks, and then a replicated intent (`cross_range`). A long script borrows the keyspace for a thread of its own (`script`).
//! Intents and the results of blocking pops are records in the keyspace, so every later head has them. The rest lives in the head's memory, and
//! is dropped when its tenure ends: losing it makes a client try again, and never gives a wrong answer.
//!
//! # The head's own writes
//!
//! Only the head decides that a key has expired (`expiry`) or is evicted (`evict`), and deletes the elements of deleted collections (`sweep`).
//! These are ordinary writes, so the other replicas need no clock and no policy to stay identical.
//!
//! `follow`, `mirror` and `key_count` answer backups, mirrors and `INFO`.
//!
//! # Invariants
//!
//! - The keyspace changes only by a write of the log, or while a copy is loaded.
//! - No reply or message leaves before every write that it reflects is clean, or without valid leases.
//! - The commands of one session run in the order of their arrival.

mod announce;
pub(super) mod blocking;
mod command_replay;
mod commit;
mod cross_range;
mod evict;
mod execute;
mod expiry;
mod follow;
mod groups;
mod key_count;
mod memory;
mod mirror;
mod queue;
mod request;
mod script;
pub(super) mod shard;
mod sweep;
pub(super) mod watch;

use std::collections::VecDeque;
use std::mem::offset_of;

use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;
use keyval_messages::request::{BatchKind, NotApplied};
use keyval_types::{Instant, RangeId, prefetch};

pub(super) use announce::Listeners;
use announce::{Announcements, Released};
use blocking::{Purge, Waiters};
pub(crate) use cross_range::DECISION_LIFETIME;
pub(super) use cross_range::{CommitLeases, KeyTimes, TransactionCounters};
use cross_range::{Locks, RangeTimes};
pub(crate) use execute::{Invocation, Operation, ReplyTo, Status};
pub(super) use expiry::ExpiryScheduler;
use groups::GroupState;
pub(super) use groups::{Cascades, Cleared, GroupView};
pub(crate) use memory::{Allowance, Limit, Memory, Policies, Pool, Pressure, Quota, Usage};
pub use memory::{FULL_LEVEL, RemovedKeys};
pub(crate) use queue::PendingRequest;
use queue::Queue;
pub(super) use queue::Session;
use request::RequestKind;
use script::Loan;
pub use script::ScriptJob;
pub(crate) use script::ScriptState;
use sweep::Sweep;
pub(super) use watch::Watches;

use crate::chain::context::Context;
use crate::chain::ranges::Siblings;
use crate::chain::replication::{AccessKind, Replication, Tenure};

/// One replica's keys, and everything that it keeps for clients. The field order is the memory layout.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub(crate) struct Execution {
    // The fields that every command reads come first.
    /// The range that this is a replica of.
    range: RangeId,
    /// This replica's part in the store's memory use.
    memory: Usage,
    /// Present while a long script has borrowed the keyspace to run on its own thread.
    loan: Option<Box<Loan>>,
    /// Present while clients are blocked on keys of this head.
    waiters: Option<Box<Waiters>>,
    /// The locks of cross-range transactions, at the head.
    locks: Locks,
    /// The published messages, notifications and invalidations that wait for their writes to reach all replicas.
    announcements: Announcements,
    /// The keys and values.
    keyspace: Keyspace,
    /// The commands that wait to run, and the replies that wait to be sent.
    queue: Queue,
    /// When the store's timer for this range fires: at the range's next deadline, or earlier.
    alarm: Option<Instant>,
    /// This range's next turn to delete expired keys, while it has some left over.
    expiry_turn: Option<Instant>,
    /// When the keys last changed, for reads across ranges.
    times: RangeTimes,
    /// What this replica keeps for key groups.
    groups: GroupState,
    /// The number of keys with a TTL when `expiry_turn` was scheduled, or when expired keys were last deleted ahead of it.
    ttl_key_count: usize,
    /// The progress of deleting the elements of deleted collections.
    sweep: Sweep,
    /// When to delete old receipts (stored replies for retried commands). Present while this head has any.
    purge: Option<Purge>,
}

impl Execution {
    pub fn new(range: RangeId, keyspace: Keyspace) -> Self {
        Self {
            range,
            memory: Usage::default(),
            loan: None,
            waiters: None,
            locks: Locks::default(),
            announcements: Announcements::default(),
            keyspace,
            queue: Queue::default(),
            alarm: None,
            expiry_turn: None,
            times: RangeTimes::default(),
            groups: GroupState::default(),
            ttl_key_count: 0,
            sweep: Sweep::default(),
            purge: None,
        }
    }

    #[inline]
    pub fn range(&self) -> RangeId {
        self.range
    }

    /// When the store's timer for this range fires.
    pub fn alarm(&self) -> Option<Instant> {
        self.alarm
    }

    pub fn set_alarm(&mut self, alarm: Option<Instant>) {
        self.alarm = alarm;
    }

    /// The number of commands that wait to run.
    pub fn held_commands(&self) -> usize {
        self.queue.held()
    }

    /// The number of replies that wait for replication or for leases.
    pub fn waiting_replies(&self) -> usize {
        self.queue.waiting()
    }

    /// Whether messages or invalidations are waiting to be sent, so that `settle` must be called.
    #[inline]
    pub fn has_announcements(&self) -> bool {
        !self.announcements.is_empty()
    }

    /// Whether a command, a reply, or a pub/sub message or invalidation is waiting in this range.
    pub fn has_waiting(&self) -> bool {
        self.queue.waiting() > 0 || self.is_stalled()
    }

    /// Whether anything but replies is waiting, which any progress of the log may unblock.
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.queue.held() > 0 || self.has_announcements() || self.locks.has_waiters()
    }

    /// Executes or queues a request at the head. Returns whether the caller must call `settle`.
    pub fn submit(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        pending: PendingRequest,
        ctx: &mut Context,
    ) -> bool {
        if replication.predates_tenure(pending.request.id.as_ref()) {
            pending.refuse_with_session(NotApplied::NotHead(replication.epoch()), ctx);
            return false;
        }
        if matches!(pending.kind, RequestKind::Kill) && self.kill_scripts(ctx) {
            pending.answer(Reply::ok(), ctx);
            return false;
        }
        let before = replication.applied();
        let is_participant = matches!(
            pending.kind,
            RequestKind::Participant(_) | RequestKind::Batch(BatchKind::Prepare | BatchKind::Resolve)
        );
        ctx.shared.transactions.requests += u64::from(is_participant);
        // A cross-range transaction's request skips the queue, because the queued writes may be waiting for that transaction to finish.
        let is_behind_held = self.queue.holds_back(&pending) && !is_participant;
        let blocked =
            if is_behind_held { Err(pending) } else { self.execute_request(replication, siblings, pending, ctx) };
        if let Err(pending) = blocked {
            self.queue.hold(pending, ctx);
        }
        replication.applied() != before
            || self.has_waiting()
            || self.waiters.is_some()
            || self.locks.is_active()
            || is_participant
    }

    /// Forgets the last waiting reply, which another replica will send.
    pub fn forget_last_reply(&mut self, ctx: &mut Context) {
        self.queue.forget_last_reply(ctx);
    }

    /// Sends the replies that the commit point has released, and deletes expired keys and orphaned elements if their turn has come.
    pub fn reply_and_clean_up(&mut self, replication: &mut Replication, ctx: &mut Context) {
        self.send_replies(replication, ctx);
        self.expire_in_turn(replication, ctx);
        self.sweep(replication, ctx);
    }

    /// Runs the commands that wait for the log, for locks or for keys. Returns the next deadline of the locks.
    pub fn run_waiting(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        ctx: &mut Context,
    ) -> Option<Instant> {
        self.run_held(replication, siblings, ctx);
        let has_transactions = self.has_transactions() && (replication.is_head() || self.locks.is_active());
        let deadline = if has_transactions { self.settle_transactions(replication, siblings, ctx) } else { None };
        self.purge_receipts(replication, ctx);
        self.wake_waiters(replication, ctx);
        deadline
    }

    /// Moves the announcements of clean writes to `released`.
    #[inline]
    pub fn release_announcements(
        &mut self,
        released: &mut Vec<Released>,
        replication: &mut Replication,
        ctx: &Context,
    ) {
        self.announcements.release(self.range, released, replication, ctx);
    }

    /// Ends the requests that have waited too long.
    pub fn time_out(&mut self, replication: &mut Replication, ctx: &mut Context) {
        if self.deadlines_suspended_until(replication, ctx).is_none() {
            self.queue.expire_overdue(ctx);
        }
    }

    /// When something next expires or times out, apart from locks.
    pub fn next_deadline(&mut self, replication: &Replication, ctx: &mut Context) -> Option<Instant> {
        let expiry = self.next_expiry(replication, ctx);
        let sweep = self.next_sweep(replication, ctx);
        let timeout = self
            .queue
            .next_deadline(ctx.shared)
            .map(|at| at.max(self.deadlines_suspended_until(replication, ctx).unwrap_or(at)));
        [timeout, expiry, sweep, self.next_blocking_deadline()].into_iter().flatten().min()
    }

    /// Starts the epoch that the log has just adopted. Commands that have not run are redirected to the next head. Executed writes may
    /// survive on any copy, so their outcome is uncertain (guard G25).
    pub fn begin_epoch(&mut self, replication: &Replication, tenure: Tenure, ctx: &mut Context) {
        self.groups.reset();
        if matches!(tenure, Tenure::WasNotHead | Tenure::Continues) {
            return;
        }
        // A head that has only skipped epochs has seen every write that its copy has (guard G34).
        if tenure != Tenure::Interrupted {
            ctx.shared.watches.forget(self.range);
        }
        self.forget_promises(ctx);
        self.dismiss_waiters(replication, ctx);
        self.announcements.drop_all(self.range, ctx);
        if tenure == Tenure::Ended {
            self.locks.dismiss_waiters(replication.epoch(), ctx);
            self.queue.dismiss_all(replication.epoch(), ctx);
        } else if tenure == Tenure::Restarted {
            self.queue.dismiss_waiting(replication.epoch(), ctx);
        }
    }

    /// Fails the queued commands and unsent replies of a range that no longer exists, or that this worker no longer heads.
    pub fn abandon(&mut self, replication: &Replication, ctx: &mut Context) {
        ctx.shared.watches.forget(self.range);
        self.forget_promises(ctx);
        self.locks.dismiss_waiters(replication.epoch(), ctx);
        self.dismiss_waiters(replication, ctx);
        self.announcements.drop_all(self.range, ctx);
        self.queue.dismiss_all(replication.epoch(), ctx);
    }

    /// Forgets what holds for one tenure of a head: absent keys and locks.
    fn forget_promises(&mut self, ctx: &mut Context) {
        ctx.shared.cleared.forget(self.range);
        self.locks.release_all();
    }

    /// Takes the range out of this store's accounts, before it moves to another worker.
    pub fn leave_store(&mut self, replication: &Replication, ctx: &mut Context) {
        self.abandon(replication, ctx);
        self.release_memory(ctx.shared);
        ctx.shared.indexes.reset(self.range);
        self.expiry_turn = None;
        self.sweep = Sweep::default();
    }

    /// Destroys the keys. Their memory is freed incrementally.
    pub fn free(mut self, ctx: &mut Context) {
        assert!(self.queue.is_empty(), "{}: freed while clients wait", self.range);
        self.release_memory(ctx.shared);
        ctx.shared.indexes.reset(self.range);
        ctx.shared.garbage.add_keyspace(self.keyspace);
    }

    /// Prefetches the fields that this kind of access needs into the CPU cache, without reading any.
    #[inline(always)]
    pub fn prefetch(&self, access: AccessKind) {
        match access {
            AccessKind::Read => prefetch::prefix(self, offset_of!(Self, queue) + size_of::<VecDeque<PendingRequest>>()),
            AccessKind::Write => prefetch::prefix(self, offset_of!(Self, groups)),
            AccessKind::SharedWrite => prefetch::value(self),
        }
    }

    /// Prefetches the waiting replies, which a write and an acknowledgement update.
    #[inline]
    pub fn prefetch_replies(&self) {
        self.queue.prefetch();
    }

    /// What distinguishes two states in the exhaustive model, besides the alarm. Every field is named, so that the author of a new one
    /// must decide whether it does.
    #[cfg(test)]
    pub fn model_state(&self) -> String {
        #[rustfmt::skip]
        let Self {
            keyspace, queue,
            // In the model no key expires, no script runs, no client blocks, and there are no transactions and no key groups.
            range: _, memory: _, loan: _, waiters: _, locks: _, announcements: _, alarm: _, expiry_turn: _, times: _, groups: _,
            ttl_key_count: _, sweep: _, purge: _,
        } = self;
        format!("{keyspace:?}{queue:?}")
    }
}
