//! Gives a worker's time to its search indexes and to the queries on them, in slices between which other clients are served.
//!
//! A slice first indexes the queued keys. Only with an empty queue do the jobs take turns, so a query sees every earlier write (guard Q1 in
//! docs/internals/protocol.md). What is left goes to the backfills. Work is counted and not timed, so that a simulation repeats itself.

mod check;
mod job;
mod scope;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use check::find_divergence;
use job::{Job, Leftovers, Turn, failed};
use keyval_messages::request::{NotApplied, Outcome};
use keyval_search::{Budget, CellSizes};
use keyval_types::{Instant, Now, RangeId, Version};
use keyval_wire::codec;
use scope::Scopes;

use super::{Effect, Store};
use crate::chain::indexes::WorkerKeys;
use crate::chain::{Context, PendingRequest, ReplyTo, damage_text};
use crate::search::protocol::{ShardReply, ShardRequest};
use keyval_meter::Reservation;

/// The work after which the worker rests, and the work of one job's turn. A unit is about a nanosecond.
const SLICE_UNITS: u64 = 4_000_000;
const TURN_UNITS: u64 = 500_000;

/// Work that is spread over more than this time needs no rest.
const WINDOW: Duration = Duration::from_millis(8);
const REST: Duration = Duration::from_micros(300);

/// When the next step follows while there is work, and how often a job looks whether the intents or scripts in its way are gone.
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
    leftovers: Vec<Leftovers>,
    scopes: Scopes,
    memory: Arc<keyval_meter::Budget>,
    pace: Pace,
    /// Whether the last slice has done all that could be done while scripts have some ranges.
    is_blocked: bool,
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
    /// The version of the store's dictionary, unless the store has yet to index a replica that it has received.
    pub indexed_version: Option<Version>,
}

/// What a store's search indexes hold.
pub fn index_usage(store: &Store) -> IndexUsage {
    let indexes = &store.shared.indexes;
    IndexUsage {
        bytes: indexes.memory(),
        queued_keys: indexes.queued(),
        jobs: store.searches.jobs.len(),
        indexed_version: (!indexes.lacks_new_ranges()).then(|| store.shared.env.mesh.version()),
    }
}

/// Has a store's queries count toward the limit of its node.
pub fn set_query_memory(store: &mut Store, memory: Arc<keyval_meter::Budget>) {
    store.searches.memory = memory;
}

