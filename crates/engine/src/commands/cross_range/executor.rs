//! Runs a command or an `EXEC` on the coordinator, and chooses for each command how its work is divided among the ranges.

use std::cell::{Cell, RefCell};
use std::fmt;

use super::failure::{Failure, malformed};
use super::job::{Executed, Job};
use super::layout::Layout;
use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::cross_range::LockToken;
use keyval_messages::request::RangeOperation;
use keyval_messages::request::RangeRequest;
use keyval_meter as meter;
use keyval_types::{Database, Now, RangeId};

use super::evidence::Witness;
use super::lookahead::Lookahead;
use super::parts::owned;
use super::protocol::{RangeStep, StepResult};
use super::ranges::Ranges;
use super::reach;
use super::whereabouts::Whereabouts;
use crate::commands::scripting::{Retry, Scripting};
use crate::commands::transaction;
use crate::commands::txn::Remote;
use crate::commands::{Args, Call, CallContext, ChangeLog, Flags, Join, KeyMap, Route, Txn, arg_list, errors, reply};
use crate::keyspace::Keyspace;

/// Runs transactions one after the other, each a data command, an `EXEC` request or an internal one for the coordinator. The caller commits or
/// aborts what they have done in the ranges.
///
/// # Errors
/// When the attempt must be aborted.
pub fn execute(requests: &[RangeRequest], job: &Job<'_>, ranges: &dyn Ranges) -> Result<Executed, Failure> {
    let lookahead = RefCell::new(Lookahead::new(requests, job));
    let home = Cell::new(None);
    let (whereabouts, mut transactions) = (RefCell::new(Whereabouts::default()), Vec::new());
    // Each run of a transaction sees the same `TIME`, or its steps would never match those that the heads have run on a guess.
    let mut times_us = vec![None; requests.len()];
    let ranges_in_use = Cell::new(job.layout.total as u16);
    while transactions.len() < requests.len() {
        for (index, request) in requests.iter().enumerate().skip(transactions.len()) {
            let (args, scripting) = (arg_list(&request.words), (job.scripting)());
            scripting.time_us.set(times_us[index]);
            let executor = Executor {
                lookahead: &lookahead,
                ranges,
                layout: job.layout,
                now: job.now,
                seed: Cell::new(job.seed_of(index)),
                scripting: &scripting,
                home: &home,
                ranges_in_use: &ranges_in_use,
                whereabouts: &whereabouts,
                writes: request.write,
                visible_ranges: request.visible_ranges.as_deref().map(Vec::as_slice),
                is_staging: Cell::new(false),
                witness: RefCell::new(Witness::of(Args(&args))),
                failure: RefCell::default(),
            };
            lookahead.borrow_mut().begin_run(reach::has_script(Args(&args)), requests.len() - index);
            let result = match &request.operation {
                RangeOperation::Pull(keys) => executor.pull_listed(&arg_list(keys)),
                RangeOperation::CountSlots(ranges) => executor.count_keys(ranges, requests.len() == 1),
                _ => executor.transaction(Args(&args), request.to.coordinated_database().unwrap_or_default()),
            };
            times_us[index] = scripting.time_us.get();
            // The whole attempt fails, because its transactions share the meter.
            meter::check()?;
            let mut lookahead = lookahead.borrow_mut();
            if !lookahead.is_guessing() {
                let mut finished = lookahead.finish_transaction(result)?;
                if finished.is_refused {
                    whereabouts.borrow_mut().roll_back();
                } else {
                    whereabouts.borrow_mut().settle();
                    finished.joined = executor.witness.take().and_then(Witness::finish);
                }
                transactions.push(finished);
            } else if !lookahead.may_guess_more() {
                break;
            }
        }
        lookahead.borrow_mut().send_guesses(ranges)?;
        whereabouts.borrow_mut().roll_back();
    }
    let (mut lookahead, whereabouts) = (lookahead.into_inner(), whereabouts.into_inner());
    // Only now is it certain that no finding is a guess.
    let cleared = whereabouts.cleared();
    if !cleared.is_empty() {
        lookahead.begin_run(false, 1);
        let result = lookahead.round(cleared, ranges).map(|_| Reply::ok());
        lookahead.finish_transaction(result)?;
    }
    if let Some(last) = transactions.last_mut() {
        last.unmoved = whereabouts.unmoved();
    }
    let reply_bytes = transactions.iter().map(|it| reply::weight(&it.reply)).sum();
    meter::check_reply(reply_bytes, requests.iter().any(|request| request.write))?;
    let mut unused = lookahead.finish(ranges)?;
    unused.extend(whereabouts.idle_sources());
    Ok(Executed { transactions, unused })
}

