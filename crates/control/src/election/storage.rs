//! The in-memory log and applied state that raft-rs reads.
//!
//! The journal on disk holds the same data and is read only at startup. Entries that are appended here may not be durable yet; `ready`
//! holds back whatever depends on them. Some entries before the newest snapshot are kept, so that a follower that is slightly behind
//! needs no snapshot.

use std::sync::Arc;

use raft::eraftpb as lib;
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

use super::convert;
use keyval_dictionary::history::History;
use keyval_dictionary::{Dictionary, decode_snapshot, encode_snapshot};
use keyval_faults::sites::{self, Site};
use keyval_messages::election::{HardState, Membership, Recovered, Snapshot};
use keyval_types::{FeatureLevel, NodeId, Term};

/// A snapshot is taken once this many entries, or `SNAPSHOT_BYTES` of them, have been applied since the last one.
const SNAPSHOT_ENTRIES: u64 = 1_000;
const SNAPSHOT_BYTES: usize = 1 << 20;
/// At most this many entries before the snapshot, and at most `TAIL_BYTES` of them, stay in memory.
const TAIL_ENTRIES: usize = 256;
const TAIL_BYTES: usize = SNAPSHOT_BYTES / 2;

/// The index and term of a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogPosition {
    pub index: u64,
    pub term: u64,
}

/// The in-memory log, and the state that results from applying it.
#[derive(Debug)]
pub(super) struct RaftStorage {
    /// The hard state that was recovered at startup. raft-rs keeps the current one.
    hard: HardState,
    /// The position just before the first entry that is kept.
    truncated: LogPosition,
    /// The log after `truncated`, without gaps.
    entries: Vec<lib::Entry>,
    /// The last applied entry. The next three fields hold the state as of this entry.
    applied: LogPosition,
    /// The voters and learners.
    seats: Membership,
    /// The dictionary that results from the applied entries. `None` until a new node has received its first snapshot.
    dictionary: Option<Arc<Dictionary>>,
    /// The mesh's event history.
    history: Arc<History>,
    /// The index of the newest snapshot.
    snapshot_index: u64,
    /// The feature level of the newest snapshot.
    snapshot_level: FeatureLevel,
    /// The size of the entries applied since the newest snapshot.
    bytes_since_snapshot: usize,
}

impl RaftStorage {
    /// Builds the storage from the contents of a journal.
    ///
    /// # Errors
    /// If the journal is inconsistent or its snapshot cannot be decoded.
    pub(super) fn new(recovered: Recovered) -> std::result::Result<Self, String> {
        let mut storage = Self {
            hard: recovered.hard,
            truncated: LogPosition::default(),
            entries: Vec::new(),
            applied: LogPosition::default(),
            seats: Membership::default(),
            dictionary: None,
            history: Arc::default(),
            snapshot_index: 0,
            snapshot_level: FeatureLevel::BASE,
            bytes_since_snapshot: 0,
        };
        if let Some(snapshot) = recovered.snapshot {
            storage.install_snapshot(&snapshot)?;
        }
        for (offset, entry) in recovered.entries.into_iter().enumerate() {
            let expected = storage.truncated.index + 1 + offset as u64;
            if entry.index != expected {
                return Err(format!("the log has record {} where {expected} should be", entry.index));
            }
            storage.entries.push(convert::entry_in(entry));
        }
        if storage.hard.commit > storage.last().index {
            return Err(format!(
                "record {} was committed, but the log ends at {}",
                storage.hard.commit,
                storage.last().index
            ));
        }
        if storage.hard.term.0 < storage.last().term {
            return Err(format!(
                "the log reaches term {}, but the stored term is {}",
                storage.last().term,
                storage.hard.term
            ));
        }
        storage.hard.commit = storage.hard.commit.max(storage.truncated.index);
        Ok(storage)
    }

    pub(super) fn dictionary(&self) -> Option<&Arc<Dictionary>> {
        self.dictionary.as_ref()
    }

    /// The dictionary for applying the next entry. It is cloned first if a published state still shares it.
    pub(super) fn dictionary_mut(&mut self) -> Option<&mut Dictionary> {
        self.dictionary.as_mut().map(Arc::make_mut)
    }

    pub(super) fn history(&self) -> &Arc<History> {
        &self.history
    }

    pub(super) fn history_mut(&mut self) -> &mut History {
        Arc::make_mut(&mut self.history)
    }

    /// The term and the commit index that were recovered from the journal.
    pub(super) fn recovered_term_and_commit(&self) -> (u64, u64) {
        (self.hard.term.0, self.hard.commit)
    }

    pub(super) fn seats(&self) -> &Membership {
        &self.seats
    }

    pub(super) fn set_seats(&mut self, seats: Membership) {
        self.seats = seats;
    }

    pub(super) fn applied(&self) -> LogPosition {
        self.applied
    }

    /// The entries after the last applied one, up to the index `last`.
    pub(super) fn unapplied_until(&self, last: u64) -> Vec<lib::Entry> {
        let unapplied = &self.entries[(self.applied.index - self.truncated.index) as usize..];
        unapplied.iter().take_while(|entry| entry.index <= last).cloned().collect()
    }

