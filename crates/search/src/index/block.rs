//! The documents of an index by id, in blocks, so that growing never copies much.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::record::{Expiry, Record};
use crate::vector::Column;

/// The ids of a block differ in their lowest byte.
pub(crate) const BLOCK_IDS: u32 = 256;

/// An indexed document. It keeps its id for as long as it is in the index.
#[derive(Debug)]
pub(crate) struct Slot {
    pub key: Bytes,
    pub record: Record,
    /// Of the values that the record was made of.
    pub(super) digest: Option<u64>,
    /// The position of its partition in the index's table.
    pub(super) handle: u32,
    /// The version of the index that gave the document its id.
    pub(super) created: u64,
    /// The version of the index that last wrote the document.
    pub changed: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Block {
    /// It has no trailing `None`.
    slots: Vec<Option<Slot>>,
    /// By the position of the field. None is empty.
    pub(super) columns: BTreeMap<usize, Column>,
    /// The latest `changed` of its slots.
    pub(super) changed: u64,
}

impl Block {
    pub fn slot(&self, offset: u8) -> Option<&Slot> {
        self.slots.get(usize::from(offset))?.as_ref()
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = (u8, &Slot)> {
        (0..=u8::MAX).zip(&self.slots).filter_map(|(offset, slot)| Some((offset, slot.as_ref()?)))
    }

    pub fn column(&self, field: usize) -> Option<&Column> {
        self.columns.get(&field)
    }

    pub(super) fn put(&mut self, offset: u8, slot: Slot) {
        let offset = usize::from(offset);
        if self.slots.len() <= offset {
            self.slots.resize_with(offset + 1, || None);
        }
        self.changed = slot.changed;
        self.slots[offset] = Some(slot);
    }

    /// Notes a write that has kept a document's terms and vectors. Returns its former expiry.
    pub(super) fn renew(&mut self, offset: u8, expiry: Expiry, version: u64) -> Expiry {
        let slot = self.slots[usize::from(offset)].as_mut().expect("each id of a partition has a slot");
        slot.changed = version;
        self.changed = version;
        std::mem::replace(&mut slot.record.expiry, expiry)
    }

    /// Removes a document with its vectors.
    pub(super) fn take(&mut self, offset: u8) -> Slot {
        let slot = self.slots[usize::from(offset)].take().expect("each id of a partition has a slot");
        while self.slots.pop_if(|slot| slot.is_none()).is_some() {}
        if self.slots.is_empty() {
            self.slots = Vec::new();
        }
        self.columns.retain(|_, column| {
            column.remove(offset);
            column.size() > 0
        });
        slot
    }

    pub(super) fn slot_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Option<Slot>>()
    }

    pub(super) fn vector_bytes(&self) -> usize {
        self.columns.values().map(Column::size).sum()
    }
}
