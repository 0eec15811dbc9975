//! The databases and function libraries that the commands of an append-only file build, held in keyspaces of the engine.
//!
//! Nothing expires here, as in a server that is loading: the file has a `DEL` for each key that expired while it was written.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::commands::{Args, Call, ChangeLog, Options, ReplyWriter, Txn, arg_list, execute};
use keyval_engine::keyspace::{Amount, Keyspace};
use keyval_engine::rdb::{self, Value};
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::{Database, Now};

use super::dialect;
use crate::backup::{extract, libraries};

/// The time at which commands run, which is before every expiry.
const REPLAY_MS: u64 = 0;

/// Why a command was not applied.
#[derive(Debug)]
pub enum Refusal {
    /// The command belongs to a data type that keyval lacks.
    UnsupportedType,
    Failed(String),
}

fn failed(why: &str) -> Refusal {
    Refusal::Failed(why.to_owned())
}

#[derive(Default)]
pub struct Dataset {
    databases: BTreeMap<u64, Keyspace>,
    /// The source of each library, by name.
    libraries: BTreeMap<Bytes, Bytes>,
    log: ChangeLog,
}

impl Dataset {
    /// The databases that have keys, with their numbers.
    pub fn databases(&self) -> impl Iterator<Item = (u64, &Keyspace)> {
        self.databases.iter().map(|(number, keyspace)| (*number, keyspace)).filter(|(_, keyspace)| !keyspace.is_empty())
    }

    pub fn libraries(&self) -> impl Iterator<Item = &Bytes> {
        self.libraries.values()
    }

    pub fn put_library(&mut self, source: Bytes) {
        self.libraries.insert(libraries::name(&source), source);
    }

    pub fn put(&mut self, database: u64, key: &[u8], value: &Value, expires_ms: Option<u64>) {
        let keyspace = self.databases.entry(database).or_default();
        let now = Now { wall_ms: REPLAY_MS, ..Now::default() };
        value.store(&mut Txn::new(keyspace, &mut self.log, now), key, expires_ms);
        commit(&mut self.log, keyspace);
    }

    pub fn remove(&mut self, database: u64, key: &Bytes) {
        self.run(database, &[Bytes::from_static(b"DEL"), key.clone()]).expect("any key can be deleted");
    }

    /// Applies a command. `selected` is the current database, which `SELECT` changes.
    pub fn apply(&mut self, selected: &mut u64, arguments: &[Bytes]) -> Result<(), Refusal> {
        let (name, database) = (arguments[0].to_ascii_lowercase(), *selected);
        match (&name[..], &arguments[1..]) {
            (b"ping" | b"publish" | b"spublish" | b"script", _) => {}
            (b"select", [index]) => *selected = number(index)?,
            (b"flushall", _) => self.databases.clear(),
            (b"flushdb", _) => drop(self.databases.remove(&database)),
            (b"swapdb", [first, second]) => self.swap(number(first)?, number(second)?),
            (b"function", [verb, rest @ ..]) => self.change_libraries(verb, rest)?,
            (b"move", [key, to, ..]) => {
                self.copy((database, &key[..]), (number(to)?, &key[..]));
                self.remove(database, key);
            }
            (b"copy", [from, to, options @ ..]) => {
                let option = options.windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"db"));
                let target = option.map_or(Ok(database), |pair| number(&pair[1]))?;
                self.copy((database, &from[..]), (target, &to[..]));
            }
            _ => {
                for arguments in dialect::for_engine(&name, arguments) {
                    self.run(database, &arguments)?;
                }
            }
        }
        Ok(())
    }

    /// The reply to a command that only reads.
    pub fn query(&mut self, database: u64, arguments: &[Bytes]) -> Reply {
        let now = Now { wall_ms: REPLAY_MS, ..Now::default() };
        execute(self.databases.entry(database).or_default(), now, arguments).reply
    }

    fn swap(&mut self, first: u64, second: u64) {
        let swapped = [(second, self.databases.remove(&first)), (first, self.databases.remove(&second))];
        self.databases.extend(swapped.into_iter().filter_map(|(number, keyspace)| Some((number, keyspace?))));
    }

    /// Copies a key over any other. The file has only commands that took effect, so no condition is left to check.
    fn copy(&mut self, (database, key): (u64, &[u8]), to: (u64, &[u8])) {
        let Some(keyspace) = self.databases.get(&database) else { return };
        let Some(entry) = keyspace.peek(key) else { return };
        let (value, expires_ms) = (extract::key(keyspace, entry).value, entry.expires_ms);
        self.put(to.0, to.1, &value, expires_ms);
    }

    fn change_libraries(&mut self, verb: &[u8], rest: &[Bytes]) -> Result<(), Refusal> {
        match (&verb.to_ascii_lowercase()[..], rest) {
            (b"load", [.., source]) => self.put_library(source.clone()),
            (b"delete", [name]) => drop(self.libraries.remove(name)),
            (b"flush", _) => self.libraries.clear(),
            (b"restore", [payload, policy @ ..]) => {
                let sources =
                    rdb::decode_libraries(payload, usize::MAX).map_err(|_| failed("the payload is invalid"))?;
                if policy.iter().any(|policy| policy.eq_ignore_ascii_case(b"flush")) {
                    self.libraries.clear();
                }
                sources.into_iter().for_each(|source| self.put_library(source));
            }
            _ => return Err(failed("keyval lacks this subcommand")),
        }
        Ok(())
    }

    fn run(&mut self, database: u64, arguments: &[Bytes]) -> Result<(), Refusal> {
        let (name, args) = (arguments[0].to_ascii_lowercase(), arg_list(arguments));
        let call = match Call::new(Args(&args)) {
            Some(call) if call.command.group == "scripting" => {
                return Err(failed("the server logged a script instead of its effects"));
            }
            Some(call) => call,
            None if dialect::is_for_unsupported_type(&name) => return Err(Refusal::UnsupportedType),
            None => return Err(failed("keyval lacks this command, or this form of it")),
        };
        let keyspace = self.databases.entry(database).or_default();
        let now = Now { wall_ms: clock_for(&name, arguments, keyspace), ..Now::default() };
        let mut txn = Txn::new(keyspace, &mut self.log, now);
        txn.configure(Options { pinned: Some(Database::ZERO), ..Options::default() });
        let Err(error) = call.run(&mut txn, &mut ReplyWriter::building()) else {
            commit(&mut self.log, keyspace);
            return Ok(());
        };
        self.log.roll_back(keyspace);
        let reply: Reply = error.into();
        Err(Refusal::Failed(if let Reply::Error(why) = reply { why.into_owned() } else { format!("{reply:?}") }))
    }
}