/// One run of one transaction.
pub(super) struct Executor<'a> {
    lookahead: &'a RefCell<Lookahead>,
    ranges: &'a dyn Ranges,
    pub layout: Layout<'a>,
    pub now: Now,
    /// Seeds the random numbers of the next script.
    seed: Cell<u32>,
    scripting: &'a Scripting,
    /// The first range that got a step. It publishes all messages of the group, so that they keep their order.
    home: &'a Cell<Option<RangeId>>,
    /// The number of ranges, including those of pinned databases that were created for this attempt and that `layout` lacks.
    pub ranges_in_use: &'a Cell<u16>,
    pub whereabouts: &'a RefCell<Whereabouts>,
    /// Whether the transaction may write. If not, it reads a moving key where it is.
    pub writes: bool,
    /// See [`RangeRequest::visible_ranges`].
    pub visible_ranges: Option<&'a [RangeId]>,
    /// Whether the running command has staged a page. A pull must not stage another collection in between.
    pub is_staging: Cell<bool>,
    witness: RefCell<Option<Witness>>,
    /// Why the running script was stopped, if one of its commands is the reason.
    failure: RefCell<Option<Failure>>,
}

impl fmt::Debug for Executor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("layout", &self.layout).finish_non_exhaustive()
    }
}

/// One command of a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Command<'a> {
    pub call: Call<'a>,
    pub database: Database,
    pub needs_memory: bool,
    pub is_scripted: bool,
}

impl<'a> Command<'a> {
    fn of_client(call: Call<'a>, database: Database) -> Self {
        Self { call, database, needs_memory: call.command.flags.has(Flags::DENYOOM), is_scripted: false }
    }

    /// A step that does a part of this command's work.
    pub fn step(&self, arguments: Vec<Bytes>) -> RangeStep {
        RangeStep::Command { arguments, needs_memory: self.needs_memory, is_scripted: self.is_scripted }
    }
}

