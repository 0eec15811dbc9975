//! Long scripts. A command whose script exceeds the limits of a worker is rolled back, and runs again on a thread of its own.
//!
//! The shard lends keyspaces to that thread as a [`ScriptJob`], and has empty ones meanwhile. When the job returns, its changes
//! are admitted and committed like those of any command (docs/internals/decisions/0018-scripts.md).
//!
//! - A script borrows only the ranges that it has used so far, so that the others are served meanwhile. If it needs one
//!   more, it is rolled back and borrows the whole shard.
//! - The requests for a lent range are held, and the range is copied neither to a joiner nor to the archive.
//! - The shard still forwards, acknowledges and answers earlier writes.
//! - Its chain does not change meanwhile: the store interrupts the script and defers the change (`store::scripts`).

use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyval_acl::Users;
use keyval_engine::commands::scripting::{Clock, ScriptLimits, Scripting, Server};
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::{
    Args, Audience, Call, CallContext, CallRules, ChangeLog, Options, ReplyWriter, Txn, arg_list,
};
use keyval_engine::keyspace::CloneLimits;
use keyval_messages::client::{CommandArgs, Reply};
use keyval_messages::response::{Rejection, Response};
use keyval_messages::scripts::Scripts;
use keyval_types::{Now, RangeId};

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Executor;
use crate::chain::execution::clones::clone_limits;
use crate::chain::execution::cross_range::{Access, Claim, Intents};
use crate::chain::execution::disk_faults::damaged_range;
use crate::chain::execution::execute::{Blocked, Invocation, require};
use crate::chain::execution::gate::{Barrier, Findings, Gate};
use crate::chain::execution::groups::{Cleared, ClearedKeys, GroupView};
use crate::chain::execution::memory::refuse_growth;
use crate::chain::execution::ranges::{RangeData, Ranges};
use crate::chain::execution::request::PendingRequest;
use crate::scripts::LongScripts;
use keyval_replication::{RangeMap, Replication};

/// How many long scripts the ranges of one store run at a time. Each has a thread and its own memory limit. Further ones wait.
const MAX_LONG_SCRIPTS: usize = 4;

/// The reply to `SCRIPT KILL` from a range without a long script.
pub(super) fn nothing_to_kill() -> Reply {
    Reply::error("NOTBUSY No scripts in execution right now.")
}

/// What the ranges of a store share for scripts.
#[derive(Clone, Debug, Default)]
pub struct ScriptState {
    /// Present if the store's actor can run scripts on other threads.
    pub(crate) clock: Option<Clock>,
    /// The node's own limits, without the changes of `CONFIG SET`.
    pub(crate) limits: ScriptLimits,
    /// The node, for the commands of scripts that concern no keys.
    pub(crate) server: Option<Arc<dyn Server>>,
    /// The long scripts of the node's coordinators.
    pub(crate) coordinated: Arc<LongScripts>,
    /// The ranges whose keyspace is lent to a script's thread.
    pub(crate) lent: Vec<RangeId>,
    /// The number of long scripts that have borrowed those.
    borrowers: usize,
    /// The long scripts that the store's actor has yet to start on a thread, oldest first. Their ranges are in `lent`.
    jobs: VecDeque<ScriptJob>,
    /// Whether a deferred input waits for all scripts to return their keyspaces, so that no new long script may start.
    pub(crate) is_reclaiming: bool,
    /// The ranges that queries are waiting to read, in ascending order. No new long script may borrow them, or a series of scripts
    /// would starve the queries.
    pub(crate) awaited: Vec<RangeId>,
    /// The changes and reply of a script that has finished on its thread, while its request is executed again to commit them.
    finished: Option<Box<(ChangeLog, Response)>>,
}

impl ScriptState {
    /// Whether the current request's script has just finished on its own thread.
    #[inline]
    pub(super) fn has_finished(&self) -> bool {
        self.finished.is_some()
    }

    fn is_awaited(&self, range: RangeId) -> bool {
        self.awaited.binary_search(&range).is_ok()
    }

    /// The next long script to start, unless too many are running.
    #[inline]
    pub(crate) fn take_job(&mut self) -> Option<ScriptJob> {
        let has_room = self.borrowers < self.jobs.len() + MAX_LONG_SCRIPTS;
        self.jobs.pop_front_if(|_| has_room)
    }
}

