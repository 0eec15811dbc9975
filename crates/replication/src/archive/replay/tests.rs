//! Which writes of a ring are replayed, also when a power cut has kept only some of its pages.

use keyval_messages::chain::{ChangeRef, DataRef};
use keyval_messages::writes::WriteRef;
use keyval_types::{Epoch, Generation, Incarnation, Sequence};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::archive::ring::Ring;

const CAPACITY: usize = 4096;
const SALT: u64 = 7;
const RANGES: u16 = 3;

fn stamp(sequence: u64) -> Stamp {
    Stamp { epoch: Epoch(1), sequence: Sequence(sequence) }
}

/// A shard that writes to its ranges in turn, two entries a write.
struct Writer {
    ring: Ring,
    file: Vec<u8>,
    last: u64,
}

fn range_of(sequence: u64) -> RangeId {
    RangeId((sequence % u64::from(RANGES)) as u16)
}

/// The shard's copies after this entry, which must be at least the second.
fn copies_at(last: u64) -> BTreeMap<RangeId, ArchivedCopy> {
    let copy =
        |sequence| ArchivedCopy { epoch: Epoch(1), generation: Generation(1), applied: stamp(sequence), whole: true };
    (last - 2..=last).map(|sequence| (range_of(sequence), copy(sequence))).collect()
}

impl Writer {
    fn new() -> Self {
        Self { ring: Ring::default(), file: vec![0; CAPACITY], last: 2 }
    }

    fn write(&mut self, value: &[u8]) -> bool {
        let data = Bytes::copy_from_slice(value);
        for is_continued in [true, false] {
            let header = EntryHeader {
                range: range_of(self.last + 1),
                stamp: stamp(self.last + 1),
                after: (range_of(self.last), stamp(self.last)),
                epoch: Epoch(1),
                generation: Generation(1),
                is_continued,
            };
            self.last += 1;
            let key = self.last.to_string();
            let change = ChangeRef::Put(key.as_bytes(), DataRef::of(&data), None);
            self.ring.push(&header, WriteRef::One(change), value.len(), CAPACITY);
        }
        self.ring.write((SALT, Incarnation(1)), CAPACITY, &mut Vec::new(), |offset, frame| {
            self.file[offset as usize..][..frame.len()].copy_from_slice(frame);
            true
        })
    }

    fn sync(&mut self) {
        let position = self.ring.on_flush();
        self.ring.free(position);
    }
}

/// The last entry of the replayed copy, which must have exactly the entries up to that one.
fn replay(file: &[u8], archived: BTreeMap<RangeId, ArchivedCopy>) -> u64 {
    let last_of = |copies: &BTreeMap<_, ArchivedCopy>| copies.values().map(|it| it.applied.sequence.0).max().unwrap();
    let first = last_of(&archived) + 1;
    let mut replay = Replay::new(archived);
    replay.add_ring(file, SALT);
    let changes: Vec<Change> =
        replay.records().iter().flat_map(|record| record.changes.iter().collect::<Vec<_>>()).collect();
    let number = |change| str::from_utf8(ChangeRef::key(change).unwrap()).unwrap().parse::<u64>().unwrap();
    let mut keys: Vec<u64> = changes.iter().map(ChangeRef::from).map(number).collect();
    keys.sort_unstable();
    let last = last_of(&replay.copies);
    assert_eq!(keys, (first..=last).collect::<Vec<_>>());
    last
}

#[test]
fn a_ring_that_has_wrapped_yields_every_write_since_the_last_sync() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut writer = Writer::new();
    for _ in 0..200 {
        let archived = writer.last;
        for _ in 0..random.gen_range(0..5) {
            assert!(writer.write(&vec![b'x'; random.gen_range(0..200)]));
        }
        assert_eq!(replay(&writer.file, copies_at(archived)), writer.last);
        writer.sync();
    }
}

#[test]
fn a_power_cut_leaves_whole_writes_without_a_gap() {
    let mut random = ChaCha8Rng::seed_from_u64(2);
    let mut writer = Writer::new();
    let mut partial = 0;
    for _ in 0..200 {
        let archived = writer.last;
        let mut on_disk = writer.file.clone();
        (0..8).for_each(|_| assert!(writer.write(b"value")));
        for (old, new) in on_disk.chunks_mut(512).zip(writer.file.chunks(512)).filter(|_| random.gen_bool(0.7)) {
            old.copy_from_slice(new);
        }
        let last = replay(&on_disk, copies_at(archived));
        assert_eq!(last % 2, 0);
        partial += usize::from(archived < last && last < writer.last);
        writer.sync();
    }
    assert!(partial > 20, "{partial}");
}

#[test]
fn unsynced_frames_are_never_overwritten_and_a_huge_write_is_left_out() {
    let mut writer = Writer::new();
    while writer.write(b"value") {}
    assert_eq!(replay(&writer.file, copies_at(2)), writer.last - 2);
    writer.sync();
    assert!(!writer.write(&[0; CAPACITY / 2]));
    let archived = writer.last;
    assert!(writer.write(b"value"));
    assert_eq!(replay(&writer.file, copies_at(archived - 2)), archived - 2);
    assert_eq!(replay(&writer.file, copies_at(archived)), writer.last);
}

#[test]
fn a_rewound_write_does_not_return_and_nor_does_a_frame_with_another_salt() {
    let mut writer = Writer::new();
    writer.write(b"value");
    let mut rewound = copies_at(2);
    rewound.values_mut().for_each(|copy| copy.epoch = Epoch(2));
    assert_eq!(replay(&writer.file, rewound), 2);

    let mut forged = Replay::new(copies_at(2));
    forged.add_ring(&writer.file, SALT + 1);
    assert_eq!(forged.records(), []);
}
