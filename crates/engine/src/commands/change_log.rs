//! The changes of one transaction, from the first write until commit or rollback.
//!
//! A change is first only *staged*. It is applied early, with an undo record, if the transaction reads after writing. Most commands
//! read first and write last, so they never pay for undo records. The log is reused between transactions and then allocates nothing.

mod by_range;
mod clones;
mod temporaries;

use std::ops::Range;

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef, DataRef, MAX_COPIED_BYTES, RecordKind};
use keyval_messages::changes::LARGE_CHANGE_BYTES;
use keyval_meter as meter;
use keyval_types::RangeId;

pub use self::by_range::RangeChanges;
pub use self::clones::Cloned;
use super::Keyspaces;
use super::outbox::{Mark, Outbox};
use super::tally::Tally;
use crate::keyspace::collection::{CollectionId, Stored, expiring};
use crate::keyspace::compression::SavedValue;
use crate::keyspace::{Collection, Element, Entry, Hint, Keyspace, Ledger, earliest};

/// Buffers that grew beyond these sizes are freed instead of reused.
const MAX_REUSED_BYTES: usize = 64 << 10;
const MAX_REUSED_CHANGES: usize = 256;

/// The memory meter is asked once for this many changes.
const CHANGES_PER_CHECK: usize = 16;

/// Replaying a command costs a replica more than applying changes that are longer by less than this.
const MIN_SAVED_BYTES: usize = 256;

/// The changes of one transaction, in order.
#[derive(Clone, Debug)]
pub struct ChangeLog {
    staged: Vec<Staged>,
    /// The keys and small values of the staged changes and of the undo records.
    bytes: Vec<u8>,
    /// One record for each change that is already applied. These are the first of `staged`.
    undo: Vec<Undo>,
    /// The range to which the next change belongs.
    pub(super) range: RangeId,
    /// The range and index of each change, after [`ChangeLog::sort_by_range`].
    sorted: Vec<(RangeId, usize)>,
    replayable: Vec<Replayable>,
    clones: Vec<Cloned>,
    /// How many expired keys the transaction found and deleted.
    pub(super) expired: u64,
    /// The same for the fields of hashes.
    pub(super) expired_fields: u64,
    /// Whether the transaction only moves keys to other ranges, unchanged.
    pub(super) moves_keys: bool,
    /// The buffer in which a packed collection is edited.
    pub(super) scratch: Vec<u8>,
    /// The messages of the transaction. A caller that commits takes them first.
    pub outbox: Outbox,
    /// The statistics of this transaction and earlier ones. Neither a commit nor a rollback changes them.
    pub tally: Tally,
}

/// A state of a [`ChangeLog`] that the transaction can return to.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    changes: usize,
    bytes: usize,
    expired: u64,
    expired_fields: u64,
    outbox: Mark,
}

#[derive(Clone, Debug)]
struct Staged {
    key: Range<usize>,
    hint: Hint,
    action: Action,
    range: RangeId,
}

/// A command that is much shorter than its changes, and makes the same on every replica of its range.
#[derive(Clone, Debug)]
struct Replayable {
    range: RangeId,
    /// The number of its changes.
    changes: usize,
    arguments: Vec<Bytes>,
}

#[derive(Clone, Debug)]
enum Action {
    Put(RecordKind, Range<usize>, Option<u64>),
    /// The keyspace, the backlog and the archive share a large value.
    PutShared(RecordKind, Bytes, Option<u64>),
    Delete,
    DeleteElement,
    Expire(Option<u64>),
    Clear,
}

#[derive(Clone, Debug)]
enum Undo {
    /// The action that restores the key or the element of the change.
    Record(Action),
    /// The key's value, if that was compressed.
    Compressed(Box<SavedValue>),
    /// The keyspace before it was cleared.
    Keyspace(Box<Keyspace>),
}

impl Default for ChangeLog {
    fn default() -> Self {
        Self {
            staged: Vec::new(),
            bytes: Vec::new(),
            undo: Vec::new(),
            range: RangeId(0),
            sorted: Vec::new(),
            replayable: Vec::new(),
            clones: Vec::new(),
            expired: 0,
            expired_fields: 0,
            moves_keys: false,
            scratch: Vec::new(),
            outbox: Outbox::default(),
            tally: Tally::default(),
        }
    }
}

impl ChangeLog {
    /// An empty log for a transaction that runs on another thread, and begins in this range.
    pub fn fork(&self, range: RangeId) -> Self {
        Self { tally: self.tally.fork(), range, ..Self::default() }
    }

