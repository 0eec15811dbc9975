//! Rewrites the records of a range for a reader of an older feature level.
//!
//! | Stored | The reader gets |
//! |---|---|
//! | A tombstone (level 10) | No hidden element, and a deletion for each that it may have |
//! | A Bloom filter's log (level 10) | The blocks with their logged bits |
//! | A long string in blocks (level 4) | The whole string |
//! | A record of a transaction or of a blocking pop | Nothing, if it lacks that form |
//! | A type or a part of a stream that it lacks | A refusal |
//!
//! A write does not say which elements its tombstone hides, or what else is in the blocks of its
//! bits. So such changes are left out, and a *completion* from the keyspace takes their place.
//! That is exact only while the keyspace is as of the last write that was admitted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_messages::chain::{Change, ChangeRef, Value};
use keyval_types::FeatureLevel;

use super::{Unsupported, check_collection, is_older, level_of_element, level_of_kind};
use crate::keyspace::collection::hiding::HiddenSince;
use crate::keyspace::collection::{CollectionId, Stored};
use crate::keyspace::{Collection, Keyspace, Kind, RecordKey};
use crate::values::bloom;
use crate::values::string::Str;

/// The most elements in a completion, so that no reply holds the head for long.
const MAX_COMPLETION_ELEMENTS: usize = 1 << 17;

/// A subkey and its value. A hidden element has no value.
type Record = (Vec<u8>, Option<Value>);

/// Some consecutive records of a copy.
#[derive(Debug)]
pub struct Page {
    /// May be empty although the copy goes on.
    pub changes: Vec<Change>,
    /// Where the next page starts. None after the last one.
    pub end: Option<RecordKey>,
}

/// Rewrites one reply. It changes nothing for a reader that knows all forms.
#[derive(Debug)]
pub struct Downgrade<'a> {
    keyspace: &'a Keyspace,
    level: FeatureLevel,
    /// The changed tombstones of each collection, and whether the first change deleted each.
    tombstones: BTreeMap<CollectionId, BTreeMap<&'a [u8], bool>>,
    /// The elements whose puts were admitted. A later tombstone may hide them.
    admitted: Vec<(CollectionId, &'a [u8])>,
    /// The records that were put in each Bloom filter.
    filters: BTreeMap<CollectionId, BTreeSet<&'a [u8]>>,
    /// The keys of the changed long strings.
    strings: BTreeSet<&'a [u8]>,
    needs_completion: bool,
}

impl<'a> Downgrade<'a> {
    /// For a reader that knows the records of this level.
    pub fn new(keyspace: &'a Keyspace, level: FeatureLevel) -> Self {
        Self {
            keyspace,
            level,
            tombstones: BTreeMap::new(),
            admitted: Vec::new(),
            filters: BTreeMap::new(),
            strings: BTreeSet::new(),
            needs_completion: false,
        }
    }

    /// Takes the next change of the writes since the reader's position. Returns whether the
    /// reader gets it as it is.
    ///
    /// # Errors
    /// When the reader cannot represent it.
    pub fn admit(&mut self, change: ChangeRef<'a>) -> Result<bool, Unsupported> {
        match change {
            _ if !is_older(self.level) => Ok(true),
            ChangeRef::PutCollection(key, value, _) if self.is_unknown_string(value.slice()) => {
                self.strings.insert(key);
                self.needs_completion = true;
                Ok(false)
            }
            ChangeRef::PutCollection(_, value, _) => check_collection(value.slice(), self.level).map(|()| true),
            ChangeRef::PutElement(key, ..) => self.admit_element(key, false),
            ChangeRef::DeleteElement(key) => self.admit_element(key, true),
            ChangeRef::Put(..) | ChangeRef::Delete(_) | ChangeRef::Expire(..) | ChangeRef::Clear => Ok(true),
        }
    }

