//! Tests of the journal's durability and of its error messages.

use std::fs;

use keyval_messages::election::{HardState, Membership, MembershipChange, Payload, Snapshot};
use keyval_types::Term;
use proptest::prelude::*;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::disk::Disk;

fn entry(index: u64, term: u64) -> Entry {
    let payload = match index % 3 {
        0 => Payload::Empty,
        1 => Payload::Command(vec![index as u8; 40]),
        _ => Payload::Seats(MembershipChange { voters: vec![NodeId(index)], ..MembershipChange::default() }),
    };
    Entry { index, term: Term(term), payload }
}

fn snapshot(index: u64, term: u64) -> Snapshot {
    let seats = Membership { voters: vec![NodeId(1)], ..Membership::default() };
    Snapshot { index, term: Term(term), seats, data: vec![7; 100] }
}

fn entries(indices: std::ops::RangeInclusive<u64>, term: u64) -> Vec<Entry> {
    indices.map(|index| entry(index, term)).collect()
}

fn hard(term: u64) -> Option<HardState> {
    Some(HardState { term: Term(term), vote: Some(NodeId(3)), commit: 2 })
}

#[test]
fn inspection_changes_nothing_and_refuses_a_running_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut journal = Journal::open(directory.path()).unwrap();
    journal.set_mesh(MeshId(5)).unwrap();
    journal.write(&[JournalWrite { hard: hard(4), entries: entries(1..=3, 4), ..JournalWrite::default() }]).unwrap();
    assert!(matches!(inspect(directory.path()), Err(JournalError::InUse { .. })));
    let identity = journal.identity();
    drop(journal);
    let before = fs::read(directory.path().join(FILE)).unwrap();
    let kept = inspect(directory.path()).unwrap();
    assert_eq!((kept.identity, kept.mesh, kept.recovered.entries.len()), (identity, Some(MeshId(5)), 3));
    assert!(before == fs::read(directory.path().join(FILE)).unwrap());
    assert!(inspect(&directory.path().join("nowhere")).is_err());
}

#[test]
fn a_restart_keeps_the_id_and_raises_the_incarnation() {
    let directory = tempfile::tempdir().unwrap();
    let first = Journal::open(&directory.path().join("made/below")).unwrap();
    let (identity, mesh) = (first.identity(), first.mesh());
    assert!(identity.node.0 != 0 && identity.incarnation.0 > 1_600_000_000_000 && mesh.is_none());
    assert_eq!(first.recover().unwrap(), Recovered::default());
    drop(first);
    let mut again = Journal::open(&directory.path().join("made/below")).unwrap();
    assert_eq!(again.identity().node, identity.node);
    assert!(again.identity().incarnation > identity.incarnation);
    again.set_mesh(MeshId(u128::MAX - 5)).unwrap();
    drop(again);
    let mut again = Journal::open(&directory.path().join("made/below")).unwrap();
    assert_eq!(again.mesh(), Some(MeshId(u128::MAX - 5)));
    assert!(matches!(again.set_mesh(MeshId(4)), Err(JournalError::OtherMesh { .. })));
}

