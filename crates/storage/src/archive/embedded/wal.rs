//! The write-ahead log for small appends: a file of fixed size that is written sequentially and then reused.
//!
//! A redb transaction takes several syncs, however small it is. A log entry takes one, of blocks that are already allocated, which
//! minimizes the latency of synchronous writes. When the log is full, a *checkpoint* moves its contents into redb in one transaction.
//! The checkpoint takes the next sequence number, and entries with lower numbers are obsolete.
//!
//! Each entry has a checksum over its number and payload, and is written twice, so one corrupt byte loses nothing. If an entry is
//! unreadable but a later one is readable, its changes are unknown, so all ranges are marked as damaged. Since redb transactions take
//! sequence numbers too, a lost transaction is detected the same way. Entry 0 is empty, and only ties the file to its redb database.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use keyval_messages::archive::Record;
use keyval_messages::chain::Change;
use keyval_messages::changes::{Changes, Reader, put_number};
use keyval_types::RangeId;
use redb::StorageBackend;

use super::super::piece;
use super::catalog::{copy, put_copy};

/// Entries are aligned to this many bytes, so that writing one never touches a disk page of another.
const BLOCK: usize = 4 << 10;

/// The size of an entry's header: the length of its checksum and payload, then its sequence number.
const HEADER_BYTES: usize = 4 + 8;

/// The approximate encoded size of a record without its changes.
const RECORD_OVERHEAD: usize = 32;

/// The pseudo range id in the checksum of an entry.
const WAL_RANGE: RangeId = RangeId(u16::MAX - 1);

/// The log file and its write position.
#[derive(Debug)]
pub struct Wal {
    file: Box<dyn StorageBackend>,
    length: usize,
    /// A random part of every checksum, so that a client cannot store a value that looks like a valid entry.
    salt: u64,
    /// The byte offset of the next entry.
    offset: usize,
    /// The sequence number of the last entry or checkpoint.
    last: u64,
}

/// The entries found when the log is opened.
#[derive(Debug, PartialEq)]
pub struct Replay {
    /// The records of the entries, in order. `None` if an entry is unreadable, which makes the later ones useless.
    pub records: Option<Vec<Record>>,
    /// The last sequence number in use.
    pub last: u64,
}

impl Wal {
    /// Creates an empty log of `length` bytes. The file is filled with zeros, so that later syncs need not update its size or its
    /// block allocation.
    pub fn create(file: Box<dyn StorageBackend>, length: usize, salt: u64) -> io::Result<Self> {
        file.set_len(length as u64)?;
        file.write(0, &vec![0; length])?;
        let mut wal = Self { file, length, salt, offset: 0, last: 0 };
        wal.put(WalEntry::of(&[]), 0)?;
        Ok(wal)
    }

    /// Opens a log that was created with this length and salt, and reads the entries after the checkpoint numbered `checkpoint`. `None` if
    /// the file is truncated or belongs to another archive.
    pub fn open(
        file: Box<dyn StorageBackend>,
        length: usize,
        salt: u64,
        checkpoint: u64,
    ) -> io::Result<Option<(Self, Replay)>> {
        let mut encoded = vec![0; length];
        if file.len()? != length as u64 {
            return Ok(None);
        }
        if let Err(error) = file.read(0, &mut encoded) {
            // Read block by block: an entry in a bad block may still be readable from its second copy.
            let readable = encoded.chunks_mut(BLOCK).zip(0..).filter_map(|(block, number)| {
                let read = file.read(number * BLOCK as u64, block);
                if read.is_err() {
                    block.fill(0);
                }
                read.ok()
            });
            if readable.count() == 0 {
                return Err(error);
            }
        }
        let mut wal = Self { file, length, salt, offset: 0, last: 0 };
        if ![0, BLOCK].iter().any(|offset| wal.parse_entry(&encoded[*offset..]).is_some_and(|(number, _)| number == 0))
        {
            return Ok(None);
        }
        let replay = wal.read(&encoded, checkpoint);
        wal.last = replay.last;
        wal.rewind();
        Ok(Some((wal, replay)))
    }

    fn read(&self, encoded: &[u8], checkpoint: u64) -> Replay {
        let (mut found, mut offset) = (BTreeMap::new(), 0);
        while offset < encoded.len() {
            let wal_entry = self.parse_entry(&encoded[offset..]);
            offset += wal_entry.map_or(BLOCK, |(_, payload)| entry_size(payload.len()) / 2);
            if let Some((number, payload)) = wal_entry.filter(|(number, _)| *number > checkpoint) {
                found.entry(number).or_insert(payload);
            }
        }
        let last = found.keys().last().copied().unwrap_or(checkpoint);
        let each = found.into_iter().zip(checkpoint + 1..).map(|((number, payload), expected)| {
            read_all(Bytes::copy_from_slice(payload)).filter(|_| number == expected)
        });
        Replay { records: each.collect::<Option<Vec<_>>>().map(|records| records.concat()), last }
    }

