//! What the differential test cannot show of hashes and sets: a moving clock, limits, randomness, and the size of changes.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::{Executed, execute};
use crate::keyspace::Keyspace;
use crate::keyspace::readers::unpack_changes;

/// Numbers of elements for a packed collection and for a large one.
const SIZES: [usize; 2] = [10, 2_000];

struct Store {
    keyspace: Keyspace,
    wall_ms: u64,
}

impl Store {
    /// A hash `h` and a set `s`, each with the elements `e0`, `e1` and so on. Every value is 1.
    fn with_elements(count: usize) -> Self {
        let mut store = Self { keyspace: Keyspace::new(), wall_ms: 1_000_000 };
        let elements = |suffix| (0..count).map(|index| format!(" e{index}{suffix}")).collect::<String>();
        assert_eq!(store.integer(&format!("HSET h{}", elements(" 1"))), count);
        assert_eq!(store.integer(&format!("SADD s{}", elements(""))), count);
        store
    }

    fn execute(&mut self, line: &str) -> Executed {
        let arguments: Vec<_> = line.split(' ').map(|argument| Bytes::from(argument.to_owned())).collect();
        let executed = execute(&mut self.keyspace, Now { wall_ms: self.wall_ms, ..Now::default() }, &arguments);
        executed.changes.iter().for_each(|change| self.keyspace.apply(change));
        executed
    }

    /// The scalars of the reply, as text.
    fn run(&mut self, line: &str) -> Vec<String> {
        flatten(self.execute(line).reply)
    }

    fn text(&mut self, line: &str) -> String {
        self.run(line).join(" ")
    }

    fn integer(&mut self, line: &str) -> usize {
        self.text(line).parse().expect("an integer reply")
    }
}

fn flatten(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) | Reply::Set(items) => items.into_iter().flat_map(flatten).collect(),
        Reply::Map(pairs) => pairs.into_iter().flat_map(<[Reply; 2]>::from).flat_map(flatten).collect(),
        Reply::Simple(text) | Reply::Error(text) => vec![text.into_owned()],
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(&bytes).into_owned()],
        Reply::Integer(number) => vec![number.to_string()],
        Reply::Null => vec!["nil".into()],
        other => panic!("unexpected reply {other:?}"),
    }
}

#[test]
fn an_expired_field_is_missing_for_every_command() {
    for size in SIZES {
        let after_expiry = |line: &str| {
            let mut store = Store::with_elements(size);
            assert_eq!(store.text("HPEXPIRE h 100 FIELDS 1 e0"), "1");
            store.wall_ms += 99;
            assert_eq!(store.text("HPTTL h FIELDS 2 e0 e1"), "1 -1");
            store.wall_ms += 1;
            store.run(line)
        };
        for (line, expected) in [
            ("HLEN h", (size - 1).to_string().as_str()),
            ("HMGET h e0 e1", "nil 1"),
            ("HTTL h FIELDS 1 e0", "-2"),
            ("HPERSIST h FIELDS 1 e0", "-2"),
            ("HEXPIRE h 5 FIELDS 1 e0", "-2"),
            ("HGETEX h PERSIST FIELDS 1 e0", "nil"),
            ("HSETEX h FXX FIELDS 1 e0 2", "0"),
            ("HSETNX h e0 2", "1"),
            ("HSET h e0 2", "1"),
            ("HINCRBY h e0 5", "5"),
            ("HDEL h e0", "0"),
            ("HSCAN h 0 MATCH e0 COUNT 5000", "0"),
        ] {
            assert_eq!(after_expiry(line).join(" "), expected, "{line} with {size} fields");
        }
        for line in ["HGETALL h", "HKEYS h", "HRANDFIELD h 5000", "HRANDFIELD h -200"] {
            let reply = after_expiry(line);
            assert!(reply.len() >= 9 && !reply.contains(&"e0".into()), "{line} with {size} fields");
        }
    }
}

#[test]
fn a_hash_expires_with_its_last_field() {
    for size in SIZES {
        let fields: String = (0..size).map(|index| format!(" e{index}")).collect();
        for (line, expected) in [("EXISTS h", "0"), ("TYPE h", "none"), ("HLEN h", "0"), ("SADD h member", "1")] {
            let mut store = Store::with_elements(size);
            assert_eq!(store.run(&format!("HEXPIRE h 1 FIELDS {size}{fields}")), vec!["1"; size]);
            store.wall_ms += 1_000;
            assert_eq!(store.text(line), expected, "{line} with {size} fields");
        }
    }
}