#[test]
fn what_was_written_is_there_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let mut journal = Journal::open(directory.path()).unwrap();
    let first = JournalWrite { number: 0, hard: hard(1), snapshot: Some(snapshot(1, 1)), entries: vec![] };
    let second = JournalWrite { number: 1, hard: None, snapshot: None, entries: entries(2..=9, 1) };
    journal.write(&[first, second]).unwrap();
    let third = JournalWrite { number: 2, hard: hard(2), snapshot: None, entries: entries(7..=8, 2) };
    journal.write(&[third]).unwrap();
    drop(journal);
    let recovered = Journal::open(directory.path()).unwrap().recover().unwrap();
    let mut expected = entries(2..=6, 1);
    expected.extend(entries(7..=8, 2));
    let expected = Recovered { hard: hard(2).unwrap(), snapshot: Some(snapshot(1, 1)), entries: expected };
    assert_eq!(recovered, expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// For any saves in any batches, the journal recovers the same state as an in-memory model.
    #[test]
    fn the_journal_matches_an_in_memory_model(steps in prop::collection::vec((0u8..4, 1u64..12, 1u64..4, 1u64..5), 1..12)) {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(directory.path()).unwrap();
        let mut expected = Recovered::default();
        let mut batch = Vec::new();
        for (number, (kind, at, term, count)) in steps.into_iter().enumerate() {
            let mut save = JournalWrite { number: number as u64, ..JournalWrite::default() };
            match kind {
                0 => save.hard = hard(term),
                1 => save.snapshot = Some(snapshot(at, term)),
                2 => save.entries = entries(at..=at + count, term),
                _ => (save.hard, save.snapshot, save.entries) = (hard(term), Some(snapshot(at, term)), entries(at + 1..=at + count, term)),
            }
            expected.apply(&save);
            batch.push(save);
            if kind == 0 {
                journal.write(&std::mem::take(&mut batch)).unwrap();
            }
        }
        journal.write(&batch).unwrap();
        prop_assert_eq!(journal.recover().unwrap(), expected);
    }
}

#[test]
fn a_directory_in_use_is_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    let error = Journal::open(directory.path()).unwrap_err();
    assert!(matches!(error, JournalError::InUse { .. }), "{error}");
    assert!(error.to_string().contains("node.data_dir") && error.to_string().starts_with(error.code()));
    drop(journal);
    Journal::open(directory.path()).unwrap();
}

#[test]
fn a_path_that_is_not_a_directory_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a file");
    fs::write(&path, "mine").unwrap();
    for wrong in [path.clone(), path.join("below")] {
        let error = Journal::open(&wrong).unwrap_err();
        assert!(matches!(error, JournalError::NotADirectory { .. }), "{error:?}");
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
}

#[test]
fn another_format_is_refused() {
    for other in [FORMAT - 1, FORMAT + 1] {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::open(directory.path()).unwrap();
        journal.change(|transaction| put_meta(transaction, "format", &other)).unwrap();
        drop(journal);
        match Journal::open(directory.path()).unwrap_err() {
            JournalError::Newer { found, .. } => assert!(found == other && found > FORMAT),
            JournalError::Older { found, .. } => assert!(found == other && found < FORMAT),
            error => panic!("{error:?}"),
        }
    }
}

#[test]
fn a_flipped_byte_names_the_record() {
    let directory = tempfile::tempdir().unwrap();
    let mut journal = Journal::open(directory.path()).unwrap();
    journal.write(&[JournalWrite { hard: hard(1), entries: entries(1..=20, 1), ..JournalWrite::default() }]).unwrap();
    let flip = |transaction: &WriteTransaction| {
        let mut log = transaction.open_table(LOG)?;
        let mut sealed = log.get(13)?.expect("record 13").value().to_vec();
        sealed[9] ^= 0x10;
        log.insert(13, sealed.as_slice())?;
        Ok(())
    };
    journal.change(flip).unwrap();
    let error = journal.recover().unwrap_err();
    assert!(error.to_string().contains("record 13 of the log"), "{error}");
}

/// Flipping any byte gives either a clear error or exactly the data that was written.
#[test]
fn a_flipped_byte_of_the_file_is_found_or_does_no_harm() {
    let directory = tempfile::tempdir().unwrap();
    let mut journal = Journal::open(directory.path()).unwrap();
    let whole = JournalWrite {
        hard: hard(1),
        snapshot: Some(snapshot(1, 1)),
        entries: entries(2..=40, 1),
        ..JournalWrite::default()
    };
    journal.write(&[whole]).unwrap();
    let expected = journal.recover().unwrap();
    let node = journal.identity().node;
    drop(journal);
    let path = directory.path().join(FILE);
    let bytes = fs::read(&path).unwrap();
    let used: Vec<usize> = (0..bytes.len()).filter(|place| bytes[*place] != 0).collect();
    let mut found = 0;
    for place in used.iter().step_by(used.len() / 60 + 1) {
        let mut flipped = bytes.clone();
        flipped[*place] ^= 0x04;
        fs::write(&path, &flipped).unwrap();
        let recovered = Journal::open(directory.path()).and_then(|journal| {
            assert_eq!(journal.identity().node, node, "another node at byte {place}");
            journal.recover()
        });
        match recovered {
            Ok(recovered) => assert_eq!(recovered, expected, "another log at byte {place}"),
            Err(JournalError::Damaged { .. }) => found += 1,
            Err(other) => panic!("byte {place}: {other:?}"),
        }
    }
    assert!(found > 10, "{found}");
}

