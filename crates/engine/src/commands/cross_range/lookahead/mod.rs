//! Runs transactions ahead of their results, so that the number of round trips follows the depth of their dependencies, and not
//! their length. Calvin (Thomson et al., SIGMOD 2012) calls this reconnaissance.
//!
//! When a run needs a result that no head has given yet, it goes on with a *guess*, and collects the steps that follow, also those of
//! the later transactions of its group. The heads run all these steps in one round. The transaction then runs again from its start,
//! and takes its results from the log of each range for as long as it asks for the steps that the head has run. At the first
//! difference the head undoes the rest.
//!
//! - Only a run without a guess counts. Its steps are exactly those that the heads keep, in the same order (guard T15 in
//!   docs/internals/protocol.md). So wrong guesses and scripts that do not repeat themselves cost time, and nothing else.
//! - The work of discarded runs is at most a constant times that of the final ones. Beyond it, a run waits for each round.

mod guesses;
mod heads;
mod log;
mod stopwatch;

use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_meter::{self as meter, OutOfMemory};
use keyval_types::{Now, RangeId};

use self::guesses::Guesses;
use self::heads::{ByteLimits, COPIES_OF_CHANGES, Heads, Obstacle};
use self::log::{Digest, Entry};
use self::stopwatch::{ROUND_TIME, STEP_TIME, Stopwatch};
use super::failure::{Failure, malformed};
use super::job::{Finished, Job};
use super::protocol::{RangeStep, StepResult};
use super::ranges::Ranges;
use super::reach::may_escape;
use crate::commands::scripting::{Clock, ScriptLimits};

/// Discarded runs may take this many steps for each transaction, and this many for each step of a final run.
const WASTE_PER_TRANSACTION: usize = 512;
const WASTE_PER_STEP: usize = 16;

/// Beyond this many steps of a run, a round earns as much waste as a single step does. Guessing saves round trips, and a script
/// that works in batches has few of those for the steps that it would repeat.
const MAX_EARNING_STEPS: usize = 512;

/// A run guesses up to this many steps for each transaction that is left, and twice as many as it has taken so far.
const GUESSES_PER_TRANSACTION: usize = 64;

/// The most bytes of steps and results that one run guesses.
const MAX_GUESSED_BYTES: usize = 16 << 20;

/// A run that has received more results keeps none, and so cannot be repeated.
const MAX_KEPT_BYTES: usize = 4 << 20;

/// A round with more steps or bytes is worth its round trip, so the run waits for it.
const MAX_SMALL_ROUND_STEPS: usize = 1_024;
const MAX_SMALL_ROUND_BYTES: usize = 1 << 20;

/// A run lets other work go first after this many steps without a suspension.
const STEPS_PER_SLICE: usize = 2_048;

/// The steps of one attempt, and the state of its current run.
pub(super) struct Lookahead {
    heads: Heads,
    now: Now,
    /// Keys the digests of steps.
    seed: u64,
    buffer: Vec<u8>,
    limits: ScriptLimits,
    clock: Option<Clock>,
    is_group: bool,
    has_script: bool,
    /// How many steps the discarded runs may take in all.
    allowance: usize,
    /// How many steps the discarded runs have taken.
    waste: usize,
    /// The entries that the current round has cut from the logs.
    undone: Vec<Entry>,
    run: Run,
    /// Present from the first guess until the heads have run the guessed steps.
    guesses: Option<Guesses>,
    /// What has stopped the certain steps among them. The next run meets it in place of their results.
    obstacle: Option<Obstacle>,
    /// The bytes of results that had been received when the last transaction finished.
    received_before: usize,
    steps_since_suspension: usize,
    /// What the attempt may hold outside the memory budget.
    exempt_bytes: usize,
}

#[derive(Debug, Default)]
struct Run {
    /// The number of transactions that are not finished, including this one.
    remaining: usize,
    steps: usize,
    rounds: usize,
    /// What it would cost to repeat the run so far, in steps. That includes long computations.
    cost: usize,
    /// Whether the run has dropped results, so that it cannot be repeated.
    is_last: bool,
    ranges: Vec<RangeId>,
    stopwatch: Stopwatch,
}