    fn admit_element(&mut self, key: &'a [u8], is_deleted: bool) -> Result<bool, Unsupported> {
        let Some((id, subkey)) = CollectionId::split(key).filter(|(id, _)| self.knows(*id)) else { return Ok(false) };
        if id.is_tombstones() {
            self.tombstones.entry(id.collection()).or_default().entry(subkey).or_insert(is_deleted);
            self.needs_completion |= !is_deleted;
            return Ok(false);
        }
        if is_deleted {
            return Ok(level_of_element(id, subkey) <= self.level);
        }
        if id.kind() == Kind::Bloom {
            self.filters.entry(id).or_default().insert(subkey);
            self.needs_completion = true;
            return Ok(false);
        }
        self.check_element(id, subkey)?;
        self.admitted.push((id, subkey));
        Ok(true)
    }

    /// Whether the reader gets the elements of a collection. If it lacks their type, then it is
    /// refused at their key, unless that is gone.
    fn knows(&self, id: CollectionId) -> bool {
        let level = if id.is_reserved() { level_of_element(id, &[]) } else { level_of_kind(id.kind()) };
        level <= self.level
    }

    fn check_element(&self, id: CollectionId, subkey: &[u8]) -> Result<(), Unsupported> {
        if level_of_element(id, subkey) <= self.level { Ok(()) } else { Err(Unsupported::of(id.kind(), self.level)) }
    }

    fn is_unknown_string(&self, collection: &[u8]) -> bool {
        self.level < FeatureLevel::DATA_TYPES && Kind::of_value(collection) == Kind::String
    }

    /// Whether the reader needs a completion after the changes so far.
    pub fn needs_completion(&self) -> bool {
        self.needs_completion
    }

    /// The changes that make up for those that were left out. All writes that the keyspace
    /// reflects must have been admitted. None if they are too many, so that the copy must restart.
    pub fn completion(&self) -> Option<Vec<Change>> {
        let mut changes: Vec<Change> = self.strings.iter().filter_map(|key| self.whole_string(key)).collect();
        let mut room = MAX_COMPLETION_ELEMENTS;
        for (id, changed) in &self.tombstones {
            let Some(large) = self.keyspace.large.get(*id) else { continue };
            let hidden = HiddenSince::new(large, changed);
            room = room.checked_sub(hidden.newly_hidden_len())?;
            changes.extend(hidden.newly_hidden().map(|element| element_change(*id, &element.subkey, None)));
        }
        for (id, subkey) in self.admitted.iter().filter(|(id, _)| self.tombstones.contains_key(id)) {
            if self.keyspace.large.get(*id).is_some_and(|large| large.get(subkey).is_none()) {
                changes.push(element_change(*id, subkey, None));
            }
        }
        for (id, subkeys) in &self.filters {
            let records = bloom::rewritten_records(self.filter(*id), subkeys, room)?;
            room = room.saturating_sub(records.len());
            changes.extend(records.into_iter().map(|(subkey, data)| element_change(*id, &subkey, block_value(data))));
        }
        Some(changes)
    }

    /// None unless the key holds a long string.
    fn whole_string(&self, key: &[u8]) -> Option<Change> {
        let entry = self.keyspace.peek(key).filter(|entry| entry.kind() == Kind::String)?;
        let data = Str::of(entry, Some(self.keyspace.collection(entry)?)).to_bytes();
        Some(Change::Put(entry.to_key(), Value { data, expires_ms: entry.expires_ms }))
    }

