//! A made-up archive: what a node keeps of its copies becomes stable in order, later; a crash forgets what had not.
//!
//! It has what every back end of `archive` has to have: with each record a copy is as its node held it at one instant. And it has less:
//! those take the records of a write together or not at all, while a crash tears the one that is under way here. So no machine comes to rely
//! on what one range's copy says of another's. While its disk refuses, it takes nothing and forgets nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::clock::Time;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::{Archived, Record};
use keyval_messages::chain::Change;
use keyval_types::RangeId;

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

    /// The process or the machine ends: of what waits any number may have become stable, the first ones first, and of the
    /// next one any of its records.
    pub fn crash(&mut self, refuses: bool, random: &mut ChaCha8Rng) {
        let kept = if refuses { 0 } else { random.gen_range(0..=self.waiting.len()) };
        let mut waiting = std::mem::take(&mut self.waiting).into_iter();
        for whole in waiting.by_ref().take(kept) {
            self.take(whole);
        }
        if let Some(mut torn) = waiting.next().filter(|_| !refuses) {
            // Those of one range stay in their order: none counts without the one before it.
            let mut lost = BTreeSet::new();
            torn.records.retain(|record| {
                if random.gen_ratio(1, 2) {
                    lost.insert(record.range);
                }
                !lost.contains(&record.range)
            });
            self.take(torn);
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

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use keyval_messages::changes::Changes;
    use keyval_types::Epoch;

    #[test]
    fn a_crash_keeps_the_first_writes_tears_the_next_and_loses_the_rest() {
        let epochs_after_crash = |seed, refuses| {
            let mut archive = Archive::default();
            for epoch in 1..=3 {
                let copy = Some(Archived { epoch: Epoch(epoch), ..Archived::default() });
                let record = |range| Record { range: RangeId(range), copy, changes: Changes::default() };
                archive.write(Time(0), 0, epoch, vec![record(0), record(1)]);
            }
            archive.crash(refuses, &mut ChaCha8Rng::seed_from_u64(seed));
            [0, 1].map(|range| archive.copy(RangeId(range)).map_or(0, |(copy, _)| copy.epoch.0))
        };
        let seen: BTreeSet<[u64; 2]> = (0..500).map(|seed| epochs_after_crash(seed, false)).collect();
        let lawful = (0..=3_u64).flat_map(|one| (0..=3).map(move |other| [one, other]));
        assert_eq!(seen, lawful.filter(|[one, other]| one.abs_diff(*other) <= 1).collect());
        assert!((0..50).all(|seed| epochs_after_crash(seed, true) == [0, 0]));
    }
}