    /// Takes the changes of a [fork](Self::fork) in place of its own, and adds the fork's tally.
    pub fn join(&mut self, mut fork: Self) {
        self.tally.join(std::mem::take(&mut fork.tally));
        *self = Self { tally: std::mem::take(&mut self.tally), ..fork };
    }

    /// Whether the transaction changed nothing.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.staged.is_empty()
    }

    /// The number of changes.
    #[inline]
    pub fn len(&self) -> usize {
        self.staged.len()
    }

    /// The changes, in order.
    #[inline]
    pub fn changes(&self) -> impl Iterator<Item = ChangeRef<'_>> + Clone {
        self.staged.iter().map(|staged| self.change(staged))
    }

    /// The changes, owned.
    pub fn to_changes(&self) -> Vec<Change> {
        self.changes().map(ChangeRef::to_change).collect()
    }

    /// How many expired keys the transaction found and deleted.
    pub fn expired(&self) -> u64 {
        self.expired
    }

    /// How many expired fields of hashes the transaction found and deleted.
    pub fn expired_fields(&self) -> u64 {
        self.expired_fields
    }

    /// Whether the transaction only moves keys to other ranges, unchanged.
    #[inline]
    pub fn moves_keys(&self) -> bool {
        self.moves_keys
    }

    /// The first half of a commit: applies the changes that are only staged. `discard` takes a keyspace that was cleared, so that the
    /// caller can free it incrementally.
    #[inline]
    pub fn apply(&self, keyspace: &mut Keyspace, mut discard: impl FnMut(Keyspace)) {
        for staged in &self.staged[self.undo.len()..] {
            self.apply_staged(staged, keyspace, &mut discard);
        }
    }

    #[inline(always)]
    fn apply_staged(&self, staged: &Staged, keyspace: &mut Keyspace, discard: &mut impl FnMut(Keyspace)) {
        match self.change(staged) {
            ChangeRef::Clear => discard(keyspace.take()),
            change => apply_at(keyspace, staged.hint, change),
        }
    }

    /// The second half of a commit: empties the log. `discard` is as for [`ChangeLog::apply`], and also gets the range.
    #[inline]
    pub fn finish(&mut self, mut discard: impl FnMut((RangeId, Keyspace))) {
        while let Some(undo) = self.undo.pop() {
            if let Undo::Keyspace(cleared) = undo {
                discard((self.staged[self.undo.len()].range, *cleared));
            }
        }
        self.reset();
    }

    /// Both halves of a commit, for a keyspace that is not replicated.
    pub(super) fn commit_to(&mut self, keyspace: &mut Keyspace) {
        self.apply(keyspace, drop);
        self.finish(drop);
    }

    /// Restores the keyspace to what it held before the transaction, and empties the log.
    pub fn roll_back(&mut self, keyspaces: &mut impl Keyspaces) {
        self.undo_after(0, keyspaces);
        self.reset();
    }

    /// Marks the present state. The changes so far are applied, so that no later change replaces one of them.
    #[inline]
    pub(super) fn savepoint(&mut self, keyspaces: &mut impl Keyspaces) -> Savepoint {
        self.apply_early(keyspaces);
        Savepoint {
            changes: self.staged.len(),
            bytes: self.bytes.len(),
            expired: self.expired,
            expired_fields: self.expired_fields,
            outbox: self.outbox.mark(),
        }
    }

    /// The changes since a savepoint, in order.
    #[inline]
    pub(super) fn changes_since(&self, savepoint: Savepoint) -> impl ExactSizeIterator<Item = ChangeRef<'_>> {
        self.staged[savepoint.changes..].iter().map(|staged| self.change(staged))
    }

    pub(super) fn bytes_since(&self, savepoint: Savepoint) -> usize {
        /// What a change takes besides its key and value, in memory or on the wire.
        const OVERHEAD: usize = 64;
        let changes = self.staged[savepoint.changes..].iter().map(|staged| OVERHEAD + self.change(staged).data_bytes());
        changes.sum::<usize>() + self.outbox.bytes_since(savepoint.outbox)
    }

    /// Offers a command for replication in place of the changes from index `first` on, which it has
    /// made. They must follow from its arguments, the time and the keyspace of the present range.
    pub(super) fn offer_command(&mut self, first: usize, arguments: &[&[u8]]) {
        let staged = self.staged.get(first..).unwrap_or_default();
        let change_bytes: usize = staged.iter().map(|staged| self.change(staged).data_bytes()).sum();
        let command_bytes: usize = arguments.iter().map(|argument| argument.len()).sum();
        if change_bytes >= command_bytes + MIN_SAVED_BYTES {
            let arguments = arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
            let command = Replayable { range: self.range, changes: staged.len(), arguments };
            self.replayable.retain(|earlier| earlier.range != command.range);
            self.replayable.push(command);
        }
    }

    /// The earliest expiry that a change sets, of its key or of a field.
    #[inline]
    fn expiry(&self, staged: &Staged) -> Option<u64> {
        match &staged.action {
            Action::Put(RecordKind::Collection, data, expiry) => {
                earliest(*expiry, expiring::first_expiry(&self.bytes[data.clone()]))
            }
            Action::PutShared(RecordKind::Collection, data, expiry) => earliest(*expiry, expiring::first_expiry(data)),
            Action::Put(.., expiry) | Action::PutShared(.., expiry) | Action::Expire(expiry) => *expiry,
            Action::Delete | Action::DeleteElement | Action::Clear => None,
        }
    }

    /// Restores the keyspace and the log to a savepoint.
    pub(super) fn roll_back_to(&mut self, savepoint: Savepoint, keyspaces: &mut impl Keyspaces) {
        self.undo_after(savepoint.changes, keyspaces);
        self.staged.truncate(savepoint.changes);
        self.replayable.clear();
        self.bytes.truncate(savepoint.bytes);
        if savepoint.changes == 0 {
            self.staged.shrink_to(MAX_REUSED_CHANGES);
            self.bytes.shrink_to(MAX_REUSED_BYTES);
        }
        self.expired = savepoint.expired;
        self.expired_fields = savepoint.expired_fields;
        self.outbox.roll_back_to(savepoint.outbox);
    }

    /// Undoes the applied changes except for the first `kept`.
    fn undo_after(&mut self, kept: usize, keyspaces: &mut impl Keyspaces) {
        meter::uninterrupted(|| self.undo_each_after(kept, keyspaces));
    }

    fn undo_each_after(&mut self, kept: usize, keyspaces: &mut impl Keyspaces) {
        while self.undo.len() > kept
            && let Some(undo) = self.undo.pop()
        {
            let keyspace = keyspaces.keyspace_mut(self.staged[self.undo.len()].range);
            match undo {
                Undo::Record(action) => {
                    keyspace.apply(self.change(&Staged { action, ..self.staged[self.undo.len()].clone() }))
                }
                Undo::Compressed(value) => {
                    let staged = &self.staged[self.undo.len()];
                    value.restore(keyspace, staged.hint, self.change(staged).key().expect("the change is to a key"));
                }
                Undo::Keyspace(cleared) => *keyspace = *cleared,
            }
        }
        self.undo_clones_after(kept, keyspaces);
    }

    #[inline]
    fn reset(&mut self) {
        if self.bytes.capacity() > MAX_REUSED_BYTES || self.staged.capacity() > MAX_REUSED_CHANGES {
            *self = Self { tally: std::mem::take(&mut self.tally), range: self.range, ..Self::default() };
        }
        self.staged.clear();
        self.replayable.clear();
        self.clones.clear();
        self.bytes.clear();
        self.outbox.clear();
        self.expired = 0;
        self.expired_fields = 0;
        self.moves_keys = false;
    }

    /// Makes the keyspace reflect every change so far, because the transaction is about to read it.
    #[inline(always)]
    pub(super) fn apply_early(&mut self, keyspaces: &mut impl Keyspaces) {
        if self.undo.len() < self.staged.len() {
            self.apply_with_undo(keyspaces);
        }
    }

    #[inline(never)]
    fn apply_with_undo(&mut self, keyspaces: &mut impl Keyspaces) {
        while self.undo.len() < self.staged.len() {
            if is_cut_off(self.undo.len()) {
                return self.staged.truncate(self.undo.len());
            }
            let keyspace = keyspaces.keyspace_mut(self.staged[self.undo.len()].range);
            let undo = meter::uninterrupted(|| {
                let undo = self.next_undo(keyspace)?;
                let staged = &self.staged[self.undo.len()];
                apply_at(keyspace, staged.hint, self.change(staged));
                Some(undo)
            });
            self.undo.push(undo.unwrap_or_else(|| Undo::Keyspace(Box::new(keyspace.take()))));
        }
    }

    /// What undoes the first change that is not applied yet. None if that change clears the keyspace.
    fn next_undo(&mut self, keyspace: &Keyspace) -> Option<Undo> {
        let staged = &self.staged[self.undo.len()];
        let change = self.change(staged);
        let key = change.key()?;
        if change.is_element() {
            return Some(Undo::Record(match keyspace.element(key) {
                Some(old) => self.put_action(RecordKind::Element, old.value, old.expires_ms),
                None => Action::DeleteElement,
            }));
        }
        let old = keyspace.peek_at(staged.hint, key);
        if let Some(saved) = old.and_then(SavedValue::of) {
            return Some(Undo::Compressed(saved));
        }
        Some(Undo::Record(match old.map(|entry| entry.as_change()) {
            Some(ChangeRef::Put(_, data, expiry)) => self.put_action(RecordKind::String, data, expiry),
            Some(ChangeRef::PutCollection(_, data, expiry)) => self.put_action(RecordKind::Collection, data, expiry),
            _ => Action::Delete,
        }))
    }

    #[inline(always)]
    fn put_action(&mut self, kind: RecordKind, data: DataRef<'_>, expiry: Option<u64>) -> Action {
        match data {
            DataRef::Alone(data) if data.len() > MAX_COPIED_BYTES => Action::PutShared(kind, data.clone(), expiry),
            DataRef::Among(data) if data.len() >= LARGE_CHANGE_BYTES => {
                Action::PutShared(kind, Bytes::copy_from_slice(data), expiry)
            }
            data => Action::Put(kind, self.store(data.slice()), expiry),
        }
    }

    /// Stages a plain string, or the stored form of a collection.
    #[inline]
    pub(super) fn put(&mut self, kind: RecordKind, hint: Hint, key: &[u8], data: DataRef<'_>, expiry: Option<u64>) {
        // A put replaces the deletion of the expired key that the same command has just found.
        if self.undo.len() < self.staged.len() && self.ends_with_deletion(key) {
            self.staged.pop();
        }
        let action = self.put_action(kind, data, expiry);
        self.stage(hint, key, action);
    }

    #[inline]
    pub(super) fn put_collection(&mut self, hint: Hint, key: &[u8], stored: Stored<'_>, expiry: Option<u64>) {
        let start = self.bytes.len();
        stored.encode(&mut self.bytes);
        self.stage(hint, key, Action::Put(RecordKind::Collection, start..self.bytes.len(), expiry));
    }

    #[inline]
    pub(super) fn put_element(&mut self, id: CollectionId, element: Element<'_>) {
        let action = self.put_action(RecordKind::Element, element.value, element.expires_ms);
        self.stage_element(id, element.subkey, action);
    }

    /// Gives a key of `target` the value and expiry of an entry. `elements` are those of a large collection, if they must be copied too.
    pub(super) fn put_copy(
        &mut self,
        target: &Keyspace,
        key: &[u8],
        entry: Entry<'_>,
        elements: Option<Collection<'_>>,
    ) {
        let Some(large) = elements else {
            let kind = if entry.is_collection() { RecordKind::Collection } else { RecordKind::String };
            return self.put(kind, target.hint(key), key, DataRef::Alone(&entry.to_data()), entry.expires_ms);
        };
        let id = target.unused_id(large.kind());
        large.iter().keyed().for_each(|keyed| self.put_element(id, keyed.element()));
        self.put_collection(target.hint(key), key, Stored::Header { id, meta: large.meta() }, entry.expires_ms);
    }

    /// Stages a receipt, which replaces one of the same name. See [`Keyspace::receipt`].
    pub fn put_receipt(&mut self, name: &[u8], value: &[u8]) {
        let receipt = Element { subkey: name, value: DataRef::Among(value), expires_ms: None };
        self.put_element(CollectionId::RECEIPTS, receipt);
    }

    /// Stages a record of the ledger, which replaces one of the same name.
    pub fn put_ledger(&mut self, table: Ledger, name: &[u8], value: &[u8]) {
        self.put_element(table.id(), Element { subkey: name, value: DataRef::Among(value), expires_ms: None });
    }

    /// Stages the deletion of a record of the ledger, which need not exist.
    pub fn delete_ledger(&mut self, table: Ledger, name: &[u8]) {
        self.delete_element(table.id(), name);
    }

    /// Has the following changes belong to this range.
    #[inline]
    pub fn enter_range(&mut self, range: RangeId) {
        self.range = range;
    }

    /// Stages any change.
    pub(super) fn push(&mut self, change: ChangeRef<'_>, keyspaces: &mut impl Keyspaces) {
        let action = match change {
            ChangeRef::Put(_, data, expiry) => self.put_action(RecordKind::String, data, expiry),
            ChangeRef::PutCollection(_, data, expiry) => self.put_action(RecordKind::Collection, data, expiry),
            ChangeRef::PutElement(_, data, expiry) => self.put_action(RecordKind::Element, data, expiry),
            ChangeRef::Delete(_) => Action::Delete,
            ChangeRef::DeleteElement(_) => Action::DeleteElement,
            ChangeRef::Expire(_, expiry) => Action::Expire(expiry),
            ChangeRef::Clear => return self.clear(keyspaces),
        };
        let key = change.key().unwrap_or_default();
        let hint = if change.is_element() { Hint::default() } else { keyspaces.keyspace(self.range).hint(key) };
        self.stage(hint, key, action);
    }

    #[inline]
    pub(super) fn delete_element(&mut self, id: CollectionId, subkey: &[u8]) {
        self.stage_element(id, subkey, Action::DeleteElement);
    }

    #[inline]
    fn stage_element(&mut self, id: CollectionId, subkey: &[u8], action: Action) {
        let key = self.store(&id.to_bytes()).start..self.store(subkey).end;
        self.add(Staged { key, hint: Hint::default(), action, range: self.range });
    }

    pub(super) fn delete(&mut self, hint: Hint, key: &[u8]) {
        self.stage(hint, key, Action::Delete);
    }

    pub(super) fn expire(&mut self, hint: Hint, key: &[u8], expiry: Option<u64>) {
        self.stage(hint, key, Action::Expire(expiry));
    }

    /// Stages the deletion of every key. The ledger is written again, because other ranges depend on it.
    pub(super) fn clear(&mut self, keyspaces: &mut impl Keyspaces) {
        self.apply_early(keyspaces);
        let keyspace = keyspaces.keyspace(self.range);
        self.stage(Hint::default(), &[], Action::Clear);
        for table in Ledger::ALL {
            keyspace.ledger(table).for_each(|(name, value)| self.put_ledger(table, name, value));
        }
    }

    fn ends_with_deletion(&self, key: &[u8]) -> bool {
        let last = self.staged.last().filter(|staged| staged.range == self.range);
        matches!(last.map(|staged| self.change(staged)), Some(ChangeRef::Delete(last)) if last == key)
    }

    #[inline(always)]
    fn stage(&mut self, hint: Hint, key: &[u8], action: Action) {
        let key = self.store(key);
        self.add(Staged { key, hint, action, range: self.range });
    }

    /// Adds a change whose key and value are the last of `bytes`.
    #[inline(always)]
    fn add(&mut self, staged: Staged) {
        if is_cut_off(self.staged.len()) {
            let start = if let Action::Put(_, data, _) = &staged.action { data.start } else { staged.key.start };
            return self.bytes.truncate(start);
        }
        self.staged.push(staged);
    }

    #[inline(always)]
    fn store(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        start..self.bytes.len()
    }

    #[inline(always)]
    fn change<'a>(&'a self, staged: &'a Staged) -> ChangeRef<'a> {
        let key = &self.bytes[staged.key.clone()];
        match &staged.action {
            Action::Put(kind, data, expiry) => {
                ChangeRef::put(*kind, key, DataRef::Among(&self.bytes[data.clone()]), *expiry)
            }
            Action::PutShared(kind, data, expiry) => ChangeRef::put(*kind, key, DataRef::Alone(data), *expiry),
            Action::DeleteElement => ChangeRef::DeleteElement(key),
            Action::Delete => ChangeRef::Delete(key),
            Action::Expire(expiry) => ChangeRef::Expire(key, *expiry),
            Action::Clear => ChangeRef::Clear,
        }
    }
}

/// Whether the changes from this index on are dropped, because the command holds too much memory and will be rolled back.
#[inline(always)]
fn is_cut_off(index: usize) -> bool {
    index % CHANGES_PER_CHECK == CHANGES_PER_CHECK - 1 && meter::is_exceeded()
}

#[inline(always)]
fn apply_at(keyspace: &mut Keyspace, hint: Hint, change: ChangeRef<'_>) {
    match change {
        ChangeRef::Put(key, data, expiry) => keyspace.set(hint, key, data, expiry),
        ChangeRef::PutCollection(key, data, expiry) => keyspace.set_collection(hint, key, data, expiry),
        ChangeRef::Delete(key) => keyspace.delete(hint, key),
        ChangeRef::Expire(key, expiry) => keyspace.expire(hint, key, expiry),
        change => keyspace.apply(change),
    }
}
