//! The moving keys that are known to be absent at their sources, so that their destination may serve them without a record (guard K2 in
//! docs/internals/protocol.md).
//!
//! An entry holds for one version of the table and one tenure of the head. Losing one costs the next command on its key a transaction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::chain::ChangeRef;
use keyval_types::RangeId;

use super::GroupView;

/// The limit on the memory of one store's cleared keys, which is about 60,000 short ones.
const MAX_BYTES: usize = 8 << 20;

/// The approximate memory of an entry, besides its key.
const ENTRY_BYTES: usize = 112;

/// The cleared keys of one range. A long script shares them with its thread.
pub(crate) type ClearedKeys = Arc<BTreeSet<Bytes>>;

/// The cleared keys of the ranges that a store heads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cleared {
    by_range: BTreeMap<RangeId, ClearedKeys>,
    /// All entries, oldest first.
    order: VecDeque<(RangeId, Bytes)>,
    bytes: usize,
}

impl Cleared {
    /// Clears the arriving keys that a range's changes delete.
    pub fn note_deleted<'a>(
        &mut self,
        range: RangeId,
        changes: impl Iterator<Item = ChangeRef<'a>>,
        groups: &GroupView,
    ) {
        for change in changes {
            if let ChangeRef::Delete(key) = change
                && groups.is_arriving(key, range)
            {
                self.insert(range, key);
            }
        }
    }

    #[inline]
    pub fn of(&self, range: RangeId) -> Option<&ClearedKeys> {
        self.by_range.get(&range)
    }

    /// Adds a key, and drops the oldest ones beyond the limit. The new one stays, however long it is.
    pub fn insert(&mut self, range: RangeId, key: &[u8]) {
        let keys = self.by_range.entry(range).or_default();
        if keys.contains(key) {
            return;
        }
        let key = Bytes::copy_from_slice(key);
        Arc::make_mut(keys).insert(key.clone());
        self.bytes += ENTRY_BYTES + key.len();
        while self.bytes > MAX_BYTES
            && let Some((range, oldest)) = self.order.pop_front()
        {
            self.bytes -= ENTRY_BYTES + oldest.len();
            Arc::make_mut(self.by_range.entry(range).or_default()).remove(&oldest);
        }
        self.order.push_back((range, key));
    }

    /// Drops the keys of a range.
    pub fn forget(&mut self, range: RangeId) {
        if let Some(keys) = self.by_range.remove(&range) {
            self.bytes -= keys.iter().map(|key| ENTRY_BYTES + key.len()).sum::<usize>();
            self.order.retain(|(owner, _)| *owner != range);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_keys_are_dropped_beyond_the_limit() {
        let (mut cleared, large) = (Cleared::default(), vec![0; MAX_BYTES]);
        let count = |cleared: &Cleared, range| cleared.of(RangeId(range)).map_or(0, |keys| keys.len());
        [b"a", b"b", b"a"].into_iter().for_each(|key| cleared.insert(RangeId(1), key));
        assert_eq!(count(&cleared, 1), 2);
        cleared.insert(RangeId(2), &large);
        assert_eq!((count(&cleared, 1), count(&cleared, 2)), (0, 1));
        cleared.forget(RangeId(2));
        assert_eq!((cleared.bytes, cleared.order.len()), (0, 0));
    }
}
