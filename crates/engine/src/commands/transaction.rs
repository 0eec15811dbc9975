//! The requests that a session sends to a head for `WATCH` and `EXEC`, and the execution of `EXEC`.
//!
//! ```text
//! WATCH key...                                          replies with a token
//! UNWATCH (key token)...
//! EXEC routing-key count (key token)... (length argument...)...
//! ```
//!
//! These forms are in no command table, so a client cannot send them. The routing key names the slot of a `MOVED` reply.
//! An `EXEC` for a coordinator or a whole shard has the ranges of its watched keys there instead,
//! and may have `SELECT` among its commands.

use std::fmt;

use bytes::Bytes;
use keyval_messages::client::{CommandArgs, CommandArgsVec, Reply};
use keyval_messages::response::Rejection;
use keyval_meter as meter;
use keyval_types::{Database, Epoch};
use smallvec::SmallVec;

use super::{Args, Call, CommandError, DataCommand, DataWork, ReplyWriter, Txn, errors};

/// The limit on the arguments of a transaction, on its changes, and on its replies. Each must fit into one frame between nodes.
pub const MAX_TRANSACTION_BYTES: usize = 256 << 20;

/// Names a moment in the tenure of a head. `EXEC` runs only if no watched key has changed since then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchToken {
    /// The epoch of the range.
    pub epoch: Epoch,
    /// Rises with each `WATCH` in the head's store.
    pub serial: u64,
}

impl WatchToken {
    /// Parses what `to_string` returns.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (epoch, serial) = std::str::from_utf8(text).ok()?.split_once('-')?;
        Some(Self { epoch: Epoch(epoch.parse().ok()?), serial: serial.parse().ok()? })
    }
}

impl fmt::Display for WatchToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.epoch.0, self.serial)
    }
}

/// The arguments of a request that watches keys.
pub fn watch_request(keys: impl IntoIterator<Item = Bytes>) -> CommandArgs {
    std::iter::once(Bytes::from_static(b"WATCH")).chain(keys).collect()
}

/// The arguments of a request that releases watched keys.
pub fn unwatch_request(watched: Vec<(Bytes, WatchToken)>) -> CommandArgs {
    std::iter::once(Bytes::from_static(b"UNWATCH")).chain(flatten(watched)).collect()
}

/// The arguments of a request that executes commands, unless a watched key has changed. It releases the watched keys too.
pub fn exec_request(
    routing_key: Bytes,
    watched: Vec<(Bytes, WatchToken)>,
    commands: Vec<CommandArgsVec>,
) -> CommandArgs {
    let header = [Bytes::from_static(b"EXEC"), routing_key, number(watched.len())];
    let commands = commands.into_iter().flat_map(|command| std::iter::once(number(command.len())).chain(command));
    header.into_iter().chain(flatten(watched)).chain(commands).collect()
}

fn flatten(watched: Vec<(Bytes, WatchToken)>) -> impl Iterator<Item = Bytes> {
    watched.into_iter().flat_map(|(key, token)| [key, token.to_string().into()])
}

fn number(number: usize) -> Bytes {
    const DIGITS: &[u8] = b"0123456789";
    DIGITS.get(number..=number).map_or_else(|| number.to_string().into(), Bytes::from_static)
}

