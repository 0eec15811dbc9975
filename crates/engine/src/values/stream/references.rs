//! What deleting or trimming an entry means for the groups that have not acknowledged it.

use std::ops::{Range, RangeInclusive};

use super::{Stream, StreamId, StreamMut, TrimTarget};

/// How a deletion treats the groups' references to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum References {
    /// `KEEPREF`: the entry stays pending.
    Keep,
    /// `DELREF`: the entry is no longer pending in any group.
    Delete,
    /// `ACKED`: only an entry that every group has read and acknowledged is deleted.
    Respect,
}

impl Stream<'_> {
    /// Whether a group has yet to read or to acknowledge this ID.
    pub fn is_referenced(self, id: StreamId) -> bool {
        self.groups().any(|(name, group)| group.last_id < id || self.pending_entry(name, id).is_some())
    }

    /// The IDs from the first to the last entry with these ranks.
    pub(super) fn ids_at(self, ranks: Range<usize>) -> Option<RangeInclusive<StreamId>> {
        let id_at = |rank: usize| self.entry_at(rank).map(|entry| entry.id);
        Some(ranks.clone().next().and_then(id_at)?..=ranks.clone().next_back().and_then(id_at)?)
    }

    /// The oldest entries up to `last` that no group refers to. It visits those in between too.
    fn unreferenced(self, last: StreamId, count: usize) -> Vec<StreamId> {
        let ids = StreamId::MIN..=self.groups().map(|(_, group)| group.last_id).fold(last, StreamId::min);
        let pending_ids = |name| self.pending(name, ids.clone()).map(|pending| pending.id).peekable();
        let mut lists: Vec<_> = self.groups().map(|(name, _)| pending_ids(name)).collect();
        let mut is_pending = |id: StreamId| {
            lists.iter_mut().any(|list| {
                while list.next_if(|earlier| *earlier < id).is_some() {}
                list.peek() == Some(&id)
            })
        };
        self.entries(ids.clone()).map(|entry| entry.id).filter(|&id| !is_pending(id)).take(count).collect()
    }
}

impl StreamMut<'_, '_> {
    /// Removes an ID from the pending entries of every group.
    pub fn remove_references(&mut self, id: StreamId) {
        self.remove_pending_where(id..=id, |_, _| true);
    }

    /// Removes the entries with these ranks from the pending entries of every group.
    pub(super) fn remove_references_to(&mut self, ranks: Range<usize>) {
        let ids = self.view().ids_at(ranks);
        if let Some(ids) = ids {
            self.remove_pending_where(ids, |stream, id| stream.entry(id).is_some());
        }
    }

    /// Trims up to `limit` entries that no group refers to, and skips the others. Returns how many.
    pub(super) fn trim_unreferenced(&mut self, target: TrimTarget, limit: usize) -> usize {
        let stream = self.view();
        let ids = match target {
            TrimTarget::MaxLength(length) => {
                stream.unreferenced(StreamId::MAX, stream.length().saturating_sub(length).min(limit))
            }
            TrimTarget::MinId(id) => id.previous().map(|last| stream.unreferenced(last, limit)).unwrap_or_default(),
        };
        self.remove_selected(|_, selection| selection.add_entries(&ids));
        ids.len()
    }

    fn remove_pending_where(
        &mut self,
        ids: RangeInclusive<StreamId>,
        is_removed: impl Fn(Stream<'_>, StreamId) -> bool,
    ) {
        self.remove_selected(|stream, selection| {
            for (group, _) in stream.groups() {
                let pending = stream.pending(group, ids.clone()).map(|pending| pending.id);
                let removed: Vec<StreamId> = pending.filter(|&id| is_removed(stream, id)).collect();
                selection.add_pending(group, &removed);
                selection.add_owners(group, &removed);
            }
        });
    }
}
