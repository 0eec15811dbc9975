//! Large collections in a chain: what a write costs, how they reach a joiner, and how the head cleans up after them.

use super::*;
use crate::store::Archiving;
use keyval_engine::keyspace::Keyspace;
use keyval_wire::codec;

/// For each type: the command that adds element `{}`, and some small writes.
const TYPES: [(&str, &str, &[&str]); 5] = [
    ("HSET big", " f{} v", &["HSET big f7 w", "HDEL big f8", "HPEXPIRE big 99999 FIELDS 1 f9"]),
    ("SADD big", " m{}", &["SADD big new", "SREM big m7", "SPOP big"]),
    ("ZADD big", " {} m{}", &["ZADD big 0.5 new", "ZINCRBY big 5 m7", "ZPOPMIN big", "ZREMRANGEBYRANK big 5 6"]),
    ("RPUSH big", " e{}", &["LPUSH big new", "RPOP big", "LSET big 50 x", "LINSERT big BEFORE e7 x", "LTRIM big 1 -1"]),
    ("APPEND big ", "{}0123456789", &["APPEND big x", "SETRANGE big 1000 x", "SETBIT big 9 1"]),
];

impl World {
    fn fill(&mut self, command: &str, element: &str, count: usize) {
        let elements: String = (0..count).map(|number| element.replace("{}", &number.to_string())).collect();
        self.succeed(&format!("{command}{elements}"));
    }

    fn succeed(&mut self, command: &str) -> Reply {
        match self.at_once(A, command) {
            Some(Outcome::Replied(reply)) if !matches!(reply, Reply::Error(_)) => reply,
            other => panic!("{other:?} for {command:.60}"),
        }
    }

    fn keyspace(&self, id: NodeId) -> &Keyspace {
        self.nodes[&id].store.keyspace(R).expect("the node has the range")
    }

    /// Lets time pass while the leases stay valid.
    fn run_for(&mut self, ms: u64) {
        for _ in 0..ms {
            self.lease_all();
            self.advance(1);
            self.deliver();
        }
    }

    /// The bytes that a write sends to the successor, and hands to the head's archive.
    fn cost(&mut self, command: &str) -> (usize, usize) {
        self.run_for(2);
        self.nodes.get_mut(&A).expect("the head").unkept.clear();
        self.ask(A, command);
        let sent = self.links[&(A, B, false)].iter().map(|(_, frame)| codec::encode(frame).len()).sum();
        self.run_for(2);
        let records = self.nodes[&A].unkept.iter().flat_map(|(_, records)| records);
        (sent, records.map(|record| record.changes.bytes()).sum())
    }
}

fn archived_pair() -> World {
    let limits = Limits { archiving: Archiving::Behind(Duration::from_millis(1)), ..unhurried() };
    let mut world = World::with_limits(2, 2, limits);
    world.adopt_all();
    world.advance(600);
    world.join(B);
    for _ in 0..3 {
        world.run_for(1);
        if let Some((number, _)) = world.nodes[&B].unkept.last() {
            world.tell(B, Input::Archived(*number));
        }
    }
    world.promote(B);
    world.advance(600);
    world.run_for(1);
    world
}

#[test]
fn the_cost_of_a_small_write_does_not_grow_with_the_collection() {
    for (command, element, writes) in TYPES {
        let [small, large] = [1_000, 20_000].map(|count| {
            let mut world = archived_pair();
            world.fill(command, element, count);
            // A string is split into blocks by the first write to a part of it.
            world.fill(command, element, 1);
            let costs: Vec<_> = writes.iter().map(|write| world.cost(write)).collect();
            world.equal(&[A, B]);
            costs
        });
        for ((write, small), large) in writes.iter().zip(small).zip(large) {
            // A string's last block is as full as its length happens to make it.
            let limit = if command.starts_with("APPEND") { (1_100, 1_100) } else { (small.0 + 16, small.1 + 16) };
            assert!(
                (1..=limit.0).contains(&large.0) && (1..=limit.1).contains(&large.1),
                "{write}: {small:?}, {large:?}"
            );
        }
    }
}

#[test]
fn a_joiner_gets_a_collection_that_is_written_meanwhile() {
    let long = format!("HSET big long {}", "y".repeat(5_000));
    for write in
        ["HSET big f7 w", "HSET big long short", "HDEL big long", "DEL big", "RENAME big other", "SET big string"]
    {
        for exchanges in (0..40).step_by(4) {
            let mut world = World::with_limits(2, 2, Limits { chunk_bytes: 500, parts_a_range: 1, ..unhurried() });
            world.adopt_all();
            world.advance(600);
            world.lease(A);
            world.fill("HSET big", " f{} v", 300);
            world.succeed(&long);
            world.commit_join(B);
            world.adopt(A);
            world.adopt(B);
            for _ in 0..exchanges {
                world.deliver_one(B, A, false);
                world.deliver_one(A, B, true);
            }
            world.ask(A, write);
            world.deliver();
            world.equal(&[A, B]);
            assert_eq!(world.keyspace(A).element_count(), world.keyspace(B).element_count());
        }
    }
}

#[test]
fn the_next_head_finishes_the_sweep_of_a_deleted_collection() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.fill("SADD big", " m{}", 3_000);
    world.succeed("DEL big");
    assert_eq!(world.keyspace(B).orphan_count(), 3_000);
    world.run_for(3);
    assert!((2_000..3_000).contains(&world.keyspace(B).orphan_count()));
    world.serving(&[B]);
    world.adopt_all();
    world.run_for(1_000);
    assert_eq!((world.keyspace(B).record_count(), world.keyspace(B).orphan_bytes()), (0, 0));
}

#[test]
fn orphans_do_not_pile_up_while_no_time_passes() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.fill("SADD source", " m{}", 1_000);
    for _ in 0..20 {
        world.succeed("COPY source target REPLACE");
        assert!(world.keyspace(A).orphan_count() <= 2_000);
    }
}

#[test]
fn the_head_deletes_expired_fields_that_nobody_reads() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.succeed("HSET big lasting v brief v");
    world.succeed("HPEXPIRE big 5 FIELDS 1 brief");
    world.succeed("HSETEX gone PX 5 FIELDS 1 brief v");
    world.run_for(10);
    assert_eq!((world.keyspace(B).len(), world.keyspace(B).element_count()), (1, 1));
    world.equal(&[A, B]);
}

#[test]
fn a_read_waits_for_a_write_to_an_element() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    world.fill("HSET big", " f{} v", 300);
    world.ask(A, "HSET big f7 new");
    let read = world.ask(A, "HGET big f7");
    assert_eq!(world.outcome(read), None);
    world.deliver();
    assert_eq!(world.outcome(read), Some(&Outcome::Replied(Reply::text("new"))));
}
