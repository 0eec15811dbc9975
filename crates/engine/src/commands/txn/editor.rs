//! Edits one collection within a transaction.
//!
//! A packed collection is edited in a copy, which is written whole on saving. It becomes large when it outgrows the limit or a field
//! gets an expiry, and then stays large. The changes to a large collection's elements go straight to the transaction's log. Saving
//! adds the header even if that is unchanged, because replicas track dirty data by key.

use std::ops::Range;

use keyval_messages::chain::DataRef;
use keyval_types::KeyspaceEvents;
use smallvec::SmallVec;

use super::{Txn, unless_expired};
use crate::commands::CommandError;
use crate::keyspace::collection::packed::{self, MAX_PACKED_ELEMENTS};
use crate::keyspace::collection::{CollectionId, Stored};
use crate::keyspace::{Collection, Element, Elements, Kind};

/// The least that a packed element takes beside its subkey and value.
const PACKED_OVERHEAD: usize = 2;

/// A collection that is being edited. It reads its own writes. The edit is not complete before [`Editor::save`].
#[derive(Debug)]
pub struct Editor<'t, 'a> {
    txn: &'t mut Txn<'a>,
    key: &'t [u8],
    state: State,
    existed: bool,
    is_changed: bool,
    /// Whether the event `new` was sent. None until the first event.
    is_new: Option<bool>,
}

#[derive(Debug)]
struct State {
    kind: Kind,
    len: usize,
    meta: SmallVec<[u8; 64]>,
    expires_ms: Option<u64>,
    /// Set if the collection is large.
    id: Option<CollectionId>,
    /// The elements, unless the collection is large.
    packed: Vec<u8>,
}

impl State {
    #[inline]
    fn empty(txn: &mut Txn<'_>, kind: Kind) -> Self {
        let mut packed = std::mem::take(&mut txn.log.scratch);
        packed.clear();
        Self { kind, len: 0, meta: SmallVec::new(), expires_ms: None, id: None, packed }
    }

    #[inline]
    fn stored(&self) -> Stored<'_> {
        match self.id {
            Some(id) => Stored::Header { id, meta: &self.meta },
            None => Stored::Packed { kind: self.kind, len: self.len as u8, meta: &self.meta, elements: &self.packed },
        }
    }
}

impl<'t, 'a> Editor<'t, 'a> {
    #[inline]
    pub(super) fn open(txn: &'t mut Txn<'a>, key: &'t [u8], kind: Kind) -> Result<Self, CommandError> {
        let (mut state, hint) = (State::empty(txn, kind), txn.hint(key));
        let entry = txn
            .ranges
            .current()
            .peek_at(hint, key)
            .and_then(|entry| unless_expired(entry, hint, txn.now.wall_ms, txn.log));
        if let Some(entry) = entry {
            let stored = entry.stored().filter(|_| entry.kind() == kind).ok_or(CommandError::WrongType)?;
            let collection = txn.ranges.current().view(stored);
            (state.len, state.expires_ms, state.id) = (collection.len(), entry.expires_ms, stored.id());
            state.meta.extend_from_slice(collection.meta());
            if let Stored::Packed { elements, .. } = stored {
                state.packed.extend_from_slice(elements);
            }
        }
        let existed = entry.is_some();
        Ok(Self { txn, key, state, existed, is_changed: false, is_new: None })
    }

    pub(super) fn replacing(txn: &'t mut Txn<'a>, key: &'t [u8], kind: Kind) -> Self {
        let state = State::empty(txn, kind);
        Self { txn, key, state, existed: false, is_changed: true, is_new: None }
    }

    /// Whether the key held this collection before the edit.
    #[inline]
    pub fn existed(&self) -> bool {
        self.existed
    }

    /// The number of elements.
    #[inline]
    pub fn len(&self) -> usize {
        self.state.len
    }

