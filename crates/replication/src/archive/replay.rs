//! Finds the writes that a node's rings have and its archive lacks (guard D1 in docs/internals/protocol.md).
//!
//! A write is replayed only whole, and only onto the copy that it directly follows, as under guard G6. That one test makes any frame
//! harmless that is not needed: one whose writes the archive has, one behind a gap that a power cut has left, and one of a copy that
//! was replaced or rewound. So the rings are never erased, and the archive stores no position in them.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::{ArchivedCopy, Record};
use keyval_messages::chain::Change;
use keyval_messages::changes::{self, Changes};
use keyval_types::{RangeId, Stamp};

use super::ring::{EntryHeader, FRAME_ALIGNMENT, FrameHeader};

/// An archive's copies, with the writes of the rings added.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    /// The metadata of all copies, after the replayed writes.
    pub copies: BTreeMap<RangeId, ArchivedCopy>,
    /// For each range with replayed writes: its stamp in the archive, and the changes since.
    added: BTreeMap<RangeId, (Stamp, Changes)>,
    /// Whether a ring has a write that is newer than its copy and does not follow it.
    pub has_gap: bool,
}

impl Replay {
    /// Begins with the copies that the archive has.
    pub fn new(copies: BTreeMap<RangeId, ArchivedCopy>) -> Self {
        Self { copies, ..Self::default() }
    }

    /// Adds the writes of one ring. The order of the rings does not matter, because a shard's archive is up to date when it changes
    /// its worker.
    pub fn add_ring(&mut self, file: &[u8], salt: u64) {
        let offsets = (0..file.len()).step_by(FRAME_ALIGNMENT);
        let mut frames: Vec<_> = offsets.filter_map(|offset| FrameHeader::parse(file, offset, salt)).collect();
        frames.sort_by_key(|(header, _)| (header.incarnation, header.position));
        for (_, mut entries) in frames {
            let mut write = Vec::new();
            while let Some((header, changes)) = EntryHeader::take(&mut entries) {
                write.push((header, changes));
                if !header.is_continued {
                    self.add_write(&write);
                    write.clear();
                }
            }
        }
    }

    fn add_write(&mut self, entries: &[(EntryHeader, &[u8])]) -> Option<()> {
        let mut staged: BTreeMap<RangeId, ArchivedCopy> = BTreeMap::new();
        let mut decoded = Vec::new();
        for (entry, changes) in entries {
            let copy_of = |range| staged.get(&range).or(self.copies.get(&range)).filter(|copy| copy.whole);
            // A copy that was archived in a later epoch has the entry, or has been rewound.
            let before =
                *copy_of(entry.range).filter(|copy| copy.applied < entry.stamp && copy.epoch <= entry.epoch)?;
            let (range, stamp) = entry.after;
            if copy_of(range).is_none_or(|copy| copy.applied != stamp) && !planted::is(Bug::GapReplayed) {
                self.has_gap = true;
                return None;
            }
            let after =
                ArchivedCopy { epoch: entry.epoch, generation: entry.generation, applied: entry.stamp, whole: true };
            staged.insert(entry.range, after);
            decoded.push((entry.range, before.applied, changes::read_all(Bytes::copy_from_slice(changes)).ok()?));
        }
        for (range, before, changes) in decoded {
            let (_, added) = self.added.entry(range).or_insert_with(|| (before, Changes::default()));
            changes.iter().for_each(|change| added.push(change));
        }
        self.copies.extend(staged);
        Some(())
    }

    /// What the archive must append, in one batch.
    pub fn records(&self) -> Vec<Record> {
        let record = |(range, (_, changes)): (&RangeId, &(Stamp, Changes))| Record {
            range: *range,
            copy: Some(self.copies[range]),
            changes: changes.clone(),
        };
        self.added.iter().map(record).collect()
    }

    /// Completes a copy that was read from an archive which may not have appended the records yet.
    pub fn complete(&self, range: RangeId, read: ArchivedCopy, each: &mut dyn FnMut(Vec<Change>)) -> ArchivedCopy {
        match self.added.get(&range) {
            Some((before, changes)) if read.whole && read.applied == *before => {
                each(changes.iter().collect());
                self.copies[&range]
            }
            _ => read,
        }
    }
}

#[cfg(test)]
mod tests;
