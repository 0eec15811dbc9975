//! Tests of the [`Archive`] contract, run against every backend.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_messages::chain::{RecordKind, Value};
use keyval_messages::changes::Changes;
use keyval_types::{Generation, Sequence, Stamp};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

pub type Content = memory::Records;

pub const A: RangeId = RangeId(0);
pub const B: RangeId = RangeId(1023);

/// The metadata of a copy whose last write has this epoch and sequence number.
pub fn copy(epoch: u64, sequence: u64) -> ArchivedCopy {
    let epoch = Epoch(epoch);
    ArchivedCopy {
        epoch,
        generation: Generation(3),
        applied: Stamp { epoch, sequence: Sequence(sequence) },
        whole: true,
    }
}

pub fn put(key: &str, data: &str) -> Change {
    Change::Put(
        Bytes::copy_from_slice(key.as_bytes()),
        Value { data: Bytes::copy_from_slice(data.as_bytes()), expires_ms: None },
    )
}

pub fn record(range: RangeId, copy: ArchivedCopy, changes: &[Change]) -> Record {
    Record { range, copy: Some(copy), changes: changes.to_vec().into() }
}

fn gone(range: RangeId) -> Record {
    Record { range, copy: None, changes: Changes::default() }
}

/// Loads a copy as a starting node does.
pub fn read(archive: &dyn Archive, range: RangeId) -> Result<(ArchivedCopy, Content), ArchiveError> {
    let mut content = Content::new();
    let copy = archive.read(range, &mut |changes| {
        changes.iter().for_each(|change| memory::apply(&mut content, change));
    })?;
    Ok((copy, content))
}

fn keys(archive: &dyn Archive, range: RangeId) -> Vec<String> {
    let (_, content) = read(archive, range).expect("the copy is present and intact");
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let end = |value: &Value| value.expires_ms.map_or(String::new(), |end| format!(" until {end}"));
    content
        .iter()
        .map(|(key, (_, value))| format!("{}={}{}", text(&key.bytes), text(&value.data), end(value)))
        .collect()
}

fn with_each(claim: impl Fn(&dyn Archive)) {
    let directory = tempfile::tempdir().expect("a directory");
    claim(&Memory::default());
    claim(&Embedded::open(directory.path()).expect("opens"));
    if let Some(server) = postgres::tests::server() {
        claim(&postgres::tests::archive(&server, postgres::tests::new_node()));
    }
}

#[test]
fn a_copy_reflects_its_changes() {
    with_each(|archive| {
        let until = |end| Change::Expire(Bytes::from_static(b"b"), end);
        archive
            .append(&[record(A, copy(1, 1), &[put("a", "1"), put("b", "1")]), record(B, copy(1, 7), &[put("z", "9")])])
            .unwrap();
        archive.append(&[record(A, copy(1, 3), &[put("a", "2"), until(Some(50)), put("c", "")])]).unwrap();
        assert_eq!(keys(archive, A), ["a=2", "b=1 until 50", "c="]);
        archive.append(&[record(A, copy(1, 5), &[until(None), Change::Delete(Bytes::from_static(b"a"))])]).unwrap();
        // Setting the expiry of a missing or deleted key has no effect.
        archive.append(&[record(A, copy(1, 6), &[Change::Expire(Bytes::from_static(b"a"), Some(1))])]).unwrap();
        assert_eq!(keys(archive, A), ["b=1", "c="]);
        archive.append(&[record(A, copy(1, 8), &[put("d", "1"), Change::Clear, put("e", "1")])]).unwrap();
        assert_eq!(keys(archive, A), ["e=1"]);
        assert_eq!(keys(archive, B), ["z=9"]);
        assert_eq!(archive.ranges(), Ok([(A, copy(1, 8)), (B, copy(1, 7))].into()));
        assert_eq!(archive.check(), Ok(Vec::new()));
    });
}

#[test]
fn a_dropped_copy_leaves_only_its_fence() {
    with_each(|archive| {
        archive.append(&[record(A, copy(4, 1), &[put("a", "1")]), record(B, copy(1, 1), &[])]).unwrap();
        archive.append(&[gone(A)]).unwrap();
        assert_eq!(archive.read(A, &mut |_| ()), Err(ArchiveError::Missing(A)));
        assert_eq!(archive.ranges(), Ok([(B, copy(1, 1))].into()));
        let late = ArchiveError::Fenced { range: A, fence: Epoch(4), epoch: Epoch(3) };
        assert_eq!(archive.append(&[record(A, copy(3, 9), &[])]), Err(late));
        archive.append(&[record(A, copy(4, 2), &[put("b", "1")])]).unwrap();
        assert_eq!(keys(archive, A), ["b=1"]);
        // Records of one range within an append apply in order.
        archive.append(&[gone(A), record(A, copy(5, 1), &[put("c", "1")]), gone(B)]).unwrap();
        assert_eq!(keys(archive, A), ["c=1"]);
        assert_eq!(archive.ranges(), Ok([(A, copy(5, 1))].into()));
    });
}

