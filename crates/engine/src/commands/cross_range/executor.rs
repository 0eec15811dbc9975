//! Runs a command or an `EXEC` on the coordinator, and chooses for each command how its work is divided among the ranges.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use keyval_messages::client::Reply;
use keyval_messages::cross_range::{LockToken, Step, StepResult};
use keyval_types::{Database, KeyspaceEvents, Now, RangeId};

use super::parts::owned;
use super::{Failure, Ranges, reach};
use crate::commands::scripting::{Retry, Scripting};
use crate::commands::transaction::{self, MAX_TRANSACTION_BYTES};
use crate::commands::txn::Remote;
use crate::commands::{Args, Call, ChangeLog, Flags, KeyMap, Options, Route, Txn, errors};
use crate::keyspace::Keyspace;
use crate::resp;

/// What a transaction knows of the mesh.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The number of sharded ranges.
    pub sharded: usize,
    /// The number of ranges that exist, pinned ones included.
    pub total: usize,
    /// Whether database 0 is pinned.
    pub pin_zero: bool,
    /// The keyspace notifications that are wanted.
    pub events: KeyspaceEvents,
}

impl Layout {
    /// How the keys of a database map to ranges.
    pub fn key_map(&self, database: Database) -> KeyMap {
        KeyMap::of_database(database, self.sharded, self.pin_zero)
    }
}

/// Runs a data command, or an `EXEC` request for a spanning range. The caller commits or aborts what it has done in the ranges.
///
/// # Errors
/// When the transaction must be aborted.
pub fn execute(
    (args, database): (Args<'_>, Database),
    (layout, now): (Layout, Now),
    scripting: &Scripting,
    ranges: &dyn Ranges,
) -> Result<Reply, Failure> {
    let executor = Executor { ranges, layout, now, scripting, home: RefCell::default(), failure: RefCell::default() };
    match (transaction::queued_commands(args), Call::new(args)) {
        (Some(commands), _) => executor.exec(args, &commands, database),
        (None, Some(call)) => executor.command(Command::of_client(call, database)),
        (None, None) => Err(Failure::Refused(errors::syntax())),
    }
}

pub(super) struct Executor<'a> {
    ranges: &'a dyn Ranges,
    pub layout: Layout,
    pub now: Now,
    scripting: &'a Scripting,
    /// The first range that got a step. It publishes all messages, so that they keep their order.
    home: RefCell<Option<RangeId>>,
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
    pub fn step(&self, arguments: Vec<bytes::Bytes>) -> Step {
        Step::Command { arguments, needs_memory: self.needs_memory, is_scripted: self.is_scripted }
    }
}

