//! Changes a stream, and keeps the indexes in step with the pending entries.

use super::encoding::{entry_key, prefix};
use super::selection::Selection;
use super::{Consumer, Fields, Group, Meta, NodeLimits, Pending, References, Stream, StreamId};
use crate::commands::{CommandError, Editor, Txn};
use crate::keyspace::Kind;

/// Which of the oldest entries to remove.
#[derive(Clone, Copy, Debug)]
pub struct Trim {
    /// What is to remain.
    pub target: TrimTarget,
    /// If present, trimming stops short of the target at the end of such a node, unless the stream is emptied.
    pub whole_nodes: Option<NodeLimits>,
    /// No more entries than this are removed.
    pub limit: usize,
    /// What becomes of entries that a group has not acknowledged.
    pub references: References,
}

/// What remains after trimming.
#[derive(Clone, Copy, Debug)]
pub enum TrimTarget {
    /// This many of the newest entries.
    MaxLength(usize),
    /// The entries from this ID on.
    MinId(StreamId),
}

/// A stream that is being changed. Nothing is complete before [`Self::save`].
#[derive(Debug)]
pub struct StreamMut<'t, 'a>(pub(super) Editor<'t, 'a>);

impl<'t, 'a> StreamMut<'t, 'a> {
    /// Opens the stream at a key, or a new one.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn edit(txn: &'t mut Txn<'a>, key: &'t [u8]) -> Result<Self, CommandError> {
        txn.edit(key, Kind::Stream).map(Self)
    }

    /// Opens the stream at a key, if the key exists.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn existing(txn: &'t mut Txn<'a>, key: &'t [u8]) -> Result<Option<Self>, CommandError> {
        Ok(Some(Self::edit(txn, key)?).filter(Self::existed))
    }

    /// Begins an empty stream that replaces whatever the key holds.
    pub fn replace(txn: &'t mut Txn<'a>, key: &'t [u8]) -> Self {
        Self(txn.replace(key, Kind::Stream))
    }

    /// Whether the key held this stream before.
    pub fn existed(&self) -> bool {
        self.0.existed()
    }

    /// See [`Editor::notify`].
    pub fn notify(&mut self, event: &'static str) {
        self.0.notify(event);
    }

    /// See [`Editor::notify_if`].
    pub fn notify_if(&mut self, condition: bool, event: &'static str) {
        self.0.notify_if(condition, event);
    }

    /// The stream with the changes so far.
    pub fn view(&mut self) -> Stream<'_> {
        Stream::of(self.0.view())
    }

    /// Completes the changes. A new stream is created even if it is empty.
    pub fn save(mut self) {
        if !self.existed() && self.0.meta().is_empty() {
            self.set_meta(Meta::default());
        }
        self.0.save();
    }

    /// The metadata.
    pub fn meta(&self) -> Meta {
        Meta::decode(self.0.meta())
    }

    /// Sets the metadata. The last ID must not be less than that of any entry.
    pub fn set_meta(&mut self, meta: Meta) {
        self.0.set_meta(&meta.encode());
    }

    /// Adds an entry. Its ID must be greater than the last ID.
    pub fn append<'f>(&mut self, id: StreamId, fields: impl Iterator<Item = (&'f [u8], &'f [u8])>) {
        let meta = self.meta();
        self.put_entry(id, fields);
        self.set_meta(Meta { last_id: id, entries_added: meta.entries_added.wrapping_add(1), ..meta });
    }

    /// Adds an entry whose ID the stream does not have.
    pub(super) fn put_entry<'f>(&mut self, id: StreamId, fields: impl Iterator<Item = (&'f [u8], &'f [u8])>) {
        self.0.put_new(&entry_key(id), &Fields::encode(fields));
    }

    /// Deletes an entry, which stays pending wherever it is. Returns whether it existed.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let meta = self.meta();
        let existed = self.0.remove(&entry_key(id));
        if existed {
            self.unindex(id..=id);
        }
        if existed && id > meta.max_deleted_id {
            self.set_meta(Meta { max_deleted_id: id, ..meta });
        }
        existed
    }

    /// Removes the oldest entries. Returns how many.
    pub fn trim(&mut self, trim: Trim) -> usize {
        let count = match trim.references {
            References::Respect => self.trim_unreferenced(trim.target, trim.limit),
            References::Keep | References::Delete => self.trim_oldest(trim),
        };
        self.notify_if(count > 0, "xtrim");
        count
    }

    fn trim_oldest(&mut self, trim: Trim) -> usize {
        let stream = self.view();
        let ranks = stream.ranks(&prefix::entries());
        let kept = match trim.target {
            TrimTarget::MaxLength(length) => length,
            TrimTarget::MinId(id) => stream.entries(id..=StreamId::MAX).len(),
        };
        let mut count = ranks.len().saturating_sub(kept).min(trim.limit);
        if let Some(nodes) = trim.whole_nodes
            && (1..ranks.len()).contains(&count)
            && let Some(oldest) = stream.entry_at(ranks.start)
        {
            let removed = stream.meta().entries_added.saturating_sub(ranks.len() as u64);
            count = nodes.whole_nodes(count, removed, oldest.fields);
        }
        let mut start = ranks.start;
        if trim.references == References::Delete {
            self.remove_references_to(start..start + count);
            // The pending entries precede the entries, whose ranks have therefore changed.
            start = self.view().ranks(&prefix::entries()).start;
        } else if count > 0 && self.meta().indexed_to.is_some() {
            let ids = self.view().ids_at(start..start + count);
            if let Some(ids) = ids {
                self.unindex(ids);
            }
            start = self.view().ranks(&prefix::entries()).start;
        }
        self.0.remove_range(start..start + count);
        count
    }

    /// Creates a group or moves it.
    pub fn set_group(&mut self, name: &[u8], group: Group) {
        self.0.put(&prefix::groups().name(name), &group.encode());
    }

    /// Removes a group with its consumers and pending entries. Returns whether it existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        for prefix in [prefix::owner_index, prefix::pending, prefix::consumers, prefix::time_index, prefix::released] {
            self.remove_prefix(&prefix(name));
        }
        self.0.remove(&prefix::groups().name(name))
    }

    /// Creates or updates a consumer of a group that exists.
    pub fn set_consumer(&mut self, group: &[u8], name: &[u8], consumer: Consumer) {
        self.0.put(&prefix::consumers(group).name(name), &consumer.encode());
    }

    /// Records that a consumer tried to read or claim, and whether it got a pending entry. Creates it if necessary.
    pub fn touch_consumer(&mut self, group: &[u8], name: &[u8], is_active: bool) {
        let seen_ms = self.0.wall_ms();
        let old = self.view().consumer(group, name);
        self.notify_if(old.is_none(), "xgroup-createconsumer");
        let active_ms = if is_active { Some(seen_ms) } else { old.and_then(|old| old.active_ms) };
        self.set_consumer(group, name, Consumer { seen_ms, active_ms });
    }

    /// Removes a consumer with its pending entries. Returns how many it had.
    pub fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> usize {
        let ids: Vec<StreamId> = self.view().owned_ids(group, name, StreamId::ALL).collect();
        self.remove_selected(|_, selection| {
            selection.add_all(&prefix::owned(group, name));
            selection.add_pending(group, &ids);
        });
        let existed = self.0.remove(&prefix::consumers(group).name(name));
        self.notify_if(existed, "xgroup-delconsumer");
        ids.len()
    }

    /// Creates or updates a pending entry, and takes it from its previous owner. The caller creates the consumer.
    pub fn set_pending(&mut self, group: &[u8], pending: Pending<'_>) {
        let (id, index) = (pending.id, pending.owner_key(group));
        let old_index = self.view().pending_entry(group, id).map(|old| old.owner_key(group));
        if old_index.as_deref() != Some(&index) {
            if let Some(old_index) = old_index {
                self.0.remove(&old_index);
            }
            self.0.put(&index, b"");
        }
        if self.meta().is_indexed(id) {
            self.remove_from_time_index(group, id);
            if let Some(subkey) = pending.time_key(group) {
                self.0.put(&subkey, b"");
            }
        }
        self.0.put(&prefix::pending(group).key_id(id), &pending.encode());
    }

    /// Removes a pending entry. Returns whether it existed.
    pub fn remove_pending(&mut self, group: &[u8], id: StreamId) -> bool {
        let Some(pending) = self.view().pending_entry(group, id) else { return false };
        let index = pending.owner_key(group);
        self.0.remove(&index);
        self.remove_from_time_index(group, id);
        self.0.remove(&prefix::pending(group).key_id(id))
    }

    fn remove_from_time_index(&mut self, group: &[u8], id: StreamId) {
        if !self.meta().is_indexed(id) {
            return;
        }
        let subkey = self.view().pending_entry(group, id).and_then(|pending| pending.time_key(group));
        if let Some(subkey) = subkey {
            self.0.remove(&subkey);
        }
    }

    /// Removes the elements that `select` adds to a selection.
    pub(super) fn remove_selected(&mut self, select: impl FnOnce(Stream<'_>, &mut Selection<'_>)) {
        let stream = self.view();
        let mut selection = Selection::new(stream);
        select(stream, &mut selection);
        let runs = selection.into_runs();
        self.0.remove_runs(runs);
    }

    pub(super) fn remove_prefix(&mut self, prefix: &[u8]) {
        let ranks = self.view().ranks(prefix);
        self.0.remove_range(ranks);
    }
}
