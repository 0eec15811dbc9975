//! The executor of a shard replica. It owns the shard's keys, and everything that clients wait for
//! or hold there: requests, replies, locks, blocked clients and long scripts.
//!
//! It sends nothing to other replicas, and knows neither their progress nor the leases. It asks
//! [`Replication`] whether it may reply or write, hands it each write, and learns from it which
//! writes are clean. Comments cite the guards of docs/internals/protocol.md.
//!
//! A range is a keyspace and what is derived from it (`ranges`). Every request is addressed to one
//! range, its *home*. A command is either confined to its home, or *spans* the shard and may use
//! any of its ranges (`gate`).
//!
//! # A command
//!
//! A request is decoded once (`request`), and then takes four steps (`execute`):
//!
//! 1. **Admit.** The replica must be the head and hold its leases. A write also needs enough
//!    replicas, room in the log, and memory (`memory`). A resent command is answered from the reply
//!    log. The command's keys must belong here (`groups`), and must not be locked.
//! 2. **Run** (`command`). The handler leaves its changes in a change log, from which they can be
//!    rolled back.
//! 3. **Commit** (`commit`). The changes become one write, with an entry for each range. The write
//!    is appended to the replicated log, as values or as the command itself (`command_replay`).
//! 4. **Reply.** The reply leaves at once if it reflects only clean writes. Otherwise it waits until
//!    they are clean (`replies`), and so do the messages that the command has published (`announce`).
//!
//! So commands run at once and in order, and see each other's writes before those are replicated.
//! Only their replies wait. A command that is blocked in any step has had no effect. Its request is
//! *held* (`held`), and is tried again when its obstacle may be gone, until its time is up (`waiting`).
//!
//! # Commands that span steps
//!
//! A blocked client waits in line for its keys (`blocking`). `WATCH` is a table of keys that have
//! not changed (`watch`). A cross-range transaction holds locks, and then a replicated intent
//! (`cross_range`). A long script borrows keyspaces for a thread of its own (`script`).
//!
//! Intents and the results of blocking pops are records in the keyspaces, so every later head has
//! them. The rest lives in the head's memory, and is dropped when its tenure ends, as it does in a
//! split or merge. Losing it makes a client try again, and never gives a wrong answer.
//!
//! # The head's own writes
//!
//! Only the head decides that a key has expired (`expiry`) or is evicted (`evict`), and deletes the
//! elements of deleted collections (`sweep`). These are ordinary writes, so the other replicas need
//! no clock and no policy to stay identical.
//!
//! `follow` and `mirror` answer backups and mirrors.
//!
//! # Invariants
//!
//! - A keyspace changes only by a write of the log, or while a copy is loaded.
//! - The change log is empty between two commands.
//! - No reply or message leaves before every write that it reflects is clean, or without valid leases.
//! - The requests of one session for one range run in the order of their arrival.
//! - A range that is lent to a script has no lock and no intent.

mod announce;
pub(super) mod blocking;
mod clones;
mod command;
mod command_replay;
mod commit;
mod cross_range;
pub(super) mod disk_faults;
mod evict;
mod execute;
mod expiry;
mod follow;
mod gate;
mod groups;
mod held;
mod memory;
mod mirror;
mod ranges;
mod replies;
mod request;
mod script;
mod sweep;
mod waiting;
pub(super) mod watch;

use keyval_messages::request::NotApplied;
use keyval_types::{Instant, RangeId};

use announce::Announcements;
pub(super) use announce::Listeners;
use blocking::Waiters;
use cross_range::{Audit, Locks};
pub(super) use cross_range::{CommitLeases, KeyTimes, TransactionCounters};
pub(crate) use execute::{Invocation, Operation, Status};
pub(super) use expiry::ExpiryScheduler;
pub(super) use groups::{Cascades, Cleared, GroupView};
use held::HeldRequests;
pub(crate) use memory::{Allowance, Limit, Memory, Policies, Pool, Pressure, Quota, Usage};
pub use memory::{FULL_LEVEL, RemovedKeys};
pub(crate) use ranges::RangeData;
use ranges::{Ranges, Touched};
use replies::WaitingReplies;
pub(super) use request::QueueId;
pub(crate) use request::{PendingRequest, ReplyTo};
use script::Loan;
pub use script::ScriptJob;
pub(crate) use script::ScriptState;
pub(super) use watch::Watches;

use crate::chain::context::{Context, StoreContext};
use keyval_replication::RangeMap;
use keyval_replication::earliest;
use keyval_replication::{Replication, Tenure};