#[test]
fn an_append_with_a_fenced_record_writes_nothing() {
    with_each(|archive| {
        archive.append(&[record(A, copy(2, 1), &[put("a", "1")])]).unwrap();
        archive.fence(A, Epoch(5)).unwrap();
        archive.fence(A, Epoch(3)).unwrap();
        archive.fence(B, Epoch(2)).unwrap();
        let late = ArchiveError::Fenced { range: A, fence: Epoch(5), epoch: Epoch(4) };
        assert_eq!(archive.append(&[record(B, copy(2, 1), &[]), record(A, copy(4, 2), &[])]), Err(late));
        assert_eq!(archive.ranges(), Ok([(A, copy(2, 1))].into()));
        assert_eq!(keys(archive, A), ["a=1"]);
        // Epochs must not decrease, even within one append.
        let late = ArchiveError::Fenced { range: A, fence: Epoch(6), epoch: Epoch(5) };
        assert_eq!(archive.append(&[record(A, copy(6, 2), &[]), record(A, copy(5, 2), &[])]), Err(late));
        archive.append(&[record(A, copy(5, 2), &[put("a", "2")])]).unwrap();
        assert_eq!(keys(archive, A), ["a=2"]);
    });
}

#[test]
fn a_partial_copy_stays_partial() {
    with_each(|archive| {
        let half = ArchivedCopy { whole: false, ..copy(1, 4) };
        archive.append(&[record(A, half, &[put("a", "1")])]).unwrap();
        assert_eq!(read(archive, A).expect("held").0, half);
        assert_eq!(archive.ranges(), Ok([(A, half)].into()));
        archive.append(&[record(A, copy(1, 5), &[put("b", "1")])]).unwrap();
        assert_eq!((read(archive, A).expect("held").0, keys(archive, A).len()), (copy(1, 5), 2));
    });
}

#[test]
fn compaction_preserves_contents_and_deletions() {
    with_each(|archive| {
        let long = "v".repeat(50_000);
        for sequence in 1..=40 {
            archive.append(&[record(A, copy(1, sequence), &[put("a", &long), put("b", &long)])]).unwrap();
        }
        for (sequence, last) in [(41, put("a", "1")), (42, Change::Delete(Bytes::from_static(b"b")))] {
            archive.append(&[record(A, copy(1, sequence), &[last])]).unwrap();
            while archive.compact(false).expect("works") {}
        }
        assert_eq!(keys(archive, A), ["a=1"]);
        assert_eq!((archive.ranges(), archive.check()), (Ok([(A, copy(1, 42))].into()), Ok(Vec::new())));
    });
}

#[test]
fn an_empty_archive_has_no_copies() {
    with_each(|archive| {
        archive.append(&[]).unwrap();
        archive.append(&[gone(A)]).unwrap();
        assert_eq!(archive.read(A, &mut |_| ()), Err(ArchiveError::Missing(A)));
        assert_eq!(archive.read(B, &mut |_| ()), Err(ArchiveError::Missing(B)));
        assert_eq!((archive.ranges(), archive.check()), (Ok(BTreeMap::new()), Ok(Vec::new())));
        while archive.compact(false).expect("works") {}
    });
}

pub fn any_change() -> impl Strategy<Value = Change> {
    let short_key = || (0..20_u8).prop_map(|number| vec![number; usize::from(number % 4) + 1]);
    let key_in_collection = || (1..4_u8, 0..4_u8).prop_map(|(serial, subkey)| [&[serial; 8][..], &[subkey]].concat());
    let key = move || prop_oneof![short_key(), key_in_collection()].prop_map(Bytes::from);
    let end = || prop_oneof![Just(None), any::<u64>().prop_map(Some)];
    let value = (vec(any::<u8>(), 0..40), end());
    let kind = prop::sample::select(&[RecordKind::String, RecordKind::Collection, RecordKind::Element][..]);
    prop_oneof![
        12 => (kind, key(), value)
            .prop_map(|(kind, key, (data, expires_ms))| Change::put(kind, key, Value { data: data.into(), expires_ms })),
        3 => key().prop_map(Change::DeleteElement),
        1 => (1..4_u8).prop_map(|serial| keyval_messages::collections::drop_collection([serial; 7])),
        6 => key().prop_map(Change::Delete),
        4 => (key(), end()).prop_map(|(key, end)| Change::Expire(key, end)),
        1 => Just(Change::Clear),
    ]
}

/// The value of a key.
pub fn string(content: &Content, key: &'static str) -> Bytes {
    content[&latest::RecordKey { bytes: key.into(), is_element: false }].1.data.clone()
}
