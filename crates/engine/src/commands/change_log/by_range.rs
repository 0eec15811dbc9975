//! Divides the changes of a transaction by range, for its commit.

use bytes::Bytes;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::{LARGE_CHANGE_BYTES, put_change};
use keyval_messages::writes::WriteRef;
use keyval_types::RangeId;

use super::ChangeLog;
use crate::keyspace::Keyspace;

/// The changes of a transaction in one range, in their order.
#[derive(Clone, Copy, Debug)]
pub struct RangeChanges<'a> {
    log: &'a ChangeLog,
    /// The range, and the index of each change in the log. Not empty.
    indexes: &'a [(RangeId, usize)],
}

impl ChangeLog {
    /// Prepares [`ChangeLog::by_range`].
    #[inline]
    pub fn sort_by_range(&mut self) {
        self.sorted.clear();
        self.sorted.extend(self.staged.iter().enumerate().map(|(index, staged)| (staged.range, index)));
        self.sorted.sort_unstable();
    }

    /// The changes of each range that has some, in ascending order of the ranges.
    #[inline]
    pub fn by_range(&self) -> impl Iterator<Item = RangeChanges<'_>> {
        debug_assert_eq!(self.sorted.len(), self.staged.len(), "the changes are not sorted");
        self.sorted.chunk_by(|one, next| one.0 == next.0).map(|indexes| RangeChanges { log: self, indexes })
    }
}

impl<'a> RangeChanges<'a> {
    /// The range.
    #[inline]
    pub fn range(self) -> RangeId {
        self.indexes[0].0
    }

    /// The changes.
    #[inline]
    pub fn changes(self) -> impl ExactSizeIterator<Item = ChangeRef<'a>> + Clone {
        self.indexes.iter().map(move |(_, index)| self.log.change(&self.log.staged[*index]))
    }

    /// The earliest expiry that the changes set, in Unix milliseconds.
    #[inline]
    pub fn earliest_expiry(self) -> Option<u64> {
        self.indexes.iter().filter_map(|(_, index)| self.log.expiry(&self.log.staged[*index])).min()
    }

    /// The arguments of a command that has made all these changes, and should be replicated in their place.
    #[inline]
    pub fn shorter_command(self) -> Option<&'a [Bytes]> {
        let command = self.log.replayable.iter().find(|command| command.range == self.range())?;
        (command.changes == self.indexes.len()).then_some(&command.arguments)
    }

    /// The changes as one borrowed write, which may use `buffer`. None for several changes of
    /// which one is large.
    #[inline]
    pub fn as_write(self, buffer: &'a mut Vec<u8>) -> Option<WriteRef<'a>> {
        if self.indexes.len() == 1 {
            return self.changes().next().map(WriteRef::One);
        }
        if self.changes().any(|change| change.data_bytes() >= LARGE_CHANGE_BYTES) {
            return None;
        }
        buffer.clear();
        self.changes().for_each(|change| put_change(buffer, change));
        Some(WriteRef::Packed(buffer))
    }

    /// Like [`ChangeLog::apply`], for the keyspace of this range.
    #[inline]
    pub fn apply(self, keyspace: &mut Keyspace, mut discard: impl FnMut(Keyspace)) {
        let may_build = self.indexes.len() >= Keyspace::MIN_BUILT_ELEMENTS && self.indexes[0].1 >= self.log.undo.len();
        let built = if may_build { keyspace.build_collection(self.changes()) } else { 0 };
        for (_, index) in self.indexes[built..].iter().filter(|(_, index)| *index >= self.log.undo.len()) {
            self.log.apply_staged(&self.log.staged[*index], keyspace, &mut discard);
        }
    }
}
