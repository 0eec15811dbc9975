//! Runs the commands of a transaction as a coroutine, which is suspended while it waits for the heads.
//!
//! The coroutine has a stack of its own, because Lua 5.1 cannot yield across `pcall`. It runs on the coordinator's thread and only
//! while the coordinator handles an input, so the state machine stays deterministic.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use keyval_engine::commands::cross_range::{
    self, Copies, Division, Executed, Failure, Finished, Layout, Ranges, Results, Work,
};
use keyval_engine::commands::errors;
use keyval_engine::commands::scripting::{Clock, ScriptLimits, Scripting, Server, THREAD_STACK_BYTES};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::scripts::Scripts;
use keyval_types::Now;

use super::Coordinator;
use super::links::shard_in;
use crate::scripts::LongScripts;
use keyval_dictionary::Dictionary;
use keyval_dictionary::redis_version::RedisVersion;

/// The coroutine stack size of a transaction without scripts. Only the pages that are used take memory.
const STACK_BYTES: usize = 1 << 20;

/// How many unused coroutine stacks of each size are kept for reuse.
const MAX_IDLE_STACKS: usize = 64;

/// `SCRIPT KILL` spares a script until it has made this many round trips, so that it does not hit those that merely wait for a lock.
const LONG_SCRIPT_ROUNDS: usize = 1_000;

/// A slice of computation counts as this many round trips.
const ROUNDS_PER_SLICE: usize = 100;

/// What a transaction's suspended coroutine waits for.
pub(super) enum Suspension {
    /// The results of these operations, which the head of each range must run.
    Steps(Vec<Work>),
    /// Nothing: a script has used up its time slice, and only needs to be resumed.
    Pause,
}

pub(super) enum ProgramState {
    Suspended(Suspension),
    Finished(Result<Executed, Failure>),
}

/// What a coroutine is resumed with: the results from each range, or None to make it give up and return.
type Resumption = Option<Vec<Results>>;

/// The stacks and the shared state with which a coordinator starts its coroutines.
#[derive(Default)]
pub(super) struct Stacks {
    /// Unused stacks: the small ones (index 0), and the large ones for scripts (index 1).
    idle: [Vec<DefaultStack>; 2],
    pub server: Option<Arc<dyn Server>>,
    long_scripts: Arc<LongScripts>,
}

impl Coordinator {
    /// Lists this coordinator's long scripts in `long_scripts`, through which they can be killed.
    pub fn list_long_scripts_in(&mut self, long_scripts: Arc<LongScripts>) {
        self.links.stacks.long_scripts = long_scripts;
    }

    /// Gives this coordinator's scripts access to their node.
    pub fn set_server(&mut self, server: Arc<dyn Server>) {
        self.links.stacks.server = Some(server);
    }
}

impl fmt::Debug for Stacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.idle.iter().map(Vec::len)).finish()
    }
}

/// A group of transactions, and everything that its coroutine needs to run them.
#[derive(Debug)]
pub(super) struct Job {
    pub requests: Vec<RangeRequest>,
    pub has_script: bool,
    pub dictionary: Arc<Dictionary>,
    pub now: Now,
    pub seed: u32,
    pub limits: ScriptLimits,
    pub clock: Option<Clock>,
    pub server: Option<Arc<dyn Server>>,
    /// Whether a script's overlong time slice is blamed on the host's load, so that the attempt is repeated.
    pub can_retry: bool,
}

impl Job {
    fn run(self, ranges: &dyn Ranges) -> Result<Executed, Failure> {
        let scripting =
            |scripts| Scripting::on_coordinator(scripts, self.clock, self.can_retry).with_limits(self.limits);
        self.lend(&scripting, |job| cross_range::execute(&self.requests, job, ranges))
    }

    /// Runs the scripts on copies of their keys, at once and so within the limits of a worker.
    pub fn run_on(&self, copies: Copies) -> Option<(Division, Vec<Finished>)> {
        let scripting = |scripts| Scripting::on_worker(scripts, self.clock, false);
        self.lend(&scripting, |job| copies.run(&self.requests, job, |range| shard_in(&self.dictionary, range)))
    }

