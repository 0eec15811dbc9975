//! The ring: a file for each worker, which holds the writes that the archive has yet to sync (guard D1 in docs/internals/protocol.md).
//!
//! The file is never synced. A write that the kernel has outlasts its process, so a replica acknowledges a write only once it is
//! here or in the archive. After a restart, `replay` adds the ring's writes to the archive.
//!
//! All writes of one step form a *frame*, which takes one system call. Frames follow each other around the file, and their space is
//! reused once the archive has confirmed their writes. The writes of a frame that has no room, or that the disk refuses, wait for
//! the archive instead.
//!
//! # Format 1
//!
//! Numbers are little-endian. A frame begins at a multiple of 32 bytes, and never wraps. It is a [`FrameHeader`], and then each
//! [`EntryHeader`] with its changes, in the encoding of `keyval_messages::changes`.

use bytes::{Buf, BufMut};
use keyval_messages::changes::put_change;
use keyval_messages::writes::WriteRef;
use keyval_types::{Epoch, Generation, Incarnation, RangeId, Sequence, Stamp};
use twox_hash::XxHash3_64;

pub(super) const FRAME_ALIGNMENT: usize = 32;

/// A frame takes at most this fraction of the ring. The archive is flushed early whenever that much has been written.
const FRACTION: usize = 4;

/// The start of a frame, after its checksum of eight bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameHeader {
    /// Where the frame is in the file. Most other bytes fail this test, so that they need no checksum.
    pub offset: u32,
    /// The length of the entries.
    pub length: u32,
    /// With `position`, the order of the frames.
    pub incarnation: Incarnation,
    /// The bytes that this incarnation has written or skipped before the frame.
    pub position: u64,
}

impl FrameHeader {
    /// The length with the checksum.
    const BYTES: usize = 32;
    const CHECKSUM_BYTES: usize = 8;

    /// Completes a frame whose entries are in place. The salt keeps the bytes of a client's value from passing for a frame.
    fn seal(self, frame: &mut [u8], salt: u64) {
        let (checksum, covered) = frame.split_at_mut(Self::CHECKSUM_BYTES);
        let mut fields = &mut *covered;
        fields.put_u32_le(self.offset);
        fields.put_u32_le(self.length);
        fields.put_u64_le(self.incarnation.0);
        fields.put_u64_le(self.position);
        checksum.copy_from_slice(&XxHash3_64::oneshot_with_seed(salt, covered).to_le_bytes());
    }

    /// The intact frame at this offset of a ring, with its entries.
    pub fn parse(file: &[u8], offset: usize, salt: u64) -> Option<(Self, &[u8])> {
        let frame = &file[offset..];
        let mut fields = frame.get(..Self::BYTES)?;
        let checksum = fields.get_u64_le();
        let header = Self {
            offset: Some(fields.get_u32_le()).filter(|stored| *stored as usize == offset)?,
            length: fields.get_u32_le(),
            incarnation: Incarnation(fields.get_u64_le()),
            position: fields.get_u64_le(),
        };
        let frame = frame.get(..Self::BYTES + header.length as usize)?;
        let is_intact = checksum == XxHash3_64::oneshot_with_seed(salt, &frame[Self::CHECKSUM_BYTES..]);
        is_intact.then(|| (header, &frame[Self::BYTES..]))
    }
}

/// Describes one entry of a shard's log. Four bytes with the length of its changes follow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryHeader {
    pub range: RangeId,
    pub stamp: Stamp,
    /// A range of the shard, and the stamp that it has in every copy which this entry directly follows.
    pub after: (RangeId, Stamp),
    /// The replica's epoch and generation. A joiner also receives the entries of earlier ones.
    pub epoch: Epoch,
    pub generation: Generation,
    /// Whether the next entry belongs to the same write.
    pub is_continued: bool,
}

impl EntryHeader {
    /// The length with that of the changes.
    const BYTES: usize = 57;

