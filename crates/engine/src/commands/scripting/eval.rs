//! The handlers of `EVAL`, `EVALSHA`, `FCALL` and their read-only forms.

use std::sync::Arc;

use keyval_lua::{Error, Invocation, Program, Sha, Stop, script_flags};
use keyval_messages::client::Reply;
use keyval_messages::response::Rejection;
use keyval_messages::scripts::ScriptFlags;
use smallvec::SmallVec;

use super::caller::{self, Caller};
use super::host::TxnHost;
use super::reads::{Reads, quote_marks};
use super::{MAX_MESSAGE_BYTES, Retry, Scripting, split_revision, with_vm};
use crate::commands::signal::{self};
use crate::commands::{
    Args, CallRules, CommandError, DataCommand, DataWork, Flags, Handler, MovableKeys, ReplyWriter, Txn,
};

const NO_SCRIPT: &str = "NOSCRIPT No matching script.";

/// What the first argument of a command that runs a script holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptKind {
    /// The source.
    Source,
    /// The SHA-1 of a stored script.
    Sha,
    /// The name of a function.
    Function,
}

impl ScriptKind {
    /// None for a command that runs no script.
    pub fn of(command: &DataCommand) -> Option<Self> {
        match command.name.strip_suffix("_ro").unwrap_or(command.name) {
            "eval" => Some(Self::Source),
            "evalsha" => Some(Self::Sha),
            "fcall" => Some(Self::Function),
            _ => None,
        }
    }
}

/// The error for an unknown SHA-1.
pub fn no_script() -> Reply {
    Reply::error(NO_SCRIPT)
}

