//! Tests against a real server. This file has the helpers, and covers sharing and damage. `archive::tests` covers what
//! every archive does.

mod connecting;
mod failures;
mod format;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::server::{Server, wait_until};
use super::*;
use crate::archive::tests::{A, B, Content, copy, put, read, record, string};

/// One server for all tests that run at the same time; none where PostgreSQL is not installed.
pub fn server() -> Option<Arc<Server>> {
    static SERVER: Mutex<Weak<Server>> = Mutex::new(Weak::new());
    let mut known = SERVER.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(server) = known.upgrade() {
        return Some(server);
    }
    let server = Arc::new(Server::start()?);
    *known = Arc::downgrade(&server);
    Some(server)
}

pub fn new_node() -> NodeId {
    static COUNT: AtomicU64 = AtomicU64::new(1);
    // Ids above 2^63 must work too, although PostgreSQL's integers are signed.
    NodeId(COUNT.fetch_add(1, Ordering::Relaxed) << 62 | COUNT.fetch_add(1, Ordering::Relaxed))
}

pub fn archive(server: &Server, node: NodeId) -> Postgres {
    let archive = Postgres::new(&server.url(), node).expect("a good address");
    archive.join(MeshId(7));
    archive
}

fn at_level_3(archive: Postgres) -> Postgres {
    archive.set_feature_level(FeatureLevel::REJOINING);
    archive
}

/// The result of applying the changes to an empty range.
fn content_of(changes: &[Change]) -> Content {
    let mut content = Content::new();
    changes.iter().for_each(|change| super::super::memory::apply(&mut content, change));
    content
}

#[track_caller]
fn assert_holds(archive: &Postgres, range: RangeId, changes: &[Change]) {
    let (found, expected) = (read(archive, range).expect("an intact copy").1, content_of(changes));
    // The contents may be too large to print.
    assert!(found == expected, "{} records found, {} expected", found.len(), expected.len());
}

fn newest(archive: &Postgres, range: RangeId) -> Result<(ArchivedCopy, Content), ArchiveError> {
    newer(archive, range, None)
}

fn newer(archive: &Postgres, range: RangeId, after: Option<Stamp>) -> Result<(ArchivedCopy, Content), ArchiveError> {
    let mut content = Content::new();
    let copy = archive.read_any(range, after, &mut |changes| {
        changes.iter().for_each(|change| super::super::memory::apply(&mut content, change));
    })?;
    Ok((copy, content))
}

#[test]
fn any_node_reads_the_newest_copy_that_is_whole() {
    let Some(server) = server() else { return };
    let [one, other, new] = [(), (), ()].map(|()| archive(&server, new_node()));
    // Use a separate range, because the tests share one mesh.
    let range = RangeId(77);
    assert_eq!(newest(&new, range), Err(ArchiveError::Missing(range)));
    one.append(&[record(range, copy(1, 4), &[put("a", "old")])]).unwrap();
    other.append(&[record(range, copy(1, 5), &[put("a", "new")])]).unwrap();
    let half = ArchivedCopy { whole: false, ..copy(2, 9) };
    new.append(&[record(range, half, &[put("a", "half")])]).unwrap();
    let (found, content) = newest(&new, range).expect("two have it");
    assert_eq!((found, &string(&content, "a")[..]), (copy(1, 5), &b"new"[..]));
    assert_eq!(newer(&new, range, Some(copy(1, 4).applied)).expect("one has it").0, copy(1, 5));
    assert_eq!(newer(&new, range, Some(copy(1, 5).applied)), Err(ArchiveError::Missing(range)));

    // A damaged copy is skipped.
    let mut client = server.client();
    let flip = "UPDATE keyval_keys SET value = 'mew' WHERE value = 'new' AND copy IN (SELECT copy FROM keyval_copies WHERE range = 77)";
    assert_eq!(client.execute(flip, &[]).expect("works"), 1);
    assert!(matches!(read(&other, range), Err(ArchiveError::Damaged { .. })));
    assert_eq!(other.check().expect("can be read").len(), 1);
    assert_eq!(newest(&new, range).expect("one has it").0, copy(1, 4));

    let stranger = Postgres::new(&server.url(), new_node()).expect("a good address");
    stranger.join(MeshId(8));
    assert_eq!(newest(&stranger, range), Err(ArchiveError::Missing(range)), "of another mesh");
}

#[test]
fn a_node_disowns_its_copies_after_running_without_the_archive() {
    let Some(server) = server() else { return };
    let node = new_node();
    archive(&server, node).append(&[record(A, copy(1, 1), &[put("a", "1")]), record(B, copy(1, 1), &[])]).unwrap();
    let later = archive(&server, node);
    later.disown().expect("works");
    assert_eq!(later.ranges(), Ok(BTreeMap::new()));
    later.append(&[record(A, copy(2, 2), &[put("b", "2")])]).unwrap();
    let (found, content) = read(&later, A).expect("it is new");
    assert_eq!((found, content.len()), (copy(2, 2), 1));
    assert_eq!(later.ranges().map(|ranges| ranges.len()), Ok(1));
}