/// A request whose long script has borrowed keyspaces to run on another thread.
#[derive(Clone, Debug)]
pub(super) struct Loan {
    pending: PendingRequest,
    /// In ascending order. The request's home is among them.
    ranges: Vec<RangeId>,
    stop: Arc<AtomicBool>,
    /// Whether a client has sent `SCRIPT KILL`. A script that was stopped for another reason counts as not executed, and runs again.
    is_killed: bool,
}

/// A command with everything that it needs to run on another thread.
#[derive(Clone, Debug)]
pub struct ScriptJob {
    pub(crate) range: RangeId,
    arguments: CommandArgs,
    /// The keys of `range`, and of the other ranges that the script has borrowed. None has a lock or an intent.
    borrowed: Ranges,
    spans_shard: bool,
    keys_a_step: usize,
    /// The ranges that the script must not take for empty.
    damaged: BTreeSet<RangeId>,
    clone_limits: CloneLimits,
    log: ChangeLog,
    now: Now,
    options: Options,
    counts_reads: bool,
    is_no_touch: bool,
    groups: GroupView,
    cleared: Option<ClearedKeys>,
    out_of_memory: Option<Reply>,
    scripts: Arc<Scripts>,
    users: Option<Arc<Users>>,
    server: Option<Arc<dyn Server>>,
    audience: Option<Arc<dyn Audience>>,
    clock: Clock,
    limits: ScriptLimits,
    stop: Arc<AtomicBool>,
    /// The command's reply. None until the job has run, or if the script must run again.
    reply: Option<Response>,
    was_stopped: bool,
    /// Whether the script has stopped at a range of its shard that it had not borrowed.
    needs_all_ranges: bool,
}

impl ScriptJob {
    /// Runs the command. The thread needs a stack of [`THREAD_STACK_BYTES`](keyval_engine::commands::scripting::THREAD_STACK_BYTES).
    pub fn run(&mut self) {
        let args = arg_list(&self.arguments);
        let call = Call::new(Args(&args)).or_else(|| exec_call(Args(&args))).expect("the command has run before");
        let scripting = Scripting::on_own_thread(self.scripts.clone(), self.clock, self.stop.clone())
            .with_limits(self.limits)
            .with_users(self.users.clone())
            .with_server(self.server.clone());
        let mut reply = ReplyWriter::building();
        let mut gate = Gate {
            ranges: &mut self.borrowed,
            intents: &Intents::default(),
            held: None,
            replication: None,
            damaged: Some(&self.damaged),
            groups: &self.groups,
            cleared: &Cleared::default(),
            keys_a_step: self.keys_a_step,
            wall_ms: self.now.wall_ms,
            last_key: Default::default(),
            findings: Findings::default(),
        };
        let mut context = CallContext {
            now: self.now,
            options: self.options,
            counts_reads: self.counts_reads,
            is_no_touch: self.is_no_touch,
            rules: CallRules { out_of_memory: self.out_of_memory.as_ref(), ..CallRules::default() },
            scripting: Some(&scripting),
            audience: self.audience.as_deref(),
            prefetched: None,
            clone_limits: self.clone_limits,
        };
        let mut txn = if self.spans_shard {
            Txn::on_shard(&mut gate, (self.range, self.groups.database_of(self.range)), &mut self.log, context)
        } else {
            context.rules.scope = self.groups.scope(self.range, self.cleared.as_ref(), self.now.wall_ms);
            Txn::begin(&mut gate.ranges[self.range].keyspace, &mut self.log, context)
        };
        txn.execute(call, &mut reply);
        if let Some(rejection) = scripting.rejection().or(txn.has_escaped().then_some(Rejection::Escaped)) {
            self.log.roll_back(&mut gate);
            reply.respond(rejection.into());
        }
        if let Some(Barrier::Damaged(range)) = gate.findings.barrier {
            self.log.roll_back(&mut gate);
            reply.respond(damaged_range(range).into());
        }
        if let Some(Barrier::Absent(missed)) = gate.findings.barrier {
            let shard_of = |range| self.groups.shards().shard_of(range);
            self.needs_all_ranges = shard_of(missed).is_some_and(|shard| Some(shard) == shard_of(self.range));
        }
        self.reply = reply.take_response().filter(|_| scripting.retry().is_none() && !self.needs_all_ranges);
        self.was_stopped = scripting.was_killed();
    }