/// One replica's keys, and everything that it keeps for clients.
#[derive(Clone, Debug)]
pub(crate) struct Executor {
    ranges: Ranges,
    touched: Touched,
    /// Whether a command has left work that only the shard's next step does.
    is_unsettled: bool,
    /// The requests that have not run yet. Only a head has any.
    held: HeldRequests,
    /// The replies that wait for replication or for leases.
    replies: WaitingReplies,
    /// The messages and invalidations that wait for their writes to reach all replicas.
    announcements: Announcements,
    /// The locks of cross-range transactions, and the order of the requests that wait for them.
    locks: Locks,
    /// Finds the records that the coordinators of those transactions have left behind.
    audit: Audit,
    /// The clients that are blocked on keys.
    waiters: Waiters,
    /// The long scripts that have borrowed ranges.
    loans: Vec<Loan>,
    /// The newest version of the key groups for whose sake this head has made a write in this epoch.
    announced_groups: u64,
    /// Whether the write that is being committed only moves keys to their groups.
    is_moving_keys: bool,
}

impl Executor {
    pub fn new(ranges: RangeMap<RangeData>) -> Self {
        let ranges = Ranges(ranges);
        Self {
            touched: Touched::new(&ranges),
            ranges,
            is_unsettled: false,
            held: HeldRequests::default(),
            replies: WaitingReplies::default(),
            announcements: Announcements::default(),
            locks: Locks::default(),
            audit: Audit::default(),
            waiters: Waiters::default(),
            loans: Vec::new(),
            announced_groups: 0,
            is_moving_keys: false,
        }
    }

    /// Ends the head's tenure, and returns the keys. The watched keys stay in the store.
    pub fn into_ranges(mut self, replication: &Replication, ctx: &mut Context) -> RangeMap<RangeData> {
        assert!(self.loans.is_empty(), "{}: taken apart while a script runs", replication.id());
        self.end_tenure(replication, ctx);
        self.ranges.0
    }

    #[inline(always)]
    pub fn range(&self, range: RangeId) -> Option<&RangeData> {
        self.ranges.get(range)
    }

    #[inline(always)]
    pub fn range_mut(&mut self, range: RangeId) -> Option<&mut RangeData> {
        self.ranges.get_mut(range)
    }

    pub fn ranges_mut(&mut self) -> &mut [RangeData] {
        self.ranges.values_mut()
    }

    /// Has the shard's next step look after this range.
    #[inline]
    pub fn touch(&mut self, range: RangeId) {
        self.touched.insert(range);
    }

    /// Whether the shard must be settled, because a command has left work for its next step.
    #[inline]
    pub fn is_unsettled(&self) -> bool {
        self.is_unsettled
    }

    /// Whether a step has work left that needs no further input.
    pub fn has_due_work(&self) -> bool {
        !self.touched.is_empty() || self.held.has_due() || self.locks.has_woken()
    }

    /// The number of requests for a range that wait to run.
    pub fn held_requests(&self, range: RangeId) -> usize {
        self.held.count(range)
    }

    /// The number of replies that wait for replication or for leases.
    pub fn waiting_replies(&self) -> usize {
        self.replies.len()
    }

    /// Whether messages or invalidations are waiting to be sent.
    #[inline]
    pub fn has_announcements(&self) -> bool {
        !self.announcements.is_empty()
    }

    /// Whether a request, a reply or an announcement is waiting.
    pub fn has_waiting(&self) -> bool {
        !self.held.is_empty() || self.replies.len() > 0 || self.has_announcements()
    }

    /// Begins a step: returns the ranges that were touched, with their memory use up to date.
    pub fn begin_step(&mut self, replication: &Replication, due: &mut Vec<RangeId>, ctx: &mut Context) {
        self.touched.take(due);
        due.iter().for_each(|range| self.ranges[*range].update_memory_use(replication, ctx.shared));
    }

    /// Does the head's own writes in these ranges, and runs what the log, the locks or new elements
    /// have unblocked.
    pub fn run_waiting(&mut self, replication: &mut Replication, due: &[RangeId], ctx: &mut Context) {
        self.send_replies(replication, ctx);
        for range in due.iter().copied() {
            self.expire_in_turn(replication, range, ctx);
            self.sweep(replication, range, ctx);
            if self.ranges[range].keyspace.ledger_count() > 0 && replication.is_head() {
                self.audit.note_records(ctx);
            }
        }
        self.run_held(replication, ctx);
        self.audit.run(&self.ranges, replication.is_head(), ctx);
        self.wake_waiters(replication, ctx);
        // The seal follows at once, so that no prepare comes between.
        if replication.authority().owes_seal() {
            self.divide_intents(replication, ctx);
        }
    }

