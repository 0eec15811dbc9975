//! The long keys and values of one page, each in memory of its own and under a number that its record has.

use bytes::{Bytes, BytesMut};

use super::page::capacity;

/// What an allocator and [`Bytes`] need beside the bytes themselves, once these were shared.
const BESIDE: usize = 2 * size_of::<Bytes>();
/// Bytes that an operating system gives at a time, on most machines.
const SYSTEM_PAGE: usize = 4 << 10;

/// Long keys and values.
#[derive(Clone, Debug, Default)]
pub(super) struct Outside {
    /// Empty where there is none any more; the last is not.
    all: Vec<Bytes>,
    /// How many are empty.
    gaps: usize,
    /// What the others take.
    taken: usize,
}

impl Outside {
    pub fn with_room(count: usize) -> Self {
        Self { all: Vec::with_capacity(count), ..Self::default() }
    }

    pub fn get(&self, number: u16) -> &Bytes {
        &self.all[usize::from(number)]
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// What it has allocated.
    pub fn memory(&self) -> usize {
        self.taken + size_of::<Self>() + self.all.len() * size_of::<Bytes>()
    }

    /// What one of them takes of that.
    pub fn memory_of(&self, number: u16) -> usize {
        taken(self.get(number)) + size_of::<Bytes>()
    }

    /// Gives its number.
    pub fn keep(&mut self, bytes: Bytes) -> u16 {
        self.taken += taken(&bytes);
        if self.gaps == 0 {
            self.all.reserve_exact(1);
            self.all.push(bytes);
            return self.all.len() as u16 - 1;
        }
        let gap = self.all.iter().position(Bytes::is_empty).expect("gaps are counted");
        self.all[gap] = bytes;
        self.gaps -= 1;
        gap as u16
    }

    /// These bytes take the place of those that had this number.
    pub fn exchange(&mut self, number: u16, bytes: Bytes) {
        self.taken = self.taken + taken(&bytes) - taken(self.get(number));
        self.all[usize::from(number)] = bytes;
    }

    /// Writes over those that have this number, if they are as many and nobody else has a share in them. Says whether it did.
    pub fn overwrite(&mut self, number: u16, new: &[u8]) -> bool {
        let bytes = &mut self.all[usize::from(number)];
        if bytes.len() != new.len() || !bytes.is_unique() {
            return false;
        }
        let mut own = BytesMut::from(std::mem::take(bytes));
        own.copy_from_slice(new);
        *bytes = own.freeze();
        true
    }

    pub fn forget(&mut self, number: u16) {
        self.taken -= taken(&std::mem::take(&mut self.all[usize::from(number)]));
        self.gaps += 1;
        while self.all.pop_if(|last| last.is_empty()).is_some() {
            self.gaps -= 1;
        }
    }
}

/// Of the room that an allocator gives beyond some bytes, whole pages of the system are never touched.
fn taken(bytes: &Bytes) -> usize {
    capacity(bytes.len()).min(bytes.len().next_multiple_of(SYSTEM_PAGE)) + BESIDE
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_keep_their_bytes_and_memory_is_that_of_those_left(steps in vec((0..8_u16, 1..9_000_usize, any::<bool>()), 0..60)) {
            let (mut outside, mut model) = (Outside::default(), BTreeMap::new());
            for (number, length, stays) in steps {
                let bytes = Bytes::from(vec![0; length]);
                if model.remove(&number).is_none() {
                    let lowest = (0..).find(|number| !model.contains_key(number)).expect("one is free");
                    prop_assert_eq!(outside.keep(bytes.clone()), lowest);
                    model.insert(lowest, bytes);
                } else if stays {
                    outside.exchange(number, bytes.clone());
                    model.insert(number, bytes);
                } else {
                    outside.forget(number);
                }
                prop_assert!(model.iter().all(|(number, bytes)| outside.get(*number) == bytes));
                let places = model.keys().last().map_or(0, |last| usize::from(*last) + 1);
                let theirs: usize = model.values().map(taken).sum();
                prop_assert_eq!(outside.memory(), theirs + size_of::<Outside>() + places * size_of::<Bytes>());
            }
        }
    }
}
