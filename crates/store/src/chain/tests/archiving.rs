//! Tests of what is archived, which replies wait for the archive, and how a copy loaded from it is used.

use super::*;
use crate::store::{Archiving, Lookup};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::ArchivedCopy;
use keyval_messages::chain::Change;

pub(super) const BEHIND: Archiving = Archiving::Behind(Duration::from_millis(200));

impl TestMesh {
    /// Makes everything durable that these nodes have handed to their archives, and delivers the resulting frames.
    pub(super) fn sync_archives(&mut self, ids: &[NodeId]) {
        for id in ids {
            let node = self.nodes.get_mut(id).expect("a node");
            let Some((last, _)) = node.unsynced.last() else { continue };
            let last = *last;
            let stable = std::mem::take(&mut node.unsynced);
            node.synced.extend(stable.into_iter().flat_map(|(_, records)| records));
            self.step(*id, Input::Archived(last));
        }
        self.deliver();
    }

    /// Calls `sync_archives` until these nodes have nothing left to archive.
    pub(super) fn sync_all_archives(&mut self, ids: &[NodeId]) {
        while ids.iter().any(|id| !self.nodes[id].unsynced.is_empty()) {
            self.sync_archives(ids);
        }
    }
}

/// The copy that an archive would rebuild from these records.
fn mirror(records: &[Record]) -> Option<(ArchivedCopy, Keyspace)> {
    archived_range(records, R)
}

pub(super) fn archived_range(records: &[Record], range: RangeId) -> Option<(ArchivedCopy, Keyspace)> {
    let mut copy: Option<(ArchivedCopy, Keyspace)> = None;
    for record in records.iter().filter(|record| record.range == range) {
        let Some(archived) = record.copy else {
            copy = None;
            continue;
        };
        let (known, keyspace) = copy.get_or_insert_with(|| (archived, Keyspace::new()));
        *known = archived;
        for change in record.changes.iter() {
            if change == Change::Clear { *keyspace = Keyspace::new() } else { keyspace.apply(&change) }
        }
    }
    copy
}

/// A mesh in which A is the only replica of the range, holds its leases, and has a synced archive.
fn founder(archiving: Archiving) -> TestMesh {
    let mut mesh = TestMesh::with_limits(3, 2, Limits { archiving, ..unthrottled() });
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    mesh.sync_all_archives(&[A]);
    mesh
}

/// Like `founder`, with B as a second serving replica.
pub(super) fn pair(archiving: Archiving) -> TestMesh {
    let mut mesh = founder(archiving);
    mesh.join(B);
    mesh.sync_all_archives(&[A, B]);
    mesh.promote(B);
    mesh.advance(600);
    mesh.sync_all_archives(&[A, B]);
    mesh.lease_all();
    mesh.deliver();
    mesh
}

#[test]
fn write_through_replies_once_the_write_is_durable_on_all_serving_replicas() {
    let mut mesh = pair(Archiving::Through);
    let set = mesh.submit(A, "SET k v");
    mesh.deliver();
    assert_eq!(mesh.inspect(B).applied, mesh.inspect(A).applied, "forwarding does not wait for the archive");
    assert_eq!(mesh.outcome(set), None);
    mesh.sync_archives(&[A]);
    assert_eq!(mesh.outcome(set), None, "B has it in memory alone");
    mesh.sync_archives(&[B]);
    assert!(mesh.ok(set));
    // A read of a key whose write is not durable waits. A read of another key does not.
    let set = mesh.submit(A, "SET k w");
    let (dirty, other) = (mesh.submit(A, "GET k"), mesh.submit(A, "GET other"));
    mesh.deliver();
    mesh.sync_archives(&[B]);
    assert_eq!((mesh.outcome(set), mesh.outcome(dirty)), (None, None));
    mesh.sync_archives(&[A]);
    assert!(mesh.ok(set) && mesh.outcome(dirty).is_some() && mesh.outcome(other).is_some());
}

