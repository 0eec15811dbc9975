//! Tests of a deposed head that returns with writes which the new head lacks.

use keyval_engine::keyspace::Keyspace;
use keyval_messages::chain::Change;

use super::*;

/// The chain is A, B, and each range has 100 keys and a large collection of each kind.
fn filled(limits: Limits) -> TestMesh {
    let mut mesh = TestMesh::with_limits(3, 2, Limits { archiving: BEHIND, chunk_bytes: 256, ..limits }).chained(&[A]);
    mesh.regroup(&RANGES, &[&RANGES]);
    let list = |item: fn(usize) -> String| (0..2_000).map(item).collect::<Vec<_>>().join(" ");
    for range in RANGES {
        (0..100).for_each(|number| drop(mesh.run_in(range, &format!("SET k{number} old"))));
        mesh.run_in(range, &format!("HSET hash {}", list(|number| format!("f{number} old"))));
        mesh.run_in(range, &format!("RPUSH list {}", list(|number| number.to_string())));
        mesh.run_in(range, &format!("ZADD ranks {}", list(|number| format!("{number} m{number}"))));
    }
    mesh.add_replica(B);
    mesh
}

/// A is cut off and runs `lost` in the second range. B takes over and runs `missed` there.
fn fail_over(mesh: &mut TestMesh, lost: &[&str], missed: &[&str]) {
    mesh.break_link(A, B);
    lost.iter().for_each(|line| _ = mesh.submit_in(A, RangeRequest { to: RANGES[1].into(), ..request(line) }));
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.flush_archives();
    missed.iter().for_each(|line| drop(mesh.run_in(RANGES[1], line)));
    mesh.restore_link(A, B);
}

/// All records, including hidden elements and tombstones.
fn records(keyspace: &Keyspace) -> Vec<Change> {
    let mut all = Vec::new();
    keyspace.for_each_record(|record| all.push(record.to_change()));
    all
}

/// Lets A catch up, and checks it in memory and in the archive. Returns the full copies and the records that B has sent.
fn catch_up(mesh: &mut TestMesh) -> (u64, u64) {
    mesh.deliver();
    mesh.flush_archives();
    mesh.promote(A);
    mesh.flush_archives();
    for range in RANGES {
        let [joiner, source] = [A, B].map(|node| &mesh.nodes[&node].store);
        let expected = records(source.keyspace(range).unwrap());
        assert!(records(joiner.keyspace(range).unwrap()) == expected, "range {range} differs");
        let (archived, keyspace) = archived_range(&mesh.nodes[&A].synced, range).unwrap();
        assert_eq!((archived.whole, Some(archived.applied)), (true, source.stamp_of(range)));
        assert!(records(&keyspace) == expected, "range {range} differs in the archive");
    }
    let sent = mesh.nodes[&B].store.transfers();
    (sent.streamings, sent.entries_streamed)
}

fn rewound(lost: &[&str], missed: &[&str]) -> (u64, u64) {
    let mut mesh = filled(unthrottled());
    fail_over(&mut mesh, lost, missed);
    mesh.join(A);
    catch_up(&mut mesh)
}

#[test]
fn only_the_keys_that_the_deposed_head_has_changed_are_sent() {
    let lost = ["SET k1 lost", "SET k1 again", "DEL k2", "SET new lost", "EXPIRE k3 100", "SET k4 lost"];
    assert_eq!(rewound(&lost, &["APPEND k1 x", "EXPIRE k4 100", "DEL k5"]), (0, 5));
    assert_eq!(rewound(&lost, &[]), (0, 5));
}

#[test]
fn of_a_large_collection_only_the_changed_elements_are_sent() {
    assert_eq!(rewound(&["HSET hash f1 lost new lost"], &["HDEL hash f1 f2"]), (0, 3));
    assert_eq!(rewound(&["RPOP list", "LPUSH list lost"], &["RPUSH list kept"]), (0, 3));
}

#[test]
fn deleted_trimmed_and_renamed_collections_are_restored() {
    let histories: [&[&str]; 4] = [
        &["LTRIM list 500 1500", "ZREMRANGEBYRANK ranks 100 1200"],
        &["LTRIM list 900 1900", "ZREMRANGEBYRANK ranks 600 1800", "ZADD ranks 700 m700"],
        &["DEL hash", "RENAME list hash", "COPY ranks list"],
        &["RENAME ranks list", "COPY hash other"],
    ];
    for (lost, missed) in histories.into_iter().zip(histories.into_iter().cycle().skip(1)) {
        assert_eq!(rewound(lost, missed).0, 0, "{lost:?} against {missed:?}");
    }
}

#[test]
fn a_lost_flush_costs_only_its_range_and_a_missed_one_nothing() {
    assert_eq!(rewound(&["FLUSHDB", "SET k1 lost"], &["SET k2 new"]), (0, 1 + 103 + 6_000));
    assert_eq!(rewound(&["SET k1 lost"], &["FLUSHDB", "SET k2 new"]), (0, 1));
}

#[test]
fn a_patch_that_is_too_large_gives_way_to_a_full_copy() {
    let mut mesh = filled(Limits { streaming_bytes: 64 << 10, ..unthrottled() });
    fail_over(&mut mesh, &["FLUSHDB"], &[]);
    mesh.join(A);
    assert_eq!(catch_up(&mut mesh).0, 1);
}

#[test]
fn a_rewind_spans_several_epochs() {
    let mut mesh = filled(unthrottled());
    fail_over(&mut mesh, &["SET k1 lost"], &["SET k2 new"]);
    for _ in 0..3 {
        mesh.serving(&[B]);
        mesh.adopt(B);
        mesh.lease(B);
        mesh.run_in(R, "INCR counter");
    }
    mesh.join(A);
    assert_eq!(catch_up(&mut mesh), (0, 1));
}

#[test]
fn a_head_that_restarts_from_its_archive_gets_only_the_ranges_that_it_has_changed() {
    let mut mesh = filled(unthrottled());
    // The first write of an epoch counts for every range (guard S8).
    mesh.run_in(R, "SET k1 first");
    fail_over(&mut mesh, &["SET k1 lost"], &["SET k2 new"]);
    let archive = mesh.nodes[&A].synced.clone();
    mesh.restart_from(A, &archive, &RANGES);
    mesh.nodes.get_mut(&A).unwrap().synced = archive;
    mesh.join(A);
    assert_eq!(catch_up(&mut mesh), (0, 1 + 103 + 6_000));
}

#[test]
fn an_interrupted_rewind_changes_nothing_and_is_repeated() {
    let mut mesh = filled(unthrottled());
    fail_over(&mut mesh, &["SET k1 lost"], &["INCR counter"; 200]);
    let before = (mesh.inspect(A).applied, mesh.digests(A));
    mesh.commit_join(A);
    [A, B].into_iter().for_each(|node| mesh.adopt(node));
    while !mesh.deliver_one(B, A, true) {
        assert!(mesh.deliver_one(A, B, false) | mesh.deliver_rewind(), "the rewind has stopped");
    }
    mesh.break_link(A, B);
    assert_eq!((mesh.inspect(A).applied, mesh.digests(A)), before);
    assert_eq!(mesh.offered_copy(A), Some(before.0));

    mesh.lease(B);
    mesh.run_in(RANGES[1], "SET k1 newer");
    mesh.restore_link(A, B);
    assert_eq!(catch_up(&mut mesh), (0, 2));
}
