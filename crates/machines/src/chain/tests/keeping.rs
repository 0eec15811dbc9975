//! What is archived, who waits for the archive, and how a copy loaded from it is used.

use super::*;
use crate::store::{Archiving, Lookup};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::archive::Archived;
use keyval_messages::chain::Change;

const BEHIND: Archiving = Archiving::Behind(Duration::from_millis(200));

impl World {
    /// Makes everything durable that these nodes have handed to their archives, and delivers the resulting frames.
    fn keep(&mut self, ids: &[NodeId]) {
        for id in ids {
            let node = self.nodes.get_mut(id).expect("a node");
            let Some((last, _)) = node.unkept.last() else { continue };
            let last = *last;
            let stable = std::mem::take(&mut node.unkept);
            node.kept.extend(stable.into_iter().flat_map(|(_, records)| records));
            self.tell(*id, Input::Archived(last));
        }
        self.deliver();
    }

    /// Repeats that until these nodes have nothing left to archive.
    fn keep_all(&mut self, ids: &[NodeId]) {
        while ids.iter().any(|id| !self.nodes[id].unkept.is_empty()) {
            self.keep(ids);
        }
    }
}

/// The copy that an archive would rebuild from these records.
fn mirror(records: &[Record]) -> Option<(Archived, Keyspace)> {
    let mut copy: Option<(Archived, Keyspace)> = None;
    for record in records.iter().filter(|record| record.range == R) {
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

/// A is the only replica of the range, and has some keys.
fn founder(archiving: Archiving) -> World {
    let mut world = World::with_limits(3, 2, Limits { archiving, ..unhurried() });
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    world.keep_all(&[A]);
    world
}

/// Like `founder`, with B as a second serving replica.
fn pair(archiving: Archiving) -> World {
    let mut world = founder(archiving);
    world.join(B);
    world.keep_all(&[A, B]);
    world.promote(B);
    world.advance(600);
    world.keep_all(&[A, B]);
    world.lease_all();
    world.deliver();
    world
}

#[test]
fn write_through_replies_once_the_write_is_durable_on_all_serving_replicas() {
    let mut world = pair(Archiving::Through);
    let set = world.ask(A, "SET k v");
    world.deliver();
    assert_eq!(world.see(B).applied, world.see(A).applied, "forwarding does not wait for the archive");
    assert_eq!(world.outcome(set), None);
    world.keep(&[A]);
    assert_eq!(world.outcome(set), None, "B has it in memory alone");
    world.keep(&[B]);
    assert!(world.ok(set));
    // A read of a key whose write is not durable waits. A read of another key does not.
    let set = world.ask(A, "SET k w");
    let (dirty, other) = (world.ask(A, "GET k"), world.ask(A, "GET other"));
    world.deliver();
    world.keep(&[B]);
    assert_eq!((world.outcome(set), world.outcome(dirty)), (None, None));
    world.keep(&[A]);
    assert!(world.ok(set) && world.outcome(dirty).is_some() && world.outcome(other).is_some());
}

#[test]
fn write_behind_delays_only_the_promotion_of_a_joiner() {
    let mut world = founder(BEHIND);
    let set = world.ask(A, "SET k v");
    assert!(world.ok(set) && world.nodes[&A].unkept.is_empty());
    world.join(B);
    assert_eq!(world.see(B).applied, world.see(A).applied);
    let caught_up = |world: &World| world.nodes[&A].caught_up.iter().any(|(_, joiner, _)| *joiner == B);
    assert!(
        !caught_up(&world),
        "B alone might soon have a key that was acknowledged long ago, and nowhere but in memory"
    );
    world.keep_all(&[B]);
    assert!(caught_up(&world));
    world.lease_all();
    let set = world.ask(A, "SET other w");
    world.deliver();
    assert!(world.ok(set), "clients do not wait for a joiner's disk");
    // Batched changes are flushed within the window.
    world.keep_all(&[A]);
    world.at_once(A, "SET k w");
    assert!(world.nodes[&A].unkept.is_empty());
    world.advance(200);
    assert_eq!(world.nodes[&A].unkept.len(), 1);
}

#[test]
fn write_behind_delays_writes_if_the_archive_does_not_keep_up() {
    let mut world = World::with_limits(1, 1, Limits { archiving: BEHIND, unarchived_bytes: 400, ..unhurried() });
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    world.keep_all(&[A]);
    let sets: Vec<u64> = (0..20).map(|n| world.ask(A, &format!("SET k{n} {}", "v".repeat(50)))).collect();
    let done = |world: &World| sets.iter().filter(|set| world.ok(**set)).count();
    let at_first = done(&world);
    assert!((1..10).contains(&at_first), "{at_first} of 20 were answered");
    assert!(world.outcome(world.tickets - 1).is_none(), "nothing is refused");
    let get = world.ask(A, "GET k0");
    assert!(world.outcome(get).is_some() || at_first < 20, "reads go on");
    for _ in 0..20 {
        world.advance(200);
        world.lease(A);
        world.keep(&[A]);
    }
    assert_eq!(done(&world), 20);
}

#[test]
fn the_archive_mirrors_the_replica() {
    for archiving in [BEHIND, Archiving::Through] {
        let mut world = pair(archiving);
        for n in 0..60 {
            let words = match n % 6 {
                0 | 1 => format!("SET k{} v{n}", n % 7),
                2 => format!("APPEND k{} x", n % 5),
                3 => format!("DEL k{}", n % 7),
                4 => format!("PEXPIRE k{} 100000", n % 7),
                _ => format!("INCR n{}", n % 3),
            };
            world.ask(A, &words);
            world.deliver();
            if n % 10 == 3 {
                world.advance(10);
                world.keep_all(&[A, B]);
            }
        }
        world.advance(200);
        world.keep_all(&[A, B]);
        for id in [A, B] {
            let (archived, keyspace) = mirror(&world.nodes[&id].kept).expect("it holds the range");
            assert_eq!((archived.applied, archived.whole), (world.see(id).applied, true));
            assert_eq!(keyspace.digest(), world.see(id).digest, "{archiving:?}, {id:?}");
        }
    }
}

#[test]
fn a_small_range_that_is_overwritten_often_is_archived_as_a_snapshot() {
    let limits = Limits { archiving: BEHIND, chunk_bytes: 4 << 10, ..unhurried() };
    let mut world = World::with_limits(3, 2, limits).chained(&[A]);
    world.at_once(A, &format!("SET other {}", "o".repeat(2_000)));
    for n in 0..300 {
        world.at_once(A, &format!("SET k{} {}", n % 3, "v".repeat(100 + n)));
        world.advance(if n % 7 == 6 { 200 } else { 0 });
        world.lease(A);
        world.keep_all(&[A]);
    }
    world.advance(200);
    world.keep_all(&[A]);
    let kept = &world.nodes[&A].kept;
    let begins = |record: &Record| record.changes.is_anew();
    let last = kept.iter().rposition(begins).expect("it began");
    assert!(kept[..last].iter().filter(|record| begins(record)).count() > 3, "several snapshots were archived");
    let since: usize = kept[last..].iter().map(|record| record.changes.iter().count()).sum();
    assert!(since < 60, "{since} changes are all that the archive needs");
    assert_eq!(mirror(kept).expect("it holds the range").1.digest(), world.see(A).digest);
}

#[test]
fn a_restarted_replica_receives_the_writes_it_missed() {
    let mut world = pair(BEHIND);
    (0..50).for_each(|n| drop(world.at_once(A, &format!("SET k{n} v"))));
    world.advance(200);
    world.keep_all(&[A, B]);
    let (archived, keyspace) = mirror(&world.nodes[&B].kept).expect("it holds the range");
    world.restart(B);
    world.apply(&Command::Admit(candidate(B, Incarnation(2))));
    world.serving(&[A]);
    world.adopt(A);
    world.lease(A);
    world.at_once(A, "SET k1 w");
    let sent = world.nodes[&A].store.transfers();
    world.nodes.get_mut(&B).expect("a node").store.recall(R, archived, keyspace);
    world.adopt(B);
    assert!(!world.see(B).answers && world.see(B).state.is_none(), "it is no member yet");
    world.join(B);
    world.keep_all(&[A, B]);
    world.promote(B);
    world.equal(&[A, B]);
    let now = world.nodes[&A].store.transfers();
    assert_eq!((now.entries_streamed, now.writes_repaired), (sent.entries_streamed, sent.writes_repaired + 1));
}

/// The node takes part in the mesh while it loads, and the commander asks for its copies.
#[test]
fn a_copy_that_is_still_loading_is_reported_neither_as_present_nor_as_missing() {
    let mut world = founder(BEHIND);
    world.at_once(A, "SET k v");
    world.advance(200);
    world.keep_all(&[A]);
    let kept = mirror(&world.nodes[&A].kept).expect("it holds the range");
    let mut has = |copy: Option<(Archived, Keyspace)>| {
        world.restart(A);
        let (epoch, now) = (world.chain().epoch, world.now);
        let node = world.nodes.get_mut(&A).expect("a node");
        node.store.expect([R].into_iter());
        assert_eq!(node.store.deadline(), Some(Instant(0)), "the load is requested at once");
        world.adopt(A);
        let node = world.nodes.get_mut(&A).expect("a node");
        let mut tell = |input| {
            let mut effects = Vec::new();
            node.store.step(clock(now, node.rate_ppm), input, &mut effects);
            effects.into_iter().find_map(|effect| match effect {
                Effect::Recollected { copies, .. } => Some(copies),
                _ => None,
            })
        };
        let ask = |id| Input::Recollect { id, ranges: vec![(R, epoch)] };
        assert_eq!(tell(ask(1)), Some(Vec::new()), "the copy is not loaded yet");
        tell(Input::Recalled { range: R, copy: copy.map(Box::new) });
        tell(ask(2)).expect("an answer")
    };
    assert_eq!(has(Some(kept.clone())), vec![(R, Some(kept.0.applied))]);
    assert_eq!(has(None), vec![(R, None)], "a damaged copy");
    let part = Archived { whole: false, ..kept.0 };
    assert_eq!(has(Some((part, kept.1))), vec![(R, None)], "it had only begun to receive its copy");
    world.advance(200);
    let told = world.nodes[&A].unkept.iter().flat_map(|(_, records)| records).next_back();
    assert!(told.is_some_and(|record| record.range == R && record.copy.is_none()), "the copy is deleted from the archive");
}

/// The range repeatedly restarts from this copy, and the node fails again before the archive has recorded that.
#[test]
fn an_archived_copy_stays_valid_across_repeated_restarts() {
    let mut world = founder(BEHIND);
    world.at_once(A, "SET k v");
    world.advance(200);
    world.keep_all(&[A]);
    let (archived, keyspace) = mirror(&world.nodes[&A].kept).expect("it holds the range");
    for _ in 0..2 {
        world.restart(A);
        let incarnation = world.nodes[&A].incarnation;
        world.apply(&Command::Admit(candidate(A, incarnation)));
        let holders = vec![Holder { node: A, incarnation, state: HolderState::Serving }];
        let (expected, cause) = (world.chain().epoch, Cause::Recalled { from: A, lost: vec![A] });
        world.apply(&Command::SetChains(vec![SetChain { range: R, expected, holders, anew: true, cause }]));
    }
    world.restart(A);
    world.nodes.get_mut(&A).expect("a node").store.recall(R, archived, keyspace);
    world.adopt(A);
    let (epoch, now) = (world.chain().epoch, world.now);
    let node = world.nodes.get_mut(&A).expect("a node");
    let mut effects = Vec::new();
    let asked = Input::Recollect { id: 1, ranges: vec![(R, epoch)] };
    node.store.step(clock(now, node.rate_ppm), asked, &mut effects);
    let copies = vec![(R, Some(archived.applied))];
    assert!(effects.contains(&Effect::Recollected { id: 1, copies }), "{effects:?}");
}

/// B held the range before A, which has failed. B's own archive still has its old copy.
#[test]
fn an_old_local_copy_does_not_hide_a_newer_one_in_the_shared_archive() {
    let limits = Limits { archiving: Archiving::Through, shared: true, ..unhurried() };
    let mut world = World::with_limits(2, 1, limits);
    world.adopt_all();
    world.lease(A);
    let mut write = |value: &str| {
        world.at_once(A, &format!("SET k {value}"));
        world.keep_all(&[A]);
        mirror(&world.nodes[&A].kept).expect("the range was archived")
    };
    let (old, new) = (write("old"), write("new"));
    let mut recollected = |salvaged: Option<&(Archived, Keyspace)>| {
        world.restart(B);
        let node = world.nodes.get_mut(&B).expect("a node");
        node.store.recall(R, old.0, old.1.clone());
        world.adopt(B);
        let (epoch, now) = (world.chain().epoch, world.now);
        let node = world.nodes.get_mut(&B).expect("a node");
        let mut ask = |input| {
            let mut effects = Vec::new();
            node.store.step(clock(now, node.rate_ppm), input, &mut effects);
            effects
        };
        let first = ask(Input::Recollect { id: 1, ranges: vec![(R, epoch)] });
        assert!(first.contains(&Effect::Recollected { id: 1, copies: Vec::new() }), "{first:?}");
        let lookup = Lookup { range: R, epoch, after: Some(old.0.applied) };
        assert!(first.contains(&Effect::Salvage(vec![lookup])), "{first:?}");
        ask(Input::Salvaged { range: R, epoch, copy: salvaged.cloned().map(Box::new) });
        let then = ask(Input::Recollect { id: 2, ranges: vec![(R, epoch)] });
        then.into_iter().find_map(|effect| match effect {
            Effect::Recollected { copies, .. } => copies[0].1,
            _ => None,
        })
    };
    assert_eq!(recollected(Some(&new)), Some(new.0.applied));
    assert_eq!(recollected(None), Some(old.0.applied), "better than nothing");
    let later = (Archived { epoch: Epoch(99), ..new.0 }, new.1.clone());
    assert_eq!(recollected(Some(&later)), Some(old.0.applied), "the range is in a later epoch that B does not know");
}

/// A has failed, and the shared archive lacks its last writes. B has received part of a full copy from A, and the rest is in flight.
fn half_loaded() -> (World, Archived, Keyspace) {
    let (archiving, shared) = (Archiving::Through, true);
    let limits = Limits { archiving, shared, chunk_bytes: 1, parts_a_range: 1, ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.lease(A);
    world.keep_all(&[A]);
    let write = |world: &mut World, value: &str| {
        for key in ["a", "b", "c"] {
            world.ask(A, &format!("SET {key} {value}"));
            world.keep_all(&[A]);
        }
    };
    write(&mut world, "old");
    let (archived, keyspace) = mirror(&world.nodes[&A].kept).expect("the range was archived");
    write(&mut world, "new");
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    let is_sent = |world: &World| world.links.get(&(A, B, true)).is_some_and(|lane| !lane.is_empty());
    for _ in 0..2 {
        while !is_sent(&world) {
            let lanes = [(B, A, false), (B, A, true), (A, B, false)];
            assert!(lanes.into_iter().any(|(from, to, bulk)| world.deliver_one(from, to, bulk)), "B asks for its copy");
        }
        world.deliver_one(A, B, true);
    }
    assert!(!world.see(B).whole);
    world.tell(B, Input::Recollect { id: 1, ranges: vec![(R, world.chain().epoch)] });
    (world, archived, keyspace)
}

#[test]
fn parts_from_a_failed_source_do_not_mix_with_the_archived_copy() {
    let (mut world, archived, keyspace) = half_loaded();
    let epoch = world.chain().epoch;
    world.tell(B, Input::Salvaged { range: R, epoch, copy: Some(Box::new((archived, keyspace))) });
    let seen = (world.see(B).whole, world.see(B).applied, world.see(B).digest);
    assert_eq!((seen.0, seen.1), (true, archived.applied));
    world.deliver();
    assert_eq!((world.see(B).whole, world.see(B).applied, world.see(B).digest), seen);
}

#[test]
fn an_archived_copy_is_ignored_once_the_range_has_moved_on() {
    let (mut world, archived, keyspace) = half_loaded();
    let epoch = world.chain().epoch;
    world.serving(&[A]);
    world.commit_join(B);
    world.adopt(B);
    world.tell(B, Input::Salvaged { range: R, epoch, copy: Some(Box::new((archived, keyspace))) });
    assert!(!world.see(B).whole, "A serves, and has more");
    world.adopt_all();
    world.equal(&[A, B]);
}

#[test]
fn the_archive_has_every_write_however_few_the_backlog_keeps() {
    let long = format!("SET long {}", "v".repeat(5_000));
    let others = ["MSET a 1 b 2", "DEL a", &long, "INCR n", "EXPIRE b 1000", "APPEND k0 more", "FLUSHALL", "SET a 3"];
    for backlog_writes in [0, 3, 10_000] {
        let mut world = World::with_limits(2, 2, Limits { archiving: BEHIND, backlog_writes, ..unhurried() });
        world.adopt_all();
        world.join(B);
        world.keep_all(&[A, B]);
        world.promote(B);
        world.advance(600);
        for (round, other) in others.iter().cycle().take(40).enumerate() {
            world.lease_all();
            for place in 0..round % 9 + 1 {
                let set = format!("SET k{place} {round}");
                let ticket = world.ask(A, if place == round % 5 { other } else { &set });
                world.deliver();
                assert!(
                    matches!(world.outcome(ticket), Some(Outcome::Replied(reply)) if !matches!(reply, Reply::Error(_)))
                );
            }
            world.advance(200);
            world.keep_all(&[A, B]);
            for id in [A, B] {
                let (archived, keyspace) = mirror(&world.nodes[&id].kept).expect("the range was archived");
                let held = world.nodes[&id].store.keyspace(R).expect("it holds it");
                assert_eq!((archived.applied, format!("{keyspace:?}")), (world.see(id).applied, format!("{held:?}")));
            }
        }
    }
}
