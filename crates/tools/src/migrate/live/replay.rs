//! Applies a batch of one shard's stream to the mesh.
//!
//! The commands are pipelined to the heads. Those of one key share a slot and so keep their order. No command is sent twice: if
//! one is not known to have had its effect, the keys that it writes are copied again, and so are keys that later commands derive
//! from them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use keyval_client::ClientError;
use keyval_types::{Database, Slot};

use super::follower::Follower;
use super::marks::{Key, State};
use super::translate::{Action, Write, translate};
use crate::backup::heads::Outcome;
use crate::backup::scalars::Blob;
use crate::migrate::source::strings;
use crate::migrate::{Error, Result};

/// The writes for each database of the mesh, each with the time from which an expiry could alter its effect.
type WritesByDatabase = BTreeMap<Database, Vec<(Write, u64)>>;

impl Follower<'_> {
    /// Applies the next batch of a shard's replication stream to the mesh. Returns whether there was any input.
    pub fn replay(&mut self, shard: usize) -> Result<bool> {
        let replication_id = self.shards[shard].replication_id.clone();
        let has_input = self.shards[shard].fill()?;
        if replication_id != self.shards[shard].replication_id {
            // The source has failed over. Keys copied from the old primary may contain writes that the new one never got, so copy
            // them again.
            self.marks.mark_ahead(|_, from| from == shard);
        }
        let mut batch = WritesByDatabase::new();
        while let Some(arguments) = self.shards[shard].next_command()? {
            self.handle(shard, &arguments, &mut batch)?;
        }
        self.send(batch)?;
        let offset = self.shards[shard].offset;
        self.marks.advance(shard, offset);
        self.shards[shard].feed.state().record_applied(offset);
        Ok(has_input)
    }

    fn handle(&mut self, shard: usize, arguments: &[Bytes], batch: &mut WritesByDatabase) -> Result<()> {
        let database = self.shards[shard].database;
        let writes = match translate(database, arguments) {
            Action::Ignore => return Ok(()),
            Action::Select(database) => {
                self.shards[shard].database = database;
                return Ok(());
            }
            Action::Write(writes) => writes,
            Action::Unknown => vec![Write::recopy(self.keys_of_unknown(shard, arguments)?)],
            Action::Libraries | Action::Index => {
                (self.are_libraries_stale, self.writes) = (true, self.writes + 1);
                return Ok(());
            }
            Action::Flush { database, slots } => {
                self.send(std::mem::take(batch))?;
                return self.flush(shard, database, slots.as_deref());
            }
            Action::SwapDatabases => return Err(Error::Restart("the source has run SWAPDB".into())),
        };
        let from_clients = writes.iter().filter(|write| self.observe(write, arguments)).count();
        self.writes += u64::from(from_clients > 0);
        writes.into_iter().try_for_each(|write| self.plan(shard, write, batch))
    }

    /// Returns whether the write changes a selected key, and is not the deletion of something that has expired.
    fn observe(&mut self, write: &Write, arguments: &[Bytes]) -> bool {
        if !write.written().any(|key| self.is_selected(key)) {
            return false;
        }
        let now_ms = self.target.latest_ms();
        let have_fields_expired = self.deadlines.field_expiry.observe(write, arguments, now_ms);
        let has_key_expired = matches!(&arguments[0][..], b"DEL" | b"UNLINK")
            && write.written().all(|key| self.deadlines.of_key(key) <= now_ms);
        !have_fields_expired && !has_key_expired
    }

    fn is_selected(&self, key: &Key) -> bool {
        self.target.selection.patterns.matches(&key.1)
    }

    fn keys_of_unknown(&mut self, shard: usize, arguments: &[Bytes]) -> Result<Vec<Key>> {
        let (address, database) = (self.shards[shard].feed.state().address.clone(), self.shards[shard].database);
        let name = Blob(arguments[0].clone());
        let is_script = keyval_dispatch::lookup(&name).is_some_and(|spec| spec.group == "scripting");
        let question = [&["COMMAND".into(), "GETKEYS".into()], arguments].concat();
        let why = match self.source.call(&address, 0, &question).map(strings) {
            _ if is_script => "the source replicates scripts instead of their effects".to_owned(),
            Ok(keys) if !keys.is_empty() => return Ok(keys.into_iter().map(|key| (database, key)).collect()),
            Ok(_) => "it names no key".to_owned(),
            Err(error @ Error::Unavailable(_)) => return Err(Error::Restart(error.to_string())),
            Err(error) => error.to_string(),
        };
        let first = arguments.get(1).map(|argument| format!(" {}", Blob(argument.clone()))).unwrap_or_default();
        Err(Error::Input(format!("cannot apply the command {name}{first} of database {database}: {why}")))
    }

    /// Adds the write to the batch if it can be replayed. Otherwise schedules its keys to be copied again, unless the mesh does
    /// not need it.
    fn plan(&mut self, shard: usize, write: Write, batch: &mut WritesByDatabase) -> Result<()> {
        let offset = self.shards[shard].offset;
        let mut is_needed = false;
        let mut is_replayable = write.command.is_some();
        for (index, key) in write.keys.iter().enumerate() {
            let is_selected = self.is_selected(key);
            let is_in_place = is_selected && self.slots.observe(shard, &key.1) && !self.target.skipped.contains(key);
            let state = if is_in_place { self.marks.state(key, shard, offset) } else { State::Stale };
            is_needed |= is_selected && state != State::Ahead && !write.read_only.contains(&index);
            is_replayable &= state == State::InStep;
        }
        if is_needed && is_replayable {
            let deadline = self.deadlines.apply(&write.keys, write.change);
            batch.entry(self.target.claim(write.keys[0].0)?).or_default().push((write, deadline));
        } else if is_needed {
            // Copy all written keys again, even those whose copy already includes this command, so that all have the same offset
            // afterwards.
            let keys: Vec<&Key> = write.written().filter(|key| self.is_selected(key)).collect();
            keys.into_iter().for_each(|key| self.marks.mark(key));
        }
        Ok(())
    }

    fn send(&mut self, batch: WritesByDatabase) -> Result<()> {
        for (database, writes) in batch {
            let is_sharded = database == Database::ZERO && !self.is_zero_pinned;
            // A database that is pinned to one range allows commands across slots, so all its commands share one connection to
            // keep their order.
            let slot = |write: &Write| if is_sharded { Slot::of_key(&write.keys[0].1) } else { Slot(0) };
            // A key group accepts commands across slots too. Such a command could overtake those on the connection of its other slot.
            let has_many_connections = is_sharded && self.writer.heads().is_direct();
            let is_sent = |write: &Write| !has_many_connections || is_in_one_slot(write);
            let sent = writes.iter().map(|(write, _)| write).filter(|write| is_sent(write));
            let commands: Vec<_> =
                sent.map(|write| (slot(write), write.command.as_deref().unwrap_or_default())).collect();
            self.writer.select(database)?;
            let answers = self.writer.heads().exchange(&commands);
            // The cluster port redirects by slot once database 0 is no longer pinned.
            if database == Database::ZERO && self.is_zero_pinned && answers.iter().any(is_redirected) {
                self.is_zero_pinned = self.target.is_zero_pinned()?;
            }
            let mut answers = answers.into_iter();
            let outcome = |(write, _): &(Write, u64)| match is_sent(write) {
                true => answers.next().expect("a command has an outcome"),
                false => Outcome::Refused(ClientError::Refused("the keys are in several slots".into())),
            };
            let outcomes = writes.iter().map(outcome).collect();
            self.record(&writes, outcomes)?;
        }
        Ok(())
    }

    fn record(&mut self, writes: &[(Write, u64)], outcomes: Vec<Outcome>) -> Result<()> {
        let (latest_ms, mut wrong, mut outage) = (self.target.latest_ms(), BTreeSet::new(), None);
        for ((write, deadline), outcome) in writes.iter().zip(outcomes) {
            match outcome {
                Outcome::Done(_) if *deadline > latest_ms && !write.keys.iter().any(|key| wrong.contains(key)) => {
                    continue;
                }
                Outcome::Done(_) | Outcome::Refused(_) => {}
                Outcome::NotApplied(cause) => outage = Some(cause),
                Outcome::Uncertain(cause) => {
                    self.suspects.extend(write.written().map(|key| (key.0, Bytes::copy_from_slice(&key.1))));
                    outage = Some(cause);
                }
            }
            wrong.extend(write.written());
        }
        wrong.into_iter().for_each(|key| self.marks.mark(key));
        Ok(outage.map_or(Ok(()), |cause| self.writer.heads().wait(cause))?)
    }

    /// Applies a shard's flush of one database, all databases or some slots, by deleting the matching keys from the mesh.
    fn flush(&mut self, shard: usize, database: Option<u64>, slots: Option<&[RangeInclusive<u64>]>) -> Result<()> {
        let is_flushed = |from: u64| database.is_none_or(|database| database == from);
        self.writes += 1;
        // A flush also drops the search indexes, which are copied together with the libraries.
        self.are_libraries_stale = true;
        self.settle();
        self.marks.mark_ahead(|from, _| is_flushed(from));
        // Reading a skipped key again shows whether the flush has deleted it.
        self.target.skipped.keys().filter(|(from, _)| is_flushed(*from)).for_each(|key| self.marks.mark(key));
        for (from, to) in self.target.claimed().into_iter().filter(|(from, _)| is_flushed(*from)) {
            if !self.source.is_cluster {
                self.target.clear(to)?;
                continue;
            }
            let is_named = |key: &Bytes| {
                slots.is_none_or(|slots| slots.iter().any(|range| range.contains(&Slot::of_key(key).0.into())))
            };
            self.target.scan(to, |target, mut keys| {
                keys.retain(is_named);
                keys.iter()
                    .filter(|key| self.slots.owner(key).is_none())
                    .for_each(|key| self.marks.mark(&(from, key.clone())));
                keys.retain(|key| self.slots.owner(key) == Some(shard));
                target.delete(to, &keys)
            })?;
        }
        Ok(())
    }
}

fn is_in_one_slot(write: &Write) -> bool {
    write.keys.windows(2).all(|pair| Slot::of_key(&pair[0].1) == Slot::of_key(&pair[1].1))
}

fn is_redirected(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::NotApplied(ClientError::Refused(why)) if why.starts_with("MOVED "))
}