    /// Parses the entry at the start of the bytes into its sequence number and payload.
    fn parse_entry<'a>(&self, encoded: &'a [u8]) -> Option<(u64, &'a [u8])> {
        let (length, rest) = encoded.split_first_chunk::<4>()?;
        let (number, rest) = rest.split_first_chunk::<8>()?;
        let (length, number) = (u32::from_le_bytes(*length) as usize, u64::from_le_bytes(*number));
        let payload = piece::unseal(rest.get(..length)?, WAL_RANGE, number ^ self.salt).ok()?;
        Some((number, payload))
    }

    /// The sequence number of the next entry or checkpoint.
    pub fn next(&self) -> u64 {
        self.last + 1
    }

    /// Whether an entry with this payload size fits without a checkpoint.
    pub fn has_room(&self, payload_len: usize) -> bool {
        self.offset + entry_size(payload_len) <= self.length
    }

    /// Appends an entry, which is durable when this returns.
    pub fn write(&mut self, wal_entry: WalEntry) -> io::Result<()> {
        self.put(wal_entry, self.next())
    }

    fn put(&mut self, mut wal_entry: WalEntry, number: u64) -> io::Result<()> {
        let encoded = &mut wal_entry.0;
        let length = (encoded.len() - HEADER_BYTES) as u32;
        encoded[..4].copy_from_slice(&length.to_le_bytes());
        encoded[4..HEADER_BYTES].copy_from_slice(&number.to_le_bytes());
        piece::seal(&mut encoded[HEADER_BYTES..], WAL_RANGE, number ^ self.salt);
        encoded.resize(encoded.len().next_multiple_of(BLOCK), 0);
        encoded.extend_from_within(..);
        self.file.write(self.offset as u64, encoded)?;
        self.file.sync_data()?;
        self.offset += encoded.len();
        self.last = number;
        Ok(())
    }

    /// Records a checkpoint, which takes the next sequence number, and rewinds the log.
    pub fn record_checkpoint(&mut self) {
        self.last += 1;
        self.rewind();
    }

    fn rewind(&mut self) {
        self.offset = entry_size(0);
    }
}

/// The file space that both copies of an entry with this payload size take.
fn entry_size(payload_len: usize) -> usize {
    2 * (HEADER_BYTES + piece::begin().len() + payload_len).next_multiple_of(BLOCK)
}

/// An encoded log entry, with room for its header and checksum.
#[derive(Debug)]
pub struct WalEntry(Vec<u8>);

impl WalEntry {
    /// Encodes the records.
    pub fn of(records: &[Record]) -> Self {
        let payload_len = records.iter().map(|record| RECORD_OVERHEAD + record.changes.bytes()).sum();
        let mut encoded = Vec::with_capacity(entry_size(payload_len));
        encoded.resize(HEADER_BYTES, 0);
        encoded.extend(piece::begin());
        for Record { range, copy, changes } in records {
            put_number(&mut encoded, u64::from(range.0) << 1 | u64::from(changes.starts_with_clear()));
            put_copy(&mut encoded, *copy);
            put_number(&mut encoded, changes.encoded_segments().map(|part| part.len() as u64).sum());
            changes.encoded_segments().for_each(|part| encoded.extend_from_slice(&part));
        }
        Self(encoded)
    }

    /// The size of the payload in bytes.
    pub fn payload_len(&self) -> usize {
        self.0.len() - HEADER_BYTES - piece::begin().len()
    }
}

fn read_all(encoded: Bytes) -> Option<Vec<Record>> {
    let (mut reader, mut records) = (Reader::new(encoded), Vec::new());
    while !reader.is_at_end() {
        let first = reader.number()?;
        let (range, copy) = (RangeId(u16::try_from(first >> 1).ok()?), copy(&mut reader)?);
        let length = usize::try_from(reader.number()?).ok()?;
        let (end, mut changes) = (reader.offset().checked_add(length)?, Changes::default());
        if first & 1 == 1 {
            changes.push(&Change::Clear);
        }
        while reader.offset() < end {
            changes.push(&reader.change()?);
        }
        records.push(Record { range, copy, changes });
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use keyval_messages::archive::ArchivedCopy;
    use keyval_types::{Epoch, Generation, Sequence, Stamp};
    use redb::backends::InMemoryBackend;

    use super::*;

    #[test]
    fn a_log_record_keeps_its_released_bytes() {
        let released = b"\x16\0\0\0\x01\0\0\0\0\0\0\0\x0d\x0b\xa4\x8e\x11\x53\xf5\x04\
            \xd9\x04\x02\x05\x03\x04\xf4\x03\x05\x02\x03key";
        let applied = Stamp { epoch: Epoch(4), sequence: Sequence(500) };
        let copy = Some(ArchivedCopy { epoch: Epoch(5), generation: Generation(3), applied, whole: true });
        let changes = vec![Change::Clear, Change::Delete(Bytes::from_static(b"key"))].into();
        let records = vec![Record { range: RangeId(300), copy, changes }];

        let mut wal = Wal::create(Box::new(InMemoryBackend::new()), 4 * BLOCK, 77).unwrap();
        wal.write(WalEntry::of(&records)).unwrap();
        let mut block = vec![0; BLOCK];
        wal.file.read(entry_size(0) as u64, &mut block).unwrap();
        assert_eq!(&block[..released.len()], released);

        let (number, body) = wal.parse_entry(released).expect("the checksum matches");
        assert_eq!((number, read_all(Bytes::copy_from_slice(body))), (wal.last, Some(records)));
    }
}
