//! Runs the commands that a script calls, inside its transaction.

use keyval_lua::{Host, Stop};
use keyval_messages::client::Reply;
use smallvec::SmallVec;

use super::caller::Caller;
use super::reads::Reads;
use super::{Scripting, time_reply};
use crate::commands::permissions::{self, Request};
use crate::commands::tally::{Observation, ScriptCalls};
use crate::commands::{
    Args, Call, CallRules, CommandSpec, DataCommand, Flags, Refusal, Txn, database_number, visibility,
};

/// The commands of a connection or a node. The [`Server`](super::Server) answers those that scripts may call.
const SERVER_COMMANDS: &[&str] = &[
    "acl",
    "asking",
    "auth",
    "bgrewriteaof",
    "bgsave",
    "client",
    "cluster",
    "command",
    "commandlog",
    "config",
    "discard",
    "exec",
    "ft.info",
    "function",
    "hello",
    "info",
    "lastsave",
    "latency",
    "lolwut",
    "mesh",
    "module",
    "monitor",
    "multi",
    "psubscribe",
    "pubsub",
    "punsubscribe",
    "quit",
    "readonly",
    "readwrite",
    "reset",
    "role",
    "save",
    "script",
    "shutdown",
    "slowlog",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "unsubscribe",
    "unwatch",
    "wait",
    "waitaof",
    "watch",
];

/// The commands that the host answers itself, as far as ACL rules concern them.
static OWN_COMMANDS: [CommandSpec<()>; 4] = {
    let fast = CommandSpec { flags: Flags::FAST, ..CommandSpec::new(()) };
    let connection = CommandSpec { categories: &["connection"], ..fast };
    [
        CommandSpec { name: "ping", ..connection },
        CommandSpec { name: "echo", ..connection },
        CommandSpec { name: "select", ..connection },
        CommandSpec { name: "time", ..fast },
    ]
};

/// A Lua heap up to this size fits into the free share of the memory meter.
const MAX_METERED_HEAP_BYTES: usize = 512 << 10;

const UNKNOWN: &str = "ERR Unknown command called from script";
const NOT_ALLOWED: &str = "ERR This Valkey command is not allowed from script";
const WRONG_ARITY: &str = "ERR Wrong number of args calling command from script";

pub(super) struct TxnHost<'t, 'a> {
    txn: &'t mut Txn<'a>,
    /// How many more bytes the script may add to the replicated write.
    room: usize,
    caller: Option<&'t Caller>,
    /// One entry for each command that the script has called.
    calls: SmallVec<[ScriptCalls; 4]>,
    /// Whether a full range still refuses the script's commands. Only for a script on a coordinator.
    pub checks_memory: bool,
    /// The keys that the script has read, if its client tracks them.
    pub reads: Option<Reads>,
}

/// Why a command does not go to the data engine.
enum Declined {
    /// It has this reply.
    Reply(Reply),
    /// It needs another range or database.
    Escapes,
}

impl<'t, 'a> TxnHost<'t, 'a> {
    pub fn new(txn: &'t mut Txn<'a>, max_changed_bytes: usize, caller: Option<&'t Caller>) -> Self {
        Self { txn, room: max_changed_bytes, caller, calls: SmallVec::new(), checks_memory: true, reads: None }
    }

    fn calls_of(&mut self, command: &'static DataCommand) -> &mut ScriptCalls {
        let index = self.calls.iter().position(|calls| calls.command.name == command.name).unwrap_or_else(|| {
            self.calls.push(ScriptCalls { command, calls: 0, failed: 0, rejected: 0 });
            self.calls.len() - 1
        });
        &mut self.calls[index]
    }