#[test]
fn a_copy_deleted_from_the_database_must_be_rewritten() {
    let Some(server) = server() else { return };
    let node = new_node();
    let archive = archive(&server, node);
    archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]).unwrap();
    server.client().execute("DELETE FROM keyval_copies WHERE node = $1", &[&node.0.cast_signed()]).expect("works");
    for _ in 0..2 {
        let late = archive.append(&[record(B, copy(1, 1), &[]), record(A, copy(1, 2), &[put("b", "1")])]);
        assert!(matches!(late, Err(ArchiveError::Damaged { range: A, .. })), "{late:?}");
    }
    assert_eq!(archive.ranges(), Ok(BTreeMap::new()), "a partial copy is not used");
    archive.append(&[record(A, copy(1, 2), &[Change::Clear, put("a", "1"), put("b", "1")])]).unwrap();
    assert_eq!(read(&archive, A).expect("whole").1.len(), 2);
}

#[test]
fn a_missing_row_and_a_changed_stamp_are_damage() {
    let Some(server) = server() else { return };
    for (harm, said) in [
        (
            "DELETE FROM keyval_keys WHERE key = 'b' AND copy IN (SELECT copy FROM keyval_copies WHERE node = $1)",
            "2 keys, but 3",
        ),
        ("UPDATE keyval_copies SET applied_sequence = 3 WHERE node = $1", "does not match its checksum"),
    ] {
        let node = new_node();
        let archive = archive(&server, node);
        archive.append(&[record(A, copy(1, 1), &[put("a", "1"), put("b", "1"), put("c", "1")])]).unwrap();
        let gone = |key: &'static str| Change::Delete(key.into());
        archive.append(&[record(A, copy(1, 2), &[put("a", "2"), gone("c"), gone("never"), put("d", "2")])]).unwrap();
        assert_eq!(archive.check(), Ok(Vec::new()));
        assert_eq!(server.client().execute(harm, &[&node.0.cast_signed()]).expect("works"), 1);
        assert!(matches!(read(&archive, A), Err(ArchiveError::Damaged { what, .. }) if what.contains(said)), "{harm}");
        archive.append(&[record(A, copy(1, 2), &[Change::Clear, put("a", "2")])]).unwrap();
        assert_eq!(archive.check(), Ok(Vec::new()), "the range was rewritten");
    }
}

#[test]
fn tables_of_format_1_are_read_and_their_keys_counted() {
    let Some(server) = Server::start() else { return };
    let node = new_node();
    archive(&server, node).append(&[record(A, copy(1, 1), &[put("a", "1"), put("b", "1")])]).unwrap();
    let mut client = server.client();
    let older = "ALTER TABLE keyval_copies DROP COLUMN keys, DROP COLUMN checksum; UPDATE keyval_format SET format = 1";
    client.batch_execute(older).expect("works");
    assert_eq!(newest(&archive(&server, new_node()), A).expect("anybody reads it").1.len(), 2);
    let later = archive(&server, node);
    assert_eq!(read(&later, A).expect("whole").1.len(), 2);
    client.batch_execute("DELETE FROM keyval_keys WHERE key = 'b'").expect("works");
    assert!(matches!(read(&later, A), Err(ArchiveError::Damaged { .. })));
}

#[test]
fn the_archive_reconnects_after_a_server_restart() {
    let Some(mut server) = Server::start() else { return };
    let archive = archive(&server, new_node());
    archive.append(&[record(A, copy(1, 1), &[put("a", "1")])]).unwrap();
    server.stop();
    for _ in 0..2 {
        let error = archive.append(&[record(A, copy(1, 2), &[put("a", "2")])]).expect_err("nobody is there");
        let ArchiveError::Unavailable { place, .. } = error else { panic!("{error}") };
        assert_eq!(place, server.place());
    }
    server.resume();
    assert_eq!(read(&archive, A).expect("kept").0, copy(1, 1));
    archive.append(&[record(A, copy(1, 2), &[put("a", "2")])]).expect("works again");
    assert_eq!(read(&archive, A).expect("kept").0, copy(1, 2));
}

#[test]
fn tables_of_a_newer_version_are_left_alone() {
    let Some(server) = Server::start() else { return };
    archive(&server, new_node()).ranges().expect("works");
    server.client().execute("UPDATE keyval_format SET format = 99", &[]).expect("works");
    let place = server.place();
    assert_eq!(archive(&server, new_node()).ranges(), Err(ArchiveError::OtherFormat { place, found: 99, known: 4 }));
}

#[test]
fn superseded_copies_and_the_rows_of_a_deleted_mesh_are_cleaned_up() {
    let Some(server) = Server::start() else { return };
    let (old, new) = (archive(&server, new_node()), archive(&server, new_node()));
    let stranger = Postgres::new(&server.url(), new_node()).unwrap();
    stranger.join(MeshId(8));
    let mut many: Vec<Change> = (0..6_000).map(|key| put(&key.to_string(), "")).collect();
    many.push(put(&server::incompressible(1, 5_000), "long"));
    for (archive, sequence, changes) in [(&old, 1, &many[..]), (&new, 2, &many[..1]), (&stranger, 1, &many[5_999..])] {
        archive.append(&[record(A, copy(1, sequence), changes)]).unwrap();
    }
    let meshes = |archive: &Postgres| Vec::from_iter(archive.other_meshes().unwrap().iter().map(|(mesh, _)| mesh.0));
    assert_eq!((meshes(&new), meshes(&stranger)), (vec![8], vec![7]));

    server.execute(&format!(
        "UPDATE keyval_copies SET written = written - interval '2 days' WHERE applied_sequence = 1;
         DELETE FROM keyval_copies WHERE mesh = '{}'",
        MeshId(8)
    ));
    while new.compact(false).unwrap() {}
    assert_eq!(server.value::<i64>("SELECT count(*) FROM keyval_keys"), 1);
    assert_holds(&new, A, &many[..1]);
    assert!(meshes(&new).is_empty());
}
