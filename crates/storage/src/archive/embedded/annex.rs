//! Where the changes of large appends lie: in a file beside the store, each append's in one stretch.
//!
//! Most of them are never read: they are overtaken before anybody folds them. In the store each would be copied from page to page, and
//! read once more to be deleted. Here it costs one write. (Values apart from their index, as in WiscKey: Lu et al., FAST 2016.)
//!
//! The store alone says what counts. A stretch is stable before the transaction whose news name it, and is free after the one that deletes
//! these. So the file needs no order, no end and no repair: what no news name is free, whatever stands there.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use redb::StorageBackend;

use super::super::piece::Place;
use super::held::{SHEET_BITS, append_of, first_sheet};

/// Stretches begin here or there, so that writing one touches no page of the disk that has another.
pub const BLOCK: u64 = 16 << 10;

/// Set in the number of a sheet that lies here. The bits below it say at which block: so the file has 128 GiB at most.
const HERE: u64 = 1 << (SHEET_BITS - 1);

/// The file, and what of it is in use.
#[derive(Debug)]
pub struct Annex {
    file: Arc<dyn StorageBackend>,
    /// Which bytes belong to which append, in the order of the file.
    stretches: Vec<(Range<u64>, u64)>,
}

/// At which byte of the file a sheet begins; none for one that the store has.
pub fn start_of(sheet: u64) -> Option<u64> {
    (sheet & HERE != 0).then_some(sheet % HERE * BLOCK)
}

impl Annex {
    /// One of which nothing is in use until it is told so.
    pub fn new(file: Arc<dyn StorageBackend>) -> Self {
        Self { file, stretches: Vec::new() }
    }

    /// For who reads.
    pub fn file(&self) -> Arc<dyn StorageBackend> {
        self.file.clone()
    }

    /// The number for a sheet of this append: by the first place where so many bytes are free. None: it cannot lie here.
    pub fn find_room(&self, append: u64, bytes: usize) -> Option<u64> {
        let (bytes, mut start) = (u64::from(u32::try_from(bytes).ok()?), 0);
        for (stretch, _) in &self.stretches {
            if start + bytes <= stretch.start {
                break;
            }
            start = stretch.end.next_multiple_of(BLOCK);
        }
        (start / BLOCK < HERE).then_some(first_sheet(append) + HERE + start / BLOCK)
    }

    /// Writes a sheet for which room was found, and pads it: of half a page the system would read the other half first. It is stable when
    /// this returns.
    pub fn write(&self, sheet: u64, text: &mut Vec<u8>) -> io::Result<()> {
        let start = start_of(sheet).expect("room was found for it");
        text.resize(text.len().next_multiple_of(BLOCK as usize), 0);
        let end = start + text.len() as u64;
        if self.file.len()? < end {
            self.file.set_len(end)?;
        }
        self.file.write(start, text)?;
        self.file.sync_data()
    }

    /// The store has the news of an append whose last piece is this.
    pub fn hold(&mut self, last: Place) {
        let Some(start) = start_of(last.sheet) else { return };
        let place = self.stretches.partition_point(|(stretch, _)| stretch.start < start);
        let end = start + u64::from(last.from) + u64::from(last.length);
        self.stretches.insert(place, (start..end, append_of(last.sheet)));
    }

    /// The store has the news of this append no more.
    pub fn free(&mut self, append: u64) {
        self.stretches.retain(|(_, of)| *of != append);
    }

    /// Whether the file reaches as far as it is in use.
    pub fn is_whole(&self) -> io::Result<bool> {
        Ok(self.end() <= self.file.len()?)
    }

    /// Gives back to the system what is free at its end.
    pub fn shorten(&self) -> io::Result<()> {
        let end = self.end().next_multiple_of(BLOCK);
        if end < self.file.len()? { self.file.set_len(end) } else { Ok(()) }
    }

    /// The bytes that are in use.
    pub fn used(&self) -> u64 {
        self.stretches.iter().map(|(stretch, _)| stretch.end - stretch.start).sum()
    }

    /// The offset behind the last byte that is in use.
    pub fn end(&self) -> u64 {
        self.stretches.last().map_or(0, |(stretch, _)| stretch.end)
    }
}