impl Executor<'_> {
    /// Runs steps in one round, in their order within each range. Returns one result for each.
    pub fn round(&self, steps: Vec<(RangeId, Step)>) -> Result<Vec<StepResult>, Failure> {
        let Some((first, _)) = steps.first() else { return Ok(Vec::new()) };
        self.home.borrow_mut().get_or_insert(*first);
        let order: Vec<RangeId> = steps.iter().map(|(range, _)| *range).collect();
        let mut by_range: BTreeMap<RangeId, Vec<Step>> = BTreeMap::new();
        steps.into_iter().for_each(|(range, step)| by_range.entry(range).or_default().push(step));
        let ranges: Vec<RangeId> = by_range.keys().copied().collect();
        let results = self.ranges.run(by_range.into_iter().collect())?;
        let mut results: BTreeMap<_, _> = ranges.into_iter().zip(results.into_iter().map(Vec::into_iter)).collect();
        order.iter().map(|range| results.get_mut(range).and_then(Iterator::next).ok_or_else(malformed)).collect()
    }

    /// Like [`Executor::round`], for steps that reply.
    pub fn replies(&self, steps: Vec<(RangeId, Step)>) -> Result<Vec<Reply>, Failure> {
        let reply = |result| if let StepResult::Reply(reply) = result { Ok(reply) } else { Err(malformed()) };
        self.round(steps)?.into_iter().map(reply).collect()
    }

    /// Runs one step.
    pub fn reply(&self, range: RangeId, step: Step) -> Result<Reply, Failure> {
        self.replies(vec![(range, step)])?.pop().ok_or_else(malformed)
    }

    /// The options of a keyspace that stands in for a whole database.
    pub fn options(&self, database: Database) -> Options {
        Options { pinned: Some(database), events: self.layout.events, ..Options::default() }
    }

    /// The range that can run a command alone.
    fn single_range(&self, Command { call, database, .. }: Command<'_>) -> Option<RangeId> {
        let map = self.layout.key_map(database);
        if call.command.work.is_compound || call.leaves_database(database) || call.leaves_slot(map) {
            return None;
        }
        match map {
            _ if call.command.flags.has(Flags::PUBSUB) => self.home.borrow().or_else(|| map.ranges().next()),
            _ if call.command.name == "flushall" => None,
            KeyMap::Pinned(range) => Some(range),
            KeyMap::Sharded(_) => {
                let mut ranges = call.keys().map(|key| map.range_of(key));
                ranges.next().filter(|first| ranges.all(|range| range == *first))
            }
        }
    }

    fn command(&self, command: Command<'_>) -> Result<Reply, Failure> {
        if let Some(range) = self.single_range(command) {
            return self.reply(range, command.step(owned(&command.call.args)));
        }
        let (entry, map) = (command.call.command, self.layout.key_map(command.database));
        match (entry.name, entry.work.route) {
            _ if entry.work.is_compound => self.script(command),
            _ if command.call.leaves_database(command.database) => self.between_databases(command),
            (_, Route::Every(_) | Route::Scan | Route::Slot) => self.on_whole_database(command, map),
            // The command is malformed, and its handler knows how.
            _ if command.call.keys().next().is_none() => self.gather(command, map),
            (_, Route::Split(join)) => self.split(command, map, join),
            ("blpop" | "brpop" | "bzpopmin" | "bzpopmax" | "lmpop" | "blmpop" | "zmpop" | "bzmpop", _) => {
                self.pop_first(command, map)
            }
            ("lmove" | "blmove" | "rpoplpush" | "brpoplpush", _) => self.move_element(command, map),
            ("smove", _) => self.move_member(command, map),
            ("xread" | "xreadgroup", _) => self.read_streams(command, map),
            _ => self.gather(command, map),
        }
    }

    /// Runs the queued commands. Consecutive ones that need one range each share a round.
    fn exec(&self, request: Args<'_>, commands: &[Args<'_>], mut database: Database) -> Result<Reply, Failure> {
        let mut round = Round { steps: watch_checks(request)?, checks: 0, replies: Vec::new(), bytes: 0 };
        round.checks = round.steps.len();
        for &args in commands {
            if let Some(selected) = selected_database(args) {
                database = selected;
                continue;
            }
            let command = Command::of_client(admit(args)?, database);
            match self.single_range(command) {
                Some(range) => {
                    self.home.borrow_mut().get_or_insert(range);
                    round.steps.push((range, command.step(owned(&args))));
                }
                None => {
                    round.finish(self)?;
                    round.add(self.command(command).map_err(aborted)?)?;
                }
            }
        }
        round.finish(self)?;
        Ok(Reply::Array(round.replies))
    }

    /// Runs a script on an empty keyspace. Its commands come back through [`Remote`].
    fn script(&self, command: Command<'_>) -> Result<Reply, Failure> {
        let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
        let mut txn = Txn::new(&mut keyspace, &mut log, self.now);
        txn.configure(self.options(command.database));
        txn.set_scripting(self.scripting);
        txn.set_remote(self);
        let reply = txn.run(command.call);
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

impl Remote for Executor<'_> {
    fn call(&self, call: Call<'_>, database: Database, checks_memory: bool) -> Option<Reply> {
        let needs_memory = checks_memory && call.command.flags.has(Flags::DENYOOM);
        self.stop_script(self.command(Command { call, database, needs_memory, is_scripted: true }))
    }

    fn pause(&self) -> Option<()> {
        self.stop_script(self.ranges.pause())
    }
}

/// The progress of an `EXEC`.
struct Round {
    /// Not sent yet.
    steps: Vec<(RangeId, Step)>,
    /// How many of those, at the front, check watched keys.
    checks: usize,
    replies: Vec<Reply>,
    bytes: usize,
}

impl Round {
    fn finish(&mut self, executor: &Executor<'_>) -> Result<(), Failure> {
        let mut replies = executor.replies(std::mem::take(&mut self.steps)).map_err(aborted)?.into_iter();
        if replies.by_ref().take(std::mem::take(&mut self.checks)).any(|reply| reply != Reply::Integer(1)) {
            return Err(Failure::Refused(Reply::NullArray));
        }
        replies.try_for_each(|reply| self.add(reply))
    }

    fn add(&mut self, reply: Reply) -> Result<(), Failure> {
        self.bytes += reply.bulk_bytes().max(reply.footprint());
        self.replies.push(reply);
        match self.bytes > MAX_TRANSACTION_BYTES {
            true => Err(aborted(Failure::Refused(transaction::too_large()))),
            false => Ok(()),
        }
    }
}

fn watch_checks(request: Args<'_>) -> Result<Vec<(RangeId, Step)>, Failure> {
    let (watched, _) = transaction::split_exec(request).ok_or_else(malformed)?;
    let check = |(range, (key, token)): (RangeId, (&[u8], Option<transaction::WatchToken>))| {
        let token = token.map(|token| LockToken { epoch: token.epoch, serial: token.serial }).ok_or_else(malformed)?;
        Ok((range, Step::Unchanged(bytes::Bytes::copy_from_slice(key), token)))
    };
    reach::watched_ranges(request).zip(watched.iter()).map(check).collect()
}

/// The database of a valid `SELECT`. The session gives its reply.
fn selected_database(args: Args<'_>) -> Option<Database> {
    (args.len() == 2 && args.is(0, "select")).then(|| Database::new(resp::integer(args[1])?))?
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

pub(super) fn malformed() -> Failure {
    Failure::Refused(Reply::error(
        "ERR a head sent an unexpected reply to a cross-range transaction; nothing was applied",
    ))
}
