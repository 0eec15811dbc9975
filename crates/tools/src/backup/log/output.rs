//! Divides the follower's records into segments, and hands them to the store in chunks.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::segment::{self, Header, Name, Record};
use super::store::{Chunk, Store, Writer};
use crate::backup::Failure;

const CHUNK_BYTES: usize = 4 << 20;
const SEGMENT_BYTES: u64 = 64 << 20;

/// How long a segment lasts in a directory, and in an object store, where it cannot be appended to.
pub const FILE_MS: u64 = 60_000;
const OBJECT_MS: u64 = 10_000;

/// How long an object store waits for cuts that have no new writes.
const IDLE_OBJECT_MS: u64 = 4_000;

/// The segment that is being written.
pub struct Output {
    /// The state after the last record.
    pub state: Header,
    writer: Writer,
    takes_whole_segments: bool,
    name: Name,
    /// When the segment began. Its name is later if the clock has been set back.
    began_ms: u64,
    has_cut: bool,
    has_data: bool,
    /// The bytes that were handed to the writer.
    sent: u64,
    buffer: Vec<u8>,
}

impl Output {
    /// Continues the store's log, or begins one for a mesh with `sharded` ranges.
    pub fn resume(store: Store, sharded: usize, as_of_ms: Arc<AtomicU64>, now_ms: u64) -> Result<Self, Failure> {
        let mut output = Self {
            state: store.resume()?.unwrap_or(Header { sharded, ..Header::default() }),
            takes_whole_segments: store.takes_whole_segments(),
            writer: store.into_writer(as_of_ms)?,
            name: Name { start_ms: 0, nonce: 0 },
            began_ms: 0,
            has_cut: false,
            has_data: false,
            sent: 0,
            buffer: Vec::new(),
        };
        output.begin_segment(now_ms);
        Ok(output)
    }

    fn begin_segment(&mut self, now_ms: u64) {
        let earliest_ms = self.state.previous.map_or(0, |(name, _)| name.start_ms + 1);
        self.name = Name { start_ms: now_ms.max(earliest_ms), nonce: rand::random() };
        self.began_ms = now_ms;
        self.has_cut = false;
        self.has_data = false;
        self.sent = 0;
        self.buffer = self.state.encode();
    }

    fn length(&self) -> u64 {
        self.sent + self.buffer.len() as u64
    }

    pub fn append(&mut self, record: &Record) -> Result<(), Failure> {
        let format = record.format();
        if format > self.state.format {
            self.state.format = format;
            // A cut may be under way, and the new segment must not begin after it.
            self.next_segment(self.state.spans.last().map_or(0, |span| span.to_ms + 1))?;
        }
        self.state.advance(record);
        match record {
            Record::Cut { is_complete, .. } => self.has_cut |= is_complete,
            _ => self.has_data = true,
        }
        let offset = self.length();
        segment::append(&mut self.buffer, offset, record);
        if self.buffer.len() >= CHUNK_BYTES { self.flush(false) } else { Ok(()) }
    }

    /// Stores the records up to a cut. For an object store that ends the segment, so a store that is
    /// slow gets fewer and longer ones.
    pub fn store_cut(&mut self, now_ms: u64) -> Result<(), Failure> {
        if !self.takes_whole_segments {
            return self.flush(false);
        }
        let is_due = self.has_data || now_ms.abs_diff(self.began_ms) >= IDLE_OBJECT_MS;
        if self.has_cut && is_due && !self.writer.is_busy() { self.next_segment(now_ms) } else { Ok(()) }
    }

    fn flush(&mut self, is_last: bool) -> Result<(), Failure> {
        let offset = self.sent;
        self.sent = self.length();
        let as_of_ms = self.state.spans.last().map_or(0, |span| span.to_ms);
        self.writer.send(Chunk { name: self.name, offset, bytes: std::mem::take(&mut self.buffer), is_last, as_of_ms })
    }

    pub fn is_full(&self, now_ms: u64) -> bool {
        let lifetime_ms = if self.takes_whole_segments { OBJECT_MS } else { FILE_MS };
        self.length() >= SEGMENT_BYTES || now_ms.abs_diff(self.began_ms) >= lifetime_ms
    }

    pub fn has_cut(&self) -> bool {
        self.has_cut
    }

    pub fn next_segment(&mut self, now_ms: u64) -> Result<(), Failure> {
        self.flush(true)?;
        self.state.previous = Some((self.name, self.sent));
        self.begin_segment(now_ms);
        Ok(())
    }

    /// Ends the last segment, unless nothing could be restored from it.
    pub fn finish(&mut self) -> Result<(), Failure> {
        if self.has_cut() { self.flush(true) } else { Ok(()) }
    }
}
