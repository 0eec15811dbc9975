//! Writes restored keys into a mesh that may have others of the same names, and gives each its outcome.
//!
//! Unless the operator wants those overwritten, a key is first written only if it is absent. One that
//! exists with another value is then merged, or else written under another name, or else left. A key
//! that an earlier run may have written is only compared, like every key in a dry run.

use std::collections::HashSet;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::values::Kind;
use keyval_os::clock::wall_ms;
use keyval_types::{Database, Slot};

use super::account::{Account, Outcome};
use super::marks::{self, Earlier, Marks, Origin, Ticket};
use super::merging::{self, Merge};
use super::policy::Policy;
use super::present::{self, Presence};
use crate::backup::scalars::Blob;
use crate::backup::value::Key;
use crate::backup::writing::{QueueSize, Writer};
use crate::backup::{Failure, extract};
use crate::transfer::watch::TargetWatch;

/// How often a key is written that exists at each attempt, and is gone when it is compared.
const MAX_ATTEMPTS: usize = 5;

/// How often the prefix is put before a name that is taken.
const MAX_PREFIXES: usize = 8;

const PARTLY_MERGED: &str = "it was merged, but some of the old fields or members have other values now";

struct Queued {
    key: Key,
    ticket: Ticket,
    earlier: Earlier,
}

/// A key whose old value has no place under its name.
struct Conflict<'a> {
    queued: &'a Queued,
    why: Option<String>,
    is_partly_merged: bool,
}

impl<'a> Conflict<'a> {
    fn new(queued: &'a Queued, why: Option<String>) -> Self {
        Self { queued, why, is_partly_merged: false }
    }

    fn partly_merged(queued: &'a Queued) -> Self {
        Self { queued, why: Some(PARTLY_MERGED.into()), is_partly_merged: true }
    }
}

pub struct Placer<'a> {
    writer: Writer<'a>,
    policy: &'a Policy,
    pub marks: Marks,
    pub account: &'a mut Account,
    queue: Vec<Queued>,
    queued_names: HashSet<Bytes>,
    queue_size: QueueSize,
}

impl<'a> Placer<'a> {
    pub fn new(writer: Writer<'a>, policy: &'a Policy, marks: Marks, account: &'a mut Account) -> Self {
        Self {
            writer,
            policy,
            marks,
            account,
            queue: Vec::new(),
            queued_names: HashSet::new(),
            queue_size: QueueSize::default(),
        }
    }

    fn database(&mut self) -> Database {
        self.writer.heads().database()
    }

    /// Restores the keys of a range, at the latest in [`Self::finish`]. `on_chosen` is told each that
    /// is selected and has not expired.
    pub fn put_range(
        &mut self,
        database: Database,
        keyspace: &Keyspace,
        origins: &[Origin],
        is_selected: impl Fn(&[u8]) -> bool,
        mut on_chosen: impl FnMut(&[u8]),
    ) -> Result<(), Failure> {
        if database != self.database() {
            self.flush(false)?;
            self.writer.select(database)?;
        }
        self.account.source_keys += keyspace.len() as u64;
        for (number, entries) in marks::divide(keyspace).into_iter().enumerate() {
            self.marks.open_part(origins, number, &entries);
            let now_ms = wall_ms();
            for entry in entries {
                let ticket = self.marks.ticket(entry.key());
                if !is_selected(entry.key()) {
                    self.record(entry.key(), ticket, Outcome::NotSelected)?;
                } else if let Some(key) = extract::key(keyspace, entry).without_expired(now_ms) {
                    self.account.chosen.add(&key);
                    on_chosen(&key.name);
                    self.put(key, ticket)?;
                } else {
                    self.record(entry.key(), ticket, Outcome::Expired)?;
                }
            }
        }
        Ok(())
    }

    fn put(&mut self, key: Key, ticket: Ticket) -> Result<(), Failure> {
        let earlier = self.policy.weigh(self.marks.earlier(ticket));
        if earlier == Earlier::Restored {
            return self.record(&key.name, ticket, Outcome::RestoredEarlier);
        }
        if self.queued_names.contains(&key.name) {
            self.flush(true)?;
        }
        self.marks.announce(ticket);
        self.queued_names.insert(key.name.clone());
        let is_full = self.queue_size.add(key.value.len(), key.bytes());
        self.queue.push(Queued { key, ticket, earlier });
        if is_full { self.flush(true) } else { Ok(()) }
    }

