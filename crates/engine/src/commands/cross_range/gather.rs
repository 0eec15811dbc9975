//! The multi-key commands that need whole values in one place, such as `SUNIONSTORE`, `RENAME` and `SORT`.
//!
//! The coordinator copies the keys into an empty keyspace, runs the command's own handler there, and writes the changed keys back whole.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::client::Reply;
use keyval_types::{Now, RangeId};

use super::executor::{Command, Executor, malformed};
use super::placeholders::{export, size_of_changes, stage};
use super::protocol::{Step, StepResult};
use super::{Failure, MAX_BYTES, MAX_KEYS, too_large, too_many_keys};
use crate::commands::{Call, ChangeLog, KeyMap, Txn, sort};
use crate::keyspace::Keyspace;

/// The most keys that are fetched in one round. The limit on bytes is checked between rounds.
const KEYS_PER_ROUND: usize = 256;

/// The keys of one command, on the coordinator.
pub(super) struct Scratch {
    pub keyspace: Keyspace,
    pub log: ChangeLog,
    /// How many more bytes may be fetched.
    room: usize,
    /// The coordinator's time, set back where necessary so that no key expires that its head has found alive.
    now: Now,
}

impl Executor<'_> {
    pub(super) fn scratch(&self) -> Scratch {
        Scratch { keyspace: Keyspace::new(), log: ChangeLog::default(), room: MAX_BYTES, now: self.now }
    }

    pub(super) fn gather(&self, command: Command<'_>, map: KeyMap) -> Result<Reply, Failure> {
        let mut scratch = self.scratch();
        let named = named_keys(command.call);
        self.fetch(&named, map, &mut scratch)?;
        if command.call.command.reads_unnamed_keys() {
            let unnamed = sort::pattern_keys(&mut self.txn(&mut scratch, command), command.call, MAX_KEYS + 1);
            scratch.log.roll_back(&mut scratch.keyspace);
            let unnamed = unnamed.into_iter().filter(|key| named.get(key) != Some(&true));
            self.fetch(&unnamed.map(|key| (key, true)).collect(), map, &mut scratch)?;
        }
        let reply = self.txn(&mut scratch, command).run(command.call);
        self.write_back(command, map, scratch)?;
        Ok(reply)
    }

    pub(super) fn txn<'t>(&self, scratch: &'t mut Scratch, command: Command<'_>) -> Txn<'t> {
        let mut txn = Txn::new(&mut scratch.keyspace, &mut scratch.log, scratch.now);
        txn.configure(self.options(command.database));
        txn
    }

    /// Locks keys and copies them, with or without their values.
    pub(super) fn fetch(
        &self,
        keys: &BTreeMap<Bytes, bool>,
        map: KeyMap,
        scratch: &mut Scratch,
    ) -> Result<(), Failure> {
        if keys.len() > MAX_KEYS {
            return Err(Failure::Refused(too_many_keys()));
        }
        let step = |(key, with_value): (&Bytes, &bool)| {
            (map.range_of(key), Step::Export { key: key.clone(), with_value: *with_value })
        };
        let mut steps = keys.iter().map(step).peekable();
        while steps.peek().is_some() {
            for result in self.round(steps.by_ref().take(KEYS_PER_ROUND).collect())? {
                let StepResult::Records(records) = result else { return Err(malformed()) };
                scratch.room =
                    scratch.room.checked_sub(size_of_changes(&records)).ok_or(Failure::Refused(too_large()))?;
                stage(&records, &mut scratch.keyspace, &mut scratch.log);
                scratch.log.commit_to(&mut scratch.keyspace);
            }
        }
        let expiries = keys.keys().filter_map(|key| scratch.keyspace.peek(key)?.expires_ms);
        scratch.now.wall_ms = expiries.map(|at| at.saturating_sub(1)).fold(scratch.now.wall_ms, u64::min);
        Ok(())
    }

    /// Writes the keys that the scratch log has changed to their ranges, with the notifications in that log.
    pub(super) fn write_back(&self, command: Command<'_>, map: KeyMap, scratch: Scratch) -> Result<(), Failure> {
        let Scratch { mut keyspace, mut log, .. } = scratch;
        let of_keys = log.changes().filter(|change| !change.is_element()).filter_map(ChangeRef::key);
        let changed: BTreeSet<Bytes> = of_keys.map(Bytes::copy_from_slice).collect();
        // One range sends all notifications, so that they keep their order.
        let mut messages = log.outbox.take();
        log.commit_to(&mut keyspace);
        let (mut steps, mut room): (Vec<(RangeId, Step)>, _) = (Vec::new(), MAX_BYTES);
        for key in changed {
            let mut changes = export(&keyspace, keyspace.peek(&key).into_iter(), &mut room)
                .ok_or_else(|| Failure::Refused(too_large()))?;
            let (range, needs_memory) = (map.range_of(&key), command.needs_memory);
            if changes.is_empty() {
                changes.push(Change::Delete(key));
            }
            steps.push((range, Step::Write { changes, messages: std::mem::take(&mut messages), needs_memory }));
        }
        self.round(steps).map(drop)
    }
}

/// The keys among the arguments, each with whether the command reads its value.
fn named_keys(call: Call<'_>) -> BTreeMap<Bytes, bool> {
    let (first, others) = (call.command.key_flags, call.command.other_key_flags);
    let mut keys = BTreeMap::new();
    for (number, key) in call.keys().enumerate() {
        let flags = if number == 0 || others.is_empty() { first } else { others };
        *keys.entry(Bytes::copy_from_slice(key)).or_default() |= !flags.contains(&"OW");
    }
    keys
}
