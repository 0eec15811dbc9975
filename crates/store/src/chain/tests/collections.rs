//! Tests of large collections in a chain: what a write costs, how they reach a joining replica, and how the head deletes their elements.

use super::*;
use crate::store::Archiving;
use keyval_engine::keyspace::Keyspace;
use keyval_wire::codec;

/// For each data type: the command that fills it, the arguments for element number `{}`, and some small writes.
const TYPES: [(&str, &str, &[&str]); 5] = [
    ("HSET big", " f{} v", &["HSET big f7 w", "HDEL big f8", "HPEXPIRE big 99999 FIELDS 1 f9"]),
    ("SADD big", " m{}", &["SADD big new", "SREM big m7", "SPOP big"]),
    ("ZADD big", " {} m{}", &["ZADD big 0.5 new", "ZINCRBY big 5 m7", "ZPOPMIN big", "ZREMRANGEBYRANK big 5 6"]),
    ("RPUSH big", " e{}", &["LPUSH big new", "RPOP big", "LSET big 50 x", "LINSERT big BEFORE e7 x", "LTRIM big 1 -1"]),
    ("APPEND big ", "{}0123456789", &["APPEND big x", "SETRANGE big 1000 x", "SETBIT big 9 1"]),
];

impl TestMesh {
    fn fill(&mut self, command: &str, element: &str, count: usize) {
        let elements: String = (0..count).map(|number| element.replace("{}", &number.to_string())).collect();
        self.succeed(&format!("{command}{elements}"));
    }

    fn succeed(&mut self, command: &str) -> Reply {
        match self.execute(A, command) {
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
        self.nodes.get_mut(&A).expect("the head").unsynced.clear();
        self.submit(A, command);
        let sent = self.links[&(A, B, false)].iter().map(|(_, frame)| codec::encode(frame).len()).sum();
        self.run_for(2);
        let records = self.nodes[&A].unsynced.iter().flat_map(|(_, records)| records);
        (sent, records.map(|record| record.changes.bytes()).sum())
    }

    /// Like `cost`, with the writes that the head makes afterwards.
    fn total_cost(&mut self, command: &str) -> (usize, usize) {
        self.run_for(50);
        self.nodes.get_mut(&A).expect("the head").unsynced.clear();
        self.submit(A, command);
        let mut sent = 0;
        for _ in 0..20 {
            while let Some((_, frame)) = self.links.get(&(A, B, false)).and_then(|frames| frames.front()) {
                sent += codec::encode(frame).len();
                self.deliver_one(A, B, false);
            }
            while self.deliver_one(B, A, false) {}
            self.advance(1);
        }
        let records = self.nodes[&A].unsynced.iter().flat_map(|(_, records)| records);
        (sent, records.map(|record| record.changes.bytes()).sum())
    }
}

fn archived_pair() -> TestMesh {
    let limits = Limits { archiving: Archiving::Behind(Duration::from_millis(1)), ..unthrottled() };
    let mut mesh = TestMesh::with_limits(2, 2, limits);
    mesh.adopt_all();
    mesh.advance(600);
    mesh.join(B);
    for _ in 0..3 {
        mesh.run_for(1);
        mesh.sync_all_archives(&[A, B]);
    }
    mesh.promote(B);
    mesh.advance(600);
    mesh.run_for(1);
    mesh
}

#[test]
fn the_cost_of_a_small_write_does_not_grow_with_the_collection() {
    for (command, element, writes) in TYPES {
        let [small, large] = [1_000, 20_000].map(|count| {
            let mut mesh = archived_pair();
            mesh.fill(command, element, count);
            // One more write, because a long string is split into blocks by the first write that changes only a part of it.
            mesh.fill(command, element, 1);
            let costs: Vec<_> = writes.iter().map(|write| mesh.cost(write)).collect();
            mesh.assert_equal(&[A, B]);
            costs
        });
        for ((write, small), large) in writes.iter().zip(small).zip(large) {
            // `APPEND` replicates the string's last block, whose size depends on the string's length, so the limit is a whole block.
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
            let mut mesh = TestMesh::with_limits(2, 2, Limits { chunk_bytes: 500, parts_a_range: 1, ..unthrottled() });
            mesh.adopt_all();
            mesh.advance(600);
            mesh.lease(A);
            mesh.fill("HSET big", " f{} v", 300);
            mesh.succeed(&long);
            mesh.commit_join(B);
            mesh.adopt(A);
            mesh.adopt(B);
            for _ in 0..exchanges {
                mesh.deliver_one(B, A, false);
                mesh.deliver_one(A, B, true);
            }
            mesh.submit(A, write);
            mesh.deliver();
            mesh.assert_equal(&[A, B]);
            assert_eq!(mesh.keyspace(A).element_count(), mesh.keyspace(B).element_count());
        }
    }
}

#[test]
fn a_deleted_collection_is_replicated_and_archived_as_one_record() {
    for (command, element, _) in &TYPES[..4] {
        let mut mesh = archived_pair();
        mesh.fill(command, element, 20_000);
        let (sent, archived) = mesh.total_cost("DEL big");
        assert!(sent < 500 && archived < 100, "{command}: {sent} bytes sent, {archived} archived");
        assert_eq!([A, B].map(|node| mesh.keyspace(node).record_count()), [0, 0]);
    }
}

#[test]
fn the_next_head_drops_a_deleted_collection() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.fill("SADD big", " m{}", 3_000);
    mesh.submit(A, "DEL big");
    mesh.deliver_one(A, B, false);
    assert_eq!(mesh.keyspace(B).orphan_count(), 3_000);
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.run_for(1_000);
    assert_eq!((mesh.keyspace(B).record_count(), mesh.keyspace(B).orphan_bytes()), (0, 0));
}

