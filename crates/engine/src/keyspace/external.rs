//! The keys and values of a page that are too long to be inline. Each has its own allocation, and its record holds its index.

use bytes::{Bytes, BytesMut};

use super::page::capacity;
use super::relocation::Mover;

/// The estimated extra memory of each separately allocated key or value: the bookkeeping of the allocator and of a shared [`Bytes`].
const OVERHEAD_BYTES: usize = 2 * size_of::<Bytes>();
/// The size of a virtual memory page on most machines.
const SYSTEM_PAGE: usize = 4 << 10;

/// The long keys and values of one page.
#[derive(Clone, Debug, Default)]
pub(super) struct External {
    /// The long keys and values, by index. An empty `Bytes` marks an unused index. The last item is never empty.
    items: Vec<Bytes>,
    /// The number of unused indexes in `items`.
    gaps: usize,
    /// The memory of all keys and values in `items`, in bytes.
    item_bytes: usize,
}

impl External {
    pub fn with_capacity(count: usize) -> Self {
        Self { items: Vec::with_capacity(count), ..Self::default() }
    }

    pub fn get(&self, index: u16) -> &Bytes {
        &self.items[usize::from(index)]
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The bytes allocated for the long keys and values, and for the vector that lists them.
    pub fn memory(&self) -> usize {
        self.item_bytes + size_of::<Self>() + self.items.len() * size_of::<Bytes>()
    }

    /// The memory of the key or value at this index, including its entry in the list.
    pub fn memory_of(&self, index: u16) -> usize {
        item_memory(self.get(index)) + size_of::<Bytes>()
    }

    /// Stores an item at the lowest free index, and returns that index.
    pub fn insert(&mut self, bytes: Bytes) -> u16 {
        self.item_bytes += item_memory(&bytes);
        if self.gaps == 0 {
            self.items.reserve_exact(1);
            self.items.push(bytes);
            return self.items.len() as u16 - 1;
        }
        let gap = self.items.iter().position(Bytes::is_empty).expect("gaps are counted");
        self.items[gap] = bytes;
        self.gaps -= 1;
        gap as u16
    }

    pub fn replace(&mut self, index: u16, bytes: Bytes) {
        self.item_bytes = self.item_bytes + item_memory(&bytes) - item_memory(self.get(index));
        self.items[usize::from(index)] = bytes;
    }

    /// Overwrites an item in place if it has the same length and is not shared. Returns whether it did.
    pub fn overwrite(&mut self, index: u16, new: &[u8]) -> bool {
        let bytes = &mut self.items[usize::from(index)];
        if bytes.len() != new.len() || !bytes.is_unique() {
            return false;
        }
        let mut own = BytesMut::from(std::mem::take(bytes));
        own.copy_from_slice(new);
        *bytes = own.freeze();
        true
    }

    pub fn relocate(&mut self, mover: &mut Mover) {
        mover.vector(&mut self.items);
        self.items.iter_mut().for_each(|item| mover.bytes(item));
    }

    pub fn remove(&mut self, index: u16) {
        self.item_bytes -= item_memory(&std::mem::take(&mut self.items[usize::from(index)]));
        self.gaps += 1;
        while self.items.pop_if(|last| last.is_empty()).is_some() {
            self.gaps -= 1;
        }
    }
}

/// The resident memory of a long key or value. OS pages that the allocator adds by rounding up are never touched, so they do not count.
fn item_memory(bytes: &Bytes) -> usize {
    capacity(bytes.len()).min(bytes.len().next_multiple_of(SYSTEM_PAGE)) + OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn indexes_are_stable_and_memory_counts_only_live_items(steps in vec((0..8_u16, 1..9_000_usize, any::<bool>()), 0..60)) {
            let (mut external, mut model) = (External::default(), BTreeMap::new());
            for (index, length, stays) in steps {
                let bytes = Bytes::from(vec![0; length]);
                if model.remove(&index).is_none() {
                    let lowest = (0..).find(|index| !model.contains_key(index)).expect("one is free");
                    prop_assert_eq!(external.insert(bytes.clone()), lowest);
                    model.insert(lowest, bytes);
                } else if stays {
                    external.replace(index, bytes.clone());
                    model.insert(index, bytes);
                } else {
                    external.remove(index);
                }
                prop_assert!(model.iter().all(|(index, bytes)| external.get(*index) == bytes));
                let slots = model.keys().last().map_or(0, |last| usize::from(*last) + 1);
                let item_bytes: usize = model.values().map(item_memory).sum();
                prop_assert_eq!(external.memory(), item_bytes + size_of::<External>() + slots * size_of::<Bytes>());
            }
        }
    }
}