/// The keys and the other arguments of a script.
type Inputs<'a> = (&'a [&'a [u8]], &'a [&'a [u8]]);

/// One attempt to run a script.
struct Attempt<'t, 'a> {
    txn: &'t mut Txn<'a>,
    scripting: &'t Scripting,
    /// The command is a read-only form.
    is_read_only: bool,
    /// None for a user without restrictions.
    caller: Option<Caller>,
    /// The keys that the script has read, if its client tracks them.
    reads: Option<Reads>,
}

impl Attempt<'_, '_> {
    /// EVAL source numkeys [key ...] [arg ...]
    fn eval(&mut self, args: Args<'_>) -> Result<Reply, CommandError> {
        let (inputs, sha) = (inputs(args, args.integer(2)?)?, Sha::of(args[1]));
        if self.scripting.is_direct {
            // The session has to store a new script for EVALSHA.
            let script = self.scripting.scripts.scripts.get(sha.as_str()).ok_or_else(|| self.retry(Retry::Later))?;
            self.scripting.note_use(sha, script);
        }
        self.run_script(sha, args[1], inputs)
    }

    /// EVALSHA sha1 numkeys [key ...] [arg ...]
    fn evalsha(&mut self, args: Args<'_>) -> Result<Reply, CommandError> {
        let (name, scripting) = (self.name(args)?, self.scripting);
        if name.len() != 40 {
            return Err(CommandError::other(NO_SCRIPT));
        }
        let inputs = inputs(args, args.integer(2)?)?;
        let found = Sha::parse(name).and_then(|sha| Some((sha, scripting.scripts.scripts.get(sha.as_str())?)));
        let (sha, script) = found.ok_or_else(|| self.missing(NO_SCRIPT))?;
        scripting.note_use(sha, script);
        self.run_script(sha, &script.source, inputs)
    }

    /// FCALL function numkeys [key ...] [arg ...]
    fn fcall(&mut self, args: Args<'_>) -> Result<Reply, CommandError> {
        let name: SmallVec<[u8; 64]> = self.name(args)?.iter().map(u8::to_ascii_lowercase).collect();
        let (name, scripting) = (str::from_utf8(&name).unwrap_or_default(), self.scripting);
        let (library, function) =
            scripting.scripts.function(name).ok_or_else(|| self.missing("ERR Function not found"))?;
        let count = args.integer(2).map_err(|_| CommandError::other("ERR Bad number of keys provided"))?;
        self.run(Program::Function { library, name }, Some(function.flags), inputs(args, count)?)
    }

    /// The SHA-1 or function name, once this node knows the scripts that the client's session knew.
    fn name<'n>(&self, args: Args<'n>) -> Result<&'n [u8], CommandError> {
        if self.scripting.is_direct {
            return Ok(args.0[1]);
        }
        match split_revision(args.0[1]) {
            Some((_, revision)) if revision > self.scripting.scripts.revision => Err(self.retry(Retry::Later)),
            Some((name, _)) => Ok(name),
            None => Ok(args.0[1]),
        }
    }

    fn missing(&self, text: &'static str) -> CommandError {
        if self.scripting.is_direct { self.retry(Retry::Later) } else { CommandError::other(text) }
    }

    fn retry(&self, retry: Retry) -> CommandError {
        self.scripting.retry.set(Some(retry));
        CommandError::other("TRYAGAIN the script was not run")
    }

    fn run_script(&mut self, sha: Sha, source: &[u8], inputs: Inputs<'_>) -> Result<Reply, CommandError> {
        let flags = script_flags(source).map_err(|error| CommandError::other(error.to_string()))?;
        self.run(Program::Script { sha, source }, flags, inputs)
    }

    /// `flags` is None for a script without a shebang.
    fn run(
        &mut self,
        program: Program<'_>,
        flags: Option<ScriptFlags>,
        (keys, arguments): Inputs<'_>,
    ) -> Result<Reply, CommandError> {
        let (outer, limits) = (self.txn.rules(), &self.scripting.limits);
        let mut rules = CallRules { read_only: outer.read_only || self.is_read_only, is_scripted: true, ..outer };
        if let Some(flags) = flags {
            let only_reads = flags.has(ScriptFlags::NO_WRITES);
            if self.is_read_only && !only_reads {
                return Err(CommandError::other("ERR Can not execute a script with write flag using *_ro command."));
            }
            // A script with flags is refused before it starts or not at all.
            if let Some(refusal) =
                rules.out_of_memory.take().filter(|_| !only_reads && !flags.has(ScriptFlags::ALLOW_OOM))
            {
                return Ok(refusal.clone());
            }
            rules.read_only |= only_reads;
        }
        let invocation = Invocation { program, keys, arguments, seed: self.txn.random(), limits };
        let database = self.txn.database();
        self.txn.set_rules(rules);
        let mut host = TxnHost::new(self.txn, self.scripting.write_bytes, self.caller.as_ref());
        host.checks_memory &= flags.is_none_or(|flags| !flags.has(ScriptFlags::ALLOW_OOM));
        host.reads = self.reads.take();
        let result = with_vm(|vm| vm.run(&invocation, &mut host));
        self.reads = host.reads.take();
        drop(host);
        self.txn.set_rules(outer);
        self.txn.select(database);
        match result {
            Ok(reply) if limits.memory > MAX_MESSAGE_BYTES && reply.bulk_bytes() > MAX_MESSAGE_BYTES => {
                Err(self.stopped(Stop::Memory, program))
            }
            Ok(reply) => Ok(reply),
            // A reply, unlike an error of the handler, keeps the writes that the script has made.
            Err(Error::Failed(text)) => Ok(Reply::error(text)),
            Err(Error::Stopped(reason)) => Err(self.stopped(reason, program)),
        }
    }

    fn stopped(&self, reason: Stop, program: Program<'_>) -> CommandError {
        let limits = &self.scripting.limits;
        let cause = match reason {
            Stop::Killed => {
                self.scripting.was_killed.set(true);
                let command = if matches!(program, Program::Function { .. }) { "FUNCTION" } else { "SCRIPT" };
                return CommandError::other(format!(
                    "ERR Script killed by user with {command} KILL; it was rolled back"
                ));
            }
            // A direct command comes back as a request, whose reply a coordinator sees.
            Stop::Host if self.scripting.is_direct => return self.retry(Retry::Later),
            Stop::Host => {
                self.scripting.has_escaped.set(true);
                return CommandError::other(Rejection::Escaped.text());
            }
            Stop::Time if limits.slice.is_some() => {
                self.scripting.retry.set(self.scripting.can_move.then_some(Retry::Later));
                "one operation of it exceeded the time limit".into()
            }
            Stop::Memory if keyval_meter::has_failed() => return keyval_meter::OutOfMemory.into(),
            Stop::Recursion => "stack overflow, it recursed too deeply".into(),
            _ if self.scripting.can_move && limits.slice.is_none() => return self.retry(Retry::OnOwnThread),
            Stop::Time => match self.scripting.time {
                Some(time) => format!("it exceeded the time limit of {time:?}"),
                None => format!("it exceeded the limit of {} steps", limits.steps),
            },
            Stop::Memory => format!(
                "it exceeded the limit of {} MiB for its memory, {} MiB for its reply or {} MiB for its writes (scripts.memory_limit)",
                limits.memory >> 20,
                limits.memory.min(MAX_MESSAGE_BYTES) >> 20,
                self.scripting.write_bytes >> 20
            ),
            Stop::Depth => format!("it nested values more than {} levels deep", limits.depth),
        };
        self.scripting.was_stopped.set(true);
        CommandError::other(format!("ERR the script was stopped and rolled back: {cause}"))
    }
}

