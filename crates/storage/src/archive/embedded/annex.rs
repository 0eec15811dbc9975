//! The annex: a value log outside redb, which holds the changes of each large append in one contiguous extent.
//!
//! Most of these changes are superseded before compaction and never read. In redb they would be copied between pages, and read again
//! to be deleted. Here they cost one write. (Values are separated from their index, as in WiscKey: Lu et al., FAST 2016.)
//!
//! redb alone decides which extents are live. An extent is synced before the transaction that refers to it, and is free after the
//! transaction that deletes the reference. So the file needs no ordering, end marker or recovery: whatever is unreferenced is free.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use redb::StorageBackend;

use super::super::piece::Location;
use super::catalog::{SEGMENT_BITS, append_of, first_segment};

/// Extents are aligned to this many bytes, so that writing one never touches a disk page of another.
pub const BLOCK: u64 = 16 << 10;

/// This bit in a segment number marks a segment in the annex. The lower bits are its block index, which limits the file to 128 GiB.
const IN_ANNEX: u64 = 1 << (SEGMENT_BITS - 1);

/// The value log file, and the map of which parts of it are in use.
#[derive(Debug)]
pub struct Annex {
    file: Arc<dyn StorageBackend>,
    /// The byte ranges in use, sorted by offset, each with the number of the append that wrote it.
    extents: Vec<(Range<u64>, u64)>,
}

/// The byte offset of a segment in the annex, or `None` if the segment is stored in redb.
pub fn start_of(segment: u64) -> Option<u64> {
    (segment & IN_ANNEX != 0).then_some(segment % IN_ANNEX * BLOCK)
}

impl Annex {
    /// Starts with the whole file free. [`Self::mark_used`] registers the live extents.
    pub fn new(file: Arc<dyn StorageBackend>) -> Self {
        Self { file, extents: Vec::new() }
    }

    /// A handle to the file, for readers.
    pub fn file(&self) -> Arc<dyn StorageBackend> {
        self.file.clone()
    }

    /// Finds the first gap of `bytes` bytes, and returns the segment number that addresses it. `None` if the annex cannot hold them.
    pub fn find_room(&self, append: u64, bytes: usize) -> Option<u64> {
        let (bytes, mut start) = (u64::from(u32::try_from(bytes).ok()?), 0);
        for (extent, _) in &self.extents {
            if start + bytes <= extent.start {
                break;
            }
            start = extent.end.next_multiple_of(BLOCK);
        }
        (start / BLOCK < IN_ANNEX).then_some(first_segment(append) + IN_ANNEX + start / BLOCK)
    }

    /// Writes and syncs a segment at the place that [`Self::find_room`] chose. Pads it to whole blocks, because the kernel would
    /// otherwise read a partly written page first.
    pub fn write(&self, segment: u64, encoded: &mut Vec<u8>) -> io::Result<()> {
        let start = start_of(segment).expect("the segment number is from `find_room`");
        encoded.resize(encoded.len().next_multiple_of(BLOCK as usize), 0);
        let end = start + encoded.len() as u64;
        if self.file.len()? < end {
            self.file.set_len(end)?;
        }
        self.file.write(start, encoded)?;
        self.file.sync_data()
    }

    /// Marks the bytes of a committed append as used. `last` locates the append's last run of changes, and so the extent's end.
    pub fn mark_used(&mut self, last: Location) {
        let Some(start) = start_of(last.segment) else { return };
        let place = self.extents.partition_point(|(extent, _)| extent.start < start);
        let end = start + u64::from(last.from) + u64::from(last.length);
        self.extents.insert(place, (start..end, append_of(last.segment)));
    }

    /// Frees the extent of an append that was deleted from redb.
    pub fn free(&mut self, append: u64) {
        self.extents.retain(|(_, of)| *of != append);
    }

    /// Whether the file is long enough to contain all extents in use.
    pub fn is_complete(&self) -> io::Result<bool> {
        Ok(self.end() <= self.file.len()?)
    }

    /// Truncates the free space at the end of the file.
    pub fn truncate(&self) -> io::Result<()> {
        let end = self.end().next_multiple_of(BLOCK);
        if end < self.file.len()? { self.file.set_len(end) } else { Ok(()) }
    }

    /// The bytes that are in use.
    pub fn used(&self) -> u64 {
        self.extents.iter().map(|(extent, _)| extent.end - extent.start).sum()
    }

    /// The offset behind the last byte that is in use.
    pub fn end(&self) -> u64 {
        self.extents.last().map_or(0, |(extent, _)| extent.end)
    }
}
