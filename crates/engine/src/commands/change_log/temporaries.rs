//! Forgets the writes to a key that a transaction deletes again, as in `ZUNIONSTORE`, `ZRANGE`, `DEL`.
//!
//! Only the deletion is left to replicate and to archive. It still aborts the key's watchers and
//! invalidates its readers, and all notifications stay.

use keyval_messages::chain::ChangeRef;

use super::{Action, ChangeLog, Savepoint, Staged};
use crate::commands::Keyspaces;
use crate::keyspace::collection::CollectionId;

impl ChangeLog {
    /// Call it after each command of an `EXEC`, which began at `start`. `streak` is where the latest
    /// commands that wrote one and the same key began. Savepoints after it may become invalid.
    #[inline]
    pub(in crate::commands) fn forget_temporary(
        &mut self,
        streak: &mut Savepoint,
        start: Savepoint,
        keyspaces: &mut impl Keyspaces,
    ) {
        let Some(last) = self.staged[start.changes..].last() else { return };
        let previous = self.staged[streak.changes..start.changes].last();
        if !previous.is_some_and(|previous| self.is_same_key(previous, last)) {
            *streak = start;
        } else if matches!(last.action, Action::Delete) && !self.keep_only_deletion(*streak, keyspaces) {
            *streak = self.savepoint(keyspaces);
        }
    }

    fn is_same_key(&self, one: &Staged, other: &Staged) -> bool {
        one.range == other.range && self.bytes[one.key.clone()] == self.bytes[other.key.clone()]
    }

    /// Undoes the changes between `since` and the last one, which deletes a key. Returns false if one
    /// of them has an effect that outlasts the deletion.
    #[inline(never)]
    fn keep_only_deletion(&mut self, since: Savepoint, keyspaces: &mut impl Keyspaces) -> bool {
        let now = self.savepoint(keyspaces);
        let Some((deletion, earlier)) = self.staged[since.changes..].split_last() else { return false };
        let range = deletion.range;
        let keyspace = keyspaces.keyspace(range);
        let is_overruled = |staged: &Staged| match self.change(staged) {
            ChangeRef::Clear => false,
            ChangeRef::PutElement(key, ..) | ChangeRef::DeleteElement(key) => {
                staged.range == range && CollectionId::split(key).is_some_and(|(id, _)| keyspace.is_keyless(id))
            }
            _ => self.is_same_key(staged, deletion),
        };
        if !earlier.iter().all(is_overruled) {
            return false;
        }
        let key = self.bytes[deletion.key.clone()].to_vec();
        let hint = deletion.hint;
        self.roll_back_to(Savepoint { changes: since.changes, bytes: since.bytes, ..now }, keyspaces);
        let key = self.store(&key);
        self.staged.push(Staged { key, hint, action: Action::Delete, range });
        true
    }
}