/// Gives a new store cells so small that the simulator's few vectors split and dissolve them.
pub fn with_tiny_cells(mut store: Store) -> Store {
    store.shared.indexes.cell_sizes = CellSizes::TINY;
    store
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

    /// Takes a request for a shard that this store heads.
    #[cold]
    pub(super) fn on_search(&mut self, now: Now, pending: PendingRequest, effects: &mut Vec<Effect>) {
        let waiter = pending.reply_to;
        let range = pending.request.range();
        self.searches.wake_at = Some(now.instant);
        let outcome = self.job_for(now, &pending);
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        match outcome {
            Ok(Some(position)) => {
                let earlier = self.searches.jobs[position].waiter.replace(waiter);
                earlier.into_iter().for_each(|earlier| send_back(earlier, &mut ctx));
            }
            Ok(None) => pending.refuse_with_queue(NotApplied::Busy, &mut ctx),
            Err(reply) => {
                let home = self.replicas.shard_mut(range).expect("the store heads the range");
                home.executor.reply_when_clean(&home.replication, waiter, reply.encode(Vec::new()), &mut ctx);
                self.touched.push(range);
            }
        }
    }

    /// The position of the job that a request starts or asks for again, or None if there are too many. An error is the reply to a
    /// request that needs no job.
    #[expect(clippy::result_large_err, reason = "a request has one such result")]
    fn job_for(&mut self, now: Now, pending: &PendingRequest) -> Result<Option<usize>, ShardReply> {
        let request: ShardRequest = codec::decode(&pending.request.contents()[0]).map_err(|error| failed(&error))?;
        let Searches { jobs, scopes, memory, .. } = &mut self.searches;
        if request.cancels {
            let cancelled = failed(&"ERR the query was cancelled");
            let own = jobs.iter_mut().filter(|job| job.id.0 == pending.from && job.id.1.0 == request.id.0);
            own.for_each(|job| job.cancel(&cancelled));
            return Err(cancelled);
        }
        if let Some(position) = jobs.iter().position(|job| job.id == (pending.from, request.id)) {
            return Ok(Some(position));
        }
        if jobs.len() >= MAX_JOBS {
            return Ok(None);
        }
        let home = pending.request.range();
        let shard = self.replicas.shard(home).expect("the store heads the range");
        if let Some(range) =
            shard.replication.ranges().iter().find(|it| self.shared.env.mesh.damaged_ranges().contains(it))
        {
            return Err(failed(&damage_text(*range)));
        }
        let scope = scopes.get(home, shard, &request.ranges).ok_or(ShardReply::Again)?;
        let indexes = &mut self.shared.indexes;
        jobs.push_back(Job::new(
            (pending, request),
            scope,
            &self.replicas,
            indexes,
            Reservation::new(memory),
            now.instant,
        )?);
        Ok(Some(jobs.len() - 1))
    }

    /// Does the work that the pace allows. The step must settle afterwards.
    #[inline(never)]
    pub(super) fn advance_searches(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let allowance = self.searches.pace.allowance(now.instant);
        self.searches.is_blocked = false;
        if allowance > 0 {
            let mut budget = Budget::new(allowance);
            self.run_slice(now, &mut budget);
            self.searches.pace.set_left(budget.left());
            self.searches.is_blocked = !budget.is_spent() && !self.shared.scripts.lent.is_empty();
        }
        self.answer_jobs(now, effects);
        let indexes = &mut self.shared.indexes;
        let is_behind = indexes.queued() > if self.searches.jobs.is_empty() { MAX_QUEUED_KEYS } else { 0 };
        // Only a slice that could not empty the queue holds writes for a query.
        let holds_writes = is_behind && (allowance > 0 || indexes.holds_writes);
        let has_released = std::mem::replace(&mut indexes.holds_writes, holds_writes) && !holds_writes;
        self.shared.memory.set_index_bytes(indexes.memory());
        if self.update_awaited_ranges() || has_released {
            self.touched.extend(self.replicas.stalled());
        }
    }

    /// Tells the scripts which ranges the jobs are waiting for. Returns whether that has changed.
    fn update_awaited_ranges(&mut self) -> bool {
        let asked_for = self.searches.jobs.iter().filter(|job| job.waiter.is_some());
        let awaited: BTreeSet<RangeId> = asked_for.flat_map(|job| &job.awaited).copied().collect();
        let has_changed = awaited.iter().ne(&self.shared.scripts.awaited);
        if has_changed {
            self.shared.scripts.awaited = awaited.into_iter().collect();
        }
        has_changed
    }

    /// Sets the timer at the end of a step, in which held writes may have added to the queue.
    #[inline(never)]
    pub(super) fn schedule_searches(&mut self, now: Instant) {
        let Searches { jobs, leftovers, pace, is_blocked, wake_at, .. } = &mut self.searches;
        let indexes = &self.shared.indexes;
        let has_work =
            indexes.has_work() || indexes.holds_writes || !leftovers.is_empty() || jobs.iter().any(Job::is_runnable);
        let can_work = has_work && (!*is_blocked || indexes.queued() > 0);
        *wake_at = match () {
            () if can_work => Some(pace.next_slice(now)),
            () if has_work || !jobs.is_empty() => Some(now + POLL_INTERVAL),
            () => None,
        };
    }

    fn run_slice(&mut self, now: Now, budget: &mut Budget) {
        let keys = WorkerKeys { replica_of: &|range| self.replicas.range(range), wall_ms: now.wall_ms };
        let indexes = &mut self.shared.indexes;
        if std::mem::take(&mut indexes.may_lack_ranges) {
            // A spare copy must not count toward the memory limit, as its index would.
            let members = self.replicas.ranges().filter(|replica| !replica.replication.is_spare_copy());
            indexes.enroll(members.map(|replica| replica.id()));
        }
        indexes.drain(keys, budget);
        if indexes.queued() > 0 {
            return;
        }
        let Searches { jobs, leftovers, .. } = &mut self.searches;
        leftovers.retain_mut(|it| budget.is_spent() || !it.rows.reclaim(budget));
        // The jobs get a turn even if the queue has taken the whole slice, because the next writes will fill it again.
        *budget = Budget::new(budget.left().max(u64::from(!jobs.is_empty())));
        let mut idle_turns = 0;
        while idle_turns < jobs.len() && !budget.is_spent() {
            let mut turn = Budget::new(TURN_UNITS);
            let outcome = jobs[0].take_turn(&self.replicas, &mut self.shared, now, &mut turn);
            idle_turns = if outcome == Turn::Worked { 0 } else { idle_turns + 1 };
            budget.spend(turn.spent());
            jobs.rotate_left(1);
        }
        self.shared.indexes.work_in_background(keys, budget);
    }

    /// Sends the results, tells the waiters of long jobs to ask again before their routers give up, and drops the jobs that no one asks for.
    fn answer_jobs(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let hold = self.shared.hold_time();
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        let mut goes_on = |job: &mut Job| {
            let Some(waiter) = job.waiter else {
                return !job.is_cancelled && now.instant < job.asked_at + 4 * hold;
            };
            if !job.is_at_head(&self.replicas) {
                send_back(waiter, &mut ctx);
                return false;
            }
            let result = job.take_result();
            let is_running = result.is_none();
            if is_running && now.instant < waiter.since + hold / 4 {
                return true;
            }
            let reply = result.unwrap_or_else(|| ShardReply::Running.encode(Vec::new()));
            let home = self.replicas.shard_mut(job.home).expect("the store heads the range");
            home.executor.reply_when_clean(&home.replication, waiter, reply, &mut ctx);
            self.touched.push(job.home);
            job.waiter = None;
            job.asked_at = now.instant;
            is_running
        };
        let Searches { jobs, leftovers, .. } = &mut self.searches;
        let mut position = 0;
        while let Some(job) = jobs.get_mut(position) {
            if goes_on(job) {
                position += 1;
            } else {
                leftovers.extend(jobs.remove(position).and_then(Job::into_leftovers));
            }
        }
    }
}

/// Has the router send a request again, to the head that it knows by then.
fn send_back(to: ReplyTo, ctx: &mut Context) {
    ctx.answer(to, Outcome::NotApplied(NotApplied::Held));
}