#[test]
fn write_behind_delays_only_the_promotion_of_a_joiner() {
    let mut mesh = founder(BEHIND);
    mesh.apply(&Command::Configure { key: "replication.factor".into(), value: "1".into() });
    mesh.adopt_all();
    mesh.lease(A);
    let set = mesh.submit(A, "SET k v");
    assert!(mesh.ok(set) && mesh.nodes[&A].unsynced.is_empty());
    mesh.join(B);
    assert_eq!(mesh.inspect(B).applied, mesh.inspect(A).applied);
    let caught_up = |mesh: &TestMesh| mesh.nodes[&A].caught_up.iter().any(|(_, joiner, _)| *joiner == B);
    assert!(
        !caught_up(&mesh),
        "B alone might soon have a key that was acknowledged long ago, and nowhere but in memory"
    );
    mesh.sync_all_archives(&[B]);
    assert!(caught_up(&mesh));
    mesh.lease_all();
    let set = mesh.submit(A, "SET other w");
    mesh.deliver();
    assert!(mesh.ok(set), "clients do not wait for a joiner's disk");
    // Batched changes are flushed within the window.
    mesh.sync_all_archives(&[A]);
    mesh.execute(A, "SET k w");
    assert!(mesh.nodes[&A].unsynced.is_empty());
    mesh.advance(200);
    assert_eq!(mesh.nodes[&A].unsynced.len(), 1);
}

#[test]
fn write_behind_delays_writes_if_the_archive_does_not_keep_up() {
    let mut mesh = TestMesh::with_limits(1, 1, Limits { archiving: BEHIND, unarchived_bytes: 400, ..unthrottled() });
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    mesh.sync_all_archives(&[A]);
    let sets: Vec<u64> = (0..20).map(|n| mesh.submit(A, &format!("SET k{n} {}", "v".repeat(50)))).collect();
    let done = |mesh: &TestMesh| sets.iter().filter(|set| mesh.ok(**set)).count();
    let at_first = done(&mesh);
    assert!((1..10).contains(&at_first), "{at_first} of 20 were answered");
    assert!(mesh.outcome(mesh.tickets - 1).is_none(), "nothing is refused");
    let get = mesh.submit(A, "GET k0");
    assert!(mesh.outcome(get).is_some() || at_first < 20, "reads go on");
    for _ in 0..20 {
        mesh.advance(200);
        mesh.lease(A);
        mesh.sync_archives(&[A]);
    }
    assert_eq!(done(&mesh), 20);
}

#[test]
fn the_archive_mirrors_the_replica() {
    for archiving in [BEHIND, Archiving::Through] {
        let mut mesh = pair(archiving);
        for n in 0..60 {
            let words = match n % 6 {
                0 | 1 => format!("SET k{} v{n}", n % 7),
                2 => format!("APPEND k{} x", n % 5),
                3 => format!("DEL k{}", n % 7),
                4 => format!("PEXPIRE k{} 100000", n % 7),
                _ => format!("INCR n{}", n % 3),
            };
            mesh.submit(A, &words);
            mesh.deliver();
            if n % 10 == 3 {
                mesh.advance(10);
                mesh.sync_all_archives(&[A, B]);
            }
        }
        mesh.advance(200);
        mesh.sync_all_archives(&[A, B]);
        for id in [A, B] {
            let (archived, keyspace) = mirror(&mesh.nodes[&id].synced).expect("it holds the range");
            assert_eq!((archived.applied, archived.whole), (mesh.inspect(id).applied, true));
            assert_eq!(keyspace.digest(), mesh.inspect(id).digest, "{archiving:?}, {id:?}");
        }
    }
}