    /// Records that an entry has been applied.
    pub(super) fn set_applied(&mut self, entry: &lib::Entry) {
        assert!(entry.index == self.applied.index + 1, "applied {} after {:?}", entry.index, self.applied);
        self.applied = LogPosition { index: entry.index, term: entry.term };
        self.bytes_since_snapshot += size(entry);
    }

    pub(super) fn last(&self) -> LogPosition {
        self.entries.last().map_or(self.truncated, |entry| LogPosition { index: entry.index, term: entry.term })
    }

    /// The term of the entry at `index`, unless that is compacted or beyond the end of the log.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.truncated.index {
            return Some(self.truncated.term);
        }
        self.entries.get(index.checked_sub(self.truncated.index + 1)? as usize).map(|entry| entry.term)
    }

    /// Appends entries, replacing any existing ones from the first new index on.
    pub(super) fn append(&mut self, entries: &[lib::Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.truncated.index, "record {} lies before {:?}", first.index, self.truncated);
        self.entries.truncate((first.index - self.truncated.index - 1) as usize);
        assert!(first.index == self.last().index + 1, "a gap before record {}", first.index);
        self.entries.extend_from_slice(entries);
    }

    /// Replaces the log and the applied state with a snapshot.
    pub(super) fn install_snapshot(&mut self, snapshot: &Snapshot) -> std::result::Result<(), String> {
        let (dictionary, history) = read_snapshot(&snapshot.data)?;
        self.truncated = LogPosition { index: snapshot.index, term: snapshot.term.0 };
        self.entries.clear();
        self.applied = self.truncated;
        self.seats = snapshot.seats.clone();
        self.snapshot_level = dictionary.feature_level();
        self.dictionary = Some(Arc::new(dictionary));
        self.history = history;
        self.snapshot_index = snapshot.index;
        self.bytes_since_snapshot = 0;
        Ok(())
    }

    /// Takes a snapshot and truncates the log if it has grown long. Returns the snapshot, which the caller must persist.
    pub(super) fn compact(&mut self) -> Option<Snapshot> {
        let records = self.applied.index - self.snapshot_index;
        let early = records > 0 && sites::fires(Site::EarlySnapshot);
        // An older release cannot decode typed entries, but understands from the snapshot that it needs an upgrade.
        let level = self.dictionary.as_ref()?.feature_level();
        let is_raised = records > 0 && level > self.snapshot_level && level >= FeatureLevel::TYPED_MESSAGES;
        if records < SNAPSHOT_ENTRIES && self.bytes_since_snapshot < SNAPSHOT_BYTES && !early && !is_raised {
            return None;
        }
        let snapshot = self.take_snapshot()?;
        self.snapshot_index = snapshot.index;
        self.snapshot_level = level;
        self.bytes_since_snapshot = 0;
        self.trim_tail(snapshot.index);
        Some(snapshot)
    }

    /// Drops the log entries that lie so far before the snapshot that a lagging follower is better served by the snapshot.
    fn trim_tail(&mut self, snapshot_index: u64) {
        let behind = &self.entries[..(snapshot_index - self.truncated.index) as usize];
        let mut bytes = 0;
        let kept = behind.iter().rev().take(TAIL_ENTRIES).take_while(|entry| {
            bytes += size(entry);
            bytes <= TAIL_BYTES
        });
        let dropped = behind.len() - kept.count();
        if let Some(last) = self.entries[..dropped].last() {
            self.truncated = LogPosition { index: last.index, term: last.term };
            self.entries.drain(..dropped);
        }
    }

    pub(super) fn take_snapshot(&self) -> Option<Snapshot> {
        let dictionary = self.dictionary.as_ref()?;
        Some(Snapshot {
            index: self.applied.index,
            term: Term(self.applied.term),
            seats: self.seats.clone(),
            data: encode_snapshot(dictionary, &self.history),
        })
    }
}

fn size(entry: &lib::Entry) -> usize {
    entry.data.len() + entry.context.len() + 16
}

/// Decodes the data of a snapshot.
///
/// # Errors
/// If the bytes are not an encoded dictionary.
pub(super) fn read_snapshot(data: &[u8]) -> std::result::Result<(Dictionary, Arc<History>), String> {
    decode_snapshot(data).map_err(|error| format!("the snapshot of the dictionary cannot be read: {error}"))
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(convert::hard_in(self.hard), convert::seats_in(&self.seats)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<lib::Entry>> {
        if low <= self.truncated.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        let offset = |index: u64| (index - self.truncated.index - 1) as usize;
        let mut entries = self.entries[offset(low)..offset(high)].to_vec();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        self.term_at(index).ok_or_else(|| {
            let lost = index < self.truncated.index;
            Error::Store(if lost { StorageError::Compacted } else { StorageError::Unavailable })
        })
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.truncated.index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last().index)
    }

    /// Snapshots the applied state on demand. A receiver ignores a snapshot whose membership does not include it, and raft-rs would not send
    /// another. So the snapshot is unavailable until the entry that adds the receiver has been applied.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<lib::Snapshot> {
        let to = NodeId(to);
        let is_member = self.seats.is_voter(to) || self.seats.learners.contains(&to);
        let fresh = self.applied.index >= request_index;
        match self.take_snapshot().filter(|_| is_member && fresh) {
            Some(snapshot) => Ok(convert::snapshot_in(snapshot)),
            None => Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable)),
        }
    }
}
