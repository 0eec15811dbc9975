//! A simulated disk for the Raft journal. Writes become durable in order after a delay. A faulty disk is slow, full or failing.
//!
//! It stores the same data as `io::journal`, by the same rules. Writes are atomic, because the journal is transactional; its own
//! tests cover torn writes (`io::disk`). So a crash leaves a prefix of the writes, which includes at least all that were
//! acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::Rng;
use rand_chacha::ChaCha8Rng;

use keyval_messages::election::{JournalWrite, Recovered};
use keyval_messages::ownership::MeshSettings;
use keyval_types::{Incarnation, MeshId, NodeId, Term};

/// Whether a simulated disk is healthy, slow, full or failing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// Healthy: a sync usually takes a fraction of a millisecond.
    #[default]
    Well,
    /// A sync takes up to this long.
    Slow(Duration),
    /// Writes are refused until space is freed.
    Full,
    /// Writes fail with an I/O error.
    Fails,
}

impl Health {
    /// The error for a write, if the disk refuses writes.
    pub fn refusal(self) -> Option<&'static str> {
        match self {
            Self::Well | Self::Slow(_) => None,
            Self::Full => Some("no space left on device"),
            Self::Fails => Some("input/output error"),
        }
    }
}

/// The identity of the node that owns a data directory.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    /// The node's id, generated on its first start.
    pub node: NodeId,
    /// The incarnation of the last process that opened the directory.
    pub incarnation: Incarnation,
    /// The node's mesh and its settings, once the node has joined one.
    pub mesh: Option<(MeshId, MeshSettings)>,
}

/// One node's simulated disk, which holds its identity and its Raft journal.
#[derive(Debug, Default)]
pub struct Disk {
    /// Whether the disk is currently healthy, slow, full or failing.
    pub health: Health,
    /// The owner of the data directory. None if the directory is empty.
    identity: Option<Identity>,
    /// The durable Raft state.
    journal: Recovered,
    /// The writes that are not durable yet, oldest first.
    pending: VecDeque<JournalWrite>,
    /// The number of writes that have become durable.
    synced: u64,
    /// The last durable log index as of each term. A slow disk may be many terms behind its node.
    last_index_in_term: BTreeMap<Term, u64>,
}

impl Disk {
    /// The identity in the data directory, if there is one.
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Stores an identity, which is durable at once.
    pub fn store_identity(&mut self, identity: Identity) {
        self.identity = Some(identity);
    }

    /// The durable contents of the journal.
    pub fn stable(&self) -> &Recovered {
        &self.journal
    }

    /// A copy of the durable contents of the journal, as a starting process finds them.
    pub fn recover(&self) -> Recovered {
        self.journal.clone()
    }

    /// The contents of the journal once all pending writes are durable.
    pub fn written(&self) -> Recovered {
        let mut written = self.journal.clone();
        self.pending.iter().for_each(|save| written.apply(save));
        written
    }

    /// The number of writes that are not durable yet.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The number of writes that have become durable.
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// Queues a write. [`Disk::sync`] makes it durable.
    pub fn write(&mut self, save: JournalWrite) {
        self.pending.push_back(save);
    }

    /// Draws the duration of the next sync, which is longer on a slow disk.
    pub fn sync_time(&self, random: &mut ChaCha8Rng) -> Duration {
        let usual = match random.gen_range(0..100) {
            0 => random.gen_range(2_000_000..20_000_000),
            1..=9 => random.gen_range(300_000..2_000_000),
            _ => random.gen_range(50_000..300_000),
        };
        match self.health {
            Health::Slow(bound) => {
                Duration::from_nanos(random.gen_range(usual / 4..=(bound.as_nanos() as u64).max(usual)))
            }
            _ => Duration::from_nanos(usual),
        }
    }

    /// Makes the first `count` pending writes durable together. Returns the number of the last one.
    pub fn sync(&mut self, count: usize) -> Option<u64> {
        let mut last = None;
        for save in self.pending.drain(..count).collect::<Vec<_>>() {
            last = Some(save.number);
            self.apply(save);
        }
        last
    }