#[test]
fn the_copy_of_a_large_collection_is_replicated_as_the_command() {
    for (command, element, writes) in &TYPES[..4] {
        let mut mesh = archived_pair();
        // A replica looks for the source in the range of its slot.
        let is_in_range = |key: &String| RangeId::of_key(key.as_bytes(), mesh.dictionary.sharded_ranges()) == R;
        let key = (0..).map(|number| format!("big{number}")).find(is_in_range).unwrap();
        mesh.fill(&command.replace("big", &key), element, 20_000);
        writes.iter().for_each(|write| drop(mesh.succeed(&write.replace("big", &key))));
        mesh.succeed("SET copy old");
        let (sent, archived) = mesh.total_cost(&format!("COPY {key} copy REPLACE"));
        assert!(sent < 1_000 && archived > 100_000, "{command}: {sent} bytes sent, {archived} archived");
        assert_eq!(mesh.succeed("DUMP copy"), mesh.succeed(&format!("DUMP {key}")));
        mesh.assert_equal(&[A, B]);
    }
}

#[test]
fn a_joiner_gets_the_records_of_a_clone() {
    let mut mesh = TestMesh::chain_of(&[A], 2, 2);
    mesh.fill("SADD big", " m{}", 3_000);
    mesh.commit_join(B);
    mesh.adopt_all();
    mesh.submit(A, "COPY big first");
    mesh.deliver();
    mesh.promote(B);
    mesh.run_for(700);
    assert_eq!(mesh.keyspace(B).element_count(), 6_000);
    mesh.assert_equal(&[A, B]);
}

#[test]
fn the_sweep_does_not_outrun_a_replica() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.fill("RPUSH big", " e{}", 50_000);
    mesh.succeed("LTRIM big 0 29999");
    mesh.advance(100);
    assert!(mesh.keyspace(A).orphan_count() > 17_000, "{}", mesh.keyspace(A).orphan_count());
    mesh.run_for(200);
    assert_eq!(mesh.keyspace(B).orphan_count(), 0);
}

#[test]
fn a_trim_is_one_small_write_whose_sweep_the_next_head_finishes() {
    let mut mesh = archived_pair();
    mesh.fill("RPUSH big", " e{}", 10_000);
    mesh.run_for(2);
    mesh.submit(A, "LTRIM big 0 4999");
    let sent: usize = mesh.links[&(A, B, false)].iter().map(|(_, frame)| codec::encode(frame).len()).sum();
    assert!((1..200).contains(&sent), "{sent} bytes");
    mesh.run_for(3);
    assert!((3_000..5_000).contains(&mesh.keyspace(B).orphan_count()));
    mesh.succeed("RPUSH big new");
    mesh.assert_equal(&[A, B]);
    let digest = mesh.keyspace(B).digest();
    mesh.serving(&[B]);
    mesh.adopt_all();
    for _ in 0..1_000 {
        mesh.run_for(1);
        mesh.sync_all_archives(&[B]);
    }
    assert_eq!((mesh.keyspace(B).element_count(), mesh.keyspace(B).digest()), (5_001, digest));
}

#[test]
fn orphans_do_not_pile_up_while_no_time_passes() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.fill("SADD source", " m{}", 1_000);
    for _ in 0..20 {
        mesh.succeed("COPY source target REPLACE");
        assert!(mesh.keyspace(A).orphan_count() <= 2_000);
    }
}

#[test]
fn the_head_deletes_expired_fields_that_nobody_reads() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.succeed(&format!("HSET big lasting {} brief v", "v".repeat(2_000)));
    mesh.succeed("HPEXPIRE big 5 FIELDS 1 brief");
    mesh.succeed("HSETEX gone PX 5 FIELDS 1 brief v");
    mesh.run_for(10);
    assert_eq!((mesh.keyspace(B).len(), mesh.keyspace(B).element_count()), (1, 1));
    mesh.assert_equal(&[A, B]);
}

#[test]
fn a_read_waits_for_a_write_to_an_element() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    mesh.fill("HSET big", " f{} v", 300);
    mesh.submit(A, "HSET big f7 new");
    let read = mesh.submit(A, "HGET big f7");
    assert_eq!(mesh.outcome(read), None);
    mesh.deliver();
    assert_eq!(mesh.outcome(read), Some(&Outcome::Replied(Reply::text("new"))));
}

#[test]
fn a_merge_that_raises_no_register_is_a_short_write() {
    let mut mesh = archived_pair();
    mesh.fill("PFADD day", " {}", 5_000);
    assert!(mesh.cost("PFMERGE week day").0 > 12_000);
    mesh.succeed("EXPIREAT week 9000000000");
    assert!((1..200).contains(&mesh.cost("PFMERGE week day").0));
    assert_eq!(mesh.succeed("EXPIRETIME week"), Reply::Integer(9_000_000_000));
    assert_eq!(mesh.succeed("PFCOUNT week"), mesh.succeed("PFCOUNT day"));
    mesh.assert_equal(&[A, B]);
}
