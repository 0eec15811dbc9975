//! Tests of full copies that are interrupted.

use keyval_messages::chain::ChainMessage;

use super::*;

/// The keys in each range.
const KEYS: u64 = 30;

/// A chunk has one key, and the backlog does not reach back to the first write.
fn limits() -> Limits {
    Limits { chunk_bytes: 1, backlog_writes: 5, archiving: BEHIND, ..unthrottled() }
}

/// C joins a chain of these members, and has received the first range and half of the second.
fn halfway(members: &[NodeId]) -> TestMesh {
    let mut mesh = TestMesh::with_limits(3, 2, limits()).chained(&[A]);
    mesh.regroup(&RANGES, &[&RANGES]);
    members[1..].iter().for_each(|member| mesh.add_replica(*member));
    for range in RANGES {
        (0..KEYS).for_each(|number| drop(mesh.run_in(range, &format!("SET k{number} old"))));
    }
    mesh.commit_join(C);
    [A, B, C].into_iter().for_each(|node| mesh.adopt(node));
    while mesh.nodes[&C].store.keys(RANGES[1]) < KEYS as usize / 2 {
        assert!(deliver_round(&mut mesh), "the copy has stopped");
    }
    mesh
}

/// Delivers one frame on each connection. Returns whether there was any.
fn deliver_round(mesh: &mut TestMesh) -> bool {
    let lanes: Vec<_> = mesh.links.keys().copied().collect();
    lanes.into_iter().filter(|(from, to, bulk)| mesh.deliver_one(*from, *to, *bulk)).count() > 0
}

/// Changes a complete range, a partial one and one that has not been sent.
fn write_to_each_range(mesh: &mut TestMesh) {
    mesh.lease_all();
    for range in RANGES {
        mesh.run_in(range, "DEL k0 k1 k2");
        mesh.run_in(range, "APPEND k3 new");
    }
}

fn streamed_keys(mesh: &TestMesh) -> u64 {
    mesh.nodes.values().map(|node| node.store.transfers().entries_streamed).sum()
}

/// Lets C finish its copy, and checks it in memory and in the archive.
fn assert_completes(mesh: &mut TestMesh, source: NodeId) {
    mesh.deliver();
    mesh.sync_all_archives(&[A, B, C]);
    mesh.promote(C);
    assert_eq!(mesh.digests(C), mesh.digests(source));
    for range in RANGES {
        let (archived, keyspace) = archived_range(&mesh.nodes[&C].synced, range).unwrap();
        assert!(archived.whole);
        assert_eq!(Some(archived.applied), mesh.nodes[&source].store.stamp_of(range));
        assert_eq!(Some(keyspace.digest()), mesh.nodes[&source].store.digest(range));
    }
}

#[test]
fn a_copy_resumes_at_its_first_incomplete_range_after_a_broken_link() {
    let mut mesh = halfway(&[A]);
    mesh.break_link(A, C);
    write_to_each_range(&mut mesh);
    let before = streamed_keys(&mesh);
    mesh.restore_link(A, C);
    assert_completes(&mut mesh, A);
    assert_eq!(streamed_keys(&mesh) - before, 2 * (KEYS - 3));
}

#[test]
fn a_copy_resumes_in_a_new_epoch_with_the_same_source() {
    let mut mesh = halfway(&[A, B]);
    mesh.links.clear();
    let before = streamed_keys(&mesh);
    mesh.commit(&[(B, ReplicaState::Serving), (C, ReplicaState::Loading)], Cause::Placement);
    mesh.adopt_all();
    assert_completes(&mut mesh, B);
    assert_eq!(streamed_keys(&mesh) - before, 2 * KEYS);
}

#[test]
fn a_new_source_starts_from_the_first_range() {
    let mut mesh = halfway(&[A, B]);
    mesh.break_link(B, C);
    write_to_each_range(&mut mesh);
    let before = streamed_keys(&mesh);
    mesh.commit(&[(A, ReplicaState::Serving), (C, ReplicaState::Loading)], Cause::Placement);
    mesh.adopt_all();
    assert_completes(&mut mesh, A);
    assert_eq!(streamed_keys(&mesh) - before, 3 * (KEYS - 3));
}

#[test]
fn a_copy_resumes_although_the_joiner_has_more_than_it_has_confirmed() {
    let mut mesh = halfway(&[A]);
    mesh.lease_all();
    for line in ["SET k5 new", "DEL k6", "APPEND k5 er"] {
        mesh.submit(A, line);
    }
    mesh.deliver_one(C, A, false);
    while mesh.deliver_one(A, C, true) {}
    mesh.break_link(A, C);
    let before = streamed_keys(&mesh);
    mesh.restore_link(A, C);
    assert_completes(&mut mesh, A);
    assert_eq!(streamed_keys(&mesh) - before, 2 * KEYS);
}

#[test]
fn a_copy_starts_again_if_the_backlog_lacks_the_writes_since_the_interruption() {
    let mut mesh = halfway(&[A]);
    mesh.break_link(A, C);
    (0..10).for_each(|_| write_to_each_range(&mut mesh));
    let before = streamed_keys(&mesh);
    mesh.restore_link(A, C);
    assert_completes(&mut mesh, A);
    assert_eq!(streamed_keys(&mesh) - before, 3 * (KEYS - 3));
}

#[test]
fn a_joiner_that_has_dropped_its_ranges_refuses_to_resume() {
    let mut mesh = halfway(&[A]);
    mesh.links.clear();
    // Only C learns that it has left the chain in between.
    mesh.serving(&[A]);
    mesh.adopt(C);
    let before = streamed_keys(&mesh);
    mesh.join(C);
    assert_completes(&mut mesh, A);
    assert_eq!(streamed_keys(&mesh) - before, 3 * KEYS);
}

#[test]
fn a_joiner_that_ignores_the_resumption_gets_a_new_copy_within_two_failure_timeouts() {
    let mut mesh = halfway(&[A]);
    mesh.break_link(A, C);
    mesh.restore_link(A, C);
    mesh.deliver_one(C, A, false);
    let sent = mesh.links.remove(&(A, C, true)).unwrap();
    assert!(matches!(Vec::from(sent)[..], [(_, ChainFrame { message: ChainMessage::Streamed { part: 0, .. }, .. })]));
    let before = streamed_keys(&mesh);
    mesh.advance(2 * mesh.timing().failure_timeout.as_millis() as u64);
    assert_completes(&mut mesh, A);
    assert_eq!(streamed_keys(&mesh) - before, 3 * KEYS);
}