    /// Calls `work` with the job in the engine's form.
    fn lend<T>(
        &self,
        scripting: &dyn Fn(Arc<Scripts>) -> Scripting,
        work: impl FnOnce(&cross_range::Job<'_>) -> T,
    ) -> T {
        let Self { ref dictionary, now, seed, limits, clock, .. } = *self;
        let layout = Layout {
            sharded: dictionary.sharded_ranges(),
            total: dictionary.chains.len(),
            pin_zero: dictionary.settings.pin_zero,
            events: Some(dictionary.config.keyspace_events).filter(|events| events.is_enabled()).unwrap_or_default(),
            level: dictionary.feature_level(),
            follows_redis_8: RedisVersion::of(dictionary).major() >= 8,
            groups: Some(&**dictionary.groups()).filter(|groups| groups.version() > 0),
        };
        let scripting = &|| {
            scripting(dictionary.scripts.clone())
                .with_users(Some(dictionary.users.clone()))
                .with_server(self.server.clone())
        };
        work(&cross_range::Job { layout, now, seed, limits, clock, scripting })
    }
}

pub(super) struct Program {
    /// The coroutine that runs the commands. None once it has ended and its stack was taken for reuse.
    coroutine: Option<Coroutine<Resumption, Suspension, Result<Executed, Failure>>>,
    meter: keyval_meter::Task,
    has_script: bool,
    /// Present if the transaction has a script.
    kill_switch: Option<KillSwitch>,
}

/// Lets `SCRIPT KILL` stop a script once it has run for long.
struct KillSwitch {
    long_scripts: Arc<LongScripts>,
    is_exec: bool,
    rounds: usize,
    flag: Option<Arc<AtomicBool>>,
}

impl KillSwitch {
    fn count(&mut self, suspension: &Suspension) {
        self.rounds += if matches!(suspension, Suspension::Pause) { ROUNDS_PER_SLICE } else { 1 };
        if self.rounds >= LONG_SCRIPT_ROUNDS && self.flag.is_none() {
            self.flag = Some(self.long_scripts.enter());
        }
    }

    /// The client's reply, if the script has been killed.
    fn error(&self) -> Option<Reply> {
        self.flag.as_ref().filter(|flag| flag.load(Ordering::Relaxed))?;
        let killed = Reply::error("ERR Script killed by user with SCRIPT KILL; it was rolled back");
        Some(if self.is_exec { Reply::error(errors::exec_aborted_by(&killed)) } else { killed })
    }
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Program").field("has_script", &self.has_script).finish_non_exhaustive()
    }
}

struct Suspender<'a>(&'a Yielder<Resumption, Suspension>);

impl Ranges for Suspender<'_> {
    fn run(&self, steps: Vec<Work>) -> Result<Vec<Results>, Failure> {
        self.0.suspend(Suspension::Steps(steps)).ok_or(Failure::Abandoned)
    }

    fn pause(&self) -> Result<(), Failure> {
        self.0.suspend(Suspension::Pause).map(drop).ok_or(Failure::Abandoned)
    }
}

impl Program {
    /// Creates a transaction's coroutine, which starts with the first [`Program::resume`]. None if the system has no memory for its
    /// stack.
    pub fn new(job: Job, stacks: &mut Stacks) -> Option<Self> {
        let (has_script, is_exec) = (job.has_script, job.requests[0].is_exec());
        let new_stack = || DefaultStack::new(if has_script { THREAD_STACK_BYTES } else { STACK_BYTES }).ok();
        let stack = stacks.idle[usize::from(has_script)].pop().or_else(new_stack)?;
        let coroutine =
            Coroutine::with_stack(stack, move |yielder: &Yielder<Resumption, Suspension>, start: Resumption| {
                start.ok_or(Failure::Abandoned)?;
                job.run(&Suspender(yielder))
            });
        let kill_switch = has_script.then(|| KillSwitch {
            long_scripts: stacks.long_scripts.clone(),
            is_exec,
            rounds: 0,
            flag: None,
        });
        Some(Self { coroutine: Some(coroutine), meter: Default::default(), has_script, kill_switch })
    }

    /// Runs the transaction's commands until they must wait or have finished.
    pub fn resume(&mut self, results: Vec<Results>) -> ProgramState {
        if let Some(killed) = self.kill_switch.as_ref().and_then(KillSwitch::error) {
            return ProgramState::Finished(Err(Failure::Refused(killed)));
        }
        let coroutine = self.coroutine.as_mut().expect("it has not been retired");
        match self.meter.resume(|| coroutine.resume(Some(results))) {
            CoroutineResult::Yield(suspension) => {
                self.kill_switch.iter_mut().for_each(|switch| switch.count(&suspension));
                ProgramState::Suspended(suspension)
            }
            CoroutineResult::Return(result) => ProgramState::Finished(result),
        }
    }

    /// Ends the coroutine, and keeps its stack for another transaction.
    pub fn retire(mut self, stacks: &mut Stacks) {
        let idle = &mut stacks.idle[usize::from(self.has_script)];
        idle.extend(self.end().filter(|_| idle.len() < MAX_IDLE_STACKS));
    }

    /// Resumes the coroutine with None until it returns, because a release build aborts on panic and so cannot unwind its stack.
    fn end(&mut self) -> Option<DefaultStack> {
        let mut coroutine = self.coroutine.take()?;
        while !coroutine.done() {
            coroutine.resume(None);
        }
        Some(coroutine.into_stack())
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.end();
    }
}
