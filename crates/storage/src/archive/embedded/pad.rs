//! Where little appends stand first: a file of one length that is written from its beginning to its end, and then again.
//!
//! A transaction of the store takes several syncs, however little it says; a note takes one, of bytes that the file has already. So whoever
//! waits for each write waits no longer than the disk takes. Once the pad is full, one transaction takes all that stands there into the store, with
//! the number after theirs: what has a lower one is old.
//!
//! A note has a checksum over its number and what it says, and stands twice: a changed byte costs nothing. Where a later one can be read and
//! one before it cannot, nobody knows what that changed: all copies are lost then, and each says so. Transactions of the store take numbers as well, so
//! one that is missing there is noticed, too. The first note says no more than that this is the pad of that store.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use redb::StorageBackend;

use super::super::piece;
use super::held::{copy, put_copy};
use keyval_messages::archive::Record;
use keyval_messages::chain::Change;
use keyval_messages::changes::{Changes, Reader, put_number};
use keyval_types::RangeId;

/// Notes begin here or there, so that writing one touches no page of the disk that has another.
const BLOCK: usize = 4 << 10;

/// The length of what it says, with its checksum, and its number.
const HEAD: usize = 4 + 8;

/// About what a record takes beside its changes.
const WORD: usize = 32;

/// Notes belong to no range.
const NOTES: RangeId = RangeId(u16::MAX - 1);

/// The file, and where the next note will stand.
#[derive(Debug)]
pub struct Pad {
    file: Box<dyn StorageBackend>,
    length: usize,
    /// Part of each checksum: whoever knows what clients write does not know how to write a note.
    salt: u64,
    place: usize,
    last: u64,
}

/// What stands in a pad.
#[derive(Debug, PartialEq)]
pub struct Notes {
    /// What they say, in their order. None: one of them cannot be read, and those behind it say little without it.
    pub records: Option<Vec<Record>>,
    /// The number of the last.
    pub last: u64,
}

impl Pad {
    /// Begins one of this length, with nothing in it. What is written later changes neither the length of the file nor where it is on the
    /// disk: so a sync has no more to do than that.
    pub fn begin(file: Box<dyn StorageBackend>, length: usize, salt: u64) -> io::Result<Self> {
        file.set_len(length as u64)?;
        file.write(0, &vec![0; length])?;
        let mut pad = Self { file, length, salt, place: 0, last: 0 };
        pad.put(Note::of(&[]), 0)?;
        Ok(pad)
    }

