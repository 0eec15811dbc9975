//! The mesh or server that is written to. It applies each batch of commands exactly once.
//!
//! A batch is a transaction that also sets the checkpoint's `batch`, and runs only if that field still has the value that it had before
//! (`WATCH`). So the field shows whether a batch with an unknown outcome was applied, and a batch that arrives late has no effect, even
//! if another process sent it.

use std::time::Duration;

use bytes::Bytes;
use keyval_client::{Client, ClientError, command};
use keyval_messages::client::Reply;
use keyval_os::output::complain;

use super::checkpoint::{self, Checkpoint, Field};
use super::edit::{Basis, Command, Edit};
use super::error::WRITE_ADVICE;
use super::server::{Server, Side, is_full, is_temporary, receive, strings};
use super::{Error, Result};

/// The limits of one batch.
pub const MAX_BATCH_COMMANDS: usize = 120_000;
pub const MAX_BATCH_BYTES: usize = 96 << 20;

/// Edits that lead to no consistent state go in batches that are this many times smaller, and hold up the target's readers less.
const SPLIT_FACTOR: usize = 12;

/// The mirror has nothing else to do while its target is unavailable.
const FOREVER: Duration = Duration::MAX;

/// An edit that may have left its key wrong.
pub struct Doubt<'a> {
    pub edit: &'a Edit,
    /// The error, if the target refused a command for good.
    pub refusal: Option<String>,
}

enum Outcome {
    Applied(Vec<Reply>),
    /// The checkpoint has this `batch`, and not the expected one.
    Unexpected(String),
    /// `WATCH` has cancelled the transaction.
    Cancelled,
}

pub struct Target {
    pub server: Server,
    /// The checkpoint's `batch`, as this process last read or wrote it. Empty if there is no checkpoint.
    batch: String,
    process: u64,
}

impl Target {
    pub fn new(server: Server) -> Result<Self> {
        let is = |name: &str, value: &str| server.info(name) == Some(value);
        let problem = match server.mesh {
            Some(_) if is("cluster_enabled", "1") => Some("the cluster port of a node; use its client port"),
            Some(_) => None,
            None if is("cluster_enabled", "1") => Some("a cluster; the target must be a mesh or a single server"),
            None if is("redis_mode", "sentinel") || is("server_mode", "sentinel") => {
                Some("a Sentinel; use its primary")
            }
            None if is("role", "slave") => Some("a replica; use its primary"),
            None => None,
        };
        if let Some(problem) = problem {
            return Err(Error::Input(format!("--to names {problem}")));
        }
        if is("memory_evicts", "1") || !is("maxmemory_policy", "noeviction") {
            complain("warning: the target has an eviction policy, so it drops keys if it is too small");
        }
        Ok(Self { server, batch: String::new(), process: rand::random() })
    }

    /// Reads the checkpoint, from which the next batch continues.
    pub fn load(&mut self) -> Result<Option<Checkpoint>> {
        let reply = self.server.retry(FOREVER, |server| server.call(0, &["HGETALL", checkpoint::KEY]))?;
        let fields: Vec<_> = strings(reply).collect();
        let damaged = || {
            Error::Refused(Side::Target, format!("the key {} is damaged; delete it {WRITE_ADVICE}", checkpoint::KEY))
        };
        let checkpoint = Checkpoint::parse(&fields).ok_or_else(damaged)?;
        self.batch.clone_from(&checkpoint.batch);
        Ok((!fields.is_empty()).then_some(checkpoint))
    }

    /// Makes a mesh refuse the writes of other clients until [`Self::release`], also while no mirror runs.
    pub fn make_read_only(&mut self) -> Result<()> {
        if self.server.mesh.is_none() {
            return Ok(());
        }
        let result = self.server.retry(FOREVER, |server| {
            // A user who may not ask for the exemption would lock the mirror out too.
            server.call(0, &["MESH", "MIRROR", "WRITE"])?;
            server.set_read_only(true)
        });
        result.map_err(|error| {
            Error::Input(format!("cannot make the target read-only with MESH MIRROR and MESH CONFIGURE: {error}"))
        })
    }

    /// The databases that have keys.
    pub fn occupied_databases(&mut self) -> Result<Vec<u64>> {
        self.server.retry(FOREVER, |server| {
            let mut occupied = Vec::new();
            for database in server.databases()? {
                if server.call(database, &["DBSIZE"])? != Reply::Integer(0) {
                    occupied.push(database);
                }
            }
            Ok(occupied)
        })
    }

    /// The mark of the last mirror with `--replace` that has claimed the target, if any.
    pub fn replaced_mark(&mut self) -> Result<Option<Bytes>> {
        match self.server.retry(FOREVER, |server| server.call(0, &["GET", checkpoint::REPLACED_KEY]))? {
            Reply::Bulk(mark) => Ok(Some(mark)),
            Reply::Error(why) => Err(Error::Refused(Side::Target, why.into_owned())),
            _ => Ok(None),
        }
    }

