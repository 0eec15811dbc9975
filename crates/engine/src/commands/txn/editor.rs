//! Edits one collection within a transaction.
//!
//! A packed collection is edited in a copy, which is written whole on saving. It becomes large when it outgrows the limit, and then
//! stays large. The changes to a large collection's elements go straight to the transaction's log. Saving
//! adds the header even if that is unchanged, because replicas track dirty data by key.
//!
//! Many elements are removed in the way that takes the fewest changes: long runs get a tombstone
//! each and the others are deleted, or the remaining elements move to a new id.

use std::ops::Range;

use keyval_messages::chain::{Change, DataRef};
use keyval_types::KeyspaceEvents;
use smallvec::SmallVec;

use super::{Txn, unless_expired};
use crate::commands::CommandError;
use crate::keyspace::collection::packed::{self, MAX_PACKED_ELEMENTS};
use crate::keyspace::collection::{CollectionId, Stored, expiring};
use crate::keyspace::compression::{copies, release_copies};
use crate::keyspace::{Collection, Element, Elements, Kind, RankRuns};
use crate::values::Order;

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
    /// False only if the collection has no tombstone.
    has_tombstones: bool,
    /// The elements, unless the collection is large.
    packed: Vec<u8>,
    /// Whether the packed elements have the form of `expiring`.
    has_expiries: bool,
}

impl State {
    #[inline]
    fn empty(txn: &mut Txn<'_>, kind: Kind) -> Self {
        let mut packed = std::mem::take(&mut txn.log.scratch);
        packed.clear();
        Self {
            kind,
            len: 0,
            meta: SmallVec::new(),
            expires_ms: None,
            id: None,
            has_tombstones: false,
            packed,
            has_expiries: false,
        }
    }

    #[inline]
    fn stored(&self) -> Stored<'_> {
        match self.id {
            Some(id) => Stored::Header { id, meta: &self.meta },
            None => Stored::Packed {
                kind: self.kind,
                len: self.len as u8,
                meta: &self.meta,
                elements: &self.packed,
                has_expiries: self.has_expiries,
            },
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
            state.has_tombstones = collection.has_tombstones();
            state.meta.extend_from_slice(collection.meta());
            if let Stored::Packed { elements, has_expiries, .. } = stored {
                state.has_expiries = has_expiries;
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
            if copies::are_piling_up() {
                release_copies(self.txn.ranges.current_mut());
            }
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
            None if self.state.has_expiries => {
                let is_same = self.view().get(subkey).map(|old| old == element);
                (is_same, packed::find(&self.state.packed, subkey).map(|(_, bytes)| bytes))
            }
            None => packed::find(&self.state.packed, subkey).map(|(old, bytes)| (old == element, bytes)).unzip(),
        };
        if is_same != Some(true) {
            self.write(element, is_same.is_none(), packed_at);
        }
        is_same.is_none()
    }

    /// Sets or removes the expiry of a hash field, if the field exists. A long value is shared, not copied.
    pub fn set_field_expiry(&mut self, subkey: &[u8], expires_ms: Option<u64>) {
        let Some(old) = self.view().get(subkey).filter(|old| old.expires_ms != expires_ms) else { return };
        let value = old.value.to_bytes();
        let packed_at = packed::find(&self.state.packed, subkey).map(|(_, bytes)| bytes);
        self.write(Element { subkey, value: DataRef::of(&value), expires_ms }, false, packed_at);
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
        if self.state.has_tombstones {
            self.uncover(element);
        }
        let state = &mut self.state;
        match state.id {
            Some(id) => self.txn.log.put_element(id, element),
            None if state.has_expiries || element.expires_ms.is_some() => {
                if !std::mem::replace(&mut state.has_expiries, true) {
                    expiring::convert(&mut state.packed);
                }
                expiring::put(&mut state.packed, element);
            }
            None => packed::put(&mut state.packed, state.kind, packed_at, element.subkey, element.value.slice()),
        }
        state.len += usize::from(is_new);
        self.is_changed = true;
    }

    #[inline]
    fn fits_packed(&self, element: Element<'_>, is_new: bool, replaced_bytes: usize) -> bool {
        let mut added_bytes = PACKED_OVERHEAD + element.subkey.len() + element.value.slice().len();
        if self.state.has_expiries || element.expires_ms.is_some() {
            added_bytes += expiring::added_bytes(self.state.len, self.state.has_expiries);
        }
        self.state.len + usize::from(is_new) <= MAX_PACKED_ELEMENTS
            && self.state.packed.len() - replaced_bytes + added_bytes <= self.txn.packed_bytes()
    }

    /// Makes the collection large, if it is packed.
    #[inline(never)]
    pub fn unpack(&mut self) {
        if self.state.id.is_none() {
            self.move_to_new_id(&[]);
        }
    }

