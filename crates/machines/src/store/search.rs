//! Gives a worker's time to its search indexes and to the queries on them, in slices between which other clients are served.
//!
//! A slice first indexes the queued keys. Only with empty queues do the jobs take turns, so a query sees every earlier write (guard Q1 in
//! docs/internals/protocol.md). What is left goes to the backfills. Work is counted and not timed, so that a simulation repeats itself.

mod check;
mod job;

use std::collections::VecDeque;
use std::time::Duration;

pub use check::find_divergence;
use job::{Job, Turn};
use keyval_messages::request::{NotApplied, Outcome};
use keyval_search::Budget;
use keyval_types::{Instant, Now};

use super::{Effect, Store};
use crate::chain::{Context, PendingRequest, RangeRef, ReplyTo};
use crate::search::protocol::ShardReply;

/// The work after which the worker rests, and the work of one job's turn. A unit is about a nanosecond.
const SLICE_UNITS: u64 = 4_000_000;
const TURN_UNITS: u64 = 500_000;

/// Work that is spread over more than this time needs no rest.
const WINDOW: Duration = Duration::from_millis(8);
const REST: Duration = Duration::from_micros(300);

/// When the next step follows while there is work, and how often a job looks whether the intents in its way are gone.
const SOON: Duration = Duration::from_micros(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Writes to indexed keys wait while more keys than this are queued.
const MAX_QUEUED_KEYS: usize = 2_048;

/// Further requests are refused as busy.
const MAX_JOBS: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Searches {
    /// In the order of their turns.
    jobs: VecDeque<Job>,
    pace: Pace,
    wake_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
enum Pace {
    /// These units are left of the slice that began at this instant.
    Working(u64, Instant),
    /// The slice is used up. Only the next step tells when it has ended.
    Spent,
    RestingUntil(Instant),
}

impl Default for Pace {
    fn default() -> Self {
        Self::RestingUntil(Instant(0))
    }
}

/// A copy has no jobs.
impl Clone for Searches {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Pace {
    /// The work that may be done now.
    fn allowance(&mut self, now: Instant) -> u64 {
        *self = match *self {
            Self::Working(_, since) if now < since + WINDOW => *self,
            Self::RestingUntil(end) if now < end => *self,
            Self::Spent => Self::RestingUntil(now + REST),
            Self::Working(..) | Self::RestingUntil(_) => Self::Working(SLICE_UNITS, now),
        };
        if let Self::Working(units, _) = self { *units } else { 0 }
    }

    fn set_left(&mut self, units: u64) {
        if let Self::Working(_, since) = *self {
            *self = if units == 0 { Self::Spent } else { Self::Working(units, since) };
        }
    }

    fn next_slice(self, now: Instant) -> Instant {
        if let Self::RestingUntil(end) = self { end.max(now + SOON) } else { now + SOON }
    }
}

/// What a worker's search indexes hold, for all its replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexUsage {
    /// Their memory.
    pub bytes: usize,
    /// The written keys that are still to be indexed.
    pub queued_keys: usize,
    /// The parts of queries that are running.
    pub jobs: usize,
}

/// What a store's search indexes hold.
pub fn index_usage(store: &Store) -> IndexUsage {
    let indexes = &store.shared.indexes;
    IndexUsage { bytes: indexes.memory(), queued_keys: indexes.queued(), jobs: store.searches.jobs.len() }
}

impl Store {
    #[inline]
    pub(super) fn has_search_work(&self) -> bool {
        self.shared.indexes.has_work() || self.searches.wake_at.is_some()
    }

    #[inline]
    pub(super) fn search_deadline(&self) -> Option<Instant> {
        self.searches.wake_at
    }

    /// Takes a request for a shard that this store heads. It starts a job, or asks for the result of one that is running.
    #[cold]
    pub(super) fn on_search(&mut self, now: Now, pending: PendingRequest, effects: &mut Vec<Effect>) {
        let waiter = ReplyTo { ticket: pending.ticket, place: pending.place, since: now.instant };
        let job = Job::new(&pending, &self.replicas, &self.shared, now.instant);
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        let jobs = &mut self.searches.jobs;
        let mut job = match job {
            Ok(job) => job,
            Err(reply) => {
                let mut home = self.replicas.range_mut(pending.request.range).expect("the store heads the range");
                home.reply_when_clean(waiter, reply.encode(Vec::new()), &mut ctx);
                return self.touched.push(pending.request.range);
            }
        };
        if let Some(running) = jobs.iter_mut().find(|running| running.id == job.id) {
            running.waiter.replace(waiter).into_iter().for_each(|earlier| send_back(earlier, &mut ctx));
        } else if jobs.len() < MAX_JOBS {
            ctx.shared.indexes.enroll(job.ranges().iter().copied());
            job.waiter = Some(waiter);
            jobs.push_back(job);
        } else {
            pending.refuse_busy(&mut ctx);
        }
        self.searches.wake_at = Some(now.instant);
    }

    /// Does the work that the pace allows. The step must settle afterwards.
    #[inline(never)]
    pub(super) fn advance_searches(&mut self, now: Now, effects: &mut Vec<Effect>) {
        // A long script has taken keys to its own thread, where no index can read them.
        let is_paused = !self.shared.scripts.lent.is_empty();
        let allowance = self.searches.pace.allowance(now.instant);
        if allowance > 0 && !is_paused {
            let mut budget = Budget::new(allowance);
            self.run_slice(now, &mut budget);
            self.searches.pace.set_left(budget.left());
        }
        self.answer_jobs(now, effects);
        let indexes = &mut self.shared.indexes;
        let is_behind = indexes.queued() > if self.searches.jobs.is_empty() { MAX_QUEUED_KEYS } else { 0 };
        // Only a slice that could not empty the queues holds writes for a query.
        let holds_writes = is_behind && !is_paused && (allowance > 0 || indexes.holds_writes);
        let has_released = std::mem::replace(&mut indexes.holds_writes, holds_writes) && !holds_writes;
        self.shared.memory.set_index_bytes(indexes.memory());
        if has_released {
            self.touch_stalled();
        }
    }

    /// Sets the timer at the end of a step, in which held writes may have added to the queues.
    #[inline(never)]
    pub(super) fn schedule_searches(&mut self, now: Instant) {
        let Searches { jobs, pace, wake_at } = &mut self.searches;
        let has_work =
            self.shared.indexes.has_work() || self.shared.indexes.holds_writes || jobs.iter().any(Job::is_runnable);
        let slice = (has_work && self.shared.scripts.lent.is_empty()).then(|| pace.next_slice(now));
        let poll = (!jobs.is_empty()).then(|| now + POLL_INTERVAL);
        *wake_at = slice.or(poll);
    }

    fn run_slice(&mut self, now: Now, budget: &mut Budget) {
        let keyspace_of = |range| self.replicas.range(range).map(RangeRef::keyspace);
        let indexes = &mut self.shared.indexes;
        if std::mem::take(&mut indexes.may_lack_ranges) {
            indexes.enroll(self.replicas.ranges().map(|replica| replica.execution.range()));
        }
        indexes.drain(&keyspace_of, now.wall_ms, budget);
        if indexes.queued() > 0 {
            return;
        }
        let jobs = &mut self.searches.jobs;
        // The jobs get a turn even if the queues have taken the whole slice, because the next writes will fill them again.
        *budget = Budget::new(budget.left().max(u64::from(!jobs.is_empty())));
        let mut idle_turns = 0;
        while idle_turns < jobs.len() && !budget.is_spent() {
            let mut turn = Budget::new(TURN_UNITS);
            let outcome = jobs[0].take_turn(&self.replicas, &mut self.shared, now, &mut turn);
            idle_turns = if outcome == Turn::Worked { 0 } else { idle_turns + 1 };
            budget.spend((TURN_UNITS - turn.left()) as usize);
            jobs.rotate_left(1);
        }
        self.shared.indexes.work_in_background(&keyspace_of, now.wall_ms, budget);
    }

    /// Sends the results, tells the waiters of long jobs to ask again before their routers give up, and drops the jobs that no one asks for.
    fn answer_jobs(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let park = self.shared.park;
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        self.searches.jobs.retain_mut(|job| {
            let Some(waiter) = job.waiter else {
                return now.instant < job.asked_at + ctx.shared.write_timeout() + 2 * park;
            };
            if !job.is_at_head(&self.replicas) {
                send_back(waiter, &mut ctx);
                return false;
            }
            if let Some(result) = job.take_result() {
                let mut home = self.replicas.range_mut(job.home).expect("the store heads the range");
                home.reply_when_clean(waiter, result, &mut ctx);
                self.touched.push(job.home);
                return false;
            }
            if now.instant >= waiter.since + park / 4 {
                let mut home = self.replicas.range_mut(job.home).expect("the store heads the range");
                home.reply_when_clean(waiter, ShardReply::Running.encode(Vec::new()), &mut ctx);
                self.touched.push(job.home);
                job.waiter = None;
                job.asked_at = now.instant;
            }
            true
        });
    }
}

/// Has the router send a request again, to the head that it knows by then.
fn send_back(to: ReplyTo, ctx: &mut Context) {
    ctx.answer(to.ticket, to.place, Outcome::NotApplied(NotApplied::Held));
}