impl Executor<'_> {
    /// Runs steps in one round, in their order within each range. Returns one result for each.
    ///
    /// The results may be guesses, and the transaction then runs again. So any result of the right type must be tolerated.
    pub fn round(&self, mut steps: Vec<(RangeId, RangeStep)>) -> Result<Vec<StepResult>, Failure> {
        let Some((first, _)) = steps.first() else { return Ok(Vec::new()) };
        self.settle_at(*first);
        let in_use = steps.iter().map(|(range, _)| range.0.saturating_add(1)).fold(self.ranges_in_use.get(), u16::max);
        self.ranges_in_use.set(in_use);
        self.witness.borrow_mut().iter_mut().for_each(|witness| witness.observe(&steps, self.layout));
        if self.is_moving() {
            self.pull_for_steps(&mut steps)?;
        }
        self.send(steps)
    }

    /// Like [`Executor::round`], but runs the steps where they are addressed to, wherever their keys are.
    pub fn send(&self, steps: Vec<(RangeId, RangeStep)>) -> Result<Vec<StepResult>, Failure> {
        if steps.is_empty() { Ok(Vec::new()) } else { self.lookahead.borrow_mut().round(steps, self.ranges) }
    }

    /// Lets the coordinator's thread do other work. Call it after every few milliseconds of computation without a round.
    pub fn pause(&self) -> Result<(), Failure> {
        self.lookahead.borrow_mut().pause(self.ranges)
    }

    /// Call this before work on a large value. From then on no result is a guess, and the transaction does not run again.
    pub fn require_certainty(&self) -> Result<(), Failure> {
        self.lookahead.borrow_mut().require_certainty()
    }

    /// Raises the limit on the attempt's changes, for some that the client has not asked for.
    pub fn allow_changes(&self, bytes: usize) {
        self.lookahead.borrow_mut().allow_changes(bytes);
    }

    /// Makes a range the one that publishes messages, unless another one is.
    fn settle_at(&self, range: RangeId) {
        self.home.set(self.home.get().or(Some(range)));
    }

    fn transaction(&self, args: Args<'_>, database: Database) -> Result<Reply, Failure> {
        let call = Txn::lookup(args).filter(|command| command.takes(args.len())).map(|command| Call { command, args });
        match (transaction::queued_commands(args), call) {
            (Some(commands), _) => self.exec(args, &commands, database),
            (None, Some(call)) => self.command(Command::of_client(call, database)),
            (None, None) => Err(Failure::Refused(errors::syntax())),
        }
    }

    /// Like [`Executor::round`], for steps that reply.
    pub fn replies(&self, steps: Vec<(RangeId, RangeStep)>) -> Result<Vec<Reply>, Failure> {
        let reply = |result| if let StepResult::Reply(reply) = result { Ok(reply) } else { Err(malformed()) };
        self.round(steps)?.into_iter().map(reply).collect()
    }

    /// Runs one step.
    pub fn reply(&self, range: RangeId, step: RangeStep) -> Result<Reply, Failure> {
        self.replies(vec![(range, step)])?.pop().ok_or_else(malformed)
    }

    /// The range that can run a command alone.
    fn single_range(&self, Command { call, database, .. }: Command<'_>) -> Option<RangeId> {
        let map = self.layout.locator(database);
        if call.command.work.is_compound || call.leaves_database(database) || call.leaves_slot(map) {
            return None;
        }
        // A large result is built and stored in pages even within one range, so that its head serves other keys meanwhile.
        if reach::is_staged_when_large(call.command) && call.keys().nth(1).is_some() {
            return None;
        }
        match map.map() {
            _ if call.command.flags.has(Flags::PUBSUB) => self.home.get().or_else(|| map.ranges().next()),
            _ if call.command.name == "flushall" => None,
            _ if call.command.name == "keys" && self.visible_ranges.is_none() => None,
            KeyMap::Pinned(range) => Some(range),
            KeyMap::Sharded(_) => {
                let mut ranges = call.keys().map(|key| self.range_of(map, key));
                ranges.next().filter(|first| ranges.all(|range| range == *first))
            }
        }
    }

    fn command(&self, command: Command<'_>) -> Result<Reply, Failure> {
        self.pull_named([command])?;
        if let Some(range) = self.single_range(command) {
            return self.reply(range, command.step(owned(&command.call.args)));
        }
        let (entry, map) = (command.call.command, self.layout.locator(command.database));
        match (entry.name, entry.work.route) {
            _ if entry.work.is_compound => self.script(command),
            _ if command.call.leaves_database(command.database) => self.between_databases(command),
            (_, Route::Every(_) | Route::Scan | Route::Slot) => self.on_whole_database(command, map),
            // The command is malformed, and its handler knows how.
            _ if command.call.keys().next().is_none() => self.gather(command, map),
            (_, Route::Split(join)) => self.split(command, join, map),
            ("blpop" | "brpop" | "bzpopmin" | "bzpopmax" | "lmpop" | "blmpop" | "zmpop" | "bzmpop", _) => {
                self.pop_first(command, map)
            }
            ("lmove" | "blmove" | "rpoplpush" | "brpoplpush", _) => self.move_element(command, map),
            ("json.mget", _) => self.split(command, Join::Values, map),
            ("json.mset", _) => self.split(command, Join::Ok, map),
            ("smove", _) => self.move_member(command, map),
            ("xread" | "xreadgroup", _) => self.read_streams(command, map),
            ("rename" | "renamenx" | "copy", _) => self.move_value(command, map),
            _ => self.compute(command, map),
        }
    }

    /// Runs the queued commands. Consecutive ones that need one range each share a round.
    fn exec(&self, request: Args<'_>, commands: &[Args<'_>], mut database: Database) -> Result<Reply, Failure> {
        let mut round = Round { steps: watch_checks(request)?, checks: 0, replies: Vec::new() };
        round.checks = round.steps.len();
        if round.steps.iter().any(|(range, check)| self.has_left(*range, check)) {
            return Err(Failure::Refused(Reply::NullArray));
        }
        if self.is_moving() {
            // The checks go first, because a pull deletes a key that has expired, and a later check would not notice that.
            round.finish(self)?;
            self.pull_named(calls_of(commands, database)).map_err(aborted)?;
        }
        for &args in commands {
            if let Some(selected) = transaction::selected_database(args) {
                database = selected;
                continue;
            }
            let command = Command::of_client(admit(args)?, database);
            self.pull_named([command]).map_err(aborted)?;
            match self.single_range(command) {
                Some(range) => {
                    self.settle_at(range);
                    round.steps.push((range, command.step(owned(&args))));
                    if round.steps.len() >= MAX_ROUND_STEPS {
                        round.finish(self)?;
                    }
                }
                None => {
                    round.finish(self)?;
                    round.replies.push(self.command(command).map_err(aborted)?);
                }
            }
        }
        round.finish(self)?;
        Ok(Reply::Array(round.replies))
    }

    /// Whether a check concerns a key that belongs to another range than when it was watched. The old range misses its changes.
    fn has_left(&self, range: RangeId, check: &RangeStep) -> bool {
        let map = self.layout.locator(Database::ZERO);
        self.layout.groups.is_some()
            && self.layout.is_of_database_zero(range)
            && matches!(check, RangeStep::Unchanged(key, _) if map.range_of(key) != range)
    }

    fn script(&self, command: Command<'_>) -> Result<Reply, Failure> {
        let seed = self.seed.replace(self.seed.get().wrapping_add(1));
        let options = self.layout.options(command.database);
        let context = CallContext { now: self.now, options, scripting: Some(self.scripting), ..CallContext::default() };
        let reply = run_script(command.call, context, seed, self);
        match (self.failure.take(), self.scripting.retry()) {
            (Some(failure), _) => Err(failure),
            (None, Some(Retry::Later | Retry::OnOwnThread)) => Err(Failure::Retry(reply)),
            (None, None) if self.scripting.was_stopped() => Err(Failure::Refused(reply)),
            (None, None) => Ok(reply),
        }
    }

    fn stop_script<T>(&self, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|failure| self.failure.replace(Some(failure))).ok()
    }
}

