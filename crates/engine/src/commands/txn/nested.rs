//! Runs data commands inside a running transaction, for `EXEC` and for scripts.
//!
//! A nested command passes the same admission as one from a client. If it fails, only its own changes are rolled back.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::response::Rejection;
use keyval_meter::{self as meter, OutOfMemory};
use keyval_types::{Database, RangeId};

use super::{Options, Txn};
use crate::commands::groups::Fence;
use crate::commands::{
    Args, Call, CommandError, DataCommand, Flags, KeyMap, ReplyWriter, Savepoint, errors, nested_only, publish, table,
};
use crate::keyspace::Keyspace;
use keyval_resp::ProtocolError;

/// What the nested commands of a transaction may do.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallRules<'a> {
    /// The keys that they may access.
    pub scope: KeyScope<'a>,
    /// Refuses commands that may write.
    pub read_only: bool,
    /// The error for commands that may need memory, if the range has none to spare.
    pub out_of_memory: Option<&'a Reply>,
    /// Whether a script calls them.
    pub is_scripted: bool,
}

/// The keys that belong to the keyspace of a transaction.
#[derive(Clone, Copy, Debug, Default)]
pub enum KeyScope<'a> {
    /// Any key: the keyspace is a whole database.
    #[default]
    Database,
    /// The keys of one range of the sharded database.
    Shard {
        /// The range.
        range: RangeId,
        /// The number of sharded ranges.
        ranges: usize,
    },
    /// The keys that a range of database 0 may serve by the table of groups.
    Fenced(Fence<'a>),
}

impl KeyScope<'_> {
    /// Why a command needs more than the keyspace, as far as its keys show. `own_key` is known to be in the keyspace's range.
    fn refusal(self, call: Call<'_>, keyspace: &Keyspace, own_key: Option<&[u8]>) -> Option<Refusal> {
        match self {
            Self::Database => None,
            Self::Shard { .. } if !call.command.is_keyed() => Some(Refusal::WholeDatabase(call.command)),
            Self::Shard { range, ranges } => call
                .keys()
                .any(|key| Some(key) != own_key && RangeId::of_key(key, ranges) != range)
                .then_some(Refusal::ForeignKey),
            Self::Fenced(fence) => fence.refusal(call, keyspace),
        }
    }
}