#[test]
fn a_small_range_that_is_overwritten_often_is_archived_as_a_snapshot() {
    let limits = Limits { archiving: BEHIND, chunk_bytes: 4 << 10, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(3, 1, limits).chained(&[A]);
    mesh.execute(A, &format!("SET other {}", "o".repeat(2_000)));
    for n in 0..300 {
        mesh.execute(A, &format!("SET k{} {}", n % 3, "v".repeat(100 + n)));
        mesh.advance(if n % 7 == 6 { 200 } else { 0 });
        mesh.lease(A);
        mesh.sync_all_archives(&[A]);
    }
    mesh.advance(200);
    mesh.sync_all_archives(&[A]);
    let kept = &mesh.nodes[&A].synced;
    let begins = |record: &Record| record.changes.starts_with_clear();
    let last = kept.iter().rposition(begins).expect("it began");
    assert!(kept[..last].iter().filter(|record| begins(record)).count() > 3, "several snapshots were archived");
    let since: usize = kept[last..].iter().map(|record| record.changes.iter().count()).sum();
    assert!(since < 60, "{since} changes are all that the archive needs");
    assert_eq!(mirror(kept).expect("it holds the range").1.digest(), mesh.inspect(A).digest);
}

#[test]
fn a_restarted_replica_receives_the_writes_it_missed() {
    let mut mesh = pair(BEHIND);
    (0..50).for_each(|n| drop(mesh.execute(A, &format!("SET k{n} v"))));
    mesh.advance(200);
    mesh.sync_all_archives(&[A, B]);
    let (archived, keyspace) = mirror(&mesh.nodes[&B].synced).expect("it holds the range");
    mesh.restart(B);
    mesh.apply(&Command::Admit(candidate(B, Incarnation(2))));
    mesh.serving(&[A]);
    mesh.adopt(A);
    mesh.lease(A);
    mesh.execute(A, "SET k1 w");
    let sent = mesh.nodes[&A].store.transfers();
    mesh.nodes.get_mut(&B).expect("a node").store.install_archived(R, archived, keyspace);
    mesh.adopt(B);
    assert!(!mesh.inspect(B).answers && mesh.inspect(B).state.is_none(), "it is no member yet");
    mesh.join(B);
    mesh.sync_all_archives(&[A, B]);
    mesh.promote(B);
    mesh.assert_equal(&[A, B]);
    let now = mesh.nodes[&A].store.transfers();
    assert_eq!((now.entries_streamed, now.writes_repaired), (sent.entries_streamed, sent.writes_repaired + 1));
}

/// A restarted node takes part in the mesh while it still loads its archive, and the commander asks which copies it has.
#[test]
fn a_copy_that_is_still_loading_is_reported_neither_as_present_nor_as_missing() {
    let mut mesh = founder(BEHIND);
    mesh.execute(A, "SET k v");
    mesh.advance(200);
    mesh.sync_all_archives(&[A]);
    let kept = mirror(&mesh.nodes[&A].synced).expect("it holds the range");
    let mut has = |copy: Option<(ArchivedCopy, Keyspace)>| {
        mesh.restart(A);
        let (epoch, now) = (mesh.chain().epoch, mesh.now);
        let node = mesh.nodes.get_mut(&A).expect("a node");
        node.store.expect_archived([R].into_iter());
        assert_eq!(node.store.deadline(), Some(Instant(0)), "the load is requested at once");
        mesh.adopt(A);
        let node = mesh.nodes.get_mut(&A).expect("a node");
        let mut step = |input| {
            let mut effects = Vec::new();
            node.store.step(clock(now, node.rate_ppm), input, &mut effects);
            effects.into_iter().find_map(|effect| match effect {
                Effect::Recollected { copies, .. } => Some(copies),
                _ => None,
            })
        };
        let submit = |id| Input::Recollect { id, ranges: vec![(R, epoch)] };
        assert_eq!(step(submit(1)), Some(Vec::new()), "the copy is not loaded yet");
        step(Input::Recalled { range: R, copy: copy.map(Box::new) });
        step(submit(2)).expect("an answer")
    };
    assert_eq!(has(Some(kept.clone())), vec![(R, Some(kept.0.applied))]);
    assert_eq!(has(None), vec![(R, None)], "a damaged copy");
    let part = ArchivedCopy { whole: false, ..kept.0 };
    assert_eq!(has(Some((part, kept.1))), vec![(R, None)], "it had only begun to receive its copy");
    mesh.advance(200);
    let told = mesh.nodes[&A].unsynced.iter().flat_map(|(_, records)| records).next_back();
    assert!(
        told.is_some_and(|record| record.range == R && record.copy.is_none()),
        "the copy is deleted from the archive"
    );
}

/// The range repeatedly restarts from A's archived copy, and each time A fails again before its archive has recorded the restart.
#[test]
fn an_archived_copy_stays_valid_across_repeated_restarts() {
    let mut mesh = founder(BEHIND);
    mesh.execute(A, "SET k v");
    mesh.advance(200);
    mesh.sync_all_archives(&[A]);
    let (archived, keyspace) = mirror(&mesh.nodes[&A].synced).expect("it holds the range");
    for _ in 0..2 {
        mesh.restart(A);
        let incarnation = mesh.nodes[&A].incarnation;
        mesh.apply(&Command::Admit(candidate(A, incarnation)));
        let holders = vec![Replica { node: A, incarnation, state: ReplicaState::Serving }];
        let (expected, cause) =
            (mesh.chain().epoch, Cause::Recalled { from: A, lost: vec![A], damaged: Vec::new(), is_intact: false });
        mesh.apply(&Command::SetChains(vec![SetChain { range: R, expected, holders, anew: true, cause }]));
    }
    mesh.restart(A);
    mesh.nodes.get_mut(&A).expect("a node").store.install_archived(R, archived, keyspace);
    mesh.adopt(A);
    let (epoch, now) = (mesh.chain().epoch, mesh.now);
    let node = mesh.nodes.get_mut(&A).expect("a node");
    let mut effects = Vec::new();
    let asked = Input::Recollect { id: 1, ranges: vec![(R, epoch)] };
    node.store.step(clock(now, node.rate_ppm), asked, &mut effects);
    let copies = vec![(R, Some(archived.applied))];
    assert!(effects.contains(&Effect::Recollected { id: 1, copies, health: Default::default() }), "{effects:?}");
}

/// B held the range before A, which has failed. B's own archive still has its old copy.
#[test]
fn an_old_local_copy_does_not_hide_a_newer_one_in_the_shared_archive() {
    let limits = Limits { archiving: Archiving::Through, shared: true, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 1, limits);
    mesh.adopt_all();
    mesh.lease(A);
    let mut write = |value: &str| {
        mesh.execute(A, &format!("SET k {value}"));
        mesh.sync_all_archives(&[A]);
        mirror(&mesh.nodes[&A].synced).expect("the range was archived")
    };
    let (old, new) = (write("old"), write("new"));
    let mut recollected = |salvaged: Option<&(ArchivedCopy, Keyspace)>| {
        mesh.restart(B);
        let node = mesh.nodes.get_mut(&B).expect("a node");
        node.store.install_archived(R, old.0, old.1.clone());
        mesh.adopt(B);
        let (epoch, now) = (mesh.chain().epoch, mesh.now);
        let node = mesh.nodes.get_mut(&B).expect("a node");
        let mut submit = |input| {
            let mut effects = Vec::new();
            node.store.step(clock(now, node.rate_ppm), input, &mut effects);
            effects
        };
        let first = submit(Input::Recollect { id: 1, ranges: vec![(R, epoch)] });
        assert!(
            first.contains(&Effect::Recollected { id: 1, copies: Vec::new(), health: Default::default() }),
            "{first:?}"
        );
        let lookup = Lookup { range: R, epoch, after: Some(old.0.applied) };
        assert!(first.contains(&Effect::Salvage(vec![lookup])), "{first:?}");
        submit(Input::Salvaged { range: R, epoch, copy: salvaged.cloned().map(Box::new) });
        let then = submit(Input::Recollect { id: 2, ranges: vec![(R, epoch)] });
        then.into_iter().find_map(|effect| match effect {
            Effect::Recollected { copies, .. } => copies[0].1,
            _ => None,
        })
    };
    assert_eq!(recollected(Some(&new)), Some(new.0.applied));
    assert_eq!(recollected(None), Some(old.0.applied), "better than nothing");
    let later = (ArchivedCopy { epoch: Epoch(99), ..new.0 }, new.1.clone());
    assert_eq!(recollected(Some(&later)), Some(old.0.applied), "the range is in a later epoch that B does not know");
}

/// A mesh in which A has failed, and the shared archive lacks its last writes. B has received part of a full copy from A, and the
/// rest is in flight.
fn half_loaded() -> (TestMesh, ArchivedCopy, Keyspace) {
    let (archiving, shared) = (Archiving::Through, true);
    let limits = Limits { archiving, shared, chunk_bytes: 1, parts_a_range: 1, ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.lease(A);
    mesh.sync_all_archives(&[A]);
    let write = |mesh: &mut TestMesh, value: &str| {
        for key in ["a", "b", "c"] {
            mesh.submit(A, &format!("SET {key} {value}"));
            mesh.sync_all_archives(&[A]);
        }
    };
    write(&mut mesh, "old");
    let (archived, keyspace) = mirror(&mesh.nodes[&A].synced).expect("the range was archived");
    write(&mut mesh, "new");
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    let is_sent = |mesh: &TestMesh| mesh.links.get(&(A, B, true)).is_some_and(|lane| !lane.is_empty());
    for _ in 0..2 {
        while !is_sent(&mesh) {
            let lanes = [(B, A, false), (B, A, true), (A, B, false)];
            assert!(lanes.into_iter().any(|(from, to, bulk)| mesh.deliver_one(from, to, bulk)), "B asks for its copy");
        }
        mesh.deliver_one(A, B, true);
    }
    assert!(!mesh.inspect(B).whole);
    mesh.step(B, Input::Recollect { id: 1, ranges: vec![(R, mesh.chain().epoch)] });
    (mesh, archived, keyspace)
}

#[test]
fn parts_from_a_failed_source_do_not_mix_with_the_archived_copy() {
    let (mut mesh, archived, keyspace) = half_loaded();
    let epoch = mesh.chain().epoch;
    mesh.step(B, Input::Salvaged { range: R, epoch, copy: Some(Box::new((archived, keyspace))) });
    let seen = (mesh.inspect(B).whole, mesh.inspect(B).applied, mesh.inspect(B).digest);
    assert_eq!((seen.0, seen.1), (true, archived.applied));
    mesh.deliver();
    assert_eq!((mesh.inspect(B).whole, mesh.inspect(B).applied, mesh.inspect(B).digest), seen);
}

#[test]
fn an_archived_copy_is_ignored_once_the_range_has_moved_on() {
    let (mut mesh, archived, keyspace) = half_loaded();
    let epoch = mesh.chain().epoch;
    mesh.serving(&[A]);
    mesh.commit_join(B);
    mesh.adopt(B);
    mesh.step(B, Input::Salvaged { range: R, epoch, copy: Some(Box::new((archived, keyspace))) });
    assert!(!mesh.inspect(B).whole, "A serves, and has more");
    mesh.adopt_all();
    mesh.assert_equal(&[A, B]);
}

#[test]
fn the_archive_has_every_write_however_few_the_backlog_keeps() {
    let long = format!("SET long {}", "v".repeat(5_000));
    let others = ["MSET a 1 b 2", "DEL a", &long, "INCR n", "EXPIRE b 1000", "APPEND k0 more", "FLUSHALL", "SET a 3"];
    for backlog_writes in [0, 3, 10_000] {
        let mut mesh = TestMesh::with_limits(2, 2, Limits { archiving: BEHIND, backlog_writes, ..unthrottled() });
        mesh.adopt_all();
        mesh.join(B);
        mesh.sync_all_archives(&[A, B]);
        mesh.promote(B);
        mesh.advance(600);
        for (round, other) in others.iter().cycle().take(40).enumerate() {
            mesh.lease_all();
            for place in 0..round % 9 + 1 {
                let set = format!("SET k{place} {round}");
                let ticket = mesh.submit(A, if place == round % 5 { other } else { &set });
                mesh.deliver();
                assert!(
                    matches!(mesh.outcome(ticket), Some(Outcome::Replied(reply)) if !matches!(reply, Reply::Error(_)))
                );
            }
            mesh.advance(200);
            mesh.sync_all_archives(&[A, B]);
            for id in [A, B] {
                let (archived, keyspace) = mirror(&mesh.nodes[&id].synced).expect("the range was archived");
                let held = mesh.nodes[&id].store.keyspace(R).expect("it holds it");
                assert_eq!(
                    (archived.applied, format!("{keyspace:?}")),
                    (mesh.inspect(id).applied, format!("{held:?}"))
                );
            }
        }
    }
}
