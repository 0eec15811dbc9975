//! Builds the updates of one reply from a keyspace and the writes since the mirror's position.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::chain::{ChangeRef, Value};
use keyval_messages::collections::is_packed_with_expiries;
use keyval_types::Sequence;

use super::{Cursor, ElementUpdate, Patch, Request, Run, Update};
use crate::keyspace::collection::CollectionId;
use crate::keyspace::collection::hiding::HiddenSince;
use crate::keyspace::{Element, Entry, Keyspace, Kind};
use crate::values::bloom;

/// The size of a page of keys or elements. It bounds how long a copy keeps the head from its clients.
const PAGE_BYTES: usize = 256 << 10;

/// What a key or element counts toward a page besides its bytes.
const RECORD_BYTES: usize = 32;

/// A string up to this length is sent whole even if only its expiry has changed.
const MAX_RESENT_BYTES: usize = 4 << 10;

/// A tombstone or a Bloom filter's log lets a small write change many elements. A collection with
/// more of those than this is sent whole, in pages, so that no reply holds the head for long.
const MAX_IMPLIED_ELEMENTS: usize = 1 << 16;

/// The names of the keys and elements that have changed since a write.
#[derive(Debug)]
pub struct Changed<'a> {
    keyspace: &'a Keyspace,
    since: Sequence,
    /// Each key, and whether more than its expiry has changed.
    keys: BTreeMap<&'a [u8], bool>,
    /// The elements and tombstones of the collections that can be patched, and whether the first change of each deleted it.
    elements: BTreeMap<CollectionId, BTreeMap<&'a [u8], bool>>,
    is_flushed: bool,
    client_writes: u64,
}

impl<'a> Changed<'a> {
    /// No changes yet. `keyspace` already reflects all those that will be added.
    pub fn new(keyspace: &'a Keyspace, since: Sequence) -> Self {
        let (keys, elements) = (BTreeMap::new(), BTreeMap::new());
        Self { keyspace, since, keys, elements, is_flushed: false, client_writes: 0 }
    }

    /// Adds the changes of the next write.
    pub fn add_write(&mut self, changes: impl Iterator<Item = ChangeRef<'a>>) {
        // Expiry and eviction only delete. The expiry of fields also rewrites their hash, or its header.
        let (mut is_of_client, mut follows_deleted_field) = (false, false);
        for change in changes {
            match change {
                ChangeRef::Clear => (self.is_flushed, is_of_client) = (true, true),
                ChangeRef::Delete(key) => _ = self.keys.insert(key, true),
                ChangeRef::Expire(key, _) => {
                    self.keys.entry(key).or_insert(false);
                    is_of_client = true;
                }
                ChangeRef::Put(key, ..) | ChangeRef::PutCollection(key, ..) => {
                    self.keys.insert(key, true);
                    is_of_client |= !std::mem::take(&mut follows_deleted_field) && !is_packed_with_expiries(change);
                }
                ChangeRef::PutElement(key, ..) => {
                    is_of_client |= self.add_element(key, false).is_some_and(|id| !id.is_reserved());
                }
                ChangeRef::DeleteElement(key) => {
                    let id = self.add_element(key, true);
                    follows_deleted_field =
                        id.is_some_and(|id| !id.is_reserved() && id.kind().descriptor().has_expiring_items);
                }
            }
        }
        self.client_writes += u64::from(is_of_client);
    }

    fn add_element(&mut self, element_key: &'a [u8], is_deleted: bool) -> Option<CollectionId> {
        let (id, subkey) = CollectionId::split(element_key)?;
        if self.can_patch(id.collection()) {
            self.elements.entry(id).or_default().entry(subkey).or_insert(is_deleted);
        }
        Some(id)
    }

    fn can_patch(&self, id: CollectionId) -> bool {
        self.keyspace.large.has_kept_its_key(id, self.since.0)
    }

