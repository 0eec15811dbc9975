//! An archive stays readable by an earlier release until it holds a record that the release lacks.

use keyval_messages::chain::RecordKind;
use keyval_messages::collections::{EXPIRIES_BIT, drop_collection};
use redb::ReadableDatabase;

use super::*;

fn stored_format(files: &Files) -> u64 {
    let store = Database::builder().create_with_backend(Disk::with(files.store.bytes())).expect("opens");
    let meta = store.begin_read().expect("works").open_table(store::META).expect("there");
    meta.get("format").expect("works").expect("there").value()
}

/// Changes to collections: sized for the write-ahead log, for the value log, and too large to share a buffer with other changes.
fn new_changes() -> Vec<Change> {
    let key = || Bytes::from_static(b"key");
    let value = |length| Value { data: vec![1; length].into(), expires_ms: None };
    let puts = [RecordKind::Collection, RecordKind::Element]
        .into_iter()
        .flat_map(|kind| [1, 400, changes::LARGE_CHANGE_BYTES].map(|length| Change::put(kind, key(), value(length))));
    puts.chain([Change::DeleteElement(key())]).collect()
}

#[test]
fn the_first_change_of_a_collection_raises_the_format_for_good() {
    for change in new_changes() {
        let files = Files::default();
        filled(&files.store);
        let archive = files.open().expect("opens");
        archive
            .append(&[record(A, copy(1, 10), &[put("\u{6}\u{8}\n", &"\u{8}".repeat(changes::LARGE_CHANGE_BYTES))])])
            .expect("works");
        assert_eq!(stored_format(&files), 5);
        archive.append(&[record(B, copy(1, 11), &[put("a", "1"), change, put("b", "2")])]).expect("works");
        assert_eq!(stored_format(&files), 6);

        archive.append(&[A, B].map(|range| record(range, copy(1, 12), &[Change::Clear]))).expect("works");
        compact_fully(&archive);
        drop(archive);
        drop(files.open().expect("opens again"));
        assert_eq!(stored_format(&files), 6);
    }
}

#[test]
fn no_file_receives_such_a_change_before_the_format_is_durable() {
    for change in new_changes() {
        let files = Files::default();
        let archive = files.open().expect("opens");
        let before = (files.wal.bytes(), files.annex.bytes());
        files.store.fill(true);
        archive.append(&[record(A, copy(1, 1), &[change])]).expect_err("the format cannot be raised");
        assert!((files.wal.bytes(), files.annex.bytes()) == before);
    }
}

#[test]
fn a_packed_hash_with_expiries_or_a_drop_raises_the_format_again() {
    let hash = Value { data: vec![EXPIRIES_BIT | 1].into(), expires_ms: None };
    for change in [Change::PutCollection("hash".into(), hash), drop_collection([1; 7])] {
        let files = Files::default();
        let archive = files.open().expect("opens");
        archive.append(&[record(A, copy(1, 1), &new_changes())]).expect("works");
        assert_eq!(stored_format(&files), 6);
        archive.append(&[record(A, copy(1, 2), &[change])]).expect("works");
        archive.append(&[record(A, copy(1, 3), &new_changes())]).expect("works");
        assert_eq!(stored_format(&files), 7);
    }
}