    /// Simulates a crash: a random prefix of the pending writes survives, or none if the disk refuses writes.
    pub fn crash(&mut self, random: &mut ChaCha8Rng) {
        let kept = if self.health.refusal().is_some() { 0 } else { random.gen_range(0..=self.pending.len()) };
        for save in std::mem::take(&mut self.pending).into_iter().take(kept) {
            self.apply(save);
        }
    }

    /// Erases the data directory. The disk's health stays as it is.
    pub fn wipe(&mut self) {
        *self = Self { health: self.health, ..Self::default() };
    }

    /// The last durable log index before the disk stored a term later than `term`.
    pub fn last_index_in_term(&self, term: Term) -> u64 {
        self.last_index_in_term.range(..=term).next_back().map_or(0, |(_, last)| *last)
    }

    fn apply(&mut self, save: JournalWrite) {
        self.synced += 1;
        self.journal.apply(&save);
        self.last_index_in_term.insert(self.journal.hard.term, self.journal.last_index());
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use keyval_messages::election::{Entry, HardState, Membership, Payload, Snapshot};

    fn save(number: u64, indexes: std::ops::RangeInclusive<u64>) -> JournalWrite {
        let entries = indexes.map(|index| Entry { index, term: Term(number), payload: Payload::Empty }).collect();
        JournalWrite { number, entries, ..JournalWrite::default() }
    }

    fn indexes(disk: &Disk) -> Vec<(u64, u64)> {
        disk.recover().entries.iter().map(|entry| (entry.index, entry.term.0)).collect()
    }

    #[test]
    fn later_records_replace_the_tail() {
        let mut disk = Disk::default();
        disk.write(save(1, 1..=4));
        disk.write(save(2, 3..=3));
        assert_eq!(disk.sync(2), Some(2));
        assert_eq!(indexes(&disk), [(1, 1), (2, 1), (3, 2)]);
    }

    #[test]
    fn a_snapshot_replaces_the_entries_that_it_covers() {
        for (index, left) in [(2, vec![(3, 1)]), (9, vec![])] {
            let mut disk = Disk::default();
            disk.write(save(1, 1..=3));
            let snapshot = Snapshot { index, term: Term(1), seats: Membership::default(), data: vec![] };
            disk.write(JournalWrite { number: 2, snapshot: Some(snapshot), ..JournalWrite::default() });
            disk.sync(2);
            assert_eq!(indexes(&disk), left);
        }
    }

    #[test]
    fn a_crash_keeps_the_synced_writes_and_a_prefix_of_the_rest() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let mut disk = Disk::default();
            disk.write(save(1, 1..=1));
            disk.sync(1);
            disk.write(save(2, 2..=2));
            disk.write(JournalWrite {
                number: 3,
                hard: Some(HardState { term: Term(7), vote: None, commit: 0 }),
                ..save(3, 3..=3)
            });
            disk.crash(&mut ChaCha8Rng::seed_from_u64(seed));
            let recovered = disk.recover();
            assert_eq!(recovered.hard.term == Term(7), recovered.entries.len() == 3, "a write is all or nothing");
            seen.insert(recovered.entries.len());
        }
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn the_last_index_of_an_older_term_is_remembered() {
        let mut disk = Disk::default();
        let in_term = |term, indexes| JournalWrite {
            hard: Some(HardState { term: Term(term), vote: None, commit: 0 }),
            ..save(term, indexes)
        };
        disk.write(in_term(1, 1..=4));
        disk.write(in_term(3, 2..=2));
        disk.sync(2);
        assert_eq!([1, 2, 3, 4].map(|term| disk.last_index_in_term(Term(term))), [4, 4, 2, 2]);
        disk.wipe();
        assert_eq!(disk.last_index_in_term(Term(1)), 0);
    }

    #[test]
    fn a_lost_directory_is_empty() {
        let mut disk = Disk::default();
        disk.store_identity(Identity { node: NodeId(1), incarnation: Incarnation(3), mesh: None });
        disk.write(save(1, 1..=1));
        disk.sync(1);
        disk.wipe();
        assert_eq!((disk.identity(), disk.recover()), (None, Recovered::default()));
    }
}