    /// Opens one that was begun with the same, and reads what was noted since the store took what has this number. None: it is another one, or not
    /// whole.
    pub fn open(
        file: Box<dyn StorageBackend>,
        length: usize,
        salt: u64,
        taken: u64,
    ) -> io::Result<Option<(Self, Notes)>> {
        let mut text = vec![0; length];
        if file.len()? != length as u64 {
            return Ok(None);
        }
        if let Err(error) = file.read(0, &mut text) {
            // Each note has another place that may be read.
            let readable = text.chunks_mut(BLOCK).zip(0..).filter_map(|(block, number)| {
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
        let mut pad = Self { file, length, salt, place: 0, last: 0 };
        if ![0, BLOCK].iter().any(|place| pad.note(&text[*place..]).is_some_and(|(number, _)| number == 0)) {
            return Ok(None);
        }
        let notes = pad.read(&text, taken);
        pad.last = notes.last;
        pad.begin_anew();
        Ok(Some((pad, notes)))
    }

    fn read(&self, text: &[u8], taken: u64) -> Notes {
        let (mut found, mut place) = (BTreeMap::new(), 0);
        while place < text.len() {
            let note = self.note(&text[place..]);
            place += note.map_or(BLOCK, |(_, said)| room(said.len()) / 2);
            if let Some((number, said)) = note.filter(|(number, _)| *number > taken) {
                found.entry(number).or_insert(said);
            }
        }
        let last = found.keys().last().copied().unwrap_or(taken);
        let each = found
            .into_iter()
            .zip(taken + 1..)
            .map(|((number, said), expected)| read_all(Bytes::copy_from_slice(said)).filter(|_| number == expected));
        Notes { records: each.collect::<Option<Vec<_>>>().map(|records| records.concat()), last }
    }

    /// The note that begins here.
    fn note<'a>(&self, text: &'a [u8]) -> Option<(u64, &'a [u8])> {
        let (length, rest) = text.split_first_chunk::<4>()?;
        let (number, rest) = rest.split_first_chunk::<8>()?;
        let (length, number) = (u32::from_le_bytes(*length) as usize, u64::from_le_bytes(*number));
        let said = piece::unseal(rest.get(..length)?, NOTES, number ^ self.salt).ok()?;
        Some((number, said))
    }

    /// The number that the next note will have, or the transaction that takes all before it.
    pub fn next(&self) -> u64 {
        self.last + 1
    }

    /// Whether so much has room before the store has to take what stands here.
    pub fn has_room(&self, said: usize) -> bool {
        self.place + room(said) <= self.length
    }

    /// Notes this. It is stable when this returns.
    pub fn write(&mut self, note: Note) -> io::Result<()> {
        self.put(note, self.next())
    }

    fn put(&mut self, mut note: Note, number: u64) -> io::Result<()> {
        let text = &mut note.0;
        let length = (text.len() - HEAD) as u32;
        text[..4].copy_from_slice(&length.to_le_bytes());
        text[4..HEAD].copy_from_slice(&number.to_le_bytes());
        piece::seal(&mut text[HEAD..], NOTES, number ^ self.salt);
        text.resize(text.len().next_multiple_of(BLOCK), 0);
        text.extend_from_within(..);
        self.file.write(self.place as u64, text)?;
        self.file.sync_data()?;
        self.place += text.len();
        self.last = number;
        Ok(())
    }

    /// The store has all of it, by a transaction with the next number.
    pub fn take(&mut self) {
        self.last += 1;
        self.begin_anew();
    }

    fn begin_anew(&mut self) {
        self.place = room(0);
    }
}

/// How much a note takes that says so much, both times.
fn room(said: usize) -> usize {
    2 * (HEAD + piece::begin().len() + said).next_multiple_of(BLOCK)
}

/// Records as they are noted.
#[derive(Debug)]
pub struct Note(Vec<u8>);

impl Note {
    /// Of these.
    pub fn of(records: &[Record]) -> Self {
        let said = records.iter().map(|record| WORD + record.changes.bytes()).sum();
        let mut text = Vec::with_capacity(room(said));
        text.resize(HEAD, 0);
        text.extend(piece::begin());
        for Record { range, copy, changes } in records {
            put_number(&mut text, u64::from(range.0) << 1 | u64::from(changes.is_anew()));
            put_copy(&mut text, *copy);
            put_number(&mut text, changes.written().map(|part| part.len() as u64).sum());
            changes.written().for_each(|part| text.extend_from_slice(&part));
        }
        Self(text)
    }

    /// How much it says.
    pub fn said(&self) -> usize {
        self.0.len() - HEAD - piece::begin().len()
    }
}

fn read_all(text: Bytes) -> Option<Vec<Record>> {
    let (mut reader, mut records) = (Reader::new(text), Vec::new());
    while !reader.is_at_end() {
        let first = reader.number()?;
        let (range, copy) = (RangeId(u16::try_from(first >> 1).ok()?), copy(&mut reader)?);
        let length = usize::try_from(reader.number()?).ok()?;
        let (end, mut changes) = (reader.place().checked_add(length)?, Changes::default());
        if first & 1 == 1 {
            changes.push(&Change::Clear);
        }
        while reader.place() < end {
            changes.push(&reader.change()?);
        }
        records.push(Record { range, copy, changes });
    }
    Some(records)
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;
    use keyval_messages::archive::Archived;
    use keyval_types::{Epoch, Generation, Sequence, Stamp};

    #[test]
    fn a_log_record_keeps_its_released_bytes() {
        let released = b"\x16\0\0\0\x01\0\0\0\0\0\0\0\x0d\x0b\xa4\x8e\x11\x53\xf5\x04\
            \xd9\x04\x02\x05\x03\x04\xf4\x03\x05\x02\x03key";
        let applied = Stamp { epoch: Epoch(4), sequence: Sequence(500) };
        let copy = Some(Archived { epoch: Epoch(5), generation: Generation(3), applied, whole: true });
        let changes = vec![Change::Clear, Change::Delete(Bytes::from_static(b"key"))].into();
        let records = vec![Record { range: RangeId(300), copy, changes }];

        let mut pad = Pad::begin(Box::new(InMemoryBackend::new()), 4 * BLOCK, 77).unwrap();
        pad.write(Note::of(&records)).unwrap();
        let mut block = vec![0; BLOCK];
        pad.file.read(room(0) as u64, &mut block).unwrap();
        assert_eq!(&block[..released.len()], released);

        let (number, body) = pad.note(released).expect("the checksum matches");
        assert_eq!((number, read_all(Bytes::copy_from_slice(body))), (pad.last, Some(records)));
    }
}