fn inputs(args: Args<'_>, key_count: i64) -> Result<Inputs<'_>, CommandError> {
    let count = usize::try_from(key_count).map_err(|_| CommandError::other("ERR Number of keys can't be negative"))?;
    args.0[3..]
        .split_at_checked(count)
        .ok_or(CommandError::other("ERR Number of keys can't be greater than number of args"))
}

fn attempt(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    kind: ScriptKind,
    is_read_only: bool,
) -> Result<(), CommandError> {
    let standalone;
    let scripting = match txn.scripting() {
        Some(scripting) => scripting,
        None => {
            standalone = Scripting::on_worker(Arc::default(), None, false);
            &standalone
        }
    };
    let reads = caller::wants_reads(args, scripting).then(Reads::default);
    let mut attempt = Attempt { txn, scripting, is_read_only, caller: None, reads };
    // An earlier script of the same transaction may have asked for a retry.
    if let Some(retry) = scripting.retry() {
        return Err(attempt.retry(retry));
    }
    let Some((args, caller)) = caller::split(args, scripting) else { return Err(attempt.retry(Retry::Later)) };
    attempt.caller = caller;
    let mut result = match kind {
        ScriptKind::Source => attempt.eval(args)?,
        ScriptKind::Sha => attempt.evalsha(args)?,
        ScriptKind::Function => attempt.fcall(args)?,
    };
    match attempt.reads {
        Some(reads) => result = reads.attach_to(result),
        None => quote_marks(&mut result),
    }
    reply.replace(signal::quote(result));
    Ok(())
}

const fn work(handler: Handler) -> DataWork {
    DataWork::typed(handler).with_keys(MovableKeys::Counted { at: 2 }).compound()
}

const FLAGS: Flags = Flags::NOSCRIPT.and(Flags::STALE).and(Flags::SKIP_MONITOR).and(Flags::NO_MANDATORY_KEYS);

const SCRIPT: DataCommand = DataCommand {
    arity: -3,
    flags: FLAGS.and(Flags::MAY_WRITE),
    key_flags: &["RW", "access", "update"],
    categories: &["scripting"],
    group: "scripting",
    since: "7.0.0",
    complexity: "That of the script",
    ..DataCommand::DEFAULTS
};

const READ_ONLY: DataCommand =
    DataCommand { flags: FLAGS.and(Flags::READONLY), key_flags: &["RO", "access"], ..SCRIPT };

pub(in crate::commands) const COMMANDS: &[DataCommand] = &[
    DataCommand {
        name: "eval",
        since: "2.6.0",
        summary: "Runs a Lua script atomically.",
        work: work(|txn, args, reply| attempt(txn, args, reply, ScriptKind::Source, false)),
        ..SCRIPT
    },
    DataCommand {
        name: "eval_ro",
        summary: "Runs a Lua script that only reads.",
        work: work(|txn, args, reply| attempt(txn, args, reply, ScriptKind::Source, true)),
        ..READ_ONLY
    },
    DataCommand {
        name: "evalsha",
        since: "2.6.0",
        summary: "Runs a stored Lua script by its SHA-1.",
        work: work(|txn, args, reply| attempt(txn, args, reply, ScriptKind::Sha, false)),
        ..SCRIPT
    },
    DataCommand {
        name: "evalsha_ro",
        summary: "Runs a stored Lua script that only reads, by its SHA-1.",
        work: work(|txn, args, reply| attempt(txn, args, reply, ScriptKind::Sha, true)),
        ..READ_ONLY
    },
    DataCommand {
        name: "fcall",
        summary: "Calls a function of a library atomically.",
        work: work(|txn, args, reply| attempt(txn, args, reply, ScriptKind::Function, false)),
        ..SCRIPT
    },
    DataCommand {
        name: "fcall_ro",
        summary: "Calls a function that only reads.",
        work: work(|txn, args, reply| attempt(txn, args, reply, ScriptKind::Function, true)),
        ..READ_ONLY
    },
];