    /// Gives the job up without running it, because no thread could be started.
    pub fn refuse(&mut self) {
        self.reply = Some(busy().into());
    }
}

fn busy() -> Reply {
    Reply::error("BUSY the node cannot start a thread for a long script; the command was not applied")
}

impl StoreContext {
    fn stored_scripts(&self) -> Arc<Scripts> {
        self.env.mesh.dictionary().map(|dictionary| dictionary.scripts.clone()).unwrap_or_default()
    }

    fn users(&self) -> Option<Arc<Users>> {
        self.env.mesh.dictionary().map(|dictionary| dictionary.users.clone())
    }

    /// The environment (stored scripts, clock and users) for a script that runs on the worker's own thread.
    pub(super) fn scripting(&self, is_direct: bool) -> Scripting {
        Scripting::on_worker(self.stored_scripts(), self.scripts.clock, is_direct)
            .with_users(self.users())
            .with_server(self.scripts.server.clone())
    }

    /// If the current request's script has just finished on its own thread, moves its changes into the change log and returns its reply.
    #[inline]
    pub(super) fn take_finished_script(&mut self) -> Option<Response> {
        let (log, reply) = *self.scripts.finished.take()?;
        self.change_log().join(log);
        Some(reply)
    }
}

impl Executor {
    /// The ranges that a long script borrows: those that it has used so far, or all if it has outrun
    /// such a loan before. It waits for their lock holders, whose requests could not be served meanwhile.
    #[cold]
    pub(super) fn ranges_to_lend(
        &mut self,
        replication: &Replication,
        used: &[RangeId],
        invocation: &Invocation<'_>,
        ctx: &mut Context,
    ) -> Result<Vec<RangeId>, Blocked> {
        // A direct command gets a thread only when it comes back as a request.
        let pending = invocation.request.ok_or(Blocked::Later)?;
        let mut ranges = if pending.needs_all_ranges { replication.ranges() } else { used }.to_vec();
        ranges.push(invocation.range);
        ranges.sort_unstable();
        ranges.dedup();
        let scripts = &ctx.shared.scripts;
        require(!scripts.is_reclaiming && !ranges.iter().any(|range| scripts.is_awaited(*range)))?;
        if let Some(lent) = ranges.iter().find(|range| self.ranges[**range].is_lent) {
            return Err(Blocked::Lent(*lent));
        }
        if ranges.iter().any(|range| self.has_locks(*range) || self.locks.intents.has_share_in(*range)) {
            let mut claim = Claim::new(Access::Write);
            ranges.iter().for_each(|range| claim.add(*range, None));
            self.claim_keys(replication, claim, invocation, ctx)?;
        }
        Ok(ranges)
    }