    /// `has_more_keys` is that of [`Marks::end`].
    fn flush(&mut self, has_more_keys: bool) -> Result<(), Failure> {
        let mut queue = std::mem::take(&mut self.queue);
        self.queued_names.clear();
        self.queue_size = QueueSize::default();
        self.marks.begin();
        if self.policy.overwrites() {
            self.overwrite(queue)?;
        } else {
            // A range replicates and acknowledges consecutive writes together.
            queue.sort_by_cached_key(|queued| Slot::of_key(&queued.key.name));
            self.place(&queue)?;
        }
        self.marks.end(has_more_keys);
        Ok(())
    }

    /// Writes the last keys, and checks that the mesh has kept all. `watch` is None in a dry run.
    pub fn finish(mut self, watch: Option<&TargetWatch>) -> Result<(), Failure> {
        self.flush(false)?;
        if let Some(watch) = watch {
            let (losses, other_evictions) = self.writer.own_losses(watch);
            self.account.losses = losses;
            if other_evictions > 0 {
                let warning = format!("the mesh evicted {other_evictions} keys meanwhile, but no restored ones");
                self.account.warnings.push(warning);
            }
        }
        if !self.account.losses.is_empty() {
            self.marks.add_loss();
        }
        self.account.warnings.append(&mut self.marks.warnings);
        Ok(())
    }

    fn record(&mut self, name: &[u8], ticket: Ticket, outcome: Outcome) -> Result<(), Failure> {
        // This run has not written an identical key. If a later one misses it, that is another mistake.
        let is_untouched = matches!(outcome, Outcome::Identical) && !self.policy.undoes_flush;
        if outcome.is_final() && !is_untouched {
            self.marks.add_restored(ticket);
        }
        let database = self.database();
        Ok(self.account.add(database, name, outcome)?)
    }

    fn settle(&mut self, queued: &Queued, outcome: Outcome) -> Result<(), Failure> {
        self.record(&queued.key.name, queued.ticket, outcome)
    }

    fn overwrite(&mut self, queue: Vec<Queued>) -> Result<(), Failure> {
        let mut written = Vec::new();
        for Queued { key, ticket, .. } in queue {
            written.push((key.name.clone(), ticket));
            if !self.policy.dry_run {
                self.writer.put(key)?;
            }
        }
        self.writer.flush()?;
        written.into_iter().try_for_each(|(name, ticket)| self.record(&name, ticket, Outcome::Restored))
    }

    fn place(&mut self, queue: &[Queued]) -> Result<(), Failure> {
        let with = |earlier: Earlier| queue.iter().filter(move |queued| queued.earlier == earlier);
        let mut conflicts: Vec<Conflict<'_>> = with(Earlier::PartlyMerged).map(Conflict::partly_merged).collect();
        conflicts.extend(self.place_under_own_names(with(Earlier::Nothing).collect(), true)?);
        conflicts.extend(self.place_under_own_names(with(Earlier::Unknown).collect(), false)?);
        if let Some(prefix) = &self.policy.rename_prefix {
            conflicts = self.rename(conflicts, prefix)?;
        }
        conflicts.into_iter().try_for_each(|Conflict { queued, why, .. }| self.settle(queued, Outcome::Left { why }))
    }