    /// The elements of a collection that have changed, in the order of their subkeys. Hiding an
    /// element counts as deleting it, and the sweep changes nothing. None if they are too many.
    fn element_updates(&self, id: CollectionId) -> Option<Vec<ElementUpdate>> {
        let Some(large) = self.keyspace.large.get(id) else { return Some(Vec::new()) };
        let none = BTreeMap::new();
        let changed = self.elements.get(&id).unwrap_or(&none);
        let hidden = HiddenSince::new(large, self.elements.get(&id.tombstones()).unwrap_or(&none));
        if hidden.newly_hidden_len() > MAX_IMPLIED_ELEMENTS {
            return None;
        }
        let mut updates = Vec::new();
        for (&subkey, &is_deleted_first) in changed {
            let element = large.get(subkey);
            let was_swept = is_deleted_first && hidden.was_hidden(subkey);
            if element.is_some() || !was_swept {
                updates.push(element_update(subkey, is_deleted_first && !was_swept, element));
            }
        }
        let removed = hidden.newly_hidden().filter(|element| !changed.contains_key(&*element.subkey));
        updates.extend(removed.map(|element| element_update(&element.subkey, true, None)));
        updates.sort_by(|one, other| one.subkey.cmp(&other.subkey));
        Some(updates)
    }

    /// Like [`Changed::element_updates`], for a Bloom filter that the mirror has whole. The mirror
    /// keeps no blocks to which it could add logged bits, so it gets the blocks with those bits.
    fn block_updates(&self, entry: Entry<'_>, id: CollectionId) -> Option<Vec<ElementUpdate>> {
        let subkeys = self.elements.get(&id).into_iter().flat_map(BTreeMap::keys).copied();
        let blocks = bloom::changed_blocks(self.keyspace.collection(entry)?, subkeys, MAX_IMPLIED_ELEMENTS)?;
        Some(blocks.into_iter().map(block_update).collect())
    }

    /// Whether a write has deleted all keys, without naming them.
    pub fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// See [`Response::client_writes`](super::Response::client_writes).
    pub fn client_writes(&self) -> u64 {
        self.client_writes
    }
}

/// Reads the updates of one reply.
pub struct Reader<'a> {
    changed: &'a Changed<'a>,
    request: &'a Request,
    wall_ms: u64,
    /// Whether a key that the range does not have is known to be in no other range.
    is_home: &'a dyn Fn(&[u8]) -> bool,
    updates: Vec<(Bytes, Update)>,
    /// The bytes left for keys that are sent whole.
    room: usize,
    is_copying: bool,
    has_deferred: bool,
}

impl<'a> Reader<'a> {
    /// `is_home` tells whether a key that the range does not have is known to be in no other range.
    pub fn new(
        changed: &'a Changed<'a>,
        request: &'a Request,
        wall_ms: u64,
        is_home: &'a dyn Fn(&[u8]) -> bool,
    ) -> Self {
        Self {
            changed,
            request,
            wall_ms,
            is_home,
            updates: Vec::new(),
            room: PAGE_BYTES,
            is_copying: false,
            has_deferred: false,
        }
    }

    /// The updates for a mirror that has the keys up to `cursor`, and its next cursor.
    pub fn read(mut self, cursor: &Cursor) -> (Vec<(Bytes, Update)>, Cursor) {
        let (changed, request) = (self.changed, self.request);
        let mut skipped: BTreeSet<&[u8]> = request.wanted.iter().map(|key| &key[..]).collect();
        if let Some((key, until)) = &request.copy {
            self.continue_copy(key, until);
            skipped.insert(key);
        }
        for (&key, &has_new_value) in changed.keys.iter().filter(|(key, _)| !skipped.contains(**key)) {
            self.add_changed(key, has_new_value, cursor);
        }
        request.wanted.iter().for_each(|key| self.add_whole(key));
        let cursor = self.add_page_of_keys(cursor);
        (self.updates, cursor)
    }

