//! The documents of an index by id, in blocks, so that growing never copies much.

use std::num::NonZeroU64;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::offsets::Offsets;
use crate::record::{Expiry, Record};
use crate::vector::Column;

/// An indexed document. It keeps its id for as long as it is in the index.
#[derive(Debug)]
pub(crate) struct Slot {
    pub key: Bytes,
    pub record: Record,
    /// Of the values that the record was made of.
    pub(super) digest: Option<NonZeroU64>,
    /// The version of the index that gave the document its id.
    pub(super) created: u64,
    /// The version of the index that last wrote the document.
    pub changed: u64,
}

/// What a query needs to count a document and to bound its score, without reading its slot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    /// The position of the document's partition in the index's table.
    pub handle: u32,
    /// See [`Record::words`].
    pub words: u32,
    /// At most [`Record::top_frequency`].
    pub top_frequency: u16,
    /// [`Record::top_count`], or `u16::MAX` for any greater one.
    pub top_count: u16,
}

#[derive(Debug)]
pub(crate) struct Block {
    /// It has no trailing `None`.
    slots: Vec<Option<Slot>>,
    /// One for each of `slots`.
    summaries: Vec<Summary>,
    pub(super) occupied: Offsets,
    /// Each after the position of its field. None is empty.
    columns: Vec<(usize, Column)>,
    /// The latest `changed` of its slots.
    pub(super) changed: u64,
    /// When the first of its keys expires.
    pub(super) earliest_expiry: u64,
}

impl Default for Block {
    fn default() -> Self {
        Self {
            slots: Vec::new(),
            summaries: Vec::new(),
            occupied: Offsets::default(),
            columns: Vec::new(),
            changed: 0,
            earliest_expiry: u64::MAX,
        }
    }
}

impl Block {
    pub fn slot(&self, offset: u8) -> Option<&Slot> {
        self.slots.get(usize::from(offset))?.as_ref()
    }

    /// The offset must be occupied.
    pub(super) fn summary(&self, offset: u8) -> Summary {
        self.summaries[usize::from(offset)]
    }

    pub fn column(&self, field: usize) -> Option<&Column> {
        self.columns.iter().find(|(position, _)| *position == field).map(|(_, column)| column)
    }

    /// Adds the column if it is missing. The caller must then give it a row.
    pub(super) fn column_mut(&mut self, field: usize) -> &mut Column {
        let known = self.columns.iter().position(|(position, _)| *position == field);
        let position = known.unwrap_or_else(|| {
            self.columns.reserve_exact(1);
            self.columns.push((field, Column::default()));
            self.columns.len() - 1
        });
        &mut self.columns[position].1
    }

    /// The fields that have a column.
    pub(super) fn vector_fields(&self) -> SmallVec<[usize; 2]> {
        self.columns.iter().map(|(field, _)| *field).collect()
    }

    pub(super) fn drop_empty_columns(&mut self) {
        self.columns.retain(|(_, column)| column.size() > 0);
    }

    pub(super) fn put(&mut self, offset: u8, handle: u32, slot: Slot) {
        self.occupied.insert(offset);
        let offset = usize::from(offset);
        if self.slots.len() <= offset {
            self.slots.resize_with(offset + 1, || None);
            self.summaries.resize(offset + 1, Summary::default());
        }
        self.changed = slot.changed;
        self.earliest_expiry = self.earliest_expiry.min(slot.record.expiry.key);
        self.summaries[offset] = Summary {
            handle,
            words: slot.record.words,
            top_frequency: slot.record.top_frequency as u16,
            top_count: slot.record.top_count().try_into().unwrap_or(u16::MAX),
        };
        self.slots[offset] = Some(slot);
    }

    /// Notes a write that has kept a document's terms and vectors. Returns its former expiry.
    pub(super) fn renew(&mut self, offset: u8, expiry: Expiry, version: u64) -> Expiry {
        let slot = self.slots[usize::from(offset)].as_mut().expect("each id of a partition has a slot");
        slot.changed = version;
        self.changed = version;
        let former = std::mem::replace(&mut slot.record.expiry, expiry);
        self.earliest_expiry = self.earliest_expiry.min(expiry.key);
        self.forget_expiry(former.key);
        former
    }

    /// Removes a document. Returns it after the handle of its partition.
    pub(super) fn take(&mut self, offset: u8) -> (u32, Slot) {
        let slot = self.slots[usize::from(offset)].take().expect("each id of a partition has a slot");
        let handle = self.summary(offset).handle;
        self.occupied.remove(offset);
        while self.slots.pop_if(|slot| slot.is_none()).is_some() {}
        self.summaries.truncate(self.slots.len());
        if self.slots.is_empty() {
            self.slots = Vec::new();
            self.summaries = Vec::new();
        }
        self.forget_expiry(slot.record.expiry.key);
        (handle, slot)
    }

    /// Updates `earliest_expiry` after a key has lost this expiry.
    fn forget_expiry(&mut self, former: u64) {
        if former == self.earliest_expiry && former != u64::MAX {
            let expiries = self.slots.iter().flatten().map(|slot| slot.record.expiry.key);
            self.earliest_expiry = expiries.min().unwrap_or(u64::MAX);
        }
    }

    pub(super) fn slot_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Option<Slot>>() + self.summaries.capacity() * size_of::<Summary>()
    }
}