impl Run {
    /// How many steps discarded runs may take for the sake of this one.
    fn earned_waste(&self) -> usize {
        WASTE_PER_STEP * self.steps.min(MAX_EARNING_STEPS + self.rounds)
    }
}

impl Lookahead {
    pub fn new(requests: &[RangeRequest], job: &Job<'_>) -> Self {
        // What the client has sent does not count toward the limit, because it is in memory already.
        let sent: usize = requests.iter().flat_map(RangeRequest::contents).map(|word| word.len() + 64).sum();
        let has_script = requests.iter().any(|request| may_escape(&request.words));
        meter::allow(2 * sent);
        let limits = match has_script {
            true => ByteLimits { written: job.limits.write_bytes().saturating_add(sent), read: job.limits.memory },
            false => ByteLimits { written: meter::room() / COPIES_OF_CHANGES + sent, read: meter::room() },
        };
        Self {
            heads: Heads::new(limits),
            now: job.now,
            seed: job.now.instant.0 ^ u64::from(job.seed) << 32,
            buffer: Vec::new(),
            limits: job.limits,
            clock: job.clock,
            is_group: requests.len() > 1,
            has_script,
            allowance: WASTE_PER_TRANSACTION * (requests.len() + 1),
            waste: 0,
            undone: Vec::new(),
            run: Run::default(),
            guesses: None,
            obstacle: None,
            received_before: 0,
            steps_since_suspension: 0,
            exempt_bytes: 2 * sent,
        }
    }

    /// Starts a run of the first of the `remaining` transactions.
    pub fn begin_run(&mut self, has_script: bool, remaining: usize) {
        let stopwatch = Stopwatch::start(self.clock, self.limits.time.filter(|_| has_script));
        self.run = Run { remaining, stopwatch, ..Run::default() };
    }

    /// Whether the current run depends on a guess, so that it does not count.
    pub fn is_guessing(&self) -> bool {
        self.guesses.is_some()
    }

    pub fn may_guess_more(&self) -> bool {
        self.guesses.as_ref().is_some_and(|guesses| guesses.steps_left > 0 && guesses.bytes_left > 0)
    }

    /// The results of some steps. Fails with [`Failure::Abandoned`] also to end a run that may guess no more.
    pub fn round(&mut self, steps: Vec<(RangeId, RangeStep)>, ranges: &dyn Ranges) -> Result<Vec<StepResult>, Failure> {
        self.count_work(steps.len())?;
        self.run.steps += steps.len();
        self.run.rounds += 1;
        self.run.stopwatch.charge(STEP_TIME * steps.len() as u32)?;
        if self.steps_since_suspension >= STEPS_PER_SLICE {
            self.suspend(|_| ranges.pause())?;
        }
        let is_guessable = steps.iter().all(|(_, step)| step.is_guessable());
        if steps.iter().any(|(_, step)| step.is_bulk()) {
            self.require_certainty()?;
        }
        if self.is_guessing() && !is_guessable {
            return self.stop_guessing();
        }
        self.run.is_last |= !self.is_guessing() && self.has_kept_too_much();
        let (mut results, missing) = self.known_results(steps);
        if !missing.is_empty() {
            self.supply(missing, &mut results, is_guessable, ranges)?;
        }
        results.into_iter().map(|result| result.ok_or_else(malformed)).collect()
    }

    /// Ends the current run if it depends on a guess. Otherwise makes it the transaction's last run, which keeps no results.
    pub fn require_certainty(&mut self) -> Result<(), Failure> {
        if self.is_guessing() {
            return self.stop_guessing();
        }
        self.run.is_last = true;
        Ok(())
    }

    /// Raises the limit on the attempt's changes.
    pub fn allow_changes(&mut self, bytes: usize) {
        self.heads.limits.written = self.heads.limits.written.saturating_add(bytes);
        self.exempt_bytes += 2 * COPIES_OF_CHANGES * bytes;
        meter::allow(self.exempt_bytes);
    }

    /// Ends a slice of computation, and lets other work go first.
    pub fn pause(&mut self, ranges: &dyn Ranges) -> Result<(), Failure> {
        self.count_work(STEPS_PER_SLICE)?;
        self.run.stopwatch.charge_slice()?;
        self.suspend(|_| ranges.pause())
    }