    /// An expired record counts as absent, because it may be the leftover of a key that has moved.
    fn entry(&self, key: &[u8]) -> Option<Entry<'a>> {
        let keyspace: &'a Keyspace = self.changed.keyspace;
        keyspace.get(key, self.wall_ms)
    }

    fn push(&mut self, key: &[u8], update: Update) {
        self.is_copying |= matches!(update, Update::Patch(Patch { until: Some(_), .. }));
        self.has_deferred |= matches!(update, Update::Deferred);
        self.updates.push((Bytes::copy_from_slice(key), update));
    }

    fn continue_copy(&mut self, key: &[u8], until: &Bytes) {
        let entry = self.entry(key);
        match entry.zip(entry.and_then(|entry| entry.collection_id())) {
            Some((entry, id)) if !self.changed.keys.contains_key(key) || self.changed.can_patch(id) => {
                let room = if self.request.takes_page { PAGE_BYTES } else { 0 };
                let Some(updates) = self.changed.element_updates(id) else { return self.add_whole(key) };
                let patch = self.patch(entry, id, Held::Until(until, updates), room);
                self.push(key, Update::Patch(patch));
            }
            _ => self.add_whole(key),
        }
    }

    fn add_changed(&mut self, key: &[u8], has_new_value: bool, cursor: &Cursor) {
        let Some(entry) = self.entry(key) else { return self.add_whole(key) };
        let hash = self.changed.keyspace.hash;
        let is_received = match cursor {
            Cursor::Start => return,
            Cursor::After(last) if hash(key) > hash(last) => return,
            Cursor::After(last) => hash(key) < hash(last) || key == &last[..],
            Cursor::End => true,
        };
        let update = match entry.collection_id() {
            // A mirror can apply the elements of a document only if it holds all others, which is not worth it for a small one.
            Some(id) if id.kind().descriptor().is_document && self.element_bytes(entry) <= PAGE_BYTES => {
                return self.add_whole(key);
            }
            Some(id) if is_received && self.changed.can_patch(id) => {
                let updates = match id.kind() {
                    Kind::Bloom => self.changed.block_updates(entry, id),
                    _ => self.changed.element_updates(id),
                };
                let Some(updates) = updates else { return self.add_whole(key) };
                Update::Patch(self.patch(entry, id, Held::All(updates), 0))
            }
            Some(_) => return self.add_whole(key),
            None if is_received && !has_new_value && entry.data_len() > MAX_RESENT_BYTES => {
                Update::Expiry(entry.expires_ms)
            }
            // The backlog bounds the size of these values, so they take no room.
            None => record(entry),
        };
        self.push(key, update);
    }

    fn add_whole(&mut self, key: &[u8]) {
        let update = match self.entry(key) {
            Some(entry) => self.whole(entry),
            None if (self.is_home)(key) => Update::Absent,
            None => Update::Elsewhere,
        };
        self.push(key, update);
    }

    /// What the elements of a large collection count toward a page.
    fn element_bytes(&self, entry: Entry<'_>) -> usize {
        let collection = self.changed.keyspace.collection(entry).filter(|collection| !collection.is_packed());
        collection.map_or(0, |collection| collection.data_bytes() + RECORD_BYTES * collection.len())
    }

    fn whole(&mut self, entry: Entry<'_>) -> Update {
        let (elements, room) = (self.element_bytes(entry), self.room);
        let update = match entry.collection_id() {
            None if room > 0 => record(entry),
            Some(id) if elements <= room => Update::Patch(self.patch(entry, id, Held::Nothing, usize::MAX)),
            Some(id) if self.request.takes_page && !self.is_copying => {
                Update::Patch(self.patch(entry, id, Held::Nothing, PAGE_BYTES))
            }
            _ => return Update::Deferred,
        };
        self.room = room.saturating_sub(RECORD_BYTES + entry.key().len() + entry.data_len() + elements);
        update
    }

    fn add_page_of_keys(&mut self, cursor: &Cursor) -> Cursor {
        let keyspace: &'a Keyspace = self.changed.keyspace;
        let after = match cursor {
            Cursor::After(key) if self.request.takes_page => Some(&key[..]),
            Cursor::Start if self.request.takes_page => None,
            _ => return cursor.clone(),
        };
        let mut last: Option<Entry<'_>> = None;
        for entry in keyspace.keys_after(after) {
            if self.room == 0 || self.is_copying || self.has_deferred {
                return last.map_or_else(|| cursor.clone(), |last| Cursor::After(last.to_key()));
            }
            self.add_whole(entry.key());
            self.room = self.room.saturating_sub(RECORD_BYTES);
            last = Some(entry);
        }
        Cursor::End
    }

    /// The changes to the elements that the mirror holds, followed by about `room` bytes of those that it lacks.
    fn patch(&self, entry: Entry<'_>, id: CollectionId, held: Held<'_>, mut room: usize) -> Patch {
        let mut patch = Patch {
            header: entry.to_value(),
            prefix: Bytes::copy_from_slice(&id.to_bytes()),
            is_new: matches!(held, Held::Nothing),
            until: if let Held::Until(last, _) = held { Some(last.clone()) } else { None },
            len: 0,
            runs: Vec::new(),
        };
        let keyspace = self.changed.keyspace;
        let (Some(large), Some(collection)) = (keyspace.large.get(id), keyspace.collection(entry)) else {
            return patch;
        };
        let mut runs = Runs { runs: Vec::new(), next_rank: 0, is_sorted: large.is_sorted_by_subkey() };
        let updates = match held {
            Held::Nothing => Vec::new(),
            Held::Until(_, updates) | Held::All(updates) => updates,
        };
        for update in updates {
            if patch.until.as_ref().is_some_and(|last| large.is_after(&update.subkey, last)) {
                // The page grows with the collection, so that the copy of a busy one ends.
                if let Some(value) = update.value.filter(|_| room > 0) {
                    room += RECORD_BYTES + update.subkey.len() + value.data.len();
                }
                continue;
            }
            runs.seek(|| large.count_up_to(&update.subkey).saturating_sub(update.value.is_some().into()));
            runs.push(update);
        }
        if room > 0 {
            let start = patch.until.take();
            let first = start.as_ref().map_or(0, |last| large.count_up_to(last));
            let rest = if runs.is_sorted { large.range(first..usize::MAX) } else { large.after(start.as_deref()) };
            let mut end = None;
            runs.seek(|| first);
            for element in rest.keyed() {
                // Hidden members of a sorted set take room too, but a page has at least one element.
                if room == 0 && end.is_some() {
                    patch.until = end;
                    break;
                }
                room = room.saturating_sub(RECORD_BYTES + element.element().data_bytes());
                if !large.is_hidden(element.element()) {
                    let update = element_update(&element.subkey, false, Some(element.element()));
                    end = Some(update.subkey.clone());
                    runs.push(update);
                }
            }
        }
        for run in &mut runs.runs {
            let previous = run.rank.checked_sub(1).and_then(|rank| collection.range(rank..rank + 1).keyed().next());
            run.previous = previous.map(|it| (Bytes::copy_from_slice(&it.subkey), it.value.to_bytes()));
        }
        patch.len = patch.until.as_ref().map_or(large.len(), |last| large.count_up_to(last));
        patch.runs = runs.runs;
        patch
    }
}