    /// Writes all elements but those in the `dropped` runs under a new id. The old id becomes an
    /// orphan, which the head sweeps at its own pace.
    fn move_to_new_id(&mut self, dropped: &[Range<usize>]) {
        let Txn { ranges, log, .. } = &mut *self.txn;
        log.apply_early(ranges);
        let id = ranges.current().unused_id(self.state.kind);
        let collection = ranges.current().view(self.state.stored());
        let starts = [0].into_iter().chain(dropped.iter().map(|run| run.end));
        let ends = dropped.iter().map(|run| run.start).chain([usize::MAX]);
        let kept = starts.zip(ends).flat_map(|(start, end)| collection.range(start..end).keyed());
        kept.for_each(|kept| log.put_element(id, kept.element()));
        self.state.id = Some(id);
        self.state.has_tombstones = false;
        self.is_changed = true;
    }

    /// Makes sure that no tombstone will hide an element that is about to be put.
    #[cold]
    fn uncover(&mut self, element: Element<'_>) {
        let Some(id) = self.state.id else { return };
        let min_hidden = self.min_hidden();
        self.txn.log.apply_early(&mut self.txn.ranges);
        self.stage(self.txn.ranges.current().uncover(id, element, min_hidden));
    }

    fn stage(&mut self, changes: Vec<Change>) {
        changes.iter().for_each(|change| self.txn.log.push(change.into(), self.txn.ranges.current_mut()));
    }

    /// A removal of up to this many elements deletes each. Tombstones would slow down the steady
    /// trimming of a queue. Like [`Editor::min_hidden`], it follows the packing limit, so that a
    /// simulation with a low limit meets tombstones in small collections.
    #[inline]
    fn max_deleted(&self) -> usize {
        self.txn.packed_bytes().max(2)
    }

    /// The fewest elements that are worth a tombstone.
    fn min_hidden(&self) -> usize {
        (self.txn.packed_bytes() / 32).max(2)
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

    /// Removes the elements with these ranks, as far as they exist.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        if ranks.start < ranks.end.min(self.state.len) {
            self.take_range(ranks, |_| ());
        }
    }

    /// Like [`Editor::remove_range`], and first shows the elements to `visit`.
    #[inline]
    pub fn take_range<T>(&mut self, ranks: Range<usize>, visit: impl FnOnce(Elements<'_>) -> T) -> T {
        let ranks = ranks.start.min(self.state.len)..ranks.end.min(self.state.len);
        if ranks.len() > self.max_deleted() {
            let visited = visit(self.view().range(ranks.clone()));
            self.remove_runs(RankRuns::from_iter([ranks]));
            return visited;
        }
        self.delete_each(ranks, visit)
    }

    #[inline]
    fn delete_each<T>(&mut self, ranks: Range<usize>, visit: impl FnOnce(Elements<'_>) -> T) -> T {
        let Txn { ranges, log, .. } = &mut *self.txn;
        if self.state.id.is_some() {
            log.apply_early(ranges);
        }
        let removed = ranges.current().view(self.state.stored()).range(ranks.clone());
        let visited = visit(removed.clone());
        match self.state.id {
            None => drop(self.state.packed.drain(packed::span(&self.state.packed, ranks.clone()))),
            Some(id) => removed.keyed().for_each(|element| log.delete_element(id, &element.subkey)),
        }
        self.state.len -= ranks.len();
        self.is_changed |= !ranks.is_empty();
        visited
    }

    /// Removes the elements with these ranks, as far as they exist.
    pub fn remove_runs(&mut self, runs: RankRuns) {
        let runs = runs.into_sorted(self.state.len);
        let Some(id) = self.state.id.filter(|_| !runs.is_empty()) else {
            return runs.into_iter().rev().for_each(|run| self.delete_each(run, |_| ()));
        };
        let removed: usize = runs.iter().map(Range::len).sum();
        let is_many = removed > self.max_deleted();
        let may_hide = self.txn.defers_writes() && self.state.kind.descriptor().order != Order::Hash;
        let min_hidden = if is_many && may_hide { self.min_hidden() } else { usize::MAX };
        let changes: usize = runs.iter().map(|run| if run.len() >= min_hidden { 1 } else { run.len() }).sum();
        if is_many && self.state.len - removed < changes {
            self.move_to_new_id(&runs);
        } else {
            self.remove_in_place(id, &runs, min_hidden);
        }
        self.state.len -= removed;
        self.is_changed = true;
    }

    /// Hides the runs of at least `min_hidden` elements, and deletes the elements of the others.
    fn remove_in_place(&mut self, id: CollectionId, runs: &[Range<usize>], min_hidden: usize) {
        let Txn { ranges, log, .. } = &mut *self.txn;
        log.apply_early(ranges);
        // The runs may count elements whose puts were dropped.
        if keyval_meter::has_failed() {
            return;
        }
        let collection = ranges.current().view(self.state.stored());
        let mut tombstones = Vec::new();
        for run in runs.iter().cloned() {
            if run.len() >= min_hidden {
                tombstones.extend(ranges.current().hide(id, run));
            } else {
                collection.range(run).keyed().for_each(|element| log.delete_element(id, &element.subkey));
            }
        }
        self.state.has_tombstones |= !tombstones.is_empty();
        self.stage(tombstones);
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
        if !self.existed && self.is_new.is_none() && !self.state.kind.descriptor().is_document {
            self.txn.notify_before_overwriting(self.key, self.state.kind);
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