    fn admit<'c>(&mut self, args: Args<'c>) -> Result<Call<'c>, Declined> {
        let call = match (self.txn.admit(args), self.denial(args)) {
            (Ok(call), _) if call.command.flags.has(Flags::NOSCRIPT) => {
                return Err(Declined::Reply(Reply::error(NOT_ALLOWED)));
            }
            (Err(refusal @ Refusal::WrongArity(_)), _) | (Err(refusal), None) => {
                return Err(self.refused(refusal, args));
            }
            (_, Some(denial)) => return Err(Declined::Reply(denial)),
            (Ok(call), None) => call,
        };
        if let Some(caller) = self.caller {
            let database = self.txn.pinned_database().unwrap_or_default();
            permissions::check_sort_patterns(&caller.user, call, database)
                .map_err(|text| Declined::Reply(Reply::error(text)))?;
            visibility::check_nested(&caller.user, call.command.name, database).map_err(Declined::Reply)?;
        }
        if self.txn.is_exceeded_by(call) { Err(Declined::Escapes) } else { Ok(call) }
    }

    /// SELECT index
    fn select(&mut self, args: Args<'_>) -> Declined {
        match args.integer(1).and_then(database_number) {
            Err(error) => return Declined::Reply(error.into()),
            Ok(database) if self.txn.spans_databases() => self.txn.select(database),
            Ok(database) if database != self.txn.pinned_database().unwrap_or_default() => return Declined::Escapes,
            Ok(_) => {}
        }
        Declined::Reply(Reply::ok())
    }

    /// Tells the node of a flush, which the client's session cannot see.
    fn note_if_flush(&self, call: Call<'_>) {
        let database = match call.command.name {
            "flushall" => None,
            "flushdb" => Some(self.txn.pinned_database().unwrap_or_default()),
            _ => return,
        };
        if let Some(server) = self.txn.scripting().and_then(|scripting| scripting.server.as_ref()) {
            server.note_flush(database, self.caller.map(|caller| &caller.name[..]));
        }
    }

    /// A call's reply without the keys that the caller has no access to.
    #[inline]
    fn filter_keys(&self, call: Call<'_>, mut reply: Reply) -> Reply {
        if let Some(Caller { user, .. }) = self.caller {
            let database = self.txn.pinned_database().unwrap_or_default();
            if visibility::needs_filter(user, call.command.name, database) {
                visibility::filter_keys(user, database, &mut reply);
            }
        }
        reply
    }

    /// Counts a call that has run, and shows it to monitors.
    fn record(&mut self, call: Call<'_>, reply: &Reply) {
        let calls = self.calls_of(call.command);
        calls.calls += 1;
        calls.failed += u64::from(matches!(reply, Reply::Error(_)));
        if self.txn.tally().is_monitored() {
            let database = self.txn.pinned_database().unwrap_or_default();
            self.txn.tally().observe(Observation::ScriptCommand(database, call.args));
        }
    }

    /// The error for a command that the caller may not run. None also for a command that no script can run.
    fn denial(&self, args: Args<'_>) -> Option<Reply> {
        let (caller, database) = (self.caller?, self.txn.pinned_database().unwrap_or_default());
        let denial = match (Txn::lookup(args), OWN_COMMANDS.iter().find(|spec| args.is(0, spec.name))) {
            (Some(command), _) => Request::of_call(Call { command, args }, database).check(&caller.user).err(),
            (None, spec) => Request { spec: spec?, movable_keys: None, args, database }.check(&caller.user).err(),
        };
        Some(Reply::error(format!("ERR ACL failure in script: {}", denial?.message(&caller.name))))
    }

    /// The reply to a command that the data engine lacks. None if there is no such command.
    fn other_command(&self, args: Args<'_>) -> Option<Reply> {
        let name = ["ping", "echo", "time", "select"].iter().chain(SERVER_COMMANDS).find(|name| args.is(0, name))?;
        Some(match (*name, &args[1..]) {
            ("ping", []) => Reply::Simple("PONG".into()),
            ("ping" | "echo", [text]) => Reply::bulk(text.to_vec()),
            ("time", []) => {
                let time_us = self.txn.scripting().and_then(Scripting::read_time_us);
                time_reply(time_us.unwrap_or(self.txn.wall_ms() * 1000))
            }
            ("ping" | "echo" | "time" | "select", _) => Reply::error(WRONG_ARITY),
            _ => self.query(args).unwrap_or_else(|| Reply::error(NOT_ALLOWED)),
        })
    }

    fn query(&self, args: Args<'_>) -> Option<Reply> {
        let caller = self.caller.map(|caller| (&caller.name[..], &*caller.user));
        self.txn.scripting()?.server.as_ref()?.query(args, self.txn.pinned_database().unwrap_or_default(), caller)
    }

    fn refused(&mut self, refusal: Refusal, args: Args<'_>) -> Declined {
        Declined::Reply(match refusal {
            Refusal::Unknown if args.len() == 2 && args.is(0, "select") => return self.select(args),
            Refusal::Unknown => self.other_command(args).unwrap_or(Reply::error(UNKNOWN)),
            Refusal::WrongArity(_) => Reply::error(WRONG_ARITY),
            Refusal::ForeignKey | Refusal::WholeDatabase(_) => return Declined::Escapes,
            Refusal::Relocated => {
                self.txn.scripting().into_iter().for_each(|scripting| scripting.is_relocated.set(true));
                return Declined::Escapes;
            }
            other => other.into_reply(args),
        })
    }
}

