//! A quiet archive returns the space of overwritten and deleted keys.

use std::os::unix::fs::MetadataExt;

use super::*;

const VALUE_BYTES: u64 = 4_000;

fn on_disk(directory: &Path) -> u64 {
    Embedded::FILES.iter().map(|file| directory.join(file).metadata().expect("a file").blocks() * 512).sum()
}

/// Compacts as a quiet node does. Asserts that the files shrink to the limit in docs/sizing.md, and that the data is unchanged.
fn assert_shrinks(archive: Embedded, directory: &Path, keys: u64) {
    let (live, before) = (keys * VALUE_BYTES, contents(&archive).expect("whole"));
    let bound = 3 * live + (8 << 20);
    assert!(on_disk(directory) > bound);
    archive.set_live_bytes(live);
    compact_fully(&archive);
    assert!(on_disk(directory) <= bound, "{} bytes on disk for {live}", on_disk(directory));
    assert_eq!(archive.compact(false), Ok(false));
    drop(archive);
    assert_eq!(before.values().map(|(_, content)| content.len() as u64).sum::<u64>(), keys);
    assert!(contents(&Embedded::reopen(directory).expect("opens")) == Ok(before));
}

fn append(archive: &Embedded, round: u64, changes: impl Iterator<Item = Change>) {
    let record = record(RangeId(round as u16 % 8), copy(1, round), &changes.collect::<Vec<_>>());
    archive.append(&[record]).expect("works");
}

fn puts(keys: std::ops::Range<u64>, round: u64) -> impl Iterator<Item = Change> {
    keys.map(move |key| put(&key.to_string(), &format!("{round:04}").repeat(VALUE_BYTES as usize / 4)))
}

#[test]
fn overwrites_are_reclaimed_from_the_store_and_the_annex() {
    // Appends of 15 keys go to redb, and larger ones to the value log.
    for keys in [15, 30] {
        let directory = tempfile::tempdir().expect("a directory");
        let archive = Embedded::open(directory.path()).expect("opens");
        (0..4_000 / keys).for_each(|round| append(&archive, round, puts(0..keys, round)));
        assert_shrinks(archive, directory.path(), 8 * keys);
    }
}

#[test]
fn deleted_keys_are_reclaimed() {
    let directory = tempfile::tempdir().expect("a directory");
    let archive = Embedded::open(directory.path()).expect("opens");
    (0..16).for_each(|round| append(&archive, round, puts(0..400, round)));
    archive.set_live_bytes(8 * 400 * VALUE_BYTES);
    compact_fully(&archive);
    assert_eq!(archive.volume().unfolded, 0);
    (16..24).for_each(|round| append(&archive, round, (10..400).map(|key| Change::Delete(format!("{key}").into()))));
    assert_shrinks(archive, directory.path(), 80);
}
