//! Tests of the annex, which holds the changes of large appends and reuses its space.

use super::*;

/// Appends enough to go to the annex (the value log), but too little to trigger compaction. `reset` clears the ranges first.
fn append(archive: &Embedded, round: u64, reset: bool) -> Result<(), ArchiveError> {
    let keys = (0..8).map(|key| put(&key.to_string(), &format!("{round:020}")));
    let changes: Vec<Change> = reset.then_some(Change::Clear).into_iter().chain(keys).collect();
    archive.append(&[A, B].map(|range| record(range, copy(1, round), &changes)))
}

fn written(files: &Files) -> BTreeMap<RangeId, (ArchivedCopy, Content)> {
    let archive = files.open().expect("opens");
    append(&archive, 1, true).expect("works");
    assert!(!files.annex.bytes().is_empty());
    contents(&archive).expect("works")
}

#[test]
fn a_corrupt_byte_loses_one_range() {
    let files = Files::default();
    let (held, bytes) = (written(&files), files.annex.bytes());
    for place in (0..bytes.len()).filter(|place| bytes[*place] != 0).step_by(7) {
        let mut flipped = bytes.clone();
        flipped[place] ^= 1 << (place % 8);
        let archive = Files { annex: Disk::with(flipped), ..files.copied() }.open().expect("opens");
        let [(damaged, _)] = archive.check().expect("works")[..] else { panic!("byte {place}") };
        let other = if damaged == A { B } else { A };
        assert_eq!(read(&archive, other).as_ref(), Ok(&held[&other]));
    }
}

#[test]
fn a_missing_or_truncated_annex_is_reported_and_can_be_put_back() {
    let files = Files::default();
    let held = written(&files);
    for length in [0, 300] {
        let annex = Disk::with(files.annex.bytes()[..length].to_vec());
        let error = Files { annex, ..files.clone() }.open().expect_err("it is not whole");
        assert!(matches!(&error, ArchiveError::Ruined { what, .. } if what.contains(Embedded::ANNEX)), "{error}");
    }
    assert_eq!(contents(&files.open().expect("opens")), Ok(held));
}

#[test]
fn space_is_reused_and_released() {
    let files = Files::default();
    written(&files);
    let (one, archive) = (files.annex.bytes().len(), files.open().expect("opens"));
    for round in 2..100 {
        append(&archive, round, true).expect("works");
        while archive.compact(true).expect("works") {}
    }
    assert!(files.annex.bytes().len() <= 10 * one);
    archive.append(&[A, B].map(|range| Record { range, copy: None, changes: Default::default() })).expect("works");
    compact_fully(&archive);
    assert!(files.annex.bytes().is_empty());
}

#[test]
fn a_reader_is_unaffected_by_concurrent_writes() {
    let archive = Files::default().open().expect("opens");
    (1..4).for_each(|round| append(&archive, round, false).expect("works"));
    let mut round = 3;
    let found = archive.read(A, &mut |_| {
        for _ in 0..3 {
            round += 1;
            append(&archive, round, true).expect("works");
            compact_fully(&archive);
        }
    });
    assert_eq!(found, Ok(copy(1, 3)));
    assert_eq!(read(&archive, A).expect("whole").0, copy(1, 12));
}

#[test]
fn appends_go_to_the_store_when_the_annex_is_full() {
    let files = Files::default();
    let archive = files.open().expect("opens");
    // The write-ahead log now holds so much that its replay tries to write to the value log.
    for key in ["a", "b", "c"] {
        archive.append(&[record(A, copy(1, 1), &[put(key, &"v".repeat(200))])]).expect("works");
    }
    drop(archive);
    files.annex.fill(true);
    let archive = files.open().expect("opens again");
    append(&archive, 2, false).expect("works");
    assert_eq!(read(&archive, A).expect("whole").1.len(), 11);
}

#[test]
fn after_a_failure_space_is_released_even_if_clients_are_busy() {
    let files = Files::default();
    let archive = files.open().expect("opens");
    append(&archive, 1, true).expect("works");
    while archive.compact(true).expect("works") {}
    archive.append(&[A, B].map(|range| record(range, copy(1, 2), &[Change::Clear]))).expect("works");
    files.store.fill(true);
    assert!(matches!(append(&archive, 3, false), Err(ArchiveError::Unavailable { .. })));
    files.store.fill(false);
    while archive.compact(true).expect("works") {}
    assert!(files.annex.bytes().is_empty());
}
