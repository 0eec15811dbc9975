//! Tests specific to the embedded archive: restarts, disk failures and corruption.

use bytes::Bytes;
use keyval_messages::chain::Value;
use proptest::collection::vec;
use proptest::prelude::*;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use redb::{ReadableTable, TableDefinition};

use super::super::tests::{A, B, Content, any_change, copy, put, read, record, string};
use super::super::{Memory, piece};
use super::*;
use crate::disk::Disk;

mod annex;
mod format;
mod full_disk;
mod memory;
mod reclaim;

/// Tiny limits, so that a few keys exercise the same paths as millions. The write-ahead log has room for five entries.
const SMALL: Sizes = Sizes {
    segment: 150,
    piece: 200,
    tail: 300,
    compaction: 100,
    log: 1000,
    step: 400,
    sweep: 3,
    wal: 10 << 12,
    wal_entry: 300,
    annex: 250,
};

impl Disk {
    /// Opens an archive that uses only redb, without a write-ahead log or annex.
    fn open(&self) -> Result<Embedded, ArchiveError> {
        let disk = self.clone();
        let open = move || {
            let store = Database::builder().create_with_backend(disk.clone())?;
            Ok(store::Files { store, wal: None, annex: Arc::new(Disk::default()) })
        };
        Embedded::over("made up".into(), Sizes { annex: usize::MAX, ..SMALL }, Box::new(open))
    }
}

/// The files of an archive.
#[derive(Clone, Debug, Default)]
struct Files {
    store: Disk,
    wal: Disk,
    annex: Disk,
}

impl Files {
    fn open(&self) -> Result<Embedded, ArchiveError> {
        let Self { store, wal, annex } = self.clone();
        let open = move || {
            let store = Database::builder().create_with_backend(store.clone())?;
            Ok(store::Files { store, wal: Some(Box::new(wal.clone())), annex: Arc::new(annex.clone()) })
        };
        Embedded::over("made up".into(), SMALL, Box::new(open))
    }

    fn after_power_loss(&self, random: &mut ChaCha8Rng) -> Self {
        let store = self.store.after_power_loss(random);
        let [wal, annex] = [&self.wal, &self.annex].map(|file| file.after_power_loss(random).on_same_disk_as(&store));
        Self { store, wal, annex }
    }

    /// Independent copies of the files.
    fn copied(&self) -> Self {
        let [store, wal, annex] = [&self.store, &self.wal, &self.annex].map(|file| Disk::with(file.bytes()));
        Self { store, wal, annex }
    }
}

fn compact_fully(archive: &Embedded) {
    while archive.compact(false).expect("works") {}
}

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<(u16, Option<u64>, Vec<Change>)>),
    Fence(u16, u64),
    Compact(bool),
    Look,
    Reopen,
    LosePower(u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    let copy = prop_oneof![1 => Just(None), 9 => (0..3_u64).prop_map(Some)];
    let records = vec((0..4_u16, copy, vec(any_change(), 0..25)), 0..5);
    prop_oneof![
        10 => records.prop_map(Step::Append),
        1 => (0..4_u16, 0..3_u64).prop_map(|(range, epoch)| Step::Fence(range, epoch)),
        8 => any::<bool>().prop_map(Step::Compact),
        4 => Just(Step::Look),
        1 => Just(Step::Reopen),
        1 => any::<u64>().prop_map(Step::LosePower),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    /// The two archives agree for any interleaving of appends, compactions and reopenings.
    #[test]
    fn the_embedded_archive_matches_the_in_memory_one(steps in vec(any_step(), 0..40)) {
        let (mut files, model) = (Files::default(), Memory::default());
        let mut archive = files.open().expect("opens");
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Append(records) => {
                    let records: Vec<Record> = records.into_iter().map(|(range, epoch, changes)| {
                        let copy = epoch.map(|epoch| copy(epoch, number as u64));
                        Record { range: RangeId(range), copy, changes: changes.into() }
                    }).collect();
                    prop_assert_eq!(archive.append(&records), model.append(&records));
                }
                Step::Fence(range, epoch) => {
                    archive.fence(RangeId(range), Epoch(epoch)).expect("works");
                    model.fence(RangeId(range), Epoch(epoch)).expect("works");
                }
                Step::Compact(busy) => drop(archive.compact(busy).expect("works")),
                // Reading checkpoints the write-ahead log, so its records are included.
                Step::Look => {
                    prop_assert_eq!(archive.ranges(), model.ranges());
                    for range in (0..4).map(RangeId) {
                        prop_assert_eq!(read(&archive, range), read(&model, range));
                    }
                }
                Step::Reopen => {
                    drop(archive);
                    archive = files.open().expect("opens again");
                }
                Step::LosePower(seed) => {
                    files = files.after_power_loss(&mut ChaCha8Rng::seed_from_u64(seed));
                    archive = files.open().expect("opens again");
                }
            }
        }
        compact_fully(&archive);
        for range in (0..4).map(RangeId) {
            prop_assert_eq!(read(&archive, range), read(&model, range));
        }
    }
}

