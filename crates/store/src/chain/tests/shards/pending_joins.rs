//! Tests of a joiner that is still loading its archive.

use super::*;

/// B has restarted, has missed this many writes, and joins while it has loaded none of its ranges.
/// Also returns its archive. The backlog holds 15 writes.
fn joining_while_loading(missed: usize, archived: &[RangeId]) -> (TestMesh, Vec<Record>) {
    let limits = Limits { archiving: BEHIND, backlog_writes: 5, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(3, 2, limits).chained(&[A]);
    mesh.regroup(&RANGES, &[&RANGES]);
    mesh.add_replica(B);
    RANGES.into_iter().for_each(|range| drop(mesh.run_in(range, "SET old v")));
    mesh.flush_archives();
    let records = mesh.nodes[&B].synced.clone();
    mesh.restart_from(B, &records, &[]);
    let store = &mut mesh.nodes.get_mut(&B).unwrap().store;
    store.expect_archived(archived.iter().copied());
    store.describe_archive(
        archived.iter().map(|range| (*range, archived_range(&records, *range).unwrap().0)).collect(),
        Incarnation(1),
    );
    mesh.serving(&[A]);
    mesh.adopt_all();
    mesh.lease(A);
    mesh.run_in(RANGES[1], "DEL old");
    (1..missed).for_each(|_| drop(mesh.run_in(R, "INCR counter")));
    mesh.join(B);
    (mesh, records)
}

fn load(mesh: &mut TestMesh, records: &[Record], ranges: &[RangeId]) {
    for range in ranges.iter().copied() {
        mesh.step(B, Input::Recalled { range, copy: archived_range(records, range).map(Box::new) });
    }
}

fn wait(mesh: &mut TestMesh) {
    mesh.advance(600);
    mesh.deliver();
    mesh.sync_all_archives(&[A, B]);
}

#[test]
fn a_joiner_gets_its_copy_without_loading_an_archive_that_the_backlog_does_not_reach() {
    let (mut mesh, records) = joining_while_loading(50, &RANGES);
    load(&mut mesh, &records, &RANGES[..1]);
    wait(&mut mesh);
    mesh.promote(B);

    // A range that was being read arrives after all.
    load(&mut mesh, &records, &RANGES[1..]);
    mesh.flush_archives();
    assert_eq!(mesh.digests(B), mesh.digests(A));
    let archived = RANGES.map(|range| archived_range(&mesh.nodes[&B].synced, range).map(|(_, keys)| keys.digest()));
    assert_eq!(archived, mesh.digests(A));
}

#[test]
fn a_joiner_does_not_load_an_archive_that_lacks_a_range() {
    let (mut mesh, _) = joining_while_loading(3, &RANGES[..2]);
    wait(&mut mesh);
    mesh.promote(B);
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_joiner_loads_an_archive_that_can_catch_up_and_is_sent_the_missed_writes_once() {
    let (mut mesh, records) = joining_while_loading(3, &RANGES);
    let before = mesh.nodes[&A].store.transfers();
    (0..3).for_each(|_| wait(&mut mesh));
    assert_eq!(mesh.nodes[&A].store.transfers(), before);

    load(&mut mesh, &records, &RANGES);
    wait(&mut mesh);
    mesh.promote(B);
    let after = mesh.nodes[&A].store.transfers();
    assert_eq!((after.streamings, after.writes_repaired), (before.streamings, before.writes_repaired + 3));
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn a_joiner_stops_loading_once_the_backlog_has_moved_past_its_archive() {
    let (mut mesh, _) = joining_while_loading(3, &RANGES);
    wait(&mut mesh);
    mesh.lease_all();
    (0..50).for_each(|_| drop(mesh.run_in(R, "INCR counter")));
    wait(&mut mesh);
    mesh.promote(B);
    assert_eq!(mesh.digests(B), mesh.digests(A));
}