    /// Whether there is no element.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.state.len == 0
    }

    /// The metadata.
    #[inline]
    pub fn meta(&self) -> &[u8] {
        &self.state.meta
    }

    /// The collection with all edits so far.
    #[inline]
    pub fn view(&mut self) -> Collection<'_> {
        if self.state.id.is_some() {
            self.txn.log.apply_early(&mut self.txn.ranges);
        }
        self.txn.ranges.current().view(self.state.stored())
    }

    /// See [`Txn::wall_ms`].
    pub fn wall_ms(&self) -> u64 {
        self.txn.wall_ms()
    }

    /// See [`Txn::random`].
    pub fn random(&mut self) -> u64 {
        self.txn.random()
    }

    /// Sets an element and removes its expiry. Returns whether it is new.
    #[inline]
    pub fn put(&mut self, subkey: &[u8], value: &[u8]) -> bool {
        self.put_expiring(subkey, value, None)
    }

    /// Sets a hash field and its expiry. Returns whether it is new.
    #[inline]
    pub fn put_expiring(&mut self, subkey: &[u8], value: &[u8], expires_ms: Option<u64>) -> bool {
        let element = Element { subkey, value: DataRef::Among(value), expires_ms };
        let (is_same, packed_at) = match self.state.id {
            Some(_) => (self.view().get(subkey).map(|old| Element { subkey, ..old } == element), None),
            None => packed::find(&self.state.packed, subkey).map(|(old, bytes)| (old == element, bytes)).unzip(),
        };
        if is_same != Some(true) {
            self.write(element, is_same.is_none(), packed_at);
        }
        is_same.is_none()
    }

    /// Adds an element whose subkey the caller knows to be absent, which saves a lookup.
    #[inline]
    pub fn put_new(&mut self, subkey: &[u8], value: &[u8]) {
        self.write(Element { subkey, value: DataRef::Among(value), expires_ms: None }, true, None);
    }

    /// `packed_at` is where a packed collection has the element that is replaced.
    #[inline]
    fn write(&mut self, element: Element<'_>, is_new: bool, packed_at: Option<Range<usize>>) {
        if self.state.id.is_none() && !self.fits_packed(element, is_new, packed_at.as_ref().map_or(0, Range::len)) {
            self.unpack();
        }
        let state = &mut self.state;
        match state.id {
            Some(id) => self.txn.log.put_element(id, element),
            None => packed::put(&mut state.packed, state.kind, packed_at, element.subkey, element.value.slice()),
        }
        state.len += usize::from(is_new);
        self.is_changed = true;
    }

    #[inline]
    fn fits_packed(&self, element: Element<'_>, is_new: bool, replaced_bytes: usize) -> bool {
        let added_bytes = PACKED_OVERHEAD + element.subkey.len() + element.value.slice().len();
        element.expires_ms.is_none()
            && self.state.len + usize::from(is_new) <= MAX_PACKED_ELEMENTS
            && self.state.packed.len() - replaced_bytes + added_bytes <= self.txn.packed_bytes()
    }

    /// Makes a packed collection large.
    #[inline(never)]
    fn unpack(&mut self) {
        self.move_to_new_id(0..0);
    }

    /// Writes all elements but those with the ranks `dropped` under a new id.
    fn move_to_new_id(&mut self, dropped: Range<usize>) {
        let Txn { ranges, log, .. } = &mut *self.txn;
        log.apply_early(ranges);
        let keyspace = ranges.current();
        let (id, collection) = (keyspace.unused_id(self.state.kind), keyspace.view(self.state.stored()));
        let kept = collection.range(0..dropped.start).keyed().chain(collection.range(dropped.end..usize::MAX).keyed());
        kept.for_each(|kept| log.put_element(id, kept.element()));
        (self.state.id, self.is_changed) = (Some(id), true);
    }

    /// Removes an element. Returns whether it existed.
    #[inline]
    pub fn remove(&mut self, subkey: &[u8]) -> bool {
        if let Some(id) = self.state.id {
            if self.view().get(subkey).is_none() {
                return false;
            }
            self.txn.log.delete_element(id, subkey);
        } else {
            let Some((_, bytes)) = packed::find(&self.state.packed, subkey) else { return false };
            self.state.packed.drain(bytes);
        }
        self.state.len = self.state.len.saturating_sub(1);
        self.is_changed = true;
        true
    }

    /// Removes the elements with these ranks, as far as they exist. The cost is in the smaller of the removed and the remaining part.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        if ranks.start < ranks.end.min(self.state.len) {
            self.take_range(ranks, |_| ());
        }
    }

    /// Like [`Editor::remove_range`], and first shows the elements to `visit`.
    #[inline]
    pub fn take_range<T>(&mut self, ranks: Range<usize>, visit: impl FnOnce(Elements<'_>) -> T) -> T {
        let ranks = ranks.start.min(self.state.len)..ranks.end.min(self.state.len);
        let keeps_less = ranks.len() > self.state.len / 2 && ranks.len() > self.txn.packed_bytes();
        let Txn { ranges, log, .. } = &mut *self.txn;
        if self.state.id.is_some() {
            log.apply_early(ranges);
        }
        let removed = ranges.current().view(self.state.stored()).range(ranks.clone());
        let visited = visit(removed.clone());
        match self.state.id {
            None => drop(self.state.packed.drain(packed::span(&self.state.packed, ranks.clone()))),
            // The old id becomes an orphan, which the head sweeps at its own pace.
            Some(_) if keeps_less => self.move_to_new_id(ranks.clone()),
            Some(id) => removed.keyed().for_each(|element| log.delete_element(id, &element.subkey)),
        }
        self.state.len -= ranks.len();
        self.is_changed |= !ranks.is_empty();
        visited
    }

    /// Replaces the metadata.
    #[inline]
    pub fn set_meta(&mut self, meta: &[u8]) {
        self.is_changed |= !self.existed || self.state.meta[..] != *meta;
        self.state.meta.clear();
        self.state.meta.extend_from_slice(meta);
    }

    /// Sets or removes the expiry of the key. An expiry in the past deletes it on saving.
    pub fn set_expiry(&mut self, expires_ms: Option<u64>) {
        self.is_changed |= self.state.expires_ms != expires_ms;
        self.state.expires_ms = expires_ms;
    }

    /// Sends a keyspace notification in the class of the collection's type.
    #[inline]
    pub fn notify(&mut self, event: &'static str) {
        if !self.txn.notifies() {
            return;
        }
        self.notify_if_new();
        self.txn.notify(self.state.kind.descriptor().events, event, self.key);
    }

    /// The same if `condition` holds.
    #[inline]
    pub fn notify_if(&mut self, condition: bool, event: &'static str) {
        if condition {
            self.notify(event);
        }
    }

    #[inline]
    fn notify_if_new(&mut self) {
        if !self.existed && self.is_new.is_none() {
            self.is_new = Some(self.txn.notify_if_new(self.key));
        }
    }

    /// Completes the edit. Writes nothing if nothing changed. An empty collection is deleted, unless its type may be empty.
    #[inline]
    pub fn save(mut self) {
        let Self { txn, state, .. } = &self;
        let is_gone = state.len == 0 && !state.kind.descriptor().keeps_empty || txn.has_passed(state.expires_ms);
        if self.is_changed && !is_gone {
            self.notify_if_new();
        }
        let Self { txn, key, state, is_changed, is_new, .. } = self;
        if is_gone && txn.notifies() && (is_new == Some(true) || is_changed && txn.peek(key).is_some()) {
            txn.notify(KeyspaceEvents::GENERIC, "del", key);
        }
        match is_changed {
            true if is_gone => txn.delete_record(key),
            true => txn.log.put_collection(txn.hint(key), key, state.stored(), state.expires_ms),
            false => {}
        }
        txn.log.scratch = state.packed;
    }
}

impl Txn<'_> {
    /// Like [`Txn::delete`], without looking at the fields.
    fn delete_record(&mut self, key: &[u8]) {
        let hint = self.hint(key);
        if self.keyspace().peek_at(hint, key).is_some() {
            self.log.delete(hint, key);
        }
    }
}