    /// A Bloom filter, which need not have a key.
    fn filter(&self, id: CollectionId) -> Collection<'a> {
        self.keyspace.view(Stored::Header { id, meta: &[] })
    }

    /// Like [`Keyspace::records`].
    ///
    /// # Errors
    /// When the reader cannot represent one of the records.
    pub fn page(&self, after: Option<&RecordKey>, limit_bytes: usize) -> Result<Page, Unsupported> {
        let last = after.map(|after| &after.key[..]);
        if !is_older(self.level) {
            Ok(self.stored_page(after, limit_bytes))
        } else if after.is_some_and(|after| after.is_element) {
            self.page_of_elements(last, limit_bytes)
        } else if self.keyspace.keys_after(last).next().is_none() {
            self.page_of_elements(None, limit_bytes)
        } else {
            self.page_of_keys(after, limit_bytes)
        }
    }

    fn stored_page(&self, after: Option<&RecordKey>, limit_bytes: usize) -> Page {
        let records = self.keyspace.records(after, limit_bytes);
        let end = records.last_key().filter(|_| !records.is_last);
        Page { changes: records.changes, end }
    }

    fn page_of_keys(&self, after: Option<&RecordKey>, limit_bytes: usize) -> Result<Page, Unsupported> {
        let Page { mut changes, mut end } = self.stored_page(after, limit_bytes);
        let mut string_bytes = 0;
        let mut kept = changes.len();
        for (index, change) in changes.iter_mut().enumerate() {
            let Change::PutCollection(key, value) = &*change else { continue };
            if !self.is_unknown_string(&value.data) {
                check_collection(&value.data, self.level)?;
                continue;
            }
            let key = key.clone();
            *change = self.whole_string(&key).expect("the key was just read");
            string_bytes += ChangeRef::from(&*change).data_bytes();
            if string_bytes >= limit_bytes {
                kept = index + 1;
                end = Some(RecordKey { key, is_element: false });
                break;
            }
        }
        changes.truncate(kept);
        Ok(Page { changes, end })
    }

    fn page_of_elements(&self, after: Option<&[u8]>, limit_bytes: usize) -> Result<Page, Unsupported> {
        let after = after.and_then(CollectionId::split);
        let first = after.map(|(id, _)| id.collection());
        let mut changes = Vec::new();
        let mut bytes = 0;
        for (id, _) in self.keyspace.large.starting_at(first).filter(|(id, _)| self.knows(*id)) {
            let start = match after {
                // The tombstones follow all elements in a copy of the stored records.
                Some((last, _)) if last == id.tombstones() => continue,
                Some((last, subkey)) if last == id => Some(subkey),
                _ => None,
            };
            for (subkey, value) in self.records_after(id, start) {
                let key = Bytes::from(id.element_key(&subkey));
                bytes += key.len();
                if let Some(value) = value {
                    self.check_element(id, &subkey)?;
                    bytes += value.data.len();
                    changes.push(Change::PutElement(key.clone(), value));
                }
                if bytes >= limit_bytes {
                    return Ok(Page { changes, end: Some(RecordKey { key, is_element: true }) });
                }
            }
        }
        Ok(Page { changes, end: None })
    }

    /// The elements of an existing collection after a subkey, in storage order.
    fn records_after(&self, id: CollectionId, subkey: Option<&[u8]>) -> Box<dyn Iterator<Item = Record> + 'a> {
        if id.kind() == Kind::Bloom {
            let records = bloom::merged_records(self.filter(id), subkey);
            return Box::new(records.map(|(subkey, data)| (subkey, block_value(data))));
        }
        let keyspace: &'a Keyspace = self.keyspace;
        let large = keyspace.large.get(id).expect("the collection exists");
        Box::new(large.after(subkey).keyed().map(move |element| {
            let value = || Value { data: element.value.to_bytes(), expires_ms: element.expires_ms };
            (element.subkey.to_vec(), (!large.is_hidden(element.element())).then(value))
        }))
    }
}

/// A block of zeros is not stored.
fn block_value(data: Vec<u8>) -> Option<Value> {
    (!data.is_empty()).then(|| Value { data: data.into(), expires_ms: None })
}

fn element_change(id: CollectionId, subkey: &[u8], value: Option<Value>) -> Change {
    let key = id.element_key(subkey).into();
    match value {
        Some(value) => Change::PutElement(key, value),
        None => Change::DeleteElement(key),
    }
}