/// Runs the commands of a script that is part of a cross-range transaction. Both methods return None to stop the script.
pub(in crate::commands) trait Remote: std::fmt::Debug {
    /// Runs a command in a database. With `checks_memory`, a full range refuses a command that may need more.
    fn call(&self, call: Call<'_>, database: Database, checks_memory: bool) -> Option<Reply>;

    /// Lets the thread do other work.
    fn pause(&self) -> Option<()>;
}

/// Why a nested command was not admitted.
#[derive(Clone, Debug)]
pub enum Refusal {
    /// No data command has this name.
    Unknown,
    /// The arguments do not fit the command's arity.
    WrongArity(&'static DataCommand),
    /// The command has more than this many arguments.
    TooManyArguments(usize),
    /// The mesh has not committed the command's feature level.
    FeatureLevel(&'static DataCommand),
    /// The command may write, and the transaction is read-only.
    ReadOnly,
    /// The command may need memory. Holds [`CallRules::out_of_memory`].
    OutOfMemory(Reply),
    /// A key belongs to another range.
    ForeignKey,
    /// The command works on a whole database, and the keyspace is only a part of one.
    WholeDatabase(&'static DataCommand),
    /// The range would run the command, but for the key groups.
    Relocated,
}

impl Refusal {
    /// The error reply to a command with these arguments.
    pub fn into_reply(self, args: Args<'_>) -> Reply {
        match self {
            Self::Unknown => {
                errors::unknown_command(&args.iter().copied().map(Bytes::copy_from_slice).collect::<Vec<_>>())
            }
            Self::WrongArity(command) => errors::wrong_number(command.name),
            Self::TooManyArguments(limit) => ProtocolError::Words(limit).reply(),
            Self::FeatureLevel(command) => {
                Reply::error(format!("ERR '{}' needs feature level {}", command.name, command.work.level))
            }
            Self::ReadOnly => Reply::error("ERR Write commands are not allowed from read-only scripts."),
            Self::OutOfMemory(reply) => reply,
            Self::ForeignKey => errors::cross_slot(),
            Self::WholeDatabase(command) => errors::needs_pinned_database(command.name),
            Self::Relocated => Rejection::Relocated.error(),
        }
    }
}

impl<'a> Txn<'a> {
    /// The rules for nested commands.
    pub fn rules(&self) -> CallRules<'a> {
        self.rules
    }

    /// Replaces the rules for nested commands. A handler that changes them restores them before it returns.
    #[inline]
    pub fn set_rules(&mut self, rules: CallRules<'a>) {
        self.rules = rules;
    }

    /// Sends the commands of scripts elsewhere.
    pub(in crate::commands) fn set_remote(&mut self, remote: &'a dyn Remote) {
        self.remote = Some(remote);
    }

    pub(in crate::commands) fn remote(&self) -> Option<&'a dyn Remote> {
        self.remote
    }

    /// Whether the transaction can use other databases than the one that it began in.
    pub(in crate::commands) fn spans_databases(&self) -> bool {
        self.remote.is_some() || self.shard().is_some()
    }

    /// The selected database.
    pub(in crate::commands) fn database(&self) -> Database {
        self.options.pinned.unwrap_or_default()
    }

    /// Goes on in another database. That needs [`Txn::spans_databases`].
    pub(in crate::commands) fn select(&mut self, database: Database) {
        if database != self.database() {
            debug_assert!(self.spans_databases(), "a transaction on one range selects database {database}");
            self.configure(Options { pinned: Some(database), ..self.options });
        }
    }

    /// Does some work in a database, and then returns to the selected one. Another database needs a shard.
    pub fn in_database<T>(&mut self, database: Database, work: impl FnOnce(&mut Self) -> T) -> T {
        let selected = self.database();
        self.select(database);
        let result = work(self);
        self.select(selected);
        result
    }

    /// Whether a command that was admitted needs more than this keyspace all the same.
    pub(in crate::commands) fn is_exceeded_by(&self, call: Call<'_>) -> bool {
        let leaves_slot = || match self.rules.scope {
            KeyScope::Database => false,
            KeyScope::Shard { ranges, .. } => call.leaves_slot(KeyMap::Sharded(ranges).into()),
            KeyScope::Fenced(fence) => call.leaves_slot(fence.locator),
        };
        call.command.work.reaches_further
            && !self.spans_databases()
            && (call.leaves_database(self.database()) || leaves_slot())
    }

    /// Admits and runs one data command. An error reply means that the command had no effect.
    pub fn call(&mut self, args: Args<'_>) -> Reply {
        match self.admit(args) {
            Ok(call) => self.run(call),
            Err(refusal) => refusal.into_reply(args),
        }
    }

    /// The nested command that these arguments name, whatever its arity.
    pub fn lookup(args: Args<'_>) -> Option<&'static DataCommand> {
        table::lookup(args).or_else(|| nested_only::lookup(args)).or_else(|| publish::lookup(args))
    }

    /// The first half of [`Txn::call`].
    ///
    /// # Errors
    /// If the command may not run in this transaction.
    pub fn admit<'c>(&self, args: Args<'c>) -> Result<Call<'c>, Refusal> {
        let command = Self::lookup(args).ok_or(Refusal::Unknown)?;
        let (call, rules) = (Call { command, args }, self.rules);
        let out_of_memory = rules.out_of_memory.filter(|_| command.flags.has(Flags::DENYOOM));
        Err(match () {
            () if !command.takes(args.len()) => Refusal::WrongArity(command),
            () if args.len() > command.work.max_arguments => Refusal::TooManyArguments(command.work.max_arguments),
            () if command.work.level > self.options.level => Refusal::FeatureLevel(command),
            () if rules.read_only && command.writes() => Refusal::ReadOnly,
            () => {
                let refusal = rules.scope.refusal(call, self.ranges.current(), self.prefetched.map(|(key, _)| key));
                return refusal.or_else(|| out_of_memory.cloned().map(Refusal::OutOfMemory)).map_or(Ok(call), Err);
            }
        })
    }

    /// The second half of [`Txn::call`]. It starts no meter, but obeys one that is running.
    pub fn run(&mut self, call: Call<'_>) -> Reply {
        let start = self.savepoint();
        let is_on_database =
            self.shard().is_some() && !call.command.is_keyed() && !call.command.flags.has(Flags::PUBSUB);
        let result = if is_on_database { self.run_on_database(call) } else { self.run_handler(call) };
        result.unwrap_or_else(|error| {
            self.roll_back_to(start);
            error.into()
        })
    }

    #[inline(always)]
    pub(super) fn run_handler(&mut self, call: Call<'_>) -> Result<Reply, CommandError> {
        let mut reply = ReplyWriter::building();
        let result = call.run(self, &mut reply);
        if meter::has_failed() {
            return Err(OutOfMemory.into());
        }
        result.map(|()| reply.take_value().expect("every handler replies"))
    }

    /// Whether the transaction has changed anything.
    pub fn has_changes(&self) -> bool {
        !self.log.is_empty()
    }

