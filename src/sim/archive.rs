//! A made-up archive: what a node keeps of its copies becomes stable in order, later; a crash forgets what had not.
//!
//! It has what every back end of `archive` has to have: records are taken together or not at all, and with each a copy is as its
//! node held it at one instant. While its disk refuses, it takes nothing and forgets nothing.

use std::collections::{BTreeMap, VecDeque};

use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::clock::Time;
use crate::keyspace::Keyspace;
use crate::messages::archive::{Archived, Record};
use crate::messages::chain::Change;
use crate::types::RangeId;

/// The archive of one node.
#[derive(Debug, Default)]
pub struct Archive {
    copies: BTreeMap<RangeId, (Archived, Keyspace)>,
    waiting: VecDeque<Waiting>,
    /// How many of them become stable with the sync that is under way.
    pub syncing: usize,
}

/// Records that a store wants to be kept.
#[derive(Debug)]
struct Waiting {
    since: Time,
    worker: usize,
    number: u64,
    records: Vec<Record>,
}

impl Archive {
    /// What was kept, range by range.
    pub fn copies(&self) -> impl Iterator<Item = (RangeId, Archived, &Keyspace)> {
        self.copies.iter().map(|(range, (archived, keyspace))| (*range, *archived, keyspace))
    }

    /// What was kept of one.
    pub fn copy(&self, range: RangeId) -> Option<&(Archived, Keyspace)> {
        self.copies.get(&range)
    }

    /// How much is not stable.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Since when the oldest of that waits.
    pub fn waiting_since(&self) -> Option<Time> {
        self.waiting.front().map(|waiting| waiting.since)
    }

    /// A store asks for these to be kept.
    pub fn write(&mut self, since: Time, worker: usize, number: u64, records: Vec<Record>) {
        self.waiting.push_back(Waiting { since, worker, number, records });
    }

    /// What was under way is stable. Says so: worker and number.
    pub fn sync(&mut self) -> Vec<(usize, u64)> {
        let count = std::mem::take(&mut self.syncing);
        let stable: Vec<Waiting> = self.waiting.drain(..count).collect();
        stable.into_iter().map(|waiting| self.take(waiting)).collect()
    }

    /// The process or the machine ends: of what waits any number may have become stable, the first ones first.
    pub fn crash(&mut self, refuses: bool, random: &mut ChaCha8Rng) {
        let kept = if refuses { 0 } else { random.gen_range(0..=self.waiting.len()) };
        let kept: Vec<Waiting> = self.waiting.drain(..).take(kept).collect();
        for waiting in kept {
            self.take(waiting);
        }
        self.syncing = 0;
    }

    fn take(&mut self, Waiting { worker, number, records, .. }: Waiting) -> (usize, u64) {
        for Record { range, copy, changes } in records {
            let Some(archived) = copy else {
                self.copies.remove(&range);
                continue;
            };
            let (known, keyspace) = self.copies.entry(range).or_default();
            assert!(known.epoch <= archived.epoch, "range {range} went back from {known:?} to {archived:?}");
            *known = archived;
            if changes.is_anew() {
                *keyspace = Keyspace::new();
            }
            changes.iter().filter(|change| *change != Change::Clear).for_each(|change| keyspace.apply(&change));
        }
        (worker, number)
    }
}