#[test]
fn increments_and_keepttl_keep_the_expiry_of_a_field() {
    for size in SIZES {
        let mut store = Store::with_elements(size);
        store.run("HPEXPIRE h 100 FIELDS 6 e0 e1 e2 e3 e4 e5");
        for line in [
            "HINCRBY h e0 1",
            "HINCRBYFLOAT h e1 0.5",
            "HSETEX h KEEPTTL FIELDS 1 e2 kept",
            "HSET h e3 1",
            "HSETEX h FIELDS 1 e4 new",
            "HPERSIST h FIELDS 1 e5",
        ] {
            store.run(line);
        }
        assert_eq!(store.text("HMGET h e0 e1 e2 e3 e4 e5"), "2 1.5 kept 1 new 1");
        store.wall_ms += 100;
        assert_eq!(store.text("HMGET h e0 e1 e2 e3 e4 e5"), "nil nil nil 1 new 1");
    }
}

#[test]
fn a_small_write_to_a_large_collection_makes_few_changes() {
    let mut store = Store::with_elements(5_000);
    for line in [
        "HSET h new 1",
        "HSETNX h other 1",
        "HINCRBY h e1 1",
        "HDEL h e2",
        "HEXPIRE h 100 FIELDS 1 e3",
        "HPERSIST h FIELDS 1 e3",
        "HGETEX h EX 100 FIELDS 1 e4",
        "HSETEX h EX 100 FIELDS 1 e5 2",
        "HGETDEL h FIELDS 1 e6",
        "SADD s new",
        "SREM s e1",
        "SMOVE s t e2",
        "SPOP s",
        "SPOP s 2",
        "SPOP s 5000",
    ] {
        let changes = store.execute(line).changes;
        assert!((1..=3).contains(&changes.len()), "{line} made {} changes", changes.len());
    }
}

#[test]
fn a_write_without_effect_makes_no_changes() {
    for size in SIZES {
        let mut store = Store::with_elements(size);
        for line in [
            "HSETNX h e0 2",
            "HDEL h missing",
            "HDEL missing e0",
            "HEXPIRE h 100 XX FIELDS 1 e0",
            "HGETEX h PERSIST FIELDS 1 e0",
            "HSETEX h FNX FIELDS 2 new 2 e0 2",
            "SADD s e0",
            "SMOVE s s e0",
            "SMOVE s t missing",
            "SPOP s 0",
            "SPOP missing",
            "SINTERSTORE t s missing",
        ] {
            assert_eq!(store.execute(line).changes, [], "{line} with {size} elements");
        }
    }
}

#[test]
fn a_negative_count_is_limited() {
    let mut store = Store::with_elements(3);
    assert!(matches!(store.execute("SRANDMEMBER s -1048576").reply, Reply::Array(all) if all.len() == 1 << 20));
    for line in ["SRANDMEMBER s -1048577", "SRANDMEMBER s -9999999999", "HRANDFIELD h -9999999999 WITHVALUES"] {
        assert_eq!(store.text(line), "ERR value is out of range, a negative count must be at least -1048576");
    }
}

#[test]
fn popping_returns_every_member_once() {
    for size in SIZES {
        let (mut store, mut popped) = (Store::with_elements(size), BTreeSet::new());
        for count in ["", " 2", &format!(" {}", size / 2), "", &format!(" {size}")] {
            for member in store.run(&format!("SPOP s{count}")) {
                assert!(member.starts_with('e') && popped.insert(member));
            }
            assert_eq!(store.integer("SCARD s"), size - popped.len());
        }
        assert_eq!((popped.len(), store.integer("EXISTS s")), (size, 0));
    }
}

#[test]
fn a_replica_loses_the_members_that_the_head_popped() {
    for size in SIZES {
        let (mut head, mut replica) = (Store::with_elements(size), Store::with_elements(size));
        // The replica's clock and random numbers differ from the head's.
        replica.wall_ms += 77;
        replica.run("SRANDMEMBER s");
        for line in ["SPOP s", "SPOP s 3"] {
            let executed = head.execute(line);
            executed.changes.iter().for_each(|change| replica.keyspace.apply(change));
            flatten(executed.reply)
                .iter()
                .for_each(|member| assert_eq!(replica.integer(&format!("SISMEMBER s {member}")), 0));
        }
        assert_eq!(replica.integer("SCARD s"), size - 4);
        assert_eq!(replica.keyspace.digest(), head.keyspace.digest());
    }
}

#[test]
fn a_read_replicates_the_deletion_of_an_expired_field() {
    let [mut head, mut replica] = [(); 2].map(|()| Store::with_elements(10));
    for (line, delay_ms) in [("HPEXPIRE h 100 FIELDS 1 e0", 100), ("HLEN h", 0)] {
        head.execute(line).changes.iter().for_each(|change| replica.keyspace.apply(change));
        head.wall_ms += delay_ms;
    }
    // By the replica's own clock the field has not expired.
    assert_eq!(replica.text("HMGET h e0 e1"), "nil 1");
}

#[test]
fn a_key_may_be_named_fields() {
    let mut store = Store::with_elements(1);
    assert_eq!(store.text("HSETEX fields PX 50 FIELDS 1 fields value"), "1");
    assert_eq!(store.text("HGETEX fields PX 70 FIELDS 1 fields"), "value");
    assert_eq!(store.text("HPTTL fields FIELDS 1 fields"), "70");
}