    /// Marks the present state, for [`Txn::roll_back_to`].
    #[inline]
    pub fn savepoint(&mut self) -> Savepoint {
        self.log.savepoint(&mut self.ranges)
    }

    /// About how many bytes the changes since a savepoint add to the replicated write.
    pub fn changed_bytes_since(&self, savepoint: Savepoint) -> usize {
        self.log.bytes_since(savepoint)
    }

    /// See [`ChangeLog::forget_temporary`](crate::commands::ChangeLog::forget_temporary).
    #[inline]
    pub(in crate::commands) fn forget_temporary(&mut self, streak: &mut Savepoint, start: Savepoint) {
        self.log.forget_temporary(streak, start, &mut self.ranges);
    }

    /// Undoes every change since a savepoint. Later savepoints become invalid.
    pub fn roll_back_to(&mut self, savepoint: Savepoint) {
        self.log.roll_back_to(savepoint, &mut self.ranges);
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::{FeatureLevel, Now};

    use super::*;
    use crate::commands::{CallContext, ChangeLog};
    use crate::keyspace::{Hint, Keyspace};

    fn call(txn: &mut Txn<'_>, line: &str) -> Reply {
        txn.call(Args(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()))
    }

    #[track_caller]
    fn assert_fails(txn: &mut Txn<'_>, line: &str, prefix: &str) {
        let reply = call(txn, line);
        assert!(matches!(&reply, Reply::Error(text) if text.starts_with(prefix)), "{line}: {reply:?}");
    }

    #[test]
    fn a_savepoint_undoes_later_changes_and_keeps_earlier_ones() {
        let (mut keyspace, mut log) = (Keyspace::default(), ChangeLog::default());
        let mut txn = Txn::new(&mut keyspace, &mut log, Now::default());
        for line in ["SET a 1", "SET b 2", "DEL b"] {
            call(&mut txn, line);
        }
        let savepoint = txn.savepoint();
        txn.put(b"b", b"3", None);
        for line in ["INCR a", "FLUSHDB", "SET c 4"] {
            call(&mut txn, line);
        }
        txn.roll_back_to(savepoint);
        assert_eq!(call(&mut txn, "MGET a b c"), Reply::Array(vec![Reply::text("1"), Reply::Null, Reply::Null]));
        assert_eq!(log.changes().count(), 3);
        log.roll_back(&mut keyspace);
        assert!(keyspace.is_empty());
    }

    #[test]
    fn a_nested_command_is_admitted_like_any_other() {
        let (mut keyspace, mut log, full) = (Keyspace::default(), ChangeLog::default(), errors::out_of_memory("n"));
        let mut txn = Txn::new(&mut keyspace, &mut log, Now::default());
        assert_fails(&mut txn, "NOSUCH a", "ERR unknown command");
        assert_fails(&mut txn, "GET", "ERR wrong number of arguments for 'get'");
        txn.set_rules(CallRules { read_only: true, ..CallRules::default() });
        assert_fails(&mut txn, "DEL a", "ERR Write commands");
        txn.set_rules(CallRules { out_of_memory: Some(&full), ..CallRules::default() });
        assert_fails(&mut txn, "SET a 1", "OOM");
        assert_eq!(call(&mut txn, "DEL a"), Reply::Integer(0));
        let scope = KeyScope::Shard { range: RangeId::of_key(b"a", 16), ranges: 16 };
        txn.set_rules(CallRules { scope, ..CallRules::default() });
        assert_fails(&mut txn, "MSET a 1 b 2", "CROSSSLOT");
        assert_fails(&mut txn, "FLUSHDB", "ERR 'flushdb'");
        txn.configure(Options { level: FeatureLevel::BASE, ..Options::default() });
        assert_fails(&mut txn, "HSET a f 1", "ERR 'hset' needs feature level 13");
        assert!(log.is_empty());
    }

    #[test]
    fn a_prefetched_key_admits_no_key_of_another_range() {
        let (mut keyspace, mut log) = (Keyspace::default(), ChangeLog::default());
        let context = CallContext { prefetched: Some((b"a", Hint::of(b"a"))), ..CallContext::default() };
        let mut txn = Txn::begin(&mut keyspace, &mut log, context);
        let scope = KeyScope::Shard { range: RangeId::of_key(b"a", 16), ranges: 16 };
        txn.set_rules(CallRules { scope, ..CallRules::default() });
        assert_eq!([call(&mut txn, "INCR a"), call(&mut txn, "INCR a")], [Reply::Integer(1), Reply::Integer(2)]);
        assert_fails(&mut txn, "MSET a 1 b 2", "CROSSSLOT");
    }
}
