//! A file whose changes stay in memory.
//!
//! Opening an archive writes to it: redb recovers, and the write-ahead log is replayed. Over these files that succeeds on a full or
//! read-only disk, so the archive can still be read. The underlying file must not change while the overlay is in use.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::StorageBackend;

const PAGE_BYTES: u64 = 4 << 10;

#[derive(Debug)]
pub struct Overlay<F> {
    file: F,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    length: u64,
    /// How many bytes of the underlying file still show through. Truncation lowers it, and unchanged bytes beyond it read as
    /// zeros.
    visible: u64,
    /// The changed pages, by offset.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl<F: StorageBackend> Overlay<F> {
    pub fn new(file: F) -> io::Result<Self> {
        let length = file.len()?;
        Ok(Self { file, state: Mutex::new(State { length, visible: length, pages: BTreeMap::new() }) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_underlying(&self, visible: u64, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let length = visible.saturating_sub(offset).min(out.len() as u64) as usize;
        let (stored, zeros) = out.split_at_mut(length);
        zeros.fill(0);
        if stored.is_empty() { Ok(()) } else { self.file.read(offset, stored) }
    }
}

/// Splits a span of the file by page. Yields each page's offset, and the overlap as indices into the page and into the span.
fn pages_of(offset: u64, length: usize) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> {
    let end = offset + length as u64;
    (offset - offset % PAGE_BYTES..end).step_by(PAGE_BYTES as usize).map(move |page| {
        let relative_to = |base| (page.max(offset) - base) as usize..((page + PAGE_BYTES).min(end) - base) as usize;
        (page, relative_to(page), relative_to(offset))
    })
}

impl<F: StorageBackend> StorageBackend for Overlay<F> {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let state = self.state();
        if offset.saturating_add(out.len() as u64) > state.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.read_underlying(state.visible, offset, out)?;
        for (page, in_page, in_span) in pages_of(offset, out.len()) {
            if let Some(page) = state.pages.get(&page) {
                out[in_span].copy_from_slice(&page[in_page]);
            }
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut state = self.state();
        (state.length, state.visible) = (length, state.visible.min(length));
        state.pages.retain(|page, _| *page < length);
        if let Some(last) = state.pages.get_mut(&(length - length % PAGE_BYTES)) {
            last[(length % PAGE_BYTES) as usize..].fill(0);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let state = &mut *self.state();
        for (page, in_page, in_span) in pages_of(offset, data.len()) {
            let page = match state.pages.entry(page) {
                Entry::Occupied(changed) => changed.into_mut(),
                Entry::Vacant(unchanged) => {
                    let mut bytes = vec![0; PAGE_BYTES as usize];
                    self.read_underlying(state.visible, page, &mut bytes)?;
                    unchanged.insert(bytes)
                }
            };
            page[in_page].copy_from_slice(&data[in_span]);
        }
        state.length = state.length.max(offset + data.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::disk::Disk;

    proptest! {
        #[test]
        fn it_behaves_like_a_file_and_changes_none(steps in vec((any::<bool>(), 0..20_000_usize, 0..9_000_usize), 0..12)) {
            let original: Vec<u8> = (0..10_000_u32).map(|index| (index % 251) as u8 + 1).collect();
            let (disk, mut model) = (Disk::with(original.clone()), original.clone());
            let overlay = Overlay::new(disk.clone()).unwrap();
            for (number, (truncates, offset, length)) in (1..).zip(steps) {
                if truncates {
                    model.resize(offset, 0);
                    overlay.set_len(offset as u64).unwrap();
                } else {
                    model.resize(model.len().max(offset + length), 0);
                    model[offset..offset + length].fill(number);
                    overlay.write(offset as u64, &vec![number; length]).unwrap();
                }
                let start = length.min(model.len());
                let mut read = vec![9; overlay.len().unwrap() as usize - start];
                overlay.read(start as u64, &mut read).unwrap();
                prop_assert!(read == model[start..]);
            }
            prop_assert!(disk.bytes() == original);
        }
    }
}