    /// Ends a step: sends the announcements of clean writes, ends the requests that have waited too
    /// long, and sets the timers of these ranges and of the shard.
    pub fn finish_step(&mut self, replication: &mut Replication, due: &[RangeId], ctx: &mut Context) {
        self.announcements.release(replication, ctx);
        let suspended_until = self.deadlines_suspended_until(replication, ctx);
        if suspended_until.is_none() {
            self.refuse_overdue(ctx);
            self.replies.refuse_overdue(ctx);
        }
        for range in due.iter().copied() {
            let expiry = self.ranges[range].next_expiry(replication, ctx);
            let sweep = self.next_sweep(replication, range, ctx);
            let range = &mut self.ranges[range];
            ctx.shared.alarms.wake_by(range, earliest([expiry, sweep]));
        }
        let timeout = earliest([self.held.deadline(), self.replies.deadline()]);
        let timeout = timeout.map(|at| at.max(suspended_until.unwrap_or(at)));
        self.wake_by(earliest([timeout, self.locks.deadline(), self.audit.deadline(), self.waiters.deadline()]), ctx);
        self.is_unsettled = false;
    }

    /// Has the shard settled by this time. It uses the timer of its first range.
    #[inline]
    pub fn wake_by(&mut self, deadline: Option<Instant>, ctx: &mut Context) {
        ctx.shared.alarms.wake_by(&mut self.ranges.values_mut()[0], deadline);
    }

    /// Until when timeouts are suspended, because the shard waits for a replica or an archive that
    /// is busy with a large value, for a long script, or for copies that make room.
    #[inline]
    fn deadlines_suspended_until(&self, replication: &Replication, ctx: &Context) -> Option<Instant> {
        let StoreContext { large_transfers, env, resources, memory, .. } = &*ctx.shared;
        if large_transfers.latest() <= ctx.instant() {
            return None;
        }
        let is_waiting = !replication.is_clean()
            || !self.loans.is_empty()
            || resources.archive.is_full(&env.limits)
            || memory.is_waiting_for_spread();
        let until = large_transfers.until_in(replication.chain());
        (is_waiting && ctx.instant() < until).then_some(until)
    }

    /// Starts the epoch that the log has just adopted. Requests that have not run are redirected to
    /// the next head. Executed writes may survive on any copy, so their outcome is uncertain (guard G25).
    pub fn begin_epoch(&mut self, replication: &Replication, tenure: Tenure, ctx: &mut Context) {
        self.announced_groups = 0;
        self.ranges.values_mut().iter_mut().for_each(|range| range.traffic.begin_epoch());
        self.ranges.ranges().iter().for_each(|range| self.touched.insert(*range));
        match tenure {
            Tenure::WasNotHead | Tenure::Continues => {}
            // A head that has only skipped epochs has seen every write that its copy has, so its
            // watches hold (guard G34).
            Tenure::Interrupted => self.forget_promises(replication, ctx),
            Tenure::Restarted => {
                self.forget_watches(ctx);
                self.forget_promises(replication, ctx);
                self.replies.dismiss(replication.epoch(), ctx);
            }
            Tenure::Ended => self.abandon(replication, ctx),
        }
        self.locks.intents.reload(&self.ranges, ctx.instant());
    }

    /// Fails the requests and unsent replies of a shard that this worker no longer heads.
    pub fn abandon(&mut self, replication: &Replication, ctx: &mut Context) {
        self.forget_watches(ctx);
        self.end_tenure(replication, ctx);
    }

    fn end_tenure(&mut self, replication: &Replication, ctx: &mut Context) {
        self.forget_promises(replication, ctx);
        self.replies.dismiss(replication.epoch(), ctx);
        while let Some(pending) = self.held.remove_oldest(ctx) {
            pending.refuse(NotApplied::NotHead(replication.epoch()), ctx);
        }
        self.locks = Locks::default();
    }

    fn forget_watches(&self, ctx: &mut Context) {
        self.ranges.all().iter().for_each(|range| ctx.shared.watches.forget(range.id));
    }

    /// Forgets what holds only while no other node can have been the head.
    fn forget_promises(&mut self, replication: &Replication, ctx: &mut Context) {
        self.ranges.all().iter().for_each(|range| ctx.shared.cleared.forget(range.id));
        self.locks.release_in(|_| true);
        self.dismiss_waiters(replication, ctx);
        self.announcements.drop_all(replication.id(), ctx);
    }

    /// What distinguishes two states in the exhaustive model, besides the timers. Every field is
    /// named, so that the author of a new one must decide whether it does.
    #[cfg(test)]
    pub fn model_state(&self) -> String {
        #[rustfmt::skip]
        let Self {
            ranges, held, replies,
            // In the model no script runs, no client blocks, and there are no transactions and no key groups.
            touched: _, is_unsettled: _, announcements: _, locks: _, audit: _, waiters: _, loans: _, announced_groups: _,
            is_moving_keys: _,
        } = self;
        let keyspaces: Vec<_> = ranges.all().iter().map(|range| &range.keyspace).collect();
        let held: Vec<_> = held.requests().map(|pending| (pending.reply_to, pending.from, &pending.request)).collect();
        format!("{keyspaces:?}{held:?}{replies:?}")
    }
}