    /// Records that the target has all data of a source that has this mark.
    pub fn record_takeover(&mut self, mark: &[u8]) -> Result<()> {
        let arguments: [&[u8]; 3] = [b"SET", checkpoint::TOOK_OVER_KEY.as_bytes(), mark];
        self.server.retry(FOREVER, |server| server.call(0, &arguments)).map(drop)
    }

    /// Empties these databases, and makes the target a mirror of `source` that only this process writes to.
    pub fn claim(&mut self, source: &str, emptied: &[u64], marks_replaced: bool) -> Result<()> {
        let flush = command(&["FLUSHDB", "ASYNC"]);
        let mark = command(&["SET", checkpoint::REPLACED_KEY, &format!("{source} {:016x}", rand::random::<u64>())]);
        let mut commands: Vec<(u64, &[u8])> = emptied.iter().map(|database| (*database, &flush[..])).collect();
        commands.extend(marks_replaced.then_some((0, &mark[..])));
        for reply in self.commit(&commands, &[checkpoint::source_field(source)])?.into_iter().flatten() {
            if let Reply::Error(why) = reply {
                self.release(&Checkpoint::default())?;
                return Err(Error::Refused(Side::Target, why.into_owned()));
            }
        }
        Ok(())
    }

    /// Deletes the checkpoint and the staging keys. The checkpoint goes first, which stops a process that still writes.
    pub fn release(&mut self, saved: &Checkpoint) -> Result<()> {
        self.server.retry(FOREVER, |server| {
            server.call(0, &["UNLINK", checkpoint::KEY, checkpoint::REPAIR_KEY])?;
            server.set_read_only(false)?;
            if saved.unconfirmed.is_empty() {
                return Ok(());
            }
            let staged: Vec<_> =
                saved.unconfirmed.iter().map(|(range, key)| checkpoint::staging_key(*range, key)).collect();
            for database in server.databases()? {
                for keys in staged.chunks(1_000) {
                    let arguments: Vec<&[u8]> =
                        [&b"UNLINK"[..]].into_iter().chain(keys.iter().map(|key| &key[..])).collect();
                    server.call(database, &arguments)?;
                }
            }
            Ok(())
        })
    }

    /// Applies edits in as few batches as their size allows. Each batch stores `unconfirmed`, and the last also `fields`.
    /// `is_consistent` tells whether the target then has the source's keys of one instant.
    pub fn write<'a>(
        &mut self,
        edits: &'a [Edit],
        unconfirmed: Field,
        mut fields: Vec<Field>,
        is_consistent: bool,
    ) -> Result<Vec<Doubt<'a>>> {
        let (mut batch, mut bytes, mut doubts) = (Vec::<(&Edit, &Command)>::new(), 0, Vec::<Doubt<'a>>::new());
        for (edit, command) in edits.iter().flat_map(|edit| edit.commands.iter().map(move |command| (edit, command))) {
            if let Some((last, _)) = batch.last() {
                let factor = if is_consistent || last.range == edit.range { 1 } else { SPLIT_FACTOR };
                if batch.len() >= MAX_BATCH_COMMANDS / factor || bytes >= MAX_BATCH_BYTES / factor {
                    doubts
                        .extend(self.write_batch(&batch, &[unconfirmed.clone(), checkpoint::consistent_field(false)])?);
                    batch.clear();
                    bytes = 0;
                }
            }
            batch.push((edit, command));
            bytes += command.bytes.len();
        }
        // Only the replies show whether all edits took effect, and this process may end before it reads them.
        fields.extend([unconfirmed, checkpoint::consistent_field(is_consistent && batch.is_empty())]);
        doubts.extend(self.write_batch(&batch, &fields)?);
        if is_consistent && !batch.is_empty() && doubts.is_empty() {
            self.commit(&[], &[checkpoint::consistent_field(true)])?;
        }
        // The first error of an edit is the cause of the others.
        doubts.dedup_by(|later, earlier| std::ptr::eq(later.edit, earlier.edit));
        Ok(doubts)
    }

    fn write_batch<'a>(&mut self, batch: &[(&'a Edit, &Command)], fields: &[Field]) -> Result<Vec<Doubt<'a>>> {
        let commands: Vec<_> = batch.iter().map(|(edit, command)| (edit.database, &command.bytes[..])).collect();
        let Some(replies) = self.commit(&commands, fields).map_err(|error| blame_key(error, batch))? else {
            let unchecked = batch.iter().filter(|(edit, _)| edit.basis != Basis::Nothing);
            return Ok(unchecked.map(|&(edit, _)| Doubt { edit, refusal: None }).collect());
        };
        let failed = batch.iter().zip(replies).filter(|((_, command), reply)| !command.expect.is_met_by(reply));
        let doubts = failed.map(|(&(edit, _), reply)| match reply {
            Reply::Error(why) if !is_temporary(&why) => Doubt { edit, refusal: Some(why.into_owned()) },
            _ => Doubt { edit, refusal: None },
        });
        Ok(doubts.collect())
    }

    /// Applies commands, each in its database, and sets fields of the checkpoint. Returns the replies, unless they were lost.
    fn commit(&mut self, commands: &[(u64, &[u8])], fields: &[Field]) -> Result<Option<Vec<Reply>>> {
        let next = format!("{}:{:016x}", number_of(&self.batch) + 1, self.process);
        let transaction = Transaction::new(commands, fields, &next);
        let replies = loop {
            let expected = &self.batch;
            let run = |server: &mut Server| match server.attempt(0, |client| transaction.run(client, expected)) {
                Err(Error::Unavailable(_, why)) if is_full(&why) => Err(Error::Full(why)),
                result => result,
            };
            match self.server.retry(FOREVER, run)? {
                Outcome::Applied(replies) => break Some(replies),
                Outcome::Unexpected(batch) if batch == next => break None,
                Outcome::Unexpected(batch) => {
                    let has_written = self.batch.ends_with(&format!(":{:016x}", self.process));
                    let is_taken = has_written && number_of(&batch) > number_of(&self.batch);
                    return Err(if is_taken { Error::TakenOver } else { Error::Rewound });
                }
                Outcome::Cancelled => {}
            }
        };
        self.batch = next;
        let Some(mut replies) = replies else { return Ok(None) };
        if let Some(Reply::Error(why)) = replies.pop() {
            if is_full(&why) {
                return Err(Error::Full(why.into_owned()));
            }
            return Err(Error::Refused(Side::Target, format!("cannot store the checkpoint: {why}")));
        }
        let mut of_commands = Vec::with_capacity(commands.len());
        for (reply, is_select) in replies.into_iter().zip(transaction.is_select) {
            match reply {
                Reply::Error(why) if is_select => return Err(Error::Refused(Side::Target, why.into_owned())),
                reply if !is_select => of_commands.push(reply),
                _ => {}
            }
        }
        Ok(Some(of_commands))
    }
}

