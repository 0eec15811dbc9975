//! The large collections that a transaction has cloned in place of putting their elements.
//!
//! A clone is in its keyspace at once. The commit makes each a write of its own, ahead of the other
//! changes, one of which gives it a key. So no earlier change may affect which id a clone gets.
//! If one may have changed the original, replicas cannot repeat the clone, and get its records.

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef};
use keyval_types::RangeId;

use super::ChangeLog;
use crate::commands::Keyspaces;
use crate::keyspace::CloneLimits;
use crate::keyspace::collection::Stored;

/// A clone that a transaction has made.
#[derive(Clone, Debug)]
pub struct Cloned {
    /// The range that has the clone.
    pub range: RangeId,
    /// The encoded changes that put its records.
    pub records: Vec<u8>,
    /// The key of the original, and that of the clone.
    pub keys: [Bytes; 2],
    /// [`CloneSource::digest`](crate::keyspace::CloneSource::digest). None if the original may have changed in this transaction.
    pub digest: Option<u64>,
    bytes: usize,
    /// The number of the transaction's changes before it.
    earlier_changes: usize,
    undo: Change,
}

impl ChangeLog {
    /// The clones, in order.
    #[inline]
    pub fn clones(&self) -> &[Cloned] {
        &self.clones
    }

    /// Gives the key `to` of the present range a clone of the large collection of a key in `source`.
    /// Returns false, without any effect, if it cannot. All changes so far must be applied.
    pub(in crate::commands) fn put_clone(
        &mut self,
        keyspaces: &mut impl Keyspaces,
        (source, from): (RangeId, &[u8]),
        to: &[u8],
        limits: CloneLimits,
    ) -> bool {
        let origin = keyspaces.keyspace(source);
        let target = keyspaces.keyspace(self.range);
        let used_bytes = self.clones.iter().map(|clone| clone.bytes).sum();
        let Some(original) = origin.clone_source(from, target).filter(|it| it.is_within(limits, used_bytes)) else {
            return false;
        };
        let earlier_in =
            |range: RangeId| self.staged.iter().filter(move |it| it.range == range).map(|it| self.change(it));
        let changes_elements = |change: ChangeRef<'_>| change.is_element() || change.key().is_none();
        if earlier_in(self.range).any(changes_elements) {
            return false;
        }
        let replaces_key =
            |change: ChangeRef<'_>| change.key() == Some(from) && !matches!(change, ChangeRef::Expire(..));
        let is_repeatable = !earlier_in(source).any(|change| changes_elements(change) || replaces_key(change));
        self.clones.push(Cloned {
            range: self.range,
            records: original.encode(),
            keys: [from, to].map(Bytes::copy_from_slice),
            digest: is_repeatable.then(|| original.digest()),
            bytes: original.bytes(),
            earlier_changes: self.staged.len(),
            undo: original.undo(),
        });
        let entry = origin.peek(from).expect("the key has a collection");
        let meta = origin.collection(entry).expect("the key has a collection").meta();
        self.put_collection(target.hint(to), to, Stored::Header { id: original.id(), meta }, entry.expires_ms);
        let clone = keyval_meter::uninterrupted(|| original.to_clone());
        keyval_meter::uninterrupted(|| keyspaces.keyspace_mut(self.range).insert_clone(clone));
        true
    }

    /// Removes the clones that followed the first `kept` changes. The later changes must be undone.
    pub(super) fn undo_clones_after(&mut self, kept: usize, keyspaces: &mut impl Keyspaces) {
        while let Some(clone) = self.clones.pop_if(|clone| clone.earlier_changes >= kept) {
            keyspaces.keyspace_mut(clone.range).apply(&clone.undo);
        }
    }
}