/// Cuts the power repeatedly. Every acknowledged append survives, and the append in progress is applied fully or not at all.
#[test]
fn an_append_is_atomic_across_power_loss() {
    let (mut whole, mut gone, mut unfinished) = (0, 0, 0);
    for seed in 0..200 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let (mut files, mut known, mut in_flight) = (Files::default(), Vec::new(), Vec::new());
        (files.wal, files.annex) = (files.wal.on_same_disk_as(&files.store), files.annex.on_same_disk_as(&files.store));
        for life in 0..6 {
            files.store.lose_power_after(random.gen_range(0..if life == 0 { 10 } else { 150 }));
            match files.open().and_then(|archive| Ok((contents(&archive)?, archive))) {
                Ok((found, archive)) => {
                    let with = contents(&model(&known, &in_flight)).expect("works");
                    let without = contents(&model(&known, &[])).expect("works");
                    assert!(found == without || found == with, "seed {seed}, life {life}: not all of {in_flight:?}");
                    if found == with {
                        whole += 1
                    } else {
                        gone += 1
                    }
                    if found == with {
                        known.append(&mut in_flight);
                    }
                    in_flight = write_until_failure(&archive, &mut known, random);
                }
                // The power failed during startup.
                Err(ArchiveError::Unavailable { .. }) => {}
                // It was the first startup, so the file never held data and can be replaced.
                Err(ArchiveError::Ruined { .. }) if known.is_empty() => {
                    let directory = tempfile::tempdir().expect("a directory");
                    fs::write(directory.path().join(Embedded::FILE), files.store.bytes()).expect("works");
                    assert_eq!(Embedded::open(directory.path()).expect("opens").ranges(), Ok(BTreeMap::new()));
                    (files, unfinished) = (Files::default(), unfinished + 1);
                }
                Err(error) => panic!("seed {seed}, life {life}: {error}"),
            }
            files = files.after_power_loss(random);
        }
    }
    assert!(
        whole > 50 && gone > 50 && unfinished > 0,
        "{whole} were there, {gone} were not, {unfinished} had no archive"
    );
}

/// The expected contents after both lists of records.
fn model(known: &[Record], more: &[Record]) -> Memory {
    let model = Memory::default();
    model.append(known).and_then(|()| model.append(more)).expect("works");
    model
}

fn contents(archive: &dyn Archive) -> Result<BTreeMap<RangeId, (ArchivedCopy, Content)>, ArchiveError> {
    archive.ranges()?.into_keys().map(|range| Ok((range, read(archive, range)?))).collect()
}

/// Appends and compacts until the disk fails, and returns the unacknowledged records.
fn write_until_failure(archive: &Embedded, known: &mut Vec<Record>, random: &mut ChaCha8Rng) -> Vec<Record> {
    loop {
        let number = known.len() as u64 + 1;
        let mut records = Vec::new();
        for range in [A, B] {
            let keys = (0..random.gen_range(0..15)).map(|_| random.gen_range(0..40).to_string());
            let changes: Vec<Change> = keys.map(|key| put(&key, &number.to_string())).collect();
            records.push(record(range, copy(1, number), &changes));
        }
        if archive.append(&records).is_err() {
            return records;
        }
        known.extend(records);
        if archive.compact(random.gen_bool(0.5)).is_err() {
            return Vec::new();
        }
    }
}