    /// Unless the keys are `new` to the mesh, one that would take a write is uncertain instead.
    fn place_under_own_names<'q>(&mut self, queue: Vec<&'q Queued>, new: bool) -> Result<Vec<Conflict<'q>>, Failure> {
        let writes = new && !self.policy.dry_run;
        let keys: Vec<&Key> = queue.iter().map(|queued| &queued.key).collect();
        let mut mergeable = Vec::new();
        let mut conflicts = Vec::new();
        for (queued, presence) in queue.iter().copied().zip(self.write_absent(&keys, writes)?) {
            match presence {
                Presence::Absent => self.settle(queued, if new { Outcome::Restored } else { Outcome::Uncertain })?,
                Presence::Identical => self.settle(queued, Outcome::Identical)?,
                Presence::SameType if self.policy.merge => mergeable.push(queued),
                Presence::Other if self.policy.merge => {
                    conflicts.push(Conflict::new(queued, Some(merging::OTHER_TYPE.into())));
                }
                Presence::SameType | Presence::Other => conflicts.push(Conflict::new(queued, None)),
            }
        }
        let keys: Vec<&Key> = mergeable.iter().map(|queued| &queued.key).collect();
        for (queued, merge) in mergeable.into_iter().zip(merging::merge(self.writer.heads(), &keys, writes)?) {
            let is_list = queued.key.value.kind() == Kind::List;
            match merge {
                Merge::Refused(why) => conflicts.push(Conflict::new(queued, Some(why))),
                // No run has restored this flushed list, so a client has pushed the same elements again.
                Merge::Needless if new && is_list && self.policy.undoes_flush => {
                    conflicts.push(Conflict::new(queued, Some(merging::SHARED_ELEMENTS.into())));
                }
                Merge::Needless if !new || is_list => self.settle(queued, Outcome::RestoredEarlier)?,
                _ if !new => self.settle(queued, Outcome::Uncertain)?,
                Merge::Needless => self.settle(queued, Outcome::Merged { redelivers: false })?,
                Merge::Whole { redelivers } => self.settle(queued, Outcome::Merged { redelivers })?,
                Merge::Partial => {
                    self.marks.add_partly_merged(queued.ticket);
                    conflicts.push(Conflict::partly_merged(queued));
                }
            }
        }
        Ok(conflicts)
    }

    /// Returns what the mesh had under each name. If this run `writes`, it now has the keys that it lacked.
    fn write_absent(&mut self, keys: &[&Key], writes: bool) -> Result<Vec<Presence>, Failure> {
        if !writes {
            return present::compare(self.writer.heads(), keys);
        }
        let mut presences = vec![Presence::Absent; keys.len()];
        let mut unwritten: Vec<usize> = (0..keys.len()).collect();
        for _ in 0..MAX_ATTEMPTS {
            let attempted = std::mem::take(&mut unwritten);
            let existing = self.writer.put_absent(&attempted.iter().map(|index| keys[*index]).collect::<Vec<_>>())?;
            let existing_keys: Vec<&Key> = existing.iter().map(|found| keys[attempted[found.index]]).collect();
            for (found, presence) in existing.iter().zip(present::compare(self.writer.heads(), &existing_keys)?) {
                match presence {
                    Presence::Absent => unwritten.push(attempted[found.index]),
                    Presence::Identical if found.may_be_own => {}
                    _ => presences[attempted[found.index]] = presence,
                }
            }
        }
        // Such a key is a busy queue, which a merge copes with.
        unwritten.into_iter().for_each(|index| presences[index] = Presence::SameType);
        Ok(presences)
    }

    /// Returns the keys for which no name is free.
    fn rename<'q>(&mut self, mut conflicts: Vec<Conflict<'q>>, prefix: &[u8]) -> Result<Vec<Conflict<'q>>, Failure> {
        for count in 1..=MAX_PREFIXES {
            let prefix = prefix.repeat(count);
            let with_prefix = |key: &Key| Key { name: [&prefix[..], &key.name[..]].concat().into(), ..key.clone() };
            let copies: Vec<Key> = conflicts.iter().map(|conflict| with_prefix(&conflict.queued.key)).collect();
            let presences = self.write_absent(&copies.iter().collect::<Vec<_>>(), !self.policy.dry_run)?;
            for ((conflict, copy), presence) in std::mem::take(&mut conflicts).into_iter().zip(copies).zip(presences) {
                match presence {
                    Presence::Absent | Presence::Identical => {
                        let outcome = Outcome::Renamed { name: Blob(copy.name), merged: conflict.is_partly_merged };
                        self.settle(conflict.queued, outcome)?;
                    }
                    Presence::SameType | Presence::Other => conflicts.push(conflict),
                }
            }
        }
        conflicts.iter_mut().for_each(|conflict| conflict.why = Some("the names with the prefix are taken too".into()));
        Ok(conflicts)
    }
}