/// What a request asks of the head's table of watched keys.
#[derive(Clone, Copy, Debug)]
pub enum WatchRequest<'a> {
    /// Watches these keys.
    Watch(&'a [&'a [u8]]),
    /// Releases these keys.
    Unwatch(Watched<'a>),
    /// Checks these keys, and releases them.
    Exec(Watched<'a>),
}

impl<'a> WatchRequest<'a> {
    /// None for any other request.
    pub fn parse(args: Args<'a>) -> Option<Self> {
        match args.0 {
            [b"WATCH", keys @ ..] => Some(Self::Watch(keys)),
            [b"UNWATCH", pairs @ ..] => Some(Self::Unwatch(Watched(pairs))),
            _ => split_exec(args).map(|(watched, _)| Self::Exec(watched)),
        }
    }
}

/// Watched keys, each followed by its token.
#[derive(Clone, Copy, Debug)]
pub struct Watched<'a>(&'a [&'a [u8]]);

impl<'a> Watched<'a> {
    /// Each key, with its token unless that is malformed.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], Option<WatchToken>)> {
        self.0.chunks_exact(2).map(|pair| (pair[0], WatchToken::parse(pair[1])))
    }
}

static EXEC: DataCommand =
    DataCommand { name: "exec", arity: -3, work: DataWork::typed(exec).compound(), ..DataCommand::DEFAULTS };

/// The call that a session's `EXEC` request makes. The head checks the watched keys before it runs the call.
pub fn exec_call(args: Args<'_>) -> Option<Call<'_>> {
    split_exec(args).map(|_| Call { command: &EXEC, args })
}

/// The routing key of an [`exec_call`]. None for any other call.
#[inline]
pub fn exec_routing_key(call: Call<'_>) -> Option<&[u8]> {
    match call.args.0 {
        [b"EXEC", key, ..] => Some(*key),
        _ => None,
    }
}

/// The watched keys of an `EXEC` request, and the arguments after them.
pub(super) fn split_exec(args: Args<'_>) -> Option<(Watched<'_>, &[&[u8]])> {
    let [b"EXEC", _, rest @ ..] = args.0 else { return None };
    split_counted(rest, 2).map(|(watched, rest)| (Watched(watched), rest))
}

type ArgSlice<'a> = &'a [&'a [u8]];

/// Splits off a count and that many items of `width` arguments.
fn split_counted(args: ArgSlice<'_>, width: usize) -> Option<(ArgSlice<'_>, ArgSlice<'_>)> {
    let (count, rest) = args.split_first()?;
    rest.split_at_checked(usize::try_from(keyval_resp::integer(count)?).ok()?.checked_mul(width)?)
}

fn exec(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let calls = admit_all(txn, args)?;
    let (mut changed_bytes, mut reply_bytes, mut replies) = (0, 0, Vec::with_capacity(calls.len()));
    let mut streak = txn.savepoint();
    for &(database, call) in &calls {
        txn.select(database);
        let start = txn.savepoint();
        let result = txn.run(call);
        if txn.has_escaped() || txn.scripting().is_some_and(|scripting| scripting.has_escaped()) {
            return Err(CommandError::other(Rejection::Escaped.text()));
        }
        if txn.scripting().is_some_and(|scripting| scripting.was_stopped()) {
            return Err(aborted(&result));
        }
        changed_bytes += txn.changed_bytes_since(start);
        reply_bytes += super::reply::weight(&result);
        if changed_bytes.max(reply_bytes) > MAX_TRANSACTION_BYTES {
            return Err(aborted(&too_large()));
        }
        meter::check_reply(reply_bytes, false)?;
        txn.forget_temporary(&mut streak, start);
        replies.push(result);
    }
    reply.reply(Reply::Array(replies));
    Ok(())
}

/// Admits every command before the first one runs, so that a full range refuses the transaction as a whole.
/// Returns each with its database.
fn admit_all<'a>(txn: &Txn<'_>, args: Args<'a>) -> Result<SmallVec<[(Database, Call<'a>); 4]>, CommandError> {
    let (mut calls, (_, mut rest)) = (SmallVec::new(), split_exec(args).ok_or(CommandError::Syntax)?);
    let mut database = txn.database();
    while !rest.is_empty() {
        let command;
        (command, rest) = split_counted(rest, 1).ok_or(CommandError::Syntax)?;
        let args = Args(command);
        match selected_database(args).filter(|_| txn.spans_databases()) {
            Some(selected) => database = selected,
            None => calls.push((database, txn.admit(args).map_err(|refusal| aborted(&refusal.into_reply(args)))?)),
        }
    }
    Ok(calls)
}

/// The database of a valid `SELECT`. The session gives its reply.
pub(super) fn selected_database(args: Args<'_>) -> Option<Database> {
    (args.len() == 2 && args.is(0, "select")).then(|| Database::new(keyval_resp::integer(args[1])?))?
}

/// The commands of an `EXEC` request. None for any other request, and for a malformed one.
pub(super) fn queued_commands(args: Args<'_>) -> Option<Vec<Args<'_>>> {
    let (mut commands, (_, mut rest)) = (Vec::new(), split_exec(args)?);
    while !rest.is_empty() {
        let command;
        (command, rest) = split_counted(rest, 1)?;
        commands.push(Args(command));
    }
    Some(commands)
}

/// Whether `test` holds for a command of an `EXEC` request. None for any other request.
pub(super) fn any_queued(args: Args<'_>, mut test: impl FnMut(Args<'_>) -> bool) -> Option<bool> {
    let (_, mut rest) = split_exec(args)?;
    while let Some((command, later)) = split_counted(rest, 1) {
        if test(Args(command)) {
            return Some(true);
        }
        rest = later;
    }
    Some(false)
}

fn too_large() -> Reply {
    Reply::error(format!("its changes or replies exceed {} MiB; split it", MAX_TRANSACTION_BYTES >> 20))
}

fn aborted(cause: &Reply) -> CommandError {
    CommandError::other(errors::exec_aborted_by(cause))
}

#[cfg(test)]
mod tests {
    use keyval_types::Now;

    use super::*;
    use crate::commands::{CallRules, ChangeLog, arg_list, resolve};
    use crate::keyspace::Keyspace;

    fn request(lines: &[&str]) -> CommandArgs {
        let command = |line: &&str| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let watched = vec![(Bytes::from("w"), WatchToken { epoch: Epoch(3), serial: 12 })];
        exec_request("k".into(), watched, lines.iter().map(command).collect())
    }

    /// The reply, and the number of changes.
    fn run(words: &CommandArgs, rules: CallRules<'_>) -> (Result<Reply, CommandError>, usize) {
        let (mut keyspace, mut log, mut reply) = (Keyspace::new(), ChangeLog::default(), ReplyWriter::building());
        let (mut txn, args) = (Txn::new(&mut keyspace, &mut log, Now::default()), arg_list(words));
        txn.set_rules(rules);
        let result = exec_call(Args(&args)).expect("an EXEC request").run(&mut txn, &mut reply);
        (result.map(|()| reply.take_value().expect("a reply")), log.changes().count())
    }

    #[test]
    fn the_format_of_exec_is_stable_and_no_data_command() {
        let words = request(&["SET k v", "INCR n"]);
        let args = arg_list(&words);
        assert_eq!(args.join(&b' '), b"EXEC k 1 w 3-12 3 SET k v 2 INCR n");
        assert!(resolve(Args(&args)).is_none());
        let Some(WatchRequest::Exec(watched)) = WatchRequest::parse(Args(&args)) else { panic!("not parsed") };
        assert_eq!(watched.iter().collect::<Vec<_>>(), [(&b"w"[..], WatchToken::parse(b"3-12"))]);
    }

    #[test]
    fn a_command_that_fails_leaves_the_others_applied() {
        let (reply, changes) = run(&request(&["SET k v", "INCR k", "APPEND k w"]), CallRules::default());
        assert_eq!(reply, Ok(Reply::Array(vec![Reply::ok(), errors::not_an_integer(), Reply::Integer(2)])));
        assert_eq!(changes, 2);
    }

    #[test]
    fn a_temporary_key_leaves_only_its_deletion() {
        let fill = "SETRANGE k 5000 v";
        let lines = [&[fill][..], &["COPY k t", "SETBIT t 9 1", "STRLEN t", "UNLINK t"].repeat(100)].concat();
        let changes = |lines: &[&str]| run(&request(lines), CallRules::default()).1;
        assert_eq!(changes(&lines), changes(&[fill]) + 1);
    }

    #[test]
    fn any_four_writes_have_the_same_effect_in_a_transaction_and_on_its_replica() {
        const WRITES: [&str; 9] = [
            "SETRANGE t 7000 x",
            "SETRANGE k 9000 y",
            "COPY k t REPLACE",
            "RENAME t k",
            "RENAME k t",
            "MSET k 1 t 2",
            "DEL t",
            "DEL k t",
            "FLUSHDB",
        ];
        let commit = |keyspace: &mut Keyspace, lines: &[&str]| {
            let mut log = ChangeLog::default();
            let words = request(lines);
            Txn::new(keyspace, &mut log, Now::default()).run(exec_call(Args(&arg_list(&words))).unwrap());
            let changes = log.to_changes();
            log.commit_to(keyspace);
            changes
        };
        let mut before = Keyspace::new();
        commit(&mut before, &["SETRANGE k 5000 v", "SETRANGE t 3000 w"]);
        assert_eq!(before.len(), 2);
        for number in 0..WRITES.len().pow(4) {
            let lines = [0, 1, 2, 3].map(|place| WRITES[number / WRITES.len().pow(place) % WRITES.len()]);
            let [mut alone, mut head, mut replica] = [(); 3].map(|()| before.clone());
            lines.iter().for_each(|line| drop(commit(&mut alone, &[line])));
            commit(&mut head, &lines).iter().for_each(|change| replica.apply(change));
            assert_eq!([head.digest(), replica.digest()], [alone.digest(); 2], "{lines:?}");
            assert_eq!(head.element_count(), replica.element_count(), "{lines:?}");
        }
    }

    #[test]
    fn a_full_range_refuses_the_whole_transaction() {
        let full = errors::out_of_memory("n1");
        let rules = CallRules { out_of_memory: Some(&full), ..CallRules::default() };
        let (reply, _) = run(&request(&["DEL k", "SET k v"]), rules);
        assert!(reply.unwrap_err().to_string().starts_with("EXECABORT Transaction discarded because of: OOM"));
    }

    #[test]
    fn replies_beyond_the_limit_abort_the_transaction() {
        let set = format!("SET k {}", "v".repeat(1 << 20));
        let lines: Vec<&str> = std::iter::once(&set[..]).chain(["GET k"; 257]).collect();
        assert!(run(&request(&lines), CallRules::default()).0.unwrap_err().to_string().contains("exceed 256 MiB"));
    }

    #[test]
    fn a_truncated_request_is_refused() {
        let words = request(&["SET k v"]);
        assert_eq!(
            run(&words[..words.len() - 1].to_vec().into(), CallRules::default()),
            (Err(CommandError::Syntax), 0)
        );
    }
}