    /// Ends a run that has made no guess. A transaction that was refused leaves no steps behind.
    pub fn finish_transaction(&mut self, result: Result<Reply, Failure>) -> Result<Finished, Failure> {
        let (reply, is_refused) = match result {
            Ok(reply) => (reply, false),
            Err(Failure::Refused(reply)) => (reply, true),
            Err(failure) => return Err(failure),
        };
        for range in &self.run.ranges {
            let log = self.heads.logs.get_mut(range).expect("the run has used the range");
            if is_refused { log.restart() } else { log.settle() }
        }
        self.allowance += self.run.earned_waste();
        (self.obstacle, self.received_before) = (None, self.heads.received);
        Ok(Finished { reply, is_refused, ranges: self.run.ranges.len() as u32, joined: None, unmoved: Vec::new() })
    }

    /// Has the heads run the steps that were collected since the first guess, if there was one.
    pub fn send_guesses(&mut self, ranges: &dyn Ranges) -> Result<(), Failure> {
        if self.guesses.take().is_some() {
            self.obstacle = self.suspend(|heads| heads.send(ranges))?;
            self.heads.logs.values_mut().for_each(|log| log.restart());
        }
        Ok(())
    }

    /// Has the heads undo the steps that no transaction has used. Returns the ranges that have only such steps.
    pub fn finish(mut self, ranges: &dyn Ranges) -> Result<Vec<RangeId>, Failure> {
        let (mut unused, mut surplus) = (Vec::new(), Vec::new());
        for (range, log) in &mut self.heads.logs {
            log.cut().for_each(drop);
            unused.extend(log.is_unused().then_some(*range));
            surplus.extend((!log.is_unused() && log.has_surplus()).then_some(*range));
        }
        surplus.into_iter().for_each(|range| self.heads.queue_rewind(range));
        match self.heads.send(ranges)? {
            None => Ok(unused),
            Some(_) => Err(malformed()),
        }
    }

    fn count_work(&mut self, steps: usize) -> Result<(), Failure> {
        meter::check()?;
        self.run.cost += steps;
        self.steps_since_suspension += steps;
        if self.is_guessing() && !self.may_guess_more() {
            return Err(Failure::Abandoned);
        }
        if let Some(guesses) = &mut self.guesses {
            guesses.steps_left = guesses.steps_left.saturating_sub(steps);
            self.waste += steps;
        }
        Ok(())
    }

    fn suspend<T>(&mut self, wait: impl FnOnce(&mut Heads) -> Result<T, Failure>) -> Result<T, Failure> {
        let result = wait(&mut self.heads);
        self.steps_since_suspension = 0;
        self.run.stopwatch.resume();
        result
    }

    fn has_kept_too_much(&self) -> bool {
        self.heads.received - self.received_before > MAX_KEPT_BYTES
    }

    /// The results of the steps that the heads have run already, and the other steps.
    fn known_results(&mut self, steps: Vec<(RangeId, RangeStep)>) -> (Vec<Option<StepResult>>, Vec<Missing>) {
        let (mut results, mut missing) = (Vec::with_capacity(steps.len()), Vec::new());
        for (index, (range, step)) in steps.into_iter().enumerate() {
            let digest = Digest::of(&step, self.seed, &mut self.buffer);
            let result = self.take_result(range, digest);
            if result.is_none() {
                // The range's later steps cannot match either, since this one goes before them.
                let undone = self.heads.logs.entry(range).or_default().cut();
                self.undone.extend(undone);
                missing.push(Missing { index, range, digest, step });
            }
            results.push(result);
        }
        (results, missing)
    }

    fn take_result(&mut self, range: RangeId, digest: Digest) -> Option<StepResult> {
        let log = self.heads.logs.get_mut(&range)?;
        let is_first = log.is_at_start();
        let result = log.next(digest, !self.run.is_last)?;
        self.run.ranges.extend(is_first.then_some(range));
        Some(result)
    }