    #[inline(always)]
    fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let (after_range, after) = self.after;
        let numbers = [
            self.stamp.epoch.0,
            self.stamp.sequence.0,
            after.epoch.0,
            after.sequence.0,
            self.epoch.0,
            self.generation.0,
        ];
        bytes[..48].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        bytes[48..52].copy_from_slice([self.range.0, after_range.0].map(u16::to_le_bytes).as_flattened());
        bytes[52] = u8::from(self.is_continued);
        bytes
    }

    /// Takes the next entry and its changes off the entries of a frame.
    pub(super) fn take<'a>(entries: &mut &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut fields = entries.split_off(..Self::BYTES)?;
        let mut take_stamp = || Stamp { epoch: Epoch(fields.get_u64_le()), sequence: Sequence(fields.get_u64_le()) };
        let stamp = take_stamp();
        let after = take_stamp();
        let header = Self {
            stamp,
            epoch: Epoch(fields.get_u64_le()),
            generation: Generation(fields.get_u64_le()),
            range: RangeId(fields.get_u16_le()),
            after: (RangeId(fields.get_u16_le()), after),
            is_continued: fields.get_u8() != 0,
        };
        Some((header, entries.split_off(..fields.get_u32_le() as usize)?))
    }
}

/// A store's next frame, and the used part of its ring.
#[derive(Clone, Debug, Default)]
pub struct Ring {
    frame: Vec<u8>,
    /// Whether the next frame has outgrown its limit, so that none of its writes is kept.
    is_oversized: bool,
    /// The shards with writes in the next frame.
    shards: Vec<RangeId>,
    /// Whether an acknowledgement waits for nothing but the next frame.
    is_awaited: bool,
    /// Where the last frame has ended. Positions grow without end, and wrap around the file.
    position: u64,
    /// The frames before this position have been handed to the archive.
    flushed: u64,
    /// The frames before this position are durable in the archive.
    freed: u64,
}

impl Ring {
    /// Whether there are writes for [`Ring::write`].
    #[inline]
    pub fn has_writes(&self) -> bool {
        !self.shards.is_empty()
    }

    /// Whether the next frame should be written before the store's next step, which can then acknowledge its writes.
    #[inline]
    pub fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Lists a shard that has its first write in the next frame.
    #[inline]
    pub(super) fn list(&mut self, shard: RangeId, is_awaited: bool) {
        self.shards.push(shard);
        self.is_awaited |= is_awaited;
    }

    /// Adds an entry, whose changes have about `data_bytes`, to the next frame.
    #[inline(always)]
    pub(crate) fn push(&mut self, header: &EntryHeader, write: WriteRef<'_>, data_bytes: usize, capacity: usize) {
        self.is_oversized |= self.frame.len() + data_bytes > capacity / FRACTION;
        if self.is_oversized {
            return;
        }
        if self.frame.is_empty() {
            self.frame.extend_from_slice(&[0; FrameHeader::BYTES]);
        }
        self.frame.extend_from_slice(&header.encode());
        let start = self.frame.len();
        match write {
            WriteRef::Packed(changes) => self.frame.extend_from_slice(changes),
            _ => write.changes().for_each(|change| put_change(&mut self.frame, change)),
        }
        let length = (self.frame.len() - start) as u32;
        self.frame[start - 4..start].copy_from_slice(&length.to_le_bytes());
    }

    /// Passes the next frame and its offset to `write`, if the ring has room for it. Returns whether the kernel has the frame, and
    /// moves the shards of its writes to `shards`.
    #[inline]
    pub fn write(
        &mut self,
        (salt, incarnation): (u64, Incarnation),
        capacity: usize,
        shards: &mut Vec<RangeId>,
        write: impl FnOnce(u64, &[u8]) -> bool,
    ) -> bool {
        let capacity = capacity as u64;
        let length = self.frame.len().next_multiple_of(FRAME_ALIGNMENT) as u64;
        let mut position = self.position;
        if position % capacity + length > capacity {
            position = position.next_multiple_of(capacity);
        }
        let mut is_written = false;
        if !self.is_oversized && position + length <= self.freed + capacity {
            let offset = position % capacity;
            let entries = (self.frame.len() - FrameHeader::BYTES) as u32;
            FrameHeader { offset: offset as u32, length: entries, incarnation, position }.seal(&mut self.frame, salt);
            is_written = write(offset, &self.frame);
            self.position = position + length;
        }
        self.frame.clear();
        self.is_oversized = false;
        self.is_awaited = false;
        shards.append(&mut self.shards);
        is_written
    }

    /// Whether the archive should be flushed now, so that the ring keeps room.
    #[inline]
    pub fn needs_flush(&self, capacity: usize) -> bool {
        self.position - self.flushed > (capacity / FRACTION) as u64
    }

    /// Records that the archive has been handed all writes so far. Returns the position for [`Ring::free`].
    pub(super) fn on_flush(&mut self) -> u64 {
        self.flushed = self.position;
        self.flushed
    }

    /// Frees the frames before a position, because the archive has synced their writes.
    pub(super) fn free(&mut self, position: u64) {
        self.freed = position;
    }
}
