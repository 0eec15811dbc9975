//! Replays of logs that are written by hand.

mod model;

use std::fs;
use std::path::Path;

use keyval_engine::commands::ChangeLog;
use keyval_engine::keyspace::Ledger;
use keyval_messages::chain::{Change, Value};
use keyval_messages::changes::put_change;
use keyval_messages::follow::{FollowPosition, FollowReply};
use keyval_messages::shard_log::LoggedWrites;
use keyval_types::{Epoch, Sequence, Stamp};

use super::segment::{self, Header, Name, RangeWrites, Record};
use super::*;
use crate::backup::catalog;
use crate::backup::folder::Data;
use crate::backup::libraries::Libraries;
use crate::backup::restore_point::choice::{self, Wanted};

const MESH: MeshId = MeshId(7);
const RANGE: RangeId = RangeId(0);

fn stamp(sequence: u64) -> Stamp {
    Stamp { epoch: Epoch(1), sequence: Sequence(sequence) }
}

/// The write with this number creates the key of that name, and deletes the one before.
fn changes(sequence: u64) -> [Change; 2] {
    let value = Value { data: "v".into(), expires_ms: None };
    [Change::Put(sequence.to_string().into(), value), Change::Delete((sequence - 1).to_string().into())]
}

fn copy(sequence: u64) -> FollowReply {
    let place = FollowPosition { applied: stamp(sequence), after: None, in_elements: false };
    FollowReply { anew: true, changes: changes(sequence).into(), place, behind: 0 }
}

fn writes(from: u64, to: u64) -> Record {
    let mut bytes = Vec::new();
    for sequence in from + 1..=to {
        let start = LoggedWrites::begin(&mut bytes, Sequence(sequence));
        changes(sequence).iter().for_each(|change| put_change(&mut bytes, change.into()));
        LoggedWrites::end(&mut bytes, start);
    }
    Record::Writes(vec![RangeWrites { range: RANGE, from: stamp(from), to: stamp(to), writes: bytes.into() }])
}

fn cut(second: u64) -> Record {
    Record::Cut { wall_ms: second * 1000, is_complete: true, duration_ms: 1 }
}

struct Log {
    folder: tempfile::TempDir,
    state: Header,
}

impl Log {
    /// Three segments, with a gap before the third.
    fn new() -> Self {
        let mut log = Self { folder: tempfile::tempdir().unwrap(), state: Header { sharded: 1, ..Header::default() } };
        fs::create_dir(log.folder.path().join(format!("keyval-log-{MESH}"))).unwrap();
        log.add(100, &[Record::Page(RANGE, copy(1)), cut(101), writes(1, 3), cut(102)]);
        log.add(103, &[writes(3, 6), cut(104), writes(6, 7), cut(105)]);
        log.add(200, &[Record::Page(RANGE, copy(20)), cut(201), writes(20, 21), cut(202)]);
        log
    }

    fn path(&self, second: u64) -> std::path::PathBuf {
        self.folder.path().join(format!("keyval-log-{MESH}/{}", Name { start_ms: second * 1000, nonce: 0 }))
    }

    fn add(&mut self, second: u64, records: &[Record]) {
        let mut bytes = self.state.encode();
        for record in records {
            let offset = bytes.len() as u64;
            segment::append(&mut bytes, offset, record);
            self.state.advance(record);
        }
        self.state.previous = Some((Name { start_ms: second * 1000, nonce: 0 }, bytes.len() as u64));
        fs::write(self.path(second), bytes).unwrap();
    }

    fn back_up(&self, sequence: u64, cut_ms: u64) {
        let folder = self.folder.path().join(format!("backup-{cut_ms}"));
        let mut data = Data::begin(&folder, MESH, 1).unwrap();
        data.add(RANGE, &copy(sequence)).unwrap();
        data.finish(&folder, cut_ms, Libraries::default(), None).unwrap();
    }

