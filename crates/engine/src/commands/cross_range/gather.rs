//! The multi-key commands that need whole values in one place, such as `LCS` and `PFMERGE`.
//!
//! The coordinator copies the keys into an empty keyspace, runs the command's own handler there, and writes the changed keys back whole.
//! Large values travel in pages both ways.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::chain::ChangeRef;
use keyval_messages::client::Reply;
use keyval_messages::pubsub::Publication;
use keyval_types::{KeyspaceEvents, Now, RangeId};

use super::executor::{Command, Executor};
use super::failure::{Failure, MAX_KEYS, too_many_keys};
use super::moves::{Destination, first_page, page_of};
use super::pages::{FIRST_PAGE_ELEMENTS, Page};
use super::placeholders::Base;
use super::protocol::RangeStep;
use crate::commands::groups::Locator;
use crate::commands::outbox::key_of_event;
use crate::commands::{Call, CallRules, ChangeLog, Txn};
use crate::keyspace::{Amount, DiscardedKeyspace, Keyspace};

/// The coordinator lets other work go first after it has copied or freed this much without a round.
const SLICE: Amount = Amount { keys: 8_192, bytes: 8 << 20 };

/// The most keys that are fetched in one round.
const KEYS_PER_ROUND: usize = 256;

/// The keys of one command, on the coordinator.
pub(super) struct Scratch {
    pub keyspace: Keyspace,
    pub log: ChangeLog,
    /// The coordinator's time, set back where necessary so that no key expires that its head has found alive.
    now: Now,
}

impl Executor<'_> {
    pub(super) fn scratch(&self) -> Scratch {
        Scratch { keyspace: Keyspace::new(), log: ChangeLog::default(), now: self.now }
    }

    /// Runs a command's own handler on copies of its keys.
    pub(super) fn gather(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        self.on_whole_values(command, map, |txn| Ok(txn.run(command.call)))
    }

    /// Copies a command's keys, and calls `run` on them. Unless that fails, writes the changed keys
    /// back, and has the notifications sent.
    pub(super) fn on_whole_values<E: From<Failure>>(
        &self,
        command: Command<'_>,
        map: Locator<'_>,
        run: impl FnOnce(&mut Txn<'_>) -> Result<Reply, E>,
    ) -> Result<Reply, E> {
        let mut scratch = self.scratch();
        self.fetch(&named_keys(command.call), map, &mut scratch)?;
        let reply = run(&mut self.txn(&mut scratch, command))?;

        let of_keys = scratch.log.changes().filter(|change| !change.is_element()).filter_map(ChangeRef::key);
        let changed: BTreeSet<Bytes> = of_keys.map(Bytes::copy_from_slice).collect();
        let mut messages = scratch.log.outbox.take();
        for key in &changed {
            // A changed key's own range sends its events, so that they keep their order. The first one sends all others too.
            let is_of_another = |message: &Publication| {
                key_of_event(message).is_some_and(|other| other != key && changed.contains(other))
            };
            let own = messages.extract_if(.., |message| !is_of_another(message)).collect();
            self.store(command, map, key, &mut scratch, own)?;
        }
        self.publish(command, map, messages)?;
        self.discard(scratch)?;
        Ok(reply)
    }

    /// Has the range of a command's first key send notifications that accompany no change.
    pub(super) fn publish(
        &self,
        command: Command<'_>,
        map: Locator<'_>,
        messages: Vec<Publication>,
    ) -> Result<(), Failure> {
        let Some(key) = command.call.first_key().filter(|_| !messages.is_empty()) else { return Ok(()) };
        self.reply(map.range_of(key), RangeStep::Write { changes: Vec::new(), messages, needs_memory: false }).map(drop)
    }

    pub(super) fn txn<'t>(&self, scratch: &'t mut Scratch, command: Command<'_>) -> Txn<'t> {
        let mut txn = Txn::new(&mut scratch.keyspace, &mut scratch.log, scratch.now);
        txn.configure(self.layout.options(command.database));
        txn.set_rules(CallRules { is_scripted: command.is_scripted, ..CallRules::default() });
        txn
    }

    /// Locks keys and copies them, with or without their values.
    pub(super) fn fetch(
        &self,
        keys: &BTreeMap<Bytes, bool>,
        map: Locator<'_>,
        scratch: &mut Scratch,
    ) -> Result<(), Failure> {
        if keys.len() > MAX_KEYS {
            return Err(Failure::Refused(too_many_keys()));
        }
        scratch.log.commit_to(&mut scratch.keyspace);
        // A key that is copied without its value looks like a string. Its first page shows its type.
        let needs_types = self.layout.events.has(KeyspaceEvents::TYPE_CHANGED);
        let (all, mut copied): (Vec<_>, _) = (keys.iter().collect(), 0);
        for chunk in all.chunks(KEYS_PER_ROUND) {
            let step = |&(key, with_value): &(&Bytes, &bool)| {
                (map.range_of(key), first_page(key.clone(), *with_value || needs_types))
            };
            for (&(key, with_value), result) in chunk.iter().zip(self.round(chunk.iter().map(step).collect())?) {
                let mut page = page_of(Some(result))?;
                if !with_value {
                    page.truncate_value(key);
                }
                copied += page.records.len();
                self.fetch_rest((map.range_of(key), key), page, scratch)?;
                if copied >= SLICE.keys {
                    copied = 0;
                    self.pause()?;
                }
            }
        }
        let expiries = keys.keys().filter_map(|key| scratch.keyspace.peek(key)?.expires_ms);
        scratch.now.wall_ms = expiries.map(|at| at.saturating_sub(1)).fold(scratch.now.wall_ms, u64::min);
        Ok(())
    }

    /// Copies a value, given its first page.
    fn fetch_rest(
        &self,
        (range, key): (RangeId, &Bytes),
        mut page: Page,
        scratch: &mut Scratch,
    ) -> Result<(), Failure> {
        let base = Base::of(&scratch.keyspace);
        loop {
            base.put(&page.records, &mut scratch.keyspace);
            let Some(from) = page.next else { return Ok(()) };
            page = page_of(self.round(vec![(range, RangeStep::ExportPage { key: key.clone(), from })])?.pop())?;
        }
    }

    /// Replaces a key in its range by its committed value in the scratch keyspace, or deletes it if it has none there.
    pub(super) fn store(
        &self,
        command: Command<'_>,
        map: Locator<'_>,
        key: &[u8],
        scratch: &mut Scratch,
        messages: Vec<Publication>,
    ) -> Result<(), Failure> {
        scratch.log.commit_to(&mut scratch.keyspace);
        let keyspace = &scratch.keyspace;
        let mut page = Page::of(keyspace, key, 0, FIRST_PAGE_ELEMENTS);
        let mut destination = Destination::new(map.range_of(key), Bytes::copy_from_slice(key));
        while let Some(from) = page.next {
            match destination.stage(page.records) {
                Some(step) => _ = self.round(vec![step])?,
                // This part of a string has only zeros.
                None => self.pause()?,
            }
            page = Page::of(keyspace, key, from, FIRST_PAGE_ELEMENTS);
        }
        self.round(destination.finish(page.records, messages, command.needs_memory)).map(drop)
    }

    /// Frees a scratch keyspace, with pauses if it is large.
    pub(super) fn discard(&self, scratch: Scratch) -> Result<(), Failure> {
        let mut discarded = DiscardedKeyspace::from(scratch.keyspace);
        while !discarded.free(SLICE).is_positive() {
            self.pause()?;
        }
        Ok(())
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