impl Drop for TxnHost<'_, '_> {
    fn drop(&mut self) {
        self.calls.drain(..).for_each(|calls| self.txn.tally().observe(Observation::ScriptCalls(calls)));
    }
}

impl Host for TxnHost<'_, '_> {
    fn call(&mut self, args: &[&[u8]]) -> Result<Reply, Stop> {
        let call = match self.admit(Args(args)) {
            Ok(call) => call,
            Err(Declined::Escapes) => return Err(Stop::Host),
            Err(Declined::Reply(reply)) => {
                Txn::lookup(Args(args)).into_iter().for_each(|command| self.calls_of(command).rejected += 1);
                return Ok(reply);
            }
        };
        self.note_if_flush(call);
        if let Some(reads) = &mut self.reads {
            reads.note(call);
        }
        if let Some(remote) = self.txn.remote() {
            let reply = remote.call(call, self.txn.pinned_database().unwrap_or_default(), self.checks_memory);
            self.checks_memory &= !call.command.flags.has(Flags::WRITE);
            return reply.map(|reply| self.filter_keys(call, reply)).ok_or(Stop::Host);
        }
        let start = self.txn.savepoint();
        let reply = self.txn.run(call);
        if self.txn.has_escaped() {
            return Err(Stop::Host);
        }
        self.record(call, &reply);
        let changed = self.txn.changed_bytes_since(start);
        self.room = self.room.checked_sub(changed).filter(|_| !keyval_meter::has_failed()).ok_or(Stop::Memory)?;
        if changed > 0 && call.command.flags.has(Flags::WRITE) {
            // Refusing a later write would leave the script half applied.
            self.txn.set_rules(CallRules { out_of_memory: None, ..self.txn.rules() });
        }
        Ok(self.filter_keys(call, reply))
    }

    fn pause(&mut self) -> Result<(), Stop> {
        self.txn.remote().map_or(Ok(()), |remote| remote.pause().ok_or(Stop::Host))
    }

    /// The heap has a limit of its own. The allocator adds up to a quarter to each of its objects.
    fn note_heap(&mut self, bytes: usize) {
        if bytes > MAX_METERED_HEAP_BYTES {
            keyval_meter::allow(bytes + bytes / 4);
        }
    }

    fn is_allowed(&self, args: &[&[u8]]) -> Option<bool> {
        let is_named = |name: &&str| Args(args).is(0, name);
        if Txn::lookup(Args(args)).is_some() || OWN_COMMANDS.iter().any(|spec| is_named(&spec.name)) {
            return Some(self.denial(Args(args)).is_none());
        }
        // A head does not know the categories of these.
        SERVER_COMMANDS.iter().any(is_named).then_some(self.caller.is_none())
    }

    fn redis_version(&self) -> Option<u32> {
        Some(self.txn.scripting()?.server.as_ref()?.redis_version())
    }
}