/// An archive with two ranges that were compacted and then changed again, and a third that was never compacted.
fn filled(disk: &Disk) -> Vec<(RangeId, Content)> {
    let archive = disk.open().expect("opens");
    let keys = |from: u32, to| (from..to).map(|n| put(&format!("{n:03}"), "of ten bytes")).collect::<Vec<Change>>();
    for n in 0..6 {
        let records = [A, B].map(|range| record(range, copy(1, n), &keys(n as u32 * 5, n as u32 * 5 + 20)));
        archive.append(&records).expect("works");
    }
    compact_fully(&archive);
    archive.append(&[A, B, RangeId(7)].map(|range| record(range, copy(1, 9), &keys(3, 6)))).expect("works");
    [A, B, RangeId(7)].map(|range| (range, read(&archive, range).expect("whole").1)).into()
}

#[test]
fn a_corrupt_byte_loses_one_range_and_is_reported() {
    let disk = Disk::default();
    let whole = filled(&disk);
    let mut kinds = [0, 0, 0];
    for (kind, table) in ["bases", "log", "entries"].into_iter().enumerate() {
        for victim in 0.. {
            let disk = Disk::with(disk.bytes());
            let Some(()) = flip(&disk, table, victim) else { break };
            let archive = disk.open().expect("opens");
            let damaged = archive.check().expect("can be read");
            // One corrupt value damages at most two ranges: append headers are stored twice, and only a log segment is shared by
            // ranges.
            assert!(damaged.len() <= 2, "{table} {victim}: {damaged:?}");
            kinds[kind] += damaged.len();
            for (range, content) in &whole {
                match read(&archive, *range) {
                    Ok((_, read)) => assert_eq!(read, *content),
                    Err(ArchiveError::Damaged { range, what }) => assert!(damaged.contains(&(range, what))),
                    Err(error) => panic!("{table} {victim}: {error}"),
                }
            }
            assert_recovers(&disk, archive, &damaged);
        }
    }
    assert!(kinds.iter().all(|damaged| *damaged > 0), "{kinds:?}");
}

/// After any bit flip in a page of changes or of their keys, each copy is either intact or reported as damaged. Other pages are
/// left alone, because corrupting them can make redb abort the process.
#[test]
fn a_flipped_bit_never_yields_wrong_data() {
    let disk = Disk::default();
    let (whole, bytes) = (filled(&disk), disk.bytes());
    let has_changes = |page: &[u8]| page.windows(12).any(|text| text == b"of ten bytes");
    let pages: Vec<bool> = bytes.chunks(4096).map(has_changes).collect();
    let used: Vec<usize> = (0..bytes.len()).filter(|place| bytes[*place] != 0 && pages[place / 4096]).collect();
    let mut found = 0;
    for place in used.iter().step_by(used.len() / 500 + 1) {
        let mut flipped = bytes.clone();
        flipped[*place] ^= 1 << (place % 8);
        let archive = match Disk::with(flipped).open() {
            Ok(archive) => archive,
            Err(ArchiveError::Ruined { .. } | ArchiveError::OtherFormat { .. }) => {
                found += 1;
                continue;
            }
            Err(error) => panic!("byte {place}: {error}"),
        };
        for (range, content) in &whole {
            match std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| read(&archive, *range))) {
                Ok(Ok((_, read))) => assert_eq!(read, *content, "byte {place}"),
                // Occasionally redb panics in the reader, which returns no wrong data either.
                Err(_) | Ok(Err(ArchiveError::Damaged { .. } | ArchiveError::Ruined { .. })) => found += 1,
                Ok(Err(error)) => panic!("byte {place}: {error}"),
            }
        }
        // A panic of redb while it closes the corrupt file is harmless.
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(archive)));
    }
    assert!(found > 10, "{found}");
}

/// Checks that a reset repairs each damaged range, and that the other ranges still accept changes.
fn assert_recovers(disk: &Disk, archive: Embedded, damaged: &[(RangeId, String)]) {
    for range in [A, B, RangeId(7)] {
        // A copy that is known to be damaged refuses changes, but some damage is only found on reading.
        match archive.append(&[record(range, copy(2, 1), &[put("more", "1")])]) {
            Err(ArchiveError::Damaged { range: lost, .. }) => assert!(damaged.iter().any(|(range, _)| *range == lost)),
            appended => appended.expect("works"),
        }
    }
    for _ in 0..50 {
        let _ = archive.compact(false);
    }
    let names = |archive: &Embedded| archive.check().expect("can be read").into_iter().map(|(range, _)| range);
    assert!(names(&archive).eq(damaged.iter().map(|(range, _)| *range)), "what is damaged does not heal by itself");
    let reset: Vec<Record> =
        damaged.iter().map(|(range, _)| record(*range, copy(2, 2), &[Change::Clear, put("anew", "1")])).collect();
    archive.append(&reset).expect("works");
    for archive in [archive, disk.open().expect("opens again")] {
        compact_fully(&archive);
        assert_eq!(archive.check(), Ok(Vec::new()));
        for (range, _) in damaged {
            assert_eq!(read(&archive, *range).expect("whole").1.len(), 1);
        }
    }
}