#[test]
fn repeated_reads_reach_every_member() {
    let mut store = Store::with_elements(10);
    for line in ["SRANDMEMBER s", "SRANDMEMBER s 2", "SRANDMEMBER s -2", "HRANDFIELD h"] {
        let mut seen = BTreeSet::new();
        for _ in 0..300 {
            store.wall_ms += 1;
            seen.extend(store.run(line));
        }
        assert_eq!(seen.len(), 10, "{line}");
    }
}

#[test]
fn a_scan_with_a_slow_pattern_ends_early_and_misses_nothing() {
    let (mut store, prefix) = (Store::with_elements(1), "a".repeat(1_000));
    let members: String = (0..60).map(|index| format!(" {index}{prefix}b")).collect();
    store.run(&format!("SADD slow{members}"));
    let (mut cursor, mut found, mut calls) = ("0".to_owned(), Vec::new(), 0);
    while calls == 0 || cursor != "0" {
        let mut reply = store.run(&format!("SSCAN slow {cursor} COUNT 1000 MATCH *{}b", &prefix[..500]));
        (cursor, calls) = (reply.remove(0), calls + 1);
        found.extend(reply);
    }
    assert!(calls > 1);
    assert_eq!((found.len(), found.iter().collect::<BTreeSet<_>>().len()), (60, 60));
}

#[test]
fn results_of_few_integers_are_in_ascending_order() {
    let mut store = Store::with_elements(1);
    store.run("SADD a 10 -3 2 7");
    store.run("SADD b 7 1 10");
    for (line, expected) in [
        ("SMEMBERS a", "-3 2 7 10"),
        ("SSCAN a 0", "0 -3 2 7 10"),
        ("SUNION a b", "-3 1 2 7 10"),
        ("SINTER a b", "7 10"),
        ("SPOP b 3", "1 7 10"),
    ] {
        assert_eq!(store.text(line), expected, "{line}");
    }
}

#[test]
fn a_small_hash_stays_packed_when_its_fields_expire() {
    const HASHES: usize = 2_000;
    let mut store = Store { keyspace: Keyspace::new(), wall_ms: 1_800_000_000_000 };
    for number in 0..HASHES {
        store.run(&format!("HSET user:{number} c 3 a 1 b 2"));
        store.run(&format!("HPEXPIRE user:{number} {} FIELDS 2 a b", 1 + number));
    }
    assert_eq!(store.text("OBJECT ENCODING user:7"), "listpackex");
    assert_eq!(store.text("HGETALL user:7"), "c 3 a 1 b 2");
    assert!(store.keyspace.bytes() < 80 * HASHES, "{} bytes for each", store.keyspace.bytes() / HASHES);

    store.run("PEXPIRE user:3 5");
    store.run("HDEL user:4 c");
    store.wall_ms += 10;
    assert_eq!(store.keyspace.expired(store.wall_ms, usize::MAX), ["user:3"]);
    store.keyspace.apply(&Change::Delete("user:3".into()));
    while store.keyspace.next_field_expiry().is_some_and(|expiry| expiry <= store.wall_ms) {
        let changes = store.keyspace.expire_fields(store.wall_ms, 4);
        assert!((1..=4).contains(&changes.len()));
        changes.iter().for_each(|change| store.keyspace.apply(change));
    }
    // With the clock set back, only what was deleted is missing.
    store.wall_ms -= 10;
    assert_eq!(store.text("EXISTS user:3 user:4"), "0");
    assert_eq!([9, 10].map(|number| store.integer(&format!("HLEN user:{number}"))), [1, 3]);
}

#[test]
fn a_reader_of_flushed_keys_gets_a_packed_hash_with_expiries_as_a_large_one() {
    let mut store = Store::with_elements(3);
    let mut copy = Keyspace::new();
    store.keyspace.for_each_record(|record| copy.apply(record));
    for line in ["HEXPIRE h 100 FIELDS 2 e0 e1", "HDEL h e1", "COPY h other", "HSET h e1 1", "HDEL h e1", "DEL other"] {
        for change in unpack_changes(store.execute(line).changes) {
            assert!(!keyval_messages::collections::needs_level_12((&change).into()), "{line}");
            copy.apply(&change);
        }
        assert_eq!(copy.digest(), store.keyspace.digest(), "{line}");
    }
}

#[test]
fn a_change_of_expiry_shares_a_long_value() {
    let mut store = Store::with_elements(3);
    let mut value_after = |line: &str| {
        store.execute(line);
        let hash = store.keyspace.collection(store.keyspace.peek(b"h").expect("the key")).expect("a hash");
        hash.get(b"long").expect("the field").value.to_bytes()
    };
    let value = value_after(&format!("HSET h long {}", "v".repeat(100_000)));
    for line in ["HEXPIRE h 100 FIELDS 1 long", "HGETEX h EX 200 FIELDS 1 long", "HPERSIST h FIELDS 1 long"] {
        assert_eq!(value_after(line).as_ptr(), value.as_ptr(), "{line}");
    }
}