fn commit(log: &mut ChangeLog, keyspace: &mut Keyspace) {
    log.apply(keyspace, drop);
    log.finish(drop);
    // Deleting a large collection leaves its elements behind.
    if let keys @ 1.. = keyspace.orphan_count() {
        keyspace.sweep(Amount { keys, bytes: usize::MAX }).iter().for_each(|change| keyspace.apply(change));
    }
}

/// The time at which a command runs.
fn clock_for(name: &[u8], arguments: &[Bytes], keyspace: &Keyspace) -> u64 {
    if dialect::has_relative_expiry(name, arguments) {
        // As in a server, the TTL counts from the load.
        wall_ms()
    } else if matches!(name, b"xclaim" | b"xidmprecord") {
        // XCLAIM caps delivery times at the clock, and XIDMPRECORD replaces only a record that has expired. So they get the latest
        // time at which their stream exists.
        let expires_ms = keyspace.peek(&arguments[1]).and_then(|entry| entry.expires_ms);
        wall_ms().min(expires_ms.unwrap_or(u64::MAX).saturating_sub(1))
    } else {
        REPLAY_MS
    }
}

fn number(argument: &[u8]) -> Result<u64, Refusal> {
    str::from_utf8(argument).ok().and_then(|text| text.parse().ok()).ok_or_else(|| failed("expected a database number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs commands, and lists each string key as `database name value expiry`.
    fn replay(script: &str) -> Vec<String> {
        let (mut dataset, mut database, mut keys) = (Dataset::default(), 0, Vec::new());
        for line in script.split("; ") {
            let arguments: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            dataset.apply(&mut database, &arguments).unwrap();
        }
        for (number, keyspace) in dataset.databases() {
            keys.extend(keyspace.keys().map(|entry| {
                format!(
                    "{number} {} {} {:?}",
                    entry.key().escape_ascii(),
                    entry.data().escape_ascii(),
                    entry.expires_ms
                )
            }));
        }
        keys
    }

    #[test]
    fn a_key_outlives_an_expiry_that_has_passed_until_the_file_ends() {
        assert_eq!(replay("SET a 1 PXAT 5000; APPEND a x; PERSIST a"), ["0 a 1x None"]);
        assert_eq!(replay("SET a 1 PXAT 5000; APPEND a x"), ["0 a 1x Some(5000)"]);
    }

    #[test]
    fn an_item_that_a_full_bloom_filter_refused_does_not_stop_the_replay() {
        assert_eq!(replay("BF.RESERVE f 0.001 1 NONSCALING; BF.ADD f a; BF.ADD f b").len(), 1);
    }

    #[test]
    fn an_idempotent_id_may_be_logged_again_once_it_has_expired() {
        let (mut dataset, mut database) = (Dataset::default(), 0);
        for line in ["XADD s IDMP p i 1-0 f v", "XADD s IDMP p i * f v", "XADD s IDMP p i 200000-0 f v"] {
            let arguments: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            dataset.apply(&mut database, &arguments).unwrap();
        }
        let keyspace = &dataset.databases[&0];
        assert_eq!(extract::key(keyspace, keyspace.peek(b"s").unwrap()).value.length(), 2);
    }

    #[test]
    fn commands_across_databases_are_replayed() {
        let script = "SET z z; FLUSHALL; SET a x IFNE y PXAT 9; COPY a b DB 20; MOVE a 1; SWAPDB 1 2";
        assert_eq!(replay(script), ["2 a x Some(9)", "20 b x Some(9)"]);
    }
}