/// Corrupts a byte in the middle of the given value of a table, if the table has that many values.
fn flip(disk: &Disk, table: &str, victim: usize) -> Option<()> {
    let store = Database::builder().create_with_backend(disk.clone()).expect("opens");
    let numbers = |table| TableDefinition::<u64, &[u8]>::new(table);
    let flipped = |value: &[u8]| {
        let mut value = value.to_vec();
        let middle = value.len() / 2;
        value[middle] ^= 4;
        value
    };
    let transaction = store.begin_write().expect("works");
    if table == "entries" {
        let mut entries = transaction.open_table(TableDefinition::<u16, &[u8]>::new(table)).expect("there");
        let entry = entries.iter().expect("works").nth(victim)?.expect("works");
        let (range, value) = (entry.0.value(), flipped(entry.1.value()));
        drop(entry);
        entries.insert(range, value.as_slice()).expect("works");
    } else {
        let mut values = transaction.open_table(numbers(table)).expect("there");
        let entry = values.iter().expect("works").nth(victim)?.expect("works");
        let (number, value) = (entry.0.value(), flipped(entry.1.value()));
        drop(entry);
        values.insert(number, value.as_slice()).expect("works");
    }
    transaction.commit().expect("works");
    Some(())
}

#[test]
fn a_full_disk_is_reported_and_appends_resume_afterwards() {
    let disk = Disk::default();
    let archive = disk.open().expect("opens");
    archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]).expect("works");
    disk.fill(true);
    for _ in 0..3 {
        let error = archive.append(&[record(A, copy(1, 2), &[put("a", "2")])]).expect_err("there is no room");
        let ArchiveError::Unavailable { place, cause } = error else { panic!("{error}") };
        assert!(place == "made up" && cause.contains("full") && cause.contains("free some space"), "{cause}");
    }
    disk.fill(false);
    assert_eq!(read(&archive, A).expect("whole").0, copy(1, 1));
    archive.append(&[record(A, copy(1, 2), &[put("a", "2")])]).expect("works again");
    assert_eq!(read(&archive, A).expect("whole").0, copy(1, 2));
}

#[test]
fn the_archive_is_persistent_and_locked() {
    let directory = tempfile::tempdir().expect("a directory");
    let place = directory.path().join("deep").join("archive");
    let archive = Embedded::open(&place).expect("opens");
    archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]).expect("works");
    assert!(matches!(Embedded::open(&place), Err(ArchiveError::InUse { .. })));
    let ArchiveSize { stored, unfolded } = archive.volume();
    assert!(stored > unfolded && unfolded > 0);
    drop(archive);
    assert_eq!(read(&Embedded::open(&place).expect("opens again"), A).expect("whole").0, copy(1, 1));
    fs::write(place.join(Embedded::FILE), "something else").expect("works");
    assert!(matches!(Embedded::open(&place), Err(ArchiveError::Ruined { .. })));
    assert!(matches!(Embedded::open(&place.join(Embedded::FILE)), Err(ArchiveError::Unavailable { .. })));
}