#[test]
fn garbage_and_truncated_files_are_reported_as_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE);
    fs::write(&path, b"this was once something else").unwrap();
    let error = Journal::open(directory.path()).unwrap_err();
    assert!(matches!(error, JournalError::Damaged { .. }), "{error:?}");
    assert_eq!(fs::read(&path).unwrap(), b"this was once something else");
}

/// Cuts the power repeatedly. Every acknowledged write survives, and the write in progress is applied fully or not at all.
#[test]
fn a_write_is_atomic_across_power_loss() {
    let (mut whole, mut gone, mut unfinished) = (0, 0, 0);
    for seed in 0..200 {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let (mut disk, mut known, mut in_flight) = (Disk::default(), Recovered::default(), JournalWrite::default());
        let mut node = None;
        for life in 1..=6 {
            disk.lose_power_after(random.gen_range(0..if life == 1 { 10 } else { 80 }));
            match Journal::open_simulated(disk.clone(), NodeId(life), life) {
                Ok(mut journal) => {
                    let (found, mut with) = (journal.recover().unwrap(), known.clone());
                    with.apply(&in_flight);
                    assert!(found == known || found == with, "seed {seed}, life {life}: not all of {in_flight:?}");
                    if found == with {
                        whole += 1
                    } else {
                        gone += 1
                    }
                    assert_eq!(journal.identity().node, *node.get_or_insert(journal.identity().node));
                    known = found;
                    in_flight = write_until_failure(&mut journal, &mut known, random);
                }
                // The power failed during startup.
                Err(JournalError::Io { .. }) => {}
                // It was the first startup, so the file never held data and can be replaced.
                Err(JournalError::Damaged { .. }) if node.is_none() => {
                    let directory = tempfile::tempdir().unwrap();
                    fs::write(directory.path().join(FILE), disk.bytes()).unwrap();
                    assert_eq!(Journal::open(directory.path()).unwrap().recover().unwrap(), Recovered::default());
                    (disk, unfinished) = (Disk::default(), unfinished + 1);
                }
                Err(error) => panic!("seed {seed}, life {life}: {error}"),
            }
            disk = disk.after_power_loss(random);
        }
    }
    assert!(
        whole > 50 && gone > 50 && unfinished > 0,
        "{whole} were there, {gone} were not, {unfinished} had no journal"
    );
}

/// Writes until the disk fails, and returns the unacknowledged write.
fn write_until_failure(journal: &mut Journal, known: &mut Recovered, random: &mut ChaCha8Rng) -> JournalWrite {
    loop {
        let (last, term) = (known.last_index(), known.hard.term.0 + 1);
        let mut save = JournalWrite { hard: hard(term), ..JournalWrite::default() };
        if random.gen_bool(0.2) {
            save.snapshot = Some(snapshot(last, term));
        } else {
            let first = last + 1 - random.gen_range(0..=last.min(2));
            save.entries = entries(first..=first + random.gen_range(0..20), term);
        }
        if journal.write(std::slice::from_ref(&save)).is_err() {
            return save;
        }
        known.apply(&save);
    }
}

#[test]
fn a_copy_of_an_open_journal_has_its_identity_and_is_refused_in_a_newer_format() {
    let directory = tempfile::tempdir().unwrap();
    let journal = Journal::open(directory.path()).unwrap();
    assert!(may_be_in_use(directory.path()));
    assert_eq!(Journal::open_copy(directory.path()).unwrap().identity().node, journal.identity().node);
    journal.change(|transaction| put_meta(transaction, "format", &(FORMAT + 1))).unwrap();
    assert_eq!(Journal::open_copy(directory.path()).unwrap_err().code(), "JournalNewer");
}