    fn keys_at(&self, second: Option<u64>) -> Result<String, String> {
        keys_at(self.folder.path(), second)
    }

    fn inspect(&self) -> (Vec<(u64, u64)>, Result<u64, String>) {
        let target = Target::Folder(self.folder.path().into());
        let entries = catalog::list(&target).unwrap();
        let backups = catalog::complete(&entries, |_| true);
        let store = Store::open(&target, MESH, &Cancellation::default()).unwrap();
        let spans = restorable_spans(&store, &backups).unwrap();
        let verdict = verify(&store, &backups).map_err(|failure| failure.to_string());
        (spans.iter().map(|span| (span.from_ms, span.to_ms)).collect(), verdict)
    }
}

fn keys_at(folder: &Path, second: Option<u64>) -> Result<String, String> {
    restore(folder, second.map_or(Wanted::Latest, |second| Wanted::At(second * 1000)), false)
}

fn restore(folder: &Path, wanted: Wanted, accepts_gaps: bool) -> Result<String, String> {
    let choice = choice::open(&Target::Folder(folder.into()), None, wanted, accepts_gaps, None);
    let keyspace = choice.map_err(|failure| failure.to_string())?.source.read(0, RANGE).unwrap();
    Ok(keyspace.keys().map(|entry| String::from_utf8_lossy(entry.key()).into_owned()).collect())
}

#[test]
fn a_time_gets_no_later_write_and_a_gap_is_refused() {
    let log = Log::new();
    for (second, keys) in [(Some(101), "1"), (Some(103), "3"), (Some(105), "7"), (Some(201), "20"), (None, "21")] {
        assert_eq!(log.keys_at(second).as_deref(), Ok(keys));
    }
    assert!(log.keys_at(Some(199)).unwrap_err().contains("1m 34s earlier"));
    assert_eq!(restore(log.folder.path(), Wanted::At(199_000), true).as_deref(), Ok("7"));
    let refusal = log.keys_at(Some(150)).unwrap_err();
    assert!(refusal.contains("earlier time is 1970-01-01T00:01:45Z") && refusal.contains("later time"), "{refusal}");
    for second in [150, 300] {
        assert!(
            restore(log.folder.path(), Wanted::Before(second * 1000), false).unwrap_err().contains("--accept-gaps")
        );
    }
    assert_eq!(restore(log.folder.path(), Wanted::Before(u64::MAX), false).as_deref(), Ok("21"));
    assert_eq!(log.inspect(), (vec![(101_000, 105_000), (201_000, 202_000)], Ok(1)));
}

#[test]
fn a_backup_from_within_a_record_replaces_the_segments_before_it() {
    let log = Log::new();
    fs::remove_file(log.path(100)).unwrap();
    assert!(log.keys_at(Some(105)).unwrap_err().contains("is missing"));
    log.back_up(5, 103_500);
    assert_eq!(log.keys_at(Some(105)).as_deref(), Ok("7"));
    assert_eq!(log.inspect(), (vec![(103_500, 105_000), (201_000, 202_000)], Ok(1)));
}

#[test]
fn a_backup_that_a_wrong_clock_has_dated_too_early_is_passed_over() {
    let log = Log::new();
    log.back_up(7, 103_500);
    assert_eq!(log.keys_at(Some(104)).as_deref(), Ok("6"));
}

#[test]
fn retention_keeps_the_segment_in_which_the_oldest_backup_was_taken() {
    let log = Log::new();
    let store = Store::open(&Target::Folder(log.folder.path().into()), MESH, &Cancellation::default()).unwrap();
    store.prune(205_000).unwrap();
    assert_eq!([100, 103, 200].map(|second| log.path(second).exists()), [false, true, true]);
}