/// A command that the target lacks aborts the whole transaction. This names the first key that needs it.
fn blame_key(error: Error, batch: &[(&Edit, &Command)]) -> Error {
    let Error::Refused(side, why) = error else { return error };
    match batch.iter().find(|(_, command)| command.is_missing_by(&why)) {
        Some((edit, _)) => {
            // The arguments that an error quotes may be the key's data.
            let why = why.split(", with args").next().unwrap_or_default().to_owned();
            Error::Unfit { database: edit.database, key: edit.key.clone(), why }
        }
        None => Error::Refused(side, why),
    }
}

fn number_of(batch: &str) -> u64 {
    batch.split(':').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

struct Transaction {
    /// From `MULTI` to `EXEC`.
    bytes: Vec<u8>,
    /// One for each queued command but the last, which sets the checkpoint.
    is_select: Vec<bool>,
    /// The highest database that the commands use.
    highest: u64,
}

impl Transaction {
    fn new(commands: &[(u64, &[u8])], fields: &[Field], batch: &str) -> Self {
        let mut hset =
            [&b"HSET"[..], checkpoint::KEY.as_bytes(), checkpoint::BATCH.as_bytes(), batch.as_bytes()].to_vec();
        hset.extend(fields.iter().flat_map(|(name, value)| [name.as_bytes(), &value[..]]));
        let hset = command(&hset);
        let (mut bytes, mut is_select, mut selected, mut highest) = (command(&["MULTI"]), Vec::new(), 0, 0);
        for (database, encoded) in commands.iter().copied().chain([(0, &hset[..])]) {
            if database != selected {
                bytes.extend(command(&["SELECT", &database.to_string()]));
                is_select.push(true);
                (selected, highest) = (database, database.max(highest));
            }
            bytes.extend_from_slice(encoded);
            is_select.push(false);
        }
        is_select.pop();
        bytes.extend(command(&["EXEC"]));
        Self { bytes, is_select, highest }
    }

    fn run(&self, client: &mut Client, expected: &str) -> Result<Outcome, ClientError> {
        // After a `SELECT` that fails inside a transaction, the commands would change the wrong database.
        let highest = self.highest.to_string();
        let mut checks =
            if self.highest > 0 { vec![vec!["SELECT", highest.as_str()], vec!["SELECT", "0"]] } else { Vec::new() };
        checks.extend([vec!["WATCH", checkpoint::KEY], vec!["HGET", checkpoint::KEY, checkpoint::BATCH]]);
        client.send(&checks.iter().flat_map(|check| command(check)).collect::<Vec<u8>>())?;
        let batch = match checks.iter().try_fold(Reply::Null, |_, _| receive(client))? {
            Reply::Bulk(batch) => String::from_utf8_lossy(&batch).into_owned(),
            _ => String::new(),
        };
        if batch != expected {
            return Ok(Outcome::Unexpected(batch));
        }
        client.send(&self.bytes)?;
        // The replies to `MULTI` and to each queued command. An error among them aborts the transaction.
        (0..self.is_select.len() + 2).try_for_each(|_| receive(client).map(drop))?;
        Ok(match receive(client)? {
            Reply::Array(replies) => Outcome::Applied(replies),
            _ => Outcome::Cancelled,
        })
    }
}