/// The update for a key whose record holds its whole value.
fn record(entry: Entry<'_>) -> Update {
    if entry.is_collection() { Update::Packed(entry.to_value()) } else { Update::String(entry.to_value()) }
}

fn element_update(subkey: &[u8], was_deleted: bool, element: Option<Element<'_>>) -> ElementUpdate {
    let value = element.map(|element| Value { data: element.value.to_bytes(), expires_ms: element.expires_ms });
    ElementUpdate { subkey: Bytes::copy_from_slice(subkey), was_deleted, value }
}

/// A block of zeros is not stored.
fn block_update((subkey, data): (Vec<u8>, Vec<u8>)) -> ElementUpdate {
    let value = (!data.is_empty()).then(|| Value { data: data.into(), expires_ms: None });
    ElementUpdate { subkey: subkey.into(), was_deleted: false, value }
}

/// Which elements of a collection the mirror has as of its position, and which have changed since.
enum Held<'a> {
    Nothing,
    Until(&'a Bytes, Vec<ElementUpdate>),
    All(Vec<ElementUpdate>),
}

/// Collects the elements of a patch into runs.
struct Runs {
    runs: Vec<Run>,
    /// The rank that follows the last run.
    next_rank: usize,
    is_sorted: bool,
}

impl Runs {
    /// Starts a run, unless an element of this rank continues the last one.
    fn seek(&mut self, rank: impl FnOnce() -> usize) {
        let rank = if self.is_sorted { rank() } else { self.next_rank };
        if self.runs.is_empty() || rank != self.next_rank {
            self.runs.push(Run { rank, ..Run::default() });
            self.next_rank = rank;
        }
    }

    fn push(&mut self, update: ElementUpdate) {
        self.next_rank += usize::from(update.value.is_some());
        self.runs.last_mut().expect("`seek` has started a run").elements.push(update);
    }
}
