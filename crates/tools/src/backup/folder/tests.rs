//! Tests of the backup directory.

use bytes::Bytes;
use keyval_engine::commands::execute;
use keyval_messages::chain::Value;
use keyval_types::{Epoch, Now, Sequence};

use super::*;

const MESH: MeshId = MeshId(7);

#[test]
fn the_manifest_keeps_its_released_bytes() {
    let released = concat!(
        r#"{"form":1,"mesh":"00000000000000000000000000000007","ranges":1,"cut_ms":1000,"length":90,"keys":2,"#,
        r#""bytes":30,"digest":"00000000000000ff","ranges_held":[{"applied":{"epoch":6,"sequence":16},"#,
        r#""contents":{"keys":2,"digest":255}}]}"#,
    );
    let applied = Stamp { epoch: Epoch(6), sequence: Sequence(16) };
    let manifest = Manifest {
        origin: Origin { form: 1, mesh: MESH, ranges: 1 },
        cut_ms: 1000,
        libraries: Libraries::default(),
        state: None,
        holds: None,
        follows_ms: Vec::new(),
        checksum: None,
        length: 90,
        sum: Sum { keys: 2, bytes: 30, digest: 255 },
        ranges_held: vec![Cut { applied, contents: IntervalDigest { keys: 2, digest: 255 } }],
    };
    assert_eq!(String::from_utf8(manifest.written()).unwrap(), released);
    assert_eq!(Manifest::read(released.as_bytes(), Path::new(MANIFEST)).unwrap(), manifest);
    assert_eq!(codec::encode(&manifest.origin), [&b"\xa3\x00\x01\x01\x50"[..], &[0; 15], b"\x07\x02\x01"].concat());
}

#[test]
fn a_changed_time_in_the_manifest_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let manifest = begun(folder.path()).finish(folder.path(), 5, Libraries::default(), None).unwrap();
    let mut covered = format!("{MESH} 5 0 false");
    for (sequence, cut) in [2, 9].into_iter().zip(&manifest.ranges_held) {
        covered += &format!(" 1 {sequence} {} {}", cut.contents.keys, cut.contents.digest);
    }
    assert_eq!(manifest.checksum, Some(format!("{:016x}", XxHash3_64::oneshot(covered.as_bytes()))));
    let changed = Manifest { cut_ms: 4, ..manifest }.written();
    assert!(matches!(Manifest::read(&changed, Path::new(MANIFEST)), Err(FolderError::Damaged { .. })));
}

fn reply(sequence: u64, anew: bool, key: &'static str) -> FollowReply {
    let value = Value { data: Bytes::from_static(b"v"), expires_ms: Some(1 << 41) };
    let applied = Stamp { epoch: Epoch(1), sequence: Sequence(sequence) };
    let place = FollowPosition { applied, after: None, in_elements: false };
    FollowReply { anew, changes: vec![Change::Put(Bytes::from_static(key.as_bytes()), value)], place, behind: 0 }
}

fn begun(folder: &Path) -> Data {
    let mut data = Data::begin(folder, MESH, 2).unwrap();
    data.add(RangeId(0), &reply(1, true, "a")).unwrap();
    data.add(RangeId(1), &reply(1, true, "old")).unwrap();
    data.add(RangeId(0), &reply(2, false, "b")).unwrap();
    data.add(RangeId(1), &reply(9, true, "new")).unwrap();
    data
}

#[test]
fn records_are_read_back_and_a_restarted_copy_discards_earlier_ones() {
    let folder = tempfile::tempdir().unwrap();
    let manifest = begun(folder.path()).finish(folder.path(), 5, Libraries::default(), None).unwrap();
    assert_eq!((manifest.sum.keys, manifest.sum.bytes), (3, 8));
    let (data, read) = Data::open(folder.path()).unwrap();
    assert_eq!(read, manifest);
    let keyspace = data.read_cut(RangeId(1), &read).unwrap();
    assert!(keyspace.peek(b"new").is_some() && keyspace.peek(b"old").is_none());
    assert!(matches!(Data::begin(folder.path(), MESH, 2), Err(FolderError::Exists(_))));
}

#[test]
fn only_a_backup_with_collections_has_format_2_and_a_later_format_is_refused() {
    let (strings, collections) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    assert_eq!(begun(strings.path()).finish(strings.path(), 5, Libraries::default(), None).unwrap().origin.form, 1);

    let changes = vec![Change::DeleteElement(vec![0; 32].into())];
    begun(collections.path()).add(RangeId(0), &FollowReply { changes, ..reply(3, false, "") }).unwrap();
    let resumed = Data::begin(collections.path(), MESH, 2).unwrap();
    let mut manifest = resumed.finish(collections.path(), 5, Libraries::default(), None).unwrap();
    assert_eq!(Data::open(collections.path()).unwrap().1.origin.form, 2);

    let released_reader = serde_json::from_slice::<Manifest>(&manifest.written());
    assert!(released_reader.unwrap_err().to_string().contains("needs a keyval newer than 0.1.0"));

    manifest.origin.form = 6;
    fs::write(collections.path().join(MANIFEST), manifest.written()).unwrap();
    assert!(matches!(Data::open(collections.path()), Err(FolderError::TooNew { form: 6, .. })));
}