/// A client can craft colliding keys, by choosing first bytes that cancel the hash of the following ones.
#[test]
fn keys_with_colliding_hashes_are_compacted_correctly() {
    let key =
        |n: u64| Bytes::from([&0xb8fe_6c39_23a4_4bbe_u64.to_be_bytes()[..], &n.to_le_bytes(), &[b'.'; 16]].concat());
    assert_eq!(sorted_changes::hash(&key(1)), sorted_changes::hash(&key(2)));
    let (archive, model) = (Disk::default().open().expect("opens"), Memory::default());
    let random = &mut ChaCha8Rng::seed_from_u64(1);
    for round in 0..40 {
        let changes: Vec<Change> = (0..20)
            .map(|_| match (key(random.gen_range(0..60)), random.gen_range(0..4)) {
                (key, 0) => Change::Delete(key),
                (key, 1) => Change::Expire(key, Some(round)),
                (key, _) => Change::Put(key, Value { data: Bytes::from(round.to_string()), expires_ms: None }),
            })
            .collect();
        let records = [record(A, copy(1, round), &changes)];
        archive.append(&records).and_then(|()| model.append(&records)).expect("works");
        archive.compact(false).expect("works");
        assert_eq!(read(&archive, A), read(&model, A), "{round}");
    }
    compact_fully(&archive);
    assert_eq!(read(&archive, A), read(&model, A));
}

/// Writes an archive in the legacy format, whose bases are not sorted by hash.
fn write_legacy_format(disk: &Disk) {
    let store = Database::builder().create_with_backend(disk.clone()).expect("opens");
    let reading = Snapshot::new(&store, Arc::new(Disk::default()), &Readers::default()).expect("works");
    let transaction = store.begin_write().expect("works");
    let mut entries = transaction.open_table(store::ENTRIES).expect("there");
    let mut bases = transaction.open_table(store::BASES).expect("there");
    for range in [A, B] {
        let text = entries.get(range.0).expect("works").expect("there").value().to_vec();
        let mut held =
            RangeState::read(piece::unseal(&text, range, 0).expect("whole").to_vec().into()).expect("an entry");
        let pieces = held.base.first..held.base.end;
        let mut keys: Vec<Change> = pieces
            .clone()
            .flat_map(|number| changes::read_all(reading.base(range, number).expect("whole")).expect("changes"))
            .collect();
        keys.sort_by_key(|change| format!("{change:?}"));
        let mut segments = piece::SegmentWriter::new(held.base.first, SMALL.piece);
        segments.switch_range(range);
        keys.iter().for_each(|change| segments.push(change));
        pieces.for_each(|number| drop(bases.remove(number).expect("works")));
        held.base.end = segments.close();
        segments
            .take_full()
            .iter()
            .for_each(|(number, piece)| drop(bases.insert(number, piece.as_slice()).expect("works")));
        let mut text = piece::begin();
        held.write(&mut text, held.base, 0);
        text.pop();
        piece::seal(&mut text, range, 0);
        entries.insert(range.0, text.as_slice()).expect("works");
    }
    drop((entries, bases));
    transaction.open_table(store::META).expect("there").insert("format", 2).expect("works");
    transaction.commit().expect("works");
}

#[test]
fn a_legacy_archive_is_read_and_compacted() {
    let disk = Disk::default();
    let whole = filled(&disk);
    write_legacy_format(&disk);
    let archive = disk.open().expect("opens");
    let is_whole =
        |archive: &Embedded| whole.iter().all(|(range, content)| read(archive, *range).expect("whole").1 == *content);
    assert!(is_whole(&archive));
    for n in 0..20 {
        archive.append(&[A, B].map(|range| record(range, copy(2, n), &[put("003", "of ten bytes")]))).expect("works");
        compact_fully(&archive);
        assert!(is_whole(&archive), "{n}");
    }
    let is_legacy =
        |archive: &Embedded| archive.with(|opened| Ok(opened.ranges().values().any(|held| held.base.is_legacy)));
    assert_eq!(is_legacy(&archive), Ok(false), "the ranges were compacted");
    drop(archive);
    assert_eq!(is_legacy(&disk.open().expect("opens again")), Ok(false));
}

#[test]
fn an_unknown_format_is_left_alone() {
    let disk = Disk::default();
    filled(&disk);
    let store = Database::builder().create_with_backend(disk.clone()).expect("opens");
    let transaction = store.begin_write().expect("works");
    transaction.open_table(store::META).expect("there").insert("format", 99).expect("works");
    transaction.commit().expect("works");
    drop(store);
    let error = disk.open().expect_err("it cannot be read");
    assert_eq!(error, ArchiveError::OtherFormat { place: "made up".into(), found: 99, known: 8 });
}

