//! Runs the commands of a transaction as a coroutine, which is suspended while it waits for the heads.
//!
//! The coroutine has a stack of its own, because Lua 5.1 cannot yield across `pcall`. It runs on the coordinator's thread and only
//! within its steps, so the machine stays deterministic.

use std::fmt;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use keyval_engine::commands::cross_range::{self, Failure, Layout, Ranges};
use keyval_engine::commands::scripting::{Scripting, THREAD_STACK_BYTES};
use keyval_engine::commands::{Args, arg_list};
use keyval_messages::client::{CommandArgs, Reply};
use keyval_messages::cross_range::{Step, StepResult};
use keyval_types::{Database, Now, RangeId};

/// The stack of a transaction without scripts. Only the pages that are used take memory.
const STACK_BYTES: usize = 1 << 20;

/// How many stacks of each size are kept for later.
const MAX_IDLE_STACKS: usize = 32;

/// What a suspended program waits for.
pub(super) enum Suspension {
    /// The results of these steps, range by range.
    Steps(Vec<(RangeId, Vec<Step>)>),
    /// Nothing: the program has yielded, and only needs to be resumed.
    Pause,
}

pub(super) enum Progress {
    Suspended(Suspension),
    Finished(Result<Reply, Failure>),
}

/// None ends the program.
type Resumption = Option<Vec<Vec<StepResult>>>;

/// The stacks that no program uses: the small ones, and those for scripts.
#[derive(Default)]
pub(super) struct Stacks([Vec<DefaultStack>; 2]);

impl fmt::Debug for Stacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(Vec::len)).finish()
    }
}

/// What a program runs.
pub(super) struct Job {
    pub words: CommandArgs,
    pub database: Database,
    pub has_script: bool,
    pub layout: Layout,
    pub now: Now,
    pub scripting: Scripting,
}

pub(super) struct Program {
    /// None once its stack has been taken back.
    coroutine: Option<Coroutine<Resumption, Suspension, Result<Reply, Failure>>>,
    has_script: bool,
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Program").field("has_script", &self.has_script).finish_non_exhaustive()
    }
}

struct Suspender<'a>(&'a Yielder<Resumption, Suspension>);

impl Ranges for Suspender<'_> {
    fn run(&self, steps: Vec<(RangeId, Vec<Step>)>) -> Result<Vec<Vec<StepResult>>, Failure> {
        self.0.suspend(Suspension::Steps(steps)).ok_or(Failure::Abandoned)
    }

    fn pause(&self) -> Result<(), Failure> {
        self.0.suspend(Suspension::Pause).map(drop).ok_or(Failure::Abandoned)
    }
}

impl Program {
    /// A program that starts with the first [`Program::resume`]. None if the system has no memory for its stack.
    pub fn new(job: Job, stacks: &mut Stacks) -> Option<Self> {
        let has_script = job.has_script;
        let new_stack = || DefaultStack::new(if has_script { THREAD_STACK_BYTES } else { STACK_BYTES }).ok();
        let stack = stacks.0[usize::from(has_script)].pop().or_else(new_stack)?;
        let coroutine =
            Coroutine::with_stack(stack, move |yielder: &Yielder<Resumption, Suspension>, start: Resumption| {
                start.ok_or(Failure::Abandoned)?;
                let args = arg_list(&job.words);
                cross_range::execute(
                    (Args(&args), job.database),
                    (job.layout, job.now),
                    &job.scripting,
                    &Suspender(yielder),
                )
            });
        Some(Self { coroutine: Some(coroutine), has_script })
    }

    /// Runs the program until it waits or ends.
    pub fn resume(&mut self, results: Vec<Vec<StepResult>>) -> Progress {
        match self.coroutine.as_mut().expect("it has not been retired").resume(Some(results)) {
            CoroutineResult::Yield(suspension) => Progress::Suspended(suspension),
            CoroutineResult::Return(result) => Progress::Finished(result),
        }
    }

    /// Ends the program, and keeps its stack for another.
    pub fn retire(mut self, stacks: &mut Stacks) {
        let idle = &mut stacks.0[usize::from(self.has_script)];
        idle.extend(self.end().filter(|_| idle.len() < MAX_IDLE_STACKS));
    }

    /// Lets the program return, because a release build cannot unwind its stack.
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
