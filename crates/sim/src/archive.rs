//! A simulated archive of a node's replicas. Writes become durable in order after a delay, and a crash may lose the pending ones.
//!
//! Like the production backends, it guarantees that after each record the archived range equals the replica at some instant. Those
//! backends also apply the records of a write atomically, which only the ranges of one shard may rely on. So in a mesh whose ranges
//! all have their own logs, a crash here may tear a write. While the disk refuses writes, the archive neither gains nor loses data.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::clock::Time;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::Change;
use keyval_types::RangeId;

/// One node's simulated archive: the durable copies of its replicas, and the writes that still wait for a sync.
#[derive(Debug, Default)]
pub struct Archive {
    /// For each range, the last write that is archived, and the data as of that write.
    copies: BTreeMap<RangeId, (ArchivedCopy, Keyspace)>,
    /// The writes that are not durable yet, oldest first.
    pending: VecDeque<PendingWrite>,
    /// How many of the pending writes the running sync makes durable.
    pub syncing: usize,
}

/// Records that a store has submitted and that are not durable yet.
#[derive(Debug)]
struct PendingWrite {
    since: Time,
    worker: usize,
    number: u64,
    records: Vec<Record>,
}

impl Archive {
    /// The durable copy of each range.
    pub fn copies(&self) -> impl Iterator<Item = (RangeId, ArchivedCopy, &Keyspace)> {
        self.copies.iter().map(|(range, (archived, keyspace))| (*range, *archived, keyspace))
    }

    /// The durable copy of one range.
    pub fn copy(&self, range: RangeId) -> Option<&(ArchivedCopy, Keyspace)> {
        self.copies.get(&range)
    }

    /// The number of writes that are not durable yet.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// When the oldest pending write was submitted.
    pub fn pending_since(&self) -> Option<Time> {
        self.pending.front().map(|waiting| waiting.since)
    }

    /// Queues the records that the store of `worker` submitted at time `since`. `number` identifies the write when it is durable.
    pub fn write(&mut self, since: Time, worker: usize, number: u64, records: Vec<Record>) {
        self.pending.push_back(PendingWrite { since, worker, number, records });
    }

    /// Completes the running sync. Returns the worker and number of each write that became durable.
    pub fn sync(&mut self) -> Vec<(usize, u64)> {
        let count = std::mem::take(&mut self.syncing);
        let stable: Vec<PendingWrite> = self.pending.drain(..count).collect();
        stable.into_iter().map(|waiting| self.apply_write(waiting)).collect()
    }

    /// Simulates a crash: a random prefix of the pending writes survives, and so does part of the next write. Nothing survives if
    /// the disk `refuses` writes.
    pub fn crash(&mut self, refuses: bool, random: &mut ChaCha8Rng) {
        self.lose_pending(refuses, true, random);
    }

    /// Like [`Archive::crash`], but part of a write survives only if it `tears`.
    pub(crate) fn lose_pending(&mut self, refuses: bool, tears: bool, random: &mut ChaCha8Rng) {
        let kept = if refuses { 0 } else { random.gen_range(0..=self.pending.len()) };
        let mut waiting = std::mem::take(&mut self.pending).into_iter();
        for whole in waiting.by_ref().take(kept) {
            self.apply(whole.records);
        }
        if let Some(mut torn) = waiting.next().filter(|_| tears && !refuses) {
            // Once a record of a range is lost, so are all later records of that range.
            let mut lost = BTreeSet::new();
            torn.records.retain(|record| {
                if random.gen_ratio(1, 2) {
                    lost.insert(record.range);
                }
                !lost.contains(&record.range)
            });
            self.apply(torn.records);
        }
        self.syncing = 0;
    }

    fn apply_write(&mut self, PendingWrite { worker, number, records, .. }: PendingWrite) -> (usize, u64) {
        self.apply(records);
        (worker, number)
    }

    /// Makes records durable at once.
    pub(crate) fn apply(&mut self, records: Vec<Record>) {
        for Record { range, copy, changes } in records {
            let Some(archived) = copy else {
                self.copies.remove(&range);
                continue;
            };
            let (known, keyspace) = self.copies.entry(range).or_default();
            assert!(known.epoch <= archived.epoch, "range {range} went back from {known:?} to {archived:?}");
            *known = archived;
            if changes.starts_with_clear() {
                *keyspace = Keyspace::new();
            }
            changes.iter().filter(|change| *change != Change::Clear).for_each(|change| keyspace.apply(&change));
        }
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
        let epochs_after_crash = |seed, refuses, tears| {
            let mut archive = Archive::default();
            for epoch in 1..=3 {
                let copy = Some(ArchivedCopy { epoch: Epoch(epoch), ..ArchivedCopy::default() });
                let record = |range| Record { range: RangeId(range), copy, changes: Changes::default() };
                archive.write(Time(0), 0, epoch, vec![record(0), record(1)]);
            }
            archive.lose_pending(refuses, tears, &mut ChaCha8Rng::seed_from_u64(seed));
            [0, 1].map(|range| archive.copy(RangeId(range)).map_or(0, |(copy, _)| copy.epoch.0))
        };
        let seen: BTreeSet<[u64; 2]> = (0..500).map(|seed| epochs_after_crash(seed, false, true)).collect();
        let expected = (0..=3_u64).flat_map(|one| (0..=3).map(move |other| [one, other]));
        assert_eq!(seen, expected.filter(|[one, other]| one.abs_diff(*other) <= 1).collect());
        assert!((0..50).all(|seed| epochs_after_crash(seed, true, true) == [0, 0]));
        assert!((0..50).map(|seed| epochs_after_crash(seed, false, false)).all(|[one, other]| one == other));
    }
}