    /// Fills in the results of the missing steps, by guessing them or by waiting for the heads.
    fn supply(
        &mut self,
        missing: Vec<Missing>,
        results: &mut [Option<StepResult>],
        is_guessable: bool,
        ranges: &dyn Ranges,
    ) -> Result<(), Failure> {
        if self.is_guessing() {
            self.guess(missing, results, false)
        } else if let Some(obstacle) = self.obstacle.take() {
            Err(self.failure(obstacle))
        } else if is_guessable && self.start_guessing(&missing) {
            self.guess(missing, results, true)
        } else {
            self.fetch(missing, results, ranges)
        }
    }

    /// Decides whether the run goes on with guesses for these steps, and prepares for that.
    fn start_guessing(&mut self, missing: &[Missing]) -> bool {
        let Run { remaining, steps, cost, is_last, .. } = self.run;
        let allowance = self.allowance + self.run.earned_waste();
        let room = allowance.saturating_sub(self.waste + cost);
        let is_small = missing.len() <= MAX_SMALL_ROUND_STEPS
            && missing.iter().map(|it| it.step.bytes()).sum::<usize>() <= MAX_SMALL_ROUND_BYTES;
        // A few guesses would not be worth the repetition of the run so far.
        if is_last || room < GUESSES_PER_TRANSACTION + 2 * steps || !is_small {
            return false;
        }
        self.waste += cost;
        self.guesses = Some(Guesses::new(room.min(GUESSES_PER_TRANSACTION * remaining + 2 * steps), MAX_GUESSED_BYTES));
        true
    }

    fn stop_guessing<T>(&mut self) -> Result<T, Failure> {
        self.guesses.iter_mut().for_each(|guesses| guesses.steps_left = 0);
        Err(Failure::Abandoned)
    }

    /// Queues steps for the heads, and guesses their results.
    fn guess(
        &mut self,
        missing: Vec<Missing>,
        results: &mut [Option<StepResult>],
        is_certain: bool,
    ) -> Result<(), Failure> {
        let guesses = self.guesses.as_mut().expect("the run is guessing");
        guesses.remember(self.undone.drain(..));
        for Missing { index, range, digest, step } in missing {
            results[index] = guesses.guess((&step, digest), &self.heads.logs[&range], self.now);
            self.heads.queue(range, (digest, step), is_certain);
        }
        if results.iter().all(Option::is_some) { Ok(()) } else { self.stop_guessing() }
    }

    /// Has the heads run steps, and waits for their results.
    fn fetch(
        &mut self,
        missing: Vec<Missing>,
        results: &mut [Option<StepResult>],
        ranges: &dyn Ranges,
    ) -> Result<(), Failure> {
        self.undone.clear();
        let places: Vec<_> = missing.iter().map(|it| (it.index, it.range, it.digest)).collect();
        missing.into_iter().for_each(|it| self.heads.queue(it.range, (it.digest, it.step), true));
        if let Some(obstacle) = self.suspend(|heads| heads.send(ranges))? {
            return Err(self.failure(obstacle));
        }
        self.run.is_last |= self.has_kept_too_much();
        places.into_iter().for_each(|(index, range, digest)| results[index] = self.take_result(range, digest));
        self.run.stopwatch.charge(ROUND_TIME)
    }

    fn failure(&self, obstacle: Obstacle) -> Failure {
        let ByteLimits { written, read } = self.heads.limits;
        let (written, read) = (written >> 20, read >> 20);
        let error = match obstacle {
            Obstacle::Refused(error) => return Failure::Refused(error),
            Obstacle::TooLarge if self.has_script => format!(
                "ERR the script was stopped and rolled back: it exceeded the limit of {written} MiB for its writes, or of {read} MiB \
                 for one reply (scripts.memory_limit, and at most half of memory.max for writes)"
            ),
            Obstacle::TooLarge => OutOfMemory::MESSAGE.into(),
        };
        // The limits are meant for each transaction, so those of a group try again one by one.
        if self.is_group { Failure::Retry(Reply::error(error)) } else { Failure::Refused(Reply::error(error)) }
    }
}

/// A step of a round that its head has not run yet.
struct Missing {
    /// Its position in the round.
    index: usize,
    range: RangeId,
    digest: Digest,
    step: RangeStep,
}
