//! Runs the commands that a script calls, inside its transaction.

use keyval_lua::{Host, Stop};
use keyval_messages::client::Reply;

use crate::commands::{Args, CallRules, Flags, Refusal, Txn};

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

const UNKNOWN: &str = "ERR Unknown command called from script";
const NOT_ALLOWED: &str = "ERR This Valkey command is not allowed from script";
const WRONG_ARITY: &str = "ERR Wrong number of args calling command from script";
const FOREIGN_KEY: &str = "CROSSSLOT Script attempted to access a key outside the range of its declared keys; \
                           give all its keys one {hash tag} and declare one, or use a pinned database (SELECT 1)";

pub(super) struct TxnHost<'t, 'a> {
    txn: &'t mut Txn<'a>,
    /// How many more bytes the script may add to the replicated write.
    room: usize,
}

impl<'t, 'a> TxnHost<'t, 'a> {
    pub fn new(txn: &'t mut Txn<'a>, max_changed_bytes: usize) -> Self {
        Self { txn, room: max_changed_bytes }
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
        let call = match self.txn.admit(Args(args)) {
            Ok(call) if call.command.flags.has(Flags::NOSCRIPT) => return Ok(Reply::error(NOT_ALLOWED)),
            Ok(call) => call,
            Err(refusal) => return Ok(self.refused(refusal, Args(args))),
        };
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

    fn has_command(&self, args: &[&[u8]]) -> bool {
        !matches!(self.txn.admit(Args(args)), Err(Refusal::Unknown)) || self.other_command(Args(args)).is_some()
    }
}