#[test]
fn a_backup_with_a_tombstone_has_format_4_and_restores_no_hidden_element() {
    let folder = tempfile::tempdir().unwrap();
    let mut data = begun(folder.path());
    let mut source = Keyspace::new();
    for (sequence, line) in (3..).zip([format!("RPUSH list{}", " e".repeat(3_000)), "LTRIM list 0 1999".into()]) {
        let arguments: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        let changes = execute(&mut source, Now::default(), &arguments).changes;
        changes.iter().for_each(|change| source.apply(change));
        data.add(RangeId(0), &FollowReply { changes, ..reply(sequence, false, "") }).unwrap();
    }
    data.finish(folder.path(), 5, Libraries::default(), None).unwrap();
    drop(data);
    let (data, manifest) = Data::open(folder.path()).unwrap();
    let restored = data.read_cut(RangeId(0), &manifest).unwrap();
    let list = restored.collection(restored.peek(b"list").unwrap()).unwrap();
    assert_eq!((manifest.origin.form, list.len()), (4, 2_000));
}

#[test]
fn an_interrupted_backup_resumes_after_its_last_complete_record() {
    let folder = tempfile::tempdir().unwrap();
    drop(begun(folder.path()));
    assert!(matches!(Data::open(folder.path()), Err(FolderError::Unfinished(_))));
    assert!(matches!(Data::begin(folder.path(), MeshId(8), 2), Err(FolderError::OtherMesh(_))));
    let path = folder.path().join(DATA);
    let length = fs::metadata(&path).unwrap().len();
    File::options().write(true).open(&path).unwrap().set_len(length - 1).unwrap();
    let data = Data::begin(folder.path(), MESH, 2).unwrap();
    assert_eq!(data.place(RangeId(0)), Some(&reply(2, false, "b").place));
    assert_eq!(data.place(RangeId(1)), Some(&reply(1, true, "old").place), "the last record was torn");
    assert!(matches!(Data::begin(folder.path(), MESH, 2), Err(FolderError::InUse(_))));
}

#[test]
fn whatever_byte_is_changed_or_missing_nothing_is_restored_silently() {
    let folder = tempfile::tempdir().unwrap();
    let manifest = begun(folder.path()).finish(folder.path(), 5, Libraries::default(), None).unwrap();
    let path = folder.path().join(DATA);
    let good = fs::read(&path).unwrap();
    for place in 0..good.len() {
        let mut bad = good.clone();
        bad[place] ^= 4;
        fs::write(&path, &bad).unwrap();
        assert!(Data::open(folder.path()).is_err(), "byte {place} was changed");
        fs::write(&path, &good[..place]).unwrap();
        assert!(Data::open(folder.path()).is_err(), "{place} bytes are left");
    }
    fs::write(&path, &good).unwrap();
    let mut other = Manifest { checksum: None, ..manifest };
    other.ranges_held[0].contents.digest += 1;
    let text = serde_json::to_vec(&other).unwrap();
    files::replace(&folder.path().join(MANIFEST), &text, files::PRIVATE).unwrap();
    let (data, read) = Data::open(folder.path()).unwrap();
    assert!(matches!(data.read_cut(RangeId(0), &read), Err(FolderError::Damaged { .. })));
}

#[test]
fn the_range_of_a_key_group_is_kept_when_a_backup_resumes_and_needs_no_new_format() {
    let (folder, last) = (tempfile::tempdir().unwrap(), RangeId(1 + MAX_UNSHARDED as u16));
    let mut data = begun(folder.path());
    data.include(usize::MAX);
    data.add(last, &reply(1, true, "grouped")).unwrap();
    drop(data);
    Data::begin(folder.path(), MESH, 2).unwrap().finish(folder.path(), 5, Libraries::default(), None).unwrap();
    let (data, manifest) = Data::open(folder.path()).unwrap();
    assert_eq!((manifest.origin.form, data.ranges()), (FORMAT_WITH_DATABASES, 2 + MAX_UNSHARDED));
    assert!(data.read_cut(last, &manifest).unwrap().peek(b"grouped").is_some());
}

#[test]
fn users_and_settings_are_one_more_field_and_need_no_new_format() {
    let (plain, with_state) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let written = |folder: &Path, state| {
        let manifest = begun(folder).finish(folder, 5, Libraries::default(), state).unwrap();
        assert_eq!(Data::open(folder).unwrap().1, manifest);
        let manifest = Manifest { checksum: None, ..manifest };
        serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(&manifest.written()).unwrap()
    };
    let mut fields = written(with_state.path(), Some(crate::backup::state::MeshState::default().encode()));
    assert!(fields.remove("state").is_some());
    assert_eq!(fields, written(plain.path(), None));
}