/// Runs a script on an empty keyspace. Its commands go to `remote`.
pub(super) fn run_script(call: Call<'_>, context: CallContext<'_>, seed: u32, remote: &dyn Remote) -> Reply {
    let mut keyspace = Keyspace::new();
    let mut log = ChangeLog::default();
    keyspace.reseed(seed);
    let mut txn = Txn::begin(&mut keyspace, &mut log, context);
    txn.set_remote(remote);
    txn.run(call)
}

impl Remote for Executor<'_> {
    fn call(&self, call: Call<'_>, database: Database, checks_memory: bool) -> Option<Reply> {
        let needs_memory = checks_memory && call.command.flags.has(Flags::DENYOOM);
        self.stop_script(self.command(Command { call, database, needs_memory, is_scripted: true }))
    }

    fn pause(&self) -> Option<()> {
        self.stop_script(Executor::pause(self))
    }
}

/// The coordinator prepares a round without yielding its thread, so a long `EXEC` takes several.
const MAX_ROUND_STEPS: usize = 32_768;

/// The progress of an `EXEC`.
struct Round {
    /// Not sent yet.
    steps: Vec<(RangeId, RangeStep)>,
    /// How many of those, at the front, check watched keys.
    checks: usize,
    replies: Vec<Reply>,
}

impl Round {
    fn finish(&mut self, executor: &Executor<'_>) -> Result<(), Failure> {
        let mut replies = executor.replies(std::mem::take(&mut self.steps)).map_err(aborted)?.into_iter();
        if replies.by_ref().take(std::mem::take(&mut self.checks)).any(|reply| reply != Reply::Integer(1)) {
            return Err(Failure::Refused(Reply::NullArray));
        }
        self.replies.extend(replies);
        Ok(())
    }
}

fn watch_checks(request: Args<'_>) -> Result<Vec<(RangeId, RangeStep)>, Failure> {
    let (watched, _) = transaction::split_exec(request).ok_or_else(malformed)?;
    let check = |(range, (key, token)): (RangeId, (&[u8], Option<transaction::WatchToken>))| {
        let token = token.map(|token| LockToken { epoch: token.epoch, serial: token.serial }).ok_or_else(malformed)?;
        Ok((range, RangeStep::Unchanged(Bytes::copy_from_slice(key), token)))
    };
    reach::watched_ranges(request).zip(watched.iter()).map(check).collect()
}

/// The data commands of an `EXEC` that begins in this database.
fn calls_of<'a>(commands: &[Args<'a>], mut database: Database) -> impl Iterator<Item = Command<'a>> {
    commands.iter().filter_map(move |&args| {
        database = transaction::selected_database(args).unwrap_or(database);
        Call::new(args).map(|call| Command::of_client(call, database))
    })
}

fn admit(args: Args<'_>) -> Result<Call<'_>, Failure> {
    let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
    let call = Txn::new(&mut keyspace, &mut log, Now::default()).admit(args);
    call.map_err(|refusal| aborted(Failure::Refused(refusal.into_reply(args))))
}

/// The same failure in the words of `EXEC`.
fn aborted(failure: Failure) -> Failure {
    match failure {
        Failure::Refused(cause) => Failure::Refused(Reply::error(errors::exec_aborted_by(&cause))),
        other => other,
    }
}