/// An archive whose last appends are only in the write-ahead log, and its expected contents.
fn with_wal_entries(files: &Files) -> BTreeMap<RangeId, (ArchivedCopy, Content)> {
    let archive = files.open().expect("opens");
    archive.append(&[A, B].map(|range| record(range, copy(1, 1), &[put("a", "old")]))).expect("works");
    compact_fully(&archive);
    for n in 2..6 {
        archive.append(&[A, B].map(|range| record(range, copy(1, n), &[put("a", "new")]))).expect("works");
    }
    drop(archive);
    let copy = files.copied();
    contents(&copy.open().expect("opens")).expect("works")
}

#[test]
fn the_wal_survives_one_corrupt_copy_of_an_entry_and_detects_two() {
    let files = Files::default();
    let (held, wal) = (with_wal_entries(&files), files.wal.bytes());
    assert_eq!((held[&A].0, &string(&held[&A].1, "a")[..]), (copy(1, 5), &b"new"[..]));
    let open = |wal: Vec<u8>| Files { wal: Disk::with(wal), ..files.copied() }.open();
    let written: Vec<usize> = (0..wal.len()).filter(|place| wal[*place] != 0).collect();
    let (mut last, mut lost) = (0, 0);
    for place in written {
        let mut flipped = wal.clone();
        flipped[place] ^= 1 << (place % 8);
        assert_eq!(contents(&open(flipped.clone()).expect("opens")), Ok(held.clone()), "byte {place}");
        let twin = place ^ 1 << 12;
        flipped[twin] ^= 1 << (place % 8);
        if place < 2 << 12 {
            assert!(matches!(open(flipped), Err(ArchiveError::Ruined { .. })), "the log belongs to another archive");
            continue;
        }
        let archive = open(flipped).expect("opens");
        if place >= 8 << 12 {
            // A corrupt last entry cannot be told from a torn write that was never acknowledged.
            last += usize::from(archive.ranges().expect("works")[&A] == copy(1, 4));
        } else {
            lost += archive.check().expect("works").len();
        }
    }
    assert!(last > 50 && lost > 300, "{last}, {lost}");
}

#[test]
fn an_archive_is_refused_until_its_missing_wal_is_put_back() {
    let files = Files::default();
    let held = with_wal_entries(&files);
    for wal in [Disk::default(), Disk::with(vec![0; SMALL.wal])] {
        let files = Files { wal, ..files.copied() };
        assert!(matches!(files.open(), Err(ArchiveError::Ruined { .. })));
        assert!(matches!(files.open(), Err(ArchiveError::Ruined { .. })), "nothing was changed");
    }
    assert_eq!(contents(&files.open().expect("opens")), Ok(held));
}

#[test]
fn a_damaged_copy_refuses_changes_until_it_is_reset() {
    let files = Files::default();
    with_wal_entries(&files);
    let mut wal = files.wal.bytes();
    // Corrupt both copies of the first entry.
    for place in [2 << 12, 3 << 12] {
        wal[place + 30] ^= 1;
    }
    let archive = Files { wal: Disk::with(wal), ..files }.open().expect("opens");
    let change = |range, sequence, changes: &[Change]| archive.append(&[record(range, copy(1, sequence), changes)]);
    for range in [A, B, RangeId(7)] {
        assert!(matches!(change(range, 7, &[put("a", "newer")]), Err(ArchiveError::Damaged { .. })), "{range}");
        assert_eq!(change(range, 8, &[Change::Clear, put("b", "1")]), Ok(()));
        assert_eq!(change(range, 9, &[put("a", "newer")]), Ok(()));
        assert_eq!(read(&archive, range).expect("whole").1.len(), 2);
    }
}

/// The write-ahead log fails and recovers while the archive stays open.
#[test]
fn appends_bypass_a_failing_wal() {
    let files = Files::default();
    let archive = files.open().expect("opens");
    let append = |n| archive.append(&[record(A, copy(1, n), &[put("a", &n.to_string())])]);
    assert_eq!(append(1), Ok(()));
    files.wal.fill(true);
    assert_eq!((append(2), append(3)), (Ok(()), Ok(())));
    files.store.fill(true);
    assert!(matches!(append(4), Err(ArchiveError::Unavailable { .. })));
    files.wal.fill(false);
    files.store.fill(false);
    assert_eq!((append(5), append(6)), (Ok(()), Ok(())));
    drop(archive);
    let (found, content) = read(&files.open().expect("opens again"), A).expect("whole");
    assert_eq!((found, &string(&content, "a")[..]), (copy(1, 6), &b"6"[..]));
}
