//! Tests of what a joiner keeps while a full copy replaces its data.

use keyval_messages::archive::ArchivedCopy;

use super::*;

/// The keys in each range.
const KEYS: usize = 30;

/// A chunk has one key, and the backlog does not reach back to what B has.
fn limits(archiving: Archiving) -> Limits {
    Limits { chunk_bytes: 300, backlog_writes: 5, archiving, ..unthrottled() }
}

fn write_all(mesh: &mut TestMesh, value: &str) {
    for range in RANGES {
        (0..KEYS).for_each(|number| drop(mesh.run_in(range, &format!("SET k{number} {}", value.repeat(100)))));
    }
}

/// B has left the chain when all keys were `old`. A has since made them `new`.
fn outdated(limits: Limits) -> TestMesh {
    let mut mesh = TestMesh::with_limits(3, 2, limits).chained(&[A]);
    mesh.regroup(&RANGES, &[&RANGES]);
    mesh.add_replica(B);
    write_all(&mut mesh, "old");
    mesh.flush_archives();
    mesh.serving(&[A]);
    mesh.adopt_all();
    mesh.lease(A);
    write_all(&mut mesh, "new");
    mesh
}

/// B joins, and receives the first range and half of the second. Then its link breaks.
fn copy_halfway(mesh: &mut TestMesh) {
    mesh.commit_join(B);
    [A, B].into_iter().for_each(|node| mesh.adopt(node));
    // A joiner that is loading its archive asks its source only after a while.
    mesh.advance(200);
    for _ in 0..KEYS * 3 / 2 {
        while mesh.deliver_one(B, A, false) {}
        assert!(mesh.deliver_one(A, B, true), "the copy has stopped");
    }
    mesh.break_link(A, B);
    mesh.flush_archives();
}

/// A is lost for good, and the shard restarts from B. Returns how many keys of each range are `old` and `new`.
fn recover(mesh: &mut TestMesh) -> [(usize, usize); 3] {
    mesh.apply(&Command::Bury { node: A, incarnation: Incarnation(1), cause: Cause::Dropped(A) });
    mesh.adopt(B);
    assert!(mesh.offered_copy(B).is_some(), "B offers no copy");
    let holders = vec![Replica { node: B, incarnation: mesh.nodes[&B].incarnation, state: ReplicaState::Serving }];
    let cause = Cause::Recalled { from: B, lost: vec![A], damaged: Vec::new(), is_intact: false };
    mesh.apply(&Command::SetChains(vec![SetChain {
        range: R,
        expected: mesh.chain().epoch,
        holders,
        anew: true,
        cause,
    }]));
    mesh.adopt(B);
    mesh.flush_archives();
    if mesh.limits.archiving != Archiving::Off {
        let archived = RANGES.map(|range| archived_range(&mesh.nodes[&B].synced, range).map(|(_, keys)| keys.digest()));
        assert_eq!(archived, mesh.digests(B));
    }
    RANGES.map(|range| {
        let keyspace = mesh.nodes[&B].store.keyspace(range).unwrap();
        let count = |value: &[u8]| keyspace.count(|key| keyspace.peek(key).unwrap().data().starts_with(value));
        (count(b"old"), count(b"new"))
    })
}

/// The first range is new, and the others are old.
const MIXED: [(usize, usize); 3] = [(0, KEYS), (KEYS, 0), (KEYS, 0)];

/// Restarts B, which loads these ranges and still has to load the others.
fn restart_joiner(mesh: &mut TestMesh, loaded: &[RangeId]) {
    let records = mesh.nodes[&B].synced.clone();
    let metadata = |range: RangeId| -> (RangeId, ArchivedCopy) { (range, archived_range(&records, range).unwrap().0) };
    mesh.restart_from(B, &records, loaded);
    let node = mesh.nodes.get_mut(&B).unwrap();
    node.store.expect_archived(RANGES.into_iter().filter(|range| !loaded.contains(range)));
    node.store.describe_archive(RANGES.map(metadata).into(), node.incarnation);
    node.synced = records;
}

#[test]
fn each_range_is_old_or_new_when_the_source_is_lost_during_a_full_copy() {
    for archiving in [Archiving::Off, BEHIND] {
        let mut mesh = outdated(limits(archiving));
        copy_halfway(&mut mesh);
        assert_eq!(recover(&mut mesh), MIXED);
    }
}

#[test]
fn the_old_copy_outlasts_the_removal_of_its_joiner() {
    let mut mesh = outdated(limits(Archiving::Off));
    copy_halfway(&mut mesh);
    mesh.serving(&[A]);
    mesh.adopt_all();
    assert_eq!(mesh.dictionary.newest_copy(mesh.chain()).map(|copy| copy.node), Some(B));
    assert_eq!(recover(&mut mesh), MIXED);
}

#[test]
fn the_old_copy_outlasts_a_restart_of_its_joiner() {
    let mut mesh = outdated(limits(BEHIND));
    copy_halfway(&mut mesh);
    restart_joiner(&mut mesh, &RANGES);
    assert_eq!(recover(&mut mesh), MIXED);
}

#[test]
fn a_partly_replaced_archive_never_catches_up_from_the_backlog() {
    let mut mesh = outdated(limits(BEHIND));
    copy_halfway(&mut mesh);
    restart_joiner(&mut mesh, &RANGES);
    mesh.serving(&[A]);
    mesh.add_replica(B);
    assert_eq!(mesh.nodes[&A].store.transfers().writes_repaired, 0);
    assert_eq!(mesh.digests(B), mesh.digests(A));
}

#[test]
fn ranges_that_were_never_loaded_are_read_from_the_archive_for_a_recovery() {
    let mut mesh = outdated(limits(BEHIND));
    restart_joiner(&mut mesh, &[]);
    copy_halfway(&mut mesh);
    mesh.step(B, Input::Recollect { id: 1, ranges: vec![(R, mesh.chain().epoch)] });
    for range in RANGES {
        mesh.step(B, Input::Recalled { range, copy: archived_range(&mesh.nodes[&B].synced, range).map(Box::new) });
    }
    assert_eq!(recover(&mut mesh), MIXED);
}

#[test]
fn a_range_that_is_too_large_for_one_archive_record_keeps_its_old_keys_in_memory() {
    let mut mesh = outdated(limits(BEHIND));
    mesh.commit_join(B);
    [A, B].into_iter().for_each(|node| mesh.adopt(node));
    mesh.nodes.get_mut(&B).unwrap().store.shared.env.limits.unarchived_bytes = 24_000;
    for _ in 0..KEYS / 2 {
        while mesh.deliver_one(B, A, false) {}
        assert!(mesh.deliver_one(A, B, true), "the copy has stopped");
    }
    mesh.break_link(A, B);
    mesh.flush_archives();
    assert!(!archived_range(&mesh.nodes[&B].synced, R).unwrap().0.whole);
    assert_eq!(recover(&mut mesh), [(KEYS, 0); 3]);
}

#[test]
fn old_keys_count_toward_the_memory_limit_and_give_way_to_new_ones() {
    let one_copy = outdated(limits(Archiving::Off)).nodes[&A].store.used_bytes();
    let memory = one_copy + one_copy / 10;
    let mut mesh = outdated(Limits { memory, ..limits(Archiving::Off) });
    copy_halfway(&mut mesh);
    let used = mesh.nodes[&B].store.used_bytes();
    assert!((one_copy * 2 / 3..=memory).contains(&used), "{used} bytes, and one copy has {one_copy}");
    assert_eq!(recover(&mut mesh), [(0, KEYS), (0, 0), (KEYS, 0)]);
}