    /// Moves keyspaces into a job, so that a request with a long script can run on a thread of its own.
    pub(super) fn lend(
        &mut self,
        replication: &Replication,
        pending: PendingRequest,
        ranges: Vec<RangeId>,
        ctx: &mut Context,
    ) {
        let ScriptState { clock, limits, .. } = ctx.shared.scripts;
        let Some(clock) = clock else { return pending.answer(busy(), ctx) };
        let limits =
            ctx.shared.env.mesh.dictionary().map_or(limits, |dictionary| limits.overridden_by(&dictionary.config));
        let mut borrowed = Vec::new();
        for range in ranges.iter().copied() {
            let data = &mut self.ranges[range];
            assert!(!data.is_lent && !self.locks.intents.has_share_in(range), "{range}: lent while it is in use");
            data.is_lent = true;
            borrowed.push((range, RangeData::new(range, std::mem::take(&mut data.keyspace))));
        }
        ctx.shared.scripts.lent.extend(&ranges);
        ctx.shared.scripts.borrowers += 1;
        let home = pending.request.range();
        let stop = Arc::new(AtomicBool::new(false));
        let job = ScriptJob {
            range: home,
            arguments: pending.request.words.clone(),
            now: ctx.now,
            options: ctx.shared.options(home),
            counts_reads: ctx.shared.memory.counts_reads(),
            is_no_touch: pending.request.is_no_touch,
            groups: ctx.shared.groups.clone(),
            cleared: ctx.shared.cleared.of(home).cloned(),
            out_of_memory: refuse_growth(replication, home, ctx),
            scripts: ctx.shared.stored_scripts(),
            users: ctx.shared.users(),
            server: ctx.shared.scripts.server.clone(),
            audience: ctx.shared.listeners.audience.clone(),
            borrowed: Ranges(RangeMap::new(borrowed)),
            spans_shard: pending.request.spans_shard,
            keys_a_step: ctx.shared.env.limits.keys_a_step,
            damaged: ctx.shared.env.mesh.damaged_ranges().clone(),
            clone_limits: clone_limits(replication, ctx.shared),
            log: ctx.shared.change_log().fork(home),
            clock,
            limits,
            stop: stop.clone(),
            reply: None,
            was_stopped: false,
            needs_all_ranges: false,
        };
        ctx.shared.scripts.jobs.push_back(job);
        self.loans.push(Loan { pending, ranges, stop, is_killed: false });
    }

    /// Stops the long script that has a range, and those of the node's coordinators. Returns whether there was one.
    pub(super) fn kill_scripts(&mut self, range: RangeId, ctx: &Context) -> bool {
        if let Some(loan) = self.loans.iter_mut().find(|loan| loan.ranges.contains(&range)) {
            loan.is_killed = true;
            loan.stop.store(true, Ordering::Relaxed);
        }
        ctx.shared.scripts.coordinated.kill() || self.ranges[range].is_lent
    }

    /// Asks all long scripts to stop, so that the keyspaces return soon.
    pub fn interrupt_scripts(&self) {
        self.loans.iter().for_each(|loan| loan.stop.store(true, Ordering::Relaxed));
    }

    /// Takes the keyspaces back from a script's thread. Commits the script's changes, or rolls them
    /// back and holds its request, which is still the first of its queue.
    pub fn finish_script(&mut self, replication: &mut Replication, job: ScriptJob, ctx: &mut Context) {
        let position = self.loans.iter().position(|loan| loan.pending.request.range() == job.range);
        let Loan { mut pending, is_killed, .. } = self.loans.remove(position.expect("a job returns to its shard"));
        if job.needs_all_ranges {
            // The wait for the other ranges begins now. A request that went back to its router at
            // once would return without this mark, and outrun its loan again.
            pending.needs_all_ranges = true;
            pending.reply_to.since = ctx.instant();
        }
        ctx.shared.scripts.lent.retain(|range| job.borrowed.get(*range).is_none());
        ctx.shared.scripts.borrowers -= 1;
        ctx.shared.indexes.resume_deferred();
        for (range, data) in job.borrowed.0.into_entries() {
            self.ranges[range].keyspace = data.keyspace;
            self.ranges[range].is_lent = false;
            self.touched.insert(range);
        }
        let mut log = job.log;
        // The script's keys were checked against the table of groups with which it started (guard K1 in docs/internals/protocol.md).
        let is_current = match job.spans_shard {
            true => ctx.shared.groups.version() == job.groups.version(),
            false => !ctx.shared.groups.differs_from(job.groups.version(), job.range),
        };
        let Some(reply) = job.reply.filter(|_| if job.was_stopped { is_killed } else { is_current }) else {
            log.roll_back(&mut self.ranges);
            return self.hold(replication, pending, Blocked::Later, ctx);
        };
        ctx.shared.scripts.finished = Some(Box::new((log, reply)));
        // The replication timeout counts from now. A request that is held again keeps its arrival
        // time, so that it eventually times out.
        let since = std::mem::replace(&mut pending.reply_to.since, ctx.instant());
        let result = self.execute_request(replication, &mut pending, ctx);
        if let Some(mut unadmitted) = ctx.shared.scripts.finished.take() {
            unadmitted.0.roll_back(&mut self.ranges);
        }
        if let Err(blocked) = result {
            pending.reply_to.since = since;
            self.hold(replication, pending, blocked, ctx);
        }
    }
}
