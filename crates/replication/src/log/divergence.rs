//! Finds where two logs part, and which records one of them has changed since, for a rewind.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::rewind::{ChangedRecords, Divergence};
use keyval_types::{RangeId, Stamp};

use super::{ENTRY_BYTES, Log};
use crate::limits::Limits;

/// The most bytes of a patch, which is built and sent in one step. Beyond them a full copy is made.
pub(crate) fn max_patch_bytes(limits: &Limits) -> usize {
    limits.streaming_bytes / 4
}

impl Log {
    /// Whether a copy that ends with this write has left this log at a point that the backlog may
    /// still reach.
    pub fn is_divergent(&self, applied: Stamp) -> bool {
        !self.backlog.knows(applied) && applied > self.backlog.base() && applied.sequence.0 > 0
    }

    /// What this log has changed since its last write that the source has too.
    pub(crate) fn find_divergence(&self, source_ends: &[Stamp], limits: &Limits) -> Option<Divergence> {
        // An epoch has one head, so of two logs with writes of that epoch, one continues the other.
        let common = self.backlog.epoch_ends().into_iter().rev().find_map(|own| {
            let source = source_ends.iter().find(|source| source.epoch == own.epoch)?;
            Some(own.min(*source))
        })?;
        // A copy from the archive has no backlog, but the stamps tell which ranges have changed.
        let unlisted = self.ranges.iter().filter(|(_, log)| log.kept_after.sequence > common.sequence);
        let mut whole: BTreeSet<RangeId> = unlisted.map(|(range, _)| range).collect();
        let mut listed: BTreeMap<RangeId, [BTreeSet<&[u8]>; 2]> = BTreeMap::new();
        let mut bytes = 0;
        for (_, target, write) in self.backlog.entries_after(common.sequence) {
            for change in write.changes() {
                let Some(key) = change.key() else {
                    whole.insert(target.range);
                    continue;
                };
                let [keys, elements] = listed.entry(target.range).or_default();
                let names = if change.is_element() { elements } else { keys };
                if names.insert(key) {
                    bytes += key.len() + ENTRY_BYTES;
                }
                if bytes > max_patch_bytes(limits) {
                    return None;
                }
            }
        }
        let mut ranges: Vec<_> = whole.iter().map(|range| (*range, ChangedRecords::All)).collect();
        for (range, names) in listed.into_iter().filter(|(range, _)| !whole.contains(range)) {
            let [keys, elements] = names.map(|names| names.into_iter().map(Bytes::copy_from_slice).collect());
            ranges.push((range, ChangedRecords::Listed { keys, elements }));
        }
        Some(Divergence { applied: self.applied, common, ranges })
    }
}
