//! A backup client copies a range while other clients write. Its copy plus the later writes must equal the head's data.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use keyval_engine::keyspace::Keyspace;
use keyval_messages::follow::{Followed, Headed, Place, question};
use keyval_messages::ownership::Pause;
use keyval_types::Slot;
use keyval_wire::codec;

#[derive(Default)]
struct Follower {
    copy: Keyspace,
    place: Option<Place>,
    begun: usize,
}

impl Follower {
    /// Sends one `MESH FOLLOW` for the writes up to `last`. Returns whether more is missing.
    fn ask(&mut self, world: &mut World, at: NodeId, last: Option<Sequence>) -> bool {
        let words = question(Slot(0), self.place.as_ref(), last);
        let ticket = world.tickets;
        world.tickets += 1;
        let requests = vec![Request { range: R, words: words.into(), write: false, session: 0 }];
        world.tell(at, Input::Batch { ticket, from: at, requests });
        world.deliver();
        let Some(Outcome::Replied(Reply::Bulk(bytes))) = world.outcome(ticket) else { panic!("an answer") };
        let told: Followed = codec::decode(bytes).expect("what was encoded");
        if told.anew {
            (self.copy, self.begun) = (Keyspace::new(), self.begun + 1);
        }
        told.changes.iter().for_each(|change| self.copy.apply(change));
        let missing = told.place.after.is_some() || told.behind > 0;
        self.place = Some(told.place);
        missing
    }

    fn has(&self, world: &World, at: NodeId) -> bool {
        let seen = world.see(at);
        let applied = self.place.as_ref().map(|place| place.applied);
        (applied, self.copy.digest(), self.copy.len()) == (Some(seen.applied), seen.digest, seen.len)
    }
}

fn write_something(world: &mut World, chance: &mut ChaCha8Rng) {
    let key = chance.gen_range(0..60);
    let words = match chance.gen_range(0..100) {
        0 => "FLUSHALL".to_owned(),
        1..=20 => format!("DEL k{key}"),
        21..=30 => format!("PEXPIRE k{key} 900000"),
        31..=40 => format!("PERSIST k{key}"),
        41..=50 => format!("APPEND k{key} more"),
        _ => format!("SET k{key} {} PX 800000", chance.gen_range(0..1_000_000)),
    };
    world.at_once(A, &words);
}

fn small(backlog_writes: usize) -> Limits {
    Limits { chunk_bytes: 150, backlog_writes, ..unhurried() }
}

fn heads_alone(limits: Limits) -> World {
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.lease_all();
    world
}

#[test]
fn a_copy_plus_the_later_writes_equals_the_heads_data() {
    for (seed, joined) in (0..40).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = heads_alone(small(10_000));
        if joined {
            world.join(B);
            world.promote(B);
            world.advance(600);
            world.lease_all();
        }
        let mut chance = ChaCha8Rng::seed_from_u64(seed);
        let mut follower = Follower::default();
        (0..100).for_each(|_| write_something(&mut world, &mut chance));
        for _ in 0..60 {
            (0..chance.gen_range(0..4)).for_each(|_| write_something(&mut world, &mut chance));
            follower.ask(&mut world, A, None);
        }
        while follower.ask(&mut world, A, None) {}
        assert!(follower.has(&world, A), "seed {seed}, joined {joined}");
        assert_eq!(follower.begun, 1, "seed {seed}, joined {joined}");
    }
}

#[test]
fn the_next_head_continues_from_the_followers_position() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET a 1");
    let mut follower = Follower::default();
    while follower.ask(&mut world, A, None) {}
    world.at_once(A, "SET b 2");
    world.serving(&[B]);
    world.adopt_all();
    world.advance(2_000);
    world.lease_all();
    world.at_once(B, "SET c 3");
    while follower.ask(&mut world, B, None) {}
    assert!(follower.has(&world, B));
    assert_eq!(follower.begun, 1);
}

#[test]
fn a_follower_that_falls_behind_the_backlog_restarts() {
    let mut world = World::with_limits(2, 2, small(3));
    world.adopt_all();
    world.advance(600);
    world.lease_all();
    let mut follower = Follower::default();
    world.at_once(A, "SET a 1");
    while follower.ask(&mut world, A, None) {}
    (0..9).for_each(|n| drop(world.at_once(A, &format!("SET k{n} {n}"))));
    while follower.ask(&mut world, A, None) {}
    assert!(follower.has(&world, A));
    assert_eq!(follower.begun, 2);
}

#[test]
fn no_write_after_the_requested_one_is_sent() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let mut follower = Follower::default();
    while follower.ask(&mut world, A, None) {}
    world.at_once(A, "SET a 1");
    let (cut, digest) = (world.see(A).applied, world.see(A).digest);
    world.at_once(A, "SET a 2");
    assert!(follower.ask(&mut world, A, Some(cut.sequence)));
    assert_eq!((follower.place.map(|place| place.applied), follower.copy.digest()), (Some(cut), digest));
}

#[test]
fn a_sole_head_keeps_a_backlog_only_while_it_is_followed() {
    let mut world = heads_alone(unhurried());
    let kept = |world: &World| world.nodes[&A].store.progress(R).expect("it holds the range").backlog;
    world.at_once(A, "SET a 1");
    assert_eq!(kept(&world), 0);
    Follower::default().ask(&mut world, A, None);
    world.at_once(A, "SET a 2");
    assert!(kept(&world) > 0);
    world.advance(61_000);
    world.lease_all();
    world.at_once(A, "SET a 3");
    world.at_once(A, "SET a 4");
    assert_eq!(kept(&world), 0);
}

#[test]
fn a_head_reports_its_stamp_and_whether_writes_are_paused() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.at_once(A, "SET a 1");
    let stamps = |world: &mut World| match world.at_once(A, "MESH STAMPS") {
        Some(Outcome::Replied(Reply::Bulk(bytes))) => codec::decode::<Headed>(&bytes).expect("what was encoded"),
        other => panic!("{other:?}"),
    };
    assert_eq!(stamps(&mut world), Headed { applied: world.see(A).applied, paused: None });
    world.apply(&Command::Pause(Some(Pause { by: B, since_ms: 7, for_ms: Some(9) })));
    world.adopt_all();
    assert_eq!(stamps(&mut world).paused, Some((7, B.0)));
    // A write that is not clean is not reported, because it could still be lost.
    world.apply(&Command::Pause(None));
    world.adopt_all();
    world.break_link(A, B);
    world.ask(A, "SET a 2");
    let asked = world.ask(A, "MESH STAMPS");
    assert_eq!(world.outcome(asked), None);
}

#[test]
fn a_followed_head_keeps_a_backlog_larger_than_its_copy() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let mut follower = Follower::default();
    while follower.ask(&mut world, A, None) {}
    world.overwrite(1, 100);
    while follower.ask(&mut world, A, None) {}
    assert!(follower.has(&world, A));
    assert_eq!(follower.begun, 1);
}