#[test]
fn verification_finds_a_missing_segment_and_any_changed_byte_of_an_earlier_one() {
    let log = Log::new();
    let intact = fs::read(log.path(103)).unwrap();
    for index in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[index] ^= 0x10;
        fs::write(log.path(103), damaged).unwrap();
        assert!(log.inspect().1.is_err(), "byte {index}");
    }
    fs::remove_file(log.path(103)).unwrap();
    assert!(log.inspect().1.unwrap_err().contains("is missing"));
}

#[test]
fn a_torn_end_loses_only_the_last_cut() {
    let log = Log::new();
    let bytes = fs::read(log.path(200)).unwrap();
    fs::write(log.path(200), &bytes[..bytes.len() - 3]).unwrap();
    assert_eq!((log.keys_at(None).as_deref(), log.inspect().1), (Ok("20"), Ok(1)));
}

#[test]
fn any_changed_byte_of_the_newest_segment_refuses_the_newest_data() {
    let log = Log::new();
    let intact = fs::read(log.path(200)).unwrap();
    for index in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[index] ^= 0x10;
        fs::write(log.path(200), damaged).unwrap();
        for wanted in [Wanted::Latest, Wanted::Before(300_000)] {
            let refusal = restore(log.folder.path(), wanted, false).unwrap_err();
            let error = if index == 7 { "BackupTooNew" } else { "BackupDamaged" };
            assert!(refusal.contains(error) && refusal.contains("0200000-"), "byte {index}: {refusal}");
        }
    }
    assert_eq!(restore(log.folder.path(), Wanted::Latest, true).as_deref(), Ok("20"));
}

