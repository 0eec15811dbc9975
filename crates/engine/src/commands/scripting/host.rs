//! Runs the commands that a script calls, inside its transaction.

use keyval_lua::{Host, Stop};
use keyval_messages::client::Reply;

use super::caller::Caller;
use crate::commands::permissions::{self, Request};
use crate::commands::{Args, Call, CallRules, CommandSpec, Flags, Refusal, Txn};

/// The commands of a connection or a node. A script runs at the head of a range, where neither is at hand.
const NOT_IN_SCRIPTS: &[&str] = &[
    "acl",
    "asking",
    "auth",
    "bgrewriteaof",
    "bgsave",
    "client",
    "cluster",
    "command",
    "config",
    "discard",
    "exec",
    "function",
    "hello",
    "info",
    "lastsave",
    "mesh",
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
    "select",
    "shutdown",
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
static OWN_COMMANDS: [CommandSpec<()>; 3] = {
    let fast = CommandSpec { flags: Flags::FAST, ..CommandSpec::new(()) };
    let connection = CommandSpec { categories: &["connection"], ..fast };
    [
        CommandSpec { name: "ping", ..connection },
        CommandSpec { name: "echo", ..connection },
        CommandSpec { name: "time", ..fast },
    ]
};

const UNKNOWN: &str = "ERR Unknown command called from script";
const NOT_ALLOWED: &str = "ERR This Valkey command is not allowed from script";
const WRONG_ARITY: &str = "ERR Wrong number of args calling command from script";
const FOREIGN_KEY: &str = "CROSSSLOT Script attempted to access a key outside the range of its declared keys; \
                           give all its keys one {hash tag} and declare one, or use a pinned database (SELECT 1)";

pub(super) struct TxnHost<'t, 'a> {
    txn: &'t mut Txn<'a>,
    /// How many more bytes the script may add to the replicated write.
    room: usize,
    caller: Option<&'t Caller>,
}

impl<'t, 'a> TxnHost<'t, 'a> {
    pub fn new(txn: &'t mut Txn<'a>, max_changed_bytes: usize, caller: Option<&'t Caller>) -> Self {
        Self { txn, room: max_changed_bytes, caller }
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
        let name = ["ping", "echo", "time"].iter().chain(NOT_IN_SCRIPTS).find(|name| args.is(0, name))?;
        Some(match (*name, &args[1..]) {
            ("ping", []) => Reply::Simple("PONG".into()),
            ("ping" | "echo", [text]) => Reply::bulk(text.to_vec()),
            ("time", []) => {
                let now = self.txn.wall_ms();
                Reply::Array([now / 1000, now % 1000 * 1000].map(|part| Reply::text(part.to_string())).into())
            }
            ("ping" | "echo" | "time", _) => Reply::error(WRONG_ARITY),
            _ => Reply::error(NOT_ALLOWED),
        })
    }

    fn refused(&self, refusal: Refusal, args: Args<'_>) -> Reply {
        match refusal {
            Refusal::Unknown => self.other_command(args).unwrap_or(Reply::error(UNKNOWN)),
            Refusal::WrongArity(_) => Reply::error(WRONG_ARITY),
            Refusal::ForeignKey => Reply::error(FOREIGN_KEY),
            other => other.into_reply(args),
        }
    }
}

impl Host for TxnHost<'_, '_> {
    fn call(&mut self, args: &[&[u8]]) -> Result<Reply, Stop> {
        let call = match (self.txn.admit(Args(args)), self.denial(Args(args))) {
            (Ok(call), _) if call.command.flags.has(Flags::NOSCRIPT) => return Ok(Reply::error(NOT_ALLOWED)),
            (Err(refusal @ Refusal::WrongArity(_)), _) | (Err(refusal), None) => {
                return Ok(self.refused(refusal, Args(args)));
            }
            (_, Some(denial)) => return Ok(denial),
            (Ok(call), None) => call,
        };
        if let Some(Err(refusal)) = self.caller.map(|caller| {
            permissions::check_sort_patterns(&caller.user, call, self.txn.pinned_database().unwrap_or_default())
        }) {
            return Ok(Reply::error(refusal));
        }
        let start = self.txn.savepoint();
        let reply = self.txn.run(call);
        let changed = self.txn.changed_bytes_since(start);
        self.room = self.room.checked_sub(changed).ok_or(Stop::Memory)?;
        if changed > 0 && call.command.flags.has(Flags::WRITE) {
            // Refusing a later write would leave the script half applied.
            self.txn.set_rules(CallRules { out_of_memory: None, ..self.txn.rules() });
        }
        Ok(reply)
    }

    fn is_allowed(&self, args: &[&[u8]]) -> Option<bool> {
        let is_named = |name: &&str| Args(args).is(0, name);
        if Txn::lookup(Args(args)).is_some() || OWN_COMMANDS.iter().any(|spec| is_named(&spec.name)) {
            return Some(self.denial(Args(args)).is_none());
        }
        // A head does not know the categories of these.
        NOT_IN_SCRIPTS.iter().any(is_named).then_some(self.caller.is_none())
    }
}