#[test]
fn the_log_or_backup_of_a_later_release_is_not_called_damaged() {
    let log = Log::new();
    let is_too_new = |error: String| error.contains("use a newer keyval") && !error.to_lowercase().contains("damaged");
    let intact = fs::read(log.path(200)).unwrap();
    let mut with_new_record = intact.clone();
    segment::append(&mut with_new_record, intact.len() as u64, &"a new kind of record");
    for bytes in [[b"KVLOG\0\0\x04", &intact[8..]].concat(), with_new_record] {
        fs::write(log.path(200), bytes).unwrap();
        assert!(is_too_new(log.keys_at(None).unwrap_err()) && is_too_new(log.inspect().1.unwrap_err()));
    }
    fs::write(log.path(200), intact).unwrap();
    log.back_up(21, 203_000);
    fs::write(log.folder.path().join("backup-203000/manifest.json"), r#"{"format":99}"#).unwrap();
    assert!(is_too_new(log.keys_at(None).unwrap_err()));
}

#[test]
fn cuts_keep_their_order_when_the_clock_is_set_back() {
    let mut log = Log::new();
    log.add(800, &[writes(21, 22), cut(801), writes(22, 23), cut(802), writes(23, 24), cut(204)]);
    log.add(803, &[writes(24, 25), cut(205), writes(25, 26), cut(206)]);
    log.back_up(23, 802_500);
    for (second, keys) in [(None, "26"), (Some(205), "25"), (Some(204), "24"), (Some(102), "3")] {
        assert_eq!(log.keys_at(second).as_deref(), Ok(keys), "{second:?}");
    }
    assert_eq!(log.inspect().0[2..], [(801_000, 802_000), (204_000, 206_000)]);

    let mut log = Log::new();
    log.add(203, &[cut(205), cut(209), cut(213), writes(21, 22), cut(206)]);
    assert!(log.keys_at(Some(202)).unwrap_err().contains("set back by 7s"));
    assert_eq!(log.keys_at(None).as_deref(), Ok("22"));
}

#[test]
fn the_mesh_is_not_guessed() {
    let log = Log::new();
    let other = log.folder.path().join("other");
    let mut data = Data::begin(&other, MeshId(8), 1).unwrap();
    data.add(RANGE, &copy(50)).unwrap();
    data.finish(&other, 150_000, Libraries::default(), None).unwrap();
    // The log is newer than the other mesh's backup.
    assert_eq!(log.keys_at(None).as_deref(), Ok("21"));
    assert!(restore(log.folder.path(), Wanted::Before(300_000), false).unwrap_err().contains("--mesh"));
    fs::remove_file(log.path(200)).unwrap();
    assert!(log.keys_at(None).unwrap_err().contains("--mesh"));
    log.back_up(5, 103_500);
    assert!(restore(log.folder.path(), Wanted::Before(u64::MAX), false).unwrap_err().contains("--mesh"));
    assert_eq!(restore(log.folder.path(), Wanted::Before(103_501), false).as_deref(), Ok("5"));
    assert!(restore(log.folder.path(), Wanted::Before(1_000), false).unwrap_err().contains("the oldest is from"));
}

#[test]
fn a_backup_from_the_future_is_not_taken_for_the_newest() {
    let log = Log::new();
    log.back_up(5, keyval_os::clock::wall_ms() + 86_400_000);
    assert!(log.keys_at(None).unwrap_err().contains("in the future"));
    assert_eq!(restore(log.folder.path(), Wanted::Latest, true).as_deref(), Ok("21"));
}

/// A write that stores an intent for two ranges, and deletes it again.
fn shard_intent(sequence: u64) -> Record {
    let golden = include_str!("../../../../../tests/formats/golden/shard-intent.txt");
    let hex = golden.trim().strip_prefix("intent ").unwrap();
    let record: Vec<u8> =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    let mut log = ChangeLog::default();
    log.put_ledger(Ledger::Intents, &[1; 32], &record);
    log.delete_ledger(Ledger::Intents, &[1; 32]);
    let mut bytes = Vec::new();
    let start = LoggedWrites::begin(&mut bytes, Sequence(sequence));
    log.changes().for_each(|change| put_change(&mut bytes, change));
    LoggedWrites::end(&mut bytes, start);
    Record::Writes(vec![RangeWrites {
        range: RANGE,
        from: stamp(sequence - 1),
        to: stamp(sequence),
        writes: bytes.into(),
    }])
}

#[test]
fn a_log_has_format_2_from_its_first_intent_for_a_shard_on() {
    let folder = tempfile::tempdir().unwrap();
    let open = || Store::open(&Target::Folder(folder.path().into()), MESH, &Cancellation::default()).unwrap();
    let mut output = output::Output::resume(open(), 1, Default::default(), 100_000).unwrap();
    for record in [Record::Page(RANGE, copy(1)), writes(1, 3), cut(101), shard_intent(4), cut(102)] {
        output.append(&record).unwrap();
    }
    output.finish().unwrap();
    drop(output);

    let files =
        fs::read_dir(folder.path().join(format!("keyval-log-{MESH}"))).unwrap().map(|file| file.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
    segments.sort();
    assert_eq!(segments.iter().map(|path| fs::read(path).unwrap()[7]).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(
        open().resume().unwrap().unwrap().format,
        segment::Format::WithShardIntents,
        "a later writer keeps the format"
    );
    for second in [101, 102] {
        assert_eq!(keys_at(folder.path(), Some(second)).as_deref(), Ok("3"));
    }
}

#[test]
fn a_packed_hash_with_expiries_needs_format_3() {
    let arguments = ["HSETEX", "h", "EX", "100", "FIELDS", "1", "a", "1"].map(bytes::Bytes::from);
    let changes = keyval_engine::commands::execute(&mut Default::default(), Default::default(), &arguments).changes;
    assert_eq!(Record::Page(RANGE, FollowReply { changes, ..copy(1) }).format(), segment::Format::OfLevel12);
}

#[test]
fn the_fixture_of_format_2_opens() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/backup-log-2");
    assert_eq!(keys_at(&fixture, None).as_deref(), Ok("3"));
}

#[test]
fn the_fixture_of_format_1_opens() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/backup-log-1");
    assert_eq!(keys_at(&fixture, Some(105)).as_deref(), Ok("7"));
    assert_eq!(keys_at(&fixture, None).as_deref(), Ok("21"));
}
